"""ConfigEntry: reading and writing configuration entries."""

import asyncio
import importlib
from collections.abc import Sequence
from typing import Any

import msgspec

from mesh.entries.defaults import check_proxy_defaults_name
from mesh.entries.validation import normalize_entry
from mesh.extensions.builtin import Patch, PropertyOverride
from mesh.extensions.rules import decode_arguments
from mesh.lookup import Lookup
from mesh.services import central_defaults
from model.errors import RpcError
from model.go.weak_decode import format_errors
from model.kinds import EntryKind
from model.store.watches import Watch
from model.structs.catalog import ServiceID
from model.structs.config_entries import GlobalRateLimitConfigEntry, ProxyConfigEntry, ServiceConfigEntry
from model.structs.config_rpc import (
    KINDS_TO_READ,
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
)
from server.compat.newer_fields import require_known_fields
from server.endpoints.mesh.entry_changes import write_entry
from server.endpoints.mesh.entry_rights import authorize_entry, can_read, require_read, require_write
from server.endpoints.operator.rate_limits import check_limit
from server.query.authorizer import Authorizer, authorizer, scope
from server.query.context import Context
from server.query.registry import read, write
from server.query.selection import Selection
from server.query.writes import confirm_leadership
from server.state.config_entries import entry_name, with_hash


@write("ConfigEntry.Apply")
async def apply(context: Context, args: ConfigEntryRequest) -> bool:
    """Write an entry; False when a check-and-set did not match."""
    if args.entry is None:
        raise RpcError("missing config entry")
    entry = authorize_entry(context.fsm.store, authorizer(context, args), normalize_entry(args.entry))
    require_known_fields(context, entry)
    if isinstance(entry, GlobalRateLimitConfigEntry):
        check_limit(context, args.token, entry)
    await check_overrides(entry)
    request = ConfigEntryRequest(op=args.op or "upsert", datacenter=args.datacenter or context.datacenter, entry=entry)
    return await write_entry(context, request)


async def check_overrides(entry: Any) -> None:
    """Raise RpcError for an entry that changes fields which Envoy does not have."""
    extensions = entry.envoy_extensions if isinstance(entry, ServiceConfigEntry | ProxyConfigEntry) else None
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
    require_write(authorizer(context, args), args.entry)
    op = args.op if args.op in ("delete", "delete-cas") else "delete"
    if op == "delete-cas":
        await confirm_leadership(context)
        if context.fsm.store.config_entries.get(kind_of(args.entry), entry_name(args.entry))[0] is None:
            return ConfigEntryDeleteResponse(deleted=True)  # Deletion is idempotent: clean-ups are repeated.
    request = ConfigEntryRequest(op=op, datacenter=args.datacenter or context.datacenter, entry=args.entry)
    return ConfigEntryDeleteResponse(deleted=await write_entry(context, request))


def _check_kind(kind: str) -> None:
    if kind and kind not in KINDS_TO_READ:
        raise RpcError(f'invalid config entry kind: "{kind}"')


@read("ConfigEntry.Get")
def get(context: Context, args: ConfigEntryQuery, watch: Watch | None) -> ConfigEntryResponse:
    """Return one entry."""
    _check_kind(args.kind)
    require_read(authorizer(context, args), args.kind, args.name)
    entry, index = context.fsm.store.config_entries.get(args.kind, args.name, watch)
    return ConfigEntryResponse(entry=with_hash(entry) if entry is not None else None, index=index)


@read("ConfigEntry.ResolveServiceConfig")
def resolve_service_config(context: Context, args: ServiceConfigRequest, watch: Watch | None) -> ServiceConfigResponse:
    """Return the central defaults for the proxies of a service."""
    entries, visited = context.fsm.store.config_entries, set[str]()
    namespace, authz = scope(context, args, args.namespace)
    authz.require("service", "read", args.name)
    upstreams = args.upstream_ids or [ServiceID(name, namespace) for name in args.upstreams or ()]
    lookup = _readable_lookup(entries.lookup(watch, visited), authz, namespace)
    defaults = central_defaults.resolve_defaults(lookup, args.name, upstreams, args.mode, namespace)
    if args.upstreams and not args.upstream_ids:  # The form that older agents send.
        by_name = {
            upstream_config.upstream.id: upstream_config.config
            for upstream_config in defaults.upstream_id_configs or ()
        }
        defaults = msgspec.structs.replace(defaults, upstream_configs=by_name, upstream_id_configs=None)
    return msgspec.structs.replace(defaults, index=entries.index_in(*visited))


def _readable_lookup(lookup: Lookup, authz: Authorizer, own: str) -> Lookup:
    """Return a lookup that finds the entries of other namespaces than `own` only if the token may read them."""

    def find(kind: str, name: str, namespace: str = "") -> Any:
        is_readable = namespace == own or can_read(authz.within(namespace), kind, name)
        return lookup(kind, name, namespace) if is_readable else None

    return lookup if authz.allows_all else find


@read("ConfigEntry.List")
def list_entries(context: Context, args: ConfigEntryQuery, watch: Watch | None) -> Selection:
    """Return the entries of a kind; only service-defaults support filters."""
    _check_kind(args.kind)
    if args.filter and args.kind != _FILTERABLE_KIND:
        raise _filter_error(args.kind)
    entries, index = context.fsm.store.config_entries.list_kind(args.kind, watch)
    authz = authorizer(context, args)
    return Selection(
        authz,
        entries,
        lambda entry: _can_read(authz, entry),
        lambda seen, hidden: IndexedConfigEntries(
            kind=args.kind, entries=list(map(with_hash, seen)), index=index, results_filtered_by_acls=hidden
        ),
        kind=ServiceConfigEntry,
        expression=args.filter,
    )


_FILTERABLE_KIND = EntryKind.SERVICE_DEFAULTS


def _filter_error(kind: str) -> RpcError:
    return RpcError(f"filtering not supported for config entry kind={kind}")


def _can_read(authz: Authorizer, entry: Any) -> bool:
    return authz.allows_all or can_read(authz, kind_of(entry), getattr(entry, "name", ""))


@read("ConfigEntry.ListAll")
def list_all(context: Context, args: ConfigEntryListAllRequest, watch: Watch | None) -> IndexedGenericConfigEntries:
    """Return the entries of several kinds, or of all."""
    if args.filter:
        raise _filter_error("")
    entries, index = context.fsm.store.config_entries.list_kind("", watch)
    kinds = set(args.kinds or ())
    authz = authorizer(context, args)
    matches = [entry for entry in entries if not kinds or kind_of(entry) in kinds]
    seen = [entry for entry in matches if _can_read(authz, entry)]
    hidden = len(seen) < len(matches)
    return IndexedGenericConfigEntries(entries=list(map(with_hash, seen)), index=index, results_filtered_by_acls=hidden)
