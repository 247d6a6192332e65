"""When a critical check gets its service removed. Agents apply this to their own services, the leader to the rest."""

from collections.abc import Callable, Container
from typing import NamedTuple

from model.go.durations import SECOND
from model.kinds import NODE_MAINTENANCE, SERVICE_MAINTENANCE
from model.structs.catalog import CheckType, HealthCheckDefinition, NodeService

MIN_TIMEOUT = 60 * SECOND


class NodeState(NamedTuple):
    """The node of a service: its names in lower case, and look-ups of its checks and services by their IDs."""

    names: Container[str]
    has_check: Callable[[str], bool]
    find_service: Callable[[str], NodeService | None]


def removal_timeout(
    service: NodeService, check: CheckType | HealthCheckDefinition, default: int, node: NodeState
) -> int:
    """Return how long a check may be critical before its service is removed, in nanoseconds; 0 means forever.

    `default` applies to checks without a timeout of their own. It exempts sidecars, which are removed with their
    services, and checks that may be critical only because of maintenance.
    """
    if check.deregister_critical_service_after > 0:
        return max(MIN_TIMEOUT, check.deregister_critical_service_after)
    is_spared = (
        service.locally_registered_as_sidecar
        or is_in_maintenance(service.id, node)
        or (check.alias_service and is_in_maintenance(check.alias_service, node))
        or (check.alias_node and check.alias_node.lower() not in node.names)  # Agents cannot see its maintenance.
    )
    return 0 if is_spared or not default else max(MIN_TIMEOUT, default)


def is_in_maintenance(service_id: str, node: NodeState) -> bool:
    """Return whether a service, its node, or the service that it proxies is in maintenance mode."""
    service = node.find_service(service_id)
    destination = service.proxy.destination_service_id if service is not None else ""
    return node.has_check(NODE_MAINTENANCE) or any(
        node.has_check(f"{SERVICE_MAINTENANCE}{name}") for name in (service_id, destination) if name
    )
