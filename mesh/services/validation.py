"""Validates registered services by their kind: proxies, gateways and services that speak the mesh's TLS. Pure.

The agent checks its own services, the catalog those that others register.
"""

import re

from mesh.services.ports import is_port_name, port_problems, service_port_problems
from model.kinds import CONNECT_PROXY, GATEWAY_KINDS, ServiceKind
from model.namespaces import partition_problem
from model.structs.catalog import ExposePath, NodeService, Upstream

_SOCKET_MODE = re.compile(r"(0o)?0*[0-7]{1,3}|0x0*1?[0-9a-f]{1,2}|", re.ASCII | re.IGNORECASE)
_UPSTREAM_TYPES = ("", "service", "prepared_query")
HTTP_PROBE, HTTPS_PROBE = "probe", "probe-https"
"""The protocols of exposed paths that the proxy requests as Kubernetes' kubelet does."""
_EXPOSED_PROTOCOLS = ("", "http", "http2", HTTP_PROBE, HTTPS_PROBE)


def service_problems(service: NodeService, has_namespaces: bool = False) -> list[str]:
    """Return what is wrong with a service, using Consul's messages. Without namespaces, partitions are ignored."""
    problems = service_port_problems(service)
    if service.kind == CONNECT_PROXY:
        return problems + _proxy_problems(service) + (partition_problems(service) if has_namespaces else [])
    if service.kind in GATEWAY_KINDS:
        return problems + _gateway_problems(service)
    if service.connect.native and service.port == 0 and not service.ports and not service.socket_path:
        problems.append("Port or SocketPath must be set for a Connect native service.")
    return problems


def partition_problems(service: NodeService) -> list[str]:
    """Return a problem for each upstream in another admin partition than `default`."""
    return [
        f"Proxy.Upstreams[{number}].DestinationPartition: {problem}"
        for number, upstream in enumerate(service.proxy.upstreams or ())
        if (problem := partition_problem(upstream.destination_partition))
    ]


def _proxy_problems(service: NodeService) -> list[str]:
    problems = []
    if not service.proxy.destination_service_name.strip():
        problems.append("Proxy.DestinationServiceName must be non-empty for Connect proxy services")
    elif service.proxy.destination_service_name == "*":
        problems.append("Proxy.DestinationServiceName must not be a wildcard for Connect proxy services")
    if service.port == 0 and not service.socket_path:
        problems.append("Port or SocketPath must be set for a connect-proxy")
    if service.connect.native:
        problems.append("A Proxy cannot also be Connect Native, only typical services")
    outbound = service.proxy.transparent_proxy.outbound_listener_port
    for field, port in (
        ("LocalServicePort", service.proxy.local_service_port),
        ("TransparentProxy.OutboundListenerPort", outbound),
    ):
        if not 0 <= port <= 65535:
            problems.append(f"Proxy.{field} {port} is not from 0 to 65535")
    problems.extend(port_problems(service.proxy.local_service_ports or (), "Proxy.LocalServicePorts"))
    problems.extend(_upstreams_problems(service.proxy.upstreams or []))
    problems.extend(exposed_path_problems(service.proxy.expose.paths or []))
    return problems


def _upstreams_problems(upstreams: list[Upstream]) -> list[str]:
    problems: list[str] = []
    targets: set[tuple[str, ...]] = set()
    listeners: set[str] = set()
    for upstream in upstreams:
        problem = _upstream_problem(upstream)
        if problem:
            problems.append(problem)
            continue
        target = (
            upstream.destination_type or "service",
            upstream.destination_name,
            *(upstream.destination_partition, upstream.destination_namespace, upstream.destination_peer),
            upstream.datacenter,
            *((upstream.destination_port.lower(),) if upstream.destination_port else ()),
        )
        if target in targets:
            fields = ("type", "name", "partition", "namespace", "peer", "datacenter", "port")
            description = ", ".join(f'{field}="{value}"' for field, value in zip(fields, target, strict=False))
            problems.append(f"upstreams cannot contain duplicates of [{description}]")
            continue
        targets.add(target)
        if not upstream.local_bind_port and not upstream.local_bind_socket_path:
            continue
        address = f"{upstream.local_bind_address or '127.0.0.1'}:{upstream.local_bind_port}"
        listener = upstream.local_bind_socket_path or address
        if listener in listeners and not upstream.centrally_configured:
            problems.append(
                "upstreams cannot contain duplicates by local bind address and port or unix path; "
                f'"{listener}" is specified twice'
            )
        listeners.add(listener)
    return problems


