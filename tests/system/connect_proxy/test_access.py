"""Sidecars of a real default-deny agent: which services may call which, and which tokens may run a proxy."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.process import Agent, free_ports
from tests.support.waiting import until
from tests.system.connect_proxy.echo import answers, echoing

ROOT = "10000000-0000-4000-8000-000000000001"
DB = "30000000-0000-4000-8000-000000000003"
WEB = "40000000-0000-4000-8000-000000000004"


def test_connections_need_an_intention_and_proxies_need_a_token(tmp_path: Path) -> None:
    behind, upstream, first, second = free_ports(4)
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT, "agent": ROOT}}
    agent = Agent(tmp_path, ["-dev"], {"acl": acl})
    agent.start()

    def good(method: str, path: str, body: Any = None, token: str = ROOT) -> Any:
        return agent.json(method, f"{path}{'&' if '?' in path else '?'}token={token}", body)

    try:
        agent.until(lambda: good("GET", "/v1/agent/self"))
        for secret, name in ((DB, "db"), (WEB, "web")):
            identity = {"ServiceIdentities": [{"ServiceName": name}]}
            agent.until(lambda secret=secret, body=identity: good("PUT", "/v1/acl/token", {"SecretID": secret, **body}))
        db = {"Name": "db", "Port": behind, "Connect": {"SidecarService": {"Port": first}}}
        ups = [{"DestinationName": "db", "LocalBindPort": upstream}]
        web = {"Name": "web", "Port": 1, "Connect": {"SidecarService": {"Port": second, "Proxy": {"Upstreams": ups}}}}
        good("PUT", "/v1/agent/service/register", db, DB)
        good("PUT", "/v1/agent/service/register", web, WEB)
        with (
            echoing(behind),
            agent.running("connect", "proxy", "-sidecar-for=db", f"-token={DB}"),
            agent.running("connect", "proxy", "-sidecar-for=web", f"-token={WEB}"),
        ):
            until(lambda: _listens(upstream) and _listens(first))
            agent.until(lambda: good("GET", "/v1/health/connect/db?passing"))
            assert not answers(upstream)
            allow = "/v1/connect/intentions/exact?source=web&destination=db"
            good("PUT", allow, {"Action": "allow"})
            until(lambda: answers(upstream))
            good("DELETE", allow)
            until(lambda: not answers(upstream))
            _let_plain_callers_in_and_out(good, first, upstream)
        assert agent.cli("connect", "proxy", "-sidecar-for=db").returncode == 1
        with agent.running("connect", "proxy", "-sidecar-for=db", f"-token={WEB}") as refused:
            said: list[str] = []
            for stream in (refused.stdout, refused.stderr):
                threading.Thread(target=lambda stream=stream: said.extend(stream), daemon=True).start()
            until(lambda: any("Permission denied" in line for line in said))
            assert not _listens(first)
            refused.kill()
    finally:
        agent.stop()


def _let_plain_callers_in_and_out(good: Callable[..., Any], public: int, upstream: int) -> None:
    assert not answers(public)
    good("PUT", "/v1/config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
    plain = {"MutualTLSMode": "permissive", "EnvoyExtensions": [{"Name": "lictor/plain-callers"}]}
    good("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "db", **plain})
    until(lambda: answers(public))
    assert not answers(upstream), "callers with TLS are judged as before"
    with socket.create_connection(("127.0.0.1", public), timeout=60) as kept:
        kept.sendall(b"hello")
        assert kept.recv(16) == b"hello"
        sources = [{"Name": "web", "Action": "allow"}, {"Name": "*", "Action": "deny"}]
        good("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "db", "Sources": sources})
        with contextlib.suppress(ConnectionResetError):
            assert kept.recv(16) == b""
    until(lambda: answers(upstream))
    assert not answers(public)


def _listens(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=5):
        return True
    return False
