"""What an agent imports only at its first use, because it takes much memory."""

import os
from pathlib import Path

from tests.support.process import Agent

ON_DEMAND = {"aiohttp", "google.protobuf", "jwt", "mesh.documents.translation", "prometheus_client"}
ON_DEMAND |= {"agent.proxyless", "mesh.proxyless", "agent.workload_api", "mesh.spiffe"}
ROUTE = {
    "apiVersion": "networking.istio.io/v1",
    "kind": "VirtualService",
    "metadata": {"name": "web"},
    "spec": {"hosts": ["web"], "http": [{"route": [{"destination": {"host": "web"}}]}]},
}


def list_imported(agent: Agent) -> set[str]:
    lines = agent.log.read_text().splitlines()
    return ON_DEMAND & {line.rpartition("|")[2].strip() for line in lines if line.startswith("import time:")}


def test_a_server_imports_large_modules_only_when_a_request_needs_them(tmp_path: Path) -> None:
    agent = Agent(tmp_path, [], {"server": True, "bootstrap": True, "data_dir": str(tmp_path / "data")})
    agent.start(env={**os.environ, "PYTHONPROFILEIMPORTTIME": "1"})
    try:
        agent.ready()
        agent.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 1})
        agent.until(lambda: agent.json("GET", "/v1/health/service/web"))
        assert agent.json("GET", "/v1/config-documents") == []
        assert list_imported(agent) == set()

        assert agent.request("OPTIONS", "/v1/status/leader")[0] == 200
        assert list_imported(agent) == {"aiohttp"}

        agent.json("PUT", "/v1/config-documents", {"Documents": [{"Document": ROUTE}]})
        assert [item["Name"] for item in agent.json("GET", "/v1/config-documents")] == ["web"]
        assert list_imported(agent) == {"aiohttp", "jwt", "mesh.documents.translation"}
    finally:
        agent.stop()
