"""The snapshot of an ingress gateway, through which callers outside the mesh reach services in it."""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec

from mesh import naming
from mesh.hosts import ANY, covers, without_port
from mesh.requests import VirtualHost
from mesh.snapshot import parts
from mesh.snapshot.dependencies import GatewayServices
from mesh.snapshot.draft import Draft
from mesh.snapshot.gateways import listener_addresses, trust_load_balancers
from mesh.snapshot.parts import RouteTable
from mesh.snapshot.route_filters import with_filters
from mesh.snapshot.traffic import Traffic, UpstreamOptions, alpn_protocols, chain_traffic, header_changes
from model.go.durations import SECOND
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE
from model.structs.catalog import GatewayService
from model.structs.config_entries import (
    GatewayTLSConfig,
    GatewayTLSSDSConfig,
    IngressGatewayConfigEntry,
    IngressListener,
    IngressService,
    IngressServiceConfig,
    PassiveHealthCheck,
)


class _Routed(NamedTuple):
    """A service of a listener: its line in the entry, its link, and where its calls go."""

    service: IngressService
    link: GatewayService
    traffic: Traffic


def compose_ingress(draft: Draft, trust_domain: str) -> None:
    """Fill a draft for an ingress gateway."""
    entry = draft.entry(EntryKind.INGRESS_GATEWAY, draft.service.service)
    links = draft.require(GatewayServices(draft.service.service, draft.datacenter, namespace=draft.namespace)) or ()
    if not isinstance(entry, IngressGatewayConfigEntry):
        return
    for listener in entry.listeners or ():
        behind = [link for link in links if link.port == listener.port]
        _add_listener(draft, trust_domain, entry, listener, behind)
    trust_load_balancers(draft, entry.client_address)


def _add_listener(
    draft: Draft,
    trust_domain: str,
    entry: IngressGatewayConfigEntry,
    listener: IngressListener,
    links: Iterable[GatewayService],
) -> None:
    listed = {(service.name, draft.resolve(service.namespace)): service for service in listener.services or ()}
    routed: list[_Routed] = []
    for link in links:
        name, namespace = link.service.name, link.service.namespace
        keys = (name, namespace), ("*", namespace), ("*", ANY_NAMESPACE)
        service = next((listed[key] for key in keys if key in listed), IngressService(name=name))
        dependency = draft.local_chain(link.service, service.port)
        traffic = chain_traffic(draft, dependency, trust_domain, compose_upstream_options(service, entry.defaults))
        if traffic is not None:
            routed.append(_Routed(service, link, traffic))
    if not routed:
        return
    routed.sort(key=lambda item: _label(item.link))
    tls = _compose_tls(draft, entry.tls, listener, routed)
    if draft.protocol(listener.protocol) == "tcp":
        _, link, traffic = routed[0]
        label, stat_prefix = _label(link), naming.upstream_stats(link.service, draft.datacenter)
        chains = [parts.FilterChain(parts.TcpProxy(traffic.clusters), stat_prefix, tls)]
    else:
        label, chains = listener.protocol, list(_http_chains(draft, entry.tls, listener, routed, tls))
    for address in listener_addresses(draft):
        name = naming.listener_name(label, address, listener.port)
        draft.listeners.append(parts.Listener(name, address, listener.port, "outbound", tuple(chains)))


def _http_chains(
    draft: Draft,
    gateway_tls: GatewayTLSConfig,
    listener: IngressListener,
    routed: Sequence[_Routed],
    common_tls: parts.ServerTls | None,
) -> Iterator[parts.FilterChain]:
    """Yield a chain for each service with a certificate of its own, and one for all other services.

    A service with a certificate is never reached without it. Its chain also leads to those of the other services
    whose callers arrive there, because its server names cover their hosts.
    """
    stat_prefix = naming.ingress_stats(listener.port)
    others = [item for item in routed if _own_certificate(item.service) is None]
    for item in routed:
        if (own_sds := _own_certificate(item.service)) is None:
            continue
        cluster = own_sds.cluster_name or _listener_sds(gateway_tls, listener).cluster_name
        alpn, versions = alpn_protocols(draft.protocol(listener.protocol)), _tls_versions(gateway_tls, listener)
        tls = parts.ServerTls(False, (), own_sds.cert_resource, cluster, alpn, versions)
        names = tuple(dict.fromkeys(map(without_port, _domains(item.link))))
        covered = [other for other in others if _has_covered_host(other.link, names)]
        proxy = _add_table(draft, naming.gateway_routes(listener.port, _label(item.link)), listener, [item, *covered])
        yield parts.FilterChain(proxy, stat_prefix, tls, server_names=() if ANY in names else names)
    if others:
        proxy = _add_table(draft, naming.gateway_routes(listener.port), listener, others)
        yield parts.FilterChain(proxy, stat_prefix, common_tls)


def _own_certificate(service: IngressService) -> GatewayTLSSDSConfig | None:
    sds = service.tls.sds if service.tls is not None else None
    return sds if sds is not None and sds.cert_resource else None


