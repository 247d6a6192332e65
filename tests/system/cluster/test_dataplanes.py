"""What a follower serves to a dataplane while other servers come and go, and when there is no leader."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from tests.support.cluster import start_all
from tests.support.process import Agent, free_ports
from tests.system.conformance.dataplane.messages import METHODS, decode, encode
from tests.system.conformance.dataplane.replay import load

ROOT = "00000000-0000-0000-0000-00000000aaaa"
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
DATAPLANE = "hashicorp.consul.dataplane.DataplaneService/"
LOGIN = "hashicorp.consul.acl.ACLService/Login"
WATCH = "hashicorp.consul.serverdiscovery.ServerDiscoveryService/WatchServers"


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[list[Agent]]:
    """Three servers with gRPC at their own addresses."""
    hosts = [f"127.0.97.{number}" for number in (1, 2, 3)]
    lan, server_port, grpc_port = free_ports(3)
    ports = {"serf_lan": lan, "server": server_port, "grpc": grpc_port}
    common = {
        "server": True,
        "bootstrap_expect": 3,
        "acl": ACL,
        "performance": {"raft_multiplier": 1},
        "retry_join": [f"{host}:{lan}" for host in hosts],
        "retry_interval": "200ms",
    }
    agents = []
    for host in hosts:
        folder = tmp_path / host
        own = {"node_name": host.replace(".", "-"), "data_dir": f"{folder}/data", "addresses": {"grpc": host}}
        agents.append(Agent(folder, [], {**common, **own, "ports": dict(ports)}, host=host))
    try:
        start_all(agents)
        yield agents
    finally:
        for agent in agents:
            if agent.process is not None:
                agent.stop(signal.SIGKILL)


def ask(channel: grpc.Channel, method: str, data: dict[str, Any], token: str = "") -> dict[str, Any]:
    """Make a unary call."""
    asked, answered = METHODS[method]
    answer = channel.unary_unary(f"/{method}")(encode(asked, data), metadata=[("x-consul-token", token)], timeout=60)
    return decode(answered, answer)


def test_a_follower_serves_dataplanes_whatever_happens_to_other_servers(servers: list[Agent]) -> None:
    for name in ("catalog", "acls"):
        for method, path, body in load(f"fixtures/{name}.json"):
            servers[0].until(lambda m=method, p=path, b=body: servers[0].request(m, f"{p}?token={ROOT}", b)[0] == 200)
    address = servers[0].json("GET", "/v1/status/leader")
    leader = next(agent for agent in servers if address.startswith(f"{agent.host}:"))
    follower, other = (agent for agent in servers if agent is not leader)
    login = load("recordings/acl-Login-and-Logout.json")["cases"][0]["requests"][0]
    proxy = {"node_name": "web-node", "service_id": "web-1-sidecar-proxy"}
    with grpc.insecure_channel(f"{follower.host}:{follower.ports['grpc']}") as channel:
        for _ in range(5):  # The leader makes the token, and it is used here at once.
            token = ask(channel, LOGIN, login)["token"]["secret_id"]
            assert ask(channel, f"{DATAPLANE}GetEnvoyBootstrapParams", proxy, token)["service"] == "web"
        asked, answered = METHODS[WATCH]
        stream = channel.unary_stream(f"/{WATCH}")(encode(asked, {}), metadata=[("x-consul-token", token)])
        lists = ([server["address"] for server in decode(answered, message)["servers"]] for message in stream)
        assert sorted(next(found for found in lists if len(found) == 3)) == [agent.host for agent in servers]
        other.stop(signal.SIGKILL)
        assert sorted(next(lists)) == sorted([leader.host, follower.host])
        leader.stop(signal.SIGKILL)
        assert ask(channel, f"{DATAPLANE}GetEnvoyBootstrapParams", proxy, token)["service"] == "web"
        with pytest.raises(grpc.RpcError) as refused:
            ask(channel, LOGIN, login)
        assert refused.value.code() is grpc.StatusCode.UNAVAILABLE
        assert stream.is_active()
        stream.cancel()
