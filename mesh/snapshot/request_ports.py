"""The ports of a sidecar's service at which its proxy sees requests: by their protocol, or by recognizing them."""

from mesh.chains import L7_PROTOCOLS
from mesh.services.central_defaults import DECLARED_PROTOCOLS, PORT_PROTOCOLS
from mesh.services.pod_addresses import NON_HTTP_PORTS, UNDECLARED_PORTS, has_pod_address, list_ports
from mesh.snapshot.draft import Draft


def list_undeclared(draft: Draft) -> frozenset[int]:
    """Return the ports at which a Pod's proxy recognizes HTTP; a main service has those of no Service, too."""
    is_counting = draft.registration.reads_http and draft.settings.flag("traffic_stats", default=True)
    return (
        list_ports(draft.service, UNDECLARED_PORTS) if is_counting and has_pod_address(draft.service) else frozenset()
    )


def has_explicit_protocol(draft: Draft, port: str) -> bool:
    """Return whether an entry or the registration sets one. Beside declared ports, the others are declared as TCP."""
    protocol = _find_protocol(draft, port)
    return bool(protocol) and not (protocol == "tcp" and draft.settings.section(DECLARED_PROTOCOLS).items())


def list_request_ports(draft: Draft) -> list[int]:
    """Return the ports of a sidecar's service that speak HTTP, or at which its proxy recognizes HTTP."""
    undeclared = list_undeclared(draft)
    return [
        number
        for name, number in _name_ports(draft).items()
        if _find_protocol(draft, name) in L7_PROTOCOLS
        or (number in undeclared and not has_explicit_protocol(draft, name))
    ]


def list_possible_request_ports(draft: Draft) -> list[int]:
    """Return the ports of a Pod's service for which neither its Service nor an entry sets a protocol."""
    if not has_pod_address(draft.service):
        return []
    non_http, ports = list_ports(draft.service, NON_HTTP_PORTS), _name_ports(draft)
    return [
        number for name, number in ports.items() if number not in non_http and not has_explicit_protocol(draft, name)
    ]


def _name_ports(draft: Draft) -> dict[str, int]:
    proxy = draft.service.proxy
    return {"": proxy.local_service_port, **{item.name.lower(): item.port for item in proxy.local_service_ports or ()}}


def _find_protocol(draft: Draft, port: str) -> str:
    return (port and draft.settings.section(PORT_PROTOCOLS).string(port)) or draft.settings.protocol
