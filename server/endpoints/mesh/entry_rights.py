"""The permissions that each kind of configuration entry requires.

The entries of gateways need mesh:write in every namespace, as their hosts become names in the gateways' certificates.
Outside `default` they also need the permission for a service of their name, so that mesh:write opens no namespace.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from mesh.entries.references import WILDCARD, find_references, refers_to_entry
from mesh.exports import consuming_peers
from mesh.lookup import Lookup, WithoutNamespaces
from mesh.peer_targets import find_peer_target, find_resolved_target
from mesh.policies.index import admits_plain_callers
from mesh.policies.permissive import require_permissive
from model.acl.authorizer import Access
from model.errors import PermissionDenied, RpcError
from model.feature_gates import FULL_EXPORTS
from model.kinds import ROUTING_KINDS, EntryKind
from model.names import EntryKey
from model.namespaces import ANY_NAMESPACE, Stored
from model.structs import config_entries
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    BoundAPIGatewayConfigEntry,
    FileSystemCertificateConfigEntry,
    HTTPRouteConfigEntry,
    InlineCertificateConfigEntry,
    TCPRouteConfigEntry,
)
from model.structs.catalog import ServiceRef
from model.structs.config_rpc import CONFIG_ENTRY_KINDS
from model.structs.jwt import JWTProviderConfigEntry
from model.structs.routing import ServiceResolverConfigEntry, ServiceSplitterConfigEntry
from model.structs.workload_policy import WorkloadPolicyConfigEntry, WorkloadSelector
from server.endpoints.mesh.code_rights import authorize_entry_code
from server.endpoints.peering.exports import effective_exports, find_relayed_chain, list_aliases
from server.query.authorizer import Authorizer
from server.state.config_entries import entry_key, entry_name
from server.state.feature_gates import is_enabled
from server.state.store import Store

_MESH_ENTRIES = (
    config_entries.ProxyConfigEntry,
    config_entries.MeshConfigEntry,
    config_entries.IngressGatewayConfigEntry,
    config_entries.TerminatingGatewayConfigEntry,
    config_entries.ExportedServicesConfigEntry,
    config_entries.SamenessGroupConfigEntry,
    JWTProviderConfigEntry,
    APIGatewayConfigEntry,
    HTTPRouteConfigEntry,
    TCPRouteConfigEntry,
    InlineCertificateConfigEntry,
    FileSystemCertificateConfigEntry,
)
_Diverting = ServiceResolverConfigEntry | ServiceSplitterConfigEntry
"""The entries that can send a peer's calls to another service."""
_PUBLIC_KINDS = frozenset((EntryKind.PROXY_DEFAULTS, EntryKind.MESH))
_INTENTION_KINDS = (EntryKind.SERVICE_INTENTIONS, EntryKind.WORKLOAD_POLICY)
_MESH_READ_KINDS = frozenset(
    (
        EntryKind.EXPORTED_SERVICES,
        EntryKind.SAMENESS_GROUP,
        EntryKind.HTTP_ROUTE,
        EntryKind.TCP_ROUTE,
        EntryKind.INLINE_CERTIFICATE,
        EntryKind.FILE_SYSTEM_CERTIFICATE,
        EntryKind.JWT_PROVIDER,
        EntryKind.TRUST_DOMAIN,
    )
)


def require_write(authz: Authorizer, entry: Any) -> None:
    """Raise RpcError unless an entry may be deleted from its namespace; writing may need more, for its content."""
    own = authz.within(entry.namespace)
    if isinstance(entry, BoundAPIGatewayConfigEntry):
        raise PermissionDenied("only writeable by controller")
    if isinstance(entry, _MESH_ENTRIES):
        own.require("mesh", "write")
        if entry.namespace:
            own.require("service", "write", entry_name(entry))
    elif isinstance(entry, config_entries.GlobalRateLimitConfigEntry | config_entries.TrustDomainConfigEntry):
        own.require("operator", "write")
    elif isinstance(entry, config_entries.ServiceIntentionsConfigEntry):
        own.require("intention", "write", entry_name(entry))
    elif isinstance(entry, WorkloadPolicyConfigEntry):
        own.require("intention", "write", WILDCARD)
    else:
        own.require("service", "write", entry_name(entry))


def require_change(store: Store, authz: Authorizer, entry: Any) -> None:
    """Raise RpcError unless a token may replace or delete the stored entry that has the key of `entry`."""
    require_write(authz, entry)
    if isinstance(entry, WorkloadPolicyConfigEntry) and (old := store.config_entries.rows.get(entry_key(entry))):
        _require_policy(authz, old)


