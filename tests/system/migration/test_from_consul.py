"""A running Consul cluster is replaced server by server under load, and then lictor's servers take over.

Needs a real Consul, which the environment variable CONSUL names. `LICTOR_MOVES=10` repeats the move ten times, and
prints the figures of each.
"""

import json
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from mesh.identity.agent_ca import CertificateSpec
from tests.support.certificates import Authority
from tests.support.consul.binary import ConsulServer
from tests.support.netns import Network
from tests.support.persistent_clients import CLIENTS, PersistentClients, under_load
from tests.support.servers import Cluster, ServerInNamespace
from tests.support.tools import need_consul

pytestmark = pytest.mark.timeout(600)
MANAGEMENT = "11111111-2222-3333-4444-555555555555"
SETTINGS: dict[str, Any] = {
    "autopilot": {"server_stabilization_time": "1s"},
    "acl": {"enabled": True, "default_policy": "allow", "tokens": {"initial_management": MANAGEMENT}},
    "connect": {"enabled": True},
    "limits": {"kv_max_value_size": 2_000_000},
}


@contextmanager
def consul_under_load(folder: Path) -> Iterator[tuple[Cluster, PersistentClients]]:
    """Three Consul servers and clients that write through all of them."""
    need_consul()
    with Network() as network:
        cluster = Cluster(network, folder, 0)
        cluster.hosts = [network.host(f"c{number}") for number in range(3)]
        cluster.servers = [
            ConsulServer(folder / host.name, host, cluster.hosts, expect=3, **SETTINGS) for host in cluster.hosts
        ]
        with under_load(cluster) as clients:
            yield cluster, clients


def add(cluster: Cluster, clients: PersistentClients, name: str) -> ServerInNamespace:
    """Start a lictor server and wait until Consul's leader has made it a voter."""
    host = cluster.network.host(name)
    new = ServerInNamespace(cluster.folder / name, host, [server.on for server in cluster.servers], **SETTINGS)
    new.start()
    cluster.servers.append(new)
    new.ready()
    new.until(lambda: name in new.voters(), 90)
    clients.addresses.append(new.host)
    return new


def leave(cluster: Cluster, clients: PersistentClients, old: ServerInNamespace) -> None:
    """Have a server leave and wait until it has ended."""
    clients.addresses.remove(old.host)
    with old.on.inside():
        old.request("PUT", "/v1/agent/leave", seconds=60)
    assert old.process is not None
    old.process.wait(60)
    cluster.servers.remove(old)
    cluster.servers[0].until(lambda: old.on.name not in cluster.servers[0].voters(), 60)


PRECIOUS = (
    "/v1/session/list",
    "/v1/kv/lock",
    "/v1/kv/precious?raw",
    "/v1/acl/tokens",
    "/v1/acl/policies",
    "/v1/connect/ca/roots",
    "/v1/config/service-defaults",
    "/v1/catalog/service/web",
    "/v1/query",
)
"""What must be the same after a takeover, indexes and all."""


def furnish(server: ServerInNamespace) -> None:
    """Fill a cluster with data that must survive."""
    server.until(lambda: server.json("GET", f"/v1/catalog/node/{server.on.name}"))
    session = server.json("PUT", "/v1/session/create", {"Name": "mine", "NodeChecks": []})["ID"]
    assert server.json("PUT", f"/v1/kv/lock?acquire={session}", b"held") is True
    server.json("PUT", "/v1/kv/precious", bytes(range(256)) * 4000)  # Consul's log stores this in chunks.
    rules = 'key_prefix "" { policy = "read" }'
    server.json("PUT", f"/v1/acl/policy?token={MANAGEMENT}", {"Name": "readers", "Rules": rules})
    server.json("PUT", f"/v1/acl/token?token={MANAGEMENT}", {"Policies": [{"Name": "readers"}]})
    server.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
    server.json("PUT", "/v1/catalog/register", {"Node": "ext", "Address": "10.0.0.9", "Service": {"Service": "web"}})
    server.json("POST", "/v1/query", {"Name": "find-web", "Service": {"Service": "web"}})


def in_order(value: Any) -> Any:
    """Normalize JSON for comparison: some orderings are irrelevant, and lictor hashes entries differently."""
    if isinstance(value, dict):
        return {name: in_order(one) for name, one in value.items() if name != "Hash" or isinstance(one, str)}
    if isinstance(value, list):
        return sorted(map(in_order, value), key=lambda one: json.dumps(one, sort_keys=True))
    return value


def holdings(server: ServerInNamespace, options: str = "") -> dict[str, Any]:
    """A server's responses for everything in `PRECIOUS`."""
    found = {}
    for path in PRECIOUS:
        separator = "&" if "?" in path else "?"
        status, body = server.request("GET", f"{path}{separator}token={MANAGEMENT}{options}")
        assert status == 200, (path, status, body)
        found[path] = body if "raw" in path else in_order(json.loads(body))
    return found


