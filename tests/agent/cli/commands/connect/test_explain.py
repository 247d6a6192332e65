"""`explain` against a real agent with real proxies, and for a directory of entries."""

import json
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from agent.cli.run import run
from tests.support.process import Agent, free_ports

ROOT = "11111111-2222-3333-4444-555555555555"


@pytest.mark.system
def test_calls_are_explained_in_a_default_deny_cluster(tmp_path: Path) -> None:
    port, behind, *proxies = free_ports(4)
    services: list[dict[str, Any]] = [
        {"name": name, "port": behind, "token": ROOT, "connect": {"sidecar_service": {"port": own}}}
        for name, own in zip(("web", "db"), proxies, strict=True)
    ]
    upstream = {"destination_name": "db", "local_bind_port": port}
    services[0]["connect"]["sidecar_service"]["proxy"] = {"upstreams": [upstream]}
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
    agent = Agent(tmp_path, ["-dev"], {"acl": acl, "services": services})

    def explained(*words: str, token: str = ROOT) -> tuple[int, set[str]]:
        done = agent.cli("explain", "-format=json", f"-token={token}", *words)
        found = json.loads(done.stdout)["Findings"] if done.stdout else []
        return done.returncode, {one["Kind"] for one in found if one["Level"] != "note"}

    agent.start()
    try:
        agent.ready()
        proxies_missing = {"source-proxy-failing", "proxy-failing", "default-denies"}
        agent.until(lambda: explained("web", "db") == (1, proxies_missing))
        with (
            agent.running("connect", "proxy", f"-token={ROOT}", "-sidecar-for=web"),
            agent.running("connect", "proxy", f"-token={ROOT}", "-sidecar-for=db"),
        ):
            agent.until(lambda: explained("web", "db") == (1, {"default-denies", "service-not-listening"}), 120)
            with socket.create_server(("127.0.0.1", behind)):
                assert explained("web", "db") == (1, {"default-denies"})
            assert agent.cli("intention", "create", f"-token={ROOT}", "web", "db").returncode == 0
            with socket.create_server(("127.0.0.1", behind)):
                agent.until(lambda: explained("web", "db") == (0, set()))
                assert explained("db", "web") == (1, {"upstream-missing", "default-denies"})
        assert explained("web", "db", token="") == (2, {"not-visible"})
    finally:
        agent.stop()


@pytest.mark.system
def test_agents_in_another_datacenter_are_queried(tmp_path: Path) -> None:
    """Calls to `db` lead to dc2, where its port is wrong at first."""
    upstream_port, behind, web_port, db_port, *wan = free_ports(6)
    here, there = (
        Agent(
            tmp_path / name,
            ["-dev"],
            {"datacenter": name, "node_name": name, "primary_datacenter": "dc1", "ports": {"serf_wan": port}},
        )
        for name, port in zip(("dc1", "dc2"), wan, strict=True)
    )

    def explained() -> tuple[int, set[str]]:
        done = here.cli("explain", "-format=json", "web", "db")
        findings = json.loads(done.stdout)["Findings"] if done.stdout else []
        return done.returncode, {item["Kind"] for item in findings if item["Level"] != "note"}

    here.start()
    there.start()
    try:
        here.ready()
        there.ready()
        assert there.cli("join", "-wan", f"127.0.0.1:{wan[0]}").returncode == 0
        upstream = {"DestinationName": "db", "LocalBindPort": upstream_port}
        for agent, name, port, upstreams in ((here, "web", web_port, [upstream]), (there, "db", db_port, [])):
            sidecar = {"SidecarService": {"Port": port, "Proxy": {"Upstreams": upstreams}}}
            service = {"Name": name, "Port": behind, "Connect": sidecar}
            agent.json("PUT", "/v1/agent/service/register", service)
        redirect = {"Kind": "service-resolver", "Name": "db", "Redirect": {"Datacenter": "dc2"}}
        here.until(lambda: here.json("GET", "/v1/catalog/datacenters") == ["dc1", "dc2"])
        here.json("PUT", "/v1/config", redirect)
        with here.running("connect", "proxy", "-sidecar-for=web"), there.running("connect", "proxy", "-sidecar-for=db"):
            here.until(lambda: explained() == (1, {"service-not-listening"}), 120)
            with socket.create_server(("127.0.0.1", behind)):
                here.until(lambda: explained() == (0, set()))
    finally:
        there.stop()
        here.stop()


class WithoutLeader(BaseHTTPRequestHandler):
    """An agent whose servers have no leader."""

    def answer(self) -> None:
        self.send_response(500)
        self.end_headers()
        self.wfile.write(b"No cluster leader")

    do_GET = do_POST = answer

    def log_message(self, *arguments: object) -> None:
        """Suppress logging."""


def test_an_unavailable_cluster_is_not_reported_as_a_mesh_fault(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with ThreadingHTTPServer(("127.0.0.1", 0), WithoutLeader) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        monkeypatch.setenv("CONSUL_HTTP_ADDR", f"127.0.0.1:{server.server_address[1]}")
        assert run(["explain", "web", "db"]) == 2
        server.shutdown()
    told = capsys.readouterr()
    assert "The servers cannot be asked: No cluster leader" in told.out and not told.err


def write(folder: Path, name: str, **entry: Any) -> None:
    (folder / name).write_text(json.dumps(entry))


@pytest.mark.system
def test_an_agent_without_servers_gives_no_verdict(tmp_path: Path) -> None:
    agent = Agent(tmp_path, [], {"data_dir": str(tmp_path / "data"), "performance": {"rpc_hold_timeout": "10ms"}})
    agent.start()
    try:
        agent.until(lambda: agent.json("GET", "/v1/agent/self"))
        done = agent.cli("explain", "web", "db")
        assert done.returncode == 2 and "The servers cannot be asked" in done.stdout, done.stderr
    finally:
        agent.stop()


def test_calls_are_explained_from_a_directory_of_entries(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    below = tmp_path / "team"
    below.mkdir()
    write(tmp_path, "defaults.json", Kind="service-defaults", Name="db", Protocol="http")
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    sources = [{"Name": "web", "Permissions": permissions}]
    write(below, "db.json", Kind="service-intentions", Name="db", Sources=sources)
    assert run(["explain", f"-from={tmp_path}", "-path=/public", "web", "db"]) == 0
    assert "nothing in these entries hinders it" in capsys.readouterr().out
    assert run(["explain", f"-from={tmp_path}", "-path=/admin/users", "web", "db"]) == 1
    assert "✗ The intention web → db denies GET /admin/users" in capsys.readouterr().out
    assert run(["explain", f"-from={tmp_path}", "api", "db"]) == 2
    assert "the default policy is not visible" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["web"], "exactly two arguments"),
        (["-from=nowhere", "web", "db"], "not a directory"),
        (["-path=x", "web", "db"], "-path must begin with /"),
        (["-header=x", "web", "db"], '"name: value"'),
        (["-format=xml", "web", "db"], "Invalid format"),
        (
            ["-from=.", "web", "db"],
            "bad.hcl: service-splitter db: is not valid: the sum of all split weights must be 100",
        ),
    ],
)
def test_errors_name_the_invalid_argument_or_file(
    words: list[str], reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bad.hcl").write_text('Kind = "service-splitter"\nName = "db"\nSplits = [{ Weight = 50 }]\n')
    assert run(["explain", *words]) == 1
    assert reason in capsys.readouterr().err
