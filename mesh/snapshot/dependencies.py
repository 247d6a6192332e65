"""The data that a proxy's snapshot depends on: one class for each query, its subject in the fields.

A dependency is its own key: equal ones are one query, however many proxies have it. `args()` returns the arguments
of its RPC method, and `extract(reply)` the part of the reply that snapshots use, once for all proxies.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Any, ClassVar, Generic, NamedTuple, TypeVar

import msgspec

from mesh.exports import allowed_callers_by_namespace
from mesh.gateways.links import address_tag
from mesh.localities import UNKNOWN_LOCALITY, locality_of
from mesh.policies.authorization import Rule
from mesh.policies.rules import rules_of
from mesh.requests import Part
from mesh.services.native import is_grpc_program
from mesh.services.service_steering import NO_STEERING, InstanceSteering, read_steering
from mesh.services.stopped_agents import ignore_stopping
from mesh.services.upstream_settings import with_upstreams
from mesh.snapshot.endpoints import (
    CLUSTER,
    PodAddresses,
    claimed_addresses,
    direct_addresses,
    direct_indexes,
    direct_ports,
    endpoint_of,
    endpoints_of,
    failing_endpoints,
    handshake_delay,
    has_failed,
    is_dialed_directly,
    named_ports,
    pod_addresses,
    pod_ports,
    tagged_addresses,
    wake_timeout,
    without_critical_checks,
)
from mesh.snapshot.parts import Endpoint, Leaf, TrustBundle
from mesh.wasm.references import ModuleState
from model.kinds import CRITICAL, SERF_HEALTH, EntryKind, ServiceKind
from model.namespaces import Stored, spelled
from model.structs.base import Meta, Query
from model.structs.catalog import (
    VIRTUAL_TAG,
    CheckServiceNode,
    GatewayService,
    Locality,
    MeshGatewayConfig,
    NodeService,
    PeeringServiceMeta,
    ServiceID,
    ServiceRef,
)
from model.structs.catalog_rpc import (
    DatacentersRequest,
    DCSpecificRequest,
    IndexedCheckServiceNodes,
    IndexedGatewayServices,
    IndexedPeeredServiceList,
    IndexedServiceList,
    PartitionSpecificRequest,
    ServiceSpecificRequest,
)
from model.structs.config_rpc import (
    ConfigEntryQuery,
    ConfigEntryResponse,
    IndexedConfigEntries,
    ServiceConfigRequest,
    ServiceConfigResponse,
)
from model.structs.connect import IndexedCARoots, LeafRequest, LeafResponse, count_revocations
from model.structs.discovery_chain import CompiledDiscoveryChain, DiscoveryChainRequest, DiscoveryChainResponse
from model.structs.intentions import (
    IndexedIntentionMatches,
    IntentionMatchEntry,
    IntentionQueryMatch,
    IntentionQueryRequest,
)
from model.structs.namespace import NamespaceQuery, NamespaceStatus
from model.structs.operator import IndexedFeatureNames
from model.structs.peering import IndexedPeerings, IndexedTrustBundles, PeeringQuery, PeeringTrustBundle
from model.structs.queries import PreparedQueryExecuteRequest, PreparedQueryExecuteResponse
from model.structs.workload_policy import WorkloadPolicyConfigEntry

T_co = TypeVar("T_co", covariant=True)


class Dependency(Part, Generic[T_co], frozen=True, kw_only=True):
    """One query.

    `poll`: seconds after which to repeat it, where there are no blocking reads; 0 for blocking reads. `min_interval`:
    minimum seconds between two queries, however fast the results change. `is_optional`: servers of the first release
    do not support the query, as they have none of its data. `is_of_catalog`: to read every service and node is enough
    to get the whole reply.
    """

    method: ClassVar[str] = ""
    poll: ClassVar[float] = 0.0
    min_interval: ClassVar[float] = 0.05
    is_optional: ClassVar[bool] = False
    is_of_catalog: ClassVar[bool] = False
    namespace: Stored = ""
    """The namespace of its subject, or "*" for a list of all."""

    def __str__(self) -> str:
        """A readable description, such as `endpoints (service web, datacenter dc2)`."""
        fields = [(name, getattr(self, name)) for name in self.__struct_fields__]
        description = ", ".join(
            f"{name.replace('_', ' ')} {value}" for name, value in fields if value and value is not True
        )
        return re.sub(r"(?<!^)(?=[A-Z])", " ", type(self).__name__).lower() + (
            f" ({description})" if description else ""
        )

    def is_common(self, datacenter: str) -> bool:
        """Return whether all tokens that read the whole catalog of this datacenter get the same reply."""
        return self.is_of_catalog and getattr(self, "datacenter", "") == datacenter

    def can_wait(self, earlier: Any, later: Any) -> bool:
        """Return whether a new result is so costly for proxies that it should wait a moment for the next ones."""
        return False

    def args(self, has_namespaces: bool) -> Query:
        """Return the arguments of `method`. With namespaces they name even `default`, or the token's would apply."""
        request = self.request()
        if has_namespaces or self.namespace:
            return msgspec.structs.replace(request, namespace=spelled(self.namespace))
        return request

    def request(self) -> Query:
        """Return the arguments of `method` without the namespace."""
        raise NotImplementedError

    def extract(self, reply: Any) -> T_co:
        """Return the part of a reply that compositions use."""
        raise NotImplementedError


