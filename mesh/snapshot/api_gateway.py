"""The snapshot of an API gateway: callers from outside reach services through the routes that are bound to it."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from mesh import naming
from mesh.chains import L7_PROTOCOLS, UDP
from mesh.dialects import has_kubernetes_dialect
from mesh.entries.api_gateways import has_own_certificate
from mesh.entries.gateway_tokens import accepted_tokens
from mesh.headers import DEFAULT_HEADERS_KB
from mesh.hosts import ANY, common_hosts, covers, most_specific_listener
from mesh.policies.rules import jwt_requirements
from mesh.requests import DirectResponse, Normalization, RequestMatch, Route, VirtualHost
from mesh.snapshot.authorization import compose_provider
from mesh.snapshot.dependencies import Endpoints
from mesh.snapshot.draft import Draft, request_normalization
from mesh.snapshot.endpoints import MAX_WEIGHT
from mesh.snapshot.gateway_routes import (
    Rank,
    RouteComposer,
    group_by_host,
    has_consul_order,
    ranked_matches,
    resolve_claims,
)
from mesh.snapshot.gateway_tls import PortChains, add_key_pair
from mesh.snapshot.gateways import listener_addresses, trust_load_balancers
from mesh.snapshot.parts import Cluster, Endpoint, HttpProxy, Limits, Listener, RouteTable, TcpProxy, UdpListener
from mesh.snapshot.path_spellings import cover_spellings
from mesh.snapshot.route_filters import pin_shares, with_filters
from model.kinds import EntryKind
from model.namespaces import qualified, resolve
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    BoundAPIGatewayConfigEntry,
    BoundAPIGatewayListener,
    HTTPRouteConfigEntry,
    TCPRouteConfigEntry,
)
from model.structs.config_entries import MeshConfigEntry
from model.structs.intentions import IntentionJWTRequirement

MAX_UDP_SESSIONS = 16_384
"""Maximum concurrent UDP sessions (client address and port) per route; each takes a socket."""
MAX_LISTED_HOSTS = 64
"""Up to this many listeners on a port, each lists the others' hosts explicitly; the cost is quadratic."""
_MISDIRECTED = Route((), RequestMatch(path_prefix="/"), direct_response=DirectResponse(421))
_UNAVAILABLE = Route((), direct_response=DirectResponse(503))
_Bound = tuple[APIGatewayListener, BoundAPIGatewayListener]


def compose_api_gateway(draft: Draft, trust_domain: str) -> None:
    """Fill a draft for an API gateway."""
    name = draft.service.service
    entry = draft.entry(EntryKind.API_GATEWAY, name)
    bound = draft.entry(EntryKind.BOUND_API_GATEWAY, name)
    if not isinstance(entry, APIGatewayConfigEntry) or not isinstance(bound, BoundAPIGatewayConfigEntry):
        return
    bound_by_name = {bound_listener.name: bound_listener for bound_listener in bound.listeners or ()}
    own_pair = entry.client_certificate and add_key_pair(draft, entry.client_certificate)
    composer = RouteComposer(draft, trust_domain, entry, bound, own_pair.name if own_pair is not None else "")
    by_port: dict[int, list[_Bound]] = {}
    for listener in entry.listeners or ():
        bound_listener = bound_by_name.get(listener.name, BoundAPIGatewayListener())
        if listener.protocol != UDP:
            by_port.setdefault(listener.port, []).append((listener, bound_listener))
        elif routes := _bound_routes(draft, bound_listener, TCPRouteConfigEntry):
            _add_udp_listener(draft, listener.port, routes[0])
    for listeners in by_port.values():
        if any(bound.routes for _, bound in listeners):
            _Port(draft, entry, composer, listeners).add_listener()
    trust_load_balancers(draft, entry.client_address)


def normalizes_paths(routes: Iterable[HTTPRouteConfigEntry], mesh: MeshConfigEntry) -> bool:
    """Return whether a port with these routes matches normalized paths. With only Consul's routes it does not."""
    config = request_normalization(mesh)
    is_disabled = config is not None and config.insecure_disable_path_normalization
    return not is_disabled and any(map(has_kubernetes_dialect, routes))


def _bound_routes(draft: Draft, bound: BoundAPIGatewayListener, kind: type[Any]) -> list[Any]:
    """Return the entries of the routes that are bound to a listener, the oldest first."""
    entries = [draft.entry(item.kind, item.name, item.namespace) for item in bound.routes or ()]
    return sorted((item for item in entries if isinstance(item, kind)), key=lambda item: item.create_index)


