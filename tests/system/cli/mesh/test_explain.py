"""`explain` against a real agent with real proxies, and for a directory of entries."""

import json
import socket
from pathlib import Path
from typing import Any

from tests.support.process import Agent, free_ports

ROOT = "11111111-2222-3333-4444-555555555555"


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


def test_an_agent_without_servers_gives_no_verdict(tmp_path: Path) -> None:
    agent = Agent(tmp_path, [], {"data_dir": str(tmp_path / "data"), "performance": {"rpc_hold_timeout": "10ms"}})
    agent.start()
    try:
        agent.until(lambda: agent.json("GET", "/v1/agent/self"))
        done = agent.cli("explain", "web", "db")
        assert done.returncode == 2 and "The servers cannot be queried" in done.stdout, done.stderr
    finally:
        agent.stop()
