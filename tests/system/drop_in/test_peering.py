"""Which instances a peer's calls to exported TCP services reach."""

import http.client
import json
import os
import signal
import socket
from contextlib import closing

import pytest

from tests.support.mesh import Mesh, Service, ask
from tests.support.process import free_ports
from tests.support.waiting import until
from tests.system.drop_in.lab import Lab, acl_settings, establish_peering

SUBSETS = {role: {"Filter": f"Service.Meta.role == {role}"} for role in ("primary", "replica")}
EXPORTED = ("db", "old", "reader", "small", "consul")


def export(exporter, **peers_by_name):
    peers = dict.fromkeys(EXPORTED, "dc1") | peers_by_name
    lines = [{"Name": name, "Consumers": [{"Peer": peer}]} for name, peer in peers.items()]
    exporter.write_entry("exported-services", "default", Services=lines)


@pytest.fixture(scope="module")
def exporter(shared_lab):
    server = shared_lab.start_server(datacenter="far")
    failover = {"primary": {"ServiceSubset": "replica"}}
    server.write_entry("service-resolver", "db", Subsets=SUBSETS, DefaultSubset="primary", Failover=failover)
    server.write_entry("service-resolver", "old", Redirect={"Service": "new"})
    server.write_entry("service-resolver", "reader", Redirect={"Service": "db", "ServiceSubset": "replica"})
    export(server)
    with Mesh(server, server.folder / "mesh") as mesh:
        for role in SUBSETS:
            mesh.service("db", role, Meta={"role": role})
        for name in ("old", "new", "billing"):
            mesh.service(name)
        gateway = {"Kind": "mesh-gateway", "Name": "edge", "Address": "127.0.0.1", "Port": free_ports(1)[0]}
        server.put("agent/service/register", gateway)
        mesh.envoy("edge", "-proxy-id=edge")
        yield server


@pytest.fixture(scope="module")
def importer(shared_lab, exporter):
    server = shared_lab.start_server()
    establish_peering(server, exporter)
    return server


@pytest.fixture(scope="module")
def responders(importer):
    """A function that returns who responds to several connections to a service of the peer; None for a failure."""
    ports = {name: free_ports(1)[0] for name in ("db", "old", "new", "reader", "small", "billing")}

    def call(name):
        try:
            return ask(ports[name])[1]
        except OSError:
            return None

    upstreams = [{"DestinationName": name, "DestinationPeer": "far", "LocalBindPort": ports[name]} for name in ports]
    with Mesh(importer, importer.folder / "mesh") as mesh:
        mesh.service("web", proxy={"Upstreams": upstreams})
        yield lambda name: {call(name) for _ in range(8)}


@pytest.mark.parametrize(("service", "instance"), [("db", "primary"), ("old", "new")])
def test_calls_follow_the_resolver_of_the_exporter(responders, service, instance):
    until(lambda: None not in responders(service))
    assert responders(service) == {instance}


def test_calls_follow_a_redirect_to_a_subset(lictor_only, responders):
    until(lambda: responders("reader") == {"replica"})


def test_calls_fail_over_between_subsets(lictor_only, exporter, responders):
    exporter.put("agent/check/fail/primary-proxy-up")
    until(lambda: responders("db") == {"replica"})
    exporter.put("agent/check/pass/primary-proxy-up")
    until(lambda: responders("db") == {"primary"})


def test_calls_follow_a_changed_redirect(lictor_only, exporter, responders):
    exporter.write_entry("service-resolver", "old", Redirect={"Service": "billing"})
    until(lambda: responders("old") == {"billing"})
    exporter.write_entry("service-resolver", "old", Redirect={"Service": "new"})
    until(lambda: responders("old") == {"new"})


def test_a_redirect_reaches_the_built_in_proxy(lictor_only, exporter, responders):
    exporter.write_entry("service-resolver", "cache", Subsets=SUBSETS)
    exporter.write_entry("service-resolver", "small", Redirect={"Service": "cache", "ServiceSubset": "replica"})
    sidecar = {"Port": free_ports(1)[0], "Check": {"TTL": "1h", "Status": "passing"}}
    service = Service("cache")
    fields = {"Port": service.server_port, "Meta": {"role": "replica"}, "Connect": {"SidecarService": sidecar}}
    exporter.put("agent/service/register", {"Name": "cache", **fields})
    with exporter.running("connect", "proxy", "-sidecar-for=cache"):
        until(lambda: responders("small") == {"cache"})
    service.shutdown()