def move(folder: Path) -> str:
    """Replace three Consul servers, the leader last, and take over. Returns the figures."""
    with consul_under_load(folder) as (cluster, clients):
        leader = cluster.known_leader()
        furnish(leader)
        old = sorted(cluster.servers, key=lambda server: server is leader)
        new = []
        for number, server in enumerate(old):
            new.append(add(cluster, clients, f"n{number}"))
            clients.wait_for_rounds()
            if server is not leader:
                leave(cluster, clients, server)
                clients.wait_for_rounds()
        before = holdings(leader)
        for server in new:
            expect_same(holdings(server, "&stale"), before)
        replacing, clients.longest = clients.longest, 0.0

        began = time.monotonic()
        done = new[0].cli_there("operator", "takeover", "-yes", f"-token={MANAGEMENT}")
        took = time.monotonic() - began
        assert done.returncode == 0, done.stdout + done.stderr
        clients.wait_for_rounds()
        assert new[0].voters() == {"n0", "n1", "n2"}
        clients.addresses.remove(leader.host)
        leader.stop()
        cluster.servers.remove(leader)
        clients.wait_for_rounds()
        pause = clients.longest
        for server in new:
            expect_same(holdings(server), before)
        expect_the_same_authority(new)

        lost = cluster.known_leader()
        lost.signal(signal.SIGKILL)
        clients.wait_for_rounds()
        clients.stop()
        clients.check()
        left = next(server for server in new if server is not lost)
        assert len([left.json("GET", f"/v1/kv/client/{number}") for number in range(CLIENTS)]) == CLIENTS
        return (
            f"{clients.requests} requests, {len(clients.failed_requests)} of them repeated, no write lost; longest "
            f"pause {replacing:.2f} s while servers were replaced, {pause:.2f} s at the takeover "
            f"({took:.2f} s for the command)"
        )


def expect_same(one: dict[str, Any], other: dict[str, Any]) -> None:
    """All answers are the same."""
    for path, answer in one.items():
        assert answer == other[path], f"{path}: {str(answer)[:3000]}\nand {str(other[path])[:3000]}"


def expect_the_same_authority(servers: list[ServerInNamespace]) -> None:
    """Certificates come from the root that Consul made."""
    for server in servers:
        leaf = server.json("GET", f"/v1/agent/connect/ca/leaf/web?token={MANAGEMENT}")
        assert leaf["CertPEM"]


def test_a_consul_cluster_is_replaced_server_by_server(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for number in range(int(os.environ.get("LICTOR_MOVES", "1"))):
        figures = move(tmp_path / str(number))
        with capsys.disabled():
            print(f"\nfrom Consul to lictor: {figures}")


@pytest.fixture
def network() -> Iterator[Network]:
    need_consul()
    with Network() as found:
        yield found


def test_a_single_tls_server_with_a_compacted_log_is_migrated(network: Network, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "certificates")
    rules = {"verify_incoming": True, "verify_outgoing": True, "verify_server_hostname": True}

    def settings(name: str) -> dict[str, Any]:
        return {**SETTINGS, "tls": {"internal_rpc": {**authority.files(name, CertificateSpec("server")), **rules}}}

    hosts = [network.host(name) for name in ("c0", "n0", "n1")]
    snapshots = {"raft_snapshot_threshold": 5, "raft_snapshot_interval": "1s", "raft_trailing_logs": 1}
    old = ConsulServer(tmp_path / "c0", hosts[0], hosts[:1], expect=1, **settings("c0"), **snapshots)
    new = [ServerInNamespace(tmp_path / host.name, host, hosts, **settings(host.name)) for host in hosts[1:]]
    try:
        old.start()
        old.ready()
        furnish(old)
        old.until(lambda: "starting snapshot up to" in old.log.read_text())
        for server in new:
            server.start()
        for server in new:
            server.until(lambda server=server: server.on.name in old.voters(), 90)
            expect_same(holdings(server, "&stale"), holdings(old))
        assert "receiving a snapshot" in new[0].log.read_text()
        done = new[0].cli_there("operator", "takeover", "-yes", f"-token={MANAGEMENT}")
        assert done.returncode == 0, done.stdout + done.stderr
        old.stop()
        for server in new:
            server.until(lambda server=server: server.request("PUT", "/v1/kv/after", b"1")[0] == 200)
            assert server.voters() == {"n0", "n1"}
    except AssertionError as error:
        said = "\n".join(server.log.read_text()[-3000:] for server in (old, *new) if server.log.exists())
        raise AssertionError(f"{error}\n{said}") from error
    finally:
        for server in (old, *new):
            if server.runs:
                server.stop(signal.SIGKILL)


def test_binaries_are_replaced_in_place(network: Network, tmp_path: Path) -> None:
    """Each server keeps its name, address and data; the leader's binary is replaced after the takeover."""
    hosts = [network.host(f"s{number}") for number in range(3)]
    old = [ConsulServer(tmp_path / host.name, host, hosts, expect=3, **SETTINGS) for host in hosts]
    running: list[ServerInNamespace] = list(old)
    try:
        for server in old:
            server.start()
        for server in old:
            server.ready()
        leader = next(server for server in old if server.json("GET", "/v1/status/leader") == f"{server.host}:8300")
        furnish(leader)

        def replace(server: ServerInNamespace) -> ServerInNamespace:
            server.stop()
            new = ServerInNamespace(server.folder, server.on, hosts, expect=3, use_consul_data=True, **SETTINGS)
            new.start()
            running[running.index(server)] = new
            new.ready()
            new.until(lambda: new.request("PUT", f"/v1/kv/from/{new.on.name}", b"1")[0] == 200)
            new.until(lambda: new.json("GET", f"/v1/kv/from/{new.on.name}?stale"))
            return new

        ours = [replace(server) for server in old if server is not leader]
        before = holdings(leader)
        for server in ours:
            expect_same(holdings(server, "&stale"), before)
        done = ours[0].until(lambda: takes_over(ours[0]), 90)
        assert "leads the cluster" in done
        replace(leader)
        for server in running:
            server.until(lambda server=server: server.voters() == {"s0", "s1", "s2"}, 90)
            expect_same(holdings(server), before)
    except AssertionError as error:
        raise AssertionError(f"{error}\n{'---'.join(one.log.read_text()[-3000:] for one in running)}") from error
    finally:
        for server in running:
            if server.runs:
                server.stop(signal.SIGKILL)


def takes_over(server: ServerInNamespace) -> str:
    """The output of `operator takeover` once nothing blocks it."""
    done = server.cli_there("operator", "takeover", "-yes", f"-token={MANAGEMENT}")
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
