"""A cluster as seen through an agent's HTTP API with a token: implements `facts.Cluster`.

The caller provides the client: the CLI passes a connection, and the agent its own routes.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol, TypeVar

import msgspec

from mesh.explain.explain import explain
from mesh.explain.facts import Call, CallPath, InstanceQuery, ProxyReport, Unknown
from mesh.explain.findings import Explanation, Findings
from mesh.explain.traffic import MINUTES, add_recent_calls, select_pairs
from model.codec.wire import OWN_NAMESPACE, Wire, fields_of
from model.errors import (
    ACLNotFound,
    CaNotReady,
    ClusterUnavailable,
    ConnectDisabled,
    InvalidNamespace,
    NoPathToDatacenter,
    NotReadyForConsistentReads,
    RateLimited,
    TooManyReads,
    classify,
)
from model.filter import BAD_FILTER
from model.go.json import JsonError, from_json
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, Stored, spelled, stored
from model.parsers.config_entry_input import parse_entry
from model.structs.catalog import CheckServiceNode, ServiceRef
from model.structs.discovery_chain import CompiledDiscoveryChain
from model.structs.intentions import Intention
from model.structs.traffic import TrafficPair
from model.structs.workload_policy import WorkloadPolicyConfigEntry

T = TypeVar("T")
W = TypeVar("W", bound=Wire)
_CLUSTER_ERRORS = (
    *(ClusterUnavailable, NotReadyForConsistentReads, RateLimited, TooManyReads),
    *(ConnectDisabled, CaNotReady),
)
"""Cluster-level errors, which are unrelated to the requested data."""
_VALIDATING_PATHS = ("/v1/discovery-chain/", "/v1/peering/")
"""Paths that respond with an error where configuration is invalid."""
MAX_GATEWAYS = 10
"""Maximum number of gateway services that are queried."""


class ApiRefusal(Exception):
    """The agent refused a request that every explanation needs."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(body.decode("utf-8", "replace").strip())
        self.status = status
        self.body = body


class InvalidResponse(Exception):
    """A response has an unexpected form."""


class Headers(Protocol):
    """Headers of a response."""

    def get(self, name: str, /) -> Any:
        """Return the value of a header, None without it."""


class ApiClient(Protocol):
    """A client of an agent's API."""

    @property
    def token(self) -> str:
        """The token of its requests; "" for none."""

    def request(
        self, method: str, path: str, params: Mapping[str, Any] | None = None, body: bytes | None = None
    ) -> tuple[int, bytes, Headers]:
        """Send a request and return status, body and headers."""


def explain_with(api: ApiClient, call: Call, now: float, namespace: str = "") -> Explanation:
    """Explain a call with what an agent's API shows.

    Its services are as a user wrote them: those without a namespace are in `namespace`, or else in the token's. Raises
    ApiRefusal, InvalidNamespace, InvalidResponse and RegexpError.
    """
    try:
        cluster = ApiCluster(api)
        if cluster.has_namespaces:
            call = call.within(namespace or cluster.find_token_namespace())
        elif stored(namespace):
            raise InvalidNamespace(f'"{namespace}" does not exist, as namespaces are not enabled')
        explanation = explain(call, cluster, now)
        pairs = cluster.recent_calls(call)
        return explanation if pairs is None else add_recent_calls(explanation, call, pairs)
    except ApiRefusal as error:
        if not isinstance(classify(str(error)), _CLUSTER_ERRORS):
            raise
        findings = Findings()
        findings.hidden("servers-unavailable", f"The servers cannot be queried: {error}")
        return Explanation(str(call.source), str(call.destination), "unknown", tuple(findings))