def test_an_export_by_name_overrides_the_wildcard(exporter, importer, responders):
    export(exporter, **{"*": "dc1", "billing": "another"})
    until(lambda: importer.get("health/connect/billing?peer=far") and responders("new") == {"new"})
    assert responders("billing") == {None}
    assert responders("db") == {"primary"}
    export(exporter, **{"*": "dc1"})
    until(lambda: responders("billing") == {"billing"})


def test_the_servers_are_never_exported(importer):
    imported = until(lambda: importer.get("peering/far")["StreamStatus"]["ImportedServices"])
    assert "db" in imported
    assert "consul" not in imported


def test_a_disconnected_peering_keeps_its_last_status(lab):
    exporter, importer = lab.start_server(datacenter="east"), lab.start_server(datacenter="west")
    establish_peering(importer, exporter)
    exporter.put("agent/service/register", {"Name": "web"})
    exporter.write_entry("exported-services", "default", Services=[{"Name": "web", "Consumers": [{"Peer": "west"}]}])
    importer.until(lambda: importer.get("peering/east")["StreamStatus"]["ImportedServices"])
    exporter.stop(signal.SIGKILL)
    importer.until(lambda: importer.get("peering/east")["State"] == "FAILING")
    status = importer.get("peering/east")["StreamStatus"]
    assert status["ImportedServices"] == ["web"] and status["LastReceive"]


def test_the_exports_to_a_disconnected_peer_are_still_counted(lab):
    telemetry = {"prometheus_retention_time": "1m", "disable_hostname": True}
    exporter, importer = lab.start_server(datacenter="east", telemetry=telemetry), lab.start_server(datacenter="west")
    establish_peering(importer, exporter)
    exporter.write_entry("exported-services", "default", Services=[{"Name": "web", "Consumers": [{"Peer": "west"}]}])
    importer.until(lambda: importer.get("peering/east")["StreamStatus"]["ImportedServices"])
    importer.stop(signal.SIGKILL)
    exporter.until(lambda: exporter.get("peering/west")["State"] == "FAILING")

    def read_gauge():
        lines = exporter.send("GET", "agent/metrics?format=prometheus").text.splitlines()
        return [float(line.split()[-1]) for line in lines if line.startswith("consul_peering_exported_services{")]

    until(lambda: read_gauge() == [1])


def test_a_peering_survives_the_loss_of_the_leader_that_establishes_it_again(lab):
    acceptor, dialer = lab.start_server(datacenter="east"), lab.start_server(datacenter="west")
    establish_peering(dialer, acceptor)
    token = acceptor.call("POST", "peering/token", {"PeerName": "west"})
    acceptor.stop(signal.SIGKILL)
    silent = socket.create_server(("127.0.0.1", acceptor.ports["grpc_tls"]))  # The exchange waits for it.
    with silent, closing(http.client.HTTPConnection(dialer.address("http"))) as connection:
        request = {"PeerName": "east", "Meta": {"attempt": "second"}, **token}
        connection.request("POST", "/v1/peering/establish", json.dumps(request))
        until(lambda: dialer.get("peering/east").get("Meta"))
        dialer.stop(signal.SIGKILL)
    for server in (acceptor, dialer):
        server.start()
        server.ready()
    dialer.until(lambda: dialer.get("peering/east")["State"] == "ACTIVE")


def test_the_default_partition_may_have_any_case(importer):
    assert importer.call("POST", "peering/token", {"PeerName": "cased", "Partition": "Default"})["PeeringToken"]
    importer.call("DELETE", "peering/cased")


def test_a_consumer_may_be_empty(lab):
    server = lab.start_server()
    server.write_entry("exported-services", "default", Services=[{"Name": "web", "Consumers": [{}]}])
    assert server.get("config/exported-services/default")["Services"][0]["Consumers"] == [{}]


def test_the_index_of_a_peering_follows_its_roots_and_no_other_peering(lab):
    def read_index(path):
        return int(acceptor.send("GET", path).headers["X-Consul-Index"])

    acceptor, dialer = lab.start_server(datacenter="east"), lab.start_server(datacenter="west")
    establish_peering(dialer, acceptor)
    acceptor.until(lambda: acceptor.get("peering/west").get("PeerCAPems"))
    index = read_index("peering/west")
    acceptor.call("POST", "peering/token", {"PeerName": "north"})
    assert read_index("peering/west") == index
    list_index = read_index("peerings")
    dialer.put("connect/ca/configuration", {"Provider": "consul", "Config": {"PrivateKeyBits": 384}})
    acceptor.until(lambda: len(acceptor.get("peering/west")["PeerCAPems"]) == 2)
    assert read_index("peering/west") > index
    assert read_index("peerings") > list_index


