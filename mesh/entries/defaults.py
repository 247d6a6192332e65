"""Validates service-defaults, proxy-defaults, mesh and exported-services entries in isolation.

Source: error texts as recorded from Consul 1.14 where there are recordings, allowed values from its documentation.
"""

import ipaddress
import re
from typing import Any

import msgspec

from mesh import telemetry_socket
from mesh.chains import UDP
from mesh.entries.intentions import check_namespace
from mesh.entries.tls import check_groups, check_tls
from mesh.entries.traffic import require_name
from mesh.extensions.rules import check_extensions
from mesh.headers import headers_size_problem
from mesh.localities import check_localities
from mesh.policies.selection import PERMISSIVE
from mesh.ranges import check_client_address, count_problem, milliseconds_problem
from mesh.services.ports import MAX_PORTS, is_port_name
from mesh.services.validation import exposed_path_problems
from model.errors import RpcError
from model.go.json import JsonError, parse_json
from model.kinds import EntryKind
from model.namespaces import partition_problem
from model.structs.catalog import AccessLogsConfig, ExposePath
from model.structs.config_entries import (
    DeclaredProtocols,
    DestinationConfig,
    ExportedServicesConfigEntry,
    MeshConfigEntry,
    MeshHTTPConfig,
    MeshTLSConfig,
    PassiveHealthCheck,
    PortConfig,
    ProxyConfigEntry,
    ServiceConfigEntry,
    UpstreamConfig,
    UpstreamConfiguration,
    UpstreamLimits,
)

_HOST = re.compile(
    r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?)*\.?"
)
_BALANCING = ("", "exact_balance")
_PORT_PROTOCOLS = ("tcp", "http", "http2", "grpc", UDP)
ESCAPED_SLASHES_ACTIONS = (
    *("IMPLEMENTATION_SPECIFIC_DEFAULT", "KEEP_UNCHANGED", "REJECT_REQUEST"),
    *("UNESCAPE_AND_REDIRECT", "UNESCAPE_AND_FORWARD"),
)
UNDERSCORES_ACTIONS = ("ALLOW", "REJECT_REQUEST", "DROP_HEADER")


def normalize_service_defaults(entry: ServiceConfigEntry) -> ServiceConfigEntry:
    """Return the stored form of a service-defaults: its protocol in lower case. Raises RpcError."""
    require_name(entry.name)
    if entry.name == "*":
        raise RpcError("service-defaults name must be the name of a service, and not a wildcard")
    if entry.destination is not None and entry.upstream_config is not None:
        raise RpcError("UpstreamConfig and Destination are mutually exclusive for service defaults")
    if entry.balance_inbound_connections not in _BALANCING:
        raise RpcError(f"invalid value for balance_inbound_connections: {entry.balance_inbound_connections}")
    if entry.destination is not None:
        _check_destination(entry.destination)
    _check_tls_mode(entry.mutual_tls_mode)
    check_extensions(entry.envoy_extensions or ())
    _check_proxies(entry)
    for field, value in (
        ("LocalConnectTimeoutMs", entry.local_connect_timeout_ms),
        ("LocalRequestTimeoutMs", entry.local_request_timeout_ms),
    ):
        if value < 0:
            raise RpcError(f"{field} cannot be negative")
        if problem := milliseconds_problem({field: value}):
            raise RpcError(problem)
    if problem := headers_size_problem(entry.max_request_headers_kb):
        raise RpcError(problem)
    ports = [_normalize_port(number, port) for number, port in enumerate(entry.ports or ())]
    if len(ports) > MAX_PORTS:
        raise RpcError(f"Ports has {len(ports)} ports, but may have at most {MAX_PORTS}")
    if len({port.name for port in ports}) < len(ports):
        raise RpcError("Ports names a port more than once")
    upstreams = entry.upstream_config and _normalize_upstreams(entry.upstream_config)
    if upstreams is not None and upstreams.defaults is not None:
        if upstreams.defaults.name:
            raise RpcError("error in upstream defaults: Name must be empty")
        if upstreams.defaults.namespace:
            raise RpcError("error in upstream defaults: Namespace must be empty")
        _check_upstream("error in upstream defaults", upstreams.defaults)
    if upstreams is not None and not all(name and router for name, router in (upstreams.routers or {}).items()):
        raise RpcError("error in upstream routers: the names of an upstream and of its router are required")
    for override in (upstreams.overrides or ()) if upstreams is not None else ():
        if not override.name:
            raise RpcError("error in upstream override for : Name is required")
        if override.name == "*":
            raise RpcError("error in upstream override for *: Wildcard name is not supported")
        _check_upstream(f"error in upstream override for {override.name}", override)
    return msgspec.structs.replace(
        entry,
        kind=EntryKind.SERVICE_DEFAULTS,
        protocol=entry.protocol.lower(),
        ports=ports or None,
        declared=_normalize_declared(entry.declared),
        upstream_config=upstreams,
    )


