"""Traefik finds services and their routes in lictor's catalog, and more of its configuration in keys."""

from __future__ import annotations

import json
import subprocess
import threading
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from tests.support.process import Agent, dev_agent, free_ports
from tests.support.tools import need_program


class Backend(BaseHTTPRequestHandler):
    """Responds with its own port."""

    def do_GET(self) -> None:
        """Respond to a request."""
        self.send_response(200)
        self.end_headers()
        self.wfile.write(str(self.server.server_address[1]).encode())

    def log_message(self, *_: object) -> None:
        """Log nothing."""


@pytest.fixture
def backends() -> Iterator[list[int]]:
    """The ports of two servers."""
    servers = [ThreadingHTTPServer(("127.0.0.1", 0), Backend) for _ in range(2)]
    for server in servers:
        threading.Thread(target=server.serve_forever, daemon=True).start()
    yield [server.server_address[1] for server in servers]
    for server in servers:
        server.shutdown()
        server.server_close()


@contextmanager
def traefik(folder: Path, agent: Agent, **provider_settings: Any) -> Iterator[Callable[[str], int]]:
    """Run Traefik with both providers; yields the function that requests a path and returns the backend's port."""
    program = need_program("traefik")
    (port,) = free_ports(1)
    config, log = folder / "traefik.json", folder / "traefik.log"
    address = f"127.0.0.1:{agent.ports['http']}"
    catalog = {"endpoint": {"address": address}, "watch": True, "exposedByDefault": False, **provider_settings}
    keys = {"endpoints": [address], "rootKey": "traefik", **provider_settings}
    settings = {
        "entryPoints": {"web": {"address": f"127.0.0.1:{port}"}},
        "providers": {"consulCatalog": catalog, "consul": keys},
        "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
    }
    config.write_text(json.dumps(settings))

    def ask(path: str) -> int:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=60) as response:
            return int(response.read())

    with log.open("wb") as output:
        process = subprocess.Popen([program, f"--configFile={config}"], stdout=output, stderr=output)
    try:
        yield ask
    except AssertionError as error:
        raise AssertionError(f"{error}\nTraefik said:\n{log.read_text()[-3000:]}") from error
    finally:
        process.kill()
        process.wait()


def register(agent: Agent, path: str, port: int, query: str = "") -> None:
    """Register an instance of `web`, with a route for a path."""
    tags = ["traefik.enable=true", f"traefik.http.routers.web.rule=PathPrefix(`{path}`)"]
    check = {"CheckID": f"web-{port}", "TTL": "1h", "Status": "passing"}
    body = {"ID": f"web-{port}", "Name": "web", "Address": "127.0.0.1", "Port": port, "Tags": tags}
    agent.json("PUT", f"/v1/agent/service/register{query}", {**body, "Check": check})


def put_route(agent: Agent, path: str, port: int, query: str = "") -> None:
    """Write the keys of a route from a path to a port."""
    for key, value in (
        ("routers/fixed/rule", f"PathPrefix(`{path}`)"),
        ("routers/fixed/service", "fixed"),
        ("services/fixed/loadBalancer/servers/0/url", f"http://127.0.0.1:{port}"),
    ):
        agent.json("PUT", f"/v1/kv/traefik/http/{key}{query}", value.encode())


def test_requests_follow_the_catalog(tmp_path: Path, backends: list[int]) -> None:
    first, second = backends
    with dev_agent(tmp_path / "agent") as agent:
        register(agent, "/web", first)
        put_route(agent, "/fixed", second)
        with traefik(tmp_path, agent) as ask:
            agent.until(lambda: ask("/web") == first and ask("/fixed") == second)
            register(agent, "/web", second)
            agent.until(lambda: ask("/web") == second)
            agent.json("PUT", f"/v1/agent/check/fail/web-{first}")
            agent.until(lambda: {ask("/web") for _ in range(6)} == {second})
            put_route(agent, "/fixed", first)
            agent.until(lambda: ask("/fixed") == first)


def test_equal_names_in_two_namespaces_have_their_own_routes(tmp_path: Path, backends: list[int]) -> None:
    ports = dict(zip(("prod", "staging"), backends, strict=True))
    with dev_agent(tmp_path / "agent") as agent:
        for namespace, port in ports.items():
            agent.json("PUT", "/v1/namespace", {"Name": namespace})
            register(agent, f"/{namespace}/web", port, f"?ns={namespace}")
            put_route(agent, f"/{namespace}/fixed", port, f"?ns={namespace}")
        with traefik(tmp_path, agent, namespaces=list(ports)) as ask:

            def backends_of(namespace: str) -> set[int]:
                return {ask(f"/{namespace}/{route}") for route in ("web", "fixed") for _ in range(4)}

            agent.until(lambda: all(backends_of(namespace) == {port} for namespace, port in ports.items()))
            register(agent, "/staging/web", ports["prod"], "?ns=staging")
            put_route(agent, "/staging/fixed", ports["prod"], "?ns=staging")
            agent.json("PUT", f"/v1/agent/check/fail/web-{ports['staging']}?ns=staging")
            agent.until(lambda: backends_of("staging") == {ports["prod"]})
