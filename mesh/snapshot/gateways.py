"""The snapshots of mesh gateways, which lead to other datacenters, and terminating ones, which lead out of the mesh."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from mesh import naming
from mesh.exports import uses_mesh_gateways
from mesh.lookup import WithoutNamespaces
from mesh.naming import LOCAL_GATEWAY_STATS, UNLINKED_STATS
from mesh.peer_targets import find_peer_target
from mesh.requests import RequestMatch, Route, VirtualHost, WeightedCluster
from mesh.services.central_defaults import PORT_PROTOCOLS
from mesh.snapshot.authorization import compose_authorization, policies_for_port
from mesh.snapshot.calls.limits import inbound_idle_timeout, max_headers_kb
from mesh.snapshot.dependencies import (
    Datacenters,
    Defaults,
    Endpoints,
    Entry,
    GatewayServices,
    Identity,
    ImportedServices,
    PeerRoots,
    PeersServers,
    Servers,
    ServersByName,
    Services,
)
from mesh.snapshot.draft import Draft
from mesh.snapshot.endpoints import exposes_servers, is_address
from mesh.snapshot.gateway_clusters import OUTLIERS, list_entries, local_cluster, subset_endpoints
from mesh.snapshot.gateway_exports import Relays, compose_exports, has_full_exports
from mesh.snapshot.mesh_gateways import Gateways, find_federated_gateways
from mesh.snapshot.parts import (
    ClientTls,
    Cluster,
    Endpoint,
    FilterChain,
    HttpProxy,
    KeyPair,
    Listener,
    RouteTable,
    ServerTls,
    TcpProxy,
    port_protocol,
)
from mesh.snapshot.settings import ACCEPT_PROXY_PROTOCOL, Settings
from mesh.snapshot.traffic import alpn_protocols, hash_policies, subset_balancing, timeout_seconds
from model.go.durations import SECOND
from model.go.ip import is_unspecified
from model.kinds import EntryKind, ServiceKind
from model.namespaces import Stored
from model.structs.catalog import VIRTUAL_TAG, GatewayService, ServiceRef
from model.structs.config_entries import ClientAddressConfig, DestinationConfig
from model.structs.routing import ServiceResolverConfigEntry, ServiceResolverSubset

_DEFAULT_REQUEST_TIMEOUT = 15.0


def bind_addresses(draft: Draft) -> Iterator[tuple[str, str, int]]:
    """Yield the name, address and port of each bind: the registered one, and those of the settings."""
    return ((name, address, port) for name, address, port in _bindings(draft, draft.bind_address) if address and port)


def listener_addresses(draft: Draft) -> list[str]:
    """Return the addresses of a gateway whose configuration entry says at which ports it listens."""
    default = draft.settings.string("bind_address") or draft.bind_address
    if is_unspecified(default) and not is_unspecified(draft.bind_address):
        default = draft.bind_address  # What `proxy-defaults` means for sidecars must not open a gateway more widely.
    return list(dict.fromkeys(address for _, address, _ in _bindings(draft, default) if address))


def _bindings(draft: Draft, default: str) -> Iterator[tuple[str, str, int]]:
    settings, service = draft.settings, draft.service
    found: dict[tuple[str, int], str] = {}
    if not settings.flag("envoy_gateway_no_default_bind") and not settings.flag("envoy_mesh_gateway_no_default_bind"):
        found[default, service.port] = "default"
    tagged = "envoy_gateway_bind_tagged_addresses", "envoy_mesh_gateway_bind_tagged_addresses"
    if any(settings.flag(name) for name in tagged):
        for name, one in sorted((service.tagged_addresses or {}).items()):
            if not name.startswith(VIRTUAL_TAG):
                found.setdefault((one.address, one.port), name)
    for key in ("envoy_gateway_bind_addresses", "envoy_mesh_gateway_bind_addresses"):
        for name, given in settings.named_sections(key):
            found.setdefault((given.string("address"), given.port("port")), name)
    for (address, port), name in found.items():
        yield name, address, port


def trust_load_balancers(draft: Draft, config: ClientAddressConfig | None) -> None:
    """Make the listeners so far, which clients outside the mesh call, learn their addresses as an entry says.

    Without a setting an ingress gateway passes X-Forwarded-For on as Consul's does, unless a policy may depend on it.
    """
    config = config or draft.mesh.client_address
    is_ingress = draft.service.kind == ServiceKind.INGRESS_GATEWAY
    if config is None and is_ingress and not any(policy.authorization for policy in draft.policies):
        return
    config = config or ClientAddressConfig()
    settings = {"proxy_protocol": "required" if config.proxy_protocol else "", "trusted_hops": config.trusted_hops}
    draft.listeners[:] = [msgspec.structs.replace(listener, **settings) for listener in draft.listeners]


def _add_listeners(draft: Draft, listener: Listener) -> None:
    """Add a listener at each bind of a gateway that proxies call: some through a load balancer, and others directly."""
    if draft.settings.flag(ACCEPT_PROXY_PROTOCOL):
        listener = msgspec.structs.replace(listener, proxy_protocol="optional")
    for name, address, port in bind_addresses(draft):
        name = naming.listener_name(name, address, port)
        draft.listeners.append(msgspec.structs.replace(listener, name=name, address=address, port=port))


def _keepalive(settings: Settings) -> tuple[int, int, int] | None:
    """Return the TCP keep-alive for connections to remote datacenters; None for the system's."""
    if not settings.flag("envoy_gateway_remote_tcp_enable_keepalive"):
        return None
    probes, idle, interval = (
        settings.count(f"envoy_gateway_remote_tcp_keepalive_{name}") or 0 for name in ("probes", "time", "interval")
    )
    return probes, idle, interval


