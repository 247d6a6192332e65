"""Definition files that work with Consul do not prevent startup, and those that would are detected beforehand."""

import json
from pathlib import Path
from typing import Any

from agent.preflight import StartCheckResult, check_files
from tests.support.process import dev_agent


def _judged(folder: Path, **settings: Any) -> StartCheckResult:
    path = folder / "agent.json"
    path.write_text(json.dumps({"data_dir": str(folder / "data"), "bind_addr": "127.0.0.1", **settings}))
    return check_files([("config-file", str(path))], "")


DEFINITIONS = {
    "service": {"name": "web", "address": "0.0.0.0", "port": 80, "check": {"ttl": "60m", "status": "fine"}},
    "checks": [
        {"id": "disk", "ttl": "60m"},
        {"id": "web-ok", "alias_service": "web"},
        {"name": "memory", "status": "ok", "ttl": "60m"},
    ],
}


def test_files_may_contain_definitions_that_the_api_rejects(tmp_path: Path) -> None:
    assert _judged(tmp_path, **DEFINITIONS).errors == []
    with dev_agent(tmp_path / "agent", **DEFINITIONS) as agent:
        checks = agent.json("GET", "/v1/agent/checks")
        assert {"disk", "web-ok", "memory", "service:web"} <= set(checks)
        assert (checks["disk"]["Name"], checks["memory"]["Status"]) == ("", "ok")
        assert agent.json("GET", "/v1/agent/services")["web"]["Address"] == "0.0.0.0"
        agent.until(lambda: "ok" in {check["Status"] for check in agent.json("GET", "/v1/health/node/node1")})
        for path, body, text in (
            ("service", {"Name": "a", "Address": "0.0.0.0"}, b"Invalid service address"),
            ("service", {"Name": "a", "Check": {"TTL": "1s", "Status": "ok"}}, b"Status for checks must"),
            ("check", {"ID": "a", "TTL": "1s"}, b"Missing check name"),
            ("check", {"Name": "a", "TTL": "1s", "Status": "ok"}, b"Bad check status"),
        ):
            status, answer = agent.request("PUT", f"/v1/agent/{path}/register", body)
            assert status == 400 and answer.startswith(text), answer


def test_commands_read_files_as_an_agent_does(tmp_path: Path) -> None:
    (tmp_path / "bare.json").write_text('{"name": "web", "port": 8000, "tags": ["v1"]}')
    (tmp_path / "good.json").write_text('{"service": {"name": "web", "port": 80.0, "weights": {"passing": 5}}}')
    (tmp_path / "check.json").write_text('{"check": {"name": "a", "ttl": "1s"}}')
    with dev_agent(tmp_path / "agent") as agent:
        refused = agent.cli("services", "register", f"{tmp_path}/bare.json")
        assert refused.returncode == 1
        assert all(f"invalid config key {key}" in refused.stderr for key in ("name", "port", "tags"))
        none = agent.cli("services", "register", f"{tmp_path}/check.json")
        assert none.returncode == 0 and "defines no service" in none.stderr
        assert agent.cli("services", "register", f"{tmp_path}/good.json").returncode == 0
        web = agent.json("GET", "/v1/agent/services")["web"]
        assert (web["Port"], web["Weights"]) == (80, {"Passing": 5, "Warning": 1})
        (tmp_path / "mesh.hcl").write_text('Kind = "mesh"\nallow_enabling_permissive_mutual_tls = true\n')
        assert "without TLS" in agent.cli("config", "write", f"{tmp_path}/mesh.hcl").stderr
        assert agent.cli("services", "deregister", f"{tmp_path}/good.json").returncode == 0
        assert agent.json("GET", "/v1/agent/services") == {}
