"""The discovery-chain compiler: from configuration entries to the graph that a service's name stands for.

Routers lead to splitters, splitters to resolvers, resolvers to targets. Compiling is pure: entries come through a
look-up function, and a chain that cannot be compiled raises RpcError with the reason. A chain may lead
into other namespaces: arguments have them in stored form, chains and targets spelled.

Source: recorded chains and error texts of Consul 1.16.
"""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from mesh import naming
from mesh.dialects import has_kubernetes_dialect
from mesh.extensions.rules import CALL_EXTENSIONS
from mesh.load_balancers import HASHING
from mesh.localities import NEAR_FIRST
from mesh.lookup import Lookup, WithoutNamespaces, referred_namespace
from mesh.sameness import find_members
from mesh.weights import multiply_weights
from model.errors import RpcError
from model.go.durations import SECOND
from model.go.structure_hash import hash_int, hash_string, struct_hasher
from model.kinds import EntryKind
from model.names import find_spelling
from model.namespaces import DEFAULT_PARTITION, Stored, spelled
from model.structs.catalog import EnvoyExtension, MeshGatewayConfig, ServiceRef, TransparentProxyConfig
from model.structs.config_entries import ProxyConfigEntry, ServiceConfigEntry
from model.structs.discovery_chain import (
    CompiledDiscoveryChain,
    DiscoveryFailover,
    DiscoveryGraphNode,
    DiscoveryResolver,
    DiscoveryRoute,
    DiscoverySplit,
    DiscoveryTarget,
    DiscoveryTCPRoute,
)
from model.structs.routing import (
    CallerSelector,
    HTTPHeaderModifiers,
    LoadBalancer,
    PrioritizeByLocality,
    ServiceResolverConfigEntry,
    ServiceResolverFailover,
    ServiceResolverFailoverTarget,
    ServiceResolverSubset,
    ServiceRoute,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
    ServiceRouteMatch,
    ServiceRouterConfigEntry,
    ServiceSplit,
    ServiceSplitterConfigEntry,
)

L7_PROTOCOLS = frozenset(("http", "http2", "grpc"))
DEFAULT_PROTOCOL = "tcp"
CIRCULAR = "detected circular"
"""The words in the error for entries that lead to one another."""
UDP = "udp"
_CONNECT_TIMEOUT = 5 * SECOND


class Overrides(NamedTuple):
    """Settings of one caller that override those of the entries; zero values change nothing.

    `connect_timeout` is in nanoseconds.
    """

    protocol: str = ""
    connect_timeout: int = 0
    mesh_gateway: str = ""

    @property
    def fingerprint(self) -> str:
        """Consul's short hash of these overrides, which its clients put into names; "" for none."""
        if not any(self):
            return ""
        fields = {
            "OverrideMeshGateway": {"Mode": self.mesh_gateway},
            "OverrideProtocol": self.protocol,
            "OverrideConnectTimeout": self.connect_timeout,
        }
        return f"{_HASH_OF_OVERRIDES(fields):x}"[:8]


_HASH_OF_OVERRIDES = struct_hasher(
    "",
    {
        "OverrideMeshGateway": struct_hasher("MeshGatewayConfig", {"Mode": hash_string}),
        "OverrideProtocol": hash_string,
        "OverrideConnectTimeout": hash_int,
    },
)


def find_protocol_defaults(lookup: Lookup, service: str, namespace: Stored = "") -> ServiceConfigEntry | None:
    """Return the defaults that define a service's protocol: its own, or those of the service that it redirects to."""
    visited = set()
    while (defaults := lookup(EntryKind.SERVICE_DEFAULTS, service, namespace)) is None:
        visited.add((service, namespace))
        entry = lookup(EntryKind.SERVICE_RESOLVER, service, namespace)
        redirect = entry.redirect if isinstance(entry, ServiceResolverConfigEntry) else None
        if redirect is None or redirect.peer or not redirect.service:
            break
        service, namespace = redirect.service, referred_namespace(lookup, redirect.namespace, namespace)
        if (service, namespace) in visited:
            break
    return defaults if isinstance(defaults, ServiceConfigEntry) else None