def compose_mesh_gateway(draft: Draft, trust_domain: str) -> None:
    """Fill a draft for a mesh gateway, which routes connections by their server name and relays the bytes."""
    datacenter_name = draft.datacenter
    timeout = draft.settings.milliseconds("connect_timeout_ms") or 5.0
    if draft.namespace:
        draft.add_problem("no proxy uses this gateway: mesh gateways must be in the namespace default")
    chains = _add_servers(draft, timeout) if exposes_servers(draft.service) else []
    for datacenter, gateways in _remote_gateways(draft):
        cluster = naming.datacenter_sni(datacenter, trust_domain)
        draft.add_cluster(_remote_cluster(draft, cluster, timeout), gateways)
        chains.append(_datacenter_chain(datacenter, cluster))
    exported = _add_local_clusters(draft, trust_domain, timeout)
    chains += exported.chains
    _add_peer_clusters(draft, timeout)
    if uses_mesh_gateways(draft.mesh):
        ours = naming.peering_server_name(datacenter_name, trust_domain), draft.require(Servers(datacenter_name))
        for name, addresses in (ours, *(draft.require(PeersServers(datacenter_name)) or ())):
            draft.add_cluster(_remote_cluster(draft, name, timeout), addresses)
    chains.append(FilterChain(TcpProxy(by_server_name=True), LOCAL_GATEWAY_STATS, relayed_names=exported.draining))
    _add_listeners(draft, Listener("", "", 0, "", tuple(chains)))


def _add_local_clusters(draft: Draft, trust_domain: str, timeout: float) -> Relays:
    """Add clusters for local services, under each name that callers request."""
    datacenter, namespaces = draft.datacenter, draft.every_namespace
    resolvers = list_entries(draft, EntryKind.SERVICE_RESOLVER)
    services = draft.require(Services(datacenter, namespace=namespaces)) or ()
    for reference in services:
        resolver = (resolvers or {}).get(reference)
        for subset, definition in _subsets(resolver):
            endpoints = subset_endpoints(draft, reference, definition)
            if endpoints == () and not subset:
                continue  # It has no instance in the mesh.
            name = naming.service_sni(reference, datacenter, trust_domain, subset)
            draft.add_cluster(local_cluster(name, reference, resolver, timeout), endpoints)
    if resolvers is None:  # Without them, a peer's calls might reach the wrong instances.
        return Relays()
    return compose_exports(draft, services, resolvers, trust_domain, timeout)