class Identity(Dependency[Leaf], frozen=True):
    """The certificate of a service.

    The agent generates the key and has the certificate signed, so it provides this one itself. `dns_names` are host
    names that the certificate must be valid for. With `is_gateway` it has the identity of mesh gateways instead.
    """

    service: str
    dns_names: tuple[str, ...] = ()
    is_gateway: bool = False

    def request(self) -> Query:
        return LeafRequest(service=self.service, dns_names=list(self.dns_names), is_gateway=self.is_gateway)

    def extract(self, reply: LeafResponse) -> Leaf:
        issued = reply.certificate
        return Leaf(issued.cert_pem, issued.private_key_pem, issued.valid_before.unix, issued.service_uri)


class KeysAddress(Dependency[str], frozen=True):
    """The `jwks_uri` in the OpenID configuration at a URL. The agent fetches it; no server is asked."""

    poll = 1200.0
    url: str

    def request(self) -> DCSpecificRequest:
        return DCSpecificRequest()

    def extract(self, reply: str) -> str:
        return reply


class ModuleReply(Meta, frozen=True):
    """The reply to a `PluginModule`; it never leaves the agent."""

    state: ModuleState = ModuleState()


class PluginModule(Dependency[ModuleState], frozen=True):
    """The module at a URL, from a file or an image with the digest `checksum` if that is set. The agent pulls it.

    It is pulled again for each new `revision`; without one, only if the agent does not have it.
    """

    url: str
    checksum: str = ""
    revision: str = ""

    def __str__(self) -> str:
        """The URL without its query, which may be a signature."""
        return re.split("[?#]", self.url)[0][:300]

    def request(self) -> DCSpecificRequest:
        return DCSpecificRequest()

    def extract(self, reply: ModuleReply) -> ModuleState:
        return reply.state


class Roots(Dependency[TrustBundle], frozen=True):
    """The mesh's CA roots; the first is the active one."""

    method = "ConnectCA.Roots"
    datacenter: str

    def request(self) -> Query:
        return DCSpecificRequest(datacenter=self.datacenter)

    def extract(self, reply: IndexedCARoots) -> TrustBundle:
        roots = sorted(reply.roots or (), key=lambda root: root.id != reply.active_root_id)
        pems = dict.fromkeys(pem for root in roots for pem in (root.root_cert, *(root.intermediate_certs or ())))
        return TrustBundle(reply.trust_domain, tuple(pems), revocations=count_revocations(roots))


class EnabledFeatures(Dependency[frozenset[str]], frozen=True):
    """The features of `model.feature_gates` that are enabled."""

    method = "Operator.EnabledFeatures"
    is_of_catalog = True
    is_optional = True
    datacenter: str

    def request(self) -> Query:
        return DCSpecificRequest(datacenter=self.datacenter)

    def extract(self, reply: IndexedFeatureNames) -> frozenset[str]:
        return frozenset(reply.names or ())


