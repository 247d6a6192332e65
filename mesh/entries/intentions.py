"""Changes to single intentions, applied to the service-intentions entries that hold them. Pure.

They are applied to the current entries when the log is applied, so concurrent writes are not lost. The leader has
already checked that the outcome is valid (`check_change`). An intention that was created with an ID keeps it, along
with its times and metadata ("legacy"), until it is written by name.
"""

from collections.abc import Callable, Iterable

import msgspec

from mesh.entries.jwt_providers import check_requirements
from mesh.entries.permissions import check_permissions
from mesh.intentions import WILDCARD, destination_of, normalize_intentions, source_of, with_source
from model.errors import InvalidNamespace, MalformedId, RpcError
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, check_name, split_namespace
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import IntentionMutation, IntentionPermission, SourceIntention

Entry = ServiceIntentionsConfigEntry
Check = Callable[[str, bool, Entry], None]
"""Validates the entry that a change produces, given the operation and whether it is by name. Raises RpcError."""


def apply_change(entries: Iterable[Entry], op: str, change: IntentionMutation, check: Check) -> Entry | None:
    """Return the entry after a change.

    An entry without sources has to be removed; None means that nothing changes. `op` is create, update, upsert or
    delete. Raises RpcError when the change does not fit the current entries.
    """
    if op == "create":
        entry = _find_entry(entries, change.destination)
        entry = msgspec.structs.replace(entry, sources=[*(entry.sources or ()), _require_value(change)])
    elif op == "update":
        entry = _apply_update(entries, change)
    elif op == "upsert":
        entry = _apply_upsert(entries, change)
    elif op == "delete":
        remaining = _apply_delete(entries, change)
        if remaining is None:
            return None
        entry = remaining
    else:
        raise RpcError(f'Invalid Intention operation: "{op}"')
    check(op, op == "upsert" or (op == "delete" and not change.id), entry)
    return entry if op == "delete" else normalize_intentions(entry)


def check_change(op: str, by_names: bool, entry: Entry) -> None:
    """Raise RpcError unless the entry that a change produces is valid."""
    if by_names and any(source.legacy_meta for source in entry.sources or ()):
        raise RpcError("Sources[0].LegacyMeta must be omitted")
    if op != "delete":
        check_entry(entry)


def skip_check(op: str, by_names: bool, entry: Entry) -> None:
    """Accept any entry: the leader has checked it."""


def find(entries: Iterable[Entry], identifier: str, verb: str) -> tuple[Entry, SourceIntention]:
    """Return the intention with an ID and the entry that holds it; `verb` is for the message of the RpcError."""
    if len(identifier) != 36:
        raise MalformedId().prefixed("Intention lookup failed: failed config entry lookup: index error: ")
    for entry in entries:
        for source in entry.sources or ():
            if source.legacy_id == identifier:
                return entry, source
    raise RpcError(f"Cannot {verb} non-existent intention: '{identifier}'")


def _find_entry(entries: Iterable[Entry], destination: ServiceRef) -> Entry:
    empty = Entry(kind=EntryKind.SERVICE_INTENTIONS, name=destination.name, namespace=destination.namespace)
    return next((entry for entry in entries if destination_of(entry) == destination), empty)


def _require_value(change: IntentionMutation) -> SourceIntention:
    if change.value is None:
        raise RpcError("the change of an intention has no value")
    return change.value


def _apply_update(entries: Iterable[Entry], change: IntentionMutation) -> Entry:
    entry, old = find(entries, change.id, "modify")
    new = msgspec.structs.replace(
        _require_value(change), legacy_id=old.legacy_id, legacy_create_time=old.legacy_create_time
    )
    return msgspec.structs.replace(entry, sources=[new if source is old else source for source in entry.sources or ()])


def _apply_upsert(entries: Iterable[Entry], change: IntentionMutation) -> Entry:
    # Consul's leader sends zero times.
    value = msgspec.structs.replace(
        _require_value(change), legacy_id="", legacy_create_time=None, legacy_update_time=None
    )
    entry = _find_entry(entries, change.destination)
    return with_source(_without_ids(entry, source_of(entry, value)), value)


def _apply_delete(entries: Iterable[Entry], change: IntentionMutation) -> Entry | None:
    if change.id:
        entry, removed = find(entries, change.id, "delete")
    else:
        wanted = change.source, change.value.peer if change.value is not None else ""
        entry = _without_ids(_find_entry(entries, change.destination), change.source)
        sources = (item for item in entry.sources or () if not item.sameness_group)
        match = next((item for item in sources if (source_of(entry, item), item.peer) == wanted), None)
        if match is None:
            return None
        removed = match
    return msgspec.structs.replace(entry, sources=[source for source in entry.sources or () if source is not removed])


