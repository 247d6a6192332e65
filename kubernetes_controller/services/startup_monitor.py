"""Reports on Pods that are not ready because they are waiting for their proxies."""

import asyncio
import time
from collections.abc import Callable

from eventloop.fairness import checkpoint
from kubernetes_controller.client.events import EventRecorder
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Pod
from kubernetes_controller.pods.injection import JOIN, REDIRECTOR, SIDECAR, WAIT, WAIT_FOR_REDIRECTION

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

    def __init__(
        self,
        pods: Informer[Pod],
        events: EventRecorder,
        obstacle: Callable[[Pod], str],
        warning_delay: float = WARNING_DELAY,
    ) -> None:
        """`obstacle` returns why a Pod is not in the catalog, or "" if it is."""
        self._pods = pods
        self._events = events
        self._obstacle = obstacle
        self._warning_delay = warning_delay
        self._waiting_since: dict[str, float] = {}
        """By the UID of the Pod."""

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await self.check(time.monotonic())
            await asyncio.sleep(CHECK_INTERVAL)

    async def check(self, now: float) -> None:
        """Record the events that are due at `now`."""
        waiting = {pod.metadata.uid: pod for pod in self._pods if waiting_container(pod)}
        self._waiting_since = {uid: self._waiting_since.get(uid, now) for uid in waiting}
        for uid, pod in waiting.items():
            await checkpoint()
            if now - self._waiting_since[uid] >= self._warning_delay:
                await self._events.warn("Pod", "v1", pod.metadata, REASON, self._describe(pod))

    def _describe(self, pod: Pod) -> str:
        waiting = waiting_container(pod)
        container = waiting if waiting in (JOIN, WAIT_FOR_REDIRECTION) else SIDECAR
        namespace, name = pod.metadata.key
        hint = f"`kubectl -n {namespace} logs {name} -c {container}` says why"
        if waiting == WAIT_FOR_REDIRECTION:
            return f"it does not start until {REDIRECTOR} on its node has redirected its connections: {hint}"
        return f"it is not ready until its proxy is: {self._obstacle(pod) or hint}"
