"""Names the Pods at which a document cannot have its effect. Only the controller knows what their proxies are. Pure."""

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import chain

from kubernetes_controller.annotation_names import OPEN_PORTS, PROXY, TRANSPARENT_STATUS
from kubernetes_controller.client.objects import Pod, Service
from kubernetes_controller.namespaces import NamespaceMap
from kubernetes_controller.pods import standalone
from kubernetes_controller.pods.annotations import parse_annotations
from kubernetes_controller.pods.container_names import uses_node_proxy
from kubernetes_controller.pods.workloads import Workloads
from kubernetes_controller.services.port_protocols import list_unknown_ports
from kubernetes_controller.services.registrations import compose_metadata
from mesh.documents.document import DENIES_MORE, Problem
from mesh.documents.istio.origination import LEAVES_PLAIN_TEXT
from mesh.documents.istio.plugins import MAY_MISS_REQUESTS
from mesh.documents.translation import Entry
from mesh.entries.external_hosts import ALL_NAMESPACES, lend_tls
from mesh.extensions.plugins import Plugin
from mesh.extensions.rules import PLUGIN
from mesh.policies.selection import ANY_POD, Workload, selects
from mesh.proxy_code import code_of_entry, is_marked
from model.go.weak_decode import WeakError, decode_ignoring_unknown
from model.namespaces import Stored
from model.structs.config_entries import ExternalHost, ServiceConfigEntry, TerminatingGatewayConfigEntry
from model.structs.workload_policy import WorkloadPolicyConfigEntry

_TLS_KINDS = ("DestinationRule", "BackendTLSPolicy")
_MAX_NAMES = 5
_Selecting = WorkloadPolicyConfigEntry | ServiceConfigEntry


