"""What the controller and the servers would make of some Kubernetes objects, without a cluster. Pure."""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec

from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Namespace, Pod, Resource, Service
from kubernetes_controller.documents.definitions import is_watched
from kubernetes_controller.documents.owners import Trust, parse_trusted
from kubernetes_controller.documents.submission import encode_submission
from kubernetes_controller.documents.translation import ClusterState, reference_to, translate_cluster
from kubernetes_controller.documents.watches import MeshConfigMap
from kubernetes_controller.gateways.binding import GatewayBinder, GatewayBinding
from kubernetes_controller.gateways.certificates import CertificateChecks
from kubernetes_controller.gateways.ingress.objects import INGRESS, INGRESS_CLASS
from kubernetes_controller.gateways.objects import ConfigMap, Secret
from kubernetes_controller.namespaces import Mirroring, NamespaceMap
from kubernetes_controller.pods.standalone import is_in_mesh
from kubernetes_controller.services.backends import Backends
from kubernetes_controller.services.mesh_services import MeshServices
from mesh.documents.compiler import compile_entries
from mesh.documents.document import Problem, Reference
from mesh.documents.gateway_api.listeners import NAME_LABEL
from mesh.documents.state import State
from mesh.documents.submissions import parse_submission
from model.names import EntryKey
from model.namespaces import ANY_NAMESPACE

T = TypeVar("T", Namespace, Pod, Service, Secret, ConfigMap)


class OfflineResult(NamedTuple):
    """The problems of documents, and the entries that they generate."""

    problems: list[Problem]
    entries: dict[EntryKey, Any]


def compile_offline(
    objects: Sequence[Mapping[str, Any]],
    mirroring: Mirroring = Mirroring(is_enabled=True),
    inherited_classes: Sequence[str] = (),
    home: str = "lictor",
) -> OfflineResult:
    """Translate and compile objects as parsed from YAML, for a new installation with gateways in the namespace `home`.

    Every Service with a selector counts as in the mesh, and so do the Pods that are marked as injected. Gateways of
    the `inherited_classes` need no GatewayClass.
    """
    problems: list[Problem] = []
    services, namespaces = _Index(objects, Service, problems), _Index(objects, Namespace, problems)
    secrets = _Index(objects, Secret, [])
    resources = sorted(_read_documents(objects, problems), key=lambda item: item.metadata.creation_timestamp)

    def labels_of(name: str) -> Mapping[str, str]:
        namespace = namespaces.get(("", name))
        return {**(namespace.metadata.labels if namespace is not None else {}), NAME_LABEL: name}

    checks = CertificateChecks(secrets, _Index(objects, ConfigMap, problems))
    found = (item for item in objects if item.get("kind") in (INGRESS, INGRESS_CLASS))
    ingresses = [decoded for item in found for decoded in _decode(item, Resource, problems)]
    ingresses.sort(key=lambda item: item.metadata.creation_timestamp)
    binder = GatewayBinder(services, labels_of, checks, lambda: inherited_classes, home)
    binding = binder.bind([*resources, *ingresses], True)
    pods = list(_Index(objects, Pod, problems))
    meshed, namespace_map = _AssumedServices(services, _list_outside(pods, home)), NamespaceMap(mirroring)
    gateways = binding, Backends(home, meshed)
    own = namespaces.get(("", home))
    cluster = ClusterState(
        services,
        meshed,
        namespace_map,
        home,
        pods=pods,
        gateways=gateways,
        namespace_objects=list(namespaces),
        replaced=("istio", "linkerd"),
        trust=Trust(parse_trusted(own.metadata.annotations if own is not None else {})),
    )
    translation = translate_cluster(cluster, resources)
    sent = encode_submission("kubernetes/offline", translation.documents, (), translation.names)
    parsed = parse_submission(sent.body)
    targets = {namespace_map.target(item.metadata.namespace) for item in (*resources, *ingresses, *services)} | {
        ANY_NAMESPACE
    }
    outcome = compile_entries(State({}, {}, {}, has_namespaces=True, namespaces=targets), parsed.submission)
    problems += [
        Problem(item.document[1], item.field, item.reason, item.refused, code=item.code)
        for item in (*(problem for _, problem in parsed.problems), *outcome.problems)
        if item.document is not None
    ]
    refused = {problem.document for problem in problems if problem.refused}
    problems += [*translation.foreign, *binding.problems]
    problems += [problem for problem in _list_unattached(binding) if problem.document not in refused]
    return OfflineResult(
        list(binding.ingress.attribute(problems)), {change.key: change.after for change in outcome.changes}
    )


