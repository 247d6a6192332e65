"""Servers are restarted and replaced one after the other under load, and clients notice a pause at most.

Every client writes its key and reads it back consistently; a request that fails is made again on another server. Every
operation has to succeed in the end, and every read has to return what the client wrote last. Printed: how many requests
failed on the way, and the longest time that one operation took with its repetitions.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.netns import Network
from tests.support.persistent_clients import CLIENTS, PersistentClients, under_load
from tests.support.servers import Cluster, ServerInNamespace


@contextmanager
def cluster_under_load(folder: Path) -> Iterator[tuple[Cluster, PersistentClients]]:
    with Network() as network:
        cluster = Cluster(network, folder, 3, autopilot={"server_stabilization_time": "1s"})
        with under_load(cluster) as clients:
            yield cluster, clients


@pytest.mark.timeout(500)
def test_a_rolling_restart_costs_a_pause_at_most(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with cluster_under_load(tmp_path) as (cluster, clients):
        leader = cluster.known_leader()
        for server in sorted(cluster.servers, key=lambda server: server is leader):
            assert server.stop() == 0
            clients.wait_for_rounds()
            server.start()
            server.ready()
            applied = int(cluster_index(cluster))
            server.until(lambda server=server, applied=applied: own_index(server) >= applied)
            # If that took long, it was removed as dead and is not a voter yet; stopping the next one would lose quorum.
            server.until(lambda server=server: server.voters("?stale") == {"s0", "s1", "s2"})
            clients.wait_for_rounds()
        clients.stop()
        clients.check()
        assert all(server.voters("?stale") == {"s0", "s1", "s2"} for server in cluster.servers)
    with capsys.disabled():
        print(f"\nrolling restart of 3 servers: {clients.summary()}")


@pytest.mark.timeout(600)
def test_a_rolling_replacement_costs_a_pause_at_most(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with cluster_under_load(tmp_path) as (cluster, clients):
        first = list(cluster.servers)
        for number, old in enumerate(first):
            name = f"n{number}"
            host = cluster.network.host(name)
            new = ServerInNamespace(tmp_path / name, host, [server.on for server in cluster.servers])
            new.start()
            new.ready()
            cluster.servers.append(new)
            wanted = {server.on.name for server in cluster.servers}
            for server in cluster.servers:
                server.until(lambda server=server, wanted=wanted: server.voters("?stale") == wanted, 60)
            clients.addresses.append(new.host)
            clients.wait_for_rounds()

            clients.addresses.remove(old.host)
            status, said = old.request("PUT", "/v1/agent/leave", seconds=60)
            assert status == 200, said
            assert old.process is not None
            assert old.process.wait(60) == 0
            cluster.servers.remove(old)
            wanted.discard(old.on.name)
            for server in cluster.servers:
                server.until(lambda server=server, wanted=wanted: server.voters("?stale") == wanted, 60)
            clients.wait_for_rounds()
        clients.stop()
        clients.check()
        # The new servers form a cluster without the old ones, even after all were stopped at once.
        held = [cluster.servers[0].request("GET", f"/v1/kv/client/{number}?raw") for number in range(CLIENTS)]
        assert all(status == 200 for status, _ in held)
        for server in cluster.servers:
            server.stop(9)
        for server in cluster.servers:
            server.start()
        cluster.until_writable(60)
        for server in cluster.servers:
            # Their names are known only once gossip has found them again.
            server.until(lambda server=server: server.voters("?stale") == {"n0", "n1", "n2"}, 60)
            again = [server.request("GET", f"/v1/kv/client/{number}?raw&consistent") for number in range(CLIENTS)]
            assert again == held
    with capsys.disabled():
        print(f"\nrolling replacement of 3 servers: {clients.summary()}")


def own_index(server: ServerInNamespace) -> int:
    """How far a server has applied the log, by its own account."""
    return int(server.json("GET", "/v1/agent/self")["Stats"]["raft"]["applied_index"])


def cluster_index(cluster: Cluster) -> int:
    """How far any server has applied the log."""
    found = []
    for server in cluster.servers:
        try:
            found.append(own_index(server))
        except (OSError, json.JSONDecodeError):
            continue
    return max(found)