def protocol_of(lookup: Lookup, service: str, port: str = "", namespace: Stored = "") -> str:
    """Return the protocol of a service or of a named port: its own, that of all proxies, the declared one, or tcp."""
    defaults = find_protocol_defaults(lookup, service, namespace)
    if defaults is not None:
        port_protocols = (item.protocol for item in defaults.ports or () if port and item.name.lower() == port.lower())
        if protocol := next(port_protocols, defaults.protocol):
            return protocol
    return common_protocol(lookup, declared_protocol(defaults, port) or DEFAULT_PROTOCOL)


def declared_protocol(defaults: ServiceConfigEntry | None, port: str = "") -> str:
    """Return the request-based protocol that a platform declares for a port of a service; "" if there is none."""
    protocol = defaults.declared.protocol_at(port) if defaults is not None and defaults.declared is not None else ""
    return protocol if protocol in L7_PROTOCOLS else ""


def common_protocol(lookup: Lookup, default: str = DEFAULT_PROTOCOL) -> str:
    """Return the protocol of services that do not define one."""
    common = lookup(EntryKind.PROXY_DEFAULTS, "global")
    if isinstance(common, ProxyConfigEntry):
        config = common.config or {}
        protocol = config.get(find_spelling("protocol", config))
        if isinstance(protocol, float) and protocol.is_integer():
            protocol = int(protocol)
        if isinstance(protocol, str | int | float) and protocol != "":
            return str(protocol).lower()
    return default


def compile_chain(
    service: ServiceRef,
    lookup: Lookup,
    datacenter: str,
    trust_domain: str = "",
    overrides: Overrides = Overrides(),
    port: str = "",
    default_group: str = "",
) -> CompiledDiscoveryChain:
    """Return the chain of a service as `datacenter` sees it. Raises RpcError for contradictory entries.

    For a named `port` it has that port's protocol. Splitters and resolvers choose instances, so they apply to every
    port; routes match the paths of one port, so they apply to the port that they name, or else to the default port.
    Services without a failover of their own fail over to the sameness group `default_group`.
    """
    settings = datacenter, trust_domain, overrides, port, default_group
    try:
        return _Compiler(service, lookup, *settings).compile()
    except _MixedProtocols as error:
        try:
            return _Compiler(service, without_inherited_protocols(lookup), *settings).compile()
        except RpcError:
            raise error from None


class _MixedProtocols(RpcError):
    """The services of a chain have different protocols."""


def without_inherited_protocols(lookup: Lookup) -> Lookup:
    """Return a lookup in which a service-defaults without a protocol means TCP, as in Consul's chains.

    Here it inherits that of proxy-defaults, as the proxies of both programs do. Entries that fit together only in
    Consul's reading must keep working.
    """

    def find(kind: str, name: str, namespace: Stored = "") -> Any:
        entry = lookup(kind, name, namespace)
        if isinstance(entry, ServiceConfigEntry) and not entry.protocol and entry.declared is None:
            return msgspec.structs.replace(entry, protocol=DEFAULT_PROTOCOL)
        return entry

    return WithoutNamespaces(find) if isinstance(lookup, WithoutNamespaces) else find


def dialed_routes(node: DiscoveryGraphNode) -> dict[int, list[DiscoveryRoute]]:
    """Return the routes of a router that have a `DialedPort`, by that number."""
    routes: dict[int, list[DiscoveryRoute]] = {}
    for route in node.dialed_routes or ():
        routes.setdefault(match_of(route.definition).dialed_port, []).append(route)
    return routes


def for_caller(node: DiscoveryGraphNode, is_caller: Callable[[CallerSelector | None], bool]) -> DiscoveryGraphNode:
    """Return a router with the routes for one caller."""
    if not node.caller_routes:
        return node
    return _with_routes(node, [route for route in node.caller_routes if is_caller(match_of(route.definition).callers)])


