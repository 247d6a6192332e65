"""Virtual services: names without instances whose routing entries lead elsewhere.

Documents generate some as *helpers*, which only routes refer to and nobody dials. Their entries have no mark, so they
are recognized by their names, which are made here.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from mesh.entries.references import chained_services
from model.namespaces import resolve
from model.structs.catalog import ServiceRef, referred_service
from model.structs.routing import ServiceResolverConfigEntry, ServiceSplitterConfigEntry

_HELPER = re.compile(r"(-gateway-route-[0-9]+|\.consumer)$")
_ROUTE = re.compile(r"-route-[0-9]+$")


class RouteTarget(NamedTuple):
    """A service that calls are led to; `is_remote`: not to its instances in this datacenter."""

    service: ServiceRef
    is_remote: bool = False


def find_targets(entries: Iterable[Any]) -> set[RouteTarget]:
    """Return where a service's routing entries lead, apart from its own local instances. Entries may be None.

    A peer's rules are unknown here, so a target at a peer or in a sameness group has the service's own name.
    """
    return {
        target
        for entry in filter(None, entries)
        for target in _find_targets(entry)
        if target != RouteTarget(ServiceRef(entry.name, entry.namespace))
    }


def _find_targets(entry: Any) -> Iterator[RouteTarget]:
    if not isinstance(entry, ServiceResolverConfigEntry):
        yield from map(RouteTarget, chained_services(entry))
        return
    places: list[Any] = [entry.redirect] if entry.redirect is not None else []
    places += (to for failover in (entry.failover or {}).values() for to in failover.targets or (failover,))
    places += (split for route in entry.tcp_routes or () for split in route.splits or ())
    for to in places:
        if getattr(to, "peer", "") or getattr(to, "sameness_group", ""):
            yield RouteTarget(ServiceRef(entry.name, entry.namespace), True)
        else:
            service = ServiceRef(to.service or entry.name, resolve(to.namespace, entry.namespace))
            yield RouteTarget(service, bool(getattr(to, "datacenter", "") or getattr(to, "datacenters", None)))


def external_services(gateway: Any) -> set[ServiceRef]:
    """Return the services that stand for external hosts in a terminating gateway's entry, which may be None."""
    links = (gateway.services or ()) if gateway is not None else ()
    return {referred_service(link, gateway.namespace) for link in links if link.external is not None}


def route_name(service: str, number: int) -> str:
    """Return the helper whose splitter has the backends of one of a service's routes."""
    return f"{service}-route-{number}"


def gateway_route_name(route: str, number: int) -> str:
    """Return the helper that leads to the backends which a gateway's route cannot name."""
    return f"{route}-gateway-route-{number}"


def copies_name(service: str, subset: str) -> str:
    """Return the helper that redirects mirrored requests to a subset."""
    return f"{service}-{subset}-copies"


def consumer_name(service: str, namespace: str) -> str:
    """Return the helper that holds a Kubernetes namespace's routes for its calls to a service."""
    return f"{service}.{namespace}.consumer"


def is_helper(entry: Any) -> bool:
    """Return whether a routing entry, which may be None, is that of a helper."""
    if entry is None:
        return False
    if (to := getattr(entry, "redirect", None)) and entry.name == copies_name(to.service, to.service_subset):
        return True
    is_splitter = isinstance(entry, ServiceSplitterConfigEntry)
    return bool(_HELPER.search(entry.name) or (is_splitter and _ROUTE.search(entry.name)))