def _remote_cluster(draft: Draft, name: str, timeout: float, service: ServiceRef = ServiceRef("")) -> Cluster:
    """Return a cluster of gateways or servers; `service` is that of a peer, if it leads to one."""
    return Cluster(
        name,
        service.name,
        connect_timeout=timeout,
        outliers=OUTLIERS,
        keepalive=_keepalive(draft.settings),
        namespace=service.namespace,
    )


def _remote_gateways(draft: Draft) -> Iterator[tuple[str, tuple[Endpoint, ...] | None]]:
    """Yield the other datacenters and their mesh gateways."""
    local_datacenter = draft.datacenter
    if exposes_servers(draft.service):  # Remote servers are unreachable until this gateway routes there.
        for remote in find_federated_gateways(draft):
            yield remote.datacenter, remote.all
        return
    for datacenter in draft.require(Datacenters()) or ():
        if datacenter != local_datacenter:
            yield datacenter, draft.instances(Gateways(datacenter, wan=True)).endpoints


def _datacenter_chain(datacenter: str, cluster: str) -> FilterChain:
    """Return the chain for all server names below that of a datacenter's cluster."""
    to_cluster = TcpProxy((WeightedCluster(cluster),))
    return FilterChain(to_cluster, naming.remote_gateway_stats(datacenter), server_names=(f"*.{cluster}",))


def _add_servers(draft: Draft, timeout: float) -> list[FilterChain]:
    """Add clusters for the servers of all datacenters, and return the chains to the remote ones.

    Each local server has a cluster with its name, and one more cluster is for callers that accept any server. In other
    datacenters, the gateways there choose the server.
    """
    local_datacenter, domain = draft.datacenter, draft.registration.domains[0]
    servers = draft.require(ServersByName(local_datacenter)) or ()
    shared_name = naming.servers_name(local_datacenter, domain)
    for node, endpoint in servers:
        name = naming.server_node_name(node.lower(), local_datacenter, domain)
        draft.add_cluster(Cluster(name, connect_timeout=timeout), (endpoint,))
    draft.add_cluster(Cluster(shared_name, connect_timeout=timeout), tuple(endpoint for _, endpoint in servers))
    chains = []
    for remote in find_federated_gateways(draft):
        name = naming.servers_name(remote.datacenter, domain)
        draft.add_cluster(_remote_cluster(draft, name, timeout), remote.to_servers)
        chains.append(_datacenter_chain(remote.datacenter, name))
    return chains


def _add_peer_clusters(draft: Draft, timeout: float) -> None:
    """Add clusters for calls to services of peers that leave through this gateway (`MeshGateway.Mode` "local").

    A peer defines the server name of a service at its gateways, which must end in its own trust domain.
    """
    datacenter = draft.datacenter
    domains = {bundle.peer: bundle.trust_domain for bundle in draft.require(PeerRoots(datacenter)) or ()}
    for service, peer in draft.require(ImportedServices(datacenter)) or ():
        dependency = Endpoints(service.name, datacenter, wan=True, peer=peer, namespace=service.namespace)
        instances = draft.instances(dependency)
        for name in instances.server_names:
            if peer in domains and naming.is_peered_sni(name, domains[peer]):
                draft.add_cluster(_remote_cluster(draft, name, timeout, service), instances.endpoints)


def _subsets(resolver: ServiceResolverConfigEntry | None) -> Iterable[tuple[str, ServiceResolverSubset]]:
    """Return a service's subsets by name. "" is the default, for callers that know no resolver, such as native ones."""
    if resolver is None:
        return [("", ServiceResolverSubset())]
    subsets = resolver.subsets or {}
    return [("", subsets.get(resolver.default_subset) or ServiceResolverSubset()), *sorted(subsets.items())]


