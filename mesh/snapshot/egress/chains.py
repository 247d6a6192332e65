"""The filter chains of a transparent proxy for destinations outside the catalog, which it tells apart at each port.

An address, a name or a whole port belongs to the first that claims it: a `Destination` behind a terminating gateway,
then the external hosts of the proxy's own namespace, then those for all namespaces. The hosts of other namespaces only
let connections pass that would be refused, to where the caller has dialed, and with the TLS that their rules ask for.
Where all connections pass anyway, only the hosts count whose TLS is lent to all namespaces.
"""

import ipaddress
from collections.abc import Iterator, Sequence, Set

import msgspec

from mesh import naming
from mesh.chains import L7_PROTOCOLS
from mesh.entries.external_hosts import (
    ALL_NAMESPACES,
    TLS,
    TLS_STRENGTHS,
    Network,
    covers,
    describe_plain_calls,
    find_tls,
    lend_tls,
    parse_network,
    port_name,
)
from mesh.naming import PASSTHROUGH_CLUSTER, PASSTHROUGH_HTTP_CLUSTER
from mesh.requests import DirectResponse, RequestMatch, Route, VirtualHost, WeightedCluster
from mesh.services.labels import KUBERNETES_NAMESPACE
from mesh.services.pod_addresses import has_pod_address
from mesh.snapshot.dependencies import Defaults, Endpoints
from mesh.snapshot.draft import Draft, destination_of
from mesh.snapshot.egress.detection import add_detection
from mesh.snapshot.egress.gateway_names import choose_server_name
from mesh.snapshot.egress.hosts import ExternalCall, dialed_cluster, is_binding, require_hosts
from mesh.snapshot.egress.registry import list_services_with_port
from mesh.snapshot.egress.scope import EgressFilter
from mesh.snapshot.endpoints import is_address
from mesh.snapshot.parts import ClientTls, Cluster, FilterChain, HttpProxy, RouteTable, TcpProxy
from mesh.snapshot.route_filters import with_filters
from mesh.snapshot.settings import Settings
from mesh.snapshot.traffic import Traffic, UpstreamOptions, chain_traffic
from model.budget import charge
from model.namespaces import spelled
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ExternalHost, ExternalPort, ExternalTLS

_HTTPS_PORT = 443
_PLAIN = ExternalTLS(mode="none")
_EMPTY_HOST = VirtualHost(
    "empty-host", ("",), (Route((), RequestMatch(path_prefix="/"), direct_response=DirectResponse(400)),)
)


def passthrough_chain(draft: Draft) -> FilterChain:
    """Return the chain that leads to the address that the caller has dialed."""
    draft.add_cluster(Cluster(PASSTHROUGH_CLUSTER, discovery="original-destination"))
    return FilterChain(TcpProxy((WeightedCluster(PASSTHROUGH_CLUSTER),)), naming.outbound_stats(PASSTHROUGH_CLUSTER))


def _passthrough_routes(draft: Draft) -> tuple[Route, ...]:
    draft.add_cluster(Cluster(PASSTHROUGH_HTTP_CLUSTER, discovery="original-destination", protocol="downstream"))
    return _route_all(PASSTHROUGH_HTTP_CLUSTER)


def _route_all(cluster: str) -> tuple[Route, ...]:
    return (Route((WeightedCluster(cluster),), RequestMatch(path_prefix="/"), timeout=0),)


def _list_names(external: ExternalHost, port: ExternalPort) -> list[str]:
    """Return what the `Host` of requests to a host may be. A final dot spares callers their search domains."""
    return [external.host, f"{external.host}.", *(port.addresses or ())]


def _destination(external: ExternalHost) -> ServiceRef:
    return ServiceRef(*naming.split_label(external.destination))