class ApiCluster:
    """The cluster as an agent's API shows it. All queries may raise ApiRefusal and InvalidResponse."""

    def __init__(self, api: ApiClient) -> None:
        self._api = api
        self._cache: dict[Any, Any] = {}
        self._is_agent_hidden = False
        info = self._fetch("/v1/agent/self")
        self._is_agent_hidden = isinstance(info, Unknown)
        self._agent_info: dict[str, Any] = {} if isinstance(info, Unknown) else info or {}
        self.datacenter = str((self._agent_info.get("Config") or {}).get("Datacenter", ""))
        # Every token may read this kind, and only a cluster with namespaces accepts the parameter.
        status, body, _ = api.request("GET", f"/v1/config/{EntryKind.MESH}", {"ns": ANY_NAMESPACE, "stale": True})
        if status >= 429:
            raise ApiRefusal(status, body)
        self.has_namespaces = status == 200 or isinstance(classify(body.decode("utf-8", "replace")), ACLNotFound)

    def find_token_namespace(self) -> str:
        """Return the namespace of the client's token; `default` for an unknown one, or without ACLs."""
        try:
            token = self._fetch("/v1/acl/token/self")
        except ApiRefusal as error:
            if error.status != 401:
                raise
            token = None
        return spelled(token.get("Namespace", "") if isinstance(token, dict) else "")

    def _named(self, namespace: Stored) -> str:
        """Return the parameter `ns` for a namespace: without one, the token's would apply."""
        return spelled(namespace) if self.has_namespaces else ""

    def _fetch(self, path: str, params: dict[str, Any] | None = None, body: Any = None) -> Any:
        """Return a response's JSON; None for what does not exist. Each request is sent once."""
        key = msgspec.json.encode((path, params, body))
        if key not in self._cache:
            self._cache[key] = self._send(path, params, body)
        return self._cache[key]

    def _send(self, path: str, params: dict[str, Any] | None, body: Any) -> Any:
        raw = None if body is None else msgspec.json.encode(body)
        status, response, headers = self._api.request("GET" if raw is None else "POST", path, params, raw)
        text = response.decode("utf-8", "replace").strip()
        if status == 404:
            return None
        if status == 403:
            return Unknown("rights", text)
        error = classify(text) if status == 500 else None
        if isinstance(error, NoPathToDatacenter):
            return Unknown("unreachable", text)
        if error is not None and path.startswith(_VALIDATING_PATHS) and not isinstance(error, _CLUSTER_ERRORS):
            return Unknown("broken", text)
        if status != 200 and (params or {}).get("filter") and BAD_FILTER in text:
            return Unknown("broken", text.partition(BAD_FILTER)[2])
        if status != 200:
            raise ApiRefusal(status, response)
        try:
            data = msgspec.json.decode(response or b"null")
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise InvalidResponse(f"{path} does not respond like a Consul agent: {error}") from None
        filtered = headers.get("X-Consul-Results-Filtered-By-ACLs") == "true"
        if not data and (filtered or (self._is_agent_hidden and not self._api.token)):  # Not flagged if anonymous.
            return Unknown("rights", "ACLs hide them from this token")
        return data

    def instances(self, query: InstanceQuery) -> Sequence[CheckServiceNode] | Unknown:
        if query.kind:
            return self._gateways(query)
        family = "connect" if query.connect else "service"
        params = {
            "dc": query.datacenter,
            "peer": query.peer,
            "filter": query.filter,
            "ns": self._named(query.service.namespace),
        }
        rows = self._fetch(f"/v1/health/{family}/{query.service.name}", params)
        return _convert(rows, lambda data: [_to_struct(CheckServiceNode, item) for item in data or ()])

    def _gateways(self, query: InstanceQuery) -> Sequence[CheckServiceNode] | Unknown:
        """Return all instances of a kind in `default`, whatever the names of their services."""
        services = self._fetch("/v1/internal/ui/services", {"dc": query.datacenter, "ns": self._named("")})
        if isinstance(services, Unknown):
            return services
        result: list[CheckServiceNode] = []
        names = [item["Name"] for item in services or () if item.get("Kind") == query.kind and not item.get("PeerName")]
        for name in names[:MAX_GATEWAYS]:
            rows = self.instances(InstanceQuery(ServiceRef(name), query.datacenter))
            if isinstance(rows, Unknown):
                return rows
            result += rows
        return result

    def chain(self, service: ServiceRef, way: CallPath) -> CompiledDiscoveryChain | Unknown:
        params = {"compile-dc": way.datacenter, "port": way.port, "ns": self._named(service.namespace)}
        response = self._fetch(f"/v1/discovery-chain/{service.name}", params, {"OverrideProtocol": way.protocol})
        return _convert(response, lambda data: _to_struct(CompiledDiscoveryChain, (data or {}).get("Chain") or {}))

    def intentions(self, service: ServiceRef) -> Sequence[Intention] | Unknown:
        name = self._format(service)
        response = self._fetch(
            "/v1/connect/intentions/match", {"by": "destination", "name": name, "enforces-policies": True}
        )
        return _convert(response, lambda data: [_to_struct(Intention, item) for item in (data or {}).get(name) or ()])

    def _format(self, service: ServiceRef) -> str:
        """Return a service as the routes of intentions take it."""
        return f"{spelled(service.namespace)}/{service.name}" if self.has_namespaces else service.name

    def policies(self, service: ServiceRef) -> Sequence[WorkloadPolicyConfigEntry] | Unknown:
        response = self._fetch("/v1/connect/policies", {"destination": self._format(service)})
        return _convert(response, lambda data: [_to_struct(WorkloadPolicyConfigEntry, item) for item in data or ()])

    def default_allow(self, undecided: tuple[ServiceRef, ServiceRef] | None = None) -> bool | None:
        if undecided is not None:
            source, destination = map(self._format, undecided)
            response = self._fetch("/v1/connect/intentions/check", {"source": source, "destination": destination})
            if not isinstance(response, Unknown) and response is not None:
                return bool(response.get("Allowed"))
        settings = (self._agent_info.get("DebugConfig") or {}).get("ACLResolverSettings") or {}
        if "ACLsEnabled" not in settings:
            return None
        return not settings["ACLsEnabled"] or settings.get("ACLDefaultPolicy") != "deny"

    def entry(self, kind: str, name: str, namespace: Stored = "") -> Any | Unknown:
        response = self._fetch(f"/v1/config/{kind}/{name}", {"ns": self._named(namespace)})
        return _convert(response, lambda data: None if data is None else parse_entry(data))

    def list_entries(self, kind: str) -> Sequence[Any] | Unknown:
        try:
            response = self._fetch(f"/v1/config/{kind}", {"ns": self._named(ANY_NAMESPACE)})
        except ApiRefusal as error:
            if "invalid config entry kind" not in str(error):  # Older servers have no such entries.
                raise
            return []
        return _convert(response, lambda data: list(map(parse_entry, data or ())))

    def has_gate(self, name: str) -> bool | None:
        try:
            gate = self._fetch(f"/v1/operator/feature/{name}")
        except ApiRefusal:  # Older servers do not know it.
            return None
        return None if gate is None or isinstance(gate, Unknown) else bool(gate.get("EffectiveEnabled"))

    def lacks_namespace(self, namespace: Stored) -> bool:
        response = self._fetch(f"/v1/namespace/{namespace}")
        return response is None or (isinstance(response, dict) and "DeletedAt" in response)

    def recent_calls(self, call: Call) -> list[TrafficPair] | None:
        """Return the traffic of one end of a call; None if there are no statistics, or if they may hide the call's."""
        local = call.destination if call.source_peer else call.source
        params = {"service": local.name, "ns": self._named(local.namespace), "by": "pair", "since": f"{MINUTES}m"}
        try:
            status, body, headers = self._api.request("GET", "/v1/traffic/pairs", params)
            pairs = [_to_struct(TrafficPair, item) for item in msgspec.json.decode(body, type=list)]
        except (ApiRefusal, InvalidResponse, TimeoutError, msgspec.DecodeError):
            return None
        # A reply to an anonymous request does not say that it was filtered.
        may_hide = headers.get("X-Consul-Results-Filtered-By-ACLs") == "true" or (
            self._is_agent_hidden and not self._api.token
        )
        return None if status != 200 or (may_hide and not select_pairs(call, pairs)) else pairs

    def peering(self, peer: str) -> str | Unknown | None:
        response = self._fetch(f"/v1/peering/{peer}")
        if isinstance(response, Unknown) and response.why == "broken":  # Peering is turned off, so there are no peers.
            return None
        return _convert(response, lambda data: None if data is None else str(data.get("State", "")))

    def proxies(
        self,
        service: ServiceRef,
        nodes: Sequence[str],
        endpoints: Sequence[str] = (),
        datacenter: str = "",
        called: str = "",
    ) -> Sequence[ProxyReport] | Unknown:
        params = {
            "service": service.name,
            "ns": self._named(service.namespace),
            "node": list(nodes),
            "endpoint": list(endpoints),
            "called": called,
            "dc": datacenter,
        }
        response = self._fetch("/v1/internal/ui/proxies", params)
        if response is None:  # An older agent.
            return Unknown("unasked")
        return _convert(response, lambda data: [_to_struct(ProxyReport, item) for item in data])


def _convert(response: Any, converter: Callable[[Any], T]) -> T | Unknown:
    result: T | Unknown = response if isinstance(response, Unknown) else _with_stored_namespaces(converter(response))
    return result


def _with_stored_namespaces(value: Any) -> Any:
    """Return rows as tables have them: the API spells out `default` once namespaces are enabled."""
    if not isinstance(value, Wire):
        return list(map(_with_stored_namespaces, value)) if isinstance(value, list) else value
    own = {field.attribute for field in fields_of(type(value)) if field.namespace_marker is OWN_NAMESPACE}
    items = msgspec.structs.asdict(value).items()
    return type(value)(**{name: stored(item) if name in own else _with_stored_namespaces(item) for name, item in items})


def _to_struct(cls: type[W], data: Any) -> W:
    """Convert data to a struct; fields of newer agents are left out. Raises InvalidResponse."""
    try:
        return from_json(cls, data, unknown="ignore")
    except JsonError as error:
        raise InvalidResponse(f"unexpected response from the agent: {error}") from None