class NamespacesEnabled(Dependency[bool], frozen=True):
    """Whether the cluster has namespaces."""

    method = "Namespace.Status"
    is_of_catalog = True
    is_optional = True
    datacenter: str

    def request(self) -> Query:
        return NamespaceQuery(datacenter=self.datacenter)

    def extract(self, reply: NamespaceStatus) -> bool:
        return reply.enabled


class PeerRoots(Dependency[tuple[TrustBundle, ...]], frozen=True):
    """The CA roots of all peers."""

    method = "Peering.TrustBundles"
    is_optional = True
    datacenter: str

    def request(self) -> Query:
        return PeeringQuery(datacenter=self.datacenter)

    def extract(self, reply: IndexedTrustBundles) -> tuple[TrustBundle, ...]:
        return tuple(_convert_bundle(item) for item in reply.bundles or () if item.root_pems)


class PeerAccess(NamedTuple):
    """The peers that may connect to a service, and those whose requests mesh gateways verify and relay to it.

    The other fields are those of `IndexedTrustBundles`.
    """

    direct: tuple[TrustBundle, ...] = ()
    relayed: tuple[TrustBundle, ...] = ()
    consumers: tuple[TrustBundle, ...] = ()
    relayable: tuple[tuple[str, str], ...] = ()
    exports_digest: str = ""


class CallingPeers(Dependency[PeerAccess], frozen=True):
    """The peers that may call a service."""

    method = "Peering.TrustBundles"
    is_optional = True
    service: str
    datacenter: str

    def request(self) -> Query:
        return PeeringQuery(name=self.service, datacenter=self.datacenter)

    def extract(self, reply: IndexedTrustBundles) -> PeerAccess:
        restricted = reply.further_ports_only or ()
        direct = (_convert_bundle(item, item.peer_name in restricted) for item in reply.bundles or () if item.root_pems)
        relayed, consumers = map(_convert_bundle, reply.relayed or ()), map(_convert_bundle, reply.consumers or ())
        relayable = tuple(sorted((reply.relayable or {}).items()))
        return PeerAccess(tuple(direct), tuple(relayed), tuple(consumers), relayable, reply.exports_digest)


def _convert_bundle(bundle: PeeringTrustBundle, further_ports_only: bool = False) -> TrustBundle:
    roots = tuple(bundle.root_pems or ())
    return TrustBundle(bundle.trust_domain, roots, bundle.peer_name, further_ports_only, bundle.revocations)


class Rules(NamedTuple):
    """The intentions for calls to a service by precedence, and whether the cluster has namespaces enabled.

    `policies` are the workload policies that may select its instances.
    """

    ordered: tuple[Rule, ...] = ()
    has_namespaces: bool = False
    policies: tuple[WorkloadPolicyConfigEntry, ...] = ()
    audit_rules: tuple[Rule, ...] | None = None


class Intentions(Dependency[Rules], frozen=True):
    """The intentions and the workload policies of a service or gateway, for its Pods in a Kubernetes namespace."""

    method = "Intention.Match"
    service: str
    datacenter: str
    kubernetes_namespace: str = ""

    def request(self) -> Query:
        entry = IntentionMatchEntry(name=self.service, namespace=spelled(self.namespace))
        match_query = IntentionQueryMatch(type="destination", entries=[entry])
        return IntentionQueryRequest(
            match=match_query,
            datacenter=self.datacenter,
            enforces_policies=True,
            kubernetes_namespace=self.kubernetes_namespace,
        )

    def extract(self, reply: IndexedIntentionMatches) -> Rules:
        rules = rules_of(reply.matches[0] if reply.matches else ())
        audit_rules = rules_of(reply.audit_matches[0]) if reply.audit_matches else None
        return Rules(rules, reply.has_namespaces, tuple(reply.policies or ()), audit_rules)


