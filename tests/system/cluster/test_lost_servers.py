"""Servers die, are cut off, or come back without their disks: what keeps working, and how all recovers.

Every agent is a process on a host with an address of its own.
"""

import http.client
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from dnslib import RCODE, DNSRecord

from tests.support.netns import Network
from tests.support.servers import PORTS, Cluster, ServerInNamespace

pytestmark = pytest.mark.timeout(600)
WITH_DNS = {**PORTS, "dns": 8600}
HOLD, SOON = "64s", 45.0
"""How long servers hold a read for a leader, and the test's shorter timeout in seconds: a held read fails it."""


@contextmanager
def cluster_of_three(folder: Path, **settings: Any) -> Iterator[Cluster]:
    autopilot = {"server_stabilization_time": "1s", "cleanup_dead_servers": False}
    with Network() as network:
        cluster = Cluster(network, folder, 3, ports=dict(WITH_DNS), autopilot=autopilot, **settings)
        try:
            cluster.start()
            yield cluster
        except AssertionError as error:
            raise AssertionError(f"{error}\n{cluster.logs()}") from error
        finally:
            cluster.stop()


def answers(agent: ServerInNamespace, name: str = "web.service.consul") -> int:
    """How many answers DNS gives."""
    with agent.on.inside():
        packet = DNSRecord.question(name).send("127.0.0.1", 8600, timeout=SOON)
    reply = DNSRecord.parse(packet)
    return len(reply.rr) if reply.header.rcode == RCODE.NOERROR else 0


def headers(agent: ServerInNamespace, path: str) -> dict[str, str]:
    """The response headers of a read that must succeed."""
    with agent.on.inside():
        connection = http.client.HTTPConnection("127.0.0.1", 8500, timeout=SOON)
        connection.request("GET", path)
        response = connection.getresponse()
        body = response.read()
        connection.close()
    assert response.status == 200 and body not in (b"[]", b"null"), (path, response.status, body)
    return dict(response.headers)


READS = (
    "/v1/kv/k?stale",
    "/v1/kv/?keys&stale",
    "/v1/health/service/web?stale&passing",
    "/v1/health/service/web?stale&near=_agent",
    "/v1/catalog/service/web?stale",
    "/v1/catalog/nodes?stale",
    "/v1/query/find-web/execute?stale",
)


def expect_stale_answers(agent: ServerInNamespace) -> None:
    """No read waits for a leader, and all say that no leader is known and how old they are."""

    def told(path: str) -> bool:
        found = headers(agent, path)
        return found["X-Consul-KnownLeader"] == "false" and int(found["X-Consul-LastContact"]) > 0

    for path in READS:
        agent.until(lambda path=path: told(path))
    for name in ("web.service.consul", "find-web.query.consul"):
        agent.until(lambda name=name: answers(agent, name) == 1)


def test_discovery_outlives_the_quorum_and_then_the_last_server(tmp_path: Path) -> None:
    performance = {"raft_multiplier": 1, "rpc_hold_timeout": HOLD}
    with cluster_of_three(tmp_path, performance=performance) as cluster:
        host = cluster.network.host("app")
        client = ServerInNamespace(
            tmp_path / "app", host, cluster.hosts[:2], server=False, ports=dict(WITH_DNS), performance=performance
        )
        client.start()
        try:
            client.ready()
            client.json("PUT", "/v1/kv/k", b"1")
            client.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80})
            client.json("POST", "/v1/query", {"Name": "find-web", "Service": {"Service": "web"}})
            for agent in (client, *cluster.servers):
                agent.until(lambda agent=agent: answers(agent) and answers(agent, "find-web.query.consul"))
                for path in READS:
                    agent.until(lambda agent=agent, path=path: headers(agent, path))

            leader = cluster.known_leader()
            left, cut = (server for server in cluster.servers if server is not leader)
            leader.signal(signal.SIGKILL)
            cut.on.cut([left.on, host])  # No notice: packets just vanish.
            for agent in (left, client):
                expect_stale_answers(agent)
            assert client.json("GET", "/v1/agent/services")

            left.signal(signal.SIGKILL)
            expect_stale_answers(client)

            cluster.network.heal()
            left.start()
            leader.start()
            cluster.until_writable(60)
            client.until(lambda: headers(client, READS[0])["X-Consul-KnownLeader"] == "true")
        finally:
            client.stop(signal.SIGKILL)


