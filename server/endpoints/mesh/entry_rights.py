"""The permissions that each kind of configuration entry requires."""

from typing import Any

from model.errors import PermissionDenied, RpcError
from model.kinds import EntryKind
from model.structs import config_entries
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    BoundAPIGatewayConfigEntry,
    FileSystemCertificateConfigEntry,
    HTTPRouteConfigEntry,
    InlineCertificateConfigEntry,
    TCPRouteConfigEntry,
)
from model.structs.config_rpc import CONFIG_ENTRY_KINDS
from model.structs.jwt import JWTProviderConfigEntry
from model.structs.routing import ServiceResolverConfigEntry, ServiceRouterConfigEntry, ServiceSplitterConfigEntry
from server.endpoints.mesh.code_rights import authorize_entry_code
from server.query.authorizer import Authorizer
from server.state.config_entries import entry_name
from server.state.store import Store

_MESH_ENTRIES = (
    config_entries.ProxyConfigEntry,
    config_entries.MeshConfigEntry,
    config_entries.IngressGatewayConfigEntry,
    config_entries.TerminatingGatewayConfigEntry,
    config_entries.ExportedServicesConfigEntry,
    JWTProviderConfigEntry,
    APIGatewayConfigEntry,
    HTTPRouteConfigEntry,
    TCPRouteConfigEntry,
    InlineCertificateConfigEntry,
    FileSystemCertificateConfigEntry,
)
_PUBLIC_KINDS = frozenset((EntryKind.PROXY_DEFAULTS, EntryKind.MESH))
_MESH_READ_KINDS = frozenset(
    (
        EntryKind.EXPORTED_SERVICES,
        EntryKind.HTTP_ROUTE,
        EntryKind.TCP_ROUTE,
        EntryKind.INLINE_CERTIFICATE,
        EntryKind.FILE_SYSTEM_CERTIFICATE,
        EntryKind.JWT_PROVIDER,
    )
)


def require_write(authz: Authorizer, entry: Any) -> None:
    """Raise RpcError unless an entry may be written or deleted."""
    if isinstance(entry, BoundAPIGatewayConfigEntry):
        raise PermissionDenied("only writeable by controller")
    if isinstance(entry, _MESH_ENTRIES):
        authz.require("mesh", "write")
    elif isinstance(entry, config_entries.GlobalRateLimitConfigEntry):
        authz.require("operator", "write")
    elif isinstance(entry, config_entries.ServiceIntentionsConfigEntry):
        authz.require("intention", "write", entry_name(entry))
    else:
        authz.require("service", "write", entry_name(entry))
        for name in sorted(_referenced_services(entry)):
            authz.require("service", "read", name)


def authorize_entry(store: Store, authz: Authorizer, entry: Any) -> Any:
    """Return an entry as it is stored. Raises RpcError unless a token may write it with this content."""
    require_write(authz, entry)
    if isinstance(entry, config_entries.ServiceIntentionsConfigEntry):
        require_destination(store, authz, entry.name)
        for identifier in {source.legacy_id for source in entry.sources or ()} - {""}:
            holders = store.config_entries.intentions_with_id(identifier)
            if holders and all(holder.name != entry.name for holder in holders):  # Writes by this ID would be diverted.
                authz.require("intention", "write", holders[0].name)
    return authorize_entry_code(store, authz, entry)


def require_destination(store: Store, authz: Authorizer, name: str) -> None:
    """Raise RpcError if new intentions would apply to a differently spelled service without permission for it."""
    if not authz.allows_all and store.config_entries.get(EntryKind.SERVICE_INTENTIONS, name)[0] is None:
        authz.require("intention", "write", store.catalog.service_spelling(name))


def can_read(authz: Authorizer, kind: str, name: str) -> bool:
    """Return whether an entry may be read."""
    try:
        require_read(authz, kind, name)
    except RpcError:
        return False
    return True


def require_read(authz: Authorizer, kind: str, name: str) -> None:
    """Raise RpcError unless an entry may be read."""
    if kind not in CONFIG_ENTRY_KINDS or kind in _PUBLIC_KINDS:
        return
    if kind == EntryKind.JWT_PROVIDER and authz.allowed_some("service", "write"):
        return  # Their proxies verify JWTs.
    if kind in _MESH_READ_KINDS:
        authz.require("mesh", "read")
    elif kind == EntryKind.RATE_LIMIT:
        authz.require("operator", "read")
    elif kind == EntryKind.SERVICE_INTENTIONS:
        authz.require("intention", "read", name)
    else:
        authz.require("service", "read", name)


def _referenced_services(entry: Any) -> set[str]:
    """Return the other services that an entry of a discovery chain refers to."""
    services: set[str] = set()
    if isinstance(entry, ServiceRouterConfigEntry):
        destinations = [route.destination for route in entry.routes or () if route.destination is not None]
        services = {destination.service for destination in destinations}
        services |= {mirror.name for destination in destinations for mirror in destination.mirrors or ()}
    elif isinstance(entry, ServiceSplitterConfigEntry):
        services = {split.service for split in entry.splits or ()}
    elif isinstance(entry, ServiceResolverConfigEntry):
        services = {failover.service for failover in (entry.failover or {}).values()}
        services |= {
            target.service for failover in (entry.failover or {}).values() for target in failover.targets or ()
        }
        if entry.redirect is not None:
            services.add(entry.redirect.service)
    return services - {"", entry.name}