class _Port:
    """The claims at one port number. Envoy rejects a whole listener or table in which two are the same."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.chains: list[FilterChain] = []
        self.hosts: list[VirtualHost] = []
        self.fallback: FilterChain | None = None
        """The chain for all other connections."""
        self.networks: set[Network] = set()
        self.server_names: set[str] = set()
        self.domains: set[str] = set()
        self.encrypted: set[str] = set()
        """The names and addresses of the binding hosts with TLS."""
        self.routes_to_tls = False
        """Whether a route of an external host leads to a cluster with TLS."""
        self.may_spare_services = True
        """False if a host's TLS is also for the addresses of Kubernetes' Services."""
        self.passes_tls = False
        """Whether connections with TLS pass, although it has `hosts`."""
        self.service_addresses: list[str] = []
        """Those of the Services without proxies whose requests pass its table, and that are no host with TLS."""

    @property
    def has_tls(self) -> bool:
        """Whether the requests to some of its hosts must not leave in plain text."""
        return bool(self.encrypted) or self.routes_to_tls

    def add_networks(self, chain: FilterChain, addresses: Sequence[str]) -> None:
        networks = [item for item in dict.fromkeys(map(parse_network, addresses)) if item and item not in self.networks]
        if networks:
            self.networks.update(networks)
            blocks = tuple(str(item if item.num_addresses > 1 else item.network_address) for item in networks)
            self.chains.append(msgspec.structs.replace(chain, addresses=blocks, port=self.number))

    def take_addresses(self, chain: FilterChain, addresses: Sequence[str]) -> None:
        """Add a chain for some single addresses, in place of those that have claimed them."""
        taken = {str(ipaddress.ip_address(address)) for address in addresses}
        chains = []
        for earlier in self.chains:
            kept = tuple(address for address in earlier.addresses if address not in taken)
            chains.append(msgspec.structs.replace(earlier, addresses=kept))
        self.chains = chains
        self.networks.difference_update(map(parse_network, taken))
        self.add_networks(chain, addresses)

    def add_server_name(self, chain: FilterChain, name: str) -> None:
        if name not in self.server_names:
            self.server_names.add(name)
            self.chains.append(msgspec.structs.replace(chain, server_names=(name,), port=self.number))

    def add_host(self, label: str, names: Sequence[str], routes: tuple[Route, ...]) -> None:
        names = [f"[{name}]" if ":" in name else name for name in dict.fromkeys(names) if "/" not in name]
        if names := [name for name in names if name not in self.domains]:
            self.domains.update(names)
            domains = tuple(domain for name in names for domain in (name, f"{name}:{self.number}"))
            self.hosts.append(VirtualHost(label, domains, routes))

    def record_tls(self, external: ExternalHost, port: ExternalPort) -> None:
        """Remember which calls must not be spared, as they would lose the TLS of a binding host."""
        subsets = {"", *(setting.subset for setting in external.tls or ())}
        settings = [item for subset in subsets if (item := find_tls(external, port, subset)).mode != "none"]
        if settings:
            self.encrypted.update((external.host, *(item.address.removesuffix(".") for item in port.endpoints or ())))
        if any(not item.spares_services and item in (external.tls or ()) for item in settings):
            self.may_spare_services = False

    def add_connections(self, chain: FilterChain, host: str, port: ExternalPort) -> None:
        """Add a chain for a port without HTTP."""
        self.add_networks(chain, port.addresses or ())
        if port.protocol == TLS:
            self.add_server_name(chain, host)
        elif not port.addresses and not self.hosts:
            self.fallback = self.fallback or msgspec.structs.replace(chain, port=self.number)


class EgressChains:
    """Composes the chains. Those of the catalog's services take precedence over all of them."""

    def __init__(self, draft: Draft, trust_domain: str, scope: EgressFilter, mesh_addresses: Set[str]) -> None:
        """`mesh_addresses` are those of the catalog's services."""
        self._mesh_addresses = mesh_addresses
        self._draft = draft
        self._trust_domain = trust_domain
        self._scope = scope
        self._hosts = require_hosts(draft)
        self._ports: dict[int, _Port] = {}

    def compose(self, destinations: Sequence[ServiceRef], mesh_ports: Set[int]) -> list[FilterChain]:
        """Return the chains. `destinations` are the services with a `Destination` that the proxy may call.

        `mesh_ports` are the numbers at which it calls services of the catalog.
        """
        draft = self._draft
        self._add_destinations(destinations)
        visible = [
            (service, external, port)
            for service, external in self._hosts.by_service.items()
            for port in self._scope.visible_ports(external)
            if not (external.destination and self._has_gateway(_destination(external)))
        ]
        visible.sort(key=lambda item: (not draft.is_home(item[1].owner), item[2].protocol not in L7_PROTOCOLS))
        for service, external, port in visible:
            if is_binding(external, draft.is_home):
                self._add_host(service, external, port)
        foreign = [
            ExternalCall(service, external, port, lend_tls(external, port, draft.is_home) or _PLAIN)
            for service, external, port in visible
            if not is_binding(external, draft.is_home)
        ]
        foreign.sort(key=lambda call: -TLS_STRENGTHS[call.tls.mode])  # No namespace weakens what another lends.
        if self._scope.passes_through:
            lent = [call for call in foreign if call.tls.lent_to == ALL_NAMESPACES]
            if not has_pod_address(draft.service):  # Its Envoy may lack internal listeners.
                self._report_plain_calls(lent)
                lent = []
            self._add_beside_passthrough(lent, mesh_ports)
        else:
            self._open_hosts(foreign, mesh_ports)
        return [chain for _, port in sorted(self._ports.items()) for chain in self._finish(port)]

    def _port(self, number: int) -> _Port:
        return self._ports.setdefault(number, _Port(number))

    def _has_gateway(self, service: ServiceRef) -> bool:
        """Return whether a `Destination` is behind a terminating gateway, whose intentions must not be bypassed."""
        dependency = Endpoints(service.name, self._draft.datacenter, namespace=service.namespace)
        return self._hosts.is_linked(service) or bool(self._draft.instances(dependency).outside)

    def _add_destinations(self, services: Sequence[ServiceRef]) -> None:
        """Add the services with a `Destination`.

        An address in several namespaces is that of the proxy's own, else of `default`, else of the first by name.
        Any team can write such an entry, so that of another namespace needs a gateway, or must be an upstream.
        """
        draft = self._draft
        hosts = self._hosts.by_service.values()
        of_hosts = set(map(_destination, hosts))
        binding = {_destination(item) for item in hosts if is_binding(item, draft.is_home)}
        named = {destination_of(item) for item in draft.upstreams if not item.destination_peer}
        is_pod = KUBERNETES_NAMESPACE in (draft.service.meta or ())
        for service in sorted(services, key=lambda item: (item.namespace != draft.namespace, item.namespace)):
            if is_pod and service.namespace not in ("", draft.namespace) and service not in binding:
                continue  # One tenant of Kubernetes must not receive the calls of another.
            is_trusted = service.namespace == draft.namespace or service in named
            if (is_trusted and service not in of_hosts) or self._has_gateway(service):
                self._add_destination(service)
            elif service not in of_hosts:
                label = f"{spelled(service.namespace)}/{service.name}"
                draft.add_problem(f"the Destination of {label} is ignored: no terminating gateway lists the service")

    def _add_destination(self, service: ServiceRef) -> None:
        draft, datacenter, name, namespace = self._draft, self._draft.datacenter, service.name, service.namespace
        defaults = draft.require(Defaults(name, datacenter, namespace=namespace))
        if defaults is None:
            return
        label = naming.service_label(name, namespace)
        settings = Settings(defaults.proxy_config, f"service {label}", draft.add_problem)
        protocol, port = draft.protocol(settings.protocol), self._port(defaults.destination.port)
        gateways = draft.instances(Endpoints(name, datacenter, namespace=namespace)).endpoints
        identity = naming.service_uri(service, datacenter, self._trust_domain)
        for address in defaults.destination.addresses or ():
            if address.lower() in port.domains | port.server_names or parse_network(address) in port.networks:
                continue
            server_name = naming.destination_sni(service, address, datacenter, self._trust_domain)
            cluster = naming.destination_cluster(server_name)
            server_name = choose_server_name(draft, service, server_name)
            tls = ClientTls(server_name, (identity,), versions=draft.tls_versions(incoming=False))
            draft.add_cluster(Cluster(cluster, name, protocol=protocol, tls=tls, namespace=namespace), gateways)
            to_cluster = (WeightedCluster(cluster),)
            chain = FilterChain(TcpProxy(to_cluster), naming.upstream_stats(service, datacenter))
            if protocol != "tcp":
                port.add_host(cluster, [address.lower()], (Route(to_cluster, RequestMatch(path_prefix="/")),))
            elif is_address(address):
                port.add_networks(chain, [address])
            else:
                port.add_server_name(chain, address.lower())

    def _add_host(self, service: ServiceRef, external: ExternalHost, port: ExternalPort) -> None:
        draft, claims = self._draft, self._port(port.number)
        is_http = draft.protocol(port.protocol) != "tcp"
        traffic = self._traffic(service, external, port, is_http)
        label = naming.service_label(service.name, service.namespace)
        if is_http or (port.protocol != TLS and not port.addresses):
            claims.record_tls(external, port)
        if is_http:
            # Without the entry, the call would have no time limit.
            routes = traffic.dialed.get(port.number, traffic.routes) if traffic is not None else ()
            routes = tuple(msgspec.structs.replace(route, timeout=route.timeout or 0) for route in routes)
            claims.add_host(label, _list_names(external, port), routes)
            clusters = (draft.clusters.get(share.cluster) for route in routes for share in route.clusters)
            claims.routes_to_tls |= any(cluster.tls for cluster in clusters if cluster is not None)
        else:
            stat_prefix = naming.upstream_stats(service, draft.datacenter)
            chain = FilterChain(TcpProxy(traffic.clusters if traffic is not None else ()), stat_prefix)
            claims.add_connections(chain, external.host, port)

    def _traffic(
        self, service: ServiceRef, external: ExternalHost, port: ExternalPort, is_http: bool
    ) -> Traffic | None:
        """Return the traffic to a port. A port for HTTP without routes of its own has those of the first."""
        draft, first = self._draft, (external.ports or [port])[0]
        dependency = draft.local_chain(service, "" if port is first else port_name(port.number))
        dependency = msgspec.structs.replace(dependency, protocol=port.protocol if is_http else "tcp")
        chain = draft.require(dependency)
        if is_http and chain is not None and not chain.has_router:
            dependency = msgspec.structs.replace(dependency, port="")
        return chain_traffic(draft, dependency, self._trust_domain, UpstreamOptions(dialed=port.number))

    def _report_plain_calls(self, lent: Sequence[ExternalCall]) -> None:
        """Report the hosts whose lent TLS the proxy cannot apply, unless it has a definition of its own for them."""
        for call in lent:
            claims = self._ports.get(call.port.number)
            if claims is None or not any(covers(name, call.host.host) for name in claims.domains):
                self._draft.add_problem(describe_plain_calls(call.host, call.port.number))

    def _add_beside_passthrough(self, lent: Sequence[ExternalCall], mesh_ports: Set[int]) -> None:
        """Add the hosts with lent TLS where all connections pass, and keep those to Kubernetes' Services passing."""
        own_numbers = {number for number, port in self._ports.items() if port.hosts or port.fallback is not None}
        lent_numbers = {call.port.number for call in lent} - own_numbers
        spared = {number: self._list_spared(self._port(number)) for number in own_numbers | lent_numbers}
        # At the other ports, the calls to Services do not reach the table.
        lent = [call for call in lent if call.port.number not in own_numbers or not self._names_service(call)]
        self._open_hosts(lent, mesh_ports)
        for number, addresses in sorted(spared.items()):
            claims = self._port(number)
            claims.passes_tls = number in lent_numbers
            claims.take_addresses(passthrough_chain(self._draft), addresses)
            if claims.has_tls and claims.hosts and not claims.passes_tls:
                claims.service_addresses = self._list_unclaimed(claims, only_opaque=False)

    def _names_service(self, call: ExternalCall) -> bool:
        """Return whether the requests to a Service without proxies could be taken for those to an external host."""
        patterns = _list_names(call.host, call.port)
        services = list_services_with_port(self._draft, call.port.number, only_opaque=False)
        charge(len(services) * len(patterns))
        return any(covers(pattern, host) for item in services for host in item.hosts for pattern in patterns)

    def _list_spared(self, claims: _Port) -> list[str]:
        """Return the addresses of the Services without proxies that stay reachable when hosts take a whole port.

        The table of a binding host for HTTP passes the requests to other hosts itself, so it spares only the Services
        without HTTP.
        """
        if not claims.may_spare_services:
            return []
        return self._list_unclaimed(claims, only_opaque=bool(claims.hosts) and claims.fallback is None)

    def _list_unclaimed(self, claims: _Port, only_opaque: bool) -> list[str]:
        """Return the addresses of the Services without proxies at a port that are no host's with TLS or a chain."""
        return [
            item.address
            for item in list_services_with_port(self._draft, claims.number, only_opaque)
            if claims.encrypted.isdisjoint(item.hosts)
            and not any(ipaddress.ip_address(item.address) in network for network in claims.networks)
        ]

    def _add_encrypting_cluster(self, call: ExternalCall) -> str:
        """Add the cluster for a call with TLS, and return its name; "" for a call without."""
        if call.tls is _PLAIN:
            return ""
        cluster = dialed_cluster(self._draft, call, self._trust_domain)
        self._draft.add_cluster(cluster)
        return cluster.name

    def _open_hosts(self, calls: Sequence[ExternalCall], mesh_ports: Set[int]) -> None:
        """Let connections to the hosts of other namespaces pass, unless they may be meant for one that is claimed."""
        draft = self._draft
        names = {number: [*port.domains, *port.server_names] for number, port in self._ports.items()}
        networks = {number: list(port.networks) for number, port in self._ports.items()}
        has_fallback = {number for number, port in self._ports.items() if port.fallback is not None}
        for call in calls:
            host, port, number = call.host.host, call.port, call.port.number
            if number in has_fallback or any(covers(name, host) for name in names.get(number, ())):
                continue
            cluster = self._add_encrypting_cluster(call)
            if draft.protocol(port.protocol) != "tcp":
                routes = _route_all(cluster) if cluster else _passthrough_routes(draft)
                self._port(number).add_host(host, _list_names(call.host, port), routes)
                self._port(number).routes_to_tls |= bool(cluster)
                continue
            if port.protocol == TLS and number in mesh_ports and number != _HTTPS_PORT:
                continue  # Waiting for a handshake would delay the services whose servers speak first.
            chain, claimed = passthrough_chain(draft), networks.get(number, ())
            if cluster:
                chain = msgspec.structs.replace(chain, proxy=TcpProxy((WeightedCluster(cluster),)))
            blocks = [block for block in map(parse_network, port.addresses or ()) if block and not names.get(number)]
            free = [str(block) for block in blocks if not any(block.overlaps(other) for other in claimed)]
            if free or not port.addresses or port.protocol == TLS:
                self._port(number).add_connections(chain, host, msgspec.structs.replace(port, addresses=free))

    def _finish(self, port: _Port) -> Iterator[FilterChain]:
        """Yield the chains of a port. For HTTP, unknown hosts are passed through if any connection is."""
        for chain in port.chains:
            addresses = tuple(address for address in chain.addresses if address not in self._mesh_addresses)
            if addresses or chain.server_names:
                yield msgspec.structs.replace(chain, addresses=addresses)
        if port.fallback is not None:
            yield port.fallback
        elif port.hosts:
            yield from self._compose_request_chains(port)

    def _compose_request_chains(self, port: _Port) -> Iterator[FilterChain]:
        """Yield the chains that read a port's requests.

        Beside a host with TLS, a request is not passed through because its `Host` is missing or has another port.
        """
        draft, table, hosts = self._draft, naming.destination_routes(port.number), list(port.hosts)
        guards_tls = self._scope.passes_through and port.has_tls
        if self._scope.passes_through:
            hosts.append(VirtualHost(PASSTHROUGH_CLUSTER, ("*",), _passthrough_routes(draft)))
        if guards_tls:
            hosts.append(_EMPTY_HOST)
        draft.routes[table] = RouteTable(table, tuple(hosts), any_port=guards_tls)
        proxy = with_filters(HttpProxy(table, "http"), [route for host in port.hosts for route in host.routes])
        chain = FilterChain(proxy, naming.outbound_stats(table), port=port.number)
        if addresses := tuple(item for item in port.service_addresses if item not in self._mesh_addresses):
            yield msgspec.structs.replace(chain, addresses=addresses)
        chain = msgspec.structs.replace(chain, proxy=msgspec.structs.replace(proxy, needs_host=guards_tls))
        yield add_detection(draft, chain, passthrough_chain(draft)) if port.passes_tls else chain