def _with_routes(node: DiscoveryGraphNode, routes: list[DiscoveryRoute]) -> DiscoveryGraphNode:
    dialed = [route for route in routes if match_of(route.definition).dialed_port]
    others = [route for route in routes if not match_of(route.definition).dialed_port]
    return msgspec.structs.replace(node, routes=others, dialed_routes=dialed or None)


def match_of(route: ServiceRoute | None) -> ServiceRouteMatch:
    """Return the conditions of a route."""
    return (route and route.match) or ServiceRouteMatch()


class _Destination(NamedTuple):
    """The destination of a resolver, before redirects. `port` is as in `DiscoveryTarget`.

    After a redirect to a sameness group it is the first member, and `fallbacks` are the others. All these are
    `in_group`: a further redirect to a group leaves them in this cluster.
    """

    service: ServiceRef
    subset: str
    datacenter: str
    peer: str = ""
    port: str | None = None
    in_group: bool = False
    fallbacks: tuple["_Destination", ...] = ()

    @property
    def id(self) -> str:
        return naming.target_id(self.service, self.subset, self.datacenter, self.peer, self.port)


MAX_SPLITTER_DEPTH = 100
"""Maximum depth of nested splitters."""
MAX_SPLITS = 2000
"""Maximum number of splits after flattening nested splitters, which multiply at each level."""