class Chain(Dependency[CompiledDiscoveryChain | None], frozen=True):
    """The discovery chain of a service, as seen from a datacenter; the other fields are this caller's overrides."""

    method = "DiscoveryChain.Get"
    is_of_catalog = True
    service: str
    datacenter: str
    evaluate_in: str = ""
    protocol: str = ""
    connect_timeout: int = 0
    """Nanoseconds."""
    gateway_mode: str = ""
    port: str = ""
    """The named port that is called; "" for the default one."""

    def request(self) -> Query:
        return DiscoveryChainRequest(
            name=self.service,
            datacenter=self.datacenter,
            evaluate_in_datacenter=self.evaluate_in or self.datacenter,
            evaluate_in_namespace=self.namespace,
            override_protocol=self.protocol,
            override_connect_timeout=self.connect_timeout,
            override_mesh_gateway=MeshGatewayConfig(mode=self.gateway_mode),
            port=self.port,
        )

    def extract(self, reply: DiscoveryChainResponse) -> CompiledDiscoveryChain | None:
        return reply.chain


class SteeredEndpoint(Part, frozen=True):
    """An endpoint with what its Kubernetes Service says about it."""

    endpoint: Endpoint
    settings: InstanceSteering


class Instances(Part, frozen=True):
    """The endpoints of a service's instances and other data; `endpoints` is None while they are unknown.

    `direct` are addresses that transparent proxies may dial directly. `virtual` are the addresses of the service as a
    whole: some were `given` to it by the catalog, others come from its instances. `ports` are the names and numbers of
    its non-default ports at those addresses, and `direct_ports` those at its instances. `places` has the localities of
    endpoints, if known. `outside` are terminating gateways, which lead to instances whose ports only their own
    registrations name. For a peer's service, its proxies define their server names and identities, and the peer may
    list the services that its intentions allow to call (`callers`, by namespace; None for all).
    """

    endpoints: tuple[Endpoint, ...] | None = ()
    places: tuple[tuple[Endpoint, Locality], ...] = ()
    direct: tuple[str, ...] = ()
    direct_indexes: tuple[tuple[str, int], ...] = ()
    """Those of the `direct` addresses that are not of Pods, each with the index of its registration."""
    pods: PodAddresses = PodAddresses()
    virtual: tuple[str, ...] = ()
    given: tuple[str, ...] = ()
    unverified: frozenset[str] = frozenset()
    """The virtual and the instances' own addresses that neither the catalog nor Kubernetes has assigned."""
    ports: tuple[tuple[str, int], ...] = ()
    direct_ports: tuple[tuple[str, int], ...] = ()
    pod_ports: frozenset[int] = frozenset()
    """The numbers of all ports at the instances, if those are Pods."""
    default_port: int = 0
    """The number of the default port at a Kubernetes Service's address; 0 if it is unknown."""
    outside: tuple[Endpoint, ...] = ()
    has_gateways: bool = False
    """Whether terminating gateways lead to the service, even unhealthy ones."""
    protocol: str = ""
    server_name: str = ""
    server_names: tuple[str, ...] = ()
    """Those of all ports, and the one that callers will request next."""
    identities: tuple[str, ...] = ()
    callers: tuple[tuple[str, tuple[str, ...] | None], ...] = ()
    peer_has_namespaces: bool = False
    is_last_resort: bool = False
    """Whether the endpoints are on hosts whose agents are stopping, because there are no others."""
    failing: tuple[Endpoint, ...] = ()
    """For instances outside the mesh of which none is healthy: those that are not in maintenance."""
    wake_timeout: int = 0
    handshake_delay: int = 0
    has_grpc_programs: bool = False
    steering: tuple[SteeredEndpoint, ...] = ()
    """All endpoints if a Service steers the calls to some of them, else none."""