def compose_terminating_gateway(draft: Draft, trust_domain: str) -> None:
    """Fill a draft for a terminating gateway, which represents the services behind it in the mesh."""
    chains: list[FilterChain] = []
    for link in (
        draft.require(GatewayServices(draft.service.service, draft.datacenter, namespace=draft.namespace)) or ()
    ):
        chains += _service_chains(draft, link, trust_domain)
    # Listen even without any service, and close connections. Otherwise the check would be critical, and the first
    # linked service would be unreachable until it passed again.
    closing = FilterChain(TcpProxy(), UNLINKED_STATS)
    _add_listeners(draft, Listener("", "", 0, "inbound", tuple(chains), closing))


class _Egress(NamedTuple):
    """The server name by which callers request a service behind a gateway, its subset, and its endpoints.

    It has an `address` if it leads to one of a `Destination`, and a named `port` if callers may name one.
    """

    name: str
    subset: ServiceResolverSubset
    endpoints: tuple[Endpoint, ...] | None
    address: str = ""
    port: str = ""


def _list_egresses(
    draft: Draft,
    link: GatewayService,
    trust_domain: str,
    outside: DestinationConfig | None,
    resolver: ServiceResolverConfigEntry | None,
) -> Iterator[_Egress]:
    """Yield all egresses to a service behind a gateway."""
    service, datacenter = link.service, draft.datacenter
    if outside is not None:
        for address in outside.addresses or ():
            name = naming.destination_sni(service, address, datacenter, trust_domain)
            yield _Egress(name, ServiceResolverSubset(), (Endpoint(address, outside.port),), address)
        if link.service_kind != "service":  # It has no instances besides.
            return
    default = resolver.default_subset if resolver is not None else ""
    for subset, definition in _subsets(resolver):
        dependency = Endpoints(
            service.name,
            datacenter,
            connect=False,
            filter=definition.filter,
            only_passing=definition.only_passing,
            namespace=service.namespace,
        )
        name = naming.service_sni(service, datacenter, trust_domain, subset)
        for port in ("", *dict(draft.instances(dependency).ports)):
            instances = draft.instances(msgspec.structs.replace(dependency, port=port))
            # Callers fail over from a subset, but not from the whole service: its checks may be all that is broken.
            endpoints = instances.failing if instances.failing and not (subset or default) else instances.endpoints
            yield _Egress(name, definition, endpoints, port=port)


def _lifted_timeout(settings: Settings) -> float | None:
    """Return the request timeout of a service's sidecars if it exceeds Envoy's default; Consul's gateway has that."""
    seconds = settings.milliseconds("local_request_timeout_ms")
    return None if seconds and seconds < _DEFAULT_REQUEST_TIMEOUT else seconds


def _find_peered_name(draft: Draft, service: ServiceRef, egresses: Sequence[_Egress]) -> str:
    """Return the name of the egresses that get the calls of peers, also while a redirect takes those elsewhere."""

    def find(kind: str, name: str, namespace: Stored = "") -> Any:
        return draft.require(Entry(kind, name, draft.datacenter, namespace=namespace))

    lookup = find if draft.has_namespaces else WithoutNamespaces(find)
    subsets = find_peer_target(service, lookup, draft.datacenter, may_divert=False).subsets
    candidates = [item for subset in subsets for item in egresses if item.subset == subset]
    return next((item.name for item in candidates if item.endpoints != ()), "")


