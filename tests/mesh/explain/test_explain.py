"""Faults injected into a working mesh: each is reported, and nothing else is."""

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

import pytest

from mesh.explain.explain import explain
from mesh.explain.facts import Call, PortTest, Unknown
from mesh.explain.findings import ADVICE
from mesh.services.stopped_agents import STOPPED_OUTPUT
from model.structs.catalog import (
    ConnectProxyConfig,
    Locality,
    NodeService,
    PeeredCallers,
    PeeredDecisions,
    PeeringServiceMeta,
    ServiceConnect,
    ServicePort,
    ServiceRef,
    Upstream,
    Weights,
)
from tests.mesh.explain.world import NOW, World, problems, said

CLIENT, DB = "client-1-sidecar-proxy", "db-1-sidecar-proxy"
EAST = MappingProxyType({"peer": "east"})
AUTHORIZER = {"GrpcService": {"Target": {"Service": {"Name": "authorizer"}}}}
FOR_OTHERS = PeeringServiceMeta(callers=PeeredCallers(names=["other"]))
NOT_FOR_CLIENT = PeeringServiceMeta(decisions=PeeredDecisions(allowed=["*"], denied=["client"]))
FOR_ALL = PeeringServiceMeta(decisions=PeeredDecisions(allowed=["*"]), sni=["db.default.default.west.external.x.y"])


class Fault(NamedTuple):
    """What is broken, the kinds that must be found (and no others), whether the call works, and a word of the text."""

    break_it: Callable[[World], Any]
    kinds: str
    works: str = "no"
    text: str = ""
    request: Mapping[str, str] = MappingProxyType({})


def upstream(**fields: Any) -> Upstream:
    return Upstream(**{"destination_name": "db", "local_bind_port": 5432, **fields})


def upstreams(*found: Upstream) -> Callable[[World], None]:
    return lambda world: world.change(CLIENT, proxy={"upstreams": list(found)})


def http(world: World) -> World:
    world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    return world


def subsets(world: World, **subset: Any) -> World:
    world.write(Kind="service-resolver", Name="db", DefaultSubset="v2", Subsets={"v2": subset})
    return world


def intention(world: World, name: str = "db", **source: Any) -> World:
    world.write(Kind="service-intentions", Name=name, Sources=[{"Name": "client", **source}])
    return world


def permissions(world: World, *found: dict[str, Any], **source: Any) -> World:
    return intention(http(world), Permissions=list(found), **source)


def permission(action: str, **match: Any) -> dict[str, Any]:
    return {"Action": action, "HTTP": match}


def split(world: World, *splits: tuple[float, str]) -> World:
    listed = [{"Weight": weight, "Service": name} for weight, name in splits]
    http(world).write(Kind="service-splitter", Name="db", Splits=listed)
    return world


def routes(world: World, *found: tuple[dict[str, Any], str]) -> World:
    listed = [{"Match": {"HTTP": match}, "Destination": {"Service": name}} for match, name in found]
    http(world).write(Kind="service-router", Name="db", Routes=listed)
    return world


def token_needed(world: World, *more: dict[str, Any]) -> World:
    """Requests to /admin need a token, others do not."""
    locations = [{"Header": {"Name": "X-Token"}}, {"Cookie": {"Name": "token"}}]
    keys = {"Local": {"JWKS": "e30="}}
    world.write(Kind="jwt-provider", Name="okta", Issuer="me", Locations=locations, JSONWebKeySet=keys)
    admin = {**permission("allow", PathPrefix="/admin"), "JWT": {"Providers": [{"Name": "okta"}]}}
    return permissions(world, admin, *more)


def answers(world: World, **answer: Any) -> World:
    listed = [{"Match": {"HTTP": {"PathExact": "/old"}}, "Destination": answer}]
    http(world).write(Kind="service-router", Name="db", Routes=listed)
    return world


def only_matches(world: World, path: str) -> World:
    """Answer all other requests with 404, as Istio does without a default route."""
    matched = {"Match": {"HTTP": {"PathPrefix": path}}, "Destination": {"Service": "db"}}
    others = {"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": {"DirectResponse": {"Status": 404}}}
    http(world).write(Kind="service-router", Name="db", Routes=[matched, others])
    return world


def failover(world: World, **to: Any) -> World:
    world.write(Kind="service-resolver", Name="db", Failover={"*": to})
    return world


def second_db(world: World) -> None:
    """Add an instance whose program is dead."""
    world.sidecar("db", 2, local_service_port=8081)
    world.closed[8081] = "connection refused"


def with_spare(world: World) -> None:
    failover(world, Service="spare").sidecar("spare", local_service_port=8081)


def redelivering(world: World) -> None:
    for proxy_id in world.states:
        world.state(proxy_id, redelivers=True)


def udp(world: World, problem: str = "") -> None:
    world.write(Kind="service-defaults", Name="db", Protocol="udp")
    world.tested[8080] = PortTest("127.0.0.1:8080", problem=problem, reason="udp")


def stop_agent(world: World) -> None:
    world.check("db-1", "serfHealth", output=STOPPED_OUTPUT)


def extension(world: World, name: str, **arguments: Any) -> World:
    """Give the service an Envoy extension."""
    extensions = [{"Name": name, "Arguments": arguments}]
    world.write(Kind="service-defaults", Name="db", Protocol="http", EnvoyExtensions=extensions)
    return world


def redirect(world: World, name: str = "db", **to: Any) -> World:
    world.write(Kind="service-resolver", Name=name, Redirect=to)
    return world


def gateway(world: World, **listener: Any) -> None:
    """Put an ingress gateway in the place of the client."""
    world.remove("client")
    world.remove("client-sidecar-proxy")
    world.register(NodeService(id="client", service="client", kind="ingress-gateway", port=80), "edge")
    services = [{"Name": listener.pop("service")}]
    world.write(Kind="ingress-gateway", Name="client", Listeners=[{"Port": 80, "Services": services}])