def test_an_instance_of_unknown_health_is_not_passing(exporter, importer):
    check = {"Name": "probe", "ServiceID": "small", "Status": "unknown"}
    node = {"Node": "unsure", "Address": "127.0.0.9", "Service": {"Service": "small"}, "Check": check}
    exporter.put("catalog/register", node)
    until(lambda: importer.get("health/service/small?peer=far")[0]["Checks"])
    assert importer.get("health/service/small?peer=far&passing") == []


def test_a_client_agent_manages_peerings(lab, tmp_path):
    """Consul's client agents call GenerateToken, Establish and PeeringDelete by gRPC."""
    server, peer = lab.start_server(acl=acl_settings()), lab.start_server(datacenter="far")
    peer.write_entry("exported-services", "default", Services=[{"Name": "web", "Consumers": [{"Peer": "dc1"}]}])
    with Lab(os.environ.get("CONSUL") or lab.program, tmp_path / "client") as clients:
        client = clients.start_client(server, node_name="client", acl=acl_settings())
        assert client.send("POST", "peering/token", {"PeerName": "north"}, token="").status == 403
        assert client.send("POST", "peering/token", {"PeerName": "North"}).status == 500
        assert client.call("POST", "peering/token", {"PeerName": "north", "Meta": {"team": "a"}})["PeeringToken"]
        response = client.send("GET", "peering/north")
        assert response.headers["X-Consul-Index"] == server.send("GET", "peering/north").headers["X-Consul-Index"]
        assert response.headers["X-Consul-KnownLeader"] == "true"
        assert client.get("peering/north")["Meta"] == {"team": "a"}
        assert client.send("DELETE", "peering/north", token="").status == 403
        client.call("DELETE", "peering/north")
        client.until(lambda: client.get("peerings") == [])

        request = {"PeerName": "far", **peer.call("POST", "peering/token", {"PeerName": "dc1"})}
        assert client.send("POST", "peering/establish", request, token="").status == 403
        client.call("POST", "peering/establish", request)
        client.until(lambda: client.get("peering/far")["StreamStatus"]["ImportedServices"] == ["web"])
        assert client.get("peering/far")["StreamStatus"]["LastReceive"]
        assert client.send("POST", "peering/establish", request).status == 403


def test_a_renamed_or_replaced_node_is_imported_with_its_id(lab):
    exporter, importer = lab.start_server(datacenter="far"), lab.start_server()
    establish_peering(importer, exporter)
    exporter.write_entry("exported-services", "default", Services=[{"Name": "db", "Consumers": [{"Peer": "dc1"}]}])

    def list_nodes():
        return [(row["Node"]["Node"], row["Node"]["ID"]) for row in importer.get("health/service/db?peer=far")]

    def register(name, digit):
        node_id = f"{digit}0000000-0000-4000-8000-000000000000"
        node = {"Node": name, "ID": node_id, "Address": "127.0.0.1"}
        exporter.put("catalog/register", node | {"Service": {"Service": "db"}})
        importer.until(lambda: list_nodes() == [(name, node_id)])

    register("old", 1)
    register("new", 1)
    exporter.put("catalog/deregister", {"Node": "new"})
    register("new", 2)


def test_reads_of_imports_ignore_the_case_of_the_peer(lab):
    server, peer = lab.start_server(), lab.start_server(datacenter="far")
    peer.put("catalog/register", {"Node": "host", "Address": "127.0.0.1", "Service": {"Service": "db"}})
    establish_peering(server, peer)
    peer.write_entry("exported-services", "default", Services=[{"Name": "db", "Consumers": [{"Peer": "dc1"}]}])
    until(lambda: server.get("health/service/db?peer=far"))
    assert server.get("health/service/db?peer=Far")
    for name, fields in {"direct": {"Peer": "Far"}, "failover": {"Failover": {"Targets": [{"Peer": "Far"}]}}}.items():
        server.call("POST", "query", {"Name": name, "Service": {"Service": "db", **fields}})
        assert server.get(f"query/{name}/execute")["Nodes"], name


def test_a_maintenance_check_that_was_written_as_passing_is_not_exported_as_passing(lab):
    exporter, importer = lab.start_server(), lab.start_server(datacenter="east")
    establish_peering(importer, exporter)
    check = {"CheckID": "_node_maintenance", "Name": "maintenance", "Status": "passing"}
    exporter.put(
        "catalog/register", {"Node": "n", "Address": "127.0.0.1", "Service": {"Service": "db"}, "Check": check}
    )
    exporter.write_entry("exported-services", "default", Services=[{"Name": "db", "Consumers": [{"Peer": "east"}]}])
    importer.until(lambda: (rows := importer.get("health/service/db?peer=dc1")) and rows[0]["Checks"])
    assert importer.get("health/service/db?peer=dc1&passing") == []
