"""Finds out when the proxy of a running Pod has acknowledged a service that the Pod joins.

Each confirmation makes the servers repeat the queries of a service's proxies. So all Pods that join a service share
one request, only one request is open at a time, and there is none while no Pod is joining.
"""

import asyncio
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from http_client.api.proxy_statuses import Row
from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.services.memberships import JOIN_TIMEOUT, ServiceKey
from kubernetes_controller.services.proxy_statuses import fetch_statuses
from kubernetes_controller.services.registrations import ID
from mesh.naming import service_label
from model.namespaces import stored
from model.structs.proxy_status import SyncState

POLL_INTERVAL = 0.25
WARM_UP = 2.0
"""Seconds after which a proxy counts as prepared if the servers cannot tell, as those of earlier releases."""


@dataclass(slots=True)
class _Join:
    """One Pod's entry into one service."""

    proxy: ID | None = None
    """The registration of its proxy, once the catalog has that."""
    written_at: float = 0.0
    index: int = 0
    """An index of the cluster from after that write; 0 until the servers have named one."""
    is_prepared: bool = False

    def is_pending(self, now: float) -> bool:
        return self.proxy is not None and not self.is_prepared and now < self.written_at + JOIN_TIMEOUT

    def is_confirmed_by(self, row: Row | None, now: float) -> bool:
        if row is None or row["State"] == SyncState.UNKNOWN:  # Stand-ins are not listed either.
            return now >= self.written_at + WARM_UP
        return bool(row["Index"] >= self.index > 0)


class JoinTracker:
    """The running Pods that have joined services, until the catalog shows them as ready for those."""

    def __init__(self, context: ControllerContext) -> None:
        self._cluster = context.cluster
        self._joins: dict[ServiceKey, dict[Key, _Join]] = {}
        self.prepared = Signal[Key]()
        """Emits a Pod whose proxy has become prepared for a service."""
        self._job = context.reconciler.add_singleton("waiting for proxies", self._poll, debounce=POLL_INTERVAL)

    @property
    def services(self) -> Collection[ServiceKey]:
        """The services that Pods are joining."""
        return self._joins.keys()

    def has_pods_in(self, namespace: str) -> bool:
        """Return whether a Pod of a Kubernetes namespace is joining some service."""
        return any(pod[0] == namespace for joins in self._joins.values() for pod in joins)

    def list_prepared(self, pod: Key) -> list[ServiceKey]:
        """Return the services that a Pod is joining, and for which its proxy is prepared."""
        return [service for service, joins in self._joins.items() if pod in joins and joins[pod].is_prepared]

    def begin(self, pod: Key, services: Collection[ServiceKey]) -> None:
        """Note that a Pod is joining some services, before its registrations are written."""
        for service in services:
            self._joins.setdefault(service, {}).setdefault(pod, _Join())

    def note_written(self, pod: Key, proxies: Mapping[ServiceKey, ID]) -> None:
        """Note that the catalog has a Pod's registrations. `proxies` are those for the services it is still joining."""
        for service, joins in [item for item in self._joins.items() if pod in item[1]]:
            if service not in proxies:
                del joins[pod]
                if not joins:
                    del self._joins[service]
            elif joins[pod].proxy is None:
                joins[pod] = _Join(proxies[service], asyncio.get_running_loop().time())
                self._job.trigger()

    async def _poll(self) -> None:
        clock = asyncio.get_running_loop().time
        for service in list(self._joins):
            pending = {pod: join for pod, join in self._joins.get(service, {}).items() if join.is_pending(clock())}
            if pending:
                await self._confirm(service, pending)
                self._job.trigger()

    async def _confirm(self, service: ServiceKey, joins: Mapping[Key, _Join]) -> None:
        indexes = [join.index for join in joins.values()]
        index = max(indexes) if all(indexes) else 0  # Without one, the servers choose the current index.
        params = {"ns": service[0], "service": service[1], "confirm": True, "min-index": index}
        listing = await fetch_statuses(self._cluster, params)
        rows: dict[ID | None, Row] = {
            (row["Node"], service_label(row["ID"], stored(row.get("Namespace", "")))): row for row in listing["Proxies"]
        }
        for pod, join in joins.items():
            join.index = join.index or listing["Index"]
            if join.is_confirmed_by(rows.get(join.proxy), asyncio.get_running_loop().time()):
                join.is_prepared = True
                self.prepared.emit(pod)
