"""Internal: the services that a transparent proxy may call, by intentions and workload policies.

A new service changes the reply for nearly every proxy. So most proxies only ask for their `CallerClass`, which does not
depend on other services, and one query of each agent gets the services for a class.
"""

from collections.abc import Collection
from itertools import chain
from typing import NamedTuple

from mesh.intentions import EVERY_SERVICE, WILDCARD, covering_sides
from mesh.policies.calls import CallFacts
from mesh.policies.index import caller_keys
from mesh.policies.summaries import summarize
from model.acl.identities import ANONYMOUS_ID
from model.budget import charge
from model.errors import PermissionDenied
from model.kinds import EntryKind
from model.names import ServiceName
from model.namespaces import ANY_NAMESPACE, Stored
from model.store import topics
from model.store.watches import Watch
from model.structs.catalog import ServiceRef
from model.structs.catalog_rpc import CallerClass, IndexedServiceList, ServiceSpecificRequest, UpstreamsRequest
from server.endpoints.mesh.callees import CalleeCache, Callees, SourceIntentions, pick, union
from server.endpoints.mesh.topology import find_subject
from server.query.authorizer import Authorizer
from server.query.context import Context
from server.query.registry import read
from server.state.upstream_inputs import DEFAULTS_KEY, DESTINATIONS, PLAIN_PROXIES, POLICIES, PROTOCOLS, SERVICES

_EVERYWHERE: tuple[Stored] = (ANY_NAMESPACE,)
_MAX_TRACKED = 32
"""A caller that may call into more namespaces tracks all, with one topic."""


class _Rules(NamedTuple):
    """What the rules say about a caller whatever services exist, and the index to wait from."""

    call: CallFacts
    sources: list[SourceIntentions]
    namespaces: Collection[Stored]
    """Its own, and those in which it may be allowed something; or only "*"."""
    changed: int

    @property
    def tracked(self) -> Collection[Stored]:
        """The namespaces whose changes matter."""
        return self.namespaces if len(self.namespaces) <= _MAX_TRACKED else _EVERYWHERE


class _Reach(NamedTuple):
    """What a caller may call, as masks of `callees`, and the index to wait from."""

    callees: Callees
    namespaces: Collection[Stored]
    """See `_Rules`."""
    scope: int
    """The services in those namespaces."""
    allowed: int
    named: int
    """The services that an intention for the caller names exactly."""
    changed: int


def _find_cache(context: Context) -> CalleeCache:
    inputs = context.fsm.store.upstream_inputs
    cache: CalleeCache = inputs.cache or CalleeCache()
    inputs.cache = cache
    return cache


def _find_rules(context: Context, caller: ServiceRef, account: str, watch: Watch | None) -> _Rules:
    """`account` is that in the caller's certificates."""
    store, default_allow, cache = context.fsm.store, context.acl.settings.allows_connections, _find_cache(context)
    entries, policies = store.config_entries, cache.policies(store, default_allow)
    sources = [cache.intentions(store, side) for side in covering_sides(caller)]
    call = CallFacts(caller, account)
    keys = frozenset(caller_keys(call))
    inviting, changed = entries.policies_inviting(keys, watch)
    namespaces: set[Stored] = {caller.namespace, *policies.inviting_namespaces(keys, inviting)}
    namespaces.update(*(source.opened for source in sources))
    everywhere = next((item for source in sources if (item := source.by_destination.get(EVERY_SERVICE))), None)
    if ANY_NAMESPACE in namespaces or summarize(everywhere, default_allow):
        namespaces = {ANY_NAMESPACE}
    if watch is not None:
        watch.track(topics.MESH_WIDE_POLICIES, topics.entries_of_kind(EntryKind.SAMENESS_GROUP))
    return _Rules(call, sources, namespaces, max(changed, entries.track_intentions_from(caller.namespace, watch)))


def _find_reach(context: Context, part: str, rules: _Rules, watch: Watch | None) -> _Reach:
    store = context.fsm.store
    callees = _find_cache(context).callees(store, part, context.acl.settings.allows_connections)
    index = max(rules.changed, store.upstream_inputs.track(part, rules.tracked, watch))
    scope = union(callees.in_namespace.get(namespace, 0) for namespace in rules.namespaces)
    allowed, named = callees.decide(rules.call, rules.sources)
    return _Reach(callees, rules.namespaces, scope, allowed, named, index)


