"""The fields of Kubernetes' objects that are read; all others are skipped while decoding."""

import datetime
import re
from typing import Any

import msgspec
from msgspec.structs import force_setattr

from model.codec.wire import MAX_DEPTH, is_nested_deeper

_LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"


def timestamp() -> str:
    """Return the current time in Kubernetes' format."""
    return datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class _ApiStruct(msgspec.Struct, rename="camel", frozen=True, omit_defaults=True):
    """Base class of the decoded structs. Kubernetes omits empty fields."""


class OwnerReference(_ApiStruct, frozen=True, gc=False):
    """The owner of an object."""

    kind: str = ""
    name: str = ""


class Metadata(_ApiStruct, frozen=True):
    """The metadata of an object."""

    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = ""
    generation: int = 0
    creation_timestamp: str = ""
    deletion_timestamp: str | None = None
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    finalizers: list[str] = []
    owner_references: tuple[OwnerReference, ...] = ()

    def __post_init__(self) -> None:
        self.annotations.pop(_LAST_APPLIED, None)  # A second copy of the whole object.

    @property
    def key(self) -> tuple[str, str]:
        """Namespace and name."""
        return self.namespace, self.name


class ContainerPort(_ApiStruct, frozen=True):
    """A port that a container declares."""

    name: str = ""
    container_port: int = 0
    protocol: str = "TCP"


class Container(_ApiStruct, frozen=True):
    """A container; only its ports are read."""

    name: str = ""
    ports: list[ContainerPort] = []


class PodOS(_ApiStruct, frozen=True):
    """The operating system that a Pod needs."""

    name: str = ""


class PodSpec(_ApiStruct, frozen=True):
    """The spec of a Pod."""

    node_name: str = ""
    service_account_name: str = ""
    host_users: bool | None = None
    """False if the Pod has its own user namespace, so that its user IDs differ from the node's."""
    host_network: bool = False
    os: PodOS | None = None
    containers: list[Container] = []
    init_containers: list[Container] = []


class Running(_ApiStruct, frozen=True):
    """The state of a running container."""


class ContainerState(_ApiStruct, frozen=True):
    """The fields of a container's state that are read."""

    running: Running | None = None


class ContainerStatus(_ApiStruct, frozen=True):
    """The status of a container."""

    name: str = ""
    state: ContainerState = ContainerState()
    ready: bool = False


class PodAddress(_ApiStruct, frozen=True, gc=False):
    """The address of a Pod in one IP family."""

    ip: str = ""


class PodStatus(_ApiStruct, frozen=True):
    """The status of a Pod."""

    phase: str = ""
    host_ip: str = msgspec.field(default="", name="hostIP")
    pod_ip: str = msgspec.field(default="", name="podIP")
    init_container_statuses: list[ContainerStatus] = []
    container_statuses: list[ContainerStatus] = []
    pod_ips: tuple[PodAddress, ...] = msgspec.field(default=(), name="podIPs")


class Pod(_ApiStruct, frozen=True):
    """A Pod."""

    metadata: Metadata
    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()

    @property
    def workload(self) -> str:
        """The name of its Deployment, StatefulSet, CronJob or other owner; without one, its own."""
        if not self.metadata.owner_references:
            return self.metadata.name
        owner, labels = self.metadata.owner_references[0], self.metadata.labels
        if owner.kind == "Job":  # A CronJob appends the scheduled time.
            return re.sub("-[0-9]{8,10}$", "", owner.name)
        template = labels.get("pod-template-hash") or labels.get("rollouts-pod-template-hash")
        return owner.name.removesuffix(f"-{template}") if owner.kind == "ReplicaSet" and template else owner.name

    def resolve_port(self, text: str) -> int:
        """Resolve a container port's name or number to a number; 0 if it is invalid."""
        for container in self.spec.containers:
            for port in container.ports:
                if port.name == text:
                    return port.container_port
        return int(text) if text.isascii() and text.isdigit() and len(text) < 6 and int(text) < 65536 else 0


class LimitRangeItem(_ApiStruct, frozen=True):
    """The bounds for the resources of each container, or of each Pod; quantities by resource."""

    type: str = "Container"
    min: dict[str, str | float] = {}
    max: dict[str, str | float] = {}
    default: dict[str, str | float] = {}
    max_limit_request_ratio: dict[str, str | float] = {}


class LimitRangeSpec(_ApiStruct, frozen=True):
    """The spec of a LimitRange."""

    limits: list[LimitRangeItem] | None = None


class LimitRange(_ApiStruct, frozen=True):
    """A LimitRange."""

    metadata: Metadata
    spec: LimitRangeSpec = LimitRangeSpec()


