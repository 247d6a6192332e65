"""Reports on Pods that are not ready because they are waiting for their proxies."""

from collections.abc import Callable

from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Pod
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.pods.container_names import JOIN, SIDECAR, WAIT, WAIT_FOR_REDIRECTION
from kubernetes_controller.pods.injection import REDIRECTOR

CHECK_INTERVAL = 3.0
WARNING_DELAY = 10.0
"""Seconds for which a Pod may wait without an event."""
REASON = "WaitingForProxy"


def waiting_container(pod: Pod) -> str:
    """Return the container that waits for the proxy; "" if there is none."""
    if pod.status.phase != "Pending":  # Before Kubernetes 1.29, the proxy is an ordinary container.
        unready = (item.name for item in pod.status.container_statuses if item.state.running and not item.ready)
        return next((name for name in unready if name.startswith(SIDECAR)), "")
    running = (status.name for status in pod.status.init_container_statuses if status.state.running is not None)
    return next((name for name in running if name in (WAIT, JOIN, WAIT_FOR_REDIRECTION)), "")


class StartupMonitor:
    """Records an event on each Pod that waits for longer than usual."""

    def __init__(self, context: ControllerContext, obstacle: Callable[[Pod], str]) -> None:
        """`obstacle` returns why a Pod is not in the catalog, or "" if it is."""
        self._context = context
        self._obstacle = obstacle
        self._queue = context.reconciler.add("reporting on the waiting Pod", self._report)
        self._queue.watch(context.informers.pods, self._pod_changed)

    def _pod_changed(self, before: Pod | None, after: Pod | None) -> None:
        old, new = (pod.metadata.uid if pod and waiting_container(pod) else None for pod in (before, after))
        if old != new and (pod := after or before):
            self._queue.cancel_delay(pod.metadata.key)
            if new is not None:
                self._queue.add_after(pod.metadata.key, WARNING_DELAY)

    async def _report(self, key: Key) -> None:
        if (pod := self._context.informers.pods.get(key)) is not None and waiting_container(pod):
            self._queue.add_after(key, CHECK_INTERVAL)  # The obstacle may change.
            await self._context.events.warn("Pod", "v1", pod.metadata, REASON, self._describe(pod))

    def _describe(self, pod: Pod) -> str:
        waiting = waiting_container(pod)
        container = waiting if waiting in (JOIN, WAIT_FOR_REDIRECTION) else SIDECAR
        namespace, name = pod.metadata.key
        hint = f"`kubectl -n {namespace} logs {name} -c {container}` says why"
        if waiting == WAIT_FOR_REDIRECTION:
            return f"it does not start until {REDIRECTOR} on its node has redirected its connections: {hint}"
        return f"it is not ready until its proxy is: {self._obstacle(pod) or hint}"