def _normalize_upstreams(section: UpstreamConfiguration) -> UpstreamConfiguration:
    """Return settings for upstreams with protocols in lower case; a negative timeout counts as none."""

    def normalize(item: UpstreamConfig) -> UpstreamConfig:
        timeout = max(item.connect_timeout_ms, 0)
        return msgspec.structs.replace(item, protocol=item.protocol.lower(), connect_timeout_ms=timeout)

    return msgspec.structs.replace(
        section,
        defaults=section.defaults and normalize(section.defaults),
        overrides=section.overrides and list(map(normalize, section.overrides)),
    )


def _normalize_declared(declared: DeclaredProtocols | None) -> DeclaredProtocols | None:
    if declared is None or declared == DeclaredProtocols():
        return None
    if declared.protocol not in _PORT_PROTOCOLS:
        raise RpcError(f'Declared.Protocol "{declared.protocol}" is not one of {", ".join(_PORT_PROTOCOLS)}')
    if len(declared.ports or ()) > MAX_PORTS:
        raise RpcError(f"Declared.Ports may have at most {MAX_PORTS} ports")
    try:
        ports = [_normalize_port(number, port) for number, port in enumerate(declared.ports or ())]
    except RpcError as error:
        raise error.prefixed("Declared.") from None
    return msgspec.structs.replace(declared, ports=ports or None)


def keep_declared(entry: Any, present: Any | None) -> Any:
    """Return an entry with the declared protocols of the one that it replaces, unless it has that field."""
    if isinstance(entry, ServiceConfigEntry) and entry.declared is None and present is not None and present.declared:
        return msgspec.structs.replace(entry, declared=present.declared)
    return entry


def _normalize_port(number: int, port: PortConfig) -> PortConfig:
    if not is_port_name(port.name):
        raise RpcError(f'Ports[{number}].Name "{port.name}" is not the name of a port')
    protocol = port.protocol.lower()
    if protocol not in _PORT_PROTOCOLS:
        raise RpcError(f'Ports[{number}].Protocol "{port.protocol}" is not one of {", ".join(_PORT_PROTOCOLS)}')
    return PortConfig(name=port.name.lower(), protocol=protocol)


def _check_upstream(context: str, upstream: UpstreamConfig) -> None:
    if upstream.balance_outbound_connections not in _BALANCING:
        raise RpcError(
            f"{context}: invalid value for balance_outbound_connections: {upstream.balance_outbound_connections}"
        )
    if problem := milliseconds_problem({"connect timeout": upstream.connect_timeout_ms}):
        raise RpcError(f"{context}: {problem}")
    if problem := upstream_limits_problem(upstream.limits or UpstreamLimits(), upstream.passive_health_check):
        raise RpcError(f"{context}: {problem}")


def upstream_limits_problem(limits: UpstreamLimits, health: PassiveHealthCheck | None) -> str:
    """Return what is wrong with the limits of an upstream, or ""."""
    counts = {
        "max connections": limits.max_connections,
        "max pending requests": limits.max_pending_requests,
        "max concurrent requests": limits.max_concurrent_requests,
    }
    times: dict[str, int | None] = {}
    shares: dict[str, int | None] = {}
    if health is not None:
        counts["passive health check max_failures"] = health.max_failures
        counts["passive health check consecutive_5xx"] = health.consecutive_5xx
        counts["passive health check consecutive_gateway_failure"] = health.consecutive_gateway_failure
        times["passive health check interval"] = health.interval
        times["passive health check base_ejection_time"] = health.base_ejection_time
        shares["passive health check max_ejection_percent"] = health.max_ejection_percent
        shares["passive health check enforcing_consecutive_5xx"] = health.enforcing_consecutive_5xx
        share = health.enforcing_consecutive_gateway_failure
        shares["passive health check enforcing_consecutive_gateway_failure"] = share
    if negative := next((name for name, value in (counts | times | shares).items() if (value or 0) < 0), ""):
        return f"{negative} cannot be negative"
    too_high = next((name for name, value in shares.items() if (value or 0) > 100), "")
    return f"{too_high} cannot be above 100" if too_high else count_problem(counts)


def _check_proxies(entry: ServiceConfigEntry | ProxyConfigEntry) -> None:
    """Reject listeners that proxies cannot open, since that would invalidate their whole configuration."""
    port = entry.transparent_proxy.outbound_listener_port
    if not 0 <= port <= 65535:
        raise RpcError(f"TransparentProxy.OutboundListenerPort {port} is not from 1 to 65535")
    for path in entry.expose.paths or ():  # Unlike a service registration, an entry may repeat a port.
        for problem in exposed_path_problems([msgspec.structs.replace(path, protocol=_exposed_protocol(path))]):
            raise RpcError(problem)


def _exposed_protocol(path: ExposePath) -> str:
    protocol = path.protocol.lower()
    return "http2" if protocol == "grpc" else protocol