def leave_the_mesh(world: World) -> None:
    """Put a terminating gateway in the place of the service's sidecar."""
    proxy = ConnectProxyConfig(destination_service_name="db")
    gateway = NodeService(kind="terminating-gateway", id="exit", service="exit", port=8443, proxy=proxy)
    world.remove("db-sidecar-proxy")
    world.register(gateway, "edge")


def away(world: World, mode: str = "") -> World:
    """Let calls go to dc2, where an instance runs."""
    if mode:
        world.write(Kind="service-defaults", Name="db", MeshGateway={"Mode": mode})
    world.sidecar("db", 2, datacenter="dc2")
    return redirect(world, Datacenter="dc2")


def both(*steps: Callable[[World], Any]) -> Callable[[World], None]:
    def all_of_them(world: World) -> None:
        for step in steps:
            step(world)

    return all_of_them


FAULTS = {
    # The caller
    "no caller": Fault(lambda w: (w.remove("client"), w.remove("client-sidecar-proxy")), "source-unknown"),
    "caller outside the mesh": Fault(lambda w: w.remove("client-sidecar-proxy"), "source-without-sidecar"),
    "the caller's node has failed": Fault(
        lambda w: w.check("client-1", "serfHealth"), "source-node-failed", text="node-client-1"
    ),
    "the caller's proxy does not listen": Fault(
        lambda w: w.check(CLIENT, f"service:{CLIENT}:1", output="dial tcp 10.0.0.1:21000: connection refused"),
        "source-proxy-failing",
        text="connection refused",
    ),
    "no upstream": Fault(upstreams(upstream(destination_name="cache")), "upstream-missing", text="cache"),
    "no upstream at all": Fault(upstreams(), "upstream-missing", text="none"),
    "a prepared query of that name": Fault(upstreams(upstream(destination_type="prepared_query")), "upstream-missing"),
    "an upstream without a port": Fault(upstreams(upstream(local_bind_port=0)), "upstream-without-port"),
    "an upstream declared twice": Fault(upstreams(upstream(), upstream(local_bind_port=5433)), "upstream-twice"),
    "two upstreams at one port": Fault(
        upstreams(upstream(), upstream(destination_name="cache")), "port-taken", text="5432"
    ),
    "the service's own port": Fault(upstreams(upstream(local_bind_port=8080)), "port-taken", text="the service itself"),
    "the proxy's own port": Fault(upstreams(upstream(local_bind_port=21000)), "port-taken", text="the proxy"),
    "no virtual address": Fault(
        both(
            lambda w: w.change(CLIENT, proxy={"mode": "transparent", "upstreams": None}),
            lambda w: w.change(DB, tagged_addresses=None),
        ),
        "no-virtual-address",
    ),
    "a service that the caller's token cannot read": Fault(
        both(
            lambda w: w.change(CLIENT, proxy={"mode": "transparent", "upstreams": None}),
            lambda w: w.reported.update({CLIENT: {"lacks_route": True}}),
        ),
        "no-route",
    ),
    "a port that nobody has": Fault(
        upstreams(upstream(destination_port="metrics")), "port-unknown", text="metrics of db, which has no named ports"
    ),
    "one of two ports that nobody has": Fault(
        both(
            lambda w: w.change(DB, proxy={"local_service_ports": [ServicePort(name="sql", port=8080, default=True)]}),
            upstreams(upstream(), upstream(destination_port="metrics", local_bind_port=1)),
        ),
        "port-unknown",
        "partly",
        "which has sql",
    ),
    "a named port where nobody listens": Fault(
        both(
            lambda w: w.change(DB, proxy={"local_service_ports": [ServicePort(name="metrics", port=9090)]}),
            lambda w: w.closed.update({9090: "connection refused"}),
        ),
        "service-not-listening",
        "partly",
        "127.0.0.1:9090",
    ),
    "one of two callers lacks the upstream": Fault(lambda w: w.sidecar("client", 2), "upstream-missing", "partly"),
    "a gateway that serves others": Fault(lambda w: gateway(w, service="web"), "gateway-does-not-serve"),
    "a gateway without an entry": Fault(
        both(lambda w: gateway(w, service="db"), lambda w: w.written.pop(("ingress-gateway", "client", ""))),
        "gateway-does-not-serve",
    ),
    # Proxies
    "no proxy runs": Fault(lambda w: w.state(CLIENT, running=False), "proxy-not-running", text=CLIENT),
    "the called proxy does not run": Fault(lambda w: w.state(DB, running=False), "proxy-not-running", text=DB),
    "a proxy that has heard nothing": Fault(lambda w: w.state(CLIENT, complete=False), "proxy-unconfigured"),
    "the caller's certificate": Fault(lambda w: w.state(CLIENT, valid_before=NOW - 1), "certificate-expired"),
    "the called service's certificate": Fault(
        lambda w: w.state(DB, valid_before=NOW - 1), "certificate-expired", text=DB
    ),
    "Envoy refuses the cluster": Fault(
        lambda w: w.state(CLIENT, refused={"envoy.Cluster": "cluster db.default:\n unknown field\n"}),
        "envoy-refuses",
        text="db.default: unknown field",
    ),
    "Envoy refuses something else": Fault(
        lambda w: w.state(CLIENT, refused={"envoy.Cluster": "cluster cache.default: unknown field"}),
        "envoy-refuses",
        "yes",
    ),
    "Envoy refuses a listener that serves many services": Fault(
        lambda w: w.state(CLIENT, refused={"envoy.Listener": "outbound_listener:127.0.0.1:15001: no such filter"}),
        "envoy-refuses",
        "unknown",
    ),
    "Envoy of the called service refuses its listener": Fault(
        lambda w: w.state(DB, refused={"envoy.Listener": "public_listener:0.0.0.0:21000: no such filter"}),
        "envoy-refuses",
        text="no such filter",
    ),
    "a proxy's token": Fault(
        lambda w: w.state(CLIENT, problems=["Chain(service='db'): Permission denied"]), "proxy-lacks-rights"
    ),
    "a setting that is not understood": Fault(
        lambda w: w.state(CLIENT, problems=["upstream db: limits is not an object"]), "proxy-problem", "yes"
    ),
    # Where calls lead
    "a circle of redirects": Fault(
        both(lambda w: redirect(w, Service="b"), lambda w: redirect(w, "b", Service="db")), "redirect-loop", text="b"
    ),
    "a circle of splitters": Fault(
        both(
            lambda w: split(w, (100, "b")),
            lambda w: w.write(Kind="service-splitter", Name="b", Splits=[{"Weight": 100, "Service": "db"}]),
        ),
        "splitter-loop",
    ),
    "protocols that differ": Fault(
        both(
            lambda w: split(w, (50, "db"), (50, "b")),
            lambda w: w.write(Kind="service-defaults", Name="b", Protocol="tcp"),
        ),
        "protocol-mismatch",
    ),
    "a splitter over tcp": Fault(
        lambda w: w.write(Kind="service-splitter", Name="db", Splits=[{"Weight": 100}]), "protocol-without-routing"
    ),
    "a subset that nobody defined": Fault(
        lambda w: redirect(w, Service="db2", ServiceSubset="v9"), "subset-undefined", text="v9"
    ),
    "subsets of an external service": Fault(
        both(
            lambda w: w.write(Kind="service-defaults", Name="db", ExternalSNI="db.example"),
            lambda w: subsets(w, Filter="Service.Port == 1"),
        ),
        "chain-broken",
    ),
    "a protocol that is none": Fault(
        lambda w: w.write(Kind="service-defaults", Name="db", Protocol="redis"), "protocol-unknown", "yes"
    ),
    "a protocol of the upstream's own": Fault(
        both(http, upstreams(upstream(config={"protocol": "tcp"}))), "protocol-overridden", "yes"
    ),
    "a caller's proxy that reads no routes": Fault(
        both(lambda w: split(w, (50, "db"), (50, "nobody")), lambda w: w.state(CLIENT, carries_bytes=True)),
        "routing-needs-envoy",
        "yes",
    ),
    "a dead leg": Fault(
        lambda w: split(w, (90, "db"), (10, "canary")), "destination-unknown", "partly", "10 % of the calls fail"
    ),
    "two dead legs": Fault(lambda w: split(w, (50, "a"), (50, "b")), "destination-unknown"),
    "a dead route": Fault(
        lambda w: routes(w, ({"PathPrefix": "/api"}, "api")), "destination-unknown", "partly", "path prefix /api"
    ),
    "the request takes the dead route": Fault(
        lambda w: routes(w, ({"PathPrefix": "/api"}, "api")), "destination-unknown", request={"path": "/api/1"}
    ),
    "a route after one that takes all": Fault(
        lambda w: routes(w, ({"PathPrefix": "/"}, "db"), ({"PathExact": "/x"}, "db")),
        "route-never-matches",
        "yes",
        "path /x never matches",
    ),
    "a route after a wider one": Fault(
        lambda w: routes(w, ({"PathPrefix": "/a"}, "db"), ({"PathPrefix": "/a/b", "Methods": ["GET"]}, "db")),
        "route-never-matches",
        "yes",
    ),
    "a route that refuses": Fault(
        lambda w: answers(w, DirectResponse={"Status": 404}), "route-refuses", text="404", request={"path": "/old"}
    ),
    "a route that refuses, and no request to judge": Fault(
        lambda w: answers(w, DirectResponse={"Status": 404}), "route-refuses", "partly", "path /old get 404"
    ),
    "a router without a default": Fault(
        lambda w: only_matches(w, "/api"), "route-refuses", "partly", "All other requests get 404"
    ),
    "a redirect to nobody": Fault(lambda w: redirect(w, Service="old"), "destination-unknown", text="old"),
    "TLS versions without a common one": Fault(
        lambda w: w.write(
            Kind="mesh",
            Name="mesh",
            TLS={"Outgoing": {"TLSMaxVersion": "TLSv1_2"}, "Incoming": {"TLSMinVersion": "TLSv1_3"}},
        ),
        "tls-versions",
    ),
    "a caller of whom nobody knows how near he is": Fault(
        lambda w: w.write(Kind="service-resolver", Name="db", PrioritizeByLocality={"Mode": "failover"}),
        "place-unknown",
        "yes",
        text="client",
    ),
    # Fail-over
    "fail-over in use": Fault(
        both(lambda w: failover(w, Service="spare"), lambda w: w.sidecar("spare"), lambda w: w.check("db-1", "c-db-1")),
        "failover-in-use",
        "yes",
        "Calls fail over from db to spare",
    ),
    "nothing to fail over to": Fault(
        both(lambda w: failover(w, Service="spare"), lambda w: w.check("db-1", "c-db-1")), "check-failing failover-dead"
    ),
    # The called instances
    "nobody to call": Fault(lambda w: (w.remove("db"), w.remove("db-sidecar-proxy")), "destination-unknown"),
    "called outside the mesh": Fault(lambda w: w.remove("db-sidecar-proxy"), "destination-without-sidecar"),
    "a failing check": Fault(
        lambda w: w.check("db-1", "c-db-1", output="HTTP GET: 500"), "check-failing", text="HTTP GET: 500"
    ),
    "a check that said nothing yet": Fault(
        lambda w: w.check("db-1", "c-db-1"), "check-failing", text="has no output yet"
    ),
    "the called proxy does not listen": Fault(lambda w: w.check(DB, f"service:{DB}:1"), "proxy-failing"),
    "the called node has failed": Fault(lambda w: w.check("db-1", "serfHealth"), "node-failed", text="node-db-1"),
    "the called agent has stopped": Fault(
        both(stop_agent, lambda w: w.states.pop(DB)), "agent-stopped proxy-unseen", "unknown", "node-db-1"
    ),
    "fail-over from a stopped agent": Fault(
        both(lambda w: failover(w, Service="spare"), lambda w: w.sidecar("spare"), stop_agent),
        "failover-in-use",
        "yes",
        "from db to spare: db is healthy only where the agent has stopped",
    ),
    "a stopped agent and no fail-over target": Fault(
        both(lambda w: failover(w, Service="spare"), stop_agent), "agent-stopped", "yes"
    ),
    "the called node rests": Fault(
        lambda w: w.check("db-1", "_node_maintenance", notes="new disk"), "node-maintenance", text="new disk"
    ),
    "the called service rests": Fault(
        lambda w: w.check("db-1", "_service_maintenance:db-1", notes="upgrade"), "service-maintenance", text="upgrade"
    ),
    "no weight": Fault(lambda w: w.change(DB, weights=Weights(0, 0)), "weight-zero"),
    "a port that does not exist": Fault(lambda w: w.change(DB, port=70_000), "address-unusable", text="70000"),
    "an empty subset": Fault(lambda w: subsets(w, Filter="Service.Meta.version == 2"), "subset-empty", text="version"),
    "a subset of passing instances only": Fault(
        both(lambda w: subsets(w, OnlyPassing=True), lambda w: w.check("db-1", "c-db-1", "warning")),
        "subset-only-passing",
    ),
    "a sidecar that does not know its service": Fault(
        lambda w: w.change(DB, proxy={"local_service_port": 0}), "sidecar-without-port"
    ),
    "a Pod without a Service": Fault(
        lambda w: w.change(DB, proxy={"local_service_port": 0, "config": {"pod_address": {}}}),
        "service-unseen",
        "unknown",
        "only at the address of its Pod",
    ),
    "a firewall": Fault(lambda w: w.closed.update({21000: "i/o timeout"}), "port-unreachable", text="i/o timeout"),
    "nobody behind the sidecar": Fault(
        lambda w: w.closed.update({8080: "connection refused"}), "service-not-listening", text="127.0.0.1:8080"
    ),
    "an agent that does not respond": Fault(lambda w: w.states.pop(DB), "proxy-unseen", "unknown", "node-db-1"),
    "a service that speaks HTTP/1": Fault(
        lambda w: w.tested.update({8080: PortTest("127.0.0.1:8080", problem="protocol", reason="grpc")}),
        "protocol-wrong",
        text="does not speak HTTP/2 at 127.0.0.1:8080, though its protocol is grpc",
    ),
    "a service that is silent": Fault(
        lambda w: w.tested.update({8080: PortTest("127.0.0.1:8080", problem="silence")}), "service-silent", "unknown"
    ),
    "a Pod, whose ports only it reaches": Fault(
        lambda w: w.pods.add(DB), "service-unseen", "unknown", text="127.0.0.1:8080"
    ),
    "a service outside the mesh that does not listen": Fault(
        both(leave_the_mesh, lambda w: w.closed.update({8080: "connection refused"})),
        "service-not-listening",
        text="The gateway exit cannot connect to db",
    ),
    "a terminating gateway that does not run": Fault(
        both(leave_the_mesh, lambda w: w.state("exit", running=False)), "proxy-not-running", text="exit"
    ),
    # Extensions
    "a fault on purpose": Fault(lambda w: extension(w, "lictor/fault", Status=418), "fault-injected", text="418"),
    "a fault for some": Fault(
        lambda w: extension(w, "lictor/fault", Status=418, Percent=20),
        "fault-injected",
        "partly",
        "20 % of the requests",
    ),
    "a fault for a header, and no request to judge": Fault(
        lambda w: extension(w, "lictor/fault", Status=418, Header={"Name": "X-Test"}), "fault-injected", "partly"
    ),
    "an authorization service": Fault(
        lambda w: extension(w, "builtin/ext-authz", Config=AUTHORIZER),
        "extension-decides",
        "unknown",
        "builtin/ext-authz of db",
    ),
    "a script": Fault(
        lambda w: extension(w, "builtin/lua", Listener="inbound", Script="x"), "extension-decides", "unknown"
    ),
    # Elsewhere
    "a datacenter that is away": Fault(
        both(away, lambda w: w.away.update(dc2="No path to datacenter")), "datacenter-unreachable", text="No path"
    ),
    "no gateway here": Fault(lambda w: away(w, "local"), "no-mesh-gateway", text="dc1 has no healthy one"),
    "no gateway there": Fault(lambda w: away(w, "remote"), "no-mesh-gateway", text="dc2 has no healthy one"),
    "only a critical gateway": Fault(
        both(
            lambda w: away(w, "local"),
            lambda w: w.register(NodeService(id="edge", service="edge", kind="mesh-gateway", port=8443), "edge"),
            lambda w: w.check("edge", "listening"),
        ),
        "no-mesh-gateway",
        "unknown",
        "they try the critical ones",
    ),
    "nobody in the other datacenter": Fault(
        lambda w: redirect(w, Datacenter="dc2"), "destination-unknown", text="in dc2"
    ),
    "a peer that exports nothing": Fault(upstreams(upstream(destination_peer="east")), "peer-exports-nothing"),
    "a peer that nobody knows": Fault(upstreams(upstream(destination_peer="west")), "peer-unknown", text="west"),
    "a peer that ended the peering": Fault(
        both(upstreams(upstream(destination_peer="east")), lambda w: w.peers.update(east="TERMINATED")),
        "peer-unreachable",
        text="TERMINATED",
    ),
    "a peer that is away": Fault(
        both(upstreams(upstream(destination_peer="east")), lambda w: w.away.update(east="it is not connected")),
        "peer-unreachable",
    ),
    "a peer's service that only this cluster's namesake is an upstream for": Fault(
        lambda w: w.sidecar("db", datacenter="east"), "upstream-missing", text="db of the peer east", request=EAST
    ),
    "a peer's service without a virtual address": Fault(
        both(
            lambda w: w.sidecar("db", 2, datacenter="east"),
            lambda w: w.change("db-2-sidecar-proxy", tagged_addresses=None),
            lambda w: w.change(CLIENT, proxy={"mode": "transparent", "upstreams": []}),
        ),
        "no-virtual-address",
        request=EAST,
    ),
    "a peer behind a gateway of ours that is not there": Fault(
        both(
            lambda w: w.sidecar("db", datacenter="east"),
            upstreams(upstream(destination_peer="east")),
            lambda w: w.write(Kind="proxy-defaults", Name="global", MeshGateway={"Mode": "local"}),
        ),
        "no-mesh-gateway",
        text="Calls to east",
    ),
    "a peer that lets others call": Fault(
        both(
            lambda w: w.sidecar("db", 2, datacenter="east"),
            lambda w: w.change("db-2-sidecar-proxy", connect=ServiceConnect(peer_meta=FOR_OTHERS)),
            upstreams(upstream(destination_peer="east")),
        ),
        "peer-denies",
        text="client",
    ),
    "a peer that lets all others call": Fault(
        both(
            lambda w: w.sidecar("db", 2, datacenter="east"),
            lambda w: w.change("db-2-sidecar-proxy", connect=ServiceConnect(peer_meta=NOT_FOR_CLIENT)),
            upstreams(upstream(destination_peer="east")),
        ),
        "peer-denies",
        text="client",
    ),
    "a peer's service": Fault(
        both(
            upstreams(upstream(), upstream(destination_peer="east", local_bind_port=5433)),
            lambda w: w.sidecar("db", 2, datacenter="east"),
            lambda w: w.change("db-2-sidecar-proxy", connect=ServiceConnect(peer_meta=FOR_ALL)),
        ),
        "peer-decides",
        "unknown",
        "agents of the peer east",
        EAST,
    ),
    "a peer's service at its virtual address": Fault(
        both(
            lambda w: w.change(CLIENT, proxy={"mode": "transparent", "upstreams": []}),
            lambda w: w.sidecar("db", datacenter="east"),
        ),
        "peer-decides",
        "unknown",
        request=EAST,
    ),
    "a port that a peer does not tell of": Fault(
        both(
            lambda w: w.sidecar("db", datacenter="east"),
            upstreams(upstream(destination_peer="east", destination_port="metrics")),
        ),
        "port-unknown",
        text="no named ports that its peer reports",
    ),
    "a peer that stands in": Fault(
        both(
            lambda w: failover(w, Targets=[{"Service": "db", "Peer": "east"}]),
            lambda w: w.sidecar("db", 2, datacenter="east", local_service_port=0),
            lambda w: w.check("db-1", "c-db-1"),
        ),
        "failover-in-use peer-decides",
        "unknown",
    ),
    # Who may call
    "an intention": Fault(lambda w: intention(w, Action="deny"), "intention-denies", text="client → db"),
    "an intention about everybody": Fault(
        lambda w: w.write(Kind="service-intentions", Name="*", Sources=[{"Name": "*", "Action": "deny"}]),
        "intention-denies",
        text="* → *",
    ),
    "an intention of the service behind a redirect": Fault(
        both(
            lambda w: redirect(w, Service="db2"),
            lambda w: w.sidecar("db2"),
            lambda w: intention(w, "db2", Action="deny"),
        ),
        "intention-denies",
        text="client → db2",
    ),
    "the default": Fault(lambda w: setattr(w, "default", False), "default-denies"),
    "a forbidden path": Fault(
        lambda w: permissions(w, permission("deny", PathPrefix="/admin"), permission("allow", PathPrefix="/")),
        "permission-denies",
        text="path prefix /admin",
        request={"path": "//x/../%61dmin"},
    ),
    "a forbidden method": Fault(
        lambda w: permissions(w, permission("deny", PathPrefix="/", Methods=["DELETE"])),
        "permission-denies",
        text="DELETE",
        request={"path": "/a", "method": "DELETE"},
    ),
    "a forbidden header": Fault(
        lambda w: permissions(w, permission("deny", PathPrefix="/", Header=[{"Name": "X-Test", "Exact": "1"}])),
        "permission-denies",
        text="X-Test: 1",
        request={"path": "/", "x-test": "1"},
    ),
    "a forbidden part of a header": Fault(
        lambda w: permissions(w, permission("deny", Header=[{"Name": "X", "Contains": "SHOP", "IgnoreCase": True}])),
        "permission-denies",
        text="X: …SHOP… in any case",
        request={"path": "/", "x": "the Shop's"},
    ),
    "no permission for the request": Fault(
        both(lambda w: permissions(w, permission("allow", PathExact="/ok")), lambda w: setattr(w, "default", False)),
        "no-permission-matches",
        text="GET /other",
        request={"path": "/other"},
    ),
    "permissions, and no request to judge": Fault(
        lambda w: permissions(w, permission("deny", PathPrefix="/admin")), "permissions-decide", "partly"
    ),
    "permissions for bytes": Fault(
        lambda w: intention(w, Permissions=[permission("allow", PathPrefix="/")]), "permissions-need-http"
    ),
    "permissions before a proxy that reads no requests": Fault(
        both(lambda w: permissions(w, permission("allow", PathPrefix="/")), lambda w: w.state(DB, carries_bytes=True)),
        "permissions-need-envoy",
    ),
    "no token": Fault(
        both(
            lambda w: w.write(Kind="jwt-provider", Name="okta", JSONWebKeySet={"Local": {"JWKS": "e30="}}),
            lambda w: http(w).write(
                Kind="service-intentions",
                Name="db",
                JWT={"Providers": [{"Name": "okta"}]},
                Sources=[{"Name": "client", "Action": "allow"}],
            ),
        ),
        "token-required",
        text="okta",
        request={"path": "/"},
    ),
    "no token for a path that wants one": Fault(
        lambda w: token_needed(w, permission("deny", PathPrefix="/")),
        "token-required",
        text="path prefix /admin",
        request={"path": "/admin"},
    ),
    "a path that is forbidden once it is rewritten": Fault(
        both(
            lambda w: w.sidecar("api"),
            lambda w: http(w).write(
                Kind="service-router",
                Name="db",
                Routes=[
                    {
                        "Match": {"HTTP": {"PathPrefix": "/api/"}},
                        "Destination": {"Service": "api", "PrefixRewrite": "/admin/"},
                    }
                ],
            ),
            lambda w: intention(w, "api", Permissions=[permission("deny", PathPrefix="/admin")]),
        ),
        "permission-denies",
        text="GET /admin/x?y",
        request={"path": "/api/x?y"},
    ),
    "a token of nobody": Fault(
        lambda w: http(w).write(
            Kind="service-intentions",
            Name="db",
            JWT={"Providers": [{"Name": "okta"}]},
            Sources=[{"Name": "client", "Action": "allow"}],
        ),
        "jwt-provider-missing",
    ),
    # Calls that are repeated
    "one of two programs is dead": Fault(both(http, second_db, redelivering), "service-not-listening", "yes"),
    "the same beside an older agent": Fault(
        both(http, second_db, redelivering, lambda w: w.state(CLIENT, redelivers=False)),
        "service-not-listening",
        "partly",
    ),
    "the same with TCP": Fault(both(second_db, redelivering), "service-not-listening mostly-redelivered", "partly"),
    "a dead program and a fail-over": Fault(
        both(http, with_spare, lambda w: w.closed.update({8080: "connection refused"}), redelivering),
        "service-not-listening failover-in-use",
        "yes",
    ),
    "a dead program behind a denial": Fault(
        both(
            http,
            with_spare,
            lambda w: w.closed.update({8080: "connection refused"}),
            lambda w: intention(w, Action="deny"),
            redelivering,
        ),
        "service-not-listening intention-denies",
    ),
    "a dead proxy and a fail-over": Fault(
        both(with_spare, lambda w: w.state(DB, running=False), redelivering), "proxy-not-running failover-in-use", "yes"
    ),
    # UDP
    "datagrams of a built-in proxy": Fault(both(udp, lambda w: w.state(CLIENT, carries_bytes=True)), "udp-not-sent"),
    "datagrams of a transparent proxy": Fault(
        both(udp, lambda w: w.change(CLIENT, proxy={"upstreams": None, "mode": "transparent"})), "udp-not-sent"
    ),
    "datagrams to a built-in proxy": Fault(both(udp, lambda w: w.state(DB, carries_bytes=True)), "udp-not-received"),
    "datagrams to an older agent": Fault(both(udp, lambda w: w.tested.clear()), "udp-not-received", text="TCP only"),
    "a closed UDP port": Fault(lambda w: udp(w, "closed"), "service-not-listening", text="UDP port"),
    "a UDP port elsewhere": Fault(lambda w: udp(w, "unseen"), "udp-port-unseen", "unknown"),
    # What cannot be seen
    "hidden instances": Fault(lambda w: w.hidden.add("db"), "not-visible", "unknown", "service:read"),
    "a hidden caller": Fault(lambda w: w.hidden.add("client"), "not-visible", "unknown"),
    "hidden intentions": Fault(lambda w: w.hidden.add("intentions:db"), "not-visible", "unknown", "intention:read"),
    "a hidden chain": Fault(lambda w: w.hidden.add("chain:db"), "not-visible", "unknown"),
    "a hidden proxy": Fault(
        lambda w: w.states.update({CLIENT: Unknown("rights", "service:write is missing")}), "not-visible", "unknown"
    ),
    "an unknown default": Fault(lambda w: setattr(w, "default", None), "default-unknown", "unknown"),
}


