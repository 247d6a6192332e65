"""Intention: reads intentions, and writes them to service-intentions entries."""

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from mesh import intentions as logic
from mesh.entries.intentions import (
    apply_change,
    check_change,
    check_unambiguous,
    check_unqualified,
    copy_intentions,
    find,
)
from mesh.entries.permissions import uppercase_methods
from mesh.policies.attribution import attribute_calls
from mesh.policies.calls import call_from
from mesh.policies.index import PolicyIndex
from mesh.policies.selection import ANY_POD
from mesh.policies.summaries import summarize
from mesh.sameness import expand_intentions
from model.budget import charge
from model.errors import IntentionNotFound, MalformedId, PermissionDenied, RpcError
from model.go.time import GoTime
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, Stored, spelled, stored
from model.store import topics
from model.store.watches import Watch
from model.structs.catalog import ServiceRef
from model.structs.catalog_rpc import ServiceSpecificRequest
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.intentions import (
    LOCKED_OUT,
    IndexedCallerAccounts,
    IndexedIntentionMatches,
    IndexedIntentions,
    Intention,
    IntentionListRequest,
    IntentionMutation,
    IntentionQueryCheckResponse,
    IntentionQueryRequest,
    IntentionRequest,
    SourceIntention,
    is_lockout,
)
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from server.compat.audit_mode import hide_audited
from server.compat.dialects import restore_permissions
from server.compat.newer_fields import require_known_fields
from server.endpoints.mesh.deleted_spellings import is_deleted_spelling, record_deleted_spelling
from server.endpoints.mesh.entry_changes import change_intention, write_entry
from server.endpoints.mesh.entry_rights import require_destination
from server.endpoints.mesh.lockouts import plan_deletion, plan_unlock
from server.endpoints.mesh.policies import calls_from, deny_all_callers, instances_of, policies_of, substitute_denials
from server.query.authorizer import Authorizer, Scope, authorizer, is_foreign, scope
from server.query.context import Context
from server.query.registry import read, write
from server.query.selection import Selection
from server.state.store import Store

LACKS_NAMESPACES = (
    "this agent cannot distinguish the callers of different namespaces: upgrade it to lictor 0.7 or later"
)


def all_intentions(
    store: Store, watch: Watch | None = None, namespace: Stored = ANY_NAMESPACE
) -> tuple[list[Intention], int]:
    """Return the enforced intentions of all destinations, or of those in one namespace, in order, and their index."""
    entries, _ = store.config_entries.list_kind(EntryKind.SERVICE_INTENTIONS, watch, namespace)
    return _expand(store, entries, watch), store.config_entries.index_in(namespace)


def _expand(
    store: Store, entries: Iterable[ServiceIntentionsConfigEntry], watch: Watch | None, with_audited: bool = False
) -> list[Intention]:
    """Return the enforced intentions of entries in order, with one for each member of a sameness group."""
    lookup = store.config_entries.lookup(watch)
    entries = entries if with_audited else map(logic.without_audited, entries)
    return logic.intentions_of(expand_intentions(entry, lookup) for entry in entries)


def intentions_to(store: Store, destination: ServiceRef, watch: Watch | None) -> tuple[list[Intention], int]:
    """Return the enforced intentions that can apply to calls to a service, in order, and the index to wait from."""
    entries = store.config_entries.intentions_to((destination.name,), watch, destination.namespace)
    entries = [restore_permissions(store, entry) for entry in entries]
    return _expand(store, entries, watch), store.config_entries.index_in(destination.namespace)


def _audited_to(store: Store, destination: ServiceRef, watch: Watch | None) -> list[Intention]:
    """Return the intentions for calls to a service if those in audit mode were enforced; none without such."""
    entries = store.config_entries.intentions_to((destination.name,), watch, destination.namespace)
    if not any(map(logic.has_audited, entries)):
        return []
    entries = [restore_permissions(store, entry) for entry in entries]
    return logic.for_destination(_expand(store, entries, watch, with_audited=True), destination)


