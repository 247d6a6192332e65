"""The mesh's root is replaced and revoked, and a deleted peering ends on both sides."""

import contextlib
import json
import socket
import ssl
import sys
import time
from pathlib import Path

import pytest

from tests.support.netns import Network
from tests.support.stolen_keys import create_thief_context
from tests.support.tools import need_program
from tests.support.waiting import until
from tests.system.cluster.security.guides import APPLICATION, Calls, connect_peers
from tests.system.cluster.security.machines import Machine, invite

pytestmark = [pytest.mark.timeout(600)]
ROTATION = """-d '{"Revoke": true, "Wait": "1h"}' 127.0.0.1:8500/v1/connect/ca/rotate"""
STOLEN_CALL = "curl -sSk -m 5 --cert stolen.pem https://{}:21000/"


def list_roots(machine):
    return [root["ID"] for root in json.loads(machine.get("/v1/connect/ca/roots"))["Roots"]]


def start_sidecar(machine, service, flags, proxy="envoy"):
    machine.type(f"lictor services register -name={service} {flags}")
    machine.type(f"nohup lictor connect {proxy} -sidecar-for {service} >{service}.log 2>&1 &")


def signal_agent(machine, name):
    machine.type(f"kill -{name} $(cat .local/state/lictor/agent.pid)")


def test_a_revoked_root_admits_nobody_and_stops_no_call(tmp_path):
    need_program("curl"), need_program(str(Path(sys.executable).with_name("envoy")))
    with Network() as network:
        server, far, callee, outside = (Machine(network, name, tmp_path) for name in ("a", "far", "callee", "outside"))
        server.type("lictor cluster init && lictor intention create web api")
        far.type(f"lictor cluster init -datacenter=dc2 {invite(server, '-server')}")
        callee.type(f"lictor cluster join {invite(server, '-service=api')}")
        outside.type(f"lictor cluster join {invite(server, '-no-gossip')}")
        callee.type(APPLICATION)
        start_sidecar(callee, "api", "-port=8000 -sidecar")
        start_sidecar(far, "web", "-upstream=api:9191:dc1")
        server.type("lictor services register -name=never-started -port=1 -sidecar")
        far.until("curl -sS -m 2 127.0.0.1:9191", "Directory listing")
        leaf = json.loads(server.get("/v1/agent/connect/ca/leaf/web"))
        server.write("stolen.pem", leaf["CertPEM"] + leaf["PrivateKeyPEM"])
        stolen_call = STOLEN_CALL.format(callee.host.address)
        server.type("lictor snapshot save before.snap")
        calls = Calls(far)
        network.undo.callback(calls.stop)

        assert "Only the active root" in server.type("lictor connect ca revoke")
        assert "stays trusted" in far.type(f"lictor connect ca rotate -token={server.token}")
        assert len(list_roots(server)) == 2 and "Directory listing" in server.type(stolen_call)
        assert "no registered proxy in dc1, dc2 trusts" in server.type("lictor connect ca rotate -revoke")
        server.refused(stolen_call)
        assert len(roots := list_roots(server)) == 1 and list_roots(far) == roots
        for machine in (far, callee):  # This ends their connections.
            assert '"revocations": ":1"' in machine.type("curl -sS 127.0.0.1:19000/config_dump")
        server.type("lictor snapshot restore before.snap && lictor connect status -wait -skip-disconnected")
        assert list_roots(server) == roots
        server.refused(stolen_call)
        calls.stop()
        assert calls.successes > 50 and calls.failures == []

        # Two agents and a datacenter miss a revocation, and the leader restarts during it.
        for machine in (far, callee, outside):
            signal_agent(machine, "STOP")
        server.type(f"curl -sSf -X PUT -H 'X-Consul-Token: {server.token}' {ROTATION}")
        server.type("lictor cluster stop && lictor cluster start")
        assert "stays trusted until" in server.until("lictor check", "dc2, which is not responding")
        assert len(list_roots(server)) == 2
        assert "may still be trusted by 1 proxy in dc1; dc2" in server.refused("lictor connect ca revoke -wait=0")
        assert len(roots := list_roots(server)) == 1
        for machine in (far, callee, outside):
            signal_agent(machine, "CONT")
        for machine in (callee, outside):
            machine.until(f"lictor kv put -token={server.token} back yes", "Success", 180)
        until(lambda: "a revoked root" not in server.run("lictor check")[1], 120)
        assert list_roots(far) == roots
        far.until("curl -sS -m 2 127.0.0.1:9191", "Directory listing")

        # The proxy of an agent that has stopped keeps running, after it has left the catalog.
        callee.type("lictor cluster stop")
        assert "no agent is running on callee" in server.refused("lictor connect ca rotate -revoke -wait=25s")
        assert "api" not in server.type("lictor catalog services")
        assert "may still be trusted by 1 proxy in dc1" in server.run("lictor check")[1]
        callee.type("lictor cluster start")
        until(lambda: "a revoked root" not in server.run("lictor check")[1], 120)


