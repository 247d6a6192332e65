"""How a proxy polls its agent, and how it serves metrics to Prometheus."""

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from connect_proxy.listeners import Listeners
from connect_proxy.metrics import compose_response
from connect_proxy.runner import run_proxy
from connect_proxy.source import MAX_INVALID_RESPONSES, MAX_REFUSALS, AgentSource, SourceError
from http_client.api.protocol import Agents, ApiConfig, parse_address
from mesh.snapshot.parts import Snapshot
from tests.connect_proxy.mesh import Authority, public, snapshot_of
from tests.support.process import free_ports

CHUNKED = b"HTTP/1.1 200 OK\r\nX-Consul-ContentHash: %b\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n"


def config_of(directory: Path) -> ApiConfig:
    return ApiConfig(Agents([parse_address(f"unix://{directory}/agent")]), "secret", params={"dc": "dc2"})


async def test_snapshots_arrive_in_order_and_failed_requests_are_retried(tmp_path: Path) -> None:
    known = snapshot_of(Authority(), "web")
    documents = [msgspec.json.encode(msgspec.structs.replace(known, service=name)) for name in ("first", "second")]
    answers = [
        CHUNKED % (b"1", len(documents[0]), documents[0]),
        CHUNKED % (b"1", len(documents[0]), documents[0]),  # Nothing has changed.
        (CHUNKED % (b"2", len(documents[1]), documents[1]))[:-50],
        b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",  # An agent that has just started.
        CHUNKED % (b"2", len(documents[1]), documents[1]),
    ]
    asked: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(answers[len(asked) - 1])
        writer.close()

    async with await asyncio.start_unix_server(serve, tmp_path / "agent"):
        source = AgentSource(config_of(tmp_path), "web/proxy").snapshots()
        async with asyncio.timeout(60):
            assert [(await anext(source)).service for _ in documents] == ["first", "second"]
    assert asked[0].startswith(
        b"GET /v1/agent/connect/proxy-state/web%2Fproxy?wait=15s&checks-namespaces=true&closed-ports=none HTTP/1.1\r\n"
    )
    assert b"X-Consul-Token: secret\r\n" in asked[0]
    assert b"?hash=1&" in asked[1] and len(asked) == len(answers)


async def test_an_unknown_proxy_is_an_error_at_once(tmp_path: Path) -> None:
    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"}")
        writer.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 7\r\n\r\nunknown")
        writer.close()

    async with await asyncio.start_unix_server(refuse, tmp_path / "agent"):
        with pytest.raises(SourceError, match="unknown"):
            await anext(AgentSource(config_of(tmp_path), {"Service": "web"}).snapshots())


@pytest.mark.parametrize(
    ("reason", "count", "is_closed"),
    [
        (b"ACL not found", MAX_REFUSALS + 1, True),
        (b"ACL not found", MAX_REFUSALS - 1, False),
        (b"Permission denied: token with AccessorID '1' lacks permission", MAX_REFUSALS, True),
        (b"Permission denied: token with AccessorID 'primary-dc-down' lacks permission", MAX_REFUSALS, False),
    ],
)
async def test_a_proxy_has_no_listeners_while_its_token_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reason: bytes, count: int, is_closed: bool
) -> None:
    known = msgspec.json.encode(snapshot_of(Authority(), "web", public()))
    last = msgspec.json.encode(snapshot_of(Authority(), "last"))
    refusal = b"HTTP/1.1 403 Forbidden\r\nContent-Length: %d\r\n\r\n%b" % (len(reason), reason)
    accepted = CHUNKED % (b"1", len(known), known)
    answers = iter([accepted, *[refusal] * count, accepted, CHUNKED % (b"2", len(last), last)])

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(next(answers))
        writer.close()

    monkeypatch.setattr("connect_proxy.source.Backoff.next_delay", lambda _: 0)
    listens = []
    async with await asyncio.start_unix_server(serve, tmp_path / "agent"):
        source = AgentSource(config_of(tmp_path), "web").snapshots()
        while (snapshot := await anext(source)).service != "last":
            listens.append(bool(snapshot.listeners))
    assert listens == ([True, False, True] if is_closed else [True])


async def test_a_proxy_exits_after_repeated_unreadable_responses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    known = msgspec.json.encode(snapshot_of(Authority(), "web"))
    strange = b'{"roots": 1}'
    asked = 0

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal asked
        await reader.readuntil(b"\r\n\r\n")
        asked += 1
        said = known if asked in (1, MAX_INVALID_RESPONSES) else strange  # A valid response resets the count.
        writer.write(CHUNKED % (b"%d" % asked, len(said), said))
        writer.close()

    async def no_pause(seconds: float) -> None:
        pass

    monkeypatch.setattr("connect_proxy.source.asyncio.sleep", no_pause)
    async with await asyncio.start_unix_server(serve, tmp_path / "agent"):
        source = AgentSource(config_of(tmp_path), "web").snapshots()
        assert [(await anext(source)).service for _ in range(2)] == ["web", "web"]
        with pytest.raises(SourceError, match="cannot be read"):
            await anext(source)
    assert asked == 2 * MAX_INVALID_RESPONSES
    assert {one.levelname for one in caplog.records} == {"ERROR"}


async def test_only_get_metrics_is_served() -> None:
    listeners = Listeners(snapshot_of(Authority(), "web"))
    head, _, body = compose_response(b"GET /metrics?x=1 HTTP/1.1\r\n\r\n", listeners).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 OK\r\n") and f"Content-Length: {len(body)}\r\n".encode() in head
    assert b'lictor_proxy_open_connections{service="web"} 0.0\n' in body
    assert compose_response(b"GET / HTTP/1.1\r\n\r\n", listeners).startswith(b"HTTP/1.1 404 ")
    assert compose_response(b"POST /metrics HTTP/1.1\r\n\r\n", listeners).startswith(b"HTTP/1.1 405 ")
    assert compose_response(b"\r\n\r\n", listeners).startswith(b"HTTP/1.1 404 ")


async def test_a_running_proxy_serves_metrics_at_its_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "unraisablehook", sys.unraisablehook)  # The proxy replaces it.
    [port] = free_ports(1)
    responses = []

    class Source:
        async def snapshots(self) -> AsyncIterator[Snapshot]:
            yield snapshot_of(Authority(), f"web-{port}")
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"GET /metrics HTTP/1.1\r\n\r\n")
            responses.append(await reader.read())
            writer.close()

        async def report(self, observations: object) -> None:
            raise AssertionError("its snapshot does not ask for reports")

    assert await run_proxy(Source(), drain=0, metrics=("127.0.0.1", port)) == 0
    assert b'lictor_proxy_bytes_total{direction="sent",service="web-%d"} 0.0\n' % port in responses[0]


async def test_the_reason_for_a_missing_upstream_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    problem = "chain (service db): Permission denied"
    snapshot = msgspec.structs.replace(snapshot_of(Authority(), "web"), listeners=(), problems=(problem,))
    listeners = Listeners(snapshot)
    for _ in range(2):
        await listeners.apply(snapshot)
    await listeners.close(0)
    assert caplog.text.count(problem) == 1
