"""Intention: reads intentions, and writes them to service-intentions entries."""

from collections.abc import Iterable
from typing import Any

from mesh import intentions as logic
from mesh.intention_changes import find
from model.errors import IntentionNotFound, MalformedId, PermissionDenied, RpcError
from model.go.time import GoTime
from model.kinds import EntryKind
from model.store import topics
from model.store.watches import Watch
from model.structs.catalog import ServiceRef
from model.structs.intentions import (
    IndexedIntentionMatches,
    IndexedIntentions,
    Intention,
    IntentionListRequest,
    IntentionMutation,
    IntentionQueryCheckResponse,
    IntentionQueryExact,
    IntentionQueryRequest,
    IntentionRequest,
    SourceIntention,
)
from server.compat.newer_fields import require_known_fields
from server.endpoints.mesh.entry_changes import change_intention
from server.endpoints.mesh.entry_rights import require_destination
from server.query.authorizer import Authorizer, authorizer
from server.query.context import Context
from server.query.registry import read, write
from server.query.selection import Selection
from server.state.store import Store


def all_intentions(store: Store, watch: Watch | None = None) -> tuple[list[Intention], int]:
    """Return all intentions in order, and the index to wait from."""
    entries, index = store.config_entries.list_kind(EntryKind.SERVICE_INTENTIONS, watch)
    return logic.intentions_of(entries), index


def _intentions_to(store: Store, names: Iterable[str], watch: Watch | None) -> tuple[list[Intention], int]:
    """Like `all_intentions`, but only return those that can apply to calls to these services."""
    return logic.intentions_of(store.config_entries.intentions_to(names, watch)), store.config_entries.index


@read("Intention.List")
def list_intentions(context: Context, args: IntentionListRequest, watch: Watch | None) -> Selection:
    """Return all intentions."""
    authz = authorizer(context, args)
    intentions, index = all_intentions(context.fsm.store, watch)
    return Selection(
        authz,
        intentions,
        lambda intention: _can_read(authz, intention),
        lambda seen, hidden: IndexedIntentions(
            intentions=seen, index=index, data_origin="config", results_filtered_by_acls=hidden
        ),
        kind=Intention,
        expression=args.filter,
    )


def _can_read(authz: Authorizer, intention: Intention | IntentionQueryExact) -> bool:
    """Return whether a token may read an intention: permission for its source or its destination is enough."""
    return authz.allowed("intention", "read", intention.source_name) or authz.allowed(
        "intention", "read", intention.destination_name
    )


def _require_write(context: Context, args: IntentionRequest, destination: str) -> None:
    """Raise RpcError unless a token may write the intentions to a service."""
    if not authorizer(context, args).allowed("intention", "write", destination):
        raise PermissionDenied()


@read("Intention.Get")
def get(context: Context, args: IntentionQueryRequest, watch: Watch | None) -> IndexedIntentions:
    """Return one intention, by ID or by its two names. Raises RpcError when there is none."""
    authz = authorizer(context, args)
    if args.exact is not None:
        exact = args.exact
        intentions, index = _intentions_to(context.fsm.store, (exact.destination_name,), watch)
        if not _can_read(authz, exact):
            raise PermissionDenied()
        matches = [
            intention
            for intention in intentions
            if (intention.source_name, intention.destination_name, intention.source_peer)
            == (exact.source_name, exact.destination_name, exact.source_peer)
        ]
    else:
        _check_id(args.intention_id)
        entries = context.fsm.store.config_entries
        if watch is not None:
            watch.track(topics.entries_of_kind(EntryKind.SERVICE_INTENTIONS))
        intentions, index = logic.intentions_of(entries.intentions_with_id(args.intention_id)), entries.index
        matches = [intention for intention in intentions if intention.id == args.intention_id]
    if not matches:
        raise IntentionNotFound()
    if not _can_read(authz, matches[0]):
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
    authz = authorizer(context, args)
    for entry in args.match.entries or ():
        authz.require("intention", "read", entry.name)
    store, names = context.fsm.store, [entry.name for entry in args.match.entries or ()]
    by_source = args.match.type == "source"
    intentions, index = all_intentions(store, watch) if by_source else _intentions_to(store, names, watch)
    select = logic.for_source if by_source else logic.for_destination
    return IndexedIntentionMatches(matches=[select(intentions, name) for name in names], index=index)


