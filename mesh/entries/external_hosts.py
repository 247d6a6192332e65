"""Hosts outside the catalog that a terminating-gateway lists for sidecars: their validation, and their ports."""

import ipaddress
import re
from collections.abc import Callable

from model.errors import RpcError
from model.structs.config_entries import ExternalEndpoint, ExternalHost, ExternalPort, ExternalTLS

TLS = "tls"
"""The protocol of a port whose callers use TLS themselves, and name the host by SNI."""
PROTOCOLS = ("http", "http2", "grpc", TLS, "tcp")
NONE, STATIC, DNS, DNS_ROUND_ROBIN = RESOLUTIONS = "none", "static", "dns", "dns-round-robin"
MAX_PORTS = 100
TLS_STRENGTHS = {"none": 0, "insecure": 1, "simple": 2, "mesh": 2}
"""The modes of `ExternalTLS`, by how well they protect a call."""
DEPENDENTS, ALL_NAMESPACES = "dependents", "all"
"""The values of `ExternalTLS.lent_to`."""
UNSUPPORTED_TLS = "unsupported-tls.invalid"
"""The name that a host must have in place of TLS that cannot be held. No authority certifies it, so calls fail."""
_LABEL = "[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?"
_HOST_NAME = re.compile(rf"{_LABEL}(\.{_LABEL})*")
_MAX_PATH_BYTES = 107

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def port_name(number: int) -> str:
    """Return the name by which routes and defaults refer to a port other than the first."""
    return f"port-{number}"


def is_host_name(text: str) -> bool:
    """Return whether a string is a host name in lower case."""
    return len(text) <= 253 and bool(_HOST_NAME.fullmatch(text))


def covers(pattern: str, host: str) -> bool:
    """Return whether a host name or a wildcard (`*`, `*.example.com`) includes another."""
    return pattern == host or (pattern.startswith("*") and host.endswith(pattern[1:]))


def find_tls(external: ExternalHost, port: ExternalPort, subset: str = "") -> ExternalTLS:
    """Return the most specific setting for the calls to a port and a subset; of equal ones, the last."""
    settings = {(item.subset, item.port): item for item in external.tls or ()}
    keys = ((name, number) for name in (subset, "") for number in (port.number, 0))
    return next(
        (settings[key] for key in keys if key in settings), ExternalTLS(mode="mesh" if port.accounts else "none")
    )


def lend_tls(external: ExternalHost, port: ExternalPort, is_home: Callable[[str], bool]) -> ExternalTLS | None:
    """Return the TLS with which another namespace than a host's owner calls the address that it has dialed, if any.

    Its `port` is the one to connect to. The owner does not choose the server name: at an address that many sites share,
    it would choose the receiver.
    """
    secure = next((item for item in external.ports or () if item.number == port.tls_port), port)
    setting = find_tls(external, secure, port.tls_subset)
    if port.protocol == TLS or setting.mode == "none" or not setting.lent_to:
        return None
    if setting.export_to and not any(map(is_home, setting.export_to)):
        return None
    return ExternalTLS(
        lent_to=setting.lent_to,
        mode=setting.mode,
        port=secure.target_port or secure.number,
        spares_services=True,
        subject_alt_names=setting.subject_alt_names
        or secure.subject_alt_names
        or ([setting.sni] if setting.sni else None),
    )


def describe_plain_calls(external: ExternalHost, port: int) -> str:
    """Return what is said about a proxy that cannot apply the TLS that a host lends to all namespaces."""
    reason = f"under allow-any, the TLS of {external.owner} applies only to the Pods that lictor has injected"
    return f"calls to {external.host}:{port} are in plain text: {reason}, and that have no connect-service-port"


def parse_network(text: str) -> Network | None:
    """Parse an address or a CIDR block; None for anything else."""
    try:
        return None if "%" in text else ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None


def endpoint_problem(address: str, resolution: str) -> str:
    """Return why an address cannot be that of an endpoint, or ""."""
    if address.startswith("/"):
        is_valid = address.isprintable() and len(address.encode()) <= _MAX_PATH_BYTES and resolution == STATIC
        return "" if is_valid else f"is a socket, which needs static resolution and at most {_MAX_PATH_BYTES} bytes"
    if "/" not in address and parse_network(address) is not None:
        return ""
    if resolution == STATIC:
        return "must be an IP address, as the resolution is static"
    return "" if is_host_name(address.removesuffix(".")) else "must be an IP address or a host name"


def check_external_host(external: ExternalHost, context: str) -> None:
    """Raise RpcError, whose text begins with `context`, if a host is invalid."""
    if not is_host_name(external.host.removeprefix("*.")):
        raise RpcError(f"{context}.Host must be a host name in lower case, which may begin with *.")
    numbers = [port.number for port in external.ports or ()]
    if not 0 < len(numbers) <= MAX_PORTS or len(set(numbers)) < len(numbers):
        raise RpcError(f"{context}.Ports must have 1 to {MAX_PORTS} different ports")
    for position, port in enumerate(external.ports or ()):
        if problem := _port_problem(external.host, port):
            raise RpcError(f"{context}.Ports[{position}].{problem}")
        if port.tls_port and port.tls_port not in numbers:
            raise RpcError(f"{context}.Ports[{position}].TLSPort must be the Number of one of the ports")
    for position, tls in enumerate(external.tls or ()):
        if tls.sni and not is_host_name(tls.sni):
            raise RpcError(f"{context}.TLS[{position}].SNI must be a host name in lower case")
        if tls.mode not in ("simple", "mesh", "insecure", "none"):
            raise RpcError(f"{context}.TLS[{position}].Mode must be one of simple, mesh, insecure, none")
        if tls.lent_to not in ("", DEPENDENTS, ALL_NAMESPACES):
            raise RpcError(f"{context}.TLS[{position}].LentTo must be {DEPENDENTS} or {ALL_NAMESPACES}")
        if tls.mode == "simple" and external.host.startswith("*") and not (tls.sni or tls.subject_alt_names):
            raise RpcError(f"{context}.TLS[{position}] needs SNI or SubjectAltNames, as the host is a wildcard")


def _port_problem(host: str, port: ExternalPort) -> str:
    if not 0 < port.number <= 65535 or not 0 <= port.target_port <= 65535:
        return "Number and TargetPort must be between 1 and 65535"
    if port.protocol not in PROTOCOLS:
        return f"Protocol must be one of {', '.join(PROTOCOLS)}"
    if port.resolution not in RESOLUTIONS:
        return f"Resolution must be one of {', '.join(RESOLUTIONS)}"
    if any(parse_network(address) is None for address in port.addresses or ()):
        return "Addresses must be IP addresses or CIDR blocks"
    if port.resolution in (DNS, DNS_ROUND_ROBIN) and host.startswith("*") and not port.endpoints:
        return "Endpoints are required, as a wildcard cannot be looked up"
    return next(filter(None, (_endpoint_problem(item, port.resolution) for item in port.endpoints or ())), "")


def _endpoint_problem(endpoint: ExternalEndpoint, resolution: str) -> str:
    if resolution == NONE:
        return "Endpoints have no effect with the resolution none"
    if not 0 <= endpoint.port <= 65535 or not 0 <= endpoint.weight <= 65535:
        return "Endpoints: Port and Weight must be at most 65535"
    problem = endpoint_problem(endpoint.address, resolution)
    return problem and f"Endpoints: {endpoint.address[:100]!r} {problem}"
