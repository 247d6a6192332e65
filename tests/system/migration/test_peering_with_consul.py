"""Clusters of Consul and lictor are peers of one another, and stay so when Consul's is moved to lictor."""

from __future__ import annotations

import gzip
import json
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.process import Agent, free_ports
from tests.support.tools import need_consul

PORTS = [{"Name": "http", "Port": 80, "Default": True}, {"Name": "metrics", "Port": 9090}]
"""Consul 1.16 knows no named ports."""
MANY = [f"s{number}" for number in range(60)]
"""More services than a peer may have pending: Consul sends them all at once."""


class Cluster(Agent):
    """A cluster of one server, lictor's or Consul's, with a service `web` that it exports to its peer."""

    def __init__(self, folder: Path, number: int, consul: bool) -> None:
        (grpc_tls,) = free_ports(1)
        host = f"127.0.64.{number}"
        settings = {
            "node_name": f"node{number}",
            "datacenter": f"dc{number}",
            "server": True,
            "bootstrap": True,
            "data_dir": str(folder / f"data{number}"),
            "client_addr": "127.0.0.1",
            "addresses": {"grpc_tls": host},
            "ports": {"grpc_tls": grpc_tls},
            "connect": {"enabled": True},
            "peering": {"enabled": True},
            "performance": {"raft_multiplier": 5 if consul else 1},
        }
        super().__init__(folder / f"agent{number}", [], settings, host=host)
        self.is_consul = consul
        if consul:
            self.program = (need_consul(),)

    def begin(self) -> None:
        """Start, and offer the service."""
        self.start()
        self.until(lambda: self.json("GET", "/v1/connect/ca/roots")["Roots"])
        self.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80, "Meta": {"of": self.host}})
        elsewhere = [{"Node": {"Verb": "set", "Node": {"Node": "elsewhere", "Address": "10.0.0.1"}}}]
        for name in MANY:
            service = {"ID": name, "Service": name, "Port": 80}
            elsewhere.append({"Service": {"Verb": "set", "Node": "elsewhere", "Service": service}})
        self.json("PUT", "/v1/txn", elsewhere)
        self.offer_in_the_mesh({} if self.is_consul else {"LocalServicePorts": PORTS})
        self.export("web", *MANY)

    def offer_in_the_mesh(self, more: dict[str, Any]) -> None:
        """Register a proxy for `web`, and a mesh gateway."""
        proxy = {"Kind": "connect-proxy", "Service": "web-sidecar-proxy", "Port": 21000}
        proxy["Proxy"] = {"DestinationServiceName": "web", **more}
        for service in (proxy, {"Kind": "mesh-gateway", "Service": "gw", "Port": 8443}):
            body = {"Node": "elsewhere", "Address": "10.0.0.1", "Service": service}
            self.json("PUT", "/v1/catalog/register", body)

    def export(self, *names: str) -> None:
        """Let the peer use these services and no others."""
        rows = [{"Name": name, "Consumers": [{"Peer": "other"}]} for name in names]
        self.json("PUT", "/v1/config", {"Kind": "exported-services", "Name": "default", "Services": rows})

    def sees(self, service: str) -> Any:
        """The instances of a peer's service."""
        return self.json("GET", f"/v1/health/service/{service}?peer=other")


