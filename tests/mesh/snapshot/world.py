"""A cluster to compose snapshots from: the real endpoints over a state machine, without sockets or clocks."""

from types import SimpleNamespace
from typing import Any, cast

import msgspec
import yaml

from agent.proxies.key_discovery import KeyDiscovery
from mesh.documents.names import Names
from mesh.documents.translation import translate
from mesh.localities import UNKNOWN_LOCALITY
from mesh.services.central_defaults import defaults_name, upstreams_of, with_defaults
from mesh.snapshot.calls import sections
from mesh.snapshot.calls.allowed_upstreams import ClassUpstreams
from mesh.snapshot.calls.requests import with_allowed
from mesh.snapshot.calls.shared_parts import Calls, SharedCalls
from mesh.snapshot.calls.transparent import CallsComposition, compose_calls
from mesh.snapshot.compose import compose
from mesh.snapshot.dependencies import Dependency, Identity, KeysAddress, PluginModule, Roots
from mesh.snapshot.draft import ActivatorPorts, PodServices, Registration, Unavailable
from mesh.snapshot.parts import Cluster, Endpoint, Leaf, Listener, RouteTable, Snapshot, TrustBundle
from mesh.snapshot.peer_paths import PathHistory
from mesh.snapshot.proxy_agents import Agents, AgentsOfNodes
from mesh.wasm.references import ModuleState
from model.errors import RpcError
from model.go.weak_decode import decode_weakly
from model.scoped_ids import ScopedID
from model.store.watches import Watch
from model.structs.catalog import Node, NodeService
from model.structs.config_rpc import CONFIG_ENTRY_KINDS
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.leader.gateway_controller import GatewayController
from server.query.context import Context
from server.query.dispatch import dispatch
from tests.server.endpoints.fake import FakeServer
from tests.support.namespaces import create_command

TRUST = "11111111-2222-3333-4444-555555555555.consul"
TAIL = f"default.dc1.internal.{TRUST}"


class _Server(FakeServer):
    @property
    def ca(self) -> Any:
        return SimpleNamespace(trust_domain=TRUST)


