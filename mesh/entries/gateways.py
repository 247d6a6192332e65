"""Validates ingress-gateway and terminating-gateway entries, and normalizes them to their stored form.

Source: error texts as recorded from Consul 1.16.
"""

import msgspec

from mesh.entries.defaults import upstream_limits_problem
from mesh.entries.external_hosts import check_external_host
from mesh.entries.tls import check_tls
from mesh.entries.traffic import header_changes_problem
from mesh.ranges import check_client_address, count_problem
from mesh.services.ports import is_port_name
from model.errors import RpcError
from model.go.text import go_quote
from model.kinds import EntryKind
from model.namespaces import resolve
from model.structs.config_entries import (
    GatewayTLSConfig,
    GatewayTLSSDSConfig,
    IngressGatewayConfigEntry,
    IngressListener,
    IngressService,
    IngressServiceConfig,
    TerminatingGatewayConfigEntry,
    UpstreamLimits,
)

_L7 = ("http", "http2", "grpc")


def normalize_ingress(entry: IngressGatewayConfigEntry) -> IngressGatewayConfigEntry:
    """Return the stored form of an ingress-gateway: listeners without a protocol speak tcp. Raises RpcError."""
    if not entry.name:
        raise RpcError("failed inserting config entry: object missing primary index")
    listeners = [
        msgspec.structs.replace(item, protocol=item.protocol.lower() or "tcp") for item in entry.listeners or ()
    ]
    check_client_address(entry.client_address)
    _check_tls(entry.tls)
    ports = set()
    check_limits("Defaults", entry.defaults or IngressServiceConfig())
    for listener in listeners:
        if not 1 <= listener.port <= 65535:
            raise RpcError(f"listener port {listener.port} not in the range 1-65535")
        if listener.port in ports:
            raise RpcError(f"port {listener.port} declared on two listeners")
        ports.add(listener.port)
        _check_listener(entry, listener)
    return msgspec.structs.replace(entry, kind=EntryKind.INGRESS_GATEWAY, listeners=listeners or None)


def _check_tls(tls: GatewayTLSConfig) -> None:
    check_tls(tls.tls_min_version, tls.tls_max_version, tls.cipher_suites or ())


def _check_listener(entry: IngressGatewayConfigEntry, listener: IngressListener) -> None:
    context = f"(listener on port {listener.port})"
    if listener.protocol not in ("tcp", *_L7):
        raise RpcError(
            f"protocol must be 'tcp', 'http', 'http2', or 'grpc'. '{listener.protocol}' is an unsupported protocol"
        )
    if listener.tls is not None:
        _check_tls(listener.tls)
    if not listener.services:
        raise RpcError(f"No service declared for listener with port {listener.port}")
    if len(listener.services) > 1 and listener.protocol not in _L7:
        raise RpcError(
            "Multiple services per listener are only supported for L7 protocols, 'http', 'grpc' and 'http2' " + context
        )
    clusters = _check_sds(entry, listener, context)
    names, hosts = set(), set()
    for service in listener.services:
        _check_service(listener, service, context)
        _check_settings(listener, service, clusters)
        if (key := (service.name, resolve(service.namespace, entry.namespace))) in names:
            raise RpcError(f"Service {service.name} cannot be added multiple times {context}")
        names.add(key)
        for host in service.hosts or ():
            if host in hosts:
                raise RpcError(f"Hosts must be unique within a specific listener {context}")
            hosts.add(host)
            _check_host(host, entry.tls.enabled)


def _check_service(listener: IngressListener, service: IngressService, context: str) -> None:
    if service.name == "*" and listener.protocol == "tcp":
        raise RpcError(f"Wildcard service name is only valid for protocol = 'http' {context}")
    if service.hosts and listener.protocol == "tcp":
        raise RpcError(f"Associating hosts to a service is not supported for the tcp protocol {context}")
    if not service.name:
        raise RpcError(f"Service name cannot be blank {context}")
    if service.port and (service.name == "*" or not is_port_name(service.port)):
        wrong = "cannot be set for a wildcard service" if service.name == "*" else "is not the name of a port"
        raise RpcError(f'Services, Port "{service.port}" {wrong} {context}')
    if service.hosts and service.name == "*":
        raise RpcError(f"Associating hosts to a wildcard service is not supported {context}")


