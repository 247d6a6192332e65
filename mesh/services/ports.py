"""The named ports of a service: their validation and look-up. Pure.

`Port` is always the default one of `Ports`, so clients that support only one port keep working.
"""

import re
from collections.abc import Sequence

import msgspec

from model.structs.catalog import NodeService, ServicePort

MAX_PORTS = 64
"""Maximum number of ports of a service: its proxy has a filter chain for each."""
_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", re.IGNORECASE)


def is_port_name(text: str) -> bool:
    """Return whether a port name is valid: it must be a DNS label."""
    return _LABEL.fullmatch(text) is not None


def port_problem(name: str) -> str:
    """Return what is wrong with the name of a target's port, or ""; an empty one means the default port."""
    return f'Port "{name}" is not the name of a port' if name and not is_port_name(name) else ""


def port_problems(ports: Sequence[ServicePort], field: str = "Ports") -> list[str]:
    """Return what is wrong with a list of ports; `field` is its name."""
    if len(ports) > MAX_PORTS:
        return [f"{field} has {len(ports)} ports, but may have at most {MAX_PORTS}"]
    problems = []
    names: set[str] = set()
    for number, port in enumerate(ports):
        if not is_port_name(port.name):
            problems.append(
                f'{field}[{number}].Name "{port.name}" is not a DNS label: up to 63 letters, digits and inner hyphens'
            )
        elif port.name.lower() in names:
            problems.append(f'{field}[{number}].Name "{port.name}" appears twice')
        names.add(port.name.lower())
        if not 1 <= port.port <= 65535:
            problems.append(f"{field}[{number}].Port {port.port} is not from 1 to 65535")
    defaults = [port.name for port in ports if port.default]
    if ports and len(defaults) != 1:
        reason = f"{len(defaults)} have it: {', '.join(defaults)}" if defaults else "none has it"
        problems.append(f"{field} must have Default set for one port, and {reason}")
    return problems


def service_port_problems(service: NodeService) -> list[str]:
    """Return what is wrong with the ports of a registered service."""
    ports = service.ports or []
    if not ports:
        return []
    if service.kind:
        return [f"Ports is for services themselves, not for a {service.kind}"]
    if service.socket_path:
        return ["Ports cannot be combined with SocketPath"]
    problems = port_problems(ports)
    default = default_port(ports)
    if not problems and service.port not in (0, default):
        problems.append(f"Port {service.port} is not the default port of Ports, {default}: leave it out")
    return problems


def default_port(ports: Sequence[ServicePort]) -> int:
    """Return the number of the default port, 0 without any."""
    return next((port.port for port in ports if port.default), 0)


def with_default_port(service: NodeService) -> NodeService:
    """Return the service in its stored form: with its default port as `Port`, and without empty lists."""
    if service.proxy.local_service_ports == []:
        proxy = msgspec.structs.replace(service.proxy, local_service_ports=None)
        service = msgspec.structs.replace(service, proxy=proxy)
    if not service.ports:
        return msgspec.structs.replace(service, ports=None) if service.ports is not None else service
    return msgspec.structs.replace(service, port=default_port(service.ports))


def find_port_number(ports: Sequence[ServicePort] | None, name: str) -> int:
    """Return the number of a port, 0 when there is none of that name."""
    return next((port.port for port in ports or () if port.name.lower() == name.lower()), 0)