class PodRemarks:
    """The remarks about the entries of one translation."""

    def __init__(
        self, entries: Sequence[Entry], pods: Sequence[Pod], services: Sequence[Service], namespaces: NamespaceMap
    ) -> None:
        self._entries = entries
        hosts = (external for entry in entries for external in _list_hosts(entry))
        self._defined = {(ANY_POD if item.all_namespaces else item.owner, item.host) for item in hosts}
        """The external hosts, each after the namespace about whose calls it decides."""
        self._workloads = Workloads(pods, services)
        self._namespaces = namespaces
        self._services = {service.metadata.key: service for service in services}
        self._selectors = standalone.Selectors()
        for service in services:
            self._selectors.update(None, service)
        self._without_detection = [pod for pod in pods if _is_transparent(pod) and not _has_pod_address(pod)]

    def __iter__(self) -> Iterator[Problem]:
        for entry in self._entries:
            yield from self._list_remarks(entry)

    def _list_remarks(self, entry: Entry) -> Iterator[Problem]:
        content = entry.entry
        if isinstance(content, _Selecting) and (reason := self._describe_unserved(content)):
            yield from (Problem(document, "", reason, code=DENIES_MORE) for document in entry.documents)
        if isinstance(content, WorkloadPolicyConfigEntry) and (reason := self._describe_missed_ports(content)):
            yield from (Problem(document, "", reason) for document in entry.documents)
        for reason in filter(None, map(self._describe_plain_callers, _list_hosts(entry))):
            yield from (Problem(document, "", reason) for document in entry.documents if document.kind in _TLS_KINDS)

    @cached_property
    def _selectable(self) -> dict[Stored, list[tuple[Workload, Pod]]]:
        """The Pods as selectors see them, once for each of their services, by lictor's namespace."""
        result: dict[Stored, list[tuple[Workload, Pod]]] = {}
        for namespace, workloads in self._workloads.by_namespace.items():
            target = self._namespaces.target(namespace)
            for service, pod in workloads:
                meta = compose_metadata(pod, parse_annotations(pod), service)
                result.setdefault(target, []).append((Workload(service, target, meta), pod))
        return result

    def _select(self, entry: _Selecting) -> Iterator[Pod]:
        """Return the Pods that an entry is for."""
        own = self._selectable.get(entry.namespace, [])
        if isinstance(entry, ServiceConfigEntry):
            return (pod for workload, pod in own if workload.name == entry.name)
        candidates = chain.from_iterable(self._selectable.values()) if entry.selector.all_namespaces else own
        return (pod for workload, pod in candidates if selects(entry, workload))

    def _describe_unserved(self, entry: _Selecting) -> str:
        """Return the remark about the Pods that lose their node's proxy by an entry's code, or ""."""
        if not (is_marked(entry.meta) and code_of_entry(entry)):
            return ""
        names = _join(_name(pod) for pod in self._select(entry) if uses_node_proxy(pod))
        advice = f"for a sidecar, add the annotation {PROXY}: pod to their template"
        return names and f"stops all calls to and from {names}, as a node's proxy runs no code of a tenant: {advice}"

    def _describe_missed_ports(self, entry: WorkloadPolicyConfigEntry) -> str:
        """Return the remark about the ports of containers at which a plugin for many services does not run, or ""."""
        plugin = _find_plugin(entry)
        if plugin is None or not plugin.guards_requests:
            return ""
        if plugin.reads_other_ports or entry.selector.services:
            return ""
        names = _join(
            f"{_name(pod)}:{number}"
            for pod in self._select(entry)
            for number in list_unknown_ports(pod, self._list_services(pod))
            if plugin.matches("inbound", number)
        )
        advice = "list each of these ports in a Service, with the appProtocol http or tcp"
        return names and f"{MAY_MISS_REQUESTS} the Pods {names}: {advice}"

    def _list_services(self, pod: Pod) -> list[Service]:
        return [self._services[pod.metadata.namespace, name] for name in self._selectors.selecting(pod)]

    def _describe_plain_callers(self, external: ExternalHost) -> str:
        """Return the remark about the Pods whose proxies cannot apply the TLS that a host lends to all, or ""."""
        names = _join(
            _name(pod) for pod in self._without_detection if self._borrows_tls(pod.metadata.namespace, external)
        )
        advice = "copy all documents about the host to their namespaces, also a VirtualService"
        return names and f"{LEAVES_PLAIN_TEXT} {external.host} from {names}, unless they have REGISTRY_ONLY: {advice}"

    def _borrows_tls(self, namespace: str, external: ExternalHost) -> bool:
        """Return whether the Pods of a namespace are to call a host with the TLS of another namespace."""
        if (namespace, external.host) in self._defined or (ANY_POD, external.host) in self._defined:
            return False
        ports = (port for port in external.ports or () if not port.export_to or namespace in port.export_to)
        settings = (lend_tls(external, port, namespace.__eq__) for port in ports)
        return any(setting is not None and setting.lent_to == ALL_NAMESPACES for setting in settings)


def _find_plugin(entry: WorkloadPolicyConfigEntry) -> Plugin | None:
    for extension in entry.envoy_extensions or ():
        if extension.name == PLUGIN:
            with contextlib.suppress(WeakError):  # The servers refuse such an entry, and say why.
                return decode_ignoring_unknown(Plugin, extension.arguments)
    return None


def _list_hosts(entry: Entry) -> list[ExternalHost]:
    links = entry.entry.services if isinstance(entry.entry, TerminatingGatewayConfigEntry) else None
    return [link.external for link in links or () if link.external is not None]


def _is_transparent(pod: Pod) -> bool:
    return pod.metadata.annotations.get(TRANSPARENT_STATUS) == "enabled"


def _has_pod_address(pod: Pod) -> bool:
    return OPEN_PORTS in pod.metadata.annotations


def _name(pod: Pod) -> str:
    return f"{pod.metadata.namespace}/{pod.workload}"


def _join(names: Iterable[str]) -> str:
    ordered = sorted(set(names))
    text = ", ".join(ordered[:_MAX_NAMES])
    return text if len(ordered) <= _MAX_NAMES else f"{text} and {len(ordered) - _MAX_NAMES} more"