def intentions_from(store: Store, source: ServiceRef, watch: Watch | None) -> tuple[list[Intention], int]:
    """Return the enforced intentions that apply to calls from a service, in order, and the index to wait from."""
    index = store.config_entries.track_intentions_from(source.namespace, watch)
    return intentions_with_sources(store, logic.covering_sides(source), watch), index


def intentions_with_sources(store: Store, sides: Sequence[ServiceRef], watch: Watch | None) -> list[Intention]:
    """Return the enforced intentions that have one of some sources, in order."""
    entries, names = store.config_entries.intentions_from(sides), {side.name for side in sides}
    charge(sum(len(entry.sources or ()) for entry in entries) / 10)
    narrowed = (
        msgspec.structs.replace(entry, sources=[item for item in entry.sources or () if item.name in names])
        for entry in entries
    )
    return [item for item in _expand(store, narrowed, watch) if logic.source_side(item) in sides]


def _scope_of(context: Context, args: IntentionQueryRequest | IntentionRequest, named: str) -> Scope:
    """Return the scope of one side of an intention; without a namespace it is in that of the call. Raises RpcError.

    Until namespaces are enabled, Consul's API takes `shop/web` for `web`. Only the servers know for sure when that is.
    """
    return scope(context, args, (context.fsm.store.namespaces.enabled and named) or args.namespace, may_be_any=True)


def _resolve_sides(
    context: Context, args: IntentionQueryRequest | IntentionRequest, named: logic.Sides, peer: str = ""
) -> tuple[ServiceRef, ServiceRef]:
    sides = named.source_ns or (peer and DEFAULT_NAMESPACE), named.destination_ns
    source, destination = (_scope_of(context, args, side).namespace for side in sides)
    return ServiceRef(named.source_name, source), ServiceRef(named.destination_name, destination)


@read("Intention.List")
def list_intentions(context: Context, args: IntentionListRequest, watch: Watch | None) -> Selection:
    """Return the intentions whose destination is in a namespace, or all."""
    namespace, authz = scope(context, args, args.namespace, may_be_any=True)
    entries, index = context.fsm.store.config_entries.list_kind(EntryKind.SERVICE_INTENTIONS, watch, namespace)
    if args.legacy:  # A new secondary datacenter of Consul ignores all intentions until this list is empty.
        entries = []
    return Selection(
        authz,
        logic.intentions_of(hide_audited(entries, args.knows_audit)),
        lambda intention: can_read_intention(authz, intention),
        lambda seen, hidden: IndexedIntentions(
            intentions=seen, index=index, data_origin="config", results_filtered_by_acls=hidden
        ),
        kind=Intention,
        expression=args.filter,
        hides_name=is_foreign(namespace, authz) and not authz.allowed_every("intention", "read"),
    )


def can_read_intention(authz: Authorizer, intention: Intention) -> bool:
    """Return whether a token may read an intention."""
    return _can_read_sides(
        authz,
        logic.source_side(intention),
        logic.destination_side(intention),
        intention.source_peer or intention.source_sameness_group,
    )


def _can_read_sides(authz: Authorizer, source: ServiceRef, destination: ServiceRef, peer: str) -> bool:
    """Return whether a token may read an intention: permission for its source or its destination is enough.

    A peer's service is not the local one of the same name, so only the destination counts for it.
    """
    sides = (destination,) if peer else (source, destination)
    return any(authz.within(side.namespace).allowed("intention", "read", side.name) for side in sides)


def _require_write(authz: Authorizer, destination: ServiceRef, is_named: bool = True) -> None:
    """Raise RpcError unless a token may write the intentions to a service; `is_named` if the caller has named it."""
    there = authz.within(destination.namespace)
    if destination.namespace and is_named:
        there.require("intention", "write", destination.name)
    elif not there.allowed("intention", "write", destination.name):
        raise PermissionDenied()  # Consul's text.


