"""The permissions needed to write a health check, enforced by both agents and servers."""

from collections.abc import Callable

from model.acl.authorizer import Authorizer
from model.kinds import NODE_MAINTENANCE, SERF_HEALTH, SERVICE_MAINTENANCE
from model.structs.catalog import HealthCheck

_NODE_CHECKS = (SERF_HEALTH, NODE_MAINTENANCE)


def require_check_owner(authz: Authorizer, check: HealthCheck, node: str) -> None:
    """Raise RpcError unless a token may write the service of a check, or the node for a check without one."""
    if check.service_name:
        authz.require("service", "write", check.service_name)
    else:
        authz.require("node", "write", node)


def require_reserved_id(authz: Authorizer, check: HealthCheck, node: str, service_name: Callable[[str], str]) -> None:
    """Raise RpcError if a check takes the ID that is reserved for a node or a service which a token may not write.

    `service_name` returns the name of the node's service with an ID, or "".
    """
    if check.check_id in _NODE_CHECKS:
        authz.require("node", "write", node)
    elif check.check_id.startswith(SERVICE_MAINTENANCE):
        service_id = check.check_id.removeprefix(SERVICE_MAINTENANCE)
        if service_id != check.service_id:
            require_check_owner(authz, HealthCheck(service_name=service_name(service_id)), node)