def _add_udp_listener(draft: Draft, port: int, route: TCPRouteConfigEntry) -> None:
    """Add a listener for datagrams. It has one cluster, so the services' shares become endpoint weights."""
    services = [item for item in route.services or () if not item.refuse]
    total = sum(max(1, item.weight) for item in services)
    weights: dict[tuple[str, int], float] = {}
    for service in services:
        namespace = resolve(service.namespace, route.namespace)
        dependency = Endpoints(
            service.name, draft.datacenter, connect=False, port=service.port.lower(), namespace=namespace
        )
        instances = draft.instances(dependency).endpoints or ()
        unit = MAX_WEIGHT * max(1, service.weight) / total / max(1, sum(item.weight for item in instances))
        for item in instances:
            weights[item.address, item.port] = weights.get((item.address, item.port), 0) + unit * item.weight
    name = naming.udp_cluster(naming.service_label(route.name, route.namespace))
    endpoints = tuple(Endpoint(*place, max(1, round(weight))) for place, weight in sorted(weights.items()))
    draft.add_cluster(Cluster(name, limits=Limits(connections=MAX_UDP_SESSIONS)), endpoints)
    draft.udp_listeners += [
        UdpListener(naming.listener_name(UDP, item, port), item, port, name) for item in listener_addresses(draft)
    ]


