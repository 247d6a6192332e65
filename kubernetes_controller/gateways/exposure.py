"""Decides who can reach a gateway that is taken over from Istio. Pure.

Istio keeps that in a Service, outside its documents. Ours is no more open than that one, and records what it has
copied, because the original disappears with Istio.
"""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from kubernetes_controller.client.objects import Service
from kubernetes_controller.gateways.attachment import AttachedGateway
from kubernetes_controller.gateways.istio import is_istio_gateway
from mesh.documents.names import INGRESS_NAMESPACES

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
_ASK = f"annotate the Gateway with {SERVICE_TYPE} and with the annotations for its load balancer"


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


class ExposureDecision(NamedTuple):
    """The exposure of a gateway, the value for `COPIED`, and a problem for the Gateway's status."""

    exposure: Exposure = Exposure()
    copied: Exposure | None = None
    problem: str = ""


def decide_exposure(gateway: AttachedGateway, services: Sequence[Service], present: Service | None) -> ExposureDecision:
    """Decide for a Gateway of Istio or of its class.

    `services` are those of its namespace and of `INGRESS_NAMESPACES`; `present` is the one that we run for it.
    """
    own = {**gateway.document.metadata.annotations, **gateway.spec.infrastructure.annotations}
    has_selector, recorded = is_istio_gateway(gateway.document), _read_record(present)
    is_explicit = has_selector and SERVICE_TYPE in own
    exposure = copied = _copy_original(gateway, services, recorded)
    if is_explicit or not has_selector:
        base = Exposure() if is_explicit else copied
        annotations = {**base.annotations, **_without_bookkeeping(own)}
        exposure = msgspec.structs.replace(base, type=own.get(SERVICE_TYPE, base.type), annotations=annotations)
    ports = {listener.spec.port for listener in gateway.listeners}
    closed = sorted(ports.difference(exposure.ports or ports))
    if exposure.type not in _TYPES:
        exposure = Exposure(CLUSTER_IP, obstacle=f"{SERVICE_TYPE} is not one of {', '.join(_TYPES)}")
    elif closed and len(closed) == len(ports):
        exposure = Exposure(CLUSTER_IP, obstacle=f"Istio's Service {copied.origin} has none of its ports")
    is_outdated = present is not None and recorded is None and present.spec.type == LOAD_BALANCER
    if present is not None and is_outdated and not is_explicit and (closed or not _matches(present, exposure)):
        return _keep_load_balancer(present, exposure, has_selector)
    if exposure.obstacle:
        return ExposureDecision(exposure, copied, f"gets no load balancer, as {exposure.obstacle}: {_ASK}")
    if closed:
        return ExposureDecision(
            exposure, copied, f"does not publish the port {closed[0]}, which {copied.origin} lacks: {_ASK}"
        )
    return ExposureDecision(exposure, copied)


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


def _read_record(present: Service | None) -> Exposure | None:
    if present is None or COPIED not in present.metadata.annotations:
        return None
    try:
        return msgspec.json.decode(present.metadata.annotations[COPIED], type=Exposure)
    except msgspec.DecodeError:
        return Exposure(CLUSTER_IP, origin="unknown", obstacle=f"its Service's annotation {COPIED} was invalid")


def _copy_original(gateway: AttachedGateway, services: Sequence[Service], recorded: Exposure | None) -> Exposure:
    has_selector, originals = is_istio_gateway(gateway.document), _find_originals(gateway, services)
    if recorded is not None and recorded.origin:  # Removing one Service must not let another take its place.
        originals = [item for item in originals if _name(item) == recorded.origin]
        if not originals:
            return recorded
    if not originals:
        return Exposure(CLUSTER_IP, obstacle="no Service of Istio matches its selector") if has_selector else Exposure()
    originals = [item for item in originals if item.spec.type != CLUSTER_IP] or originals[:1]
    origin, spec = ", ".join(sorted(map(_name, originals))), originals[0].spec
    if len(originals) > 1:
        return Exposure(CLUSTER_IP, origin=origin, obstacle=f"several Services match it ({origin})")
    annotations = _without_bookkeeping(originals[0].metadata.annotations)
    fixed = [*filter(_IDENTITY.search, annotations), *(["loadBalancerIP"] if spec.load_balancer_ip else [])]
    if fixed and has_selector and spec.type == LOAD_BALANCER:  # That address may be all that keeps it private.
        return Exposure(CLUSTER_IP, origin=origin, obstacle=f"{origin} has {fixed[0]}, which cannot be shared")
    numbers = {number for port in spec.ports for number in (port.port, port.target_port) if isinstance(number, int)}
    return Exposure(
        spec.type,
        {key: value for key, value in annotations.items() if key not in fixed},
        spec.load_balancer_source_ranges,
        spec.load_balancer_class,
        spec.external_traffic_policy,
        tuple(sorted(numbers)) if has_selector and spec.type != CLUSTER_IP else (),
        origin,
    )


def _find_originals(gateway: AttachedGateway, services: Sequence[Service]) -> list[Service]:
    """Return the Services that may select Istio's Pods for a Gateway; those in Istio's namespaces take precedence."""
    namespace, name = gateway.key
    if is_istio_gateway(gateway.document):
        labels, places = gateway.document.spec["selector"], [INGRESS_NAMESPACES, (namespace,)]
    else:
        labels, places = {"gateway.networking.k8s.io/gateway-name": name, "istio.io/gateway-name": name}, [(namespace,)]
    matching = [
        item
        for item in services
        if (shared := labels.keys() & item.spec.selector.keys())
        and all(labels[key] == item.spec.selector[key] for key in shared)
    ]
    by_place = ([item for item in matching if item.metadata.namespace in place] for place in places)
    return next(filter(None, by_place), [])


def _name(service: Service) -> str:
    return "/".join(service.metadata.key)


def _without_bookkeeping(annotations: Mapping[str, str]) -> dict[str, str]:
    return {key: value for key, value in annotations.items() if not _BOOKKEEPING.search(key)}