@pytest.mark.parametrize("keeps_its_id", [True, False])
def test_a_server_that_returns_without_its_disk_recovers_by_itself(tmp_path: Path, keeps_its_id: bool) -> None:
    with cluster_of_three(tmp_path) as cluster:
        for number in range(50):
            cluster.servers[0].json("PUT", f"/v1/kv/k{number}", b"1")
        leader = cluster.known_leader()
        lost, other = (server for server in cluster.servers if server is not leader)
        identity = (lost.folder / "data" / "node-id").read_text()
        lost.stop(signal.SIGKILL)
        shutil.rmtree(lost.folder / "data")
        if keeps_its_id:
            (lost.folder / "data").mkdir()
            (lost.folder / "data" / "node-id").write_text(identity)
        lost.start()
        leader.until(lambda: "without its data" in leader.log.read_text() or not keeps_its_id)
        lost.until(lambda: len(lost.json("GET", "/v1/kv/?keys&stale")) >= 50)
        leader.until(lambda: leader.voters() == {server.on.name for server in cluster.servers})
        other.stop(signal.SIGKILL)  # Now the vote of the one that came back is needed.
        lost.until(lambda: lost.request("PUT", "/v1/kv/after", b"1")[0] == 200)
        leader.stop(signal.SIGKILL)
        other.start()
        lost.until(lambda: lost.request("PUT", "/v1/kv/after", b"2")[0] == 200)
        assert len(lost.json("GET", "/v1/kv/k?keys")) == 50


def test_one_command_recovers_from_losing_a_quorum_of_disks(tmp_path: Path) -> None:
    with cluster_of_three(tmp_path) as cluster:
        survivor, *lost = cluster.servers
        for number in range(50):
            survivor.json("PUT", f"/v1/kv/k{number}", b"1")
        survivor.until(lambda: len(survivor.json("GET", "/v1/kv/k?keys&stale")) == 50)
        refused = survivor.cli_there("operator", "raft", "recover", "-yes")
        assert refused.returncode == 1 and "leads the cluster" in refused.stderr
        for server in lost:
            server.stop(signal.SIGKILL)
            shutil.rmtree(server.folder / "data")
        lost[0].start()  # Too few servers to bootstrap, but it still finds the old cluster.
        lost[0].until(lambda: len(lost[0].json("GET", "/v1/kv/k?keys&stale")) == 50)
        lost[1].start()
        for server in lost:
            server.until(lambda server=server: "existing Raft peers reported by s0" in server.log.read_text())
        survivor.until(lambda: "1 of 3 voting servers are present with their data" in survivor.log.read_text())
        for server in cluster.servers:
            assert server.runs
            assert len(server.json("GET", "/v1/kv/k?keys&stale")) == 50
            assert server.request("PUT", "/v1/kv/k", b"1")[0] == 500
        assert survivor.request("GET", "/v1/kv/k1")[0] == 500

        looked = lost[0].cli_there("operator", "raft", "recover", "-inspect")
        assert looked.returncode == 0 and looked.stdout.count("new server without data") == 4, looked
        asked = lost[0].cli_there("operator", "raft", "recover")
        assert asked.returncode == 1 and "Nothing was changed." in asked.stderr
        done = lost[0].cli_there("operator", "raft", "recover", "-yes")
        assert done.returncode == 0 and "s0 leads the cluster" in done.stdout, done
        cluster.until_writable(60)
        survivor.until(lambda: survivor.voters() == {"s0", "s1", "s2"})
        survivor.stop(signal.SIGKILL)
        lost[0].until(lambda: len(lost[0].json("GET", "/v1/kv/k?keys")) == 50)