class Endpoints(Dependency[Instances], frozen=True):
    """The healthy instances of a service, which may be one of a `peer`.

    `connect`: their endpoints in the mesh, not those of the service itself. `wan`: by the addresses that they have for
    other datacenters. `filter` is the expression of a subset, `only_passing` leaves out instances with warnings, and
    `port` those without a port of that name. `unproxied` adds the Pods without a proxy. `dialed_directly`: the
    service's entries allow calls to single instances.
    """

    method = "Health.ServiceNodes"
    is_of_catalog = True
    service: str
    datacenter: str
    connect: bool = True
    filter: str = ""
    only_passing: bool = False
    wan: bool = False
    peer: str = ""
    port: str = ""
    unproxied: bool = False
    dialed_directly: bool = False

    def request(self) -> Query:
        return ServiceSpecificRequest(
            service_name=self.service,
            datacenter=self.datacenter,
            connect=self.connect,
            filter=self.filter,
            peer_name=self.peer,
            with_unproxied=self.unproxied,
        )

    def extract(self, reply: IndexedCheckServiceNodes) -> Instances:
        rows: Sequence[CheckServiceNode] = reply.nodes or ()
        endpoints = healthy = endpoints_of(rows, self.wan, self.only_passing, self.port)
        if not healthy:
            rows = ignore_stopping(rows)
            endpoints = endpoints_of(rows, self.wan, self.only_passing, self.port)
        services = [row.service for row in rows if row.service is not None]
        gateway_tag = address_tag(ServiceRef(self.service, self.namespace))
        assigned = tagged_addresses(
            services, lambda item: gateway_tag if item.kind == ServiceKind.TERMINATING_GATEWAY else VIRTUAL_TAG
        )
        own = [item for item in services if not _is_linked_gateway(item)]
        # A Kubernetes address in a peer may belong to a different service here.
        reported = tagged_addresses(own, lambda item: CLUSTER) if not self.peer else set()
        dialed = [row for row in rows if row.service and is_dialed_directly(row.service, self.dialed_directly)]
        metas = [item.connect.peer_meta for item in services if item.connect.peer_meta is not None]
        meta = metas[0] if metas else PeeringServiceMeta()
        return Instances(
            endpoints=endpoints,
            is_last_resort=endpoints != healthy,
            failing=() if endpoints or self.connect else failing_endpoints(rows, self.wan, self.port),
            wake_timeout=(timeout := wake_timeout(services)),
            handshake_delay=timeout and handshake_delay(services),
            has_grpc_programs=any(map(is_grpc_program, services)),
            places=self._localities(rows),
            steering=self._steering(rows),
            direct=direct_addresses(dialed),
            direct_indexes=direct_indexes(dialed),
            pods=pod_addresses(services),
            virtual=tuple(sorted(assigned | reported)),
            given=tuple(sorted(assigned)),
            unverified=claimed_addresses(rows) - assigned,
            ports=named_ports(services),
            direct_ports=direct_ports(services),
            pod_ports=pod_ports(services),
            default_port=next((tag.port for item in own if (tag := (item.tagged_addresses or {}).get(CLUSTER))), 0),
            outside=endpoints_of(
                (row for row in rows if row.service and _is_linked_gateway(row.service)), self.wan, self.only_passing
            ),
            has_gateways=any(map(_is_linked_gateway, services)),
            protocol=meta.protocol if not self.port else _port_protocol(meta, self.port),
            server_name=_choose_server_name(meta, self.port),
            server_names=tuple((meta.sni or ())[:3]),
            identities=tuple(meta.spiffe_id or ()),
            callers=allowed_callers_by_namespace(meta) if metas else (),
            peer_has_namespaces=meta.has_namespaces,
        )

    def _steering(self, rows: Sequence[CheckServiceNode]) -> tuple[SteeredEndpoint, ...]:
        if self.peer or self.wan or all(read_steering(row.service) == NO_STEERING for row in rows):
            return ()
        steered = (
            SteeredEndpoint(endpoint, read_steering(row.service))
            for row in rows
            if (endpoint := endpoint_of(row, self.wan, self.only_passing, self.port)) is not None
        )
        return tuple(sorted(steered, key=lambda item: (item.endpoint.address, item.endpoint.port)))

    def _localities(self, rows: Iterable[CheckServiceNode]) -> tuple[tuple[Endpoint, Locality], ...]:
        localities = {
            endpoint: locality
            for row in rows
            if (locality := locality_of(row)) != UNKNOWN_LOCALITY
            and (endpoint := endpoint_of(row, self.wan, self.only_passing, self.port)) is not None
        }
        return tuple(sorted(localities.items(), key=lambda item: (item[0].address, item[0].port)))


def _is_linked_gateway(service: NodeService) -> bool:
    """Return whether an instance of a service is a terminating gateway that lists it; a native one needs no entry."""
    return service.kind == ServiceKind.TERMINATING_GATEWAY and not service.connect.native