@read("Intention.Check")
def check(context: Context, args: IntentionQueryRequest, watch: Watch | None) -> IntentionQueryCheckResponse:
    """Return whether a source may call a destination."""
    query = args.check
    if query is None:
        raise RpcError("Check must be specified on args")
    authz = authorizer(context, args)
    authz.require("service", "read", query.destination_name)
    intentions, _ = _intentions_to(context.fsm.store, (query.destination_name,), watch)
    relevant = logic.for_destination(intentions, query.destination_name)
    decision = logic.decide(
        relevant, query.source_name, query.destination_name, context.acl.settings.allows_connections
    )
    return IntentionQueryCheckResponse(allowed=decision.allowed)


@write("Intention.Apply")
async def apply(context: Context, args: IntentionRequest) -> str:
    """Create, update, upsert or delete an intention; the reply to a create or an update is its ID."""
    intention = args.intention
    if intention is None:
        raise RpcError("missing intention")
    is_by_id = args.op in ("update", "delete") and bool(intention.id)
    if intention.destination_name or not is_by_id:
        _require_write(context, args, intention.destination_name)
    if args.op in ("create", "upsert"):
        require_destination(context.fsm.store, authorizer(context, args), intention.destination_name)
    if is_by_id:  # The ID identifies it, whatever name the request has.
        entries = context.fsm.store.config_entries.intentions_with_id(intention.id)
        entry, _ = find(entries, intention.id, "modify" if args.op == "update" else "delete")
        _require_write(context, args, entry.name)
        if args.op == "update" and intention.destination_name != entry.name:
            raise RpcError("Cannot modify Destination partition/namespace/name for an intention once it exists.")
    create_mutation = _MUTATIONS.get(args.op)
    if create_mutation is None:
        raise RpcError(f'Invalid Intention operation: "{args.op}"')
    require_known_fields(context, intention.permissions)
    mutation = create_mutation(context, intention)
    request = IntentionRequest(op=args.op, datacenter=args.datacenter or context.datacenter, mutation=mutation)
    await change_intention(context, request)
    return mutation.value.legacy_id if mutation.value is not None else ""


# The mutation that each operation writes to the log. It changes the entry that exists when the log is applied
# (`mesh.intention_changes`); random values and times are decided here.


def _create(context: Context, intention: Intention) -> IntentionMutation:
    if intention.id:
        raise RpcError("ID must be empty when creating a new intention")
    if not intention.destination_name:
        raise PermissionDenied()
    _check_legacy(intention)
    now = GoTime.from_unix_nanoseconds(context.now_nanoseconds())
    source = _to_source(intention, legacy_id=context.uuid(), legacy_create_time=now, legacy_update_time=now)
    return IntentionMutation(destination=ServiceRef(name=intention.destination_name), value=source)


def _update(context: Context, intention: Intention) -> IntentionMutation:
    _check_legacy(intention)
    now = GoTime.from_unix_nanoseconds(context.now_nanoseconds())
    return IntentionMutation(
        id=intention.id, value=_to_source(intention, legacy_id=intention.id, legacy_update_time=now)
    )


def _upsert(context: Context, intention: Intention) -> IntentionMutation:
    old, _ = context.fsm.store.config_entries.get(EntryKind.SERVICE_INTENTIONS, intention.destination_name)
    if intention.meta and (old is None or intention.meta != old.meta):
        raise RpcError("Meta must not be specified, or should be unchanged during an update.")
    return IntentionMutation(
        destination=ServiceRef(name=intention.destination_name),
        source=ServiceRef(name=intention.source_name),
        value=_to_source(intention, legacy_meta=None),
    )


def _delete(context: Context, intention: Intention) -> IntentionMutation:
    if intention.id:
        return IntentionMutation(id=intention.id)
    return IntentionMutation(
        destination=ServiceRef(name=intention.destination_name),
        source=ServiceRef(name=intention.source_name),
        value=SourceIntention(name=intention.source_name, peer=intention.source_peer),
    )


_MUTATIONS = {"create": _create, "update": _update, "upsert": _upsert, "delete": _delete}


def _to_source(intention: Intention, **legacy: Any) -> SourceIntention:
    return SourceIntention(
        name=intention.source_name,
        action=intention.action,
        permissions=intention.permissions,
        description=intention.description,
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