class _Index(Generic[T]):
    """The objects of one of Kubernetes' own kinds; `problems` gets those that cannot be read."""

    def __init__(self, objects: Iterable[Mapping[str, Any]], kind: type[T], problems: list[Problem]) -> None:
        matching = (item for item in objects if (item.get("apiVersion"), item.get("kind")) == ("v1", kind.__name__))
        self._objects: dict[Key, T] = {
            decoded.metadata.key: decoded for item in matching for decoded in _decode(item, kind, problems)
        }

    def get(self, key: Key) -> T | None:
        return self._objects.get(key)

    def __iter__(self) -> Iterator[T]:
        return iter(self._objects.values())


class _AssumedServices(MeshServices):
    """Every Service with a selector is in the mesh unless its namespace is `outside`; its first port is the default."""

    def __init__(self, services: _Index[Service], outside: Container[str]) -> None:
        super().__init__()
        self._declared = {
            item.metadata.key: [port for port in item.spec.ports if port.protocol == "TCP"]
            for item in services
            if item.spec.selector and item.metadata.namespace not in outside
        }

    def name(self, key: Key) -> str:
        return key[1] if key in self._declared else ""

    def ports(self, key: Key) -> frozenset[str]:
        return frozenset(port.name for port in self._declared.get(key, [])[1:])


def _list_outside(pods: Iterable[Pod], home: str) -> set[str]:
    """Return the namespaces of lictor and of Kubernetes themselves, unless they have Pods in the mesh."""
    return {home, "kube-system"} - {pod.metadata.namespace for pod in pods if is_in_mesh(pod)}


def _decode(value: Mapping[str, Any], kind: type[Any], problems: list[Problem]) -> Iterator[Any]:
    metadata = value.get("metadata")
    metadata = {key: item for key, item in metadata.items() if item} if isinstance(metadata, dict) else {}
    if value.get("kind") not in ("Namespace", "GatewayClass", INGRESS_CLASS):
        metadata.setdefault("namespace", "default")
    try:
        fields = {key: item for key, item in value.items() if item is not None}  # As the API server does.
        yield msgspec.convert({**fields, "metadata": metadata}, kind)
    except msgspec.ValidationError as error:
        group = str(value.get("apiVersion")).rpartition("/")[0]
        reference = Reference(
            group, str(value.get("kind")), *(str(metadata.get(key, "")) for key in ("namespace", "name"))
        )
        problems.append(Problem(reference, "", f"is not valid: {error}", refused=True))


def _read_documents(objects: Iterable[Mapping[str, Any]], problems: list[Problem]) -> Iterator[Resource]:
    """Yield the documents that the controller watches."""
    for item in objects:
        group, kind = str(item.get("apiVersion")).rpartition("/")[0], str(item.get("kind"))
        if group and is_watched(group, kind):
            yield from _decode(item, Resource, problems)
        elif (group, kind) == ("", "ConfigMap"):
            yield from (found for found in _decode(item, MeshConfigMap, []) if found.spec)


def _list_unattached(binding: GatewayBinding) -> Iterator[Problem]:
    """Yield the problems that only the statuses of the Gateway API would show."""
    conditions = [
        *((route, item.accepted) for route, attachments in binding.routes for item in attachments),
        *((gateway.document, gateway.accepted) for gateway in binding.gateways.values()),
        *((policy.document, item) for policy in binding.policies for item in (policy.accepted, policy.resolved)),
    ]
    conditions += [
        (listener.source, item)
        for gateway in binding.gateways.values()
        for listener in gateway.listeners
        for item in listener.conditions
        if item.type in ("Accepted", "ResolvedRefs")
    ]
    for document, condition in conditions:
        if not condition.holds:
            reason = f"is not accepted: {condition.message or condition.reason}"
            yield Problem(reference_to(document), "", reason, code=condition.reason)
