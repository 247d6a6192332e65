"""Two peered clusters of real agents: only exported services are visible, and only while the peering lasts."""

from __future__ import annotations

import base64
import ctypes
import http.client
import json
import os
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import dnslib
import pytest

from tests.support.mesh import Mesh, Service, ask
from tests.support.netns import ports_of_its_own
from tests.support.process import Agent, free_ports
from tests.support.tools import need_program, need_root
from tests.support.waiting import until


class Cluster(Agent):
    """A cluster of one server; the other one knows it by its datacenter's name."""

    def __init__(self, folder: Path, datacenter: str, number: int, name: str = "", **more: Any) -> None:
        grpc, grpc_tls = free_ports(2)
        host = f"127.0.63.{number}"
        name = name or f"node-{datacenter}"
        settings = {
            "node_name": name,
            "datacenter": datacenter,
            "server": True,
            "data_dir": str(folder / name / "data"),
            "addresses": {"grpc_tls": host},
            **(more or {"bootstrap": True}),
            "ports": {"grpc": grpc, "grpc_tls": grpc_tls, **more.get("ports", {})},
        }
        super().__init__(folder / name, [], settings, host=host)

    def export(self, *services: str, to: str) -> None:
        """Let a peer use these services."""
        rows = [{"Name": name, "Consumers": [{"Peer": to}]} for name in services]
        self.json("PUT", "/v1/config", {"Kind": "exported-services", "Name": "default", "Services": rows})

    def imported(self, peer: str) -> dict[str, Any]:
        """The services of a peer, with their tags."""
        return dict(self.json("GET", f"/v1/catalog/services?peer={peer}"))

    def state(self, peer: str) -> str:
        """The state of the peering with a peer."""
        return str(self.json("GET", f"/v1/peering/{peer}")["State"])


def proves_who_it_is(place: str, token: dict[str, Any]) -> bool:
    """Whether a server presents the certificate that the token specifies."""
    host, _, port = place.rpartition(":")
    context = ssl.create_default_context(cadata="".join(token["CA"]))
    connection = socket.create_connection((host, int(port)), timeout=60)
    with context.wrap_socket(connection, server_hostname=token["ServerName"]) as secured:
        return secured.version() is not None


def connect(east: Cluster, west: Cluster) -> str:
    """Make them peers; returns the token."""
    east.until(lambda: east.request("POST", "/v1/peering/token", {"PeerName": "west"})[0] == 200)
    token = str(east.json("POST", "/v1/peering/token", {"PeerName": "west"})["PeeringToken"])
    answer = {"PeerName": "east", "PeeringToken": token}
    west.until(lambda: west.request("POST", "/v1/peering/establish", answer)[0] == 200)
    return token


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, Cluster]]:
    folder = tmp_path_factory.mktemp("clusters")
    with ports_of_its_own():
        east, west = Cluster(folder, "east", 1), Cluster(folder, "west", 2)
        try:
            for one in (east, west):
                one.start()
            for one in (east, west):
                one.ready()
                one.until(lambda one=one: one.json("GET", "/v1/connect/ca/roots")["Roots"])
            yield east, west
        finally:
            for one in (east, west):
                if one.process is not None:
                    one.stop(9)


@pytest.fixture
def pair(clusters: tuple[Cluster, Cluster]) -> Iterator[tuple[Cluster, Cluster]]:
    """The clusters as they were: without services, exports and peers."""
    east, west = clusters
    yield east, west
    for one, other in ((east, "west"), (west, "east")):
        one.request("DELETE", f"/v1/peering/{other}")
        for entry in ("exported-services/default", "proxy-defaults/global", "mesh/mesh"):
            one.request("DELETE", f"/v1/config/{entry}")
        for ident in one.json("GET", "/v1/agent/services"):
            one.request("PUT", f"/v1/agent/service/deregister/{ident}")  # A sidecar goes with its service.
    for one, other in ((east, "west"), (west, "east")):
        one.until(lambda one=one, other=other: one.request("GET", f"/v1/peering/{other}")[0] == 404)


