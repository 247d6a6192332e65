"""Decides who can reach a gateway that is taken over from Istio. Pure.

Istio keeps that in a Service, outside its documents. Ours is no more open than that one, and records what it has
copied, because the original disappears with Istio.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from kubernetes_controller.client.objects import Service
from kubernetes_controller.gateways.attachment import AttachedGateway

COPIED = "lictor.io/copied-exposure"
"""An annotation of our Services: the `Exposure` of Istio's Service as JSON. Those from before 0.8 lack it."""
SERVICE_TYPE = "networking.istio.io/service-type"
"""Istio's annotation of a Gateway."""
LOAD_BALANCER, CLUSTER_IP = "LoadBalancer", "ClusterIP"
_TYPES = (LOAD_BALANCER, "NodePort", CLUSTER_IP)
_BOOKKEEPING = re.compile(
    r"^external-dns\.|(helm\.sh|argoproj\.io|fluxcd\.io|k14s\.io|istio\.io|kubectl\.kubernetes\.io|prometheus\.io)/"
    r"|^cloud\.google\.com/neg|/ip-allocated-from-pool$"
)
"""Annotations by which other tools would take our Service for the original."""
_IDENTITY = re.compile(
    r"(load-?balancer[-.]?|elb\.|pip-|dns-label-|/)(id|name|ips?|ipv[46]|address)$|(eip-allocations|-addresses)$",
    re.IGNORECASE,
)
"""Annotations that select one load balancer or address, which two Services cannot share."""
_ASK = f"annotate it with {SERVICE_TYPE} and with the annotations for its load balancer"


