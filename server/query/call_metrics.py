"""Metrics of single calls: `rpc.server.call`, and the counters of queries for each service.

They are measured only on request. The counters need a query's reply, so it must then be dispatched as a call, even if
its response is cached.
"""

from collections.abc import Iterable
from typing import Any

from model.catalog_rows import requested_tags
from model.codec.wire import Wire
from model.metrics import METRICS
from model.structs.base import Query
from model.structs.catalog_rpc import IndexedServiceNodes, ServiceSpecificRequest
from server.query.context import Context

MAX_SERVICE_SERIES = 1024
"""Callers choose the labels, and must not displace the other metrics."""
_CALL = "rpc.server.call"
_QUERY_FAMILIES = {
    **dict.fromkeys(("catalog.service", "catalog.connect"), "Catalog.ServiceNodes"),
    **dict.fromkeys(("health.service", "health.connect", "health.ingress"), "Health.ServiceNodes"),
}


class CallMetrics:
    """Records the metrics that `configure` has enabled."""

    def __init__(self) -> None:
        self.enabled: set[str] = set()
        """The families of metrics that are measured."""
        self.counted_methods: set[str] = set()
        """The methods whose queries are counted for each service."""
        self._service_series: set[tuple[str, ...]] = set()

    def configure(self, prefixes: Iterable[str]) -> None:
        """Enable the families that a filter allows by their names, as `consul.health.service.query` does."""
        self.enabled = {family for prefix in prefixes for family in (_CALL, *_QUERY_FAMILIES) if family in prefix}
        self.counted_methods = {method for family, method in _QUERY_FAMILIES.items() if family in self.enabled}

    def record_call(
        self, context: Context, method: str, args: Wire, is_read: bool, has_failed: bool, milliseconds: float
    ) -> None:
        """Record the duration of a call that this server has answered or forwarded."""
        if _CALL not in self.enabled:
            return
        flags = {"errored": has_failed, "leader": context.raft.is_leader}
        if isinstance(args, Query):
            flags |= {"allow_stale": args.allow_stale, "blocking": args.min_query_index > 0}
        labels = {name: str(value).lower() for name, value in flags.items()}
        if hasattr(args, "datacenter"):
            target = (args.datacenter or context.datacenter).lower()
            is_local = target == context.datacenter
            labels["locality"] = "local" if is_local else "forwarded"
            labels["target_datacenter"] = target if is_local or target in context.datacenters() else "unknown"
        kind = "read" if is_read else "write"
        METRICS.sample(_CALL, method=method, request_type=kind, rpc_type="net/rpc", **labels).add(milliseconds)

    def count_service_query(self, args: ServiceSpecificRequest, reply: Any) -> None:
        """Count a successful query for the instances of a service."""
        kind = "ingress" if args.ingress else "connect" if args.connect else "service"
        if isinstance(reply, IndexedServiceNodes):
            family, is_found = f"catalog.{kind}", bool(reply.service_nodes)
        else:
            family, is_found = f"health.{kind}", bool(reply.nodes)
        if family not in self.enabled:
            return
        self._count(f"{family}.query", service=args.service_name)
        if tags := requested_tags(args):
            name = "query-tags" if args.service_tags else "query-tag"
            self._count(f"{family}.{name}", service=args.service_name, tag=max(tags))
        if not is_found:
            self._count(f"{family}.not-found", service=args.service_name)

    def _count(self, name: str, **labels: str) -> None:
        labels = {label: value[:256] for label, value in labels.items()}
        key = (name, *labels.values())
        if key in self._service_series or len(self._service_series) < MAX_SERVICE_SERIES:
            self._service_series.add(key)
            METRICS.counter(name, **labels).add()


CALL_METRICS = CallMetrics()
"""The metrics of this process's calls."""
