"""A server that was cut off rejoins quickly, however long the partition lasted.

The kernel doubles its retransmission timeout after each lost packet. So a connection that outlives a partition stays
silent for about as long again, and the leader has to replace both its connections and its attempts to connect.
"""

import subprocess
from pathlib import Path

import pytest

from tests.support.netns import Network
from tests.support.servers import PORTS, Cluster, ServerInNamespace


def find_stuck_sockets(server: ServerInNamespace, other: ServerInNamespace, state: str) -> set[str]:
    """The local addresses of one server's connections to another that wait for an acknowledgement."""
    with server.on.inside():
        listing = subprocess.check_output(
            ["ss", "-Htn", "state", state, "dst", f"{other.host}:{PORTS['server']}"], text=True, timeout=60
        )
    return {local for _, unsent, local, _ in map(str.split, listing.splitlines()) if int(unsent)}


@pytest.mark.timeout(400)
def test_a_server_is_back_soon_after_a_long_partition(tmp_path: Path) -> None:
    with Network() as network:
        # Autopilot would remove the server, and only gossip's next reconnect attempt would add it again.
        cluster = Cluster(network, tmp_path, 3, autopilot={"cleanup_dead_servers": False})
        try:
            cluster.start()
            leader = cluster.known_leader()
            away = next(server for server in cluster.servers if server is not leader)
            cluster.until_writable(60)  # All connections are established.
            away.on.cut(cluster.others(away))
            # By itself the kernel gives up after 15 and 2 minutes, which is beyond the deadline.
            for state in ("established", "syn-sent"):
                stuck = leader.until(lambda state=state: find_stuck_sockets(leader, away, state))
                leader.until(lambda state=state, stuck=stuck: not stuck & find_stuck_sockets(leader, away, state))
            assert leader.request("PUT", "/v1/kv/meanwhile", b"1")[0] == 200
            network.heal()
            away.until(lambda: away.request("GET", "/v1/kv/meanwhile?stale")[0] == 200)
            cluster.until_writable(60)
        finally:
            cluster.stop()
