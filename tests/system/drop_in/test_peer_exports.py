"""What a peer learns about exported services, and which instances its calls reach; each side may be Consul."""

import base64
import json
import os
from collections import Counter

import pytest

from tests.support.mesh import Mesh, Service, ask
from tests.support.process import LICTOR, free_ports
from tests.support.waiting import until
from tests.system.drop_in.lab import MANAGEMENT_TOKEN, Lab, acl_settings, establish_peering

PEERS = {"from-lictor": LICTOR} | ({"from-consul": os.environ["CONSUL"]} if os.environ.get("CONSUL") else {})
SUBSETS = {version: {"Filter": f"Service.Meta.version == {version}"} for version in ("v1", "v2")}
CALLED = ("db", "api", "legacy", "old")
SERVER_WAN_ADDRESS = "127.0.0.2"


@pytest.fixture(scope="module", params=PEERS)
def exporter(request, tmp_path_factory):
    with Lab(PEERS[request.param], tmp_path_factory.mktemp("exporter")) as lab:
        listeners = {"grpc_tls": f"127.0.0.1 {SERVER_WAN_ADDRESS}"}
        server = lab.start_server(datacenter="far", advertise_addr_wan=SERVER_WAN_ADDRESS, addresses=listeners)
        server.write_entry("exported-services", "default", Services=[{"Name": "*", "Consumers": [{"Peer": "dc1"}]}])
        for name in ("api", "legacy", "old"):
            server.write_entry("service-defaults", name, Protocol="http")
        server.write_entry("service-resolver", "api", Subsets=SUBSETS)
        with Mesh(server, server.folder / "mesh") as mesh:
            mesh.service("db")
            mesh.service("old")
            for version in SUBSETS:
                mesh.service("api", version, Meta={"version": version})
            legacy = Service("legacy")
            mesh.callback(legacy.shutdown)
            server.put("agent/service/register", {"Name": "legacy", "Port": legacy.server_port})
            server.write_entry("terminating-gateway", "exit", Services=[{"Name": "legacy"}])
            start_gateway(mesh, "terminating-gateway", "exit")
            # It listens only at its WAN address, which has the registered port.
            (port,) = free_ports(1)
            binds = {"envoy_gateway_bind_addresses": {"wan": {"address": "127.0.0.1", "port": port}}}
            start_gateway(
                mesh,
                "mesh-gateway",
                "edge",
                Address="127.0.0.3",
                Port=port,
                TaggedAddresses={"wan": {"Address": "127.0.0.1"}},
                Proxy={"Config": {"envoy_gateway_no_default_bind": True, **binds}},
            )
            yield server


def start_gateway(mesh, kind, name, token=MANAGEMENT_TOKEN, **fields):
    registration = {"Kind": kind, "Name": name, "Address": "127.0.0.1", "Port": free_ports(1)[0]} | fields
    mesh.agent.put("agent/service/register", registration, token)
    mesh.envoy(name, f"-proxy-id={name}", f"-token={token}")


@pytest.fixture(scope="module")
def importer(program, exporter, tmp_path_factory):
    with Lab(program, tmp_path_factory.mktemp("importer")) as lab:
        server = lab.start_server()
        establish_peering(server, exporter)
        yield server
    exporter.call("DELETE", "peering/dc1")
    exporter.until(lambda: exporter.send("GET", "peering/dc1").status == 404)


def count_responders(port, calls=10):
    """Count who responds to some requests, each on a new connection; None for a failure."""

    def call():
        try:
            status, name = ask(port)
        except OSError:
            return None
        return name if status == 200 else None

    return Counter(call() for _ in range(calls))