def _check_sds(entry: IngressGatewayConfigEntry, listener: IngressListener, context: str) -> bool:
    """Check that certificates from SDS have a name and a cluster; returns whether services inherit a cluster."""
    gateway_sds, listener_sds = entry.tls.sds or GatewayTLSSDSConfig(), GatewayTLSSDSConfig()
    if listener.tls is not None and listener.tls.sds is not None:
        listener_sds = listener.tls.sds
    if gateway_sds.cert_resource and not gateway_sds.cluster_name:
        raise RpcError("TLS.SDS.ClusterName is required if CertResource is set")
    if listener_sds.cert_resource and not (listener_sds.cluster_name or gateway_sds.cluster_name):
        raise RpcError(f"TLS.SDS.ClusterName is required if CertResource is set {context}")
    for whose, sds in (("listener", listener_sds), ("gateway", gateway_sds)):
        if sds.cluster_name and not (listener_sds.cert_resource or gateway_sds.cert_resource):
            raise RpcError(f"TLS.SDS.CertResource is required if ClusterName is set for {whose} {context}")
    return bool(listener_sds.cluster_name or gateway_sds.cluster_name)


def _check_settings(listener: IngressListener, service: IngressService, has_cluster: bool) -> None:
    context = f'(service "{service.name}" on listener on port {listener.port})'
    if listener.protocol == "tcp":
        for direction, changes in (("request", service.request_headers), ("response", service.response_headers)):
            if changes is not None and (changes.add or changes.set or changes.remove):
                raise RpcError(f"{direction} headers only valid for http, http2 and grpc protocols {context}")
    if problem := header_changes_problem(service):
        raise RpcError(f"{problem} {context}")
    check_limits(f'service "{service.name}"', service)
    sds = service.tls.sds if service.tls is not None else None
    if sds is None:
        return
    if sds.cert_resource and not service.hosts:
        raise RpcError(f"A service specifying TLS.SDS.CertResource must have at least one item in Hosts {context}")
    if sds.cert_resource and not (sds.cluster_name or has_cluster):
        raise RpcError(f"TLS.SDS.ClusterName is required if CertResource is set {context}")


def check_limits(context: str, bounds: IngressService | IngressServiceConfig) -> None:
    """Raise RpcError for limits or health checks that proxies would reject."""
    # A negative limit means no limit here, unlike in service-defaults.
    limits = {
        "MaxConnections": bounds.max_connections,
        "MaxPendingRequests": bounds.max_pending_requests,
        "MaxConcurrentRequests": bounds.max_concurrent_requests,
    }
    problem = upstream_limits_problem(UpstreamLimits(), bounds.passive_health_check)
    if problem := problem or count_problem({name: max(0, value) for name, value in limits.items()}):
        raise RpcError(f"{context}: {problem}")


def _check_host(host: str, with_tls: bool) -> None:
    if host == "*":
        if with_tls:
            raise RpcError(
                "Host '*' is not allowed when TLS is enabled, all hosts must be valid DNS records to add as a DNSSAN"
            )
        return
    if not host or not host.isprintable():
        raise RpcError(f"Host {go_quote(host)} must be a valid DNS hostname")
    if "*" in host.removeprefix("*."):
        raise RpcError(f'Host "{host}" is not valid, a wildcard specifier is only allowed as the leftmost label')


def normalize_terminating(entry: TerminatingGatewayConfigEntry) -> TerminatingGatewayConfigEntry:
    """Return the stored form of a terminating-gateway. Raises RpcError."""
    if not entry.name:
        raise RpcError("serviceName is required")
    seen = set()
    for service in entry.services or ():
        if not service.name:
            raise RpcError("Service name cannot be blank.")
        if (key := (service.name, resolve(service.namespace, entry.namespace))) in seen:
            raise RpcError(f'Service "{service.name}" was specified more than once within a namespace')
        seen.add(key)
        if service.external is not None:
            if service.name == "*":
                raise RpcError('Service "*" cannot be External')
            check_external_host(service.external, f'Service "{service.name}": External')
        if (service.cert_file or service.key_file) and not (service.ca_file and service.cert_file and service.key_file):
            raise RpcError(
                f'Service "{service.name}" must have a CertFile, CAFile, and KeyFile specified for TLS origination'
            )
    return msgspec.structs.replace(entry, kind=EntryKind.TERMINATING_GATEWAY)
