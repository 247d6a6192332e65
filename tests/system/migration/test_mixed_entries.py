"""Entries work alike whichever program the agents and the servers are. Needs a real Consul."""

import random
from functools import partial

import pytest

from tests.support.process import LICTOR
from tests.support.tools import need_consul
from tests.system.drop_in.lab import Lab

PROXIES = 60


def write_layers(server, agents, number):
    generator = random.Random(number)

    def some(**choices):
        return {name: generator.choice(values) for name, values in choices.items() if generator.random() < 0.5}

    gateways = [{"Mode": mode} for mode in ("none", "local", "remote")]
    of_upstream = partial(some, MeshGateway=gateways, Protocol=("tcp", "http"), ConnectTimeoutMs=(100, 200, 300))
    of_proxy = partial(some, MeshGateway=gateways, Mode=("direct", "transparent"))
    overrides = [{"Name": "db", **of_upstream()}, {"Name": "db", "Peer": "far", **of_upstream()}]
    section = some(Defaults=[of_upstream()], Overrides=[overrides])
    server.write_entry("service-defaults", f"web{number}", UpstreamConfig=section, **of_proxy())
    upstreams = [
        {"DestinationName": name, "DestinationPeer": peer, "LocalBindPort": port}
        | some(MeshGateway=gateways, Config=[some(protocol=["grpc"], connect_timeout_ms=[900])])
        for port, (name, peer) in enumerate((("db", ""), ("db", "far"), ("cache", "")), 9000)
    ]
    proxy = {"DestinationServiceName": f"web{number}", **of_proxy(), **some(Upstreams=[upstreams])}
    for agent in agents:
        agent.put("agent/service/register", {"Kind": "connect-proxy", "Name": f"p{number}", "Port": 80, "Proxy": proxy})


def read_upstreams(agent, number):
    """Return the upstreams that have settings. lictor adds none for a peer that only an override names."""
    agent.until(lambda: agent.get(f"agent/service/p{number}")["Proxy"].get("Config"))
    found = {}
    for upstream in agent.get(f"agent/service/p{number}")["Proxy"].get("Upstreams", ()):
        config, peer = upstream.get("Config", {}), upstream.get("DestinationPeer")
        settings = upstream["MeshGateway"].get("Mode"), config.get("protocol"), config.get("connect_timeout_ms")
        if any(settings) and (upstream.get("LocalBindPort") or not peer):
            found[upstream["DestinationName"], peer] = settings
    return found


@pytest.mark.parametrize("common", [{}, {"MeshGateway": {"Mode": "remote"}}])
def test_upstreams_are_those_of_consul(common, tmp_path):
    programs = need_consul(), LICTOR
    with Lab(programs[0], tmp_path) as lab:
        agents = []
        for server_program, client_program in (programs, reversed(programs)):
            lab.program = server_program
            server = lab.start_server()
            lab.program = client_program
            client = lab.start_client(server)
            server.write_entry("proxy-defaults", "global", Config={"protocol": "tcp"}, **common)
            server.write_entry("service-defaults", "db", Protocol="http2")
            for number in range(PROXIES):
                write_layers(server, (server, client), number)
            agents += server, client
        for number in range(PROXIES):
            expected, *others = (read_upstreams(agent, number) for agent in agents)
            assert others == [expected] * 3, number


def test_a_client_of_consul_deletes_a_route(tmp_path):
    consul = need_consul()
    with Lab(LICTOR, tmp_path) as lab:
        server = lab.start_server()
        lab.program = consul
        client = lab.start_client(server)
        client.write_entry("http-route", "admin", Parents=[{"Kind": "api-gateway", "Name": "edge"}])
        client.call("DELETE", "config/http-route/admin")
        assert server.get("config/http-route") == []


@pytest.mark.parametrize("datacenter", ["dc1", "dc2"])
def test_a_client_of_consul_reads_the_routes_of_a_gateway(datacenter, tmp_path):
    """In dc2, lictor's server passes on the reply of Consul's."""
    consul = need_consul()
    with Lab(LICTOR, tmp_path) as lab:
        owner = server = lab.start_server()
        lab.program = consul
        client = lab.start_client(server)
        if datacenter == "dc2":
            owner = lab.start_server(datacenter="dc2", retry_join_wan=[server.address("serf_wan")])
        owner.write_entry("api-gateway", "edge", Listeners=[{"Name": "db", "Port": 5432, "Protocol": "tcp"}])
        owner.write_entry(
            "tcp-route", "db", Parents=[{"Kind": "api-gateway", "Name": "edge"}], Services=[{"Name": "db"}]
        )
        path = f"config/bound-api-gateway/edge?dc={datacenter}"
        server.until(lambda: server.get(path)["Services"])
        assert client.get(path)["Listeners"][0]["Routes"][0]["Name"] == "db"
        assert len(client.get(path.replace("/edge", ""))) == 1


def test_a_new_secondary_datacenter_of_consul_enforces_intentions(tmp_path):
    consul = need_consul()
    with Lab(LICTOR, tmp_path) as lab:
        primary = lab.start_server(primary_datacenter="dc1")
        primary.write_entry("service-intentions", "db", Sources=[{"Name": "web", "Action": "deny"}])
        lab.program = consul
        settings = {"primary_datacenter": "dc1", "retry_join_wan": [primary.address("serf_wan")]}
        secondary = lab.start_server(datacenter="dc2", **settings)
        secondary.until(lambda: not secondary.get("connect/intentions/check?source=web&destination=db")["Allowed"])