class World:
    """Services and entries, and the snapshots that follow from them."""

    def __init__(self) -> None:
        self.server = _Server()
        for key in ("virtual-ips", "virtual-ips-term-gateway"):
            marker = SystemMetadataRequest(op="upsert", entry=SystemMetadataEntry(key=key, value="true"))
            self.server.store.metadata.apply(1, marker)
        catalog = self.server.store.catalog
        catalog.put_node(1, Node(node="s1", address="10.0.0.7", datacenter="dc1"))
        catalog.put_service(1, "s1", NodeService(id="consul", service="consul", meta={"version": "1.16.4"}))
        self.token = ""
        """For writing entries."""
        self.default_allow = True
        self.has_ipv6 = False
        self.reads_http = True
        self.now = 0.0
        self.peer_paths: dict[str, PathHistory] = {}
        """For the proxies, by ID, that are to remember their earlier snapshots."""
        self.recursors: tuple[Endpoint, ...] | None = None
        self.activator_ports: ActivatorPorts = ()
        self.modules: dict[str, ModuleState] = {}
        self.consul_nodes: set[str] = set()
        self.has_older_agents = False
        self.revocations = 0
        self.asked: list[Dependency[Any]] = []
        self.answers: dict[Dependency[Any], Any] = {}
        self.composed_calls: set[SharedCalls] = set()
        self._earlier: dict[SharedCalls, tuple[CallsComposition, dict[Dependency[Any], Any]]] = {}

    async def write(self, **raw: Any) -> None:
        """Write a configuration entry."""
        cls = CONFIG_ENTRY_KINDS[raw["Kind"]]
        ignored = frozenset() if "kind" in cls.__struct_fields__ else frozenset(("kind",))
        await self.server.call(
            "ConfigEntry.Apply", op="upsert", entry=decode_weakly(cls, raw, ignored=ignored), token=self.token
        )

    async def write_documents(self, text: str, names: Names | None = None, remark: str = "") -> list[Any]:
        """Write and return the entries of YAML documents, which must have no problem but the one with a `remark`."""
        translation = translate(yaml.safe_load_all(text), names)
        reasons = [problem.reason for problem in translation.problems]
        assert [remark in reason for reason in reasons] == ([True] if remark else []), reasons
        for item in translation.entries:
            await self.server.call("ConfigEntry.Apply", op="upsert", entry=item.entry)
        return [item.entry for item in translation.entries]

    async def create_namespaces(self, *names: str) -> None:
        """Create namespaces, which enables them."""
        for name in names:
            await self.server.raft.propose(create_command(name))

    async def bind(self) -> None:
        """Do what the leader does about API gateways."""
        while await GatewayController(cast(Context, self.server)).reconcile(Watch()):
            pass

    async def register(self, node: str, address: str, status: str = "passing", **service: Any) -> NodeService:
        """Register an instance on a node, with a check of that status."""
        body = {"ID": service.get("Service", ""), **service}
        check = {"CheckID": f"c-{body['ID']}", "Name": "c", "Status": status, "ServiceID": body["ID"]}
        await self.server.call_wire(
            "Catalog.Register", {"Datacenter": "dc1", "Node": node, "Address": address, "Service": body, "Check": check}
        )
        rows = self.server.store.catalog.within(body.get("Namespace", "")).instances_on(node)
        return next(row.service for row in rows if row.service.id == body["ID"])

    async def sidecar(self, name: str, address: str = "10.0.0.1", status: str = "passing", **proxy: Any) -> NodeService:
        """Register a service (`NAME` or `NAMESPACE/NAME`) with a sidecar on a node of its own; returns the sidecar."""
        node = f"node-{name}".replace("/", "-")
        namespace, _, name = name.rpartition("/")
        await self.register(node, address, status, Service=name, Port=8080, Namespace=namespace)
        return await self.register(
            node,
            address,
            status,
            ID=f"{name}-sidecar-proxy",
            Service=f"{name}-sidecar-proxy",
            Kind="connect-proxy",
            Port=21000,
            Proxy={"DestinationServiceName": name, "LocalServicePort": 8080, **proxy},
            Namespace=namespace,
        )

    async def answer(self, dependency: Dependency[Any]) -> Any:
        """The response that the agent would receive."""
        self.asked.append(dependency)
        if isinstance(dependency, Identity):
            return Leaf(
                f"certificate of {ScopedID(dependency.service, dependency.namespace)} for {dependency.dns_names}",
                "key",
                1e10,
            )
        if isinstance(dependency, Roots):
            return TrustBundle(TRUST, ("root",), revocations=self.revocations)
        if isinstance(dependency, AgentsOfNodes):
            nodes = set(dependency.nodes)
            return Agents(has_consul=bool(nodes & self.consul_nodes), has_older=bool(nodes) and self.has_older_agents)
        if isinstance(dependency, PluginModule):
            return self.modules.get(dependency.url, ModuleState(problem="is being pulled"))
        try:
            if isinstance(dependency, KeysAddress):
                return await KeyDiscovery(dependency.url).call("", dependency.request())
            return dependency.extract(
                await dispatch(self.server, dependency.method, dependency.args(self.server.store.namespaces.enabled))
            )
        except RpcError as error:
            return Unavailable(error.text)

    async def compose(self, service: NodeService, pod: PodServices | None = None) -> Snapshot:
        """Compose a proxy's snapshot, with the shared parts among its own."""
        return (await self.compose_shared(service, pod)).whole()

    async def compose_shared(self, service: NodeService, pod: PodServices | None = None) -> Snapshot:
        """Compose a proxy's snapshot, resolving dependencies until none is missing."""
        config = await self.server.call(
            "ConfigEntry.ResolveServiceConfig",
            name=defaults_name(service),
            namespace=service.namespace,
            upstream_ids=upstreams_of(service),
        )
        paths = self.peer_paths.get(service.id, PathHistory())
        registration = Registration(with_defaults(service, config), "10.0.0.9", "dc1", self.default_allow)._replace(
            has_ipv6=self.has_ipv6,
            reads_http=self.reads_http,
            locality=service.locality or UNKNOWN_LOCALITY,
            recursors=self.recursors,
            pod=pod,
            activator_ports=self.activator_ports,
            peer_paths=paths.list_keepable(self.now),
        )
        self.answers, calls = {}, dict[Dependency[Any], Any]()
        for _ in range(20):
            found = compose(registration, self.answers | calls)
            if found.snapshot is not None:
                paths.record(found.peer_paths, self.now)
                return found.snapshot
            for dependency in found.dependencies - self.answers.keys() - calls.keys():
                if isinstance(dependency, SharedCalls):
                    calls[dependency] = await self._compose_calls(dependency)
                else:
                    self.answers[dependency] = await self.answer(dependency)
        raise AssertionError("needs without end")

    async def _compose_calls(self, wanted: SharedCalls) -> Calls:
        """Compose shared parts from nothing, and check that an update of the last ones has the same result."""
        if wanted.allowed.caller_class is not None:
            of_class = ClassUpstreams("dc1", wanted.allowed.caller_class, namespace=wanted.namespace)
            wanted = with_allowed(wanted, await self.answer(of_class), wanted.namespace)
        self.composed_calls.add(wanted)
        for _ in range(10):
            sections._LATEST.clear()
            found = compose_calls(wanted, self.answers)
            if found.calls is not None:
                earlier, answers = self._earlier.get(wanted, (CallsComposition(), {}))
                changed = {item for item in earlier.dependencies if answers.get(item) != self.answers.get(item)}
                again = compose_calls(wanted, self.answers, earlier, changed)
                assert describe_calls(again) == describe_calls(found), "what is left from earlier only saves time"
                self._earlier[wanted] = again, dict(self.answers)
                return again.calls
            missing = found.dependencies - self.answers.keys()
            assert missing, "needs what it cannot get"
            for dependency in missing:
                self.answers[dependency] = await self.answer(dependency)
        raise AssertionError("needs without end")


def describe_calls(composition: CallsComposition) -> tuple[Any, ...]:
    """The contents of shared parts, which compare by identity themselves."""
    calls = composition.calls
    return composition.dependencies, calls.summary, msgspec.structs.astuple(calls.outline), calls.endpoints


def listener(snapshot: Snapshot, begins: str) -> Listener:
    """The only listener whose name starts with `begins`."""
    (found,) = [one for one in snapshot.listeners if one.name.startswith(begins)]
    return found


def cluster(snapshot: Snapshot, name: str) -> Cluster:
    """The cluster of a name."""
    (found,) = [one for one in snapshot.clusters if one.name == name]
    return found


def table(snapshot: Snapshot, name: str) -> RouteTable:
    """The route table of a name."""
    (found,) = [one for one in snapshot.routes if one.name == name]
    return found
