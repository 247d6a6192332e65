"""Real agents: dead nodes and services are removed after the configured time, and nothing else is."""

import signal
from pathlib import Path

from tests.system.cluster.fleet import Fleet


def test_dead_nodes_and_services_are_removed_automatically(tmp_path: Path) -> None:
    fleet = Fleet(tmp_path, 143)
    try:
        server = fleet.start("server", bootstrap_expect=1)
        client, killed = (fleet.start(name, server=False) for name in ("client", "killed"))
        server.until(lambda: len(server.json("GET", "/v1/health/state/passing")) == 3)
        assert client.cli("operator", "retention", "set", "-dead-nodes=1m", "-dead-services=1m").returncode == 0
        killed.stop(signal.SIGKILL)
        for status, ttl in (("passing", "1h"), ("critical", "1s")):
            service = {"Name": status, "Check": {"TTL": ttl, "Status": "passing"}}
            assert client.request("PUT", "/v1/agent/service/register", service)[0] == 200
            node = {"Node": status, "Address": "192.0.2.1", "Check": {"Name": "ping", "Status": status}}
            assert client.json("PUT", "/v1/catalog/register", node)

        def names() -> tuple[set[str], set[str]]:
            nodes = {row["Node"] for row in server.json("GET", "/v1/catalog/nodes")}
            return nodes, set(server.json("GET", "/v1/catalog/services"))

        before = {"server", "client", "killed", "passing", "critical"}, {"consul", "passing", "critical"}
        server.until(lambda: names() == before)
        server.until(lambda: names() == ({"server", "client", "passing"}, {"consul", "passing"}), 300)
        killed.start()
        server.until(lambda: "killed" in names()[0])
    finally:
        for agent in fleet.agents.values():
            agent.stop(signal.SIGKILL)
