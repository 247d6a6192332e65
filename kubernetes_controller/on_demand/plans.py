"""Which Deployments may sleep, and how the catalog shows them. Pure."""

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from kubernetes_controller.annotation_names import GRPC_STATUS, STATUS, TRANSPARENT_STATUS
from kubernetes_controller.client.objects import Metadata, OwnerReference, Pod, PodStatus, Service
from kubernetes_controller.pods.annotations import parse_annotations
from kubernetes_controller.pods.container_names import SIDECAR
from kubernetes_controller.pods.injection import Injection, admit
from mesh.services.metadata import MAX_PAIRS
from mesh.services.sleep import STAND_IN, WITHDRAWN
from model import kinds
from model.go.durations import SECOND, DurationError, add_duration_hint, parse_duration

IDLE_AFTER, WAKE_TIMEOUT = "lictor.io/idle-after", "lictor.io/wake-timeout"
"""Annotations of a Service."""
SIZES = "lictor-on-demand"
"""The ConfigMap with the size that each sleeping Deployment had, by its UID."""


class SleepError(Exception):
    """A Deployment cannot sleep; the text says why."""


class PodTemplate(msgspec.Struct):
    """A Pod template. Few are needed, so the spec is not decoded."""

    metadata: Metadata = Metadata()
    spec: msgspec.Raw = msgspec.Raw(b"{}")

    def __post_init__(self) -> None:
        self.spec = self.spec.copy()  # Otherwise it keeps the whole response in memory.


class DeploymentSpec(msgspec.Struct, frozen=True):
    """The spec of a Deployment."""

    template: PodTemplate
    replicas: int = 1


class Deployment(msgspec.Struct, frozen=True):
    """A Deployment."""

    metadata: Metadata
    spec: DeploymentSpec


class SleepPlan(NamedTuple):
    """The settings of a Deployment, in seconds, with the Service that has them and the port of its stand-ins."""

    idle_after: float
    wake_timeout: float
    service: Metadata
    port: int = 0


def is_on_demand(service: Service | None) -> bool:
    """Return whether a Service has one of the annotations."""
    return service is not None and not service.metadata.annotations.keys().isdisjoint((IDLE_AFTER, WAKE_TIMEOUT))


def parse_plan(service: Service) -> SleepPlan:
    """Parse the annotations of a Service. Raises SleepError."""
    if service.spec.cluster_ip in ("", "None") or not service.spec.selector:
        raise SleepError("it needs a selector and a cluster IP, which callers dial while it has no Pods")
    annotations = {IDLE_AFTER: "5m", WAKE_TIMEOUT: "60s"} | service.metadata.annotations
    plan = SleepPlan(
        _parse_seconds(annotations, IDLE_AFTER), _parse_seconds(annotations, WAKE_TIMEOUT), service.metadata
    )
    if plan.wake_timeout > kinds.MAX_WAKE_TIMEOUT:
        raise SleepError(f"{WAKE_TIMEOUT} must be at most {kinds.MAX_WAKE_TIMEOUT}s")
    return plan


def _parse_seconds(annotations: Mapping[str, str], key: str) -> float:
    try:
        seconds = parse_duration(annotations[key][:64]) / SECOND
    except DurationError as error:
        raise SleepError(f"{key}: {add_duration_hint(str(error))}") from None
    if seconds <= 0:
        raise SleepError(f"{key} must be positive")
    return seconds


def predict_pod(deployment: Deployment, injection: Injection, namespace: Metadata) -> Pod:
    """Return a Pod as the Deployment would create it. Raises SleepError if calls could not wait for that."""
    template = deployment.spec.template
    spec = {"serviceAccountName": "default", **msgspec.json.decode(template.spec)}
    document = {"metadata": msgspec.to_builtins(template.metadata), "spec": spec}
    pod = msgspec.convert(admit(document, injection, namespace)[0] or document, Pod)
    if pod.metadata.annotations.get(STATUS) != "injected" or GRPC_STATUS in pod.metadata.annotations:
        raise SleepError("its Pods get no proxy, and only calls through the mesh wake it")
    if (settings := parse_annotations(pod)).additional_services:
        raise SleepError("its Pods have several proxies")
    is_transparent = pod.metadata.annotations.get(TRANSPARENT_STATUS) == "enabled"
    containers = [item for item in spec.get("containers", ()) if item["name"] != SIDECAR]
    probes = [item[name] for item in containers for name in ("readinessProbe", "startupProbe") if item.get(name)]
    if not probes:
        raise SleepError("its Pods have no readinessProbe, so the first calls would arrive before the program listens")
    if is_transparent and not settings.rewrite_probes and all("tcpSocket" in probe for probe in probes):
        raise SleepError(
            "a tcpSocket probe that is not overwritten only reaches the Pod's proxy: use httpGet, grpc or exec"
        )
    return pod


def create_stand_in(deployment: Metadata, pod: Pod, controller: Pod) -> Pod:
    """Return a predicted Pod at a controller's address, with a name that no real Pod can have."""
    suffix = controller.metadata.uid[:8]
    metadata = Metadata(
        name=f"{deployment.name}_asleep_{suffix}",
        namespace=deployment.namespace,
        uid=f"{deployment.uid}_{suffix}",
        labels=pod.metadata.labels,
        annotations=pod.metadata.annotations,
        owner_references=(OwnerReference("ReplicaSet", deployment.name),),
    )
    spec = msgspec.structs.replace(pod.spec, node_name=controller.spec.node_name)
    return Pod(metadata, spec, PodStatus("Running", controller.status.host_ip, controller.status.pod_ip))


def mark_registration(body: dict[str, Any], plan: SleepPlan, mark: str = "", failure: str = "") -> None:
    """Change a registration of a Deployment's Pod; `mark` is `STAND_IN` or `WITHDRAWN` unless the Pod gets calls."""
    service = body["Service"]
    if len(service["Meta"]) < MAX_PAIRS or mark == STAND_IN:
        service["Meta"] = service["Meta"] | {kinds.WAKE_TIMEOUT: str(math.ceil(plan.wake_timeout))}
    if mark == STAND_IN and "Proxy" in service:
        service["Port"] = plan.port
        service["Proxy"].pop("TransparentProxy", None)  # Calls to the controller's own address are not for it.
    if mark:
        service["TaggedAddresses"] = {**service.get("TaggedAddresses", {}), mark: {"Address": service["Address"]}}
        output = "It is about to be stopped" if mark == WITHDRAWN else "The next call through the mesh starts it"
        status = kinds.CRITICAL if failure else kinds.PASSING
        body["Check"] |= {"Name": "Sleeping", "Type": kinds.SLEEPING, "Status": status, "Output": failure or output}
