"""The leader's part: gathers the facts for each sleeper, and applies its state to Kubernetes and the catalog."""

import contextlib
import logging
import random
import time
from collections.abc import Iterable

import msgspec

from eventloop.change_counter import ChangeCounter
from http_client.api.protocol import ApiError
from kubernetes_controller.client.api import KubernetesError
from kubernetes_controller.client.informer import Index, Key
from kubernetes_controller.client.objects import Metadata, Pod
from kubernetes_controller.context import ControllerContext
from kubernetes_controller.kept_objects import object_path, read_or_create
from kubernetes_controller.namespace_keeper import list_in_all_namespaces
from kubernetes_controller.on_demand.activator import CallRefused
from kubernetes_controller.on_demand.activity import Activity
from kubernetes_controller.on_demand.planner import Planner
from kubernetes_controller.on_demand.plans import (
    SIZES,
    Deployment,
    SleepError,
    SleepPlan,
    create_stand_in,
    is_on_demand,
    mark_registration,
    predict_pod,
)
from kubernetes_controller.on_demand.sleeper import DeploymentFacts, Sleeper, SleepState
from kubernetes_controller.pods.injection import INBOUND_PORT, Injection
from kubernetes_controller.pods.standalone import is_in_mesh
from kubernetes_controller.services.pods import PodSync
from kubernetes_controller.services.registrations import Registrations
from mesh.policies.conditions import REMOTE_IP, SOURCE_IP
from mesh.policies.selection import Workload, selects
from mesh.services.sleep import STAND_IN, WITHDRAWN
from model.kinds import PASSING, EntryKind
from model.parsers.config_entry_input import parse_entry
from model.structs.catalog import ServiceRef
from model.structs.workload_policy import WorkloadPolicyConfigEntry

log = logging.getLogger("lictor.kubernetes")

POLL_INTERVAL = 5.0
"""Seconds between two reads of the statistics and the policies."""
STEP_INTERVAL = 0.5
"""Seconds between the steps of a Deployment that is changing its state."""


class _Tracked:
    """A Deployment with a plan."""

    def __init__(self, uid: str, plan: SleepPlan, is_recorded: bool) -> None:
        self.uid = uid
        self.plan = plan
        self.sleeper = Sleeper(is_recorded, time.time())
        self.stand_ins: list[Pod] = []
        self.workloads: dict[ServiceRef, Workload] = {}
        """Its services, as its Pods or stand-ins were registered."""
        self.ready: set[str] = set()
        """The names of its Pods that are ready for a Service."""
        self.held = 0
        self.changes = ChangeCounter()
        self._prediction: tuple[object, Pod | str] | None = None

    def predict_pod(self, deployment: Deployment, injection: Injection, namespace: Metadata) -> Pod | str:
        """Return the Pod that the Deployment would create, or why it cannot sleep. It is kept until a cause changes."""
        causes = deployment.spec.template, injection, namespace
        if self._prediction is None or self._prediction[0] != causes:
            try:
                self._prediction = causes, predict_pod(deployment, injection, namespace)
            except SleepError as error:
                self._prediction = causes, str(error)
        return self._prediction[1]