def test_the_dialing_side_can_also_end_a_peering(pair: tuple[Cluster, Cluster]) -> None:
    east, west = pair
    for one, other in ((east, "west"), (west, "east")):
        one.json("PUT", "/v1/agent/service/register", {"Name": f"of-{other}s-peer", "Port": 80})
        one.export("*", to=other)
    connect(east, west)
    west.until(lambda: west.imported("east") == {"of-wests-peer": []})
    east.until(lambda: east.imported("west") == {"of-easts-peer": []})
    west.json("DELETE", "/v1/peering/east")
    west.until(lambda: west.request("GET", "/v1/peering/east")[0] == 404)
    assert not west.imported("east")
    east.until(lambda: east.state("west") == "TERMINATED" and not east.imported("west"))


def test_a_new_token_replaces_the_stream_and_a_used_one_changes_nothing(pair: tuple[Cluster, Cluster]) -> None:
    east, west = pair
    for _ in range(2):
        used = connect(east, west)
        west.until(lambda: west.state("east") == "ACTIVE")
    assert west.request("POST", "/v1/peering/establish", {"PeerName": "east", "PeeringToken": used})[0] == 403
    assert west.state("east") == "ACTIVE"


def gateway(mesh: Mesh, name: str = "gw") -> str:
    """Start a mesh gateway; returns where others reach it."""
    place = f"{mesh.agent.host}:{free_ports(1)[0]}"
    mesh.envoy(name, "-gateway=mesh", "-register", f"-service={name}", f"-address={place}", f"-wan-address={place}")
    return place


def test_servers_of_peers_speak_through_a_mesh_gateway(pair: tuple[Cluster, Cluster], tmp_path: Path) -> None:
    east, west = pair
    with Mesh(east, tmp_path) as mesh:
        place = gateway(mesh)
        east.json("PUT", "/v1/config", {"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": True}})
        connect(east, west)
        west.until(lambda: (west.state("east"), east.state("west")) == ("ACTIVE", "ACTIVE"))
        assert west.json("GET", "/v1/peering/east")["PeerServerAddresses"] == [place]


def record(agent: Agent, name: str, kind: str = "A") -> Any:
    """The data of the first record that an agent's DNS returns for a name."""
    answer = dnslib.DNSRecord.question(name, kind).send("127.0.0.1", agent.ports["dns"], timeout=60)
    return dnslib.DNSRecord.parse(answer).rr[0].rdata


