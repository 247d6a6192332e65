"""The cluster queries that an explanation makes, and the placeholder for an unknown result."""

from collections.abc import Sequence
from typing import Annotated, Any, Literal, NamedTuple, Protocol

from mesh.explain.requests import Request
from mesh.localities import UNKNOWN_LOCALITY
from mesh.lookup import Lookup, bind_lookup
from model.codec.wire import OMIT, WIRE_OMIT, Wire
from model.errors import InvalidNamespace
from model.namespaces import Stored, check_name, partition_problem, spelled, stored
from model.structs.catalog import CheckServiceNode, Locality, ServiceRef
from model.structs.discovery_chain import CompiledDiscoveryChain, DiscoveryTarget
from model.structs.intentions import Intention
from model.structs.workload_policy import WorkloadPolicyConfigEntry


class Call(NamedTuple):
    """The call to explain. Without a `request` it is about connections, and about requests of every kind.

    If `peer` is set, the destination is a service that it exports; if `source_peer` is set, the source is in that peer.
    """

    source: ServiceRef
    destination: ServiceRef
    request: Request | None = None
    peer: str = ""
    source_peer: str = ""

    def within(self, namespace: str) -> "Call":
        """Return the call between two services as a user wrote them: `NAMESPACE/SERVICE`, or a name in `namespace`.

        Raises InvalidNamespace.
        """
        source, destination = (_parse_service(end.name, namespace) for end in (self.source, self.destination))
        return self._replace(source=source, destination=destination)

    def placeholders(self) -> dict[str, str]:
        """Return the two services for the commands in an advice."""
        return dict(zip(("SRC", "DST"), format_pair(self.source, self.destination), strict=True))


def _parse_service(text: str, namespace: str) -> ServiceRef:
    *outer, name = text.split("/")
    named = outer.pop() if outer else namespace
    if problem := partition_problem("/".join(outer)):
        raise InvalidNamespace(problem)
    check_name(named)
    return ServiceRef(name, stored(named or namespace))


def format_pair(source: ServiceRef, destination: ServiceRef) -> list[str]:
    """Return two names for users; if one has a namespace, the other has one too, even `default`."""
    is_plain = not source.namespace and not destination.namespace
    return [end.name if is_plain else f"{spelled(end.namespace)}/{end.name}" for end in (source, destination)]


def target_for(service: ServiceRef) -> DiscoveryTarget:
    """Return the target of calls that no chain applies to."""
    return DiscoveryTarget(service=service.name, namespace=spelled(service.namespace))


class Unknown(NamedTuple):
    """A placeholder for a result that is not available.

    `why`: the token lacks "rights"; the datacenter or peer is "unreachable"; it was "unasked", as only entries are
    known; or the entries contradict each other ("broken").
    """

    why: Literal["rights", "unreachable", "unasked", "broken"]
    reason: str = ""


class InstanceQuery(NamedTuple):
    """A query of instances: of a service, or of a `kind` of gateway; `connect` for their endpoints in the mesh.

    An empty datacenter is the caller's. `filter` is the expression of a subset.
    """

    service: ServiceRef = ServiceRef()
    datacenter: str = ""
    peer: str = ""
    connect: bool = False
    filter: str = ""
    kind: str = ""


class CallPath(NamedTuple):
    """The path of a call as the caller's proxy sees it, where it overrides the destination's entries.

    A proxy that only `carries_bytes` treats the destination as a TCP service, whatever its protocol. `nodes` are
    those whose agents have reported on it. `place` is its locality. `gateway_mode` is the mode of mesh gateways for
    calls to a peer. `port` is the named one that it calls, `router` the service whose routes it has for the
    destination. Calls of an `api_gateway` use that gateway's routes, and `plain` ones come without any proxy.
    `redelivers`: whether all the caller's proxies retry undelivered calls. `default_timeout` is theirs for requests in
    seconds, 0 for none, None if it is unknown. `lacks_route`: all are transparent, and report no way there.
    `is_grpc`: the callers are gRPC programs without proxies.
    """

    datacenter: str = ""
    peer: str = ""
    protocol: str = ""
    carries_bytes: bool = False
    nodes: tuple[str, ...] = ()
    place: Locality = UNKNOWN_LOCALITY
    gateway_mode: str = ""
    port: str = ""
    router: str = ""
    api_gateway: bool = False
    plain: bool = False
    redelivers: bool = False
    default_timeout: float | None = None
    lacks_route: bool = False
    is_grpc: bool = False