@pytest.fixture(scope="module")
def responders(importer):
    """A function that returns who responds to calls to a service of the peer, in a mode of the gateways."""
    ports = {(name, mode): free_ports(1)[0] for name in CALLED for mode in ("local", "remote")}
    upstreams = [
        {"DestinationName": name, "DestinationPeer": "far", "LocalBindPort": port, "MeshGateway": {"Mode": mode}}
        for (name, mode), port in ports.items()
    ]
    with Mesh(importer, importer.folder / "mesh") as mesh:
        until(lambda: all(importer.get(f"health/connect/{name}?peer=far") for name in CALLED))
        start_gateway(mesh, "mesh-gateway", "edge")
        for mode in ("local", "remote"):
            mesh.service(mode, proxy={"Upstreams": [row for row in upstreams if row["MeshGateway"]["Mode"] == mode]})
        yield lambda name, mode="remote": set(count_responders(ports[name, mode]))


def register(exporter, name, node="outside", service=None, **fields):
    service = {"Service": name, "Port": 80, **(service or {})}
    exporter.put("catalog/register", {"Node": node, "Address": "127.0.0.9", "Service": service, **fields})


def imported(importer, name, query=""):
    return importer.get(f"health/service/{name}?peer=far{query}")


@pytest.mark.parametrize("mode", ["local", "remote"])
@pytest.mark.parametrize(("service", "instances"), [("db", {"db"}), ("old", {"old"}), ("legacy", {"legacy"})])
def test_calls_reach_the_wan_address_of_the_peers_gateway(responders, service, instances, mode):
    until(lambda: responders(service, mode) == instances)


def test_calls_follow_the_splitter_of_the_exporter(exporter, responders):
    for chosen in ("v2", "v1", "v2"):
        splits = [{"ServiceSubset": subset, "Weight": 100 if subset == chosen else 0} for subset in SUBSETS]
        exporter.write_entry("service-splitter", "api", Splits=splits)
        until(lambda chosen=chosen: responders("api") == {chosen})


def test_calls_follow_a_splitter_to_another_service(exporter, responders):
    exporter.write_entry("service-splitter", "old", Splits=[{"Service": "api", "ServiceSubset": "v2", "Weight": 100}])
    try:
        until(lambda: responders("old") == {"v2"})
    finally:
        exporter.call("DELETE", "config/service-splitter/old")


def test_imports_have_the_metadata_and_tagged_addresses(exporter, importer):
    node = {"ID": "7e57ab1e-0000-4000-8000-000000000001", "TaggedAddresses": {"wan": "127.0.0.8"}}
    tagged = {"wan": {"Address": "127.0.0.7", "Port": 81}}
    for tier in ("test", "live"):
        register(exporter, "rich", "rich", {"TaggedAddresses": tagged}, NodeMeta={"tier": tier}, **node)
        (row,) = until(lambda tier=tier: imported(importer, "rich", f"&node-meta=tier:{tier}"))
    assert row["Service"]["TaggedAddresses"] == tagged
    assert {key: row["Node"][key] for key in node} == node


def test_a_renamed_node_keeps_its_imports(exporter, importer):
    for node in ("before", "after"):
        register(exporter, "moved", node, ID="7e57ab1e-0000-4000-8000-000000000002")
        until(lambda node=node: [row["Node"]["Node"] for row in imported(importer, "moved")] == [node])


def test_a_renamed_node_keeps_its_id(exporter, importer):
    def read_nodes():
        return [(row["Node"]["Node"], row["Node"]["ID"]) for row in imported(importer, "renamed")]

    node_id = "7e57ab1e-0000-4000-8000-000000000003"
    for node in ("earlier", "later"):
        register(exporter, "renamed", node, ID=node_id)
        until(lambda node=node: read_nodes() == [(node, node_id)])


def test_a_deleted_check_no_longer_counts(exporter, importer):
    register(exporter, "checked", Check={"Name": "up", "ServiceID": "checked", "Status": "critical"})
    until(lambda: imported(importer, "checked") and not imported(importer, "checked", "&passing"))
    exporter.put("catalog/deregister", {"Node": "outside", "CheckID": "up"})
    until(lambda: imported(importer, "checked", "&passing"))