def to_octal_mode(mode: str) -> str:
    """Return a valid mode of a socket in octal digits."""
    return f"{int(mode, 16):o}" if mode.lower().startswith("0x") and _SOCKET_MODE.fullmatch(mode) else mode


def _upstream_problem(upstream: Upstream) -> str:
    """Return what is wrong with an upstream in isolation; "" when it is valid."""
    if upstream.destination_type not in _UPSTREAM_TYPES:
        return f'unknown upstream destination type: "{upstream.destination_type}"'
    if not upstream.destination_name:
        return "upstream destination name cannot be empty"
    if upstream.destination_name == "*" and not upstream.centrally_configured:
        return "upstream destination name cannot be a wildcard"
    if upstream.destination_peer and upstream.datacenter:
        return "upstream cannot specify both destination peer and datacenter"
    if upstream.destination_port:
        if not is_port_name(upstream.destination_port):
            return f'upstream destination port "{upstream.destination_port}" is not the name of a port'
        if upstream.destination_type == "prepared_query":
            return "upstream destination port is for services, not for prepared queries"
    if not 0 <= upstream.local_bind_port <= 65535:
        return f"upstream local bind port {upstream.local_bind_port} is not from 0 to 65535"
    if not _SOCKET_MODE.fullmatch(upstream.local_bind_socket_mode):
        return f'upstream local bind socket mode "{upstream.local_bind_socket_mode}" is not an octal mode such as 0600'
    if upstream.local_bind_port and upstream.local_bind_socket_path and not upstream.centrally_configured:
        return "only one of upstream local bind port or local socket path can be defined and nonzero"
    if not (upstream.local_bind_port or upstream.local_bind_socket_path or upstream.centrally_configured):
        return "upstream local bind port or local socket path must be defined and nonzero"
    return ""


def exposed_path_problems(paths: list[ExposePath]) -> list[str]:
    """Return what is wrong with the exposed paths of a proxy."""
    problems = []
    used: set[int] = set()
    for path in paths:
        if not path.path:
            problems.append("expose.paths: empty path exposed")
        if path.listener_port in used:
            problems.append(f"expose.paths: duplicate listener ports exposed: {path.listener_port}")
        used.add(path.listener_port)
        if not 0 < path.listener_port <= 65535:
            problems.append(f"expose.paths: invalid listener port: {path.listener_port}")
        if not 0 <= path.local_path_port <= 65535:
            problems.append(f"expose.paths: invalid local path port: {path.local_path_port}")
        if path.protocol.lower() not in _EXPOSED_PROTOCOLS:
            problems.append(f"protocol '{path.protocol}' not supported for path: {path.path}, must be in: [http2 http]")
    return problems


def _gateway_problems(service: NodeService) -> list[str]:
    problems = []
    if service.port == 0 and service.kind not in (ServiceKind.INGRESS_GATEWAY, ServiceKind.API_GATEWAY):
        problems.append(f"Port must be non-zero for a {service.kind}")
    proxy = service.proxy
    for field, value in (
        ("DestinationServiceName", proxy.destination_service_name),
        ("DestinationServiceID", proxy.destination_service_id),
        ("LocalServiceAddress", proxy.local_service_address),
        ("LocalServicePort", proxy.local_service_port),
        ("LocalServicePorts", proxy.local_service_ports),
        ("Upstreams", proxy.upstreams),
    ):
        if value:
            problems.append(f"The Proxy.{field} configuration is invalid for a {service.kind}")
    return problems
