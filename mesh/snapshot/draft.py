"""The base of every composition: it collects dependencies, looks up their results, and gathers parts.

A composition continues when a result is missing, so that all its dependencies are found in as few rounds as possible.
Its parts are used only when nothing was missing.
"""

from collections.abc import Iterable, Mapping, Set
from functools import cached_property, partial
from itertools import repeat
from typing import Any, Literal, NamedTuple, TypeVar, cast

import msgspec

from mesh.chains import L7_PROTOCOLS
from mesh.localities import UNKNOWN_LOCALITY
from mesh.naming import PREPARED_QUERY, gateway_wildcards, local_cluster_name
from mesh.policies.selection import Workload, select, workload_of
from mesh.requests import Normalization
from mesh.services.labels import DEFAULTS, KUBERNETES_NAMESPACE, metadata_key
from mesh.snapshot.calls.callers import CallerFact, IsHome, IsSelected, OwnNamespace
from mesh.snapshot.calls.shared_parts import SharedCalls
from mesh.snapshot.dependencies import (
    Chain,
    Dependency,
    EnabledFeatures,
    Endpoints,
    Entry,
    Instances,
    Intentions,
    NamespacesEnabled,
    Rules,
)
from mesh.snapshot.endpoints import is_address, is_socket_path
from mesh.snapshot.parts import (
    AppProtocol,
    Cluster,
    Endpoint,
    Extension,
    KeyPair,
    Listener,
    RouteTable,
    TlsVersions,
    TrustBundle,
    UdpListener,
)
from mesh.snapshot.peer_paths import PeerPath
from mesh.snapshot.settings import BOOTSTRAP_FLAGS, PROXY_KEYS, Settings
from mesh.wasm.references import Module, ModuleState
from model.budget import charge
from model.kinds import EntryKind, ServiceKind
from model.namespaces import ANY_NAMESPACE, Stored, partition_problem, resolve, spelled, stored
from model.scoped_ids import ScopedID
from model.structs.catalog import ExposePath, Locality, NodeService, ServiceRef, Upstream
from model.structs.config_entries import (
    MeshConfigEntry,
    MeshDirectionalTLSConfig,
    MeshTLSConfig,
    RequestNormalizationMeshConfig,
)
from model.structs.routing import CallerSelector
from model.structs.workload_policy import PolicyAuthorization, PolicyRule, WorkloadPolicyConfigEntry

T = TypeVar("T")
ActivatorPorts = tuple[tuple[tuple[str, int], int], ...]
"""For a service that starts on demand: each of its addresses, and the loopback port through which it is called."""
_MISSING = repeat(object())
_DENY_ALL = PolicyAuthorization(action="deny", rules=[PolicyRule()])
_UNKNOWN_RULES = Rules(policies=(WorkloadPolicyConfigEntry(name="unknown-intentions", authorization=_DENY_ALL),))


class PodServices(NamedTuple):
    """The proxy registrations that one Envoy of a Pod serves; `first` is the ID that it was started with."""

    first: ScopedID
    main: NodeService
    further: tuple[NodeService, ...] = ()


class RunningPlugin(NamedTuple):
    """A plugin of a proxy's last snapshot, with its module if that was pulled."""

    extension: Extension
    module: Module | None


class Registration(NamedTuple):
    """A proxy as registered with its agent, central defaults included.

    `default_allow`: whether services may call each other where no intention matches. `exposed` are paths that the
    agent's own checks request through the proxy, `domains` those of the agent's DNS. Without `reads_http` the data
    plane only carries bytes, so routers, splitters and everything else about requests is left out. `consul_version` is
    the one that lictor emulates. `has_ipv6`: whether connections by IPv6 may be redirected to the proxy, too.
    `locality` is where the proxy runs, if that is known. `recursors` are the DNS servers for names outside the mesh,
    for a proxy that may have to answer DNS requests, else None. For the sidecar of a `pod`, `service` is its main one.
    `peer_paths` are those that the proxy is serving, and may keep; `plugins` likewise.
    """

    service: NodeService
    node_address: str
    datacenter: str
    default_allow: bool = True
    exposed: tuple[ExposePath, ...] = ()
    domains: tuple[str, ...] = ("consul",)
    reads_http: bool = True
    consul_version: str = "1.16.4"
    has_ipv6: bool = False
    locality: Locality = UNKNOWN_LOCALITY
    recursors: tuple[Endpoint, ...] | None = None
    pod: PodServices | None = None
    activator_ports: ActivatorPorts = ()
    peer_paths: Mapping[ServiceRef, Set[PeerPath]] = {}
    plugins: tuple[RunningPlugin, ...] = ()


