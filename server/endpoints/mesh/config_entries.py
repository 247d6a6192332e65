"""ConfigEntry: reading and writing configuration entries."""

import asyncio
import contextlib
import importlib
from collections.abc import Sequence
from typing import Any

import msgspec

from eventloop.imports import import_in_thread
from mesh.documents.rows import record_key
from mesh.entries.defaults import check_proxy_defaults_name, keep_declared
from mesh.entries.intentions import check_sources_unambiguous, check_sources_unqualified
from mesh.entries.references import Conflict
from mesh.entries.sameness_groups import find_group_references
from mesh.entries.validation import check_namespace, normalize_entry
from mesh.extensions.builtin import Patch, PropertyOverride
from mesh.extensions.rules import decode_arguments
from mesh.services import central_defaults
from mesh.services.upstream_settings import list_requested, to_requested_form
from model.budget import charge_by_size
from model.errors import PermissionDenied, RpcError
from model.feature_gates import INHERIT_EXPOSED_PATHS
from model.go.weak_decode import format_errors
from model.kinds import LINKING_KINDS, SERVICE_ENTRY_KINDS, SHARED_KINDS, EntryKind
from model.names import EntryKey
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, Stored
from model.store.watches import Watch
from model.structs.catalog import ServiceRef
from model.structs.config_entries import (
    GlobalRateLimitConfigEntry,
    ProxyConfigEntry,
    ServiceConfigEntry,
    TrustDomainConfigEntry,
)
from model.structs.config_rpc import (
    CONFIG_ENTRY_KINDS,
    ConfigEntryDeleteResponse,
    ConfigEntryListAllRequest,
    ConfigEntryQuery,
    ConfigEntryRequest,
    ConfigEntryResponse,
    IndexedConfigEntries,
    IndexedGenericConfigEntries,
    ServiceConfigRequest,
    ServiceConfigResponse,
    kind_of,
    with_kind,
)
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from server.compat.audit_mode import hide_audited
from server.compat.bound_gateways import hide_bound_services
from server.compat.dialects import restore_dialect
from server.compat.newer_fields import require_known_fields
from server.endpoints.discovery.sameness import lacks_groups_and_namespaces
from server.endpoints.mesh.deleted_spellings import is_deleted_spelling, record_deleted_spelling
from server.endpoints.mesh.entry_changes import write_entry
from server.endpoints.mesh.entry_rights import (
    authorize_entry,
    can_read,
    can_read_all,
    require_deletion,
    require_read,
    require_write,
)
from server.endpoints.mesh.spiffe import check_trust_domain
from server.endpoints.operator.rate_limits import check_limit
from server.query.authorizer import Authorizer, is_foreign, scope
from server.query.context import Context
from server.query.merged_proxies import readable_lookup
from server.query.registry import read, write
from server.query.selection import Selection
from server.query.writes import confirm_leadership
from server.state.config_entries import EVERY_DESTINATION, entry_key, entry_name, with_hash
from server.state.feature_gates import gates_index, is_enabled
from server.state.store import Store


@write("ConfigEntry.Apply")
async def apply(context: Context, args: ConfigEntryRequest) -> bool:
    """Write an entry in the place of the one with its name in any case; False when a check-and-set did not match."""
    if args.entry is None:
        raise RpcError("missing config entry")
    store = context.fsm.store
    args = msgspec.structs.replace(args, op="upsert-cas" if args.op == "upsert-cas" else "upsert")
    entry, authz = _place_entry(context, args)
    check_sources_unambiguous(entry)
    try:
        spelled_as_stored = _as_stored(store, authz, entry)
    except PermissionDenied:  # Otherwise the owner of `Web` could keep that of `web` from writing any entry.
        spelled_as_stored = entry
    if spelled_as_stored is entry:
        return await write_as_named(context, args)
    old = store.config_entries.rows.get(entry_key(spelled_as_stored))
    assert old is not None
    is_outdated = args.op == "upsert-cas" and entry.modify_index != old.modify_index
    if is_outdated or _keeps_stored_name(store, entry.name, entry_key(old)):
        return await write_as_named(context, msgspec.structs.replace(args, entry=spelled_as_stored))
    renamed = msgspec.structs.replace(keep_declared(entry, old), modify_index=0)
    if not await write_as_named(context, msgspec.structs.replace(args, entry=renamed)):
        return False
    with contextlib.suppress(Conflict):  # It stays while other entries depend on it.
        await _write(context, authz, ConfigEntryRequest("delete-cas", context.datacenter, old))
    return True