@pytest.mark.parametrize("name", FAULTS)
def test_exactly_the_injected_fault_is_reported(name: str) -> None:
    fault = FAULTS[name]
    world = World()
    assert world.explain().works == "yes"
    fault.break_it(world)
    found = world.explain(**fault.request)
    assert (problems(found), found.works) == (set(fault.kinds.split()), fault.works), found
    assert fault.text in said(found, fault.kinds.split()[0]).text


HEALTHY: dict[str, tuple[Callable[[World], Any], Mapping[str, str]]] = {
    "as it is": (lambda w: None, {}),
    "a request": (http, {"path": "/a?b=c"}),
    "a transparent proxy": (lambda w: w.change(CLIENT, proxy={"mode": "transparent", "upstreams": None}), {}),
    "transparent by default": (
        both(
            lambda w: w.change(CLIENT, proxy={"upstreams": None}),
            lambda w: w.write(Kind="proxy-defaults", Name="global", Mode="transparent"),
        ),
        {},
    ),
    "a socket": (upstreams(upstream(local_bind_port=0, local_bind_socket_path="/run/db")), {}),
    "the caller's own check fails": (lambda w: w.check("client-1", "c-client-1"), {}),
    "the caller rests": (lambda w: w.check("client-1", "_service_maintenance:client-1"), {}),
    "one of two instances fails": (both(lambda w: w.sidecar("db", 2), lambda w: w.check("db-1", "c-db-1")), {}),
    "a warning": (lambda w: w.check("db-1", "c-db-1", "warning"), {}),
    "allowed by name": (both(lambda w: setattr(w, "default", False), lambda w: intention(w, Action="allow")), {}),
    "an allowed path": (
        lambda w: permissions(w, permission("deny", PathPrefix="/admin"), permission("allow", PathPrefix="/")),
        {"path": "/public"},
    ),
    "everything allowed": (lambda w: permissions(w, permission("allow", PathPrefix="/")), {}),
    "permissions, and a caller's proxy that carries bytes": (
        both(
            lambda w: permissions(w, permission("allow", PathPrefix="/")), lambda w: w.state(CLIENT, carries_bytes=True)
        ),
        {"path": "/"},
    ),
    "a proxy with a problem about another upstream": (
        lambda w: w.state(CLIENT, problems=["endpoints (service cache): No path to datacenter"]),
        {},
    ),
    "a redirect": (both(lambda w: redirect(w, Service="db2"), lambda w: w.sidecar("db2")), {}),
    "fail-over that is not needed": (lambda w: failover(w, Service="spare"), {}),
    "another datacenter": (away, {}),
    "another datacenter through a gateway": (
        both(
            lambda w: away(w, "local"),
            lambda w: w.register(NodeService(id="gw", service="gw", kind="mesh-gateway", port=443), "edge"),
        ),
        {},
    ),
    "a split": (both(lambda w: split(w, (50, "db"), (50, "db2")), lambda w: w.sidecar("db2")), {}),
    "a leg without weight": (lambda w: split(w, (100, "db"), (0, "canary")), {}),
    "a subset": (
        both(
            lambda w: subsets(w, Filter="Service.Meta.version == 2"),
            lambda w: w.sidecar("db", 2, meta={"version": "2"}),
        ),
        {},
    ),
    "routes": (lambda w: routes(w, ({"PathPrefix": "/api"}, "db"), ({"PathPrefix": "/"}, "db")), {}),
    "a dead route that the request does not take": (
        lambda w: routes(w, ({"PathPrefix": "/api"}, "api")),
        {"path": "/other"},
    ),
    "a path that is forbidden only before it is rewritten": (
        both(
            lambda w: w.sidecar("api"),
            lambda w: http(w).write(
                Kind="service-router",
                Name="db",
                Routes=[
                    {
                        "Match": {"HTTP": {"PathPrefix": "/api/"}},
                        "Destination": {
                            "Service": "api",
                            "PrefixRewrite": "/",
                            "RequestHeaders": {"Set": {"X-By": "router"}, "Remove": ["x-gone"]},
                        },
                    }
                ],
            ),
            lambda w: intention(
                w,
                "api",
                Permissions=[
                    permission("deny", PathPrefix="/api"),
                    permission("deny", Header=[{"Name": "x-gone", "Present": True}]),
                    permission("allow", Header=[{"Name": "x-by", "Exact": "router"}]),
                    permission("deny", PathPrefix="/"),
                ],
            ),
        ),
        {"path": "/api/x", "x-gone": "1"},
    ),
    "no token, where the default allows": (token_needed, {"path": "/admin"}),
    "a token in a cookie": (
        lambda w: token_needed(w, permission("deny", PathPrefix="/")),
        {"path": "/admin", "cookie": "a=b; token=x.y.z"},
    ),
    "a part of a header in another case": (
        lambda w: permissions(w, permission("deny", Header=[{"Name": "x", "Contains": "SHOP", "IgnoreCase": True}])),
        {"path": "/", "x": "other"},
    ),
    "a host that is allowed": (
        lambda w: permissions(
            w,
            permission("allow", Header=[{"Name": ":authority", "Prefix": "shop."}]),
            permission("deny", PathPrefix="/"),
        ),
        {"path": "/", "host": "shop.example"},
    ),
    "a fault for other requests": (
        lambda w: extension(w, "lictor/fault", Status=418, Header={"Name": "X-Test", "Value": "1"}),
        {"path": "/", "x-test": "2"},
    ),
    "a delay on purpose": (lambda w: extension(w, "lictor/fault", Delay="1s"), {}),
    "a fault for requests where there are none": (
        both(
            lambda w: extension(w, "lictor/fault", Status=418),
            lambda w: w.write(Kind="service-defaults", Name="db", Protocol="tcp"),
        ),
        {},
    ),
    "a script for the service's own calls": (
        lambda w: extension(w, "builtin/lua", Listener="outbound", Script="x"),
        {},
    ),
    "a redirect for callers": (lambda w: answers(w, Redirect={"Host": "new"}), {"path": "/old"}),
    "a gateway": (lambda w: gateway(w, service="db"), {}),
    "a service that speaks the mesh's TLS itself": (
        both(
            lambda w: w.remove("client-sidecar-proxy"),
            lambda w: w.change("client-1", connect=ServiceConnect(native=True)),
        ),
        {},
    ),
    "a subset behind a terminating gateway": (
        both(
            leave_the_mesh,
            lambda w: w.write(
                Kind="service-resolver", Name="db", DefaultSubset="a", Subsets={"a": {"Filter": 'Service.ID == "db-1"'}}
            ),
        ),
        {},
    ),
    "a named port behind a terminating gateway": (
        both(
            leave_the_mesh,
            lambda w: w.change("db-1", ports=[ServicePort("metrics", 9090)]),
            upstreams(upstream(destination_port="metrics")),
        ),
        {},
    ),
}


