"""/v1/internal/ui/follow: several reads in one stream, each with the caller's permissions and resent on change."""

import asyncio
import http.client
import threading
import zlib
from collections import Counter
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace
from typing import Any

import pytest

from agent.http.api.ui import change_stream
from agent.http.api.ui.change_stream import stream_changes
from agent.http.routing import HttpError
from agent.http.transport.client_limits import Bodies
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


@pytest.mark.system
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


@pytest.mark.system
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


@pytest.mark.system
def test_each_read_uses_the_callers_permissions(tmp_path) -> None:  # type: ignore[no-untyped-def]
    with veiled_agent(tmp_path) as veiled:
        reads = "read=/v1/kv/veiled/key&read=/v1/catalog/services"
        lines = Lines(veiled.agent, reads, **{"X-Consul-Token": veiled.unrelated})
        refused, shown = sorted(lines.next() for _ in range(2))
        assert refused.startswith(b"0 403 0 Permission denied"), refused
        assert shown.startswith(b"1 200 ") and b"veiled" not in shown
        lines.close()


Answer = tuple[int, bytes, int]


async def told(read: str, *answers: Answer) -> tuple[list[str], list[tuple[int, int, bytes]]]:
    """Return the paths requested and the updates sent, given these responses."""
    coming, asked, said = list(answers), list[str](), list[tuple[int, int, bytes]]()
    ended = asyncio.Event()

    async def ask(path: str) -> Answer:
        asked.append(path)
        if coming:
            return coming.pop(0)
        ended.set()
        await asyncio.Event().wait()
        raise AssertionError

    async def tell(status: int, index: int, body: bytes) -> None:
        said.append((status, index, body))

    task = asyncio.create_task(stream_changes(read, ask, tell))
    await asyncio.wait_for(ended.wait(), 60)
    task.cancel()
    return asked, said


@pytest.fixture(autouse=True)
def at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("MIN_INTERVAL", "MAX_INTERVAL", "POLL_INTERVAL", "MIN_RETRY"):
        monkeypatch.setattr(change_stream, name, 0.0)


async def test_an_unchanged_response_is_not_resent() -> None:
    asked, said = await told("/v1/x?a=b&index=7&wait=1s", (200, b"old", 7), (200, b"new", 9), (200, b"new", 9))
    assert asked[0] == "/v1/x?a=b&index=7&wait=5m" and asked[-1] == "/v1/x?a=b&index=9&wait=5m"
    assert said == [(200, 9, b"new")]


async def test_a_read_goes_on_after_a_failure() -> None:
    down = (500, b"No cluster leader", 1)
    asked, said = await told("/v1/x", (200, b"a", 5), down, down, (200, b"a", 3), (404, b"", 4))
    assert asked[2] == "/v1/x?index=0&wait=5m", "whoever answers next may count anew"
    assert said == [(200, 5, b"a"), (500, 0, b"No cluster leader"), (200, 3, b"a"), (404, 4, b"")]


async def test_a_read_without_an_index_is_polled_and_sent_on_change() -> None:
    _, said = await told("/v1/x", (200, b"a", 0), (200, b"a", 0), (200, b"b", 0))
    assert said == [(200, 0, b"a"), (200, 0, b"b")]


async def test_a_permission_change_is_sent_even_if_the_index_is_unchanged() -> None:
    _, said = await told("/v1/x", (200, b"all", 5), (200, b"all", 5), (200, b"some", 5))
    assert said == [(200, 5, b"all"), (200, 5, b"some")]


async def test_an_invalid_index_is_omitted() -> None:
    asked, _ = await told(f"/v1/x?index={'9' * 5000}", (200, b"a", 5))
    assert asked[0] == "/v1/x?index=0&wait=5m"


def request(client: str, **headers: str) -> Any:
    """Build a request for a hundred reads."""

    async def authorizer() -> None:
        return None

    about = {"params": {"read": ["/v1/kv/a"] * 100}, "agent": None, "own_token": ""}
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return SimpleNamespace(authorizer=authorizer, remote=client, headers=named, **about)


async def test_a_cross_site_frame_cannot_open_a_stream() -> None:
    with pytest.raises(HttpError, match="pages of the UI only"):
        await change_stream.follow(request("10.0.0.1", Accept_Language="en", Sec_Fetch_Mode="navigate"))
    own = request("10.0.0.1", Accept_Language="en", X_Requested_With="lictor")
    assert (await change_stream.follow(own)).stream is not None


async def test_one_client_leaves_room_for_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_stream, "_open", Counter({"10.0.0.1": 950}))
    with pytest.raises(HttpError, match="too many"):
        await change_stream.follow(request("10.0.0.1"))
    assert (await change_stream.follow(request("10.0.0.2"))).stream is not None


async def test_little_is_buffered_for_a_slow_client(monkeypatch: pytest.MonkeyPatch) -> None:
    waiting = Bodies(one=100)
    monkeypatch.setattr(change_stream, "_queued_responses", waiting)

    async def ask(path: str) -> Answer:
        return 200, b"x" * 60, 7

    async def write(data: bytes) -> None:
        await asyncio.Event().wait()

    await asyncio.wait_for(change_stream.stream_reads(["/v1/a", "/v1/b"], ask, write, "10.0.0.1"), 60)
    assert waiting.total == 0
