"""The permission to let a proxy accept callers without TLS, other than through its central defaults."""

from mesh.policies.permissive import is_newly_permissive, require_permissive
from mesh.policies.selection import PERMISSIVE
from mesh.services.central_defaults import defaults_name
from model.kinds import EntryKind
from model.structs.catalog import NodeService
from server.query.authorizer import Authorizer
from server.state.store import Store


def require_service_tls_mode(store: Store, authz: Authorizer, service: NodeService, old: NodeService | None) -> None:
    """Raise RpcError unless a token may register a proxy's `MutualTLSMode`. Agents merge that of the defaults in."""
    if not is_newly_permissive(service, old):
        return
    entries = store.config_entries
    layers = (
        entries.get(EntryKind.SERVICE_DEFAULTS, defaults_name(service), None, service.namespace)[0],
        entries.get(EntryKind.PROXY_DEFAULTS, "global")[0],
    )
    modes = (entry.mutual_tls_mode for entry in layers if entry is not None and entry.mutual_tls_mode)
    if next(modes, "") != PERMISSIVE:
        require_permissive(authz, entries.get(EntryKind.MESH, "mesh")[0])