@pytest.mark.parametrize("name", HEALTHY)
def test_nothing_is_invented(name: str) -> None:
    world = World()
    change, request = HEALTHY[name]
    change(world)
    found = world.explain(**request)
    assert (problems(found), found.works) == (set(), "yes")


def test_calls_that_bypass_the_mesh_are_reported() -> None:
    def said(*changes: Callable[[World], Any]) -> list[str]:
        world = World()
        both(lambda w: w.change(CLIENT, proxy={"mode": "transparent", "upstreams": None}), *changes)(world)
        return [one.text for one in world.explain().findings if one.kind == "around-the-mesh"]

    (text,) = said()
    assert "in plain text" in text and "10.0.0." in text
    assert not said(lambda w: w.change(DB, proxy={"mode": "transparent"}))
    assert not said(lambda w: w.write(Kind="workload-policy", Name="p", Egress={"Hosts": ["./other"]}))
    assert not said(lambda w: w.write(Kind="mesh", Name="mesh", TransparentProxy={"MeshDestinationsOnly": True}))


def test_findings_shared_by_all_calls_are_reported_once() -> None:
    world = World()
    http(world).write(Kind="service-resolver", Name="db", Subsets={"all": {}})
    splits = [{"Weight": 90, "ServiceSubset": "all"}, {"Weight": 10}]
    world.write(Kind="service-splitter", Name="db", Splits=splits)
    permissions(world, permission("deny", PathPrefix="/admin"), permission("allow", PathPrefix="/"))
    (fault,) = (one for one in world.explain(path="/admin").findings if one.level == "fault")
    assert "of the calls" not in fault.text