class ProxyState(Wire, frozen=True):
    """The state of a proxy of the queried agent: whether it is running, and whether its configuration is complete.

    `refused` has Envoy's reasons by kind of resource. Its certificate is valid until `valid_before` (Unix time). One
    without support for HTTP only `carries_bytes`. One that `redelivers` takes part in `mesh.snapshot.redelivery`.
    One that `is_stalled` accepts connections, but completes no handshake. One that is not up to date has a `sync_state`
    with a `sync_reason`; those, `admits_denied` and `closed_ports` are as in `ProxyStatus`. One that `is_refused`
    goes on with its last configuration, since its token no longer works. One that `has_earlier_listeners` goes on
    with those in place of all that it rejects. One that `may_lack_additions` has not accepted a newer upstream or
    right.
    """

    running: bool = False
    complete: bool = False
    problems: list[str] | None = None
    refused: dict[str, str] | None = None
    valid_before: float = 0.0
    carries_bytes: bool = False
    redelivers: bool = False
    is_stalled: Annotated[bool, OMIT, WIRE_OMIT] = False
    sync_state: Annotated[str, OMIT, WIRE_OMIT] = ""
    sync_reason: Annotated[str, OMIT, WIRE_OMIT] = ""
    has_earlier_listeners: Annotated[bool, OMIT, WIRE_OMIT] = False
    may_lack_additions: Annotated[bool, OMIT, WIRE_OMIT] = False
    is_refused: Annotated[bool, OMIT, WIRE_OMIT] = False
    admits_denied: Annotated[bool, OMIT, WIRE_OMIT] = False
    closed_ports: Annotated[list[int] | None, OMIT, WIRE_OMIT] = None


class PortTest(Wire, frozen=True):
    """The test of a port of a service by its own agent; `name` is "" for the default port.

    `problem` is "" if calls are possible; "connection", with the reason; "protocol" if the service does not speak the
    one in `reason`; or "silence" if it accepts a connection and does not respond. A UDP port has the `reason`
    "udp", and may be "closed" or "unseen".
    """

    address: str = ""
    name: Annotated[str, WIRE_OMIT] = ""
    problem: Annotated[str, WIRE_OMIT] = ""
    reason: Annotated[str, WIRE_OMIT] = ""


PROXY_QUERY = "lictor:proxies"
"""The name of the gossip query whose payload is a `ProxyQuery`."""
MAX_AGENTS = 200
"""Maximum number of agents queried at a time."""


class ProxyQuery(Wire, frozen=True):
    """A query for a service's proxies, or for a gateway. Each probes the `endpoints` (`address:port`) that it calls.

    `skip` is the number of responses that the sender already has. `called` is the label of a service that they call.
    """

    endpoints: Annotated[list[str] | None, WIRE_OMIT] = None
    service: str = ""
    skip: Annotated[int, WIRE_OMIT] = 0
    namespace: Annotated[Stored, WIRE_OMIT] = ""
    called: Annotated[str, WIRE_OMIT] = ""


class PodService(Wire, frozen=True):
    """A service of a Pod, with its namespace in stored form, and the Pod's ports to which it leads."""

    name: str = ""
    namespace: Annotated[Stored, WIRE_OMIT] = ""
    ports: list[int] | None = None