def _require_policy(authz: Authorizer, entry: WorkloadPolicyConfigEntry) -> None:
    """Raise RpcError unless a token could make a policy's settings for every service that it may select."""
    there = authz.within(ANY_NAMESPACE if entry.selector.all_namespaces else entry.namespace)
    there.require("intention", "write", WILDCARD)
    if (
        entry.mutual_tls
        or entry.egress
        or entry.envoy_extensions
        or (entry.authorization and entry.authorization.extension)
    ):
        there.require_every("service", "write")


def _require_permissive(store: Store, authz: Authorizer, entry: WorkloadPolicyConfigEntry) -> None:
    """Raise RpcError if a policy admits callers without TLS, unless the mesh allows that or the token could let it."""
    mesh, _ = store.config_entries.get(EntryKind.MESH, "mesh")
    if admits_plain_callers(entry):
        require_permissive(authz, mesh)


def is_own_policy(store: Store, authz: Authorizer, entry: object) -> bool:
    """Return whether a policy only restricts services by name, and a token could do so by intentions and defaults.

    That suffices for the policies of documents. It does not for others, whose author chooses their names.
    """
    if not isinstance(entry, WorkloadPolicyConfigEntry) or not (services := entry.selector.services):
        return False
    has_extensions = entry.envoy_extensions or (entry.authorization and entry.authorization.extension)
    if entry.selector != WorkloadSelector(services=services) or entry.egress or has_extensions:
        return False
    own, catalog = authz.within(entry.namespace), store.catalog.within(entry.namespace)
    try:
        _require_permissive(store, authz, entry)
        for name in {*services, *map(catalog.service_spelling, services)}:
            own.require("intention", "write", name)
            if entry.mutual_tls:
                own.require("service", "write", name)
    except RpcError:
        return False
    return True


def require_entry(store: Store, authz: Authorizer, entry: Any) -> None:
    """Raise RpcError unless a token may write an entry, and refer to what it refers to."""
    require_change(store, authz, entry)
    if isinstance(entry, WorkloadPolicyConfigEntry):
        _require_policy(authz, entry)
        _require_permissive(store, authz, entry)
    _require_references(store, authz, entry)


def authorize_entry(store: Store, authz: Authorizer, entry: Any) -> Any:
    """Return an entry as it is stored. Raises RpcError unless a token may write it with this content."""
    require_entry(store, authz, entry)
    own = authz.within(entry.namespace)
    if isinstance(entry, config_entries.ServiceIntentionsConfigEntry):
        require_destination(store, own, ServiceRef(entry.name, entry.namespace))
        for identifier in {source.legacy_id for source in entry.sources or ()} - {""}:
            holders = store.config_entries.intentions_with_id(identifier)
            if holders and entry_key(entry) not in map(entry_key, holders):  # Writes by this ID would be diverted.
                require_write(authz, holders[0])
    if isinstance(entry, _Diverting):
        _require_export(store, authz, entry)
    _require_relay_targets(store, authz, entry_key(entry), entry)
    return authorize_entry_code(store, own, entry)


def require_deletion(store: Store, authz: Authorizer, entry: Any) -> None:
    """Raise RpcError unless a token may delete an entry, which may have hidden where other entries lead peers."""
    require_change(store, authz, entry)
    _require_relay_targets(store, authz, entry_key(entry), None)


def _require_export(store: Store, authz: Authorizer, written: _Diverting) -> None:
    """Raise RpcError if an entry would let peers call a service that the token may neither write nor export."""
    old = store.config_entries.rows.get(entry_key(written))
    if isinstance(written, ServiceResolverConfigEntry):
        redirect = written.redirect
        if redirect is None or redirect.peer or (old and old.redirect == redirect):
            return
    elif old and old.splits == written.splits:
        return
    if authz.allowed("mesh", "write"):
        return
    source = ServiceRef(written.name, written.namespace)
    # A splitter must not hide a redirect, which applies once the splitter is deleted.
    find_target = find_resolved_target if isinstance(written, ServiceResolverConfigEntry) else find_peer_target
    target = find_target(source, _lookup_anywhere(store, {entry_key(written): written}), "").service
    if authz.within(target.namespace).allowed("service", "write", target.name):
        return
    exports, _ = effective_exports(store, None)
    aliases = [entry for entry in store.config_entries.leading_to(source) if isinstance(entry, _Diverting)]
    names = (ServiceRef(entry.name, entry.namespace) for entry in (written, *aliases))
    if {peer for name in names for peer in consuming_peers(exports, name)} - consuming_peers(exports, target):
        raise _would_export(source, target)