@read("Intention.Get")
def get(context: Context, args: IntentionQueryRequest, watch: Watch | None) -> IndexedIntentions:
    """Return one intention, by ID or by its two names. Raises RpcError when there is none."""
    store, authz = context.fsm.store, authorizer(context, args)
    if args.exact is not None:
        wanted = *_resolve_sides(context, args, args.exact, args.exact.source_peer), args.exact.source_peer
        entries = store.config_entries.intentions_to((wanted[1].name,), watch, wanted[1].namespace)
        intentions, index = logic.intentions_of(entries), store.config_entries.index_in(wanted[1].namespace)
        if not _can_read_sides(authz, *wanted):
            raise PermissionDenied()
        wanted = wanted[0], _as_stored(store, wanted[1]), wanted[2]
        matches = [
            intention
            for intention in intentions
            if (logic.source_side(intention), logic.destination_side(intention), intention.source_peer) == wanted
            and not intention.source_sameness_group
        ]
    else:
        _check_id(args.intention_id)
        entries = store.config_entries.intentions_with_id(args.intention_id)
        namespace = entries[0].namespace if entries else ANY_NAMESPACE
        if watch is not None:
            watch.track(*topics.tracked_in(namespace, topics.entries_of_kind(EntryKind.SERVICE_INTENTIONS)))
        intentions, index = logic.intentions_of(entries), store.config_entries.index_in(namespace)
        matches = [intention for intention in intentions if intention.id == args.intention_id]
    if not matches or (matches[0].audit and not args.knows_audit):
        raise IntentionNotFound()
    if not can_read_intention(authz, matches[0]):
        raise PermissionDenied()
    return IndexedIntentions(intentions=matches[:1], index=index)


def _check_id(intention_id: str) -> None:
    if len(intention_id) != 36:
        raise MalformedId().prefixed("failed config entry lookup: index error: ")


@read("Intention.Match")
def match(context: Context, args: IntentionQueryRequest, watch: Watch | None) -> IndexedIntentionMatches:
    """Return, for each name, the intentions with it as source or as destination."""
    if args.match is None:
        raise RpcError("Match must be specified")
    store, authz, services = context.fsm.store, authorizer(context, args), []
    for entry in args.match.entries or ():
        namespace, rights = _scope_of(context, args, entry.namespace)
        rights.require("intention", "read", entry.name)
        services.append(ServiceRef(entry.name, namespace))
    matches, index = [], store.config_entries.index_in()
    policies: list[WorkloadPolicyConfigEntry] = []
    is_refused = store.namespaces.enabled and _is_from_older_agent(args)
    for service in services:
        if args.match.type == "source":
            intentions, changed = intentions_from(store, service, watch)
            local = (intention for intention in intentions if not intention.source_peer)
            matches.append(_visible_from(local, service, authz))
        else:
            intentions, changed = intentions_to(store, service, watch)
            denials: list[Intention] = []
            if args.enforces_policies:
                policies += _narrow(policies_of(store, service, watch), args.kubernetes_namespace)
            elif is_refused:
                if context.acl.settings.allows_connections:  # In its Envoys, a denial covers only `default`.
                    raise RpcError(LACKS_NAMESPACES)
                denials, peered = deny_all_callers(store, service, LACKS_NAMESPACES, watch)
                changed = max(changed, peered)
            else:
                denials, registered = substitute_denials(store, service, watch)
                changed = max(changed, registered)
            matches.append(denials or logic.for_destination(intentions, service))
        index = max(index, changed)
    audited = [_audited_to(store, service, watch) for service in services if args.match.type != "source"]
    default, _ = store.namespaces.get("", None if store.namespaces.enabled else watch)
    enabled_at = default.create_index if default is not None else 0
    return IndexedIntentionMatches(
        matches=matches,
        index=max(index, enabled_at),
        has_namespaces=store.namespaces.enabled,
        policies=policies or None,
        audit_matches=audited if any(audited) else None,
    )


def _is_from_older_agent(args: IntentionQueryRequest) -> bool:
    """Return whether a match may be for lictor before 0.7, which ignores the namespaces of sources and of callers.

    That always names `default` and no partition. Consul's agents, which decide correctly, name both for their proxies.
    """
    entries = (args.match.entries if args.match and not args.knows_audit else None) or ()
    return any(entry.namespace == DEFAULT_NAMESPACE and not entry.partition for entry in entries)