class ProxyReport(Wire, frozen=True):
    """The report of an agent about one of its proxies.

    `ports` are those of the service behind it, None if they could not be probed; `endpoints` are those of the query
    that cannot be reached, with the reason. `request_timeout` is its own for the service's responses, in seconds: 0 for
    none, None for Envoy's default. `pod_services` are those of a Pod that has several, the main one first.
    `lacks_route`: it is transparent, and has nothing for the `called` service of the query. A gRPC program is
    reported like a proxy, with the `server_ports` for which it has asked for rules, and itself as the endpoint.
    For it, `lacks_route` means that it has no channel to the `called` service.
    """

    endpoints: Annotated[dict[str, str] | None, WIRE_OMIT] = None
    id: str = ""
    node: str = ""
    ports: Annotated[list[PortTest] | None, WIRE_OMIT] = None
    state: ProxyState = ProxyState()
    request_timeout: Annotated[float | None, OMIT, WIRE_OMIT] = None
    pod_services: Annotated[list[PodService] | None, OMIT, WIRE_OMIT] = None
    server_ports: Annotated[list[int] | None, OMIT, WIRE_OMIT] = None
    lacks_route: Annotated[bool, OMIT, WIRE_OMIT] = False


class ProxyReports(Wire, frozen=True):
    """The response of an agent to a `ProxyQuery`; `more` means that further reports did not fit."""

    more: Annotated[bool, WIRE_OMIT] = False
    reports: list[ProxyReport] | None = None


class Cluster(Protocol):
    """The queries of a cluster."""

    @property
    def has_namespaces(self) -> bool:
        """Whether namespaces are enabled; until then, one in an upstream has no effect."""

    @property
    def datacenter(self) -> str:
        """The caller's datacenter; "" when it is unknown."""

    def instances(self, query: InstanceQuery) -> Sequence[CheckServiceNode] | Unknown:
        """Return instances with their checks, including failing ones."""

    def chain(self, service: ServiceRef, path: CallPath) -> CompiledDiscoveryChain | Unknown:
        """Return the discovery chain of a service."""

    def intentions(self, service: ServiceRef) -> Sequence[Intention] | Unknown:
        """Return the intentions about calls to a service, by precedence."""

    def policies(self, service: ServiceRef) -> Sequence[WorkloadPolicyConfigEntry] | Unknown:
        """Return the workload policies that may select instances of a service or gateway."""

    def default_allow(self, undecided: tuple[ServiceRef, ServiceRef] | None = None) -> bool | None:
        """Return whether services may call each other where no intention matches; None: unknown.

        `undecided` are a caller and a service without a matching intention: an agent may reveal the default for them
        when it hides it in general.
        """

    def entry(self, kind: str, name: str, namespace: Stored = "") -> Any | Unknown:
        """Return a configuration entry; None when there is none."""

    def list_entries(self, kind: str) -> Sequence[Any] | Unknown:
        """Return the entries of a kind in all namespaces, as far as they are visible."""

    def has_gate(self, name: str) -> bool | None:
        """Return whether a feature gate is enabled; None: unknown."""

    def lacks_namespace(self, namespace: Stored) -> bool:
        """Return whether a namespace is known not to exist, or to be being deleted."""

    def peering(self, peer: str) -> str | Unknown | None:
        """Return the state of the connection to a peer, such as "ACTIVE"; None without such a peer."""

    def proxies(
        self,
        service: ServiceRef,
        nodes: Sequence[str],
        endpoints: Sequence[str] = (),
        datacenter: str = "",
        called: str = "",
    ) -> Sequence[ProxyReport] | Unknown:
        """Return what the agents of `nodes` report about the proxies of a service; see `ProxyQuery`.

        Agents that do not respond are omitted. Endpoints are probed in the caller's datacenter only.
        """


def visible_lookup(cluster: Cluster) -> Lookup:
    """Return the lookup in those entries of a cluster that are visible."""
    return bind_lookup(lambda key: None if isinstance(entry := cluster.entry(*key), Unknown) else entry)