def _as_stored(store: Store, authz: Authorizer, entry: Any) -> Any:
    """Return an entry with the name of the one that it replaces. Raises RpcError, as rules distinguish spellings."""
    name = store.config_entries.find_spelling(entry_key(entry))
    if name == entry_name(entry):
        return entry
    renamed = msgspec.structs.replace(entry, name=name)
    require_write(authz, entry)
    require_write(authz, renamed)
    return renamed


def _keeps_stored_name(store: Store, name: str, stored: EntryKey) -> bool:
    """Return whether an entry keeps its name when it is written as `name`: what relies on it needs the exact one."""
    if stored.kind not in (*SERVICE_ENTRY_KINDS, *LINKING_KINDS, EntryKind.API_GATEWAY):
        return True
    catalog, entries = store.catalog.within(stored.namespace), store.config_entries
    if catalog.service_spelling(name) == name and catalog.service_instances(name)[0]:
        return False
    other_keys = (stored._replace(kind=kind) for kind in SERVICE_ENTRY_KINDS if kind != stored.kind)
    return bool(
        stored.kind == EntryKind.API_GATEWAY
        or catalog.service_instances(name)[0]
        or store.metadata.value(record_key(stored))
        or entries.leading_to(ServiceRef(stored.name, stored.namespace))
        or any(key in entries.rows for key in other_keys)
    )


async def write_as_named(context: Context, args: ConfigEntryRequest, checks_audit: bool = True) -> bool:
    """Validate, authorize and write an entry under exactly its name; False when a check-and-set did not match."""
    if isinstance(args.entry, TrustDomainConfigEntry):
        require_write(_place_entry(context, args)[1], args.entry)  # Before its certificates are parsed.
        await import_in_thread("mesh.entries.trust_domains")
    store = context.fsm.store
    entry, authz = _place_entry(context, args)
    entry = keep_declared(entry, store.config_entries.rows.get(entry_key(entry)))
    entry = authorize_entry(store, authz, normalize_entry(entry, store.namespaces.enabled))
    if store.namespaces.enabled:
        check_sources_unqualified(entry)
    if (reference := next(find_group_references(entry), None)) is not None and lacks_groups_and_namespaces(store):
        raise RpcError(reference.field + reference.refusal)
    require_known_fields(context, entry)
    if isinstance(entry, GlobalRateLimitConfigEntry):
        check_limit(context, args.token, entry)
    if isinstance(entry, TrustDomainConfigEntry):
        check_trust_domain(context, entry)
    await check_overrides(entry)
    if status := getattr(store.config_entries.rows.get(entry_key(entry)), "status", None):
        entry = msgspec.structs.replace(entry, status=status)  # A gateway or route keeps it until it is bound again.
    request = ConfigEntryRequest(op=args.op or "upsert", datacenter=args.datacenter or context.datacenter, entry=entry)
    return await _write(context, authz, request, checks_audit)


def _may_be_any(kind: str, name: str) -> bool:
    return (kind, name) == (EVERY_DESTINATION.kind, EVERY_DESTINATION.name)


def _place_entry(context: Context, args: ConfigEntryRequest) -> tuple[Any, Authorizer]:
    """Return the entry of a write with the namespace that it is for, and the caller's permissions there."""
    entry = with_kind(args.entry)
    kind, named = kind_of(entry), entry.namespace or args.namespace
    if kind in SHARED_KINDS:
        named = named or DEFAULT_NAMESPACE
    namespace, authz = scope(context, args, named, _may_be_any(kind, entry_name(entry)))
    check_namespace(kind, namespace)
    return msgspec.structs.replace(entry, namespace=namespace), authz