def ask_as(user: int, address: str, port: int = 80) -> tuple[int, str]:
    """Status and body of one request made as `user`, which determines how connections are redirected."""
    setfsuid = ctypes.CDLL(None).setfsuid  # For this thread only.
    setfsuid(user)
    try:
        connection = socket.create_connection((address, port), 30)
    finally:
        setfsuid(os.geteuid())
    with connection:
        connection.sendall(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        answer = http.client.HTTPResponse(connection)
        answer.begin()
        return answer.status, answer.read().decode()


def offer(mesh: Mesh, name: str, port: str) -> int:
    """Start a service with a sidecar and a second port, which each answer with their names; returns that port."""
    served = [Service(name), Service(port)]
    for one in served:
        mesh.callback(one.shutdown)
    ports = [{"Name": one.name, "Port": one.server_port, "Default": one.name == name} for one in served]
    sidecar = {"Port": free_ports(1)[0], "Checks": [{"CheckID": "up", "TTL": "1h", "Status": "passing"}]}
    row = {"Name": name, "Ports": ports, "Connect": {"SidecarService": sidecar}}
    mesh.agent.json("PUT", "/v1/agent/service/register", row)
    mesh.envoy(name)
    return served[1].server_port


def passed_on(mesh: Mesh, service: str) -> int:
    """How many connections to a service the gateway of a mesh has made."""
    page = http.client.HTTPConnection("127.0.0.1", mesh.admin["gw"], timeout=60)
    page.request("GET", f"/stats?filter=^cluster.{service}.*upstream_cx_total")
    return sum(int(line.rpartition(b" ")[2]) for line in page.getresponse().read().splitlines())


def test_services_of_a_peer_are_reached_by_name_and_through_a_gateway_of_ours(
    pair: tuple[Cluster, Cluster], tmp_path: Path
) -> None:
    need_root()
    need_program("nft")
    for words in ("address replace 10.9.9.1/32 dev lo", "route replace 240.0.0.0/4 dev lo src 10.9.9.1"):
        subprocess.run(["ip", *words.split()], check=True, timeout=30)  # Real hosts have a default route.
    east, west = pair
    with Mesh(east, tmp_path / "east") as there, Mesh(west, tmp_path / "west") as here:
        east.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
        metrics = offer(there, "web", "metrics")
        for mesh in (there, here):
            gateway(mesh)
        east.export("web", to="west")
        connect(east, west)
        here.service("client", proxy={"Mode": "transparent"})
        done = west.cli("connect", "redirect-traffic", "-proxy-id=client-sidecar-proxy", "-proxy-uid=0")
        assert done.returncode == 0, done.stderr
        address = str(west.until(lambda: record(west, "web.virtual.east.consul")))
        until(lambda: ask_as(1000, address) == (200, "web"))
        explained = west.cli("explain", "-peer=east", "client", "web")
        assert explained.returncode == 2 and "lictor explain -source-peer=west client web" in explained.stdout
        explained = east.cli("explain", "-source-peer=west", "client", "web")
        assert (explained.returncode, explained.stdout.splitlines()[0]) == (0, "client → web: works"), explained.stdout
        assert not passed_on(here, "web")
        until(lambda: ask_as(1000, address, metrics) == (200, "metrics"))
        assert record(west, "metrics.port.web.service.east.peer.consul", "SRV").port == metrics

        west.json("PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": "local"}})
        until(lambda: ask_as(1000, address) == (200, "web") and passed_on(here, "web"))
        (port,) = free_ports(1)
        upstream = {"DestinationName": "web", "DestinationPeer": "east", "DestinationPort": "metrics"}
        plain = {"SidecarService": {"Proxy": {"Upstreams": [{**upstream, "LocalBindPort": port}]}}}
        west.json("PUT", "/v1/agent/service/register", {"Name": "plain", "Port": 80, "Connect": plain})
        before = passed_on(here, "web")
        with west.running("connect", "proxy", "-sidecar-for=plain"):
            until(lambda: ask_as(0, "127.0.0.1", port) == (200, "metrics"))
        assert passed_on(here, "web") > before

        source = {"Name": "client", "Peer": "west", "Action": "deny"}
        east.json("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "web", "Sources": [source]})
        until(lambda: ask_as(1000, address)[0] == 403)


def test_built_in_proxies_carry_calls_from_peer_to_peer(pair: tuple[Cluster, Cluster], tmp_path: Path) -> None:
    east, west = pair
    (port,) = free_ports(1)
    upstream = {"DestinationName": "db", "DestinationPeer": "east", "LocalBindPort": port}
    with Mesh(east, tmp_path) as mesh, ExitStack() as proxies:
        gateway(mesh)
        service = Service("db")
        mesh.callback(service.shutdown)
        for agent, name, upstreams in ((east, "db", []), (west, "client", [upstream])):
            up = {"CheckID": "up", "TTL": "1h", "Status": "passing"}
            sidecar = {"Port": free_ports(1)[0], "Checks": [up], "Proxy": {"Upstreams": upstreams}}
            row = {"Name": name, "Port": service.server_port, "Connect": {"SidecarService": sidecar}}
            agent.json("PUT", "/v1/agent/service/register", row)
            proxies.enter_context(agent.running("connect", "proxy", f"-sidecar-for={name}"))
        east.export("db", to="west")
        connect(east, west)
        until(lambda: ask(port) == (200, "db"))
        kept = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        kept.request("GET", "/")
        assert kept.getresponse().read() == b"db"

        source = {"Name": "client", "Peer": "west", "Action": "deny"}
        east.json("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "db", "Sources": [source]})
        assert kept.sock.recv(1) == b"", "it ends without another request"
        with pytest.raises((OSError, http.client.HTTPException)):
            ask(port)
        east.json("DELETE", "/v1/config/service-intentions/db")
        until(lambda: ask(port) == (200, "db"))


def test_peers_see_exported_services_only_while_peered(pair: tuple[Cluster, Cluster]) -> None:
    east, west = pair
    for name in ("web", "secret"):
        east.json("PUT", "/v1/agent/service/register", {"Name": name, "Port": 80, "Tags": ["v1"]})
    west.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 81})
    east.export("web", to="west")
    token = connect(east, west)
    west.until(lambda: west.imported("east") == {"web": ["v1"]})
    assert (east.state("west"), west.state("east")) == ("ACTIVE", "ACTIVE")
    found = west.json("GET", "/v1/health/service/web?peer=east")
    assert [(row["Node"]["Node"], row["Node"]["PeerName"], row["Service"]["Port"]) for row in found] == [
        ("node-east", "east", 80)
    ]
    assert [row["Service"]["Port"] for row in west.json("GET", "/v1/health/service/web")] == [81]
    assert record(west, "web.service.east.peer.consul", "SRV").port == 80

    east.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 90})
    west.until(lambda: west.json("GET", "/v1/health/service/web?peer=east")[0]["Service"]["Port"] == 90)
    east.stop(9)
    west.until(lambda: west.state("east") == "FAILING")
    assert west.imported("east"), "what is known holds while the peer is away"
    east.start()
    east.ready()
    west.until(lambda: west.state("east") == "ACTIVE")

    refused = west.request("POST", "/v1/peering/establish", {"PeerName": "again", "PeeringToken": token})
    assert refused[0] == 403 and b"invalid peering establishment secret" in refused[1]
    west.request("DELETE", "/v1/peering/again")
    east.json("DELETE", "/v1/peering/west")
    west.until(lambda: west.state("east") == "TERMINATED" and not west.imported("east"))
    for one in (east, west):
        assert token not in one.log.read_text()