def _narrow(policies: list[WorkloadPolicyConfigEntry], kubernetes_namespace: str) -> list[WorkloadPolicyConfigEntry]:
    """Leave out the policies for the Pods of other Kubernetes namespaces, which may share one of lictor's."""
    kept = ("", ANY_POD, kubernetes_namespace)
    return [entry for entry in policies if not kubernetes_namespace or entry.selector.kubernetes_namespace in kept]


def _visible_from(intentions: Iterable[Intention], source: ServiceRef, authz: Authorizer) -> list[Intention]:
    """Filter the intentions for calls from a service: those for `*/*` do not reveal other namespaces' services."""
    return [
        intention
        for intention in intentions
        if intention.source_ns != ANY_NAMESPACE
        or stored(intention.destination_ns) in (source.namespace, ANY_NAMESPACE)
        or can_read_intention(authz, intention)
    ]


@read("Intention.Check")
def check(context: Context, args: IntentionQueryRequest, watch: Watch | None) -> IntentionQueryCheckResponse:
    """Return whether a source may make every call to a destination."""
    if args.check is None:
        raise RpcError("Check must be specified on args")
    source, destination = _resolve_sides(context, args, args.check)
    authz = authorizer(context, args).within(destination.namespace)
    authz.require("service", "read", destination.name)
    store, default_allow = context.fsm.store, context.acl.settings.allows_connections
    intention = _find_first(store, source, destination, watch)
    plan = ""
    if args.plans_deletion:
        destination = _as_stored(store, destination)
        authz.require("intention", "read", destination.name)
        sides = {"source_ns": spelled(source.namespace), "destination_ns": spelled(destination.namespace)}
        deletion = Intention(source_name=source.name, destination_name=destination.name)
        plan = plan_deletion(store, msgspec.structs.replace(deletion, **sides), intention)
    if not (entries := policies_of(store, destination, watch)):
        return IntentionQueryCheckResponse(allowed=summarize(intention, default_allow) is True, deletion=plan)
    policies, instances = PolicyIndex(entries), instances_of(store, destination, watch)[0]
    calls, instances = calls_from(store, source, watch), list(policies.find_distinct(instances))
    allowed = all(policies.decide(call, instance, intention, default_allow) for call in calls for instance in instances)
    if not authz.allowed("intention", "read", destination.name):
        return IntentionQueryCheckResponse(allowed)
    deciding = attribute_calls(entries, calls, instances, intention)
    admitting, refusing = ([entry.name for entry in group] or None for group in deciding)
    return IntentionQueryCheckResponse(allowed, admitting, refusing, plan)


def _find_first(
    store: Store, source: ServiceRef, destination: ServiceRef, watch: Watch | None, peer: str = ""
) -> Intention | None:
    """Return the enforced intention that decides about a caller."""
    intentions, _ = intentions_to(store, destination, watch)
    return logic.find_intention(logic.for_destination(intentions, destination), source, destination, peer)