async def _write(context: Context, authz: Authorizer, request: ConfigEntryRequest, checks_audit: bool = False) -> bool:
    """Write or delete an entry. A refusal says nothing about what the token may not read in other namespaces."""
    own = request.entry.namespace
    if own != ANY_NAMESPACE:
        context.fsm.store.namespaces.require_writable(own)
    try:
        return await write_entry(context, request, checks_audit)
    except Conflict as conflict:
        others = (item for item in conflict.involved if item.namespace != own)
        if all(authz.within(item.namespace).service_read(item.name) for item in others):
            raise
        raise RpcError(
            "the change contradicts the entries of a service or gateway in another namespace, which the token may not "
            "read; a token that may read them gets the reason"
        ) from None


async def check_overrides(entry: Any) -> None:
    """Raise RpcError for an entry that changes fields which Envoy does not have."""
    has_extensions = isinstance(entry, ServiceConfigEntry | ProxyConfigEntry | WorkloadPolicyConfigEntry)
    extensions = entry.envoy_extensions if has_extensions else None
    for number, extension in enumerate(extensions or ()):
        arguments = decode_arguments(extension)
        if isinstance(arguments, PropertyOverride):
            # In a thread, as the first call is slow, and there may be thousands.
            problems = await asyncio.to_thread(_find_override_problems, arguments.patches or ())
            if problems:
                raise RpcError(
                    format_errors([f"invalid EnvoyExtensions[{number}][{extension.name}]: {format_errors(problems)}"])
                )


def _find_override_problems(patches: Sequence[Patch]) -> list[str]:
    """Return the problems of patches; servers without the `envoy` extra cannot check its fields and accept all."""
    try:
        return list(importlib.import_module("mesh.envoy.extensions.overrides").patch_problems(patches))
    except ImportError:
        return []


@write("ConfigEntry.Delete")
async def delete(context: Context, args: ConfigEntryRequest) -> ConfigEntryDeleteResponse:
    """Delete an entry."""
    if args.entry is None:
        raise RpcError("missing config entry")
    if isinstance(args.entry, ProxyConfigEntry):
        check_proxy_defaults_name(args.entry.name)
    entry, authz = _place_entry(context, args)
    if not is_deleted_spelling(context.fsm.store, entry_key(entry)):
        entry = _as_stored(context.fsm.store, authz, entry)
    require_deletion(context.fsm.store, authz, entry)
    await record_deleted_spelling(context, entry_key(entry))
    op = args.op if args.op in ("delete", "delete-cas") else "delete"
    if op == "delete-cas":
        await confirm_leadership(context)
        if context.fsm.store.config_entries.rows.get(entry_key(entry)) is None:
            return ConfigEntryDeleteResponse(deleted=True)  # Deletion is idempotent: clean-ups are repeated.
    request = ConfigEntryRequest(op=op, datacenter=args.datacenter or context.datacenter, entry=entry)
    return ConfigEntryDeleteResponse(deleted=await _write(context, authz, request))


def _check_kind(kind: str) -> None:
    if kind and kind not in CONFIG_ENTRY_KINDS:
        raise RpcError(f'invalid config entry kind: "{kind}"')


def _read_scope(context: Context, args: ConfigEntryQuery, may_be_any: bool) -> tuple[Stored, Authorizer]:
    """Return the namespace in which to read; the entries that apply to all namespaces are found from each."""
    namespace, authz = scope(context, args, args.namespace, may_be_any)
    return "" if args.kind in SHARED_KINDS else namespace, authz


@read("ConfigEntry.Get")
def get(context: Context, args: ConfigEntryQuery, watch: Watch | None) -> ConfigEntryResponse:
    """Return one entry."""
    _check_kind(args.kind)
    namespace, authz = _read_scope(context, args, _may_be_any(args.kind, args.name))
    require_read(authz, args.kind, args.name, namespace)
    entries = context.fsm.store.config_entries
    name = entries.find_spelling(EntryKey(args.kind, args.name, namespace), watch) if args.ignores_case else args.name
    if name != args.name and not can_read(authz, args.kind, name, namespace):
        name = args.name
    entry, index = entries.get(args.kind, name, watch, namespace)
    entry = next(iter(hide_audited([restore_dialect(context.fsm.store, entry)], args.knows_audit)), None)
    reply = ConfigEntryResponse(entry=with_hash(entry) if entry is not None else None, index=index)
    return hide_bound_services(args, reply)