def _require_relay_targets(store: Store, authz: Authorizer, key: EntryKey, written: Any) -> None:
    """Do the same as `_require_export` for the new targets of relayed services, in whichever datacenter they are.

    `written` is None for a deletion.
    """
    if key.kind not in ROUTING_KINDS or not is_enabled(store, FULL_EXPORTS) or authz.allowed("mesh", "write"):
        return
    exports, _ = effective_exports(store, None)

    def list_targets(service: ServiceRef, lookup: Lookup) -> set[ServiceRef]:
        chain = find_relayed_chain(service, lookup, "")
        return {target.service_ref for target in ((chain and chain.targets) or {}).values() if not target.peer}

    for source in list_aliases(store, ServiceRef(key.name, key.namespace)):
        if peers := consuming_peers(exports, source):
            before = list_targets(source, _lookup_anywhere(store, {}))
            for target in list_targets(source, _lookup_anywhere(store, {key: written})) - before:
                may_write = authz.within(target.namespace).allowed("service", "write", target.name)
                if not may_write and peers - consuming_peers(exports, target):
                    raise _would_export(source, target)


def _lookup_anywhere(store: Store, changes: Mapping[EntryKey, Any]) -> Lookup:
    """Return the entries as they would be after changes. Redirects name no datacenter, as entries apply in all."""
    stored_entries = store.config_entries.lookup()

    def find(kind: str, name: str, namespace: Stored = "") -> Any:
        key = EntryKey(kind, name, namespace)
        entry = changes[key] if key in changes else stored_entries(kind, name, namespace)
        if isinstance(entry, ServiceResolverConfigEntry) and entry.redirect is not None:
            return msgspec.structs.replace(entry, redirect=msgspec.structs.replace(entry.redirect, datacenter=""))
        return entry

    return find if store.namespaces.enabled else WithoutNamespaces(find)


def _would_export(source: ServiceRef, target: ServiceRef) -> PermissionDenied:
    return PermissionDenied(
        f'peers can call "{source}", so this change would export "{target}": '
        "that needs 'service:write' on it, or 'mesh:write'"
    )


def require_destination(store: Store, authz: Authorizer, service: ServiceRef) -> None:
    """Raise RpcError if new intentions would apply to a differently spelled service without permission for it."""
    name, namespace, entries = service.name, service.namespace, store.config_entries
    if not authz.allows_all and entries.get(EntryKind.SERVICE_INTENTIONS, name, None, namespace)[0] is None:
        authz.require("intention", "write", store.catalog.within(namespace).service_spelling(name))


def can_read(authz: Authorizer, kind: str, name: str, namespace: Stored = "") -> bool:
    """Return whether an entry may be read."""
    try:
        require_read(authz, kind, name, namespace)
    except RpcError:
        return False
    return True


def can_read_all(authz: Authorizer, kind: str) -> bool:
    """Return whether all entries of a kind, or of all kinds, may be read in the namespace of the permissions."""
    if kind in ("", *_INTENTION_KINDS) and not authz.allowed_every("intention", "read"):
        return False
    if (not kind or kind in _MESH_READ_KINDS) and not authz.allowed("mesh", "read"):
        return False
    return kind in _INTENTION_KINDS or authz.allowed_every("service", "read")


def require_read(authz: Authorizer, kind: str, name: str, namespace: Stored = "") -> None:
    """Raise RpcError unless an entry may be read."""
    if kind not in CONFIG_ENTRY_KINDS or kind in _PUBLIC_KINDS:
        return
    if kind == EntryKind.JWT_PROVIDER and authz.allowed_some_anywhere("service", "write"):
        return  # Their proxies verify JWTs.
    authz = authz.within(namespace)
    if kind in _MESH_READ_KINDS:
        authz.require("mesh", "read")
        if namespace:
            authz.require("service", "read", name)
    elif kind == EntryKind.RATE_LIMIT:
        authz.require("operator", "read")
    elif kind == EntryKind.SERVICE_INTENTIONS:
        authz.require("intention", "read", name)
    elif kind == EntryKind.WORKLOAD_POLICY:
        authz.require_every("intention", "read")
    else:
        authz.require("service", "read", name)


def _require_references(store: Store, authz: Authorizer, entry: Any) -> None:
    """Raise RpcError unless an entry may refer to the services, gateways and certificates that it names."""
    is_for_gateway = isinstance(entry, _MESH_ENTRIES)
    is_terminating = isinstance(entry, config_entries.TerminatingGatewayConfigEntry)
    needed: set[tuple[Stored, str, Access]] = set()
    for reference in find_references(entry):
        target = ServiceRef(reference.name, store.namespaces.resolve(reference.namespace, entry.namespace))
        if not target.name or target == ServiceRef(entry_name(entry), entry.namespace):
            continue
        if is_for_gateway and not entry.namespace and not target.namespace:
            continue  # Within `default`, mesh:write suffices, as in Consul.
        # A terminating gateway stands in for its services. A gateway serves its routes, and presents its certificates.
        needed.add((target.namespace, target.name, "write" if is_terminating or refers_to_entry(reference) else "read"))
    for namespace, name, access in sorted(needed):
        if is_for_gateway and name == WILDCARD:
            authz.within(namespace).require_every("service", access)
        else:
            authz.within(namespace).require("service", access, name)