class _Compiler:
    """One compilation."""

    def __init__(
        self,
        service: ServiceRef,
        lookup: Lookup,
        datacenter: str,
        trust_domain: str,
        overrides: Overrides,
        port: str,
        default_group: str,
    ) -> None:
        self.default_group = default_group
        self.service = service
        self.port = port.lower()
        self.lookup = lookup
        self.entries: dict[tuple[str, str, str], object] = {}
        self.datacenter = datacenter
        self.trust_domain = trust_domain
        self.overrides = overrides
        self.effective_overrides = Overrides()
        """The overrides that changed the chain."""
        self.protocol = ""
        self.nodes: dict[str, DiscoveryGraphNode] = {}
        self.targets: dict[str, DiscoveryTarget] = {}
        protocol = overrides.protocol or (protocol_of(lookup, service.name, port, service.namespace) if port else "")
        self.uses_routing = not protocol or protocol in L7_PROTOCOLS
        """Whether routers and splitters apply: not for a caller or a port with plain TCP."""
        self.relays_bytes = False
        """Whether the destinations of TCP routes are being compiled, which may have any protocol."""

    def compile(self) -> CompiledDiscoveryChain:
        start = self.start_node()
        self.check_protocol()
        tcp_routes = self.tcp_routes()
        self.drop_unreachable(start, *(split.next_node for route in tcp_routes for split in route.splits or ()))
        first = self.nodes[start]
        target = self.targets[first.resolver.target] if first.resolver is not None else None
        defaults = self.entry(EntryKind.SERVICE_DEFAULTS, self.service)
        if self.overrides.protocol and self.overrides.protocol != self.protocol:
            self.effective_overrides = self.effective_overrides._replace(protocol=self.overrides.protocol)
        is_own = target is not None and target.service_ref == self.service and not target.peer
        return CompiledDiscoveryChain(
            service_name=self.service.name,
            namespace=spelled(self.service.namespace),
            partition=DEFAULT_PARTITION,
            datacenter=self.datacenter,
            customization_hash=self.effective_overrides.fingerprint,
            default=bool(first.resolver and first.resolver.default and is_own),
            protocol=self.overrides.protocol or self.protocol,
            envoy_extensions=[
                extension
                for entry in reversed(self.defaults(self.service))
                for extension in entry.envoy_extensions or ()
            ]
            or None,
            service_meta=defaults.meta if isinstance(defaults, ServiceConfigEntry) else None,
            start_node=start,
            nodes={key: self.nodes[key] for key in sorted(self.nodes)},
            targets={key: self.targets[key] for key in sorted(self.targets)},
            tcp_routes=tcp_routes or None,
        )

    def entry(self, kind: str, service: ServiceRef) -> object:
        """Return an entry of a service; each is needed several times."""
        key = kind, service.name, service.namespace
        if key not in self.entries:
            self.entries[key] = self.lookup(*key)
        return self.entries[key]

    def referred(self, source: ServiceRef, name: str, namespace: str) -> ServiceRef:
        """Return the service that an entry of `source` refers to; what the reference omits is as in `source`."""
        return ServiceRef(name or source.name, referred_namespace(self.lookup, namespace, source.namespace))

    def defaults(self, service: ServiceRef) -> list[ServiceConfigEntry | ProxyConfigEntry]:
        """Return the defaults for calls to a service: its own entry, and that for all proxies."""
        entries = (self.entry(EntryKind.SERVICE_DEFAULTS, service), self.lookup(EntryKind.PROXY_DEFAULTS, "global"))
        return [entry for entry in entries if isinstance(entry, ServiceConfigEntry | ProxyConfigEntry)]

    def check_protocol(self) -> None:
        advanced = any(node.type != "resolver" for node in self.nodes.values())
        protocol = self.overrides.protocol or self.protocol
        if advanced and protocol not in L7_PROTOCOLS:
            raise RpcError(
                f'discovery chain "{self.service}" uses a protocol "{protocol}" that does not permit '
                "advanced routing or splitting behavior"
            )

    def other_port(self, port: str) -> str | None:
        """Return the name of a port; None if the chain is for it."""
        return None if port.lower() == self.port else port.lower()

    def check_same_protocol(self, service: ServiceRef, port: str | None = None) -> None:
        """Check that all services of a chain speak one protocol: that of the first one."""
        protocol = protocol_of(self.lookup, service.name, self.port if port is None else port, service.namespace)
        if not self.protocol:
            self.protocol = protocol
        elif protocol != self.protocol and not self.relays_bytes:
            raise _MixedProtocols(
                f'discovery chain "{self.service}" uses inconsistent protocols; '
                f'service "{service}" has "{protocol}" which is not "{self.protocol}"'
            )

    def drop_unreachable(self, *starts: str) -> None:
        reached, queue = set(), list(starts)
        while queue:
            key = queue.pop()
            if key in reached:
                continue
            reached.add(key)
            node = self.nodes[key]
            queue += [step.next_node for step in (*(node.routes or ()), *(node.splits or ()))]
            queue += [route.next_node for route in node.caller_routes or node.dialed_routes or ()]
        self.nodes = {key: node for key, node in self.nodes.items() if key in reached}
        used = set()
        for node in self.nodes.values():
            if node.resolver is not None:
                used.add(node.resolver.target)
                used.update((node.resolver.failover.targets or ()) if node.resolver.failover else ())
        self.targets = {key: target for key, target in self.targets.items() if key in used}

    # Routers

    def start_node(self) -> str:
        router = self.entry(EntryKind.SERVICE_ROUTER, self.service) if self.uses_routing else None
        all_routes = (router.routes or ()) if isinstance(router, ServiceRouterConfigEntry) else ()
        own_routes = [route for route in all_routes if match_of(route).port.lower() == self.port]
        if not isinstance(router, ServiceRouterConfigEntry) or (not own_routes and (self.port or all_routes)):
            return self.splitter_or_resolver_node(self.service, ())
        self.check_same_protocol(self.service)
        namespace = spelled(self.service.namespace)
        default_route = ServiceRoute(
            match=ServiceRouteMatch(http=ServiceRouteHTTPMatch(path_prefix="/")),
            destination=ServiceRouteDestination(
                service=self.service.name, namespace=namespace, partition=DEFAULT_PARTITION, port=self.port
            ),
        )
        routes = []
        for route in (*own_routes, default_route):
            destination = route.destination or ServiceRouteDestination()
            service = self.referred(self.service, destination.service, destination.namespace)
            port = self.other_port(destination.port) if destination.service or destination.port else None
            if destination.service_subset:
                subset = _Destination(service, destination.service_subset, self.datacenter, port=port)
                next_key = self.resolver_node(subset)
            else:
                next_key = self.splitter_or_resolver_node(service, (), port)
            routes.append(DiscoveryRoute(route, next_key, has_kubernetes_dialect(router)))
        name = naming.chain_node_name(self.service, None)
        key = f"router:{name}"
        common = [route for route in routes if match_of(route.definition).callers is None]
        node = DiscoveryGraphNode(type="router", name=name, caller_routes=routes if len(common) < len(routes) else None)
        self.nodes[key] = _with_routes(node, common)
        return key

    def tcp_routes(self) -> list[DiscoveryTCPRoute]:
        """Return the routes for the connections to the chain's port."""
        entry = self.entry(EntryKind.SERVICE_RESOLVER, self.service)
        if (
            not isinstance(entry, ServiceResolverConfigEntry)
            or (self.overrides.protocol or self.protocol) in L7_PROTOCOLS
        ):
            return []
        self.relays_bytes = True
        return [
            DiscoveryTCPRoute(route, list(map(self.tcp_split, route.splits or ())))
            for route in entry.tcp_routes or ()
            if not route.ports or self.port in map(str.lower, route.ports)
        ]

    def tcp_split(self, split: ServiceSplit) -> DiscoverySplit:
        service = self.referred(self.service, split.service, split.namespace)
        port = self.other_port(split.port) if split.service or split.port else None
        next_key = self.resolver_node(_Destination(service, split.service_subset, self.datacenter, port=port))
        return DiscoverySplit(weight=split.weight, next_node=next_key)

    # Splitters

    def splitter_or_resolver_node(
        self, service: ServiceRef, ancestors: tuple[str, ...], port: str | None = None
    ) -> str:
        """Return the node for a service without a subset. `ancestors` are the splitters that lead here."""
        splitter = self.entry(EntryKind.SERVICE_SPLITTER, service) if self.uses_routing else None
        if not isinstance(splitter, ServiceSplitterConfigEntry):
            return self.resolver_node(_Destination(service, "", self.datacenter, port=port))
        name = naming.chain_node_name(service, port)
        key = f"splitter:{name}"
        if key in ancestors:
            raise RpcError(f"{CIRCULAR} reference: [{' -> '.join((*ancestors[ancestors.index(key) :], key))}]")
        if key in self.nodes:
            return key
        if len(ancestors) >= MAX_SPLITTER_DEPTH:
            raise RpcError(f'discovery chain "{self.service}" has splitters nested more than {MAX_SPLITTER_DEPTH} deep')
        splits: list[DiscoverySplit] = []
        balancer: LoadBalancer | None = None
        for split in splitter.splits or ():
            split_port = self.other_port(split.port) if split.port else port
            next_key = self.node_after_split(service, split, (*ancestors, key), split_port)
            node = self.nodes[next_key]
            if balancer is None and node.load_balancer is not None and node.load_balancer.policy in HASHING:
                balancer = node.load_balancer  # A route computes one hash for all its splits.
            if node.type == "splitter":
                splits += [_combine_splits(split, inner) for inner in node.splits or ()]
            else:
                splits.append(DiscoverySplit(definition=split, weight=split.weight, next_node=next_key))
            if len(splits) > MAX_SPLITS:
                raise RpcError(f'discovery chain "{self.service}" splits traffic into more than {MAX_SPLITS} parts')
        self.nodes[key] = DiscoveryGraphNode(type="splitter", name=name, splits=splits, load_balancer=balancer)
        return key

    def node_after_split(
        self, service: ServiceRef, split: ServiceSplit, ancestors: tuple[str, ...], port: str | None
    ) -> str:
        target_service = self.referred(service, split.service, split.namespace)
        if split.service_subset or target_service == service:
            return self.resolver_node(_Destination(target_service, split.service_subset, self.datacenter, port=port))
        return self.splitter_or_resolver_node(target_service, ancestors, port)

    # Resolvers

    def resolver_node(self, destination: _Destination) -> str:
        """Return the node for a destination, after redirects."""
        destination, entry = self.follow_redirects(destination)
        target_id = destination.id
        key = f"resolver:{target_id}"
        if key in self.nodes:
            return key
        target = self.target(destination, entry)
        failover = self.failover(destination, entry)
        self.nodes[key] = DiscoveryGraphNode(
            type="resolver",
            name=target_id,
            load_balancer=target.subset.load_balancer or (entry.load_balancer if entry is not None else None),
            resolver=DiscoveryResolver(
                connect_timeout=target.connect_timeout,
                request_timeout=entry.request_timeout if entry is not None else 0,
                declared=self.is_declared(destination),
                default=failover is None and (entry is None or _is_empty(entry)),
                target=target_id,
                failover=failover,
            ),
        )
        return key

    def is_declared(self, destination: _Destination) -> bool:
        """Return whether a destination has the protocol that its platform declares."""
        defaults = self.entry(EntryKind.SERVICE_DEFAULTS, destination.service) if not destination.peer else None
        if not isinstance(defaults, ServiceConfigEntry) or defaults.declared is None:
            return False
        port = self.port if destination.port is None else destination.port
        return declared_protocol(defaults, port) == protocol_of(self.lookup, defaults.name, port, defaults.namespace)

    def follow_redirects(self, destination: _Destination) -> tuple[_Destination, ServiceResolverConfigEntry | None]:
        """Follow redirects and fill in the default subset; returns the destination and its service-resolver."""
        visited: list[str] = []
        while True:
            if destination.peer:  # The peer resolves it further; only the connection settings are local.
                entry = self.entry(EntryKind.SERVICE_RESOLVER, destination.service)
                return destination, entry if isinstance(entry, ServiceResolverConfigEntry) else None
            if (target_id := destination.id) in visited:
                raise RpcError(f"{CIRCULAR} resolver redirect: [{' -> '.join((*visited, target_id))}]")
            visited.append(target_id)
            entry = self.entry(EntryKind.SERVICE_RESOLVER, destination.service)
            self.check_same_protocol(destination.service, destination.port)
            if not isinstance(entry, ServiceResolverConfigEntry):
                return self.validate_destination(destination, None), None
            destination = self.apply_redirect(destination, entry)
            if destination.id != target_id:
                continue
            if not destination.subset and entry.default_subset:
                destination = destination._replace(subset=entry.default_subset)
            return self.validate_destination(destination, entry), entry

    def validate_destination(self, destination: _Destination, entry: ServiceResolverConfigEntry | None) -> _Destination:
        if entry is not None and self.external_sni(destination.service):
            for setting, defined in (("subsets", entry.subsets), ("failover", entry.failover)):
                if defined:
                    raise RpcError(
                        f'service "{destination.service}" has an external SNI set; cannot define '
                        f"{setting} for external services"
                    )
        if destination.subset and (entry is None or destination.subset not in (entry.subsets or {})):
            raise RpcError(f'service "{destination.service}" does not have a subset named "{destination.subset}"')
        return destination

    def external_sni(self, service: ServiceRef) -> str:
        defaults = self.entry(EntryKind.SERVICE_DEFAULTS, service)
        return defaults.external_sni if isinstance(defaults, ServiceConfigEntry) else ""

    def target(self, destination: _Destination, entry: ServiceResolverConfigEntry | None) -> DiscoveryTarget:
        """Return the target of a destination, stored under its ID."""
        target_id = destination.id
        existing = self.targets.get(target_id)
        if existing is not None:
            return existing
        external = self.external_sni(destination.service) if not destination.peer else ""
        service, name = destination.service, ""
        if not destination.peer:
            name = naming.service_sni(service, destination.datacenter, self.trust_domain, destination.subset)
        subsets = (entry.subsets if entry is not None else None) or {}
        subset_definition = subsets.get(destination.subset, ServiceResolverSubset())
        target = DiscoveryTarget(
            connect_timeout=self.connect_timeout(
                subset_definition.connect_timeout or (entry.connect_timeout if entry else 0)
            ),
            envoy_extensions=self.call_extensions(destination),
            id=target_id,
            max_request_headers_kb=self.max_headers_kb(destination),
            service=service.name,
            service_subset=destination.subset,
            namespace=spelled(service.namespace),
            partition=DEFAULT_PARTITION,
            datacenter="" if destination.peer else destination.datacenter,
            peer=destination.peer,
            port=destination.port,
            # Gateways identify services by their mesh names, and this one has a different name.
            mesh_gateway=MeshGatewayConfig(mode="" if external else self.gateway_mode(destination)),
            subset=subset_definition,
            transparent_proxy=TransparentProxyConfig(
                not external
                and any(defaults.transparent_proxy.dialed_directly for defaults in self.defaults(destination.service))
            ),
            prioritize_by_locality=self.locality_policy(entry) if not destination.peer else None,
            external=bool(external),
            sni=external or name,
            name=name,
        )
        self.targets[target_id] = target
        return target

    def max_headers_kb(self, destination: _Destination) -> int:
        """Return the size of the headers that a service accepts, which its callers' proxies must accept too."""
        defaults = self.entry(EntryKind.SERVICE_DEFAULTS, destination.service) if not destination.peer else None
        return (defaults.max_request_headers_kb or 0) if isinstance(defaults, ServiceConfigEntry) else 0

    def call_extensions(self, destination: _Destination) -> list[EnvoyExtension] | None:
        """Return the extensions for calls to another service, which saves callers a query for its defaults."""
        if destination.peer or destination.service == self.service:
            return None
        extensions = (
            item for entry in reversed(self.defaults(destination.service)) for item in entry.envoy_extensions or ()
        )
        return [item for item in extensions if item.name in CALL_EXTENSIONS] or None

    def connect_timeout(self, configured: int) -> int:
        default = configured or _CONNECT_TIMEOUT
        override = max(self.overrides.connect_timeout, 0)
        if override and override != default:
            self.effective_overrides = self.effective_overrides._replace(connect_timeout=override)
        return override or default

    def locality_policy(self, entry: ServiceResolverConfigEntry | None) -> PrioritizeByLocality | None:
        """Return the policy that prefers nearby instances, from the service's entry or that for all proxies."""
        for config in (entry, self.lookup(EntryKind.PROXY_DEFAULTS, "global")):
            policy = config.prioritize_by_locality if config is not None else None
            if policy is not None and policy.mode:
                return PrioritizeByLocality(mode=policy.mode) if policy.mode == NEAR_FIRST else None
        return None

    def gateway_mode(self, destination: _Destination) -> str:
        default, override = self.default_gateway_mode(destination), self.overrides.mesh_gateway
        if override and override != default:
            self.effective_overrides = self.effective_overrides._replace(mesh_gateway=override)
        return override or default

    def default_gateway_mode(self, destination: _Destination) -> str:
        return next(
            (
                defaults.mesh_gateway.mode
                for defaults in self.defaults(destination.service)
                if defaults.mesh_gateway.mode
            ),
            "",
        )

    def failover_definition(
        self, destination: _Destination, entry: ServiceResolverConfigEntry | None
    ) -> ServiceResolverFailover | None:
        """Return the failover of a service of this cluster: its resolver's, or else that to the default group."""
        definitions = (entry and entry.failover) or {}
        if definition := definitions.get(destination.subset) or definitions.get("*"):
            return definition
        if not self.default_group:
            return None
        defaults = self.entry(EntryKind.SERVICE_DEFAULTS, destination.service)
        if isinstance(defaults, ServiceConfigEntry) and (defaults.external_sni or defaults.destination is not None):
            return None  # It is outside the mesh, so no peer exports it.
        return ServiceResolverFailover(sameness_group=self.default_group)

    def failover(self, destination: _Destination, entry: ServiceResolverConfigEntry | None) -> DiscoveryFailover | None:
        if destination.fallbacks:
            definition, others = ServiceResolverFailover(), iter(destination.fallbacks)
        elif not destination.peer and (found := self.failover_definition(destination, entry)) is not None:
            definition, others = found, self.failover_destinations(destination, found)
        else:
            return None
        targets: list[str] = []
        for other in others:
            resolved, other_entry = self.follow_redirects(other)
            if resolved.id == destination.id or resolved.id in targets:
                continue
            targets.append(self.target(resolved, other_entry).id)
        common = self.lookup(EntryKind.PROXY_DEFAULTS, "global")
        policy = definition.policy
        if (policy is None or not policy.mode) and isinstance(common, ProxyConfigEntry):
            policy = common.failover_policy
        return DiscoveryFailover(targets=targets, policy=policy) if targets else None

    def apply_redirect(self, destination: _Destination, entry: ServiceResolverConfigEntry) -> _Destination:
        """Return the destination of a redirect; the same one when there is no redirect."""
        redirect = entry.redirect
        if redirect is None:
            return destination
        service = self.referred(destination.service, redirect.service, redirect.namespace)
        subset = redirect.service_subset or (destination.subset if service == destination.service else "")
        if redirect.sameness_group and not destination.in_group:
            members = [
                _Destination(service, "" if peer else subset, destination.datacenter, peer, destination.port, True)
                for peer in find_members(self.lookup, redirect.sameness_group)
            ]
            if not members:
                raise RpcError(f'sameness group "{redirect.sameness_group}" does not exist')
            return members[0]._replace(fallbacks=tuple(members[1:]))
        if redirect.peer:
            return destination._replace(service=service, subset="", peer=redirect.peer)
        return destination._replace(
            service=service, subset=subset, datacenter=redirect.datacenter or destination.datacenter
        )

    def failover_destinations(
        self, destination: _Destination, definition: ServiceResolverFailover
    ) -> Iterator[_Destination]:
        targets = definition.targets or [
            ServiceResolverFailoverTarget(
                datacenter,
                definition.namespace,
                peer=peer,
                service=definition.service,
                service_subset=definition.service_subset,
            )
            for datacenter in definition.datacenters or [""]
            for peer in (find_members(self.lookup, definition.sameness_group) if definition.sameness_group else [""])
        ]
        for target in targets:
            service = self.referred(destination.service, target.service, target.namespace)
            inherited_subset = destination.subset if service == destination.service and not target.peer else ""
            subset, datacenter = target.service_subset or inherited_subset, target.datacenter or destination.datacenter
            yield _Destination(service, subset, datacenter, target.peer, destination.port)


