"""Internal: the services that a transparent proxy may call, by intentions and workload policies."""

from collections.abc import Collection
from itertools import chain
from typing import NamedTuple

from mesh.intentions import EVERY_SERVICE, covering_sides
from mesh.policies.calls import CallFacts
from mesh.policies.index import caller_keys
from mesh.policies.summaries import summarize
from model.acl.identities import ANONYMOUS_ID
from model.budget import charge
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, Stored
from model.store import topics
from model.store.watches import Watch
from model.structs.catalog import ServiceRef
from model.structs.catalog_rpc import IndexedServiceList, ServiceSpecificRequest
from server.endpoints.mesh.callees import CalleeCache, Callees, pick, union
from server.endpoints.mesh.topology import find_subject
from server.query.authorizer import Authorizer
from server.query.context import Context
from server.query.registry import read
from server.state.upstream_inputs import DESTINATIONS, PLAIN_PROXIES, PROTOCOLS, SERVICES

_EVERYWHERE: tuple[Stored] = (ANY_NAMESPACE,)
_MAX_TRACKED = 32
"""A caller that may call into more namespaces tracks all, with one topic."""


class _Reach(NamedTuple):
    """What a caller may call, as masks of `callees`, and the index to wait from."""

    callees: Callees
    namespaces: Collection[Stored]
    """Its own, and those in which it may be allowed something; or only "*"."""
    scope: int
    """The services in those namespaces."""
    allowed: int
    named: int
    """The services that an intention for the caller names exactly."""
    changed: int


def _find_reach(context: Context, part: str, caller: ServiceRef, authz: Authorizer, watch: Watch | None) -> _Reach:
    store, default_allow = context.fsm.store, context.acl.settings.allows_connections
    entries, inputs = store.config_entries, store.upstream_inputs
    cache = inputs.cache = inputs.cache or CalleeCache()
    callees = cache.callees(store, part, default_allow)
    sources = [cache.intentions(store, side) for side in covering_sides(caller)]
    call = CallFacts(caller, authz.account)  # The certificates that this token gets have its account.
    keys = frozenset(caller_keys(call))
    inviting, changed = entries.policies_inviting(keys, watch)
    namespaces: set[Stored] = {caller.namespace, *callees.policies.inviting_namespaces(keys, inviting)}
    namespaces.update(*(source.opened for source in sources))
    everywhere = next((item for source in sources if (item := source.by_destination.get(EVERY_SERVICE))), None)
    if ANY_NAMESPACE in namespaces or summarize(everywhere, default_allow):
        namespaces = {ANY_NAMESPACE}
    if watch is not None:
        watch.track(topics.MESH_WIDE_POLICIES, topics.entries_of_kind(EntryKind.SAMENESS_GROUP))
    tracked = namespaces if len(namespaces) <= _MAX_TRACKED else _EVERYWHERE
    index = max(changed, entries.track_intentions_from(caller.namespace, watch), inputs.track(part, tracked, watch))
    scope = union(callees.in_namespace.get(namespace, 0) for namespace in namespaces)
    allowed, named = callees.decide(call, sources)
    return _Reach(callees, namespaces, scope, allowed, named, index)


