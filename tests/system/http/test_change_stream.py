"""/v1/internal/ui/follow: several reads in one stream, each with the caller's permissions and resent on change."""

import http.client
import threading
import zlib
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from agent.http.api.ui import change_stream
from tests.support.process import Agent, dev_agent
from tests.support.veiled import veiled_agent


class Lines:
    """The lines of a followed answer."""

    def __init__(self, agent: Agent, query: str, **headers: str) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=60)
        self._connection.request("GET", f"/v1/internal/ui/follow?{query}", headers=headers)
        self._answer = self._connection.getresponse()
        assert self._answer.status == 200
        packed = self._answer.headers.get("Content-Encoding") == "gzip"
        self._unpack: Callable[[bytes], bytes] = zlib.decompressobj(wbits=31).decompress if packed else bytes
        self._rest = b""

    def next(self) -> bytes:
        """Return the next non-empty line."""
        while True:
            line, end, rest = self._rest.partition(b"\n")
            if end:
                self._rest = rest
                if line:
                    return line
            else:
                self._rest += self._unpack(self._answer.read1(65536))

    def close(self) -> None:
        """Disconnect."""
        self._answer.close()
        self._connection.close()


def test_a_change_is_streamed_while_other_reads_wait(tmp_path) -> None:  # type: ignore[no-untyped-def]
    with dev_agent(tmp_path) as agent:
        agent.json("PUT", "/v1/kv/a", b"x")
        query = "read=/v1/kv/a?raw&read=/v1/kv/b?raw%26separator=/"
        for headers in ({}, {"Accept-Encoding": "gzip"}):
            agent.request("DELETE", "/v1/kv/b")
            lines = Lines(agent, query, **headers)
            first = sorted(lines.next() for _ in range(2))
            assert [line.split()[:2] for line in first] == [[b"0", b"200"], [b"1", b"404"]]
            agent.json("PUT", "/v1/kv/b", b"two\nlines")
            number, status, index, body = lines.next().split(b" ", 3)
            assert (number, status, body) == (b"1", b"200", b"two lines") and int(index) > 0
            lines.close()
        for wrong in ("", "?read=v1/kv/a", "?read=/v1/kv/%ff", "?" + "&".join(["read=/v1/kv/a"] * 101)):
            assert agent.request("GET", f"/v1/internal/ui/follow{wrong}")[0] == 400


class Backend(BaseHTTPRequestHandler):
    """Answers as a metrics backend."""

    def do_GET(self) -> None:
        """Answer."""
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"status":"success"}')

    def log_message(self, *_: object) -> None:
        """Suppress logging."""


def test_a_metrics_backends_response_is_streamed(tmp_path) -> None:  # type: ignore[no-untyped-def]
    """The agent passes it on piece by piece, and opens a connection for it."""
    with HTTPServer(("127.0.0.1", 0), Backend) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        proxy = {"base_url": f"http://127.0.0.1:{server.server_port}"}
        with dev_agent(tmp_path, ui_config={"metrics_provider": "prometheus", "metrics_proxy": proxy}) as agent:
            lines = Lines(agent, "read=/v1/internal/ui/metrics-proxy/api/v1/query?query=up")
            assert lines.next() == b'0 200 0 {"status":"success"}'
            lines.close()
        server.shutdown()
    assert "Unclosed" not in (tmp_path / "agent.log").read_text()


def test_each_read_uses_the_callers_permissions(tmp_path) -> None:  # type: ignore[no-untyped-def]
    with veiled_agent(tmp_path) as veiled:
        reads = "read=/v1/kv/veiled/key&read=/v1/catalog/services"
        lines = Lines(veiled.agent, reads, **{"X-Consul-Token": veiled.unrelated})
        refused, shown = sorted(lines.next() for _ in range(2))
        assert refused.startswith(b"0 403 0 Permission denied"), refused
        assert shown.startswith(b"1 200 ") and b"veiled" not in shown
        lines.close()


@pytest.fixture(autouse=True)
def at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("MIN_INTERVAL", "MAX_INTERVAL", "POLL_INTERVAL", "MIN_RETRY"):
        monkeypatch.setattr(change_stream, name, 0.0)