def _service_chains(draft: Draft, link: GatewayService, trust_domain: str) -> Iterator[FilterChain]:
    """Yield the filter chains for one service, one for each server name that callers request."""
    service, namespace, datacenter = link.service.name, link.service.namespace, draft.datacenter
    label = naming.service_label(service, namespace)
    leaf = draft.require(Identity(service, namespace=namespace))
    defaults = draft.require(Defaults(service, datacenter, namespace=namespace))
    resolver = draft.require(Entry(EntryKind.SERVICE_RESOLVER, service, datacenter, namespace=namespace))
    resolver = resolver if isinstance(resolver, ServiceResolverConfigEntry) else None
    authorization_rules = compose_authorization(draft, service, namespace, trust_domain)
    if leaf is None:
        return
    draft.certificates[label] = KeyPair(label, leaf.certificate, leaf.private_key)
    settings = Settings(defaults.proxy_config if defaults is not None else {}, f"service {label}", draft.add_problem)
    protocols = settings.section(PORT_PROTOCOLS)
    idle_timeout = inbound_idle_timeout(draft, settings, defaults.envoy_extensions if defaults is not None else None)
    tls = None
    if link.sni and not link.ca_file:
        draft.add_problem(f"service {label}: its SNI has no effect without a CAFile, so nothing is encrypted")
    if link.ca_file:
        tls = ClientTls(link.sni, mesh=False, ca_file=link.ca_file, cert_file=link.cert_file, key_file=link.key_file)
    balancer = resolver.load_balancer if resolver is not None else None
    own_timeout = resolver.connect_timeout / SECOND if resolver is not None else 0
    request_timeout = resolver.request_timeout if resolver is not None else 0
    connect_timeout = own_timeout or draft.settings.milliseconds("connect_timeout_ms") or 5.0
    outside = defaults.destination if defaults is not None and defaults.destination.addresses else None
    egresses = list(_list_egresses(draft, link, trust_domain, outside, resolver))
    is_exported = bool(authorization_rules.peers) and outside is None and has_full_exports(draft)
    peered_name = _find_peered_name(draft, link.service, egresses) if is_exported else ""
    for egress in egresses:
        rules = authorization_rules if egress.port else authorization_rules.at_default_port()
        peers = tuple(peer for peer, _ in rules.peers) if egress.name == peered_name else ()
        host = "" if is_address(egress.address) else egress.address
        own_tls = msgspec.structs.replace(tls, server_name=tls.server_name or host) if tls is not None else None
        name = naming.cluster_variant(egress.name, egress.port)
        if name in draft.clusters:  # The service `v1.web` must not replace the intentions for the subset `v1` of `web`.
            draft.add_problem(f"service {label}: {name} is left out, as another service or address has that name")
            continue
        protocol = draft.protocol((protocols.string(egress.port) if egress.port else "") or settings.protocol)
        cluster = Cluster(
            name,
            service,
            protocol=protocol,
            tls=own_tls,
            connect_timeout=egress.subset.connect_timeout / SECOND or connect_timeout,
            outliers=OUTLIERS,
            balancing=subset_balancing(egress.subset, balancer),
            keepalive=_keepalive(draft.settings),
            namespace=namespace,
        )
        draft.add_cluster(cluster, egress.endpoints)
        to_cluster = (WeightedCluster(name),)
        numbers = {endpoint.port for endpoint in egress.endpoints or ()}
        at_port = policies_for_port(rules, numbers.pop() if len(numbers) == 1 else 0)
        handler: TcpProxy | HttpProxy = TcpProxy(to_cluster, authorization=at_port, idle_timeout=idle_timeout)
        if protocol != "tcp":
            route = Route(
                to_cluster,
                RequestMatch(path_prefix="/"),
                # Callers of an address outside the mesh name it themselves.
                host_rewrite=not egress.address and not link.disable_auto_host_rewrite,
                timeout=timeout_seconds(request_timeout) if request_timeout else _lifted_timeout(settings),
                hash_on=hash_policies(balancer),
            )
            draft.routes[name] = RouteTable(name, (VirtualHost(name, ("*",), (route,)),), at_port)
            normalization = draft.normalization(authorization_rules.matches_paths)
            handler = HttpProxy(
                name,
                protocol,
                draft.client_certificate,
                normalization,
                True,
                max_headers_kb=max_headers_kb(settings),
                service=label,
                trust_domains=rules.trust_domains if peers else (),
            )
        stat_prefix = naming.upstream_stats(link.service, datacenter)
        server_tls = ServerTls(
            peers=peers, certificate=label, alpn=alpn_protocols(protocol), versions=draft.tls_versions(incoming=True)
        )
        alpn_names = (port_protocol(egress.port),) if egress.port else ()
        server_names = egress.name, *(naming.peered_sni(link.service, peer, trust_domain) for peer in peers)
        if egress.address:  # Sidecars of Consul send the name of their cluster.
            server_names += (naming.destination_cluster(egress.name),)
        yield FilterChain(handler, stat_prefix, server_tls, server_names=server_names, protocols=alpn_names)