@pytest.mark.parametrize("proxy", ["envoy", "proxy"])
def test_a_revocation_ends_the_connections_of_a_stolen_key_here_and_at_a_peer(tmp_path, proxy):
    need_program(str(Path(sys.executable).with_name("envoy")))
    with Network() as network:
        east, west = machines = [Machine(network, name, tmp_path) for name in ("east", "west")]
        east.type("lictor cluster init && lictor intention create web api"), west.type("lictor cluster init")
        connect_peers(east, west)
        sources = [{"Name": "web", "Peer": "peer", "Action": "allow"}]
        exports = [{"Name": "api", "Consumers": [{"Peer": "peer"}]}]
        for entry in (
            {"Kind": "service-intentions", "Name": "api", "Sources": sources},
            {"Kind": "exported-services", "Name": "default", "Services": exports},
        ):
            west.write("entry.json", json.dumps(entry))
            west.type("lictor config write entry.json")
        leaf = json.loads(east.get("/v1/agent/connect/ca/leaf/web"))
        (tmp_path / "stolen.pem").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
        context = create_thief_context(tmp_path / "stolen.pem")
        name = f"api.default.default.peer.external.{json.loads(west.get('/v1/connect/ca/roots'))['TrustDomain']}"
        for machine in machines:
            machine.type(APPLICATION)
            start_sidecar(machine, "api", "-port=8000 -sidecar", proxy)
            target = f"--resolve {name}:21000:{machine.host.address} https://{name}:21000/"
            east.until(f"curl -sSk -m 5 --cert {tmp_path}/stolen.pem {target}", "Directory listing")

        def connect(machine):
            with east.host.inside():
                connection = socket.create_connection((machine.host.address, 21000), 30)
            return network.undo.enter_context(context.wrap_socket(connection, server_hostname=name))

        east.type("lictor services register -name=stopped -port=1 -sidecar")
        flags = "-admin-bind=127.0.0.1:19001" if proxy == "envoy" else ""
        east.run(f"timeout 8 lictor connect {proxy} -sidecar-for stopped {flags}")
        early, late = [list(map(connect, machines)) for _ in range(2)]
        east.type("lictor connect ca rotate && lictor connect status -wait -skip-disconnected")
        time.sleep(7)  # Envoy's drain time.
        for connection in early:
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            assert b" 200 " in connection.recv(100)
        east.type("lictor connect ca revoke")
        for connection in late:
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                assert connection.recv(100) == b""
        east.type("lictor connect status -wait -skip-disconnected")  # The stopped proxy admits nobody.


def test_a_client_that_was_cut_off_during_a_revocation_comes_back(tmp_path):
    with Network() as network:
        server, client = (Machine(network, name, tmp_path) for name in ("a", "b"))
        server.type("lictor cluster init")
        client.type(f"lictor cluster join {invite(server)}")
        assert client.run("ip link set eth0 down", user=False)[0] == 0
        server.type("lictor cluster stop && lictor cluster start")  # Its connection ends without a last reply.
        server.until("lictor connect ca rotate -revoke -wait=0", "are revoked")
        assert client.run("ip link set eth0 up", user=False)[0] == 0
        client.until(f"lictor kv put -token={server.token} back yes", "Success", 180)


def test_a_peer_that_has_missed_new_roots_returns_or_is_reported(tmp_path):
    with Network() as network:
        east, west = (Machine(network, name, tmp_path) for name in ("east", "west"))
        east.type("lictor cluster init"), west.type("lictor cluster init")
        connect_peers(east, west)
        west.type("lictor cluster stop")
        east.type("lictor connect ca rotate && lictor connect ca rotate && lictor connect ca rotate")
        east.until("lictor check", "not connected, so their services and roots are out of date: peer")
        west.type("lictor cluster start")
        east.until("lictor peering read -name=peer", "ACTIVE")

        west.type("lictor cluster stop")
        east.type("lictor connect ca rotate -revoke && lictor connect ca rotate -revoke")
        west.type("lictor cluster start")
        west.until("lictor check", "establish the peering again")
        connect_peers(east, west)


def test_a_peer_learns_of_a_deletion_that_it_has_missed(tmp_path):
    with Network() as network:
        east, west, copy = (Machine(network, name, tmp_path) for name in ("east", "west", "copy"))
        east.type("lictor cluster init"), west.type("lictor cluster init")
        connect_peers(east, west)
        west.type(f"lictor snapshot save {tmp_path}/a.snap")
        copy.type(f"lictor cluster init -restore={tmp_path}/a.snap && lictor peering delete -name=peer")

        # The deletion of a peering that is established again must not end the new one.
        west.type("lictor peering delete -name=peer")
        east.until("lictor peering read -name=peer", "TERMINATED")
        connect_peers(east, west)
        until(lambda: "not been reached" not in west.type("lictor check"))
        assert "ACTIVE" in east.type("lictor peering read -name=peer")

        east.power_off()
        west.type("lictor peering delete -name=peer && lictor cluster stop && lictor cluster start")
        west.until("lictor check", "has not been reached: peer")
        east.type("lictor cluster start")
        east.until("lictor peering read -name=peer", "TERMINATED")
        until(lambda: "not been reached" not in west.type("lictor check"))
        assert "has not been reached: peer" in copy.type("lictor check")