def test_locality_preferences_are_explained() -> None:
    world = World()
    for name, zone in (("client-1", "a"), ("db-1", "b")):
        world.change(f"{name}-sidecar-proxy", locality=Locality(region="eu", zone=zone))
    world.sidecar("db", 2)
    near = {"Mode": "failover"}
    world.write(Kind="service-resolver", Name="db", PrioritizeByLocality=near)
    assert "1 of 2 healthy instances of db: those in the same region" in said(world.explain(), "near-first").text
    world.sidecar("spare")
    world.sidecar("near")
    world.change("near-1-sidecar-proxy", locality=Locality(region="eu"))
    targets = {"Targets": [{"Service": "spare"}, {"Service": "near"}], "Policy": {"Mode": "order-by-locality"}}
    failover(world, **targets)
    world.remove("db-sidecar-proxy")
    assert "Calls fail over from db to near" in said(world.explain(), "failover-in-use").text


def test_explaining_a_proxy_points_to_its_service() -> None:
    world = World()
    found = explain(Call(ServiceRef("client-sidecar-proxy"), ServiceRef("db")), world, NOW)
    assert "source-is-proxy" in problems(found)
    found = world.explain(destination="db-sidecar-proxy")
    assert "the proxy of db" in said(found, "destination-is-proxy").text