@read("Internal.IntentionUpstreams")
def intention_upstreams(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedServiceList:
    """Return the services of all namespaces that a service may call, for its transparent proxy.

    This includes services without instances that have manual addresses, as in Kubernetes, and virtual services with a
    target that it may call.
    """
    store, (caller, authz) = context.fsm.store, find_subject(context, args)
    reach = _find_reach(context, SERVICES, caller, authz, watch)
    callees, inputs = reach.callees, store.upstream_inputs
    index = max(reach.changed, store.acl.rights_index(args.token))
    reachable = _find_reachable(reach, caller)
    home = caller.namespace, authz.account.partition("/")[0]
    avoided = (callees.exposed | callees.guarded.get(home, 0)) & ~reachable
    readable = _filter_readable(context, authz, callees, reachable | avoided)
    barred, forbidden, reads_protocols = _unreachable_addresses(reach, home, reachable, avoided & readable)
    if reads_protocols:
        index = max(index, inputs.track(PROTOCOLS, _EVERYWHERE, watch))
    if store.namespaces.enabled and ANY_NAMESPACE not in reach.namespaces:
        index = max(index, inputs.track(PLAIN_PROXIES, _EVERYWHERE, watch))
    return IndexedServiceList(
        services=callees.list_services(reachable & readable),
        barred=barred or None,
        forbidden=forbidden or None,
        reads_catalog=_reads_catalog(context, args.token, authz),
        index=index,
    )


def _find_reachable(reach: _Reach, caller: ServiceRef) -> int:
    callees, scope, allowed = reach.callees, reach.scope, reach.allowed
    own, plain = callees.by_name.get(caller, 0) & ~callees.stand_ins, callees.plain & scope
    reachable = allowed & plain
    if (reachable & ~own).bit_count() + 1 < plain.bit_count():
        # An intention for the main service of a Pod also opens its further ones, if they have none of their own.
        reachable |= union(pick(callees.further, reachable & reach.named & callees.mains & ~own)) & scope
    redirected = callees.redirected  # The intentions of the target apply.
    by_target = (allowed & scope) >> 1 | (allowed & ~scope) >> 2
    reachable |= callees.routed & scope & (allowed & ~redirected | by_target & redirected)
    reachable |= callees.remote & scope & allowed
    # Where routes lead to other services, their policies decide; for a virtual service, their intentions, too.
    has_policies = callees.policies.has_mesh_wide or not callees.policies.namespaces.isdisjoint(reach.namespaces)
    if leading := (callees.with_routes if has_policies else callees.virtual) & scope & ~reachable:
        routes = list(pick(callees.routes, leading))
        while added := union(bit for bit, targets in routes if targets & reachable) & ~reachable:
            charge(len(routes) / 10)
            reachable |= added
    reachable &= ~callees.undialed
    return reachable | callees.self_enforcing & scope if own & callees.with_replaced_defaults else reachable


def _filter_readable(context: Context, authz: Authorizer, callees: Callees, services: int) -> int:
    if authz.within(context.fsm.store.namespaces.every).allowed_every("service", "read"):
        return services
    readable = 0
    for namespace, members in callees.in_namespace.items():
        if namespace == ANY_NAMESPACE or not (members := members & services):
            continue
        charge(5)
        if (there := authz.within(namespace)).allowed_every("service", "read"):
            readable |= members
        elif there.allowed_some("service", "read"):
            charge(2 * members.bit_count())
            positions = pick(range(len(callees.services)), members)
            readable |= union(1 << item for item in positions if there.service_read(callees.services[item].name))
    return readable


def _reads_catalog(context: Context, secret: str, authz: Authorizer) -> bool:
    """Return whether a token may read all services and nodes, and a blocked query would notice the end of that."""
    if not context.acl.enabled:
        return True
    if authz.accessor == ANONYMOUS_ID or not context.acl.is_local(secret):
        return False
    everywhere = authz.within(context.fsm.store.namespaces.every)
    return everywhere.allowed_every("service", "read") and everywhere.allowed_every("node", "read")


def _unreachable_addresses(
    reach: _Reach, home: tuple[Stored, str], reachable: int, avoided: int
) -> tuple[list[str], list[str], bool]:
    """Return the cluster addresses of services that must not be called (see `IndexedServiceList`), and whether they
    depend on protocols.

    Where their Pods accept plain connections, a transparent proxy would otherwise forward calls around the mesh.
    """
    callees, scope = reach.callees, reach.scope
    if not avoided:
        return [], [], False
    charge(avoided.bit_count() / 2)
    rows = chain(pick(callees.addresses, avoided & scope), pick(callees.addresses_from_outside, avoided & ~scope))
    shared = pick(callees.addresses, reachable & callees.sharing_addresses)
    closed, opened = (  # Another team must neither block an address nor open it.
        [item for item in chain.from_iterable(items) if item.is_from_controller or item.place[0] == home[0]]
        for items in (rows, shared)
    )
    allowed = {item.address for item in opened}
    guarded = [item for item in closed if item.has_authorization and (item.accepts_plain or item.place == home)]
    barred = {item.address for item in closed if item.accepts_plain}
    forbidden = {item.address for item in guarded if item.speaks_http}
    return sorted(barred - allowed), sorted(forbidden - allowed), bool(guarded)


@read("Internal.IntentionUpstreamsDestination")
def intention_upstreams_destination(
    context: Context, args: ServiceSpecificRequest, watch: Watch | None
) -> IndexedServiceList:
    """Like `intention_upstreams`, for services that represent addresses outside the mesh."""
    caller, authz = find_subject(context, args)
    callees, _, scope, allowed, _, index = _find_reach(context, DESTINATIONS, caller, authz, watch)
    readable = _filter_readable(context, authz, callees, allowed & scope & ~callees.by_name.get(caller, 0))
    index = max(index, context.fsm.store.acl.rights_index(args.token))
    return IndexedServiceList(services=callees.list_services(readable), index=index)
