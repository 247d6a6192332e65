"""Who may let a proxy accept callers without TLS, and thus without intentions."""

from mesh.policies.selection import PERMISSIVE
from model.acl.authorizer import Authorizer
from model.errors import PermissionDenied
from model.structs.catalog import NodeService
from model.structs.config_entries import MeshConfigEntry


def is_newly_permissive(service: NodeService, old: NodeService | None) -> bool:
    """Return whether a registration is permissive, unless the one that it replaces was so for the same service."""
    if service.proxy.mutual_tls_mode != PERMISSIVE:
        return False
    if old is None or old.proxy.mutual_tls_mode != PERMISSIVE:
        return True
    return old.proxy.destination_service_name != service.proxy.destination_service_name


def require_permissive(authz: Authorizer, mesh: MeshConfigEntry | None) -> None:
    """Raise PermissionDenied unless the mesh allows the permissive mode, or the token could let it."""
    if mesh is not None and mesh.allow_enabling_permissive_mutual_tls:
        return
    if not authz.within("").allowed("mesh", "write"):
        raise PermissionDenied(
            "the permissive mode needs 'mesh:write', or AllowEnablingPermissiveMutualTLS in the mesh config entry"
        )
