"""`troubleshoot` beside a real Envoy, and `explain` of what that Envoy refuses."""

import json
import os
import sys
from pathlib import Path

import pytest

from agent.cli.run import run
from tests.support.process import dev_agent, free_ports
from tests.support.tools import lacking


def test_troubleshoot_diagnoses_a_local_envoy(tmp_path: Path) -> None:
    if not Path(sys.executable).with_name("envoy").exists():
        lacking("needs lictor[envoy]")
    grpc, admin, own, public, other = free_ports(5)
    refused = {"name": "cache", "connect_timeout": "5s", "lb_policy": "CLUSTER_PROVIDED", "type": "STATIC"}
    upstreams = [
        {"destination_name": "db", "local_bind_port": own},
        {
            "destination_name": "cache",
            "local_bind_port": other,
            "config": {"envoy_cluster_json": json.dumps(refused)},
        },
    ]
    sidecar = {"port": public, "proxy": {"upstreams": upstreams}}
    web = {"name": "web", "port": 1, "connect": {"sidecar_service": sidecar}}
    ports = {"grpc": grpc}
    with dev_agent(tmp_path, services=[web], ports=ports) as agent:
        envoy = ("connect", "envoy", "-sidecar-for=web", f"-admin-bind=127.0.0.1:{admin}")
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        with agent.running(*envoy, "--", "--log-level", "off", "--disable-hot-restart", PATH=path):
            endpoint = f"-envoy-admin-endpoint=127.0.0.1:{admin}"
            agent.until(lambda: "\n  db\n" in agent.cli("troubleshoot", "upstreams", endpoint).stdout)
            shown = agent.cli("troubleshoot", "proxy", endpoint, "-upstream-envoy-id=db").stdout
            assert " ✓ Certificates are valid\n" in shown
            assert '\n ✓ Listener for upstream "db" found\n' in shown
            assert "\n ! No healthy endpoints for cluster" in shown
            assert "Upstream resources are valid" not in shown
            both = agent.cli("troubleshoot", "proxy", endpoint, "-upstream-envoy-id=db", "-upstream-ip=240.0.0.9")
            assert 'Listener for upstream "db" found' in both.stdout, "the ID counts"
            missing = agent.cli("troubleshoot", "proxy", endpoint, "-upstream-ip=240.0.0.9").stdout
            assert 'No listener for upstream "240.0.0.9"' in missing
            told = agent.until(
                lambda: (text := agent.cli("explain", "web", "cache").stdout) and "rejects" in text and text
            )
            assert "✗ Envoy of web-sidecar-proxy rejects a Cluster" in told
        assert agent.cli("troubleshoot", "upstreams", endpoint).returncode == 1


def test_open_and_closed_ports_are_reported(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (closed,) = free_ports(1)
    with dev_agent(tmp_path) as agent:
        http = agent.ports["http"]
        monkeypatch.setenv("CONSUL_HTTP_ADDR", f"http://127.0.0.1:{http}")
        assert run(["troubleshoot", "ports", f"-ports={http},{closed}"]) == 0
    assert capsys.readouterr().out == (
        f"TCP: Port {http} on 127.0.0.1 is open.\n"
        f"TCP: Port {closed} on 127.0.0.1 is closed, unreachable, or the connection timed out.\n"
    )