def _without_ids(entry: Entry, written: ServiceRef) -> Entry:
    """Return the entry as if it were written by name.

    IDs and their times are dropped, as is the metadata of the source that is written.
    """
    sources = [
        msgspec.structs.replace(
            source,
            legacy_id="",
            legacy_create_time=None,
            legacy_update_time=None,
            legacy_meta=None if source_of(entry, source) == written else source.legacy_meta,
        )
        for source in entry.sources or ()
    ]
    return msgspec.structs.replace(entry, sources=sources)


def copy_intentions(entry: Entry, name: str) -> Entry:
    """Return a new entry with the same intentions for another destination. IDs stay with the original."""
    sources = [
        msgspec.structs.replace(item, legacy_id="", legacy_meta=None, legacy_create_time=None, legacy_update_time=None)
        for item in entry.sources or ()
    ]
    return msgspec.structs.replace(entry, name=name, sources=sources, modify_index=0)


def check_unqualified(field: str, name: str, namespace: str) -> None:
    """Raise RpcError for a source written `NAMESPACE/NAME`, as commands spell it: it would match no such caller.

    A service with a slash in its name can be named together with its namespace.
    """
    if not namespace and split_namespace(name)[0]:
        raise RpcError(f'{field}: "/" does not name a namespace here: set the namespace in its own field')


def check_sources_unqualified(entry: object) -> None:
    """Apply `check_unqualified` to an entry, if it has intentions. Only for writes once namespaces are enabled."""
    for number, source in enumerate((entry.sources if isinstance(entry, Entry) else None) or ()):
        check_unqualified(f"Sources[{number}].Name", source.name, source.namespace)


def check_unambiguous(source: SourceIntention, prefix: str) -> None:
    """Raise RpcError for a source that would admit more than it seems to; `prefix` is its path in messages.

    Only for the sources that a request names: releases before 0.9 stored these, which must not block other changes.
    """
    if WILDCARD in source.peer and source.action != "allow":  # It matches no peer.
        raise RpcError(f"{prefix}Peer: cannot use wildcard '*' in peer")
    for number, permission in enumerate(source.permissions or ()):
        if has_empty_conditions(permission):
            raise RpcError(f"{prefix}Permissions[{number}].HTTP should not be empty")


def check_sources_unambiguous(entry: object) -> None:
    """Apply `check_unambiguous` to an entry, if it has intentions."""
    for number, source in enumerate((entry.sources if isinstance(entry, Entry) else None) or ()):
        check_unambiguous(source, f"Sources[{number}].")


def has_empty_conditions(permission: IntentionPermission) -> bool:
    """Return whether a permission has nothing but empty lists in `HTTP`, and so matches all requests."""
    return permission.http is not None and not any(msgspec.structs.astuple(permission.http))


def check_entry(entry: Entry) -> None:
    """Raise RpcError unless an entry is valid."""
    if "*" in entry.name and entry.name != "*":
        raise RpcError("Name: wildcard character '*' cannot be used with partial values")
    if not entry.name:
        raise RpcError("Name is required")
    check_namespace("Name", entry.name, "Namespace", entry.namespace)
    names = set()
    for number, source in enumerate(entry.sources or ()):
        field = f"Sources[{number}]"
        if not source.name:
            raise RpcError(f"{field}.Name is required")
        if "*" in source.name and source.name != "*":
            raise RpcError(f"{field}.Name: wildcard character '*' cannot be used with partial values")
        check_namespace(f"{field}.Name", source.name, f"{field}.Namespace", source.namespace)
        if source.sameness_group and source.peer:
            raise RpcError(f"{field}: cannot set SamenessGroup and Peer at the same time")
        if source.permissions:
            if source.action:
                raise RpcError(f"{field}.Action must be omitted if Permissions are specified")
            check_permissions(entry.name, field, source.permissions)
        elif source.action not in ("allow", "deny"):
            raise RpcError(f"{field}.Action must be set to 'allow' or 'deny'")
        # Verifying tokens is not without effect: it removes them from requests, and may reject invalid ones.
        needs_tokens = (entry.jwt and source.action != "deny") or any(item.jwt for item in source.permissions or ())
        if source.audit and needs_tokens:
            raise RpcError(f"{field}.Audit cannot be set on an intention that requires a JWT")
        if source.type not in ("", "consul"):
            raise RpcError(f"{field}.Type must be set to 'consul'")
        if len(source.description) > 512:
            raise RpcError(f"{field}.Description exceeds maximum length 512")
        callers = source_of(entry, source)
        if (callers, source.peer, source.sameness_group) in names:
            raise RpcError(f'{field} defines "{callers}" more than once')
        names.add((callers, source.peer, source.sameness_group))
    check_requirements(entry)


def check_namespace(name_field: str, name: str, field: str, namespace: str) -> None:
    """Raise RpcError unless one side of an intention can have this namespace; the fields are for the message."""
    try:
        check_name(namespace, may_be_any=True)
    except InvalidNamespace as error:
        raise error.prefixed(f"{field}: ") from None
    if namespace == ANY_NAMESPACE and name != WILDCARD:
        raise RpcError(f"{name_field}: exact value cannot follow wildcard namespace")
