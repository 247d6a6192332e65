"""Traefik finds services and their routes in lictor's catalog, and more of its configuration in keys."""

from __future__ import annotations

import json
import subprocess
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.support.process import dev_agent, free_ports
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


def test_requests_follow_the_catalog(tmp_path: Path) -> None:
    program = need_program("traefik")
    (port,) = free_ports(1)
    backends = [ThreadingHTTPServer(("127.0.0.1", 0), Backend) for _ in range(2)]
    first, second = (backend.server_address[1] for backend in backends)
    for backend in backends:
        threading.Thread(target=backend.serve_forever, daemon=True).start()
    config, log = tmp_path / "traefik.json", tmp_path / "traefik.log"
    with dev_agent(tmp_path / "agent") as agent:
        address = f"127.0.0.1:{agent.ports['http']}"
        catalog = {"endpoint": {"address": address}, "watch": True, "exposedByDefault": False}
        settings = {
            "entryPoints": {"web": {"address": f"127.0.0.1:{port}"}},
            "providers": {"consulCatalog": catalog, "consul": {"endpoints": [address], "rootKey": "traefik"}},
            "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
        }
        config.write_text(json.dumps(settings))

        def register(number: int, status: str = "passing") -> None:
            tags = ["traefik.enable=true", "traefik.http.routers.web.rule=PathPrefix(`/web`)"]
            check = {"CheckID": f"web-{number}", "TTL": "1h", "Status": status}
            body = {"ID": f"web-{number}", "Name": "web", "Address": "127.0.0.1", "Port": number, "Tags": tags}
            agent.json("PUT", "/v1/agent/service/register", {**body, "Check": check})

        def ask(path: str) -> int:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=60) as response:
                return int(response.read())

        register(first)
        for key, value in (
            ("routers/fixed/rule", "PathPrefix(`/fixed`)"),
            ("routers/fixed/service", "fixed"),
            ("services/fixed/loadBalancer/servers/0/url", f"http://127.0.0.1:{second}"),
        ):
            agent.json("PUT", f"/v1/kv/traefik/http/{key}", value.encode())
        with log.open("wb") as output:
            traefik = subprocess.Popen([program, f"--configFile={config}"], stdout=output, stderr=output)
        try:
            agent.until(lambda: ask("/web") == first and ask("/fixed") == second)
            register(second)
            agent.until(lambda: ask("/web") == second)
            agent.json("PUT", f"/v1/agent/check/fail/web-{first}")
            agent.until(lambda: {ask("/web") for _ in range(6)} == {second})
            agent.json(
                "PUT",
                "/v1/kv/traefik/http/services/fixed/loadBalancer/servers/0/url",
                f"http://127.0.0.1:{first}".encode(),
            )
            agent.until(lambda: ask("/fixed") == first)
        except AssertionError as error:
            raise AssertionError(f"{error}\nTraefik said:\n{log.read_text()[-3000:]}") from error
        finally:
            traefik.kill()
            traefik.wait()
            for backend in backends:
                backend.shutdown()
                backend.server_close()
