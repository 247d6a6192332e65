"""Metrics of the HTTP API's routes: durations, and for some routes request counts; bound once per route."""

from model.metrics import METRICS, Counter, Metrics

CATALOG_CALLS = {
    "/v1/catalog/register": "catalog_register",
    "/v1/catalog/deregister": "catalog_deregister",
    "/v1/catalog/datacenters": "catalog_datacenters",
    "/v1/catalog/nodes": "catalog_nodes",
    "/v1/catalog/services": "catalog_services",
    "/v1/catalog/service/": "catalog_service_nodes",
    "/v1/catalog/connect/": "catalog_connect_service_nodes",
    "/v1/catalog/node/": "catalog_node_services",
    "/v1/catalog/node-services/": "catalog_node_service_list",
    "/v1/catalog/gateway-services/": "catalog_gateway_services",
    "/v1/internal/service-virtual-ip": "service_virtual_ips",
    "/v1/operator/usage": "operator_usage",
}
"""Routes whose requests, successes and refusals are counted by name."""


def shown_path(path: str) -> str:
    """Return a route's label in `api.http`: `/v1/kv/` followed by a key becomes `v1_kv_`."""
    return path.removeprefix("/").replace("/", "_")


class MeasuredRoute:
    """The metrics of a route and method."""

    __slots__ = ("_refused", "_requests", "_succeeded", "_times", "label")

    def __init__(self, path: str, method: str, node_name: str, registry: Metrics) -> None:
        self.label = f"{method} {path}"
        """The name that the event loop's watchdog reports."""
        self._times = registry.sample("api.http", method=method, path=shown_path(path))
        self._requests: Counter | None = None
        if (name := CATALOG_CALLS.get(path)) is not None:
            self._requests = registry.counter(f"client.api.{name}", node=node_name)
            self._succeeded = registry.counter(f"client.api.success.{name}", node=node_name)
            self._refused = registry.counter(f"client.rpc.error.{name}", node=node_name)

    def took(self, seconds: float) -> None:
        """Record the duration of a request that has ended."""
        self._times.add(seconds * 1000.0)
        if self._requests is not None:
            self._requests.add()

    def count_success(self) -> None:
        """Count a request that succeeded."""
        if self._requests is not None:
            self._succeeded.add()

    def count_refusal(self) -> None:
        """Count a request that the cluster rejected."""
        if self._requests is not None:
            self._refused.add()


class MeasuredRoutes:
    """The metrics of all routes of an agent."""

    def __init__(self, node_name: str, registry: Metrics = METRICS) -> None:
        self._node_name = node_name
        self._registry = registry
        self._routes: dict[tuple[str, str], MeasuredRoute] = {}

    def of(self, path: str, method: str) -> MeasuredRoute:
        """Return the metrics of a route and method."""
        measured = self._routes.get((path, method))
        if measured is None:
            measured = self._routes[path, method] = MeasuredRoute(path, method, self._node_name, self._registry)
        return measured
