"""Datacenters whose servers reach each other only through mesh gateways."""

from __future__ import annotations

import json
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.support.gateway_federation import ROOT, Federation, alive
from tests.support.mesh import ask
from tests.support.netns import Network
from tests.support.tools import need_consul


@pytest.fixture
def federation(tmp_path: Path) -> Iterator[Federation]:
    with Network() as network, Federation(network, tmp_path, Authority(tmp_path / "tls")) as made:
        yield made


def test_servers_work_together_and_survive_the_loss_of_gateways_and_servers(federation: Federation) -> None:
    primary, secondary = federation.add(servers=3, gateways=2), federation.add()
    federation.separate()
    federation.start()
    here, there = primary.server, secondary.server

    # Calls in both directions, and what the secondary datacenter copies.
    assert there.json("PUT", "/v1/kv/a?dc=dc1", b"1") and there.request("GET", "/v1/kv/a?dc=dc1&raw") == (200, b"1")
    assert here.json("PUT", "/v1/kv/b?dc=dc2", b"2") and there.request("GET", "/v1/kv/b?raw") == (200, b"2")
    saved = here.cli_there("snapshot", "save", "-datacenter=dc2", str(federation.folder / "saved"))
    assert saved.returncode == 0, saved
    here.json("PUT", "/v1/acl/policy", {"Name": "reader", "Rules": 'key_prefix "" { policy = "read" }'})
    token = here.json("PUT", "/v1/acl/token", {"Policies": [{"Name": "reader"}]})["SecretID"]
    there.until(lambda: there.request("GET", f"/v1/kv/b?raw&token={token}") == (200, b"2"))
    roots = here.json("GET", "/v1/connect/ca/roots")
    assert there.json("GET", "/v1/connect/ca/roots")["TrustDomain"] == roots["TrustDomain"]

    # A service of dc2 calls one of dc1 (the API of a server) until an intention of the primary datacenter forbids it.
    proxy = {"Port": 21000, "Proxy": {"Mode": ""}}
    here.json("PUT", "/v1/agent/service/register", {"Name": "api", "Port": 8500, "Connect": {"SidecarService": proxy}})
    upstream = {"DestinationName": "api", "Datacenter": "dc1", "LocalBindPort": 9191, "MeshGateway": {"Mode": "local"}}
    proxy = {"Port": 21000, "Proxy": {"Upstreams": [upstream]}}
    there.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 1, "Connect": {"SidecarService": proxy}})
    intention = {"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "web", "Action": "allow"}]}
    here.json("PUT", "/v1/config", intention)
    primary.run(primary.hosts[0], "api", "connect", "proxy", "-sidecar-for=api")
    secondary.run(secondary.hosts[0], "web", "connect", "proxy", "-sidecar-for=web")

    def called() -> Any:
        with there.on.inside():
            status, body = ask(9191, f"/v1/agent/self?token={ROOT}")
        return status == 200 and json.loads(body)["Config"]["Datacenter"]

    there.until(lambda: called() == "dc1")
    here.json("PUT", "/v1/config", {**intention, "Sources": [{"Name": "web", "Action": "deny"}]})

    def is_refused() -> bool:
        try:
            return not called()
        except OSError:
            return True

    there.until(is_refused)

    # If one gateway is lost the other carries the traffic, and if one server is lost the others respond.
    primary.close_gateway(primary.gateways[1])
    primary.servers[2].stop(signal.SIGKILL)
    for number in range(10):
        there.until(lambda number=number: there.json("PUT", f"/v1/kv/c{number}?dc=dc1", b"3"))
    primary.servers[2].start()
    federation.until_whole()

    # A restarted datacenter finds the other from its saved state, even if both restart at once.
    for servers in ([there], [*primary.servers, there]):
        for server in servers:
            server.stop(signal.SIGKILL)
        for server in servers:
            server.start()
        federation.until_whole()
    assert alive(here) == 4


def test_directly_connected_servers_switch_to_gateways_one_by_one(federation: Federation) -> None:
    primary, secondary = federation.add(), federation.add()
    wanted = {one.server: one.server.config.read_text() for one in (primary, secondary)}
    for server, text in wanted.items():
        before = {**json.loads(text), "connect": {"enabled": True}, "retry_join_wan": [primary.server.host]}
        before.pop("primary_gateways", None)
        server.config.write_text(json.dumps(before))
    federation.start()
    for server, text in wanted.items():
        server.stop()
        server.config.write_text(text)
        server.start()
        federation.until_whole()
    federation.separate()
    federation.until_whole()


@pytest.mark.parametrize("consul", [(True, False), (False, True)], ids=["primary", "secondary"])
def test_a_consul_datacenter_federates_like_any_other(federation: Federation, consul: tuple[bool, bool]) -> None:
    need_consul()
    primary, secondary = (federation.add(consul=one) for one in consul)
    federation.separate()
    federation.start()
    for one, other in ((primary, secondary), (secondary, primary)):
        assert one.server.json("PUT", f"/v1/kv/a?dc={other.name}", one.name.encode())
        assert other.server.request("GET", "/v1/kv/a?raw") == (200, one.name.encode())
    token = primary.server.json("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})["SecretID"]
    secondary.server.until(lambda: secondary.server.request("GET", f"/v1/acl/token/self?token={token}")[0] == 200)
    for one in (secondary, primary):
        one.server.stop(signal.SIGKILL)
        one.server.start()
        federation.until_whole()
