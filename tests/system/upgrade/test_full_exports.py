"""After an upgrade from 0.8, a peer sees and reaches no more than before, until an operator enables the gate."""

import pytest

from model.feature_gates import FULL_EXPORTS
from tests.support.mesh import Mesh, Service, ask
from tests.support.process import LICTOR, Agent, free_ports
from tests.support.waiting import until
from tests.system.drop_in.lab import Lab, establish_peering
from tests.system.upgrade.releases import checkout, program

pytestmark = pytest.mark.timeout(300)
EXPORTED = ("api", "old", "legacy")


def call(port, path="/"):
    try:
        return ask(port, path)[1]
    except OSError:
        return ""


def test_an_upgrade_shows_peers_nothing_new(tmp_path):
    with Lab(program(checkout("5e77d02")), tmp_path / "far") as old, Lab(LICTOR, tmp_path / "near") as new:
        far, near = old.start_server(datacenter="far", node_meta={"rack": "a"}), new.start_server()
        establish_peering(near, far)
        far.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
        route = {"Match": {"HTTP": {"PathPrefix": "/admin"}}, "Destination": {"Service": "admin"}}
        far.write_entry("service-router", "api", Routes=[route])
        far.write_entry("service-resolver", "old", Redirect={"Service": "admin"})
        far.write_entry("terminating-gateway", "exit", Services=[{"Name": "legacy"}])
        lines = [{"Name": name, "Consumers": [{"Peer": "dc1"}]} for name in EXPORTED]
        far.write_entry("exported-services", "default", Services=lines)
        called, callers = (new.enter_context(Mesh(server, server.folder / "mesh")) for server in (far, near))
        for name in ("api", "old", "admin"):
            called.service(name)
        legacy = Service("legacy")
        called.callback(legacy.shutdown)
        far.put("agent/service/register", {"Name": "legacy", "Port": legacy.server_port})
        for kind, name, port in zip(("mesh", "terminating"), ("edge", "exit"), free_ports(2), strict=True):
            far.put("agent/service/register", {"Kind": f"{kind}-gateway", "Name": name, "Port": port})
            called.envoy(name, f"-proxy-id={name}")
        ports = dict(zip(EXPORTED, free_ports(3), strict=True))
        upstreams = [
            {"DestinationName": name, "DestinationPeer": "far", "LocalBindPort": ports[name]} for name in ports
        ]
        callers.service("web", proxy={"Upstreams": upstreams})

        def observe():
            rows = near.get("health/service/api?peer=far")
            racks = [(row["Node"]["Meta"] or {}).get("rack") for row in rows]
            return racks, [call(port, "/admin") for port in ports.values()]

        before = [None], ["api", "old"]
        until(lambda: observe()[0] == before[0] and observe()[1][:2] == before[1])

        far.program = Agent.program
        far.restart()
        for name in ("api", "old", "admin"):
            far.put(f"agent/check/pass/{name}-proxy-up")
        far.put("agent/service/register", {"Name": "legacy", "Port": legacy.server_port, "Tags": ["upgraded"]})
        until(lambda: near.get("health/service/legacy?peer=far&tag=upgraded"))
        assert not near.get("health/connect/legacy?peer=far")
        racks, responders = observe()
        assert racks == before[0]
        assert not {"admin", "legacy"} & set(responders)
        until(lambda: observe()[1][:2] == before[1])

        far.put(f"operator/feature/{FULL_EXPORTS}", {"Enabled": True})
        until(lambda: observe() == (["a"], ["admin", "admin", "legacy"]))


def test_a_gateway_without_gossip_routes_nothing_to_an_agent_of_0_8(tmp_path):
    """That agent's Envoy would take the denied peer for the gateway, and admit it."""
    with Lab(LICTOR, tmp_path / "new") as new, Lab(program(checkout("5e77d02")), tmp_path / "old") as old:
        far, near = new.start_server(datacenter="far"), new.start_server()
        establish_peering(near, far)
        far.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
        route = {"Match": {"HTTP": {"PathPrefix": "/admin"}}, "Destination": {"Service": "admin"}}
        far.write_entry("service-router", "api", Routes=[route])
        far.write_entry("service-intentions", "admin", Sources=[{"Name": "web", "Peer": "dc1", "Action": "deny"}])
        far.write_entry("exported-services", "default", Services=[{"Name": "api", "Consumers": [{"Peer": "dc1"}]}])
        edge_ports, returning_ports = ({"grpc": port} for port in free_ports(2))
        edge = new.launch(datacenter="far", gossip=False, retry_join=[far.address("server")], ports=edge_ports)
        edge.ready()
        returning = old.start_client(far, node_name="returning", ports=returning_ports)
        meshes = {agent: new.enter_context(Mesh(agent, agent.folder / "mesh")) for agent in (far, near, edge)}
        meshes[far].service("api")
        old.enter_context(Mesh(returning, returning.folder / "mesh")).service("admin")
        until(lambda: far.get("health/connect/admin?passing"))
        gateway_port, port = free_ports(2)
        gateway = {"Kind": "mesh-gateway", "Name": "edge", "Address": "127.0.0.1", "Port": gateway_port}
        edge.put("agent/service/register", gateway)
        meshes[edge].envoy("edge", "-proxy-id=edge")
        upstream = {"DestinationName": "api", "DestinationPeer": "far", "LocalBindPort": port}
        meshes[near].service("web", proxy={"Upstreams": [upstream]})

        until(lambda: call(port) == "api")
        assert {ask(port, "/admin")[0] for _ in range(10)} == {503}
