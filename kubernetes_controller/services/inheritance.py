"""What the previous leader has registered the Pods as. A new one needs that to complete the changes under way."""

import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from kubernetes_controller.services.catalog import CatalogWriter
from kubernetes_controller.services.memberships import Membership, PodPort
from kubernetes_controller.services.registrations import ID, SYNCED_NODE
from mesh.naming import service_label, split_label
from mesh.services import pod_addresses
from mesh.services.central_defaults import DECLARED_PROTOCOLS, OTHER_PORTS
from mesh.services.labels import MAIN_SERVICE, POD_UID
from mesh.services.service_steering import STEERING, InstanceSteering
from mesh.services.unproxied_pods import SERVICE_NAME
from model.namespaces import stored

log = logging.getLogger("lictor.kubernetes")

_Service = dict[str, Any]
"""An instance or a proxy, in the form of the catalog's API."""


async def read_memberships(catalog: CatalogWriter) -> dict[str, list[Membership]]:
    """Let `catalog` read our registrations, and return their memberships by the UIDs of the Pods. Raises ApiError."""
    readiness = await catalog.read()
    by_pod: dict[str, list[Membership]] = {}
    for node in sorted({node for node, _ in readiness} - {SYNCED_NODE}):
        for uid, membership in _list_memberships(node, await catalog.read_services(node), readiness):
            by_pod.setdefault(uid, []).append(membership)
    return by_pod


def _list_memberships(
    node: str, services: Sequence[_Service], readiness: Mapping[ID, bool]
) -> Iterator[tuple[str, Membership]]:
    def identify(service: _Service, service_id: str) -> ID:
        return node, service_label(service_id, stored(service.get("Namespace", "")))

    ours = {key: service for service in services if (key := identify(service, service["ID"])) in readiness}
    proxies = {
        (identify(service, proxy.get("DestinationServiceID", "")), proxy.get("DestinationServiceName")): service
        for service in ours.values()
        if (proxy := service.get("Proxy"))
    }
    for key, service in ours.items():
        if not service.get("Kind") and (uid := (service.get("Meta") or {}).get(POD_UID)):
            try:
                yield uid, parse_membership(service, proxies.get((key, service["Service"])), readiness[key])
            except (AttributeError, KeyError, TypeError, ValueError, msgspec.ValidationError):
                log.warning("ignoring a registration that somebody else has changed: service=%s node=%s", key[1], node)


def parse_membership(instance: _Service, sidecar: _Service | None, is_ready: bool) -> Membership:
    """Return a membership for which `pod_registrations` returns an instance and its proxy again."""
    name, addresses = instance["Service"], instance.get("TaggedAddresses") or {}
    proxy = sidecar["Proxy"] if sidecar is not None else {}
    config = proxy.get("Config") or {}
    pod_address = config.get(pod_addresses.POD_ADDRESS, {})
    cluster_ip = addresses.get("virtual", {}).get("Address", "")
    is_direct = bool((proxy.get("TransparentProxy") or {}).get("DialedDirectly"))
    kubernetes_service = instance["Meta"][SERVICE_NAME]
    ports = tuple(_list_ports(instance, addresses))
    declared = config.get(DECLARED_PROTOCOLS)
    names = OTHER_PORTS, *(port.name.lower() for port in ports[1:])
    handover = map(split_label, pod_address.get(pod_addresses.HANDOVER, ()))
    return Membership(
        name,
        ports,
        kubernetes_service if cluster_ip or kubernetes_service != name else "",
        cluster_ip,
        is_ready,
        (instance.get("Locality") or {}).get("Zone", ""),
        is_main=MAIN_SERVICE in (sidecar or instance)["Meta"],
        is_direct=is_direct,
        namespace=stored(instance.get("Namespace", "")),
        has_addresses=bool(cluster_ip) or is_direct,
        undeclared=tuple(map(int, pod_address.get(pod_addresses.UNDECLARED_PORTS) or ())),
        steering=msgspec.convert(config.get(STEERING, {}), InstanceSteering),
        non_http=tuple(map(int, pod_address.get(pod_addresses.NON_HTTP_PORTS, ()))),
        protocols=tuple(str(declared[port]) for port in names) if declared else (),
        handover=tuple((namespace, service) for service, namespace in handover),
    )


def _list_ports(instance: _Service, addresses: Mapping[str, Any]) -> Iterator[PodPort]:
    """Yield the ports of an instance, the default one first. The name of an only port is not registered."""
    only = [{"Name": str(instance["Port"]), "Port": instance["Port"], "Default": True}] if instance.get("Port") else []
    for port in sorted(instance.get("Ports") or only, key=lambda port: not port.get("Default")):
        tag = "virtual" if port.get("Default") else f"virtual:{port['Name']}"
        yield PodPort(port["Name"], port["Port"], addresses.get(tag, {}).get("Port", 0))