def test_the_worst_comes_first_and_every_kind_has_advice() -> None:
    world = World()
    world.check("db-1", "c-db-1")
    intention(world, Action="allow")
    found = world.explain()
    assert found.findings[0].level == "fault"
    assert found.findings[0].advice
    assert {kind for fault in FAULTS.values() for kind in fault.kinds.split()} <= ADVICE.keys()
    assert len(FAULTS) >= 60


def test_a_peer_calls_only_what_is_exported_to_it() -> None:
    world = World()
    world.write(Kind="exported-services", Name="default", Services=[{"Name": "db", "Consumers": [{"Peer": "east"}]}])
    for peer, expected in (("east", set()), ("west", {"not-exported"})):
        assert problems(explain(Call(ServiceRef("client"), ServiceRef("db"), source_peer=peer), world, NOW)) == expected


@pytest.mark.parametrize(("is_strict", "works"), [(True, "no"), (None, "unknown"), (False, "yes")])
def test_a_provider_needs_an_issuer_only_with_strict_intentions(is_strict, works) -> None:
    world = World()
    world.gates["strict-intentions"] = is_strict
    world.write(Kind="service-defaults", Name="db", Protocol="http")
    world.write(Kind="jwt-provider", Name="login", JSONWebKeySet={"Local": {"Filename": "keys.json"}})
    token = {"Providers": [{"Name": "login"}]}
    world.write(Kind="service-intentions", Name="db", JWT=token, Sources=[{"Name": "client", "Action": "allow"}])
    assert world.explain().works == works


