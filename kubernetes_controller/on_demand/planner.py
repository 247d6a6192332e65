"""Follows the Deployments that may sleep, and keeps this controller's activator listening for them."""

import asyncio
from collections.abc import Awaitable, Callable, Collection

from eventloop.fairness import checkpoint
from eventloop.open_files import raise_file_limit
from kubernetes_controller.client.informer import Index, Informer, Key
from kubernetes_controller.client.objects import EndpointSlice, Pod
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.on_demand.activator import Activator
from kubernetes_controller.on_demand.plan_index import PlanIndex
from kubernetes_controller.on_demand.plans import Deployment, SleepPlan, is_on_demand

DEBOUNCE = 0.2
HANDOVER = 8.0
"""Seconds for which a controller that ends keeps its ports, until the next leader has removed its stand-ins.

A caller that dials a vanished address would wait for the whole of its long connect timeout.
"""

Wake = Callable[[Key], Awaitable[tuple[str, int]]]
"""Waits for the proxy of one of a Deployment's Pods."""


class Planner:
    """The plans of a cluster."""

    def __init__(self, context: ControllerContext, service: str, find_leader: Callable[[], str]) -> None:
        """`service` is that of the controllers, and `find_leader` returns the name of a Pod."""
        self._informers = context.informers
        self.deployments = Informer(context.api, "/apis/apps/v1/deployments", Deployment)
        self.activator = Activator(self._locate)
        self.plans: dict[Key, SleepPlan] = {}
        """By Deployment."""
        self.index = PlanIndex()
        self.changed = Signal[Collection[Key]]()
        """Emits the Deployments whose plans or controllers may have changed."""
        self.synced = asyncio.Event()
        """Set once they are known."""
        self._is_enabled = asyncio.Event()
        self._wake: Wake | None = None
        self._service = context.home, service
        self._find_leader = find_leader
        self._by_port: dict[int, Key] = {}
        self._has_new_controllers = False
        self._slices = Index[Key, EndpointSlice](lambda item: item.service if item.service == self._service else None)
        context.reconciler.keep("watching Deployments", self._watch_deployments)
        job = context.reconciler.add_singleton("planning Deployments on demand", self._update_plans, debounce=DEBOUNCE)
        job.trigger_on(self._informers.services, when=self.index.service_changed)
        job.trigger_on(self._informers.slices, when=self._slice_changed)
        job.trigger_on(self.deployments, when=self.index.deployment_changed)

    def list_controllers(self) -> list[Pod]:
        """Return the Pods of the leader, and of the other controllers that are ready."""
        endpoints = (item for listed in self._slices.get(self._service) for item in listed.endpoints or ())
        names = {self._find_leader(), *(item.target_ref.name for item in endpoints if item.ready and item.target_ref)}
        pods = (self._informers.pods.get((self._service[0], name)) for name in sorted(names))
        return [pod for pod in pods if pod is not None and pod.status.pod_ip]

    def enable(self) -> None:
        """Begin to watch Deployments, as the first Service on demand would. Until then, all work on them waits."""
        self._is_enabled.set()

    async def _watch_deployments(self) -> None:
        async with self._informers.services.subscribe(lambda _, item: self.enable() if is_on_demand(item) else None):
            await self._is_enabled.wait()
        raise_file_limit()
        await self.deployments.run()

    async def lead(self, wake: Wake) -> None:
        """Pass calls to `wake` and not to another controller, until cancelled."""
        self._wake = wake
        try:
            await asyncio.Event().wait()
        finally:
            self._wake = None

    async def close(self) -> None:
        """Close the ports, after the handover."""
        await asyncio.sleep(HANDOVER if self.plans else 0)
        await self.activator.close()

    def _slice_changed(self, before: EndpointSlice | None, after: EndpointSlice | None) -> bool:
        self._slices.update(before, after)
        self._has_new_controllers |= after is not None and after.service == self._service
        return self._has_new_controllers

    async def _update_plans(self) -> None:
        while self.index.outdated:
            self.index.update(key := self.index.outdated.pop(), self.deployments.get(key))
            await checkpoint()
        changes = self.index.take_changes()
        old_ports = {self.plans[key].port for key in changes if key in self.plans}
        plans = {key: plan for key, plan in changes.items() if plan is not None}
        await self.activator.listen(
            dict.fromkeys(old_ports) | {plan.port: plan.wake_timeout for plan in plans.values()}
        )
        for key in changes:
            if key in self.plans:
                del self._by_port[self.plans.pop(key).port]
        self.plans |= plans
        self._by_port |= {plan.port: key for key, plan in plans.items()}
        self.synced.set()
        self.changed.emit({*changes, *self.plans} if self._has_new_controllers else changes)
        self._has_new_controllers = False

    async def _locate(self, port: int, host: str) -> tuple[str, int] | None:
        if self._wake is not None and port in self._by_port:
            return await self._wake(self._by_port[port])
        controllers = {pod.metadata.name: pod.status.pod_ip for pod in self.list_controllers()}
        if host in controllers.values():
            return None  # The two disagree about the leader; the other one tries again.
        if (leader := controllers.get(self._find_leader())) is None:
            raise ConnectionError("no controller leads")
        return leader, port