def _choose_server_name(meta: PeeringServiceMeta, port: str) -> str:
    """A second name is for the ports other than the default one, which a peer's gateways do not relay."""
    names = meta.sni or [""]
    is_further = any(item.name.lower() == port and not item.default for item in meta.ports or ())
    return names[1] if is_further and len(names) > 1 else names[0]


def _port_protocol(meta: PeeringServiceMeta, port: str) -> str:
    return next((item.protocol for item in meta.ports or () if item.name.lower() == port), "")


class FailingInstances(Dependency[frozenset[tuple[str, str]]], frozen=True):
    """The instances of a service whose own checks fail, other than for maintenance: each ID with each address."""

    method = "Health.ServiceNodes"
    service: str
    datacenter: str

    def request(self) -> Query:
        return ServiceSpecificRequest(service_name=self.service, datacenter=self.datacenter)

    def extract(self, reply: IndexedCheckServiceNodes) -> frozenset[tuple[str, str]]:
        return frozenset(
            (row.service.id, address)
            for row in reply.nodes or ()
            if row.service is not None and row.node is not None and has_failed(row)
            for address in (row.service.address, row.node.address)
        )


class QueryInstances(Part, frozen=True):
    """The result of a prepared query: instances of one service in one datacenter."""

    service: str
    datacenter: str
    endpoints: tuple[Endpoint, ...]
    namespace: Stored = ""
    wake_timeout: int = 0
    handshake_delay: int = 0
    has_grpc_programs: bool = False


class QueryResult(Dependency[QueryInstances], frozen=True):
    """The instances that a prepared query finds in the mesh; `origin` is the caller's datacenter, if another."""

    method = "PreparedQuery.Execute"
    poll = 10.0
    query: str
    datacenter: str
    origin: str = ""

    def request(self) -> Query:
        return PreparedQueryExecuteRequest(query_id_or_name=self.query, datacenter=self.datacenter, connect=True)

    def extract(self, reply: PreparedQueryExecuteResponse) -> QueryInstances:
        rows = map(without_critical_checks, reply.nodes or ())  # Any such check is among the query's `IgnoreCheckIDs`.
        endpoints = endpoints_of(rows, wan=reply.datacenter != (self.origin or self.datacenter))
        services = [row.service for row in reply.nodes or ()]
        waits = wake_timeout(services), handshake_delay(services)
        has_grpc = any(map(is_grpc_program, filter(None, services)))
        return QueryInstances(reply.service, reply.datacenter, endpoints, reply.namespace, *waits, has_grpc)


class Entry(Dependency[Any], frozen=True):
    """One configuration entry, None when there is none."""

    method = "ConfigEntry.Get"
    kind: str
    name: str
    datacenter: str

    def is_common(self, datacenter: str) -> bool:
        return self.kind == EntryKind.MESH and self.datacenter == datacenter

    def request(self) -> Query:
        return ConfigEntryQuery(kind=self.kind, name=self.name, datacenter=self.datacenter)

    def extract(self, reply: ConfigEntryResponse) -> Any:
        return reply.entry


class Entries(Dependency[tuple[Any, ...]], frozen=True):
    """All configuration entries of a kind."""

    method = "ConfigEntry.List"
    kind: str
    datacenter: str

    def request(self) -> Query:
        return ConfigEntryQuery(kind=self.kind, datacenter=self.datacenter)

    def extract(self, reply: IndexedConfigEntries) -> tuple[Any, ...]:
        return tuple(reply.entries or ())


class Defaults(Dependency[ServiceConfigResponse], frozen=True):
    """The central defaults of a service's proxies, and of their calls to some upstreams."""

    method = "ConfigEntry.ResolveServiceConfig"
    is_of_catalog = True
    service: str
    datacenter: str
    upstreams: tuple[ServiceID, ...] = ()

    def request(self) -> Query:
        return with_upstreams(ServiceConfigRequest(name=self.service, datacenter=self.datacenter), list(self.upstreams))

    def extract(self, reply: ServiceConfigResponse) -> ServiceConfigResponse:
        return reply


class GatewayServices(Dependency[tuple[GatewayService, ...]], frozen=True):
    """The services behind an ingress or terminating gateway."""

    method = "Catalog.GatewayServices"
    gateway: str
    datacenter: str

    def request(self) -> Query:
        return ServiceSpecificRequest(service_name=self.gateway, datacenter=self.datacenter)

    def extract(self, reply: IndexedGatewayServices) -> tuple[GatewayService, ...]:
        return tuple(reply.services or ())