def normalize_mesh(entry: MeshConfigEntry) -> MeshConfigEntry:
    """Return the stored form of the mesh entry. Raises RpcError."""
    tls = entry.tls or MeshTLSConfig()
    for direction, bounds in (("incoming", tls.incoming), ("outgoing", tls.outgoing)):
        try:
            if bounds is not None:
                check_tls(bounds.tls_min_version, bounds.tls_max_version, bounds.cipher_suites or ())
                check_groups(bounds.tls_min_version, bounds.tls_max_version, bounds.ecdh_curves or ())
        except RpcError as error:
            raise error.prefixed(f"error in {direction} TLS configuration: ") from None
    check_client_address(entry.client_address)
    _check_normalization(entry.http or MeshHTTPConfig())
    return entry


def _check_normalization(http: MeshHTTPConfig) -> None:
    config = http.incoming.request_normalization if http.incoming is not None else None
    if config is None:
        return
    for field, action, actions in (
        ("PathWithEscapedSlashesAction", config.path_with_escaped_slashes_action, ESCAPED_SLASHES_ACTIONS),
        ("HeadersWithUnderscoresAction", config.headers_with_underscores_action, UNDERSCORES_ACTIONS),
    ):
        if action not in ("", *actions):
            raise RpcError(f'HTTP.Incoming.RequestNormalization.{field} "{action}" is not one of {", ".join(actions)}')


def _check_destination(destination: DestinationConfig) -> None:
    addresses = destination.addresses or []
    if not addresses:
        raise RpcError("Destination.Addresses cannot be empty")
    if len(set(addresses)) < len(addresses):
        raise RpcError("Destination.Addresses contains an address more than once")
    for address in addresses:
        if not _is_address(address):
            raise RpcError(f"Could not validate address {address}")
    if not 1 <= destination.port <= 65535:
        raise RpcError(f"Invalid Port number {destination.port}")


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return len(text) <= 253 and bool(_HOST.fullmatch(text))
    return True


def normalize_proxy_defaults(entry: ProxyConfigEntry) -> ProxyConfigEntry:
    """Return the stored form of the proxy-defaults, whose fixed name may be omitted. Raises RpcError."""
    check_proxy_defaults_name(entry.name)
    _check_access_logs(entry.access_logs)
    _check_tls_mode(entry.mutual_tls_mode)
    check_extensions(entry.envoy_extensions or ())
    _check_proxies(entry)
    old = telemetry_socket.OLD_SETTING
    if problem := telemetry_socket.directory_problem(str((entry.config or {}).get(old, "")), old):
        raise RpcError(f"Config: {problem}")
    check_localities(entry.prioritize_by_locality, entry.failover_policy)
    return msgspec.structs.replace(entry, kind=EntryKind.PROXY_DEFAULTS, name="global")


def _check_tls_mode(mode: str) -> None:
    if mode not in ("", "strict", PERMISSIVE):
        raise RpcError(f'Invalid MutualTLSMode "{mode}". Must be one of "", "strict", or "permissive".')


def _check_access_logs(logs: AccessLogsConfig) -> None:
    if logs.type not in ("", "stdout", "stderr", "file"):
        raise RpcError(f"invalid access log type: {logs.type}")
    if logs.type == "file" and not logs.path:
        raise RpcError("path must be specified when using file type access logs")
    if logs.type != "file" and logs.path:
        raise RpcError("path is only valid for file type access logs")
    if logs.json_format and logs.text_format:
        raise RpcError("cannot specify both access log JSONFormat and TextFormat")
    if logs.json_format:
        try:
            parse_json(logs.json_format.encode(), allow_trailing=False)
        except JsonError as error:
            reason = str(error).replace("unexpected EOF", "unexpected end of JSON input")
            raise RpcError(f"invalid access log json for JSON format: {reason}") from None


def check_proxy_defaults_name(name: str) -> None:
    """Raise RpcError unless the name is valid for the proxy-defaults."""
    if name not in ("", "global"):
        raise RpcError(f'invalid name ("{name}"), only "global" is supported')


def normalize_exported_services(
    entry: ExportedServicesConfigEntry, has_namespaces: bool
) -> ExportedServicesConfigEntry:
    """Return the stored form of an exported-services. Raises RpcError."""
    if entry.name not in ("", "default"):
        raise RpcError(f'invalid name ("{entry.name}"), only "default" is supported')
    for number, service in enumerate(entry.services or ()):
        service_field = f"Services[{number}]"
        if not service.name:
            raise RpcError(f"{service_field}: service name cannot be empty")
        if has_namespaces:
            check_namespace(f"{service_field}.Name", service.name, f"{service_field}.Namespace", service.namespace)
        if not service.consumers:
            raise RpcError(f"{service_field}: must have at least one consumer")
        for position, consumer in enumerate(service.consumers):
            consumer_field = f"{service_field}.Consumers[{position}]"
            if sum(map(bool, (consumer.partition, consumer.peer, consumer.sameness_group))) > 1:
                raise RpcError(f"{consumer_field}: must define at most one of Peer, Partition, or SamenessGroup")
            if "*" in (consumer.partition, consumer.peer):
                raise RpcError(f"{consumer_field}: exporting to all peers or partitions (wildcard) is not supported")
            if has_namespaces and (problem := partition_problem(consumer.partition)):
                raise RpcError(f"{consumer_field}.Partition: {problem}")
    return msgspec.structs.replace(entry, name="default")