class Unavailable(NamedTuple):
    """A placeholder for a missing result: the servers rejected the query or are unreachable, for this reason."""

    reason: str


Results = Mapping[Dependency[Any], Any]
"""By dependency: what its `extract` returned for the reply, or `Unavailable`."""


def find_results(results: Results, dependencies: Iterable[Dependency[Any]]) -> tuple[object, ...]:
    """Return what tells whether a composition with some dependencies is still valid."""
    return tuple(map(results.get, dependencies, _MISSING))


def _add_problem(problems: list[str], text: str) -> None:
    if text not in problems:
        problems.append(text)


def destination_of(upstream: Upstream) -> ServiceRef:
    """Return the service of an upstream whose namespace a `Draft` has resolved."""
    return ServiceRef(upstream.destination_name, stored(upstream.destination_namespace))


def replaces_other_mesh(proxy: NodeService) -> bool:
    """Return whether a proxy has the defaults of Istio and Linkerd: a Pod's under `-replace`, or a Gateway's."""
    key = KUBERNETES_NAMESPACE if proxy.kind == ServiceKind.API_GATEWAY else metadata_key(DEFAULTS)
    return key in (proxy.meta or ())


class Draft:
    """A snapshot that is being composed."""

    def __init__(self, registration: Registration, results: Results, is_shared: bool = False) -> None:
        """`is_shared`: the parts are for many proxies, and the registration has only what those have in common."""
        self.is_shared = is_shared
        """Whether it is for the calls that transparent proxies share, and so for no proxy in particular."""
        self.registration = registration
        self.service = registration.service
        self.datacenter = registration.datacenter
        self.results = results
        self.dependencies: set[Dependency[Any]] = set()
        self.missing = False
        self.listeners: list[Listener] = []
        self.routes: dict[str, RouteTable] = {}
        self.clusters: dict[str, Cluster] = {}
        self.endpoints: dict[str, tuple[Endpoint, ...]] = {}
        self.certificates: dict[str, KeyPair] = {}
        self.peers: dict[str, TrustBundle] = {}
        """The CA roots of each peer whose services call or are called."""
        self.current_paths: set[PeerPath] = set()
        self.kept_paths: set[PeerPath] = set()
        self.extensions: list[Extension] = []
        self.modules: dict[str, Module] = {}
        self.missing_modules: dict[str, ModuleState] = {}
        self.awaits_modules = False
        self.wanted_calls: SharedCalls | None = None
        """For a transparent proxy, the result of `describe_calls`."""
        self.udp_listeners: list[UdpListener] = []
        self.problems: list[str] = []
        self.inbound_suffix = ""
        """Distinguishes the inbound clusters and route tables of a Pod's services."""
        self.further: list[Draft] = []
        """The drafts for the inbound side of a Pod's further services."""
        self.dns_names: set[str] = set()
        """Host names that the proxy's certificate must be valid for."""
        config = registration.service.proxy.config
        # Do not give the settings a bound method of this object: the reference cycle would keep a gateway's whole state
        # alive until the next garbage collection.
        self.add_problem = partial(_add_problem, self.problems)
        """Adds a setting that cannot be applied to the problems, once."""
        self.settings = Settings(config, "the proxy's configuration", self.add_problem, PROXY_KEYS)
        for key in BOOTSTRAP_FLAGS:
            self.settings.flag(key)  # Reports a wrong value.
        upstreams = filter(self._check_partition, self.service.proxy.upstreams or ())
        self.upstreams = [self._resolve_upstream(item) for item in upstreams]
        """Those of the registration, each with its namespace in stored form."""

    def add_further(self, service: NodeService) -> "Draft":
        """Return the draft for another registration of the Pod, which has its own listeners and extensions."""
        draft = Draft(self.registration._replace(service=service), self.results)
        self.dependencies |= draft.dependencies  # Those of its upstreams.
        draft.dependencies, draft.routes, draft.peers = self.dependencies, self.routes, self.peers
        draft.clusters, draft.endpoints, draft.certificates = self.clusters, self.endpoints, self.certificates
        draft.current_paths, draft.kept_paths = self.current_paths, self.kept_paths
        self.further.append(draft)
        return draft

    def list_earlier_paths(self, service: ServiceRef) -> Set[PeerPath]:
        """Return the paths of peers to a service that may be added to the `kept_paths`."""
        return self.registration.peer_paths.get(service, frozenset())

    def ask(self, fact: CallerFact[T]) -> T:
        """Return the answer to a question about the proxy."""
        answer = self.require(fact) if self.is_shared else None
        return fact.answer(self.service, self.registration.locality) if answer is None else answer

    @property
    def namespace(self) -> Stored:
        """That of the proxy."""
        return self.ask(OwnNamespace()) if self.is_shared else self.service.namespace

    def is_own(self, namespace: str) -> bool:
        """Return whether that is the name of the proxy's namespace."""
        return namespace == spelled(self.namespace)

    def is_home(self, namespace: str) -> bool:
        """Return whether the proxy counts to a namespace for external hosts."""
        return self.ask(IsHome(namespace))

    def is_selected(self, selector: CallerSelector | None) -> bool:
        """Return whether a route or a setting for some callers applies to the proxy; None selects all."""
        return selector is None or self.ask(IsSelected.of(selector))

    def local_cluster_name(self, port: str) -> str:
        """Return the cluster for a port of the sidecar's service; `port` is "" for the default one."""
        return local_cluster_name(port + self.inbound_suffix)

    @property
    def has_namespaces(self) -> bool:
        """Whether namespaces are enabled. Until then those that a registration names have no effect, as in Consul."""
        if self.service.namespace:  # Shared parts do not ask for it, as all namespaces can then have the same.
            return True
        dependency = NamespacesEnabled(self.datacenter)
        # Without an answer from the servers, another namespace must not be taken for `default`.
        return bool(self.require(dependency)) or isinstance(self.results.get(dependency), Unavailable)

    @property
    def every_namespace(self) -> Stored:
        """The namespace of a dependency on all rows."""
        return ANY_NAMESPACE if self.has_namespaces else ""

    def rules(self, workload: Workload) -> Rules:
        """Return the intentions to a workload's service, and the policies that select the workload."""
        place = workload.kubernetes_namespace
        dependency = Intentions(workload.name, self.datacenter, place, namespace=workload.namespace)
        rules = self.require(dependency)
        if rules is None:
            # One of the services behind a terminating gateway, or in a Pod, must not hold up the others.
            pod = self.registration.pod
            if self.service.kind != ServiceKind.TERMINATING_GATEWAY and not (pod and self.service in pod.further):
                self.missing = True
            return _UNKNOWN_RULES
        charge(len(rules.policies))
        return rules._replace(policies=tuple(select(rules.policies, workload))) if rules.policies else rules

    @cached_property
    def policies(self) -> tuple[WorkloadPolicyConfigEntry, ...]:
        """The workload policies that select the proxy, the most specific first."""
        workload = workload_of(self.service)
        return self.rules(workload).policies if workload is not None else ()

    def resolve(self, named: str) -> Stored:
        """Return the stored form of a namespace that the proxy or its entry names; "" means the proxy's own."""
        namespace = resolve(named, self.namespace)
        return namespace if namespace and self.has_namespaces else ""

    def _check_partition(self, upstream: Upstream) -> bool:
        """Return whether an upstream can be used; one in another partition must not lead to its local namesake."""
        if (problem := partition_problem(upstream.destination_partition)) and self.has_namespaces:
            self.add_problem(f"upstream {upstream.destination_name}: {problem}")
            return False
        return True

    def _resolve_upstream(self, upstream: Upstream) -> Upstream:
        is_query = upstream.destination_type == PREPARED_QUERY  # All namespaces share them.
        namespace = "" if is_query else self.resolve(upstream.destination_namespace)
        if namespace == upstream.destination_namespace:
            return upstream
        return msgspec.structs.replace(upstream, destination_namespace=namespace)

    def local_chain(self, service: ServiceRef, port: str = "") -> Chain:
        """Return the dependency on a service's chain in this datacenter, without overrides."""
        return Chain(service.name, self.datacenter, self.datacenter, port=port.lower(), namespace=service.namespace)

    def require(self, dependency: Dependency[T]) -> T | None:
        """Return the result of a dependency; None if it is missing, unavailable, or None itself."""
        charge(10)
        self.dependencies.add(dependency)
        if dependency not in self.results:
            self.missing = True
            return None
        result: T | Unavailable = self.results[dependency]
        if isinstance(result, Unavailable):
            self.add_problem(result.reason)
            return None
        return result

    def request(self, dependency: Dependency[T]) -> T | None:
        """Return the result of a dependency that the snapshot does not wait for; None while there is none."""
        charge(10)
        self.dependencies.add(dependency)
        result: T | Unavailable | None = self.results.get(dependency)
        return None if isinstance(result, Unavailable) else result

    def has_gate(self, name: str, if_unknown: bool) -> bool:
        """Return whether one of the `GATES_OF_PROXIES` is enabled. Consul's servers name no features."""
        features = self.require(EnabledFeatures(self.datacenter))
        if features is None:
            return if_unknown
        return name in features or not features

    def entry(self, kind: str, name: str, named: str = "") -> Any:
        """Return a configuration entry, or None; it is in the proxy's namespace unless another is `named`."""
        return self.require(Entry(kind, name, self.datacenter, namespace=self.resolve(named)))

    def instances(self, dependency: Dependency[Instances]) -> Instances:
        """Return the result of a dependency on instances, with the Pods without a proxy if this proxy calls those."""
        is_local = isinstance(dependency, Endpoints) and dependency.connect and not (dependency.peer or dependency.wan)
        if is_local and self.calls_unproxied:
            dependency = msgspec.structs.replace(dependency, unproxied=True)
        return self.require(dependency) or Instances(endpoints=None)

    @cached_property
    def calls_unproxied(self) -> bool:
        """Whether it is the Envoy of a Pod with a replaced mesh's defaults, or of a gateway on Kubernetes."""
        return self.has_kubernetes_defaults and not self.mesh.transparent_proxy.mesh_destinations_only

    @cached_property
    def has_kubernetes_defaults(self) -> bool:
        """Whether it is an Envoy, and `replaces_other_mesh`."""
        return replaces_other_mesh(self.service) and self.registration.reads_http

    @property
    def _has_default_limits(self) -> bool:
        """Istio and Linkerd have none, and a gateway on the way must not undercut the limits of its callers."""
        is_relay = self.service.kind in (ServiceKind.MESH_GATEWAY, ServiceKind.TERMINATING_GATEWAY)
        return not (is_relay or self.has_kubernetes_defaults)

    def add_cluster(self, cluster: Cluster, endpoints: tuple[Endpoint, ...] | None = ()) -> None:
        """Add a cluster; the first one with a given name wins.

        Endpoints with host names make it a DNS cluster. None means that they are unknown: proxies keep their current
        ones.
        """
        if cluster.name in self.clusters:
            return
        hosts = (item.address for item in cluster.endpoints if not is_socket_path(item.address))
        if cluster.discovery == "static" and not all(map(is_address, hosts)):
            cluster = msgspec.structs.replace(cluster, discovery="strict-dns")
        if endpoints and any(not is_address(endpoint.address) for endpoint in endpoints):
            kind = self.settings.choice("envoy_dns_discovery_type", ("STRICT_DNS", "LOGICAL_DNS"))
            strict = len(endpoints) > 1 or kind == "STRICT_DNS"
            cluster = msgspec.structs.replace(
                cluster, discovery="strict-dns" if strict else "logical-dns", endpoints=endpoints
            )
        if not self._has_default_limits:
            cluster = msgspec.structs.replace(cluster, has_default_limits=False)
        self.clusters[cluster.name] = cluster
        if cluster.discovery == "endpoints" and endpoints is not None:
            self.endpoints[cluster.name] = endpoints

    def add_gateway_names(self, label: str, namespaces: Iterable[Stored]) -> None:
        """Make the certificate valid for the DNS names of the services behind a gateway; see `gateway_wildcards`."""
        for namespace in namespaces:
            for domain in self.registration.domains:
                self.dns_names.update(gateway_wildcards(label, self.datacenter, domain, namespace))

    def socket_path(self, path: str) -> str:
        """Return the address of a socket in the registration; Envoy finds a relative one in its working directory."""
        return f"./{path}" if path and not is_socket_path(path) and self.registration.reads_http else path

    def protocol(self, text: str) -> AppProtocol:
        """Return the protocol of a service, as far as the proxy supports it: all others are TCP."""
        return cast(AppProtocol, text if text in L7_PROTOCOLS and self.registration.reads_http else "tcp")

    @property
    def bind_address(self) -> str:
        """The address to listen on: the registration's, or all addresses if that is empty or a host name."""
        if self.service.address.lower() == "localhost" and not self.registration.reads_http:
            return "127.0.0.1"  # As Consul's built-in proxy.
        if self.service.address and is_address(self.service.address):
            return self.service.address
        # A sidecar's default check dials the local address of its service.
        return "::" if ":" in self.registration.node_address + self.service.proxy.local_service_address else "0.0.0.0"

    @property
    def inbound_address(self) -> str:
        """The address at which a sidecar listens for calls from the mesh, and for its exposed paths."""
        return self.settings.string("bind_address") or self.bind_address

    @property
    def mesh(self) -> MeshConfigEntry:
        """The settings of the whole mesh."""
        entry = self.require(dependency := Entry(EntryKind.MESH, "mesh", self.datacenter))
        self.missing |= isinstance(self.results.get(dependency), Unavailable)  # Its restrictions would be lost.
        return entry if isinstance(entry, MeshConfigEntry) else MeshConfigEntry()

    @property
    def client_certificate(self) -> Literal["set", "drop"]:
        """Whether callers' mesh certificates are forwarded to services; see `HttpProxy`."""
        http = self.mesh.http
        return "drop" if http is not None and http.sanitize_x_forwarded_client_cert else "set"

    def normalization(self, matches_paths: bool) -> Normalization:
        """Return how incoming requests are normalized.

        Where rules match paths, no other spelling may bypass them unless the mesh's entry says so.
        """
        config = request_normalization(self.mesh)
        is_disabled = config is not None and config.insecure_disable_path_normalization
        is_strict = matches_paths and not is_disabled
        config = config or RequestNormalizationMeshConfig(insecure_disable_path_normalization=not is_strict)
        return Normalization(
            paths=not config.insecure_disable_path_normalization,
            merge_slashes=is_strict or config.merge_slashes,
            escaped_slashes=config.path_with_escaped_slashes_action or ("UNESCAPE_AND_FORWARD" if is_strict else ""),
            underscores=config.headers_with_underscores_action,
        )

    def tls_versions(self, incoming: bool) -> TlsVersions:
        """Return the bounds of TLS for one direction."""
        tls = self.mesh.tls or MeshTLSConfig()
        versions, accepted = tls_versions(tls.incoming if incoming else tls.outgoing), tls_versions(tls.incoming)
        if incoming:
            return versions
        if not versions.groups and not self.registration.reads_http:
            # The built-in proxy offers only P-256 by default, which others may not accept then.
            versions = msgspec.structs.replace(versions, groups=accepted.groups)
        if versions.maximum:
            return versions
        # By default Envoy connects with at most TLS 1.2, which has no post-quantum key exchange. But configured cipher
        # suites would have no effect with TLS 1.3.
        has_suites = versions.ciphers or accepted.ciphers
        if has_suites and "TLSv1_3" not in (versions.minimum, accepted.minimum):
            return versions
        return msgspec.structs.replace(versions, maximum="TLSv1_3")


def request_normalization(mesh: MeshConfigEntry) -> RequestNormalizationMeshConfig | None:
    """Return the settings for incoming requests, if the entry has any."""
    incoming = mesh.http.incoming if mesh.http is not None else None
    return incoming.request_normalization if incoming is not None else None


def tls_versions(config: MeshDirectionalTLSConfig | None) -> TlsVersions:
    """Return an entry's bounds of TLS as a part."""
    if config is None:
        return TlsVersions()
    return TlsVersions(
        config.tls_min_version,
        config.tls_max_version,
        tuple(config.cipher_suites or ()),
        tuple(config.ecdh_curves or ()),
    )