def test_an_instance_in_maintenance_is_not_passing(exporter, importer):
    exporter.put("agent/service/register", {"Name": "paused"})
    until(lambda: imported(importer, "paused", "&passing"))
    exporter.put("agent/service/maintenance/paused?enable=true")
    until(lambda: imported(importer, "paused") and not imported(importer, "paused", "&passing"))
    exporter.put("agent/service/deregister/paused")


def test_a_gateway_in_maintenance_gets_no_calls(lictor_only, exporter, responders):
    until(lambda: responders("db") == {"db"})
    exporter.put("agent/service/maintenance/edge?enable=true")
    try:
        until(lambda: responders("db") == {None})
    finally:
        exporter.put("agent/service/maintenance/edge?enable=false")


def test_instances_may_differ_in_the_case_of_their_name(exporter, importer):
    register(exporter, "mixed", "lower")
    until(lambda: imported(importer, "mixed"))
    register(exporter, "Mixed", "upper")
    register(exporter, "mixed", "third")
    until(lambda: len(imported(importer, "mixed")) == 3)


def test_an_instance_in_another_case_does_not_change_whom_a_peer_calls(lab):
    exporter, importer = lab.start_server(datacenter="far"), lab.start_server()
    spellings = {"web": "Web", "Api": "api"}

    def add(node, **service):
        exporter.put("catalog/register", {"Node": node, "Address": "127.0.0.2", "Service": service})

    def await_imports(count):
        """A service that is added later arrives after what the other changes have caused."""
        for name in spellings:
            importer.until(lambda name=name: len(imported(importer, name)) == count)
        add("host", Service=f"later-{count}")
        importer.until(lambda: imported(importer, f"later-{count}"))
        for name in spellings:
            rows = importer.until(lambda name=name: importer.get(f"health/connect/{name}?peer=far"))
            assert [row["Service"]["Connect"]["PeerMeta"]["SpiffeID"][0].split("/")[-1] for row in rows] == [name]

    add("host", Kind="mesh-gateway", Service="edge", Port=3)
    for name in spellings:
        add("host", Service=name)
        add("host", Kind="connect-proxy", Service=f"{name}-proxy", Port=2, Proxy={"DestinationServiceName": name})
    exporter.write_entry("exported-services", "default", Services=[{"Name": "*", "Consumers": [{"Peer": "dc1"}]}])
    establish_peering(importer, exporter)
    await_imports(1)
    for name in spellings.values():
        add("other", Service=name)
    await_imports(2)


def test_a_token_has_the_wan_addresses_of_the_servers(exporter):
    token = json.loads(base64.b64decode(exporter.call("POST", "peering/token", {"PeerName": "wan"})["PeeringToken"]))
    assert token["ServerAddresses"] == [f"{SERVER_WAN_ADDRESS}:{exporter.ports['grpc_tls']}"]


def test_a_token_names_gateways_that_are_not_healthy_yet(lab):
    server = lab.start_server()
    server.put("config", {"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": True}})
    server.put("agent/service/register", {"Kind": "mesh-gateway", "Name": "edge", "Port": 1, "Check": {"TTL": "1h"}})
    server.until(lambda: server.get("health/checks/edge"))
    response = server.until(lambda: server.call("POST", "peering/token", {"PeerName": "far"}))
    assert json.loads(base64.b64decode(response["PeeringToken"]))["ServerAddresses"] == ["127.0.0.1:1"]


def test_a_gateway_needs_no_permission_for_the_mesh_to_serve_tcp(lab):
    exporter, importer = lab.start_server(datacenter="far", acl=acl_settings()), lab.start_server()
    establish_peering(importer, exporter)
    exporter.write_entry("exported-services", "default", Services=[{"Name": "db", "Consumers": [{"Peer": "dc1"}]}])
    exporter.write_entry("service-intentions", "db", Sources=[{"Name": "web", "Peer": "dc1", "Action": "allow"}])
    reads = "".join(f'{kind}_prefix "" {{ policy = "read" }}\n' for kind in ("service", "node", "agent"))
    token = exporter.create_token(reads + 'service "edge" { policy = "write" }')
    (port,) = free_ports(1)
    upstream = {"DestinationName": "db", "DestinationPeer": "far", "LocalBindPort": port}
    with Mesh(exporter, exporter.folder / "mesh") as far, Mesh(importer, importer.folder / "mesh") as near:
        exporter.json = lambda method, path, body: exporter.call(method, path, body)
        far.service("db")
        start_gateway(far, "mesh-gateway", "edge", token)
        until(lambda: importer.get("health/connect/db?peer=far"))
        near.service("web", proxy={"Upstreams": [upstream]})
        until(lambda: set(count_responders(port)) == {"db"})