def _is_empty(entry: ServiceResolverConfigEntry) -> bool:
    """Return whether a resolver has no setting, at most metadata."""
    targets = entry.subsets or entry.redirect or entry.failover or entry.tcp_routes
    timeouts = entry.connect_timeout or entry.request_timeout
    return not (targets or timeouts or entry.load_balancer or entry.prioritize_by_locality)


def _combine_splits(outer: ServiceSplit, inner: DiscoverySplit) -> DiscoverySplit:
    """Combine a share with that of a nested splitter: multiply the weights and merge the headers.

    The split that a message passes last wins: the inner one for requests, and the outer one for responses.
    """
    definition = inner.definition or ServiceSplit()
    return DiscoverySplit(
        definition=msgspec.structs.replace(
            definition,
            request_headers=merge_header_modifiers(outer.request_headers, definition.request_headers),
            response_headers=merge_header_modifiers(definition.response_headers, outer.response_headers),
        ),
        weight=multiply_weights(outer.weight, inner.weight),
        next_node=inner.next_node,
    )


def merge_header_modifiers(
    outer: HTTPHeaderModifiers | None, inner: HTTPHeaderModifiers | None
) -> HTTPHeaderModifiers | None:
    """Merge two header modifiers; the inner one wins where both set the same header."""
    if outer is None or inner is None:
        return inner or outer
    return HTTPHeaderModifiers(
        add={**(outer.add or {}), **(inner.add or {})} or None,
        set={**(outer.set or {}), **(inner.set or {})} or None,
        remove=list(dict.fromkeys((*(outer.remove or ()), *(inner.remove or ())))) or None,
    )
