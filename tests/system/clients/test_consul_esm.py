"""consul-esm checks services on hosts without an agent, beside an agent and without one."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.mesh.envoy.apps import HttpApp
from tests.support.process import Agent, denying
from tests.support.tools import need_installed

MANAGEMENT = "10000000-0000-4000-8000-000000000001"
RULES = """
agent_prefix "" { policy = "read" }
key_prefix "consul-esm/" { policy = "write" }
node_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }
session_prefix "" { policy = "write" }
"""


def api(agent: Agent, method: str, path: str, body: Any = None) -> Any:
    return agent.json(method, f"{path}{'&' if '?' in path else '?'}token={MANAGEMENT}", body)


def register(agent: Agent, app: HttpApp) -> None:
    """Register a host without an agent, whose service has a check."""
    check = {
        "CheckID": "http",
        "Name": "http",
        "ServiceID": "shop",
        "Status": "critical",
        "Definition": {"HTTP": f"http://127.0.0.1:{app.port}/", "Interval": "1s", "Timeout": "5s"},
    }
    body = {
        "Node": "outside",
        "Address": "127.0.0.1",
        "NodeMeta": {"external-node": "true", "external-probe": "true"},
        "Service": {"ID": "shop", "Service": "shop", "Port": app.port},
        "Checks": [check],
    }
    api(agent, "PUT", "/v1/catalog/register", body)


@pytest.mark.parametrize("agentless", [False, True])
def test_hosts_without_an_agent_are_checked(tmp_path: Path, agentless: bool) -> None:
    program, app = need_installed("consul-esm"), HttpApp("shop")
    with denying(tmp_path / "agent", {"tokens": {"initial_management": MANAGEMENT, "agent": MANAGEMENT}}) as agent:
        agent.until(lambda: agent.request("GET", f"/v1/acl/token/self?token={MANAGEMENT}")[0] == 200)
        policy = api(agent, "PUT", "/v1/acl/policy", {"Name": "esm", "Rules": RULES})
        token = api(agent, "PUT", "/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]
        register(agent, app)
        settings = {
            "http_addr": f"127.0.0.1:{agent.ports['http']}",
            "enable_agentless": agentless,
            "token": token,
            "ping_type": "socket",
            "node_probe_interval": "1s",
        }
        file, log = tmp_path / "esm.json", tmp_path / "esm.log"
        file.write_text(json.dumps(settings))
        with log.open("wb") as output:
            process = subprocess.Popen([program, f"-config-file={file}"], stdout=output, stderr=output)

        def statuses() -> dict[str, str]:
            assert process.poll() is None, log.read_text()[-3000:]
            return {row["CheckID"]: row["Status"] for row in api(agent, "GET", "/v1/health/node/outside")}

        try:
            agent.until(lambda: statuses() == {"http": "passing", "externalNodeHealth": "passing"})
            app.status = 500
            agent.until(lambda: statuses()["http"] == "critical")
            assert api(agent, "GET", "/v1/health/service/shop?passing") == []
            app.status = 200
            agent.until(lambda: len(api(agent, "GET", "/v1/health/service/shop?passing")) == 1)
            assert api(agent, "GET", "/v1/health/service/consul-esm?passing")
        finally:
            process.terminate()
            process.wait(60)
            app.stop()
