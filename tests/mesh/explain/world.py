"""A small mesh in memory: `client` calls `db` through their sidecars. Tests break it, and ask why the call fails."""

import itertools
from collections.abc import Sequence
from typing import Any

import msgspec

from mesh.entries.validation import normalize_entry
from mesh.explain.entries import EntriesOnly
from mesh.explain.explain import explain
from mesh.explain.facts import Call, InstanceQuery, PortTest, ProxyReport, ProxyState, Unknown
from mesh.explain.findings import Explanation, Finding, Level
from mesh.explain.requests import Request
from model.filter import compile_filter
from model.go.weak_decode import decode_weakly
from model.structs.catalog import (
    CheckServiceNode,
    ConnectProxyConfig,
    HealthCheck,
    Node,
    NodeService,
    ServiceAddress,
    ServicePort,
    ServiceRef,
    Upstream,
    Weights,
)
from model.structs.config_rpc import CONFIG_ENTRY_KINDS

NOW = 1_000_000.0


class World(EntriesOnly):
    """Entries, instances with their checks, and proxy states; `hidden` and `away` list what cannot be queried."""

    def __init__(self) -> None:
        self.written: dict[Any, Any] = {}
        super().__init__(self.written)
        self.rows: list[tuple[str, CheckServiceNode]] = []
        self.states: dict[str, ProxyState | Unknown] = {}
        self.default: bool | None = True
        self.gates: dict[str, bool] = {}
        self.hidden: set[str] = set()
        self.away: dict[str, str] = {}
        self.closed: dict[int, str] = {}
        self.tested: dict[int, PortTest] = {}
        self.pods: set[str] = set()
        self.reported: dict[str, dict[str, Any]] = {}
        self.peers = {"east": "ACTIVE"}
        self._addresses = itertools.count(1)
        self.sidecar("client", upstreams=[Upstream(destination_name="db", local_bind_port=5432)])
        self.sidecar("db")

    def has_gate(self, name: str) -> bool | None:
        return self.gates.get(name)

    # Making it

    def write(self, **raw: Any) -> None:
        """Write an entry without validating it against the others, as a directory might contain it."""
        cls = CONFIG_ENTRY_KINDS[raw["Kind"]]
        ignored = frozenset(("kind", "name")) - set(cls.__struct_fields__)
        self.written[raw["Kind"], raw["Name"], raw.get("Namespace", "")] = normalize_entry(
            decode_weakly(cls, raw, ignored=ignored)
        )

    def register(self, service: NodeService, node: str, datacenter: str = "dc1") -> None:
        """Register an instance whose checks pass."""
        number = next(self._addresses)
        known = Node(node=node, address=f"10.0.0.{number}", datacenter=datacenter)
        checks = [HealthCheck(check_id="serfHealth", status="passing", node=node, output="Agent alive and reachable")]
        if service.kind == "connect-proxy":
            listening, alias = f"service:{service.id}:1", f"service:{service.id}:2"
            checks.append(HealthCheck(check_id=listening, name="Listening", status="passing", service_id=service.id))
            checks.append(HealthCheck(check_id=alias, status="passing", service_id=service.id, type="alias"))
        if service.kind:
            self.states[service.id] = ProxyState(running=True, complete=True, valid_before=NOW + 3600)
        else:
            own = HealthCheck(check_id=f"c-{service.id}", name="alive", status="passing", service_id=service.id)
            checks.append(own)
        self.rows.append((datacenter, CheckServiceNode(checks=checks, node=known, service=service)))

    def sidecar(
        self, name: str, number: int = 1, datacenter: str = "dc1", meta: dict[str, str] | None = None, **proxy: Any
    ) -> None:
        """Register an instance of a service and its sidecar on a node of their own; `name` may have a namespace."""
        namespace, _, name = name.rpartition("/")
        own, node = f"{name}-{number}", f"node-{name}-{number}"
        even = Weights(passing=1, warning=1)
        self.register(
            NodeService(id=own, service=name, port=8080, meta=meta, weights=even, namespace=namespace), node, datacenter
        )
        config = {"destination_service_name": name, "destination_service_id": own, "local_service_port": 8080, **proxy}
        beside = NodeService(
            id=f"{own}-sidecar-proxy",
            service=f"{name}-sidecar-proxy",
            kind="connect-proxy",
            port=21000,
            meta=meta,
            weights=even,
            tagged_addresses={"consul-virtual": ServiceAddress("240.0.0.1", 0)},
            proxy=ConnectProxyConfig(**config),
            namespace=namespace,
        )
        self.register(beside, node, datacenter)

    def remove(self, name: str) -> None:
        """Remove all instances of a name."""
        self.rows = [one for one in self.rows if one[1].service is None or one[1].service.service != name]

    def change(self, service_id: str, **fields: Any) -> None:
        """Change the registration of an instance; fields of its proxy are given as `proxy={…}`."""
        for position, (datacenter, row) in enumerate(self.rows):
            if row.service is not None and row.service.id == service_id:
                proxy = msgspec.structs.replace(row.service.proxy, **fields.pop("proxy", {}))
                service = msgspec.structs.replace(row.service, proxy=proxy, **fields)
                self.rows[position] = datacenter, msgspec.structs.replace(row, service=service)
                return
        raise AssertionError(service_id)

    def check(self, name: str, check_id: str, status: str = "critical", **fields: Any) -> None:
        """Set a check of the instances whose ID has this prefix; alias checks follow."""
        for position, (datacenter, row) in enumerate(self.rows):
            service = row.service
            assert service is not None
            if not service.id.startswith(name):
                continue
            checks = {one.check_id: one for one in row.checks or ()}
            if check_id in ("serfHealth", "_node_maintenance") or service.id == name:
                known = checks.get(check_id, HealthCheck(check_id=check_id, service_id=service.id))
                if check_id in ("serfHealth", "_node_maintenance"):
                    known = msgspec.structs.replace(known, service_id="")
                checks[check_id] = msgspec.structs.replace(known, status=status, **fields)
            elif service.kind and service.proxy.destination_service_id == name:
                alias = checks[f"service:{service.id}:2"]
                checks[alias.check_id] = msgspec.structs.replace(alias, status=status, output=f"{name} is {status}")
            self.rows[position] = datacenter, msgspec.structs.replace(row, checks=list(checks.values()))

    def state(self, proxy_id: str, **fields: Any) -> None:
        """Change the state of a proxy."""
        known = self.states[proxy_id]
        assert isinstance(known, ProxyState)
        self.states[proxy_id] = msgspec.structs.replace(known, **fields)

    # Asking it

    def instances(self, query: InstanceQuery) -> Sequence[CheckServiceNode] | Unknown:
        place = query.peer or query.datacenter or self.datacenter
        if place in self.away:
            return Unknown("unreachable", self.away[place])
        if str(query.service) in self.hidden:
            return Unknown("rights", f"service:read on {query.service} is missing")
        passes = compile_filter(query.filter, CheckServiceNode) if query.filter else lambda row: True
        return [row for where, row in self.rows if where == place and _is(row, query) and passes(row)]

    def intentions(self, service: ServiceRef) -> Any:
        if f"intentions:{service}" in self.hidden:
            return Unknown("rights", f"intention:read on {service} is missing")
        return super().intentions(service)

    def chain(self, service: ServiceRef, path: Any) -> Any:
        if f"chain:{service}" in self.hidden:
            return Unknown("rights", f"service:read on {service} is missing")
        return super().chain(service, path)

    def default_allow(self, undecided: tuple[ServiceRef, ServiceRef] | None = None) -> bool | None:
        return self.default

    def peering(self, peer: str) -> str | Unknown | None:
        return self.peers.get(peer)

    def proxies(
        self,
        service: ServiceRef,
        nodes: Sequence[str],
        endpoints: Sequence[str] = (),
        datacenter: str = "",
        called: str = "",
    ) -> Sequence[ProxyReport] | Unknown:
        reports = []
        for _, row in self.rows:
            assert row.node is not None and row.service is not None
            known, kind = row.service, row.service.kind
            name = known.proxy.destination_service_name if kind == "connect-proxy" else known.service
            if not kind or ServiceRef(name, known.namespace) != service or row.node.node not in nodes:
                continue
            state = self.states.get(known.id)
            if isinstance(state, Unknown):
                return state
            if state is not None:
                ports = None if known.id in self.pods else self._ports(known)
                more = self.reported.get(known.id, {})
                reports.append(ProxyReport(self._closed(endpoints), known.id, row.node.node, ports, state, **more))
        return reports

    def _closed(self, endpoints: Sequence[str]) -> dict[str, str]:
        return {one: self.closed[port] for one in endpoints if (port := int(one.rpartition(":")[2])) in self.closed}

    def _ports(self, proxy: NodeService) -> list[PortTest]:
        own = [ServicePort("", proxy.proxy.local_service_port), *(proxy.proxy.local_service_ports or ())]
        return [self.tested.get(one.port) or self._port(one) for one in own if not one.default]

    def _port(self, port: ServicePort) -> PortTest:
        reason = self.closed.get(port.port, "")
        return PortTest(f"127.0.0.1:{port.port}", port.name, "connection" if reason else "", reason)

    def explain(
        self, path: str = "", method: str = "GET", destination: str = "db", peer: str = "", **headers: str
    ) -> Explanation:
        """Why `client` can or cannot call the destination."""
        request = Request(path, method, headers) if path else None
        return explain(Call(ServiceRef("client"), ServiceRef(destination), request, peer).within(""), self, NOW)


def _is(row: CheckServiceNode, wanted: InstanceQuery) -> bool:
    service = row.service
    assert service is not None
    if wanted.kind:
        return service.kind == wanted.kind
    name = service.proxy.destination_service_name if wanted.connect and service.kind else service.service
    return ServiceRef(name, service.namespace) == wanted.service and (
        not wanted.connect or bool(service.kind) or service.connect.native
    )


def problems(explanation: Explanation) -> set[str]:
    """The kinds of all findings that indicate a problem."""
    return {one.kind for one in explanation.findings if one.level != Level.NOTE}


def said(explanation: Explanation, kind: str) -> Finding:
    """The first finding of a kind."""
    return next(one for one in explanation.findings if one.kind == kind)
