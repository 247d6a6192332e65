"""What a Service and its Pods say about the protocol of a port. Pure."""

import contextlib
import re
from collections.abc import Iterable, Iterator

import msgspec

from kubernetes_controller.annotation_names import EXPOSED
from kubernetes_controller.client.objects import Pod, Service, ServicePort
from kubernetes_controller.pods.container_names import is_injected
from mesh.services.labels import DEFAULTS
from mesh.services.validation import HTTPS_PROBE

OPAQUE_PORTS = "config.linkerd.io/opaque-ports"
_PROTOCOLS = {
    **dict.fromkeys(("http", "grpc-web", "kubernetes.io/ws"), "http"),
    **dict.fromkeys(("http2", "kubernetes.io/h2c"), "http2"),
    **dict.fromkeys(("grpc", "kubernetes.io/grpc"), "grpc"),
}
_OPAQUE = ("tcp", "tls", "https", "mongo", "mysql", "redis", "kubernetes.io/wss", "linkerd.io/opaque")
_WEB_NUMBERS = frozenset((80, 3000, 8000, 8008, 8080, 8081, 8888, 9080, 9090, 9100, 50051))
_WEB_NAME = re.compile(r"http(?!s)|grpc|web(?!secure|hook)|metrics|\b(api|rest|ui)\b")


def port_protocol(port: ServicePort) -> str:
    """Return the protocol of a port by Istio's rules: its `appProtocol`, or else the first word of its name.

    Returns "" if neither names a protocol.
    """
    name = port.name.lower()
    word = port.app_protocol.lower() or ("grpc-web" if name.startswith("grpc-web") else name.partition("-")[0])
    return "tcp" if word in _OPAQUE else _PROTOCOLS.get(word, "")


def is_listed(text: str, ports: Iterable[int | str]) -> bool:
    """Return whether a list of ports such as `25,smtp,8000-8010` has one of `ports`."""
    for item in filter(None, map(str.strip, text.split(","))):
        first, _, last = item.partition("-")
        bounds = [int(part) for part in (first, last or first) if part.isdecimal() and len(part) < 6]
        is_range = len(bounds) == 2
        if any(
            isinstance(port, int) and bounds[0] <= port <= bounds[1] if is_range else port == item for port in ports
        ):
            return True
    return False


def is_opaque(service: Service, port: ServicePort, inherited: str, pods: Iterable[Pod]) -> bool:
    """Return whether Linkerd's annotation lists a port: that of some Pods, or the Service's, else the `inherited`."""
    target = port.target_port or port.port
    return is_listed(service.metadata.annotations.get(OPAQUE_PORTS, inherited), [port.port, port.name, target]) or any(
        is_listed(pod.metadata.annotations.get(OPAQUE_PORTS, ""), [target, pod.resolve_port(str(target))])
        for pod in pods
    )


def may_be_http(port: ServicePort) -> bool:
    """Return whether a port carries TCP and declares no protocol."""
    return port.protocol == "TCP" and not port_protocol(port)


def list_likely_http(pod: Pod, inherited: str) -> set[int]:
    """Return the ports of a Pod for which its manifest suggests HTTP: by a probe, a name or a usual number.

    Only there is HTTP looked for, since that delays servers that speak first, and senders that close at once.
    """
    declared = [item for container in pod.spec.containers for item in container.ports if item.protocol == "TCP"]
    likely = {item.container_port for item in declared if _suggests_http(item.name, item.container_port)}
    likely.update(_list_probed(pod))
    return _without_opaque(pod, likely, inherited)


def list_unknown_ports(pod: Pod, services: Iterable[Service]) -> set[int]:
    """Return the TCP ports of a Pod's containers that none of its `services` lists, and whose protocol is unknown."""
    own = (container for container in pod.spec.containers if not is_injected({"name": container.name}))
    numbers = {item.container_port for container in own for item in container.ports if item.protocol == "TCP"}
    targets = (port.target_port or port.port for service in services for port in service.spec.ports)
    numbers -= {pod.resolve_port(str(target)) for target in targets}
    if DEFAULTS in pod.metadata.labels:
        numbers -= list_likely_http(pod, "")
    return _without_opaque(pod, numbers, "")


def _without_opaque(pod: Pod, numbers: set[int], inherited: str) -> set[int]:
    """Return those of a Pod's ports for which neither a container nor Linkerd's list names another protocol."""
    opaque = pod.metadata.annotations.get(OPAQUE_PORTS, inherited)
    others = {
        item.container_port
        for container in pod.spec.containers
        for item in container.ports
        if item.protocol == "TCP" and (port_protocol(ServicePort(item.name)) == "tcp" or is_listed(opaque, [item.name]))
    }
    return {number for number in numbers - others - {0} if not is_listed(opaque, [number])}


def _suggests_http(name: str, *numbers: int) -> bool:
    return not _WEB_NUMBERS.isdisjoint(numbers) or _WEB_NAME.search(name) is not None


def _list_probed(pod: Pod) -> Iterator[int]:
    """Yield the ports of the Pod's probes and hooks with HTTP or gRPC, as the injection has recorded them."""
    with contextlib.suppress(msgspec.DecodeError):
        paths = msgspec.json.decode(pod.metadata.annotations.get(EXPOSED, "[]"), type=list[dict[str, int | str]])
        ports = (path.get("LocalPathPort") for path in paths if path.get("Protocol") != HTTPS_PROBE)
        yield from (port for port in ports if isinstance(port, int))


def declared_protocol(service: Service, port: ServicePort, inherited: str, pods: Iterable[Pod]) -> str:
    """Return the protocol of a Service's port for the mesh: TCP if it declares none, or is opaque."""
    return "tcp" if is_opaque(service, port, inherited, pods) else port_protocol(port) or "tcp"


def declares_no_http(service: Service, port: ServicePort, inherited: str, pod: Pod) -> bool:
    """Return whether a port declares another protocol than HTTP."""
    return port.protocol != "TCP" or port_protocol(port) == "tcp" or is_opaque(service, port, inherited, [pod])


def is_undeclared(service: Service, port: ServicePort, number: int, inherited: str, pod: Pod) -> bool:
    """Return whether a port that leads to a Pod's `number` declares no protocol, but is likely to speak HTTP."""
    is_likely = _suggests_http(port.name, port.port, number) or number in list_likely_http(pod, inherited)
    return may_be_http(port) and is_likely and not is_opaque(service, port, inherited, [pod])