@pytest.fixture
def clusters(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[list[Cluster]]:
    made = [Cluster(tmp_path, number, consul) for number, consul in enumerate(request.param, 1)]
    try:
        for one in made:
            one.begin()
        token = made[0].json("POST", "/v1/peering/token", {"PeerName": "other"})["PeeringToken"]
        body = {"PeerName": "other", "PeeringToken": token}  # A new Consul server has no certificate for peers yet.
        made[1].until(lambda: made[1].json("POST", "/v1/peering/establish", body) is not None)
        for one in made:
            one.until(lambda one=one: one.sees("web"))
        yield made
    finally:
        for one in made:
            if one.process is not None:
                one.stop(signal.SIGKILL)


@pytest.mark.parametrize("clusters", [(True, False), (False, True)], indirect=True, ids=["accepts", "dials"])
def test_a_consul_cluster_is_a_peer_like_any_other(clusters: list[Cluster]) -> None:
    for one, other in (clusters, reversed(clusters)):
        (instance,) = one.sees("web")
        assert instance["Service"]["Meta"] == {"of": other.host}
        (proxy,) = one.until(lambda one=one: one.sees("web-sidecar-proxy"))
        assert proxy["Service"]["Connect"]["PeerMeta"]["Protocol"] == "tcp"
        one.until(lambda one=one: all(one.sees(name) for name in MANY))
        other.export()
        one.until(lambda one=one: one.sees("web") == [])
        other.export("web")
        one.until(lambda one=one: one.sees("web"))
    clusters[0].json("DELETE", "/v1/peering/other")
    clusters[1].until(lambda: clusters[1].json("GET", "/v1/peering/other")["State"] == "TERMINATED")


@pytest.mark.parametrize("clusters", [(True, False)], indirect=True, ids=["accepts"])
def test_consul_drops_a_revoked_root(clusters: list[Cluster]) -> None:
    consul, lictor = clusters
    (old,) = lictor.json("GET", "/v1/connect/ca/roots")["Roots"]
    assert lictor.cli("connect", "ca", "rotate", "-revoke", "-wait=0").stdout.startswith("The new root")
    (root,) = lictor.json("GET", "/v1/connect/ca/roots")["Roots"]

    def read_state() -> bytes:
        archive = consul.folder / "state.snap"
        assert consul.cli("snapshot", "save", str(archive)).returncode == 0
        return gzip.decompress(archive.read_bytes())

    consul.until(lambda: root["RootCert"].encode() in (state := read_state()) and old["RootCert"].encode() not in state)
    lictor.export()
    consul.until(lambda: consul.sees("web") == [])


@pytest.mark.parametrize("clusters", [(True, False)], indirect=True, ids=["accepts"])
def test_consul_learns_of_a_deletion_that_it_has_missed(clusters: list[Cluster]) -> None:
    consul, lictor = clusters
    consul.stop(signal.SIGKILL)
    lictor.json("DELETE", "/v1/peering/other")
    lictor.until(lambda: "has not been reached: other" in lictor.cli("check").stdout)
    consul.start()
    consul.until(lambda: consul.json("GET", "/v1/peering/other")["State"] == "TERMINATED", 90)
    lictor.until(lambda: "has not been reached" not in lictor.cli("check").stdout, 90)


@pytest.mark.parametrize("clusters", [(True, True)], indirect=True, ids=["moves"])
def test_a_peering_outlives_the_move_from_consul(clusters: list[Cluster]) -> None:
    moved, stays = clusters
    (proxy,) = moved.until(lambda: moved.sees("web-sidecar-proxy"))
    virtual = proxy["Service"]["TaggedAddresses"]["consul-virtual"]
    moved.json("POST", "/v1/peering/token", {"PeerName": "invited"})  # The log ends with a command about peers.
    moved.stop()
    moved.program = Agent.program
    moved.config.write_text(json.dumps({**json.loads(moved.config.read_text()), "use_consul_data": True}))
    moved.start()
    moved.until(lambda: moved.json("GET", "/v1/status/leader"))
    (proxy,) = moved.sees("web-sidecar-proxy")
    assert proxy["Service"]["TaggedAddresses"]["consul-virtual"] == virtual, "or servers of both kinds would disagree"
    assert moved.json("GET", "/v1/peering/invited")["State"] == "PENDING"
    moved.until(lambda: moved.json("GET", "/v1/operator/feature/strict-intentions")["EffectiveEnabled"])
    stays.export()
    moved.until(lambda: moved.sees("web") == [])
    moved.json("PUT", "/v1/agent/service/register", {"Name": "new", "Port": 81})
    moved.export("web", "new")
    (row,) = stays.until(lambda: stays.sees("new"))
    assert row["Node"]["ID"], "the takeover enables peering-full-exports"