def _has_covered_host(link: GatewayService, server_names: Sequence[str]) -> bool:
    return any(covers(name, without_port(host)) for host in _domains(link) for name in server_names)


def _add_table(draft: Draft, name: str, listener: IngressListener, routed: Sequence[_Routed]) -> parts.HttpProxy:
    """Add a route table for some services, and return the proxy that uses it."""
    listed_domains = {domain for item in routed for domain in _domains(item.link)}
    hosts = []
    for service, link, traffic in routed:
        domains = _domains(link)
        # Callers may name the port, too, unless the entry says where that leads.
        bare_domains = [domain for domain in domains if domain != ANY and domain == without_port(domain)]
        with_port = (f"{domain}:{listener.port}" for domain in bare_domains)
        domains += tuple(domain for domain in with_port if domain not in listed_domains)
        changes = header_changes(service.request_headers), header_changes(service.response_headers)
        hosts.append(VirtualHost(_label(link), domains, traffic.routes, *changes))
    draft.routes[name] = RouteTable(name, tuple(hosts))
    proxy = parts.HttpProxy(name, draft.protocol(listener.protocol))
    return with_filters(proxy, (route for host in hosts for route in host.routes))


def compose_upstream_options(
    service: IngressService | IngressServiceConfig, defaults: IngressServiceConfig | None
) -> UpstreamOptions:
    """Return the limits and the health checks for a service: each field is its own, or else the gateway's."""
    common = defaults or IngressServiceConfig()
    limits = parts.Limits(
        connections=_positive_or_none(service.max_connections or common.max_connections),
        pending_requests=_positive_or_none(service.max_pending_requests or common.max_pending_requests),
        requests=_positive_or_none(service.max_concurrent_requests or common.max_concurrent_requests),
    )
    inherited = _outlier_detection(common.passive_health_check or PassiveHealthCheck())
    own = msgspec.structs.asdict(_outlier_detection(service.passive_health_check or PassiveHealthCheck()))
    overrides = {field: value for field, value in own.items() if value is not None}
    return UpstreamOptions(limits, msgspec.structs.replace(inherited, **overrides))


def _outlier_detection(health: PassiveHealthCheck) -> parts.OutlierDetection:
    return parts.OutlierDetection(
        interval=health.interval / SECOND or None,
        consecutive_failures=health.consecutive_5xx or health.max_failures or None,
        enforcing_percent=health.enforcing_consecutive_5xx,
        consecutive_gateway_failures=health.consecutive_gateway_failure or None,
        enforcing_gateway_percent=health.enforcing_consecutive_gateway_failure,
        max_ejection_percent=health.max_ejection_percent,
        base_ejection_time=(health.base_ejection_time or 0) / SECOND or None,
    )


def _positive_or_none(number: int) -> int | None:
    return number if number > 0 else None


def _label(link: GatewayService) -> str:
    return naming.service_label(link.service.name, link.service.namespace)


def _domains(link: GatewayService) -> tuple[str, ...]:
    """Return the hosts of a service in lower case: its own, or its DNS names behind the gateway."""
    return tuple(dict.fromkeys(host.lower() for host in link.hosts or (naming.ingress_host(link.service),)))


def _listener_sds(gateway_tls: GatewayTLSConfig, listener: IngressListener) -> GatewayTLSSDSConfig:
    """Return the source of a listener's certificate: each field is its own, or else the gateway's."""
    own = (listener.tls or GatewayTLSConfig()).sds or GatewayTLSSDSConfig()
    common = gateway_tls.sds or GatewayTLSSDSConfig()
    return GatewayTLSSDSConfig(
        cluster_name=own.cluster_name or common.cluster_name, cert_resource=own.cert_resource or common.cert_resource
    )


def _tls_versions(gateway_tls: GatewayTLSConfig, listener: IngressListener) -> parts.TlsVersions:
    """Return the bounds of a listener's TLS: each is its own, or else the gateway's."""
    own = listener.tls or GatewayTLSConfig()
    return parts.TlsVersions(
        own.tls_min_version or gateway_tls.tls_min_version,
        own.tls_max_version or gateway_tls.tls_max_version,
        tuple(own.cipher_suites or gateway_tls.cipher_suites or ()),
    )


def _compose_tls(
    draft: Draft, gateway_tls: GatewayTLSConfig, listener: IngressListener, routed: Sequence[_Routed]
) -> parts.ServerTls | None:
    """Return the TLS of a listener; None for plain text."""
    sds, versions = _listener_sds(gateway_tls, listener), _tls_versions(gateway_tls, listener)
    protocols = alpn_protocols(draft.protocol(listener.protocol))
    if sds.cert_resource:
        return parts.ServerTls(False, (), sds.cert_resource, sds.cluster_name, protocols, versions)
    if not gateway_tls.enabled and (listener.tls is None or not listener.tls.enabled):
        return None
    draft.add_gateway_names("ingress", {item.link.service.namespace for item in routed})
    for item in routed:
        draft.dns_names.update(without_port(host) for host in item.link.hosts or () if host != ANY)
    return parts.ServerTls(False, alpn=protocols, versions=versions)