class Exposure(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The settings of a Service that decide who can reach it."""

    type: str = LOAD_BALANCER
    annotations: dict[str, str] = {}
    source_ranges: tuple[str, ...] = ()
    load_balancer_class: str = ""
    traffic_policy: str = ""
    ports: tuple[int, ...] = ()
    """The only ports of the gateway that may be published; empty for all."""
    origin: str = ""
    """The Services of Istio that it comes from."""
    obstacle: str = ""
    """Why it could not be copied."""
    targets: tuple[tuple[int, int], ...] = ()
    """The ports of the Service, each with the port of the Pods that it leads to."""
    labels: dict[str, str] = {}
    """The labels of Istio's Pods."""


class ExposureDecision(NamedTuple):
    """The exposure of a gateway, the value for `COPIED`, and a problem for the Gateway's status."""

    exposure: Exposure = Exposure()
    copied: Exposure | None = None
    problem: str = ""
    records: Mapping[str, str] = {}
    """Further annotations, in which the gateway's Service keeps something for the controller."""

    def problem_at(self, ports: Iterable[int]) -> str:
        """Return the problem of a document that has some of the gateway's ports."""
        closed = [port for port in ports if self.exposure.ports and port not in self.exposure.ports]
        if self.problem or not closed:
            return self.problem
        return f"does not publish the port {min(closed)}, which {self.exposure.origin} lacks: {_ASK}"


def decide_exposure(
    gateway: AttachedGateway, copied: Exposure, present: Service | None, has_selector: bool = False
) -> ExposureDecision:
    """Decide for a gateway, given the settings of Istio's Service; `present` is the one that we run for it.

    The annotations of one that `has_selector` count only with `SERVICE_TYPE`, and then replace what is copied.
    """
    own = {**gateway.document.metadata.annotations, **gateway.spec.infrastructure.annotations}
    recorded, is_explicit = read_record(present), has_selector and SERVICE_TYPE in own
    exposure = copied = prefer_record(copied, present)
    if is_explicit or not has_selector:
        base = Exposure(targets=copied.targets) if is_explicit else copied
        annotations = {**base.annotations, **_without_bookkeeping(own)}
        exposure = msgspec.structs.replace(base, type=own.get(SERVICE_TYPE, base.type), annotations=annotations)
    ports = {listener.spec.port for listener in gateway.listeners}
    closed = ports.difference(exposure.ports or ports)
    if exposure.type not in _TYPES:
        exposure = Exposure(CLUSTER_IP, obstacle=f"{SERVICE_TYPE} is not one of {', '.join(_TYPES)}")
    elif closed and closed == ports:
        exposure = Exposure(CLUSTER_IP, obstacle=f"Istio's Service {copied.origin} has none of its ports")
    is_outdated = present is not None and recorded is None and present.spec.type == LOAD_BALANCER
    if present is not None and is_outdated and not is_explicit and (closed or not _matches(present, exposure)):
        return _keep_load_balancer(present, exposure, has_selector)
    problem = exposure.obstacle and f"gets no load balancer, as {exposure.obstacle}: {_ASK}"
    return ExposureDecision(exposure, copied, problem)


def _matches(service: Service, exposure: Exposure) -> bool:
    """Return whether a Service can get an exposure without a new load balancer."""
    is_same = (service.spec.type, service.spec.load_balancer_class) == (exposure.type, exposure.load_balancer_class)
    return is_same and exposure.annotations.items() <= service.metadata.annotations.items()


def _keep_load_balancer(present: Service, exposure: Exposure, has_selector: bool) -> ExposureDecision:
    """Only restrict the sources of a load balancer from before 0.8: DNS may lead to its address."""
    ranges = present.spec.load_balancer_source_ranges or exposure.source_ranges
    problem = (
        "keeps a load balancer from before lictor 0.8, which may be more open than Istio's: "
        f"to replace it, delete the Service {_name(present)}"
    )
    return ExposureDecision(
        Exposure(source_ranges=ranges), None, f"{problem}; to keep it, {_ASK}" if has_selector else problem
    )


def read_record(present: Service | None) -> Exposure | None:
    """Return what was copied for one of our Services."""
    if present is None or COPIED not in present.metadata.annotations:
        return None
    try:
        return msgspec.json.decode(present.metadata.annotations[COPIED], type=Exposure)
    except msgspec.DecodeError:
        return Exposure(CLUSTER_IP, origin="unknown", obstacle=f"its Service's annotation {COPIED} was invalid")


def prefer_record(copied: Exposure, present: Service | None) -> Exposure:
    """Return the earlier copy if that was of another Service: removing one must not let another take its place."""
    recorded = read_record(present)
    return recorded if recorded is not None and recorded.origin not in ("", copied.origin) else copied


def copy_service(service: Service, has_selector: bool) -> Exposure:
    """Return the settings of Istio's Service, for Gateways with a selector or else for the one that it was made for."""
    origin, spec = _name(service), service.spec
    annotations = _without_bookkeeping(service.metadata.annotations)
    fixed = [*filter(_IDENTITY.search, annotations), *(["loadBalancerIP"] if spec.load_balancer_ip else [])]
    exposure = Exposure(
        spec.type,
        {key: value for key, value in annotations.items() if key not in fixed},
        spec.load_balancer_source_ranges,
        spec.load_balancer_class,
        spec.external_traffic_policy,
        origin=origin,
    )
    if not has_selector:
        return exposure
    tcp = (item for item in spec.ports if item.protocol == "TCP")
    targets = {x.port: x.target_port if isinstance(x.target_port, int) and x.target_port else x.port for x in tcp}
    if fixed and spec.type == LOAD_BALANCER:  # That address may be all that keeps it private.
        exposure = Exposure(CLUSTER_IP, origin=origin, obstacle=f"{origin} has {fixed[0]}, which cannot be shared")
    ports = tuple(sorted({*targets, *targets.values()})) if exposure.type != CLUSTER_IP else ()
    labels = service.metadata.labels | spec.selector
    return msgspec.structs.replace(exposure, ports=ports, targets=tuple(targets.items()), labels=labels)


def copy_services(services: Sequence[Service], labels: dict[str, str]) -> Exposure:
    """Return the settings for a gateway that several Services may stand for."""
    origin = ", ".join(sorted(map(_name, services)))
    return Exposure(CLUSTER_IP, origin=origin, obstacle=f"several Services match it ({origin})", labels=labels)


def copy_class_service(gateway: AttachedGateway, services: Iterable[Service]) -> Exposure:
    """Return the settings of the Service that Istio has made for a Gateway of its class."""
    namespace, name = gateway.key
    labels = {("gateway.networking.k8s.io/gateway-name", name), ("istio.io/gateway-name", name)}
    found = [item for item in services if item.metadata.namespace == namespace and labels & item.spec.selector.items()]
    found = [item for item in found if item.spec.type != CLUSTER_IP] or found[:1]
    if len(found) > 1:
        return copy_services(found, {})
    return copy_service(found[0], has_selector=False) if found else Exposure()


def _name(service: Service) -> str:
    return "/".join(service.metadata.key)


def _without_bookkeeping(annotations: Mapping[str, str]) -> dict[str, str]:
    return {key: value for key, value in annotations.items() if not _BOOKKEEPING.search(key)}
