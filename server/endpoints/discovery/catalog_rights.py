"""The permissions needed to write nodes, services and checks.

A rule matches an exact name, but the catalog finds rows by ID, and by name case-insensitively. A write therefore also
needs permission for each stored row that it replaces or removes.
"""

from mesh.services.labels import SYNTHETIC
from mesh.services.unproxied_pods import UNPROXIED
from mesh.snapshot.endpoints import is_from_controller
from model.acl.check_rights import require_check_owner, require_reserved_id
from model.errors import PermissionDenied
from model.kinds import CRITICAL, SERF_HEALTH
from model.namespaces import Stored
from model.structs.catalog import HealthCheck, Node, NodeService, service_names
from server.endpoints.mesh.code_rights import require_service_code
from server.endpoints.mesh.permissive_rights import require_service_tls_mode
from server.query.authorizer import Authorizer, is_foreign
from server.state.store import Store


def stored_node_name(store: Store, name: str) -> str:
    """Return a node's name as the catalog spells it; an unknown name is returned unchanged."""
    node = store.catalog.node(name)
    return node.node if node is not None else name


def require_node_write(store: Store, authz: Authorizer, name: str, node_id: str) -> None:
    """Raise RpcError unless a token may write a node, and those that have its name or ID now.

    A failed node may be replaced without permission for it, as when its own agent restarts with a new name.
    """
    authz.require("node", "write", name)
    if authz.allows_all:
        return
    for stored in (store.catalog.node(name), *store.catalog.nodes_with_id(node_id)):
        if stored is None or stored.node == name:
            continue
        is_renamed = bool(node_id) and stored.id.lower() == node_id.lower()
        if (is_renamed and _has_failed(store, stored)) or authz.allowed("node", "write", stored.node):
            continue
        if authz.node_read(stored.node):
            authz.require("node", "write", stored.node)
        raise PermissionDenied("the token lacks 'node:write' on the node that has this ID or name")


def _has_failed(store: Store, node: Node) -> bool:
    health = store.catalog.check(node.node, SERF_HEALTH)
    return health is not None and health.status == CRITICAL and not health.service_id


def require_some_write(authz: Authorizer, namespace: Stored) -> Authorizer:
    """Return a token's permissions in a namespace. Raises RpcError in another's where it may write nothing.

    Further checks name stored services in their errors.
    """
    authz = authz.within(namespace)
    if is_foreign(namespace, authz) and not any(authz.allowed_some(kind, "write") for kind in ("service", "node")):
        authz.require_every("service", "write")
    return authz


def require_service_write(store: Store, authz: Authorizer, node: str, service: NodeService) -> None:
    """Raise RpcError unless a token may register an instance, and write the one that has its ID now."""
    if authz.allows_all:
        return
    authz, catalog = authz.within(service.namespace), store.catalog.within(service.namespace)
    for name in service_names(service):
        authz.require("service", "write", name)
    existing = catalog.instance(node, service.id)
    if existing is not None:
        authz.require("service", "write", existing.service.service)
    for name in service_names(service):
        if existing is None or name not in service_names(existing.service):
            authz.require("service", "write", catalog.service_spelling(name))
    require_service_code(store, authz, node, service)
    if store.catalog.check(node, SERF_HEALTH) is None:  # An agent configures its own proxies, and has checked this.
        require_service_tls_mode(store, authz, service, existing.service if existing is not None else None)
    if store.namespaces.enabled and is_from_controller(service):  # Other namespaces believe its addresses.
        cluster_wide = authz.within("")
        if not (cluster_wide.allowed("mesh", "write") or cluster_wide.allowed_every("node", "write")):
            raise PermissionDenied(
                f"Meta[{SYNTHETIC}] and TaggedAddresses[{UNPROXIED}] need 'mesh:write', or 'node:write' on all nodes"
            )


def require_check_write(
    store: Store, authz: Authorizer, check: HealthCheck, registered: NodeService | None = None
) -> None:
    """Raise RpcError unless a token may write a check, and the one that has its ID now.

    `registered` is the service that the same request writes.
    """
    if authz.allows_all:
        return
    authz, catalog = require_some_write(authz, check.namespace), store.catalog.within(check.namespace)

    def service_name(service_id: str) -> str:
        if registered is not None and (registered.id, registered.namespace) == (service_id, check.namespace):
            return registered.service
        instance = catalog.instance(check.node, service_id)
        return instance.service.service if instance is not None else ""

    node = stored_node_name(store, check.node)
    existing = catalog.check(node, check.check_id)
    if existing is not None:
        require_check_owner(authz, existing, node)
    if check.service_id:
        authz.require("service", "write", service_name(check.service_id) or check.service_name)
    else:
        authz.require("node", "write", node)
    require_reserved_id(authz, check, node, service_name)


def require_check_deletion(store: Store, authz: Authorizer, check: HealthCheck) -> None:
    """Raise RpcError unless a token may delete a check in a transaction.

    If the operation names no service, permission for the node is enough, as it is for a deregistration.
    """
    node = stored_node_name(store, check.node)
    if check.service_id or not require_some_write(authz, check.namespace).allowed("node", "write", node):
        require_check_write(store, authz, check)