@read("Intention.CallerAccounts")
def list_accounts(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedCallerAccounts:
    """Return the accounts of a service's instances, for any service that must decide about it as a caller.

    They are not filtered by the token, as a missing account would escape its denials. A caller without instances has
    no account, unless Pods can log in: then it may be one that is not registered, and the list is empty.
    """
    namespace, _ = scope(context, args, args.namespace)
    if not authorizer(context, args).allowed_some("service", "write"):
        raise PermissionDenied("the token may not write any service")
    store, source = context.fsm.store, ServiceRef(args.service_name, namespace)
    instances, index = instances_of(store, source, watch)
    methods, changed = store.acl.all_methods(watch, store.namespaces.every)
    has_pods = any(method.type == "kubernetes" for method in methods)
    accounts = {call_from(source, item).account or "" for item in instances if item.id or not has_pods}
    return IndexedCallerAccounts(accounts=sorted(accounts), index=max(index, changed))


@write("Intention.Apply")
async def apply(context: Context, args: IntentionRequest) -> str:
    """Create, update, upsert or delete an intention; the reply to a create or an update is its ID."""
    if args.intention is None:
        raise RpcError("missing intention")
    if args.intention.source_sameness_group:
        raise RpcError("SourceSamenessGroup field is not supported on this endpoint. Use config entries instead")
    if args.intention.source_peer and args.op != "delete":  # It would be written for the local service of that name.
        raise RpcError("SourcePeer field is not supported on this endpoint. Use config entries instead")
    store, authz = context.fsm.store, authorizer(context, args)
    source, destination = _resolve_sides(context, args, args.intention, args.intention.source_peer)
    intention = msgspec.structs.replace(
        args.intention, source_ns=spelled(source.namespace), destination_ns=spelled(destination.namespace)
    )
    is_by_id = args.op in ("update", "delete") and bool(intention.id)
    inherited = None
    if intention.destination_name or not is_by_id:
        _require_write(authz, destination)
        as_named = EntryKey(EntryKind.SERVICE_INTENTIONS, destination.name, destination.namespace)
        is_repeated = args.op == "delete" and is_deleted_spelling(store, as_named)
        as_stored = destination if is_repeated else _as_stored(store, destination)
        may_write = authz.within(as_stored.namespace).allowed("intention", "write", as_stored.name)
        if not may_write and args.op in ("create", "upsert"):  # Rules distinguish the two spellings.
            key = EntryKey(EntryKind.SERVICE_INTENTIONS, as_stored.name, as_stored.namespace)
            inherited = store.config_entries.rows.get(key)
        else:
            destination = as_stored
            _require_write(authz, destination)
        intention = msgspec.structs.replace(intention, destination_name=destination.name)
    if args.op in ("create", "upsert"):
        require_destination(store, authz.within(destination.namespace), destination)
        if destination.namespace != ANY_NAMESPACE:
            store.namespaces.require_writable(destination.namespace)
    if is_by_id:  # The ID identifies it, whatever name the request has.
        entries = store.config_entries.intentions_with_id(intention.id)
        entry, _ = find(entries, intention.id, "modify" if args.op == "update" else "delete")
        _require_write(authz, logic.destination_of(entry), is_named=False)
        if args.op == "update" and destination != logic.destination_of(entry):
            raise RpcError("Cannot modify Destination partition/namespace/name for an intention once it exists.")
    if store.namespaces.enabled and args.op != "delete":
        check_unqualified("SourceName", source.name, args.intention.source_ns)
    if args.op == "delete" and not is_by_id:
        first = _find_first(store, source, destination, None, intention.source_peer)
        plan = plan_unlock(store, intention) if is_lockout(intention) else plan_deletion(store, intention, first)
        if plan == "keep" or (plan == "nothing" and is_lockout(intention)):
            return ""
        if plan == "lock-out":
            denial = msgspec.structs.replace(intention, action="deny", description=LOCKED_OUT)
            return await apply(context, msgspec.structs.replace(args, op="create", intention=denial))
    create_mutation = _MUTATIONS.get(args.op)
    if create_mutation is None:
        raise RpcError(f'Invalid Intention operation: "{args.op}"')
    require_known_fields(context, intention)
    mutation = create_mutation(context, intention)
    request = IntentionRequest(op=args.op, datacenter=args.datacenter or context.datacenter, mutation=mutation)
    if args.op == "delete":  # It may be the last intention of its entry.
        if is_by_id:
            destination = logic.destination_of(entry)
        key = EntryKey(EntryKind.SERVICE_INTENTIONS, destination.name, destination.namespace)
        await record_deleted_spelling(context, key)
    is_written = False
    if inherited is not None:  # The intentions to `Web` have applied to `web`, so its own entry starts as a copy.
        changed = apply_change([copy_intentions(inherited, destination.name)], args.op, mutation, check_change)
        creation = ConfigEntryRequest("upsert-cas", request.datacenter, changed)
        is_written = await write_entry(context, creation, checks_audit=True)
    if not is_written:
        await change_intention(context, request)
    return mutation.value.legacy_id if mutation.value is not None else ""


def _as_stored(store: Store, destination: ServiceRef) -> ServiceRef:
    """Return a destination as its only entry spells it. A second entry would hide the denials of the first."""
    entries = store.config_entries.intentions_to((destination.name,), None, destination.namespace)
    names = [entry.name for entry in entries if entry.name != logic.WILDCARD]
    return ServiceRef(names[0], destination.namespace) if len(names) == 1 else destination


# The mutation that each operation writes to the log. It changes the entry that exists when the log is applied
# (`mesh.entries.intentions`); random values and times are decided here.


def _create(context: Context, intention: Intention) -> IntentionMutation:
    if intention.id:
        raise RpcError("ID must be empty when creating a new intention")
    if not intention.destination_name:
        raise PermissionDenied()
    _check_legacy(intention)
    now = GoTime.from_unix_nanoseconds(context.now_nanoseconds())
    source = _to_source(intention, legacy_id=context.uuid(), legacy_create_time=now, legacy_update_time=now)
    return IntentionMutation(destination=logic.destination_side(intention), value=source)


def _update(context: Context, intention: Intention) -> IntentionMutation:
    _check_legacy(intention)
    now = GoTime.from_unix_nanoseconds(context.now_nanoseconds())
    return IntentionMutation(
        id=intention.id, value=_to_source(intention, legacy_id=intention.id, legacy_update_time=now)
    )


def _upsert(context: Context, intention: Intention) -> IntentionMutation:
    namespace = stored(intention.destination_ns)
    old, _ = context.fsm.store.config_entries.get(
        EntryKind.SERVICE_INTENTIONS, intention.destination_name, None, namespace
    )
    if intention.meta and (old is None or intention.meta != old.meta):
        raise RpcError("Meta must not be specified, or should be unchanged during an update.")
    source = _to_source(intention, legacy_meta=None)
    check_unambiguous(source, "Sources[0].")  # Consul's text.
    return IntentionMutation(
        destination=logic.destination_side(intention), source=logic.source_side(intention), value=source
    )


def _delete(context: Context, intention: Intention) -> IntentionMutation:
    if intention.id:
        return IntentionMutation(id=intention.id)
    if not intention.destination_name:
        raise PermissionDenied("the intention has neither an ID nor a destination")  # Consul's status.
    return IntentionMutation(
        destination=logic.destination_side(intention),
        source=logic.source_side(intention),
        value=SourceIntention(name=intention.source_name, peer=intention.source_peer),
    )


_MUTATIONS = {"create": _create, "update": _update, "upsert": _upsert, "delete": _delete}


def _to_source(intention: Intention, **legacy: Any) -> SourceIntention:
    is_implied = stored(intention.source_ns) == logic.implied_namespace(stored(intention.destination_ns), peer="")
    return SourceIntention(
        name=intention.source_name,
        namespace="" if is_implied else intention.source_ns,
        action=intention.action,
        permissions=uppercase_methods(intention.permissions),
        description=intention.description,
        audit=intention.audit,
        type=intention.source_type or "consul",
        **{"legacy_meta": intention.meta or {}, **legacy},
    )


def _check_legacy(intention: Intention) -> None:
    problems = []
    for name, value in (("SourceName", intention.source_name), ("DestinationName", intention.destination_name)):
        if not value:
            problems.append(f"{name} must be set")
        elif "*" in value and value != "*":
            problems.append(f"{name}: wildcard character '*' cannot be used with partial values")
    if intention.action not in ("allow", "deny"):
        problems.append("Action must be set to 'allow' or 'deny'")
    if intention.permissions:
        problems.append("Permissions must not be set when using the legacy APIs")
    if intention.source_type not in ("", "consul"):
        problems.append("SourceType must be set to 'consul'")
    if problems:
        noun = "error" if len(problems) == 1 else "errors"
        listed = "\n\t".join(f"* {problem}" for problem in problems)
        raise RpcError(f"{len(problems)} {noun} occurred:\n\t{listed}\n\n")