def test_two_datacenters_of_one_federation_can_both_be_peers(lab):
    primary = lab.start_server(datacenter="east", primary_datacenter="east")
    wan = [primary.address("serf_wan")]
    secondary = lab.start_server(datacenter="west", primary_datacenter="east", retry_join_wan=wan)
    third = lab.start_server()
    for server in (secondary, primary):
        establish_peering(third, server)
    consumers = [{"Peer": "east"}, {"Peer": "west"}]
    third.write_entry("exported-services", "default", Services=[{"Name": "db", "Consumers": consumers}])
    primary.write_entry("exported-services", "default", Services=[{"Name": "web", "Consumers": [{"Peer": "dc1"}]}])
    to_db, to_web = free_ports(2)
    with Mesh(third, third.folder / "mesh") as near, Mesh(primary, primary.folder / "mesh") as far:
        for mesh, name in (near, "db"), (far, "web"):
            mesh.service(name)
            start_gateway(mesh, "mesh-gateway", "edge")
        for mesh, called, peer, port in (near, "web", "east", to_web), (far, "db", "dc1", to_db):
            until(lambda mesh=mesh, path=f"health/connect/{called}?peer={peer}": mesh.agent.get(path))
            upstream = {"DestinationName": called, "DestinationPeer": peer, "LocalBindPort": port}
            mesh.service("caller", proxy={"Upstreams": [upstream]})
        until(lambda: set(count_responders(to_web)) == {"web"})
        until(lambda: set(count_responders(to_db)) == {"db"})


def test_mesh_write_lists_the_exports_that_the_entry_names(lab):
    server = lab.start_server(acl=acl_settings(), connect={"enabled": True})
    server.until(lambda: server.send("POST", "peering/token", {"PeerName": "far"}).status == 200)
    server.write_entry("exported-services", "default", Services=[{"Name": "web", "Consumers": [{"Peer": "far"}]}])
    for rules, expected in (('mesh = "write"', ["web"]), ('operator = "write"', ["web"]), ('mesh = "read"', [])):
        token = server.create_token(rules)
        assert server.get("config/exported-services/default", token)["Services"][0]["Name"] == "web"
        assert [row["Name"] for row in server.get("internal/ui/exported-services?peer=far", token)] == expected


@pytest.mark.usefixtures("lictor_only")
def test_a_peer_learns_that_a_service_left_the_mesh_while_they_were_not_connected(lab):
    """Consul offers its gateways whether or not a service has proxies."""
    exporter, importer = lab.start_server(datacenter="far"), lab.start_server()
    node = {"Node": "host", "Address": "127.0.0.2"}
    sidecar = {"Kind": "connect-proxy", "Service": "proxy", "Port": 2, "Proxy": {"DestinationServiceName": "web"}}
    for service in ({"Service": "web"}, sidecar, {"Kind": "mesh-gateway", "Service": "edge", "Port": 3}):
        exporter.put("catalog/register", node | {"Service": service})
    exporter.write_entry("exported-services", "default", Services=[{"Name": "web", "Consumers": [{"Peer": "dc1"}]}])
    establish_peering(importer, exporter)
    importer.until(lambda: importer.get("health/connect/web?peer=far"))
    importer.stop()
    exporter.put("catalog/deregister", node | {"ServiceID": "proxy"})
    importer.start()
    importer.ready()
    importer.until(lambda: importer.get("health/connect/web?peer=far") == [])