class Scaler:
    """Scales the Deployments of a planner, for one term of a leader."""

    def __init__(self, context: ControllerContext, planner: Planner, pod_sync: PodSync) -> None:
        self._context = context
        self._api = context.api
        self._planner = planner
        self._pod_sync = pod_sync
        self._activity = Activity(context.cluster)
        self._tracked: dict[Key, _Tracked] = {}
        self._pods = Index[Key, Pod](
            lambda pod: None if pod.status.phase in ("Succeeded", "Failed") else _deployment_of(pod)
        )
        self._by_uid = Index[str, Deployment](lambda item: item.metadata.uid)
        self._sizes: dict[str, int] = {}
        """The contents of the ConfigMap."""
        self._home = context.home
        self._sizes_path = object_path("ConfigMap", context.home, SIZES)
        self._address_policies: list[WorkloadPolicyConfigEntry] = []
        reconciler = context.reconciler
        self._queue = reconciler.add("scaling the Deployment", self._step, after=[planner.synced.wait, self._prepare])
        self._queue.watch(context.informers.pods, self._pod_changed)
        self._queue.watch(planner.deployments, self._deployment_changed)
        self._queue.watch(planner.changed, self._queue.add_all)
        self._queue.watch(pod_sync.registering, self._adjust)
        reconciler.add_singleton(
            "finding idle Deployments", self._poll, after=[self._queue.idle.wait], resync=POLL_INTERVAL
        )
        reconciler.keep("waking Deployments", self._lead)

    async def _lead(self) -> None:
        services = self._context.informers.services
        await services.synced.wait()
        is_in_use = any(map(is_on_demand, services))
        with contextlib.suppress(KubernetesError):  # The ConfigMap exists only once it has been needed.
            is_in_use = is_in_use or bool((await self._api.get(self._sizes_path)).get("data"))
        try:
            if is_in_use:
                self._planner.enable()
                await self._queue.idle.wait()
            self._pod_sync.mark_stand_ins_known()
            await self._planner.lead(self._wake)
        finally:
            for key in list(self._tracked):
                self._forget(key)

    async def _prepare(self) -> None:
        data = (await read_or_create(self._api, "ConfigMap", self._home, SIZES)).get("data") or {}
        self._sizes = {uid: int(text) if text.isdecimal() else 1 for uid, text in data.items()}
        await self._read_policies()
        recorded = (item.metadata.key for uid in self._sizes for item in self._by_uid.get(uid))
        self._queue.add_all({*self._planner.plans, *recorded})

    async def _poll(self) -> None:
        running = {key: item for key, item in self._tracked.items() if self._pods.get(key)}
        problems, policies, failure = self._planner.index.list_problems(), self._address_policies, None
        try:
            await self._read_policies()
            await self._activity.refresh({service for item in running.values() for service in item.workloads})
            for uid in [uid for uid in self._sizes if not self._by_uid.get(uid)]:
                await self._record(uid, 0)
        except (ApiError, KubernetesError) as error:
            failure = error
            if error.status in (403, 404, 501):
                problems += [(item.plan.service, f"its calls are unknown: {error}") for item in running.values()]
        for key, tracked in self._tracked.items():
            if key in running or not tracked.stand_ins or policies != self._address_policies:
                self._queue.add(key)
            if any(map(self._activity.is_missing, tracked.workloads)):
                problems.append((tracked.plan.service, "a proxy does not report its calls: see `lictor stat`"))
        for service, reason in problems:
            await self._warn(service, f"It stays awake: {reason}")
        if failure is not None:
            raise failure

    async def _read_policies(self) -> None:
        rows = await list_in_all_namespaces(self._context.cluster, f"/v1/config/{EntryKind.WORKLOAD_POLICY}")
        keys = [f'"{key}"'.encode() for key in (SOURCE_IP, REMOTE_IP)]
        texts = (text for text in map(bytes, rows) if any(key in text for key in keys))
        entries = (parse_entry(msgspec.json.decode(text)) for text in texts)
        self._address_policies = [entry for entry in entries if isinstance(entry, WorkloadPolicyConfigEntry)]

    async def _warn(self, service: Metadata, text: str, reason: str = "NotOnDemand") -> None:
        await self._context.events.warn("Service", "v1", service, reason, text, is_lasting=True)

    # Changes

    def _deployment_changed(self, before: Deployment | None, after: Deployment | None) -> None:
        self._by_uid.update(before, after)
        if after is not None and (after.metadata.key in self._tracked or after.metadata.uid in self._sizes):
            self._queue.add(after.metadata.key)

    def _pod_changed(self, before: Pod | None, after: Pod | None) -> None:
        self._pods.update(before, after)
        if before is not None and (key := _deployment_of(before)) in self._tracked:
            self._queue.add(key)

    def _adjust(self, pod: Pod, registrations: Registrations) -> None:
        """Apply a Deployment's state to the registrations of a Pod or stand-in, and learn from them."""
        if (tracked := self._tracked.get(key := _deployment_of(pod))) is None:
            return
        sleeper, mark, failure = tracked.sleeper, "", ""
        is_ready = any(body["Check"]["Status"] == PASSING for body in registrations.values())
        if pod in tracked.stand_ins:
            mark, failure = STAND_IN, _describe_failure(key, tracked) if sleeper.state is SleepState.FAILED else ""
        else:
            (tracked.ready.add if is_ready else tracked.ready.discard)(pod.metadata.name)
            mark = WITHDRAWN if sleeper.is_withdrawn else ""
        for body in registrations.values():
            if "Proxy" not in (instance := body["Service"]):
                service = ServiceRef(instance["Service"].lower(), instance.get("Namespace", ""))
                tracked.workloads[service] = Workload(service.name, service.namespace, instance["Meta"])
            if mark != STAND_IN or body["Check"]["Status"] == PASSING:
                mark_registration(body, tracked.plan, mark, failure)
        tracked.changes.advance()
        self._queue.add(key)

    # Calls

    async def _wake(self, key: Key) -> tuple[str, int]:
        if (tracked := self._tracked.get(key)) is not None:
            tracked.held += 1
            self._queue.add(key)
            try:
                while self._tracked.get(key) is tracked:
                    if tracked.sleeper.refuses_calls(time.time()) or self._find_address_policy(tracked):
                        raise CallRefused
                    if tracked.sleeper.state in (SleepState.STARTING, SleepState.AWAKE) and (
                        pods := self._list_ready(key)
                    ):
                        return random.choice(pods).status.pod_ip, INBOUND_PORT
                    await tracked.changes.wait()
            finally:
                tracked.held -= 1
        raise ConnectionError("this controller does not scale the Deployment")

    def _list_live(self, key: Key) -> list[Pod]:
        return [pod for pod in self._pods.get(key) if pod.metadata.deletion_timestamp is None]

    def _list_ready(self, key: Key) -> list[Pod]:
        return [pod for pod in self._list_live(key) if pod.metadata.name in self._tracked[key].ready]

    def _find_address_policy(self, tracked: _Tracked) -> str:
        """Return a policy that would mistake the controller's address for the caller's, or ""."""
        workloads = tracked.workloads.values()
        return next((entry.name for entry in self._address_policies for item in workloads if selects(entry, item)), "")

    # Steps

    async def _step(self, key: Key) -> None:
        deployment, plan = self._planner.deployments.get(key), self._planner.plans.get(key)
        if key in self._tracked and not (deployment and plan and self._tracked[key].uid == deployment.metadata.uid):
            self._forget(key)
        if deployment is None:
            return
        uid = deployment.metadata.uid
        if plan is not None:
            await self._advance(deployment, plan)
        elif deployment.spec.replicas:
            await self._drop_record(deployment)
        elif uid in self._sizes:
            await self._scale(deployment, self._sizes[uid])

    async def _advance(self, deployment: Deployment, plan: SleepPlan) -> None:
        key, uid = deployment.metadata.key, deployment.metadata.uid
        if (tracked := self._tracked.get(key)) is None or tracked.plan != plan:
            tracked = self._tracked.setdefault(key, _Tracked(uid, plan, uid in self._sizes))
            tracked.plan = plan
            self._register([*tracked.stand_ins, *self._pods.get(key)])
        stand_ins, obstacle = self._create_stand_ins(deployment, tracked)
        sleeper, live, ready = tracked.sleeper, self._list_live(key), self._list_ready(key)
        tracked.ready.intersection_update(pod.metadata.name for pod in self._pods.get(key))
        awaited = ready if sleeper.state is SleepState.STARTING else [*ready, *tracked.stand_ins]
        facts = DeploymentFacts(
            deployment.spec.replicas,
            len(live),
            len(ready),
            self._sizes.get(uid, 0),
            all(self._pod_sync.is_registered(pod.metadata.key) for pod in awaited),
            self._activity.quiet(tracked.workloads),
            is_called=tracked.held > 0,
            may_sleep=not obstacle,
        )
        before = sleeper.state
        size = sleeper.advance(facts, plan.idle_after, plan.wake_timeout, time.time())
        self._set_stand_ins(tracked, [] if sleeper.state is SleepState.AWAKE else stand_ins)
        if sleeper.state is not before:
            log.info("a Deployment on demand is %s: deployment=%s/%s", sleeper.state.name.lower(), *key)
            self._register([*tracked.stand_ins, *self._pods.get(key)])
            self._queue.add(key)
            tracked.changes.advance()
        elif sleeper.state in (SleepState.IDLE, SleepState.STOPPING, SleepState.STARTING) or not facts.is_registered:
            self._queue.add_after(key, STEP_INTERVAL)
        if sleeper.state is SleepState.STOPPING:
            await self._record(uid, facts.replicas)  # First, so that the next leader knows it.
        elif sleeper.state is SleepState.AWAKE:
            await self._drop_record(deployment)
        await self._scale(deployment, size)
        if obstacle:
            await self._warn(plan.service, f"The Deployment {key[1]} stays awake: {obstacle}")
        elif sleeper.state is SleepState.FAILED:
            await self._warn(plan.service, _describe_failure(key, tracked), "NotStarted")

    def _create_stand_ins(self, deployment: Deployment, tracked: _Tracked) -> tuple[list[Pod], str]:
        """Return the stand-ins that a Deployment would have, or why it can have none."""
        namespace = self._context.get_namespace(deployment.metadata.namespace)
        if isinstance(pod := tracked.predict_pod(deployment, self._context.injection, namespace), str):
            return [], pod
        if not all(map(is_in_mesh, self._list_live(deployment.metadata.key))):
            return [], "some of its Pods have no proxy"
        if policy := self._find_address_policy(tracked):
            return [], f"the policy {policy} depends on the addresses of callers, which waiting calls would lose"
        controllers = self._planner.list_controllers()
        if not controllers or not self._planner.activator.is_listening(tracked.plan.port):
            return [], f"the controller must run in a Pod, and listen at the port {tracked.plan.port}"
        return [create_stand_in(deployment.metadata, pod, controller) for controller in controllers], ""

    def _set_stand_ins(self, tracked: _Tracked, stand_ins: list[Pod]) -> None:
        if stand_ins != tracked.stand_ins:
            self._pod_sync.replace_stand_ins(tracked.stand_ins, stand_ins)
            tracked.stand_ins = stand_ins

    def _register(self, pods: Iterable[Pod]) -> None:
        self._pod_sync.queue.add_all(pod.metadata.key for pod in pods)

    def _forget(self, key: Key) -> None:
        tracked = self._tracked.pop(key)
        self._register(self._pods.get(key))
        self._set_stand_ins(tracked, [])
        tracked.changes.advance()

    async def _record(self, uid: str, size: int) -> None:
        if size != self._sizes.get(uid, 0):
            stored = (await read_or_create(self._api, "ConfigMap", self._home, SIZES)).get("data") or {}
            lost = {key: str(value) for key, value in self._sizes.items() if not stored}  # It has been deleted.
            await self._api.merge(self._sizes_path, {"data": {**lost, uid: str(size) if size else None}})
            self._sizes[uid] = size
            if not size:
                del self._sizes[uid]

    async def _drop_record(self, deployment: Deployment) -> None:
        """Forget the size of a Deployment that runs. Our copy may be old, and a mistake would turn it off for good."""
        uid = deployment.metadata.uid
        if uid in self._sizes and (await self._api.get(_scale_path(deployment)))["spec"].get("replicas"):
            await self._record(uid, 0)

    async def _scale(self, deployment: Deployment, size: int) -> None:
        """Set a Deployment's size, unless it has changed meanwhile: that causes another step."""
        about = deployment.metadata
        if size != deployment.spec.replicas:
            body = {"metadata": {"resourceVersion": about.resource_version}, "spec": {"replicas": size}}
            try:
                await self._api.merge(_scale_path(deployment), body)
            except KubernetesError as error:
                if error.status not in (404, 409):
                    raise


def _scale_path(deployment: Deployment) -> str:
    return f"/apis/apps/v1/namespaces/{deployment.metadata.namespace}/deployments/{deployment.metadata.name}/scale"


def _deployment_of(pod: Pod) -> Key:
    """Return the key of a Pod's Deployment; its name is "" if it has none."""
    owners = pod.metadata.owner_references
    return pod.metadata.namespace, pod.workload if owners and owners[0].kind == "ReplicaSet" else ""


def _describe_failure(key: Key, tracked: _Tracked) -> str:
    return f"No Pod of {key[1]} was ready within {tracked.plan.wake_timeout:g}s. Calls are refused until one is"