@read("ConfigEntry.ResolveServiceConfig")
def resolve_service_config(context: Context, args: ServiceConfigRequest, watch: Watch | None) -> ServiceConfigResponse:
    """Return the central defaults for the proxies of a service."""
    entries, visited = context.fsm.store.config_entries, set[Stored]()
    namespace, authz = scope(context, args, args.namespace)
    authz.require("service", "read", args.name)
    upstreams = list_requested(args, namespace)
    lookup = readable_lookup(entries.lookup(watch, visited), authz, namespace)
    inherits_paths = is_enabled(context.fsm.store, INHERIT_EXPOSED_PATHS, watch)
    defaults = central_defaults.resolve_defaults(lookup, args.name, upstreams, args.mode, namespace, inherits_paths)
    index = max(entries.index_in(*visited), gates_index(context.fsm.store))
    return msgspec.structs.replace(to_requested_form(args, defaults), index=index)


@read("ConfigEntry.List")
def list_entries(context: Context, args: ConfigEntryQuery, watch: Watch | None) -> Selection:
    """Return the entries of a kind; only service-defaults support filters."""
    _check_kind(args.kind)
    if args.filter and args.kind != _FILTERABLE_KIND:
        raise _filter_error(args.kind)
    namespace, authz = _read_scope(context, args, may_be_any=True)
    entries, index = context.fsm.store.config_entries.list_kind(args.kind, watch, namespace)

    def reply(seen: list[Any], hidden: bool) -> IndexedConfigEntries:
        rows = _for_reply(context.fsm.store, seen)
        result = IndexedConfigEntries(kind=args.kind, entries=rows, index=index, results_filtered_by_acls=hidden)
        return hide_bound_services(args, result)

    return Selection(
        authz,
        hide_audited(entries, args.knows_audit),
        lambda entry: _can_read(authz, entry),
        reply,
        kind=ServiceConfigEntry,
        expression=args.filter,
        hides_name=_may_hide(authz, namespace, args.kind),
    )


def _for_reply(store: Store, entries: list[Any]) -> list[Any]:
    """Return entries as a list shows them. One may have thousands of sources or routes."""
    charge_by_size(entries)
    entries = sorted(entries, key=lambda entry: (kind_of(entry), entry_name(entry).lower()))
    return [with_hash(restore_dialect(store, entry)) for entry in entries]


_FILTERABLE_KIND = EntryKind.SERVICE_DEFAULTS


def _filter_error(kind: str) -> RpcError:
    return RpcError(f"filtering not supported for config entry kind={kind}")


def _may_hide(authz: Authorizer, namespace: Stored, kind: str) -> bool:
    """Return whether a list of another's namespace counts as filtered, whatever it has: see `is_foreign`."""
    return kind not in SHARED_KINDS and is_foreign(namespace, authz) and not can_read_all(authz, kind)


def _can_read(authz: Authorizer, entry: Any) -> bool:
    return authz.allows_all or can_read(authz, kind_of(entry), getattr(entry, "name", ""), entry.namespace)


@read("ConfigEntry.ListAll")
def list_all(context: Context, args: ConfigEntryListAllRequest, watch: Watch | None) -> IndexedGenericConfigEntries:
    """Return the entries of several kinds, or of all."""
    if args.filter:
        raise _filter_error("")
    namespace, authz = scope(context, args, args.namespace, may_be_any=True)
    entries, index = context.fsm.store.config_entries.list_kind("", watch, namespace)
    kinds = set(args.kinds or ())
    matches = hide_audited((entry for entry in entries if not kinds or kind_of(entry) in kinds), args.knows_audit)
    seen = [entry for entry in matches if _can_read(authz, entry)]
    hidden = len(seen) < len(matches) or _may_hide(authz, namespace, "")
    reply = IndexedGenericConfigEntries(
        entries=_for_reply(context.fsm.store, seen), index=index, results_filtered_by_acls=hidden
    )
    return hide_bound_services(args, reply)