class ImportedServices(Dependency[tuple[tuple[ServiceRef, str], ...]], frozen=True):
    """The services of peers that have a virtual address here, each with its peer."""

    method = "Internal.PeeredUpstreams"
    is_of_catalog = True
    is_optional = True
    min_interval = 2.0  # A peer may export thousands, which arrive one by one, and each updates all agents.
    datacenter: str

    def request(self) -> Query:
        return PartitionSpecificRequest(datacenter=self.datacenter)

    def extract(self, reply: IndexedPeeredServiceList) -> tuple[tuple[ServiceRef, str], ...]:
        return tuple((service.service_name, service.peer) for service in reply.services or ())


class Services(Dependency[tuple[ServiceRef, ...]], frozen=True):
    """All services."""

    method = "Catalog.ServiceList"
    datacenter: str

    def request(self) -> Query:
        return DCSpecificRequest(datacenter=self.datacenter)

    def extract(self, reply: IndexedServiceList) -> tuple[ServiceRef, ...]:
        return tuple(reply.services or ())


class Servers(Dependency[tuple[Endpoint, ...]], frozen=True):
    """The gRPC TLS endpoints of this cluster's live servers, as peers use them.

    Other checks than that of gossip do not count: only the leader accepts peers, and it leads whatever they say.
    """

    method = "Health.ServiceNodes"
    datacenter: str

    def request(self) -> Query:
        return ServiceSpecificRequest(service_name="consul", datacenter=self.datacenter)

    def extract(self, reply: IndexedCheckServiceNodes) -> tuple[Endpoint, ...]:
        endpoints = set()
        for row in reply.nodes or ():
            port = (row.service.meta or {}).get("grpc_tls_port", "") if row.service is not None else ""
            is_down = any(check.check_id == SERF_HEALTH and check.status == CRITICAL for check in row.checks or ())
            if row.node is not None and port.isdigit() and not is_down:
                endpoints.add(Endpoint(row.node.address, int(port)))
        return tuple(sorted(endpoints, key=lambda item: (item.address, item.port)))


class ServersByName(Dependency[tuple[tuple[str, Endpoint], ...]], frozen=True):
    """The servers of this datacenter by the names of their nodes, with their RPC endpoints."""

    method = "Health.ServiceNodes"
    datacenter: str

    def request(self) -> Query:
        return ServiceSpecificRequest(service_name="consul", datacenter=self.datacenter)

    def extract(self, reply: IndexedCheckServiceNodes) -> tuple[tuple[str, Endpoint], ...]:
        servers = {
            (row.node.node, Endpoint(row.service.address or row.node.address, row.service.port))
            for row in reply.nodes or ()
            if row.node is not None and row.service is not None
        }
        return tuple(sorted(servers, key=lambda item: item[0]))


class PeersServers(Dependency[tuple[tuple[str, tuple[Endpoint, ...]], ...]], frozen=True):
    """The servers of the peers to which this cluster connects: their name and endpoints."""

    method = "Peering.List"
    is_optional = True
    datacenter: str

    def request(self) -> Query:
        return PeeringQuery(datacenter=self.datacenter)

    def extract(self, reply: IndexedPeerings) -> tuple[tuple[str, tuple[Endpoint, ...]], ...]:
        result = {}
        for row in sorted(reply.peerings or (), key=lambda row: row.modify_index):  # The latest for a name counts.
            split = [address.rpartition(":") for address in row.peer_server_addresses or ()]
            endpoints = tuple(Endpoint(host.strip("[]"), int(port)) for host, _, port in split)
            if row.peer_server_name and endpoints:
                result[row.peer_server_name] = endpoints
        return tuple(sorted(result.items()))


class Datacenters(Dependency[tuple[str, ...]], frozen=True):
    """The names of all datacenters."""

    method = "Catalog.ListDatacenters"
    poll = 30.0

    def request(self) -> Query:
        return DatacentersRequest()

    def extract(self, reply: list[str]) -> tuple[str, ...]:
        return tuple(reply)