def _describe_member(namespace: Stored, caller_class: CallerClass) -> CallFacts:
    """Return the call of a member of a class, with a name that only wildcards match."""
    account = caller_class.account_namespace and f"{caller_class.account_namespace}/{WILDCARD}"
    return CallFacts(ServiceRef(WILDCARD, namespace), account)


def _find_class(context: Context, caller: ServiceRef, account: str, rules: _Rules) -> CallerClass | None:
    """Return the class of a caller; None if a rule tells it apart from other services."""
    own, *wildcards = rules.sources
    if own.by_destination or any(caller in source.by_destination for source in wildcards):
        return None
    caller_class = CallerClass(account.partition("/")[0], _has_replaced_defaults(context, caller))
    policies = _find_cache(context).policies(context.fsm.store, context.acl.settings.allows_connections)
    is_member = policies.match(rules.call) == policies.match(_describe_member(caller.namespace, caller_class))
    return caller_class if is_member else None


def _has_replaced_defaults(context: Context, caller: ServiceRef) -> bool:
    profiles = context.fsm.store.upstream_inputs.profiles(caller.namespace, ServiceName(caller.name))
    sidecars = (profile for profile in profiles if profile.enforces and profile.name == caller.name)
    return any(key == DEFAULTS_KEY for sidecar in sidecars for key, _ in sidecar.meta)


def _track_class(context: Context, caller: ServiceRef, rules: _Rules, watch: Watch | None) -> int:
    """Track what `_find_class` reads beyond the rules, and return the index to wait from."""
    store, name = context.fsm.store, ServiceName(caller.name)
    if watch is not None:
        watch.track(*topics.tracked_in(caller.namespace, topics.connect(name)))
    own_instances = store.catalog.within(caller.namespace).connect_index(name)
    return max(rules.changed, own_instances, store.upstream_inputs.track(POLICIES, rules.tracked, watch))


@read("Internal.IntentionUpstreams")
def intention_upstreams(context: Context, args: UpstreamsRequest, watch: Watch | None) -> IndexedServiceList:
    """Return the services of all namespaces that a service or a class may call, for transparent proxies.

    This includes services without instances that have manual addresses, as in Kubernetes, and virtual services with a
    target that it may call.
    """
    store, (caller, authz) = context.fsm.store, find_subject(context, args)
    reads_catalog, index = _reads_catalog(context, args.token, authz), store.acl.rights_index(args.token)
    if args.caller_class is not None:
        if not reads_catalog:
            raise PermissionDenied("the token must read all services and nodes to ask for a class of callers")
        account = _describe_member(caller.namespace, args.caller_class).account or ""
        caller, has_replaced_defaults = ServiceRef(WILDCARD, caller.namespace), args.caller_class.has_replaced_defaults
    else:  # The certificates that this token gets have its account.
        account, has_replaced_defaults = authz.account, _has_replaced_defaults(context, caller)
    rules = _find_rules(context, caller, account, watch)
    if args.accepts_class and reads_catalog and (caller_class := _find_class(context, caller, account, rules)):
        index = max(index, _track_class(context, caller, rules, watch))
        return IndexedServiceList(caller_class=caller_class, reads_catalog=True, index=index)
    reach = _find_reach(context, SERVICES, rules, watch)
    callees, inputs, index = reach.callees, store.upstream_inputs, max(index, reach.changed)
    reachable = _find_reachable(reach, caller)
    if has_replaced_defaults:
        reachable |= callees.self_enforcing & reach.scope
    home = caller.namespace, account.partition("/")[0]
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
        caller_class=args.caller_class,
        reads_catalog=reads_catalog,
        index=index,
    )


def _find_reachable(reach: _Reach, caller: ServiceRef) -> int:
    callees, scope, allowed = reach.callees, reach.scope, reach.allowed
    own, plain = callees.by_name.get(caller, 0) & ~callees.stand_ins, callees.plain & scope
    reachable = allowed & plain
    if reachable != plain:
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
    return reachable & ~callees.undialed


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
    rules = _find_rules(context, caller, authz.account, watch)
    callees, _, scope, allowed, _, index = _find_reach(context, DESTINATIONS, rules, watch)
    readable = _filter_readable(context, authz, callees, allowed & scope & ~callees.by_name.get(caller, 0))
    index = max(index, context.fsm.store.acl.rights_index(args.token))
    return IndexedServiceList(services=callees.list_services(readable), index=index)
