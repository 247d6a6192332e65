"""Reports on running Pods whose proxies are not up to date."""

import asyncio
from collections.abc import Iterator, Sequence

from http_client.api.proxy_statuses import Row, explain_status
from kubernetes_controller.client.objects import Pod
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.namespace_keeper import NamespaceKeeper
from kubernetes_controller.services.proxy_statuses import fetch_statuses
from kubernetes_controller.services.registrations import node_name
from kubernetes_controller.services.startup_monitor import waiting_container
from model.kinds import GATEWAY_KINDS
from model.namespaces import ANY_NAMESPACE, stored
from model.structs.proxy_status import SyncState

CHECK_INTERVAL = 10.0
WARNING_DELAY = 30.0
"""Seconds for which a proxy may be outdated without an event, unless that affects calls. It may be changing servers."""
REASON = "ProxyOutdated"


class ProxyEvents:
    """Records an event on each Pod whose sidecar, node's proxy, gateway or gRPC program stays outdated."""

    def __init__(self, context: ControllerContext, keeper: NamespaceKeeper) -> None:
        self._context = context
        self._keeper = keeper
        self._outdated_since: dict[str, float] = {}
        """By UID of the Pod. The servers' `Since` would include the Pod's start, and begins anew with each state."""
        context.reconciler.add_singleton(
            "reporting on outdated proxies", self._report, resync=CHECK_INTERVAL, max_backoff=CHECK_INTERVAL
        )

    async def _report(self) -> None:
        namespace = ANY_NAMESPACE if self._keeper.is_enabled() else ""
        listing = await fetch_statuses(self._context.cluster, {"ns": namespace, "outdated": True})
        rows = listing["Proxies"]
        outdated = [(pod, row) for pod, row in self._find_pods(rows) if _is_running(pod)] if rows else []
        now, earlier = asyncio.get_running_loop().time(), self._outdated_since
        self._outdated_since = {pod.metadata.uid: earlier.get(pod.metadata.uid, now) for pod, _ in outdated}
        for pod, row in outdated:
            is_lasting = now >= self._outdated_since[pod.metadata.uid] + WARNING_DELAY
            if row["AdmitsDenied"] or row["ClosedPorts"] or (is_lasting and row["State"] != SyncState.UNKNOWN):
                await self._context.events.warn("Pod", "v1", pod.metadata, REASON, _describe(row), is_lasting=True)

    def _find_pods(self, rows: Sequence[Row]) -> Iterator[tuple[Pod, Row]]:
        """Yield the rows that belong to Pods of this cluster, each with its Pod."""
        by_pod: dict[tuple[str, str], list[Row]] = {}
        for row in rows:
            by_pod.setdefault((row["Node"], _find_pod_name(row)), []).append(row)
        for pod in self._context.informers.pods:
            namespace, name = pod.metadata.key
            for row in by_pod.get((node_name(pod.spec.node_name), name), ()):
                if row["Kind"] in GATEWAY_KINDS:
                    is_own = namespace == self._context.home
                else:
                    is_own = stored(row.get("Namespace", "")) in self._keeper.map.targets(namespace)
                if is_own:
                    yield pod, row


def _describe(row: Row) -> str:
    """Return the text of an event. The reason for a rejection may quote configuration, which needs more rights."""
    if row["State"] == SyncState.REJECTING:
        row = {**row, "Reason": "`lictor connect status` says why"}
    return f"its {'proxy' if row['Kind'] else 'gRPC program'} is {row['State']}: {explain_status(row)}"


def _find_pod_name(row: Row) -> str:
    """Return the name of the Pod from which the ID of a registration was made."""
    proxy_id: str = row["ID"]
    if row["Kind"] in GATEWAY_KINDS:
        return proxy_id
    return proxy_id.removesuffix("-sidecar-proxy").removesuffix(f"-{row['Service']}")


def _is_running(pod: Pod) -> bool:
    """Return whether a Pod has started and is not terminating."""
    return pod.status.phase == "Running" and not waiting_container(pod) and pod.metadata.deletion_timestamp is None