@pytest.mark.parametrize(("is_full", "works"), [(True, "no"), (False, "yes")])
def test_a_peers_calls_follow_routes_only_with_full_exports(is_full, works) -> None:
    world = World()
    world.gates["peering-full-exports"] = is_full
    world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    world.write(Kind="exported-services", Name="default", Services=[{"Name": "db", "Consumers": [{"Peer": "east"}]}])
    world.write(Kind="service-router", Name="db", Routes=[{"Destination": {"Service": "missing"}}])
    assert explain(Call(ServiceRef("client"), ServiceRef("db"), source_peer="east"), world, NOW).works == works


@pytest.mark.parametrize(
    ("default", "is_strict", "works"),
    [(True, True, "no"), (True, None, "unknown"), (True, False, "yes"), (False, True, "yes")],
)
def test_a_denial_that_envoys_put_first_is_named(default, is_strict, works) -> None:
    world = World()
    world.default, world.gates["strict-intentions"] = default, is_strict
    world.write(Kind="service-intentions", Name="db", Sources=[{"Name": "*", "Action": "allow"}])
    world.write(Kind="service-intentions", Name="*", Sources=[{"Name": "client", "Action": "deny"}])
    explanation = world.explain()
    assert explanation.works == works
    if works != "yes":
        assert said(explanation, "denial-comes-first").advice.endswith("lictor intention create client db")