class ServicePort(_ApiStruct, frozen=True):
    """A port of a Service."""

    name: str = ""
    port: int = 0
    target_port: int | str = 0
    node_port: int = 0
    app_protocol: str = ""
    protocol: str = "TCP"


class ServiceSpec(_ApiStruct, frozen=True):
    """The spec of a Service."""

    type: str = "ClusterIP"
    cluster_ip: str = msgspec.field(default="", name="clusterIP")
    external_ips: list[str] = msgspec.field(default_factory=list, name="externalIPs")
    ports: list[ServicePort] = []
    selector: dict[str, str] = {}
    external_name: str = ""
    external_traffic_policy: str = ""
    internal_traffic_policy: str = ""
    session_affinity: str = ""
    load_balancer_class: str = ""
    load_balancer_ip: str = msgspec.field(default="", name="loadBalancerIP")
    load_balancer_source_ranges: tuple[str, ...] = ()


class Ingress(_ApiStruct, frozen=True):
    """An address of a load balancer."""

    ip: str = ""
    hostname: str = ""


class LoadBalancerStatus(_ApiStruct, frozen=True):
    """A Service's load balancer."""

    ingress: list[Ingress] = []


class ServiceStatus(_ApiStruct, frozen=True):
    """The status of a Service."""

    load_balancer: LoadBalancerStatus = LoadBalancerStatus()


class Service(_ApiStruct, frozen=True):
    """A Service."""

    metadata: Metadata
    spec: ServiceSpec = ServiceSpec()
    status: ServiceStatus = ServiceStatus()


class ObjectReference(_ApiStruct, frozen=True):
    """The object behind an endpoint."""

    kind: str = ""
    namespace: str = ""
    name: str = ""


class Conditions(_ApiStruct, frozen=True):
    """The conditions of an endpoint; without any it is ready."""

    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


class Hint(_ApiStruct, frozen=True):
    """A zone or a node."""

    name: str = ""


class EndpointHints(_ApiStruct, frozen=True):
    """Whose calls an endpoint should get."""

    for_zones: tuple[Hint, ...] | None = None
    for_nodes: tuple[Hint, ...] | None = None


class Endpoint(_ApiStruct, frozen=True):
    """An endpoint of a Service."""

    addresses: list[str] = []
    conditions: Conditions = Conditions()
    node_name: str = ""
    target_ref: ObjectReference | None = None
    zone: str | None = None
    hints: EndpointHints | None = None

    @property
    def ready(self) -> bool:
        """Whether it accepts requests."""
        return self.conditions.ready is not False and not self.conditions.terminating


class EndpointPort(_ApiStruct, frozen=True):
    """A port of all endpoints of a slice."""

    name: str | None = None
    port: int | None = None


SERVICE_NAME = "kubernetes.io/service-name"
"""The label that names a slice's Service."""


class EndpointSlice(_ApiStruct, frozen=True):
    """Some of a Service's endpoints."""

    metadata: Metadata
    endpoints: list[Endpoint] | None = None
    ports: list[EndpointPort] | None = None

    @property
    def service(self) -> tuple[str, str]:
        """Namespace and name of the Service."""
        return self.metadata.namespace, self.metadata.labels.get(SERVICE_NAME, "")


class Namespace(_ApiStruct, frozen=True):
    """A namespace."""

    metadata: Metadata


class WebhookConfiguration(_ApiStruct, frozen=True):
    """A MutatingWebhookConfiguration."""

    metadata: Metadata


class ServiceAccount(_ApiStruct, frozen=True):
    """A service account."""

    metadata: Metadata


class Resource(_ApiStruct, frozen=True):
    """An object of a kind that is translated as a whole.

    A definition without a schema admits anything, and one object that cannot be decoded would end the watch of all.
    So `spec` and `status` are always coerced to dicts, and `defect` says why the spec is empty.
    """

    metadata: Metadata
    kind: str = ""
    api_version: str = ""
    spec: Any = {}
    status: Any = {}
    defect: Any = msgspec.field(default="", name="lictor.io/defect")

    def __post_init__(self) -> None:
        defect = "" if self.spec is None else _defect(self.spec)
        force_setattr(self, "defect", defect)
        if defect or self.spec is None:
            force_setattr(self, "spec", {})
        if _defect(self.status):
            force_setattr(self, "status", {})


def _defect(value: Any) -> str:
    if not isinstance(value, dict):
        return "must be an object"
    return "is nested too deeply" if is_nested_deeper(value, MAX_DEPTH - 1) else ""