class _Port:
    """One port of the gateway, which several listeners with different names may share."""

    def __init__(
        self, draft: Draft, gateway: APIGatewayConfigEntry, composer: RouteComposer, listeners: Sequence[_Bound]
    ) -> None:
        self._draft = draft
        self._gateway = gateway
        self._composer = composer
        self._listeners = listeners
        self._port = listeners[0][0].port
        self._http_hosts = [item.hostname or ANY for item, _ in listeners if item.protocol in L7_PROTOCOLS]
        routes = (route for _, bound in listeners for route in _bound_routes(draft, bound, HTTPRouteConfigEntry))
        self._normalizes = normalizes_paths(routes, draft.mesh)

    def add_listener(self) -> None:
        draft, listeners, chains = self._draft, self._listeners, PortChains(self._draft, self._gateway)
        secured = [item.hostname or ANY for item, _ in listeners if item.protocol == "tls" or item.tls.certificates]
        http_proxies = dict(self._http_proxies())
        for listener, bound in listeners:
            if listener.protocol in L7_PROTOCOLS:
                chains.add(listener, bound, http_proxies[listener.name])
                continue
            routes = _bound_routes(draft, bound, TCPRouteConfigEntry)
            for server_names, proxy in self._tcp_proxies(listener, routes, secured):
                chains.add(listener, bound, proxy, server_names)
        if self._selects_only_by_host():
            chains.accept_any_server_name()
        for address in listener_addresses(draft):
            name = naming.listener_name(listeners[0][0].protocol, address, self._port)
            draft.listeners.append(Listener(name, address, self._port, "outbound", chains.finish()))

    def _selects_only_by_host(self) -> bool:
        """Return whether callers need not send the host as their server name, which many load balancers do not.

        That is so for a single listener as in Consul, unless a policy may depend on the server name.
        """
        if len(self._listeners) > 1 or any(policy.authorization for policy in self._draft.policies):
            return False
        routes = _bound_routes(self._draft, self._listeners[0][1], HTTPRouteConfigEntry)
        return bool(routes) and has_consul_order(routes)

    def _tcp_proxies(
        self, listener: APIGatewayListener, routes: Iterable[TCPRouteConfigEntry], names: Sequence[str]
    ) -> Iterable[tuple[tuple[str, ...], TcpProxy]]:
        """Yield proxies by the server names that callers request. Of several routes the oldest one applies.

        `names` are the hosts of all listeners at this port that callers reach by TLS.
        """
        used_hosts, listener_host = set[str](), listener.hostname or ANY
        for route in routes:
            common = [ANY]
            if listener.protocol == "tls":
                common = [
                    item
                    for item in common_hosts(listener_host, route.server_names or ())
                    if most_specific_listener(item, names) == listener_host
                ]
            hosts = [host for host in common if host not in used_hosts]
            used_hosts.update(hosts)
            reached = [(item, self._composer.traffic(item, route.namespace)) for item in route.services or ()]
            weighted = [(max(1, item.weight), traffic) for item, traffic in reached if traffic is not None]
            total = sum(weight for weight, _ in weighted)
            clusters = [
                msgspec.structs.replace(share, weight=max(1, round(share.weight * weight / total)))
                for weight, traffic in weighted
                for share in traffic.clusters
            ]
            if hosts and clusters:
                yield tuple(host for host in hosts if host != ANY), TcpProxy(tuple(clusters))

    def _http_proxies(self) -> Iterator[tuple[str, HttpProxy]]:
        """Add the route tables, and yield the proxy of each listener for HTTP by its name.

        Listeners without TLS share a table. With TLS each has its own, so that no request reaches one listener's hosts
        over a connection that another accepted under different certificate rules.
        """
        listeners = [item for item in self._listeners if item[0].protocol in L7_PROTOCOLS]
        if not listeners:
            return
        first = listeners[0][0]
        if len(listeners) > 1 and (first.tls.certificates or has_own_certificate(self._gateway, first)):
            for listener, bound in listeners:
                hosts = [*self._virtual_hosts(listener, bound), *self._misdirected_hosts(listener.hostname or ANY)]
                table = self._add_table(naming.gateway_routes(self._port, listener.name), hosts)
                yield listener.name, self._http_proxy(listener, table)
            return
        hosts = [host for item in listeners for host in self._virtual_hosts(*item)]
        table = self._add_table(naming.gateway_routes(self._port), hosts)
        for listener, _ in listeners:
            yield listener.name, self._http_proxy(listener, table)

    def _virtual_hosts(self, listener: APIGatewayListener, bound: BoundAPIGatewayListener) -> Iterator[VirtualHost]:
        """Yield the hosts of a listener with their routes; of those with equal conditions the oldest one applies."""
        listener_host = listener.hostname or ANY
        by_host = group_by_host(
            _bound_routes(self._draft, bound, HTTPRouteConfigEntry), listener_host, self._http_hosts
        )
        if len(self._http_hosts) > 1 or not by_host:
            # Requests without a route here must not match those of a more general listener.
            by_host.setdefault(listener_host.lower(), [])
        composed: dict[tuple[str, str, bool], list[tuple[Rank, Route]]] = {}  # An entry may have many hosts.
        for host, entries in by_host.items():
            like_consul, ranked = has_consul_order(entries), []
            for entry in entries:
                key = entry.namespace, entry.name, like_consul
                if key not in composed:
                    composed[key] = list(self._ranked_routes(listener, entry, like_consul))
                ranked += composed[key]
            routes = tuple(pin_shares(route for _, route in sorted(ranked, key=lambda item: item[0])))
            yield VirtualHost(host, (host,), cover_spellings(routes) if self._normalizes else routes)

    def _ranked_routes(
        self, listener: APIGatewayListener, entry: HTTPRouteConfigEntry, like_consul: bool
    ) -> Iterator[tuple[Rank, Route]]:
        providers = sorted({name for policy in self._draft.policies for name in policy.jwt_providers or ()})
        name = qualified(entry.name, entry.namespace)
        for rank, match, rule in ranked_matches(entry, like_consul):
            tokens = jwt_requirements(IntentionJWTRequirement(list(accepted_tokens(listener, rule))))
            # Requests that need a token must never fall through to a later route, which may need none.
            route = self._composer.route(rule, entry, self._port) or (_UNAVAILABLE if tokens else None)
            if route is not None:
                for resolved in resolve_claims(match, providers):
                    yield rank, msgspec.structs.replace(route, match=resolved, tokens=tokens, name=name)

    def _misdirected_hosts(self, own: str) -> Iterator[VirtualHost]:
        """Yield the hosts of the other listeners; their status tells clients to open another connection."""
        others = [host for host in self._http_hosts if host != own]
        if own != ANY and (ANY in others or len(others) > MAX_LISTED_HOSTS):
            others = [ANY, *(host for host in others if covers(own, host))]
        yield VirtualHost("misdirected", tuple(others), (_MISDIRECTED,))

    def _add_table(self, name: str, hosts: Sequence[VirtualHost]) -> RouteTable:
        names = sorted({token.provider for host in hosts for route in host.routes for token in route.tokens})
        providers = tuple(compose_provider(self._draft, provider) for provider in names)
        ordered = tuple(sorted(hosts, key=lambda host: host.name))
        table = self._draft.routes[name] = RouteTable(name, ordered, any_port=True, providers=providers)
        return table

    def _http_proxy(self, listener: APIGatewayListener, table: RouteTable) -> HttpProxy:
        # Listeners without TLS share one filter chain, so the largest limit applies.
        limits = [item.max_request_headers_kb for item, _ in self._listeners]
        proxy = HttpProxy(
            table.name,
            self._draft.protocol(listener.protocol),
            client_certificate="drop" if listener.tls.client_validation is None else "set",
            normalization=self._draft.normalization(matches_paths=True)
            if table.providers
            else Normalization(paths=self._normalizes),
            max_headers_kb=max(limit or DEFAULT_HEADERS_KB for limit in limits) if any(limits) else 0,
            tokens=True,
        )
        return with_filters(proxy, (route for host in table.hosts for route in host.routes))