def test_a_peering_outlives_the_leaders_of_both_clusters(tmp_path: Path) -> None:
    lan, rpc = free_ports(2)
    together = {"bootstrap_expect": 3, "retry_join": ["127.0.63.11"], "retry_interval": "300ms"}
    ports = {"ports": {"serf_lan": lan, "server": rpc}, "performance": {"raft_multiplier": 1}}
    east = [Cluster(tmp_path, "east", 11 + one, f"east-{one}", **together, **ports) for one in range(3)]
    west = Cluster(tmp_path, "west", 14)
    agents = [*east, west]
    try:
        for agent in agents:
            agent.start()
        for agent in agents:
            agent.ready()
            agent.until(lambda agent=agent: agent.json("GET", "/v1/connect/ca/roots")["Roots"])
        east[0].until(lambda: len(east[0].json("GET", "/v1/catalog/nodes")) == 3)
        east[0].json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80})
        east[0].export("web", to="west")
        token = east[1].json("POST", "/v1/peering/token", {"PeerName": "west"})["PeeringToken"]
        said = json.loads(base64.b64decode(token))
        assert len(said["ServerAddresses"]) == 3
        for place in said["ServerAddresses"]:
            west.until(lambda place=place: proves_who_it_is(place, said))
        west.json("POST", "/v1/peering/establish", {"PeerName": "east", "PeeringToken": token})
        west.until(lambda: west.imported("east") == {"web": []})
        address = str(east[0].json("GET", "/v1/status/leader")).partition(":")[0]
        leader = next(one for one in east if one.host == address)
        leader.stop(9)
        left = next(one for one in east if one is not leader)
        left.until(lambda: left.state("west") == "ACTIVE", 120)
        left.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 90})
        found = "/v1/catalog/service/web?peer=east"
        west.until(lambda: 90 in [row["ServicePort"] for row in west.json("GET", found)])
    finally:
        for agent in agents:
            if agent.process is not None:
                agent.stop(9)


def test_peers_with_one_trust_domain_do_not_trust_each_others_certificates(tmp_path: Path) -> None:
    same = {"connect": {"enabled": True, "ca_config": {"cluster_id": "11111111-2222-3333-4444-555555555555"}}}
    east, west = (Cluster(tmp_path, name, 15 + at, bootstrap=True, **same) for at, name in enumerate(("east", "west")))
    try:
        for one in (east, west):
            one.start()
        for one in (east, west):
            one.ready()
            one.until(lambda one=one: one.json("GET", "/v1/connect/ca/roots")["Roots"])
        east.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80})
        east.export("web", to="west")
        token = east.json("POST", "/v1/peering/token", {"PeerName": "west"})["PeeringToken"]
        west.json("POST", "/v1/peering/establish", {"PeerName": "east", "PeeringToken": token})
        west.until(lambda: west.imported("east") == {"web": []})
        assert (east.state("west"), west.state("east")) == ("ACTIVE", "ACTIVE")
        assert "has the trust domain of this cluster" in west.log.read_text()
    finally:
        for one in (east, west):
            if one.process is not None:
                one.stop(9)
