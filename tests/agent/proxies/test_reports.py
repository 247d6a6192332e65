"""What agents report about their proxies: tests of ports, and reports that fit into packets."""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec
import pytest

from agent.proxies import reports
from agent.proxies.reports import _split_reports, _test_port
from mesh.explain.facts import PortTest, ProxyReport, ProxyState
from mesh.snapshot.parts import AppProtocol, Endpoint
from model.codec.wire import pack

SETTINGS = b"\0\0\0\4\0\0\0\0\0"


def reply_with(data: bytes) -> Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]:
    """A server that reads a line, and closes the connection after this reply."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        writer.write(data)
        writer.close()

    return serve


@pytest.mark.parametrize(
    ("protocol", "response", "problem"),
    [
        ("tcp", b"", ""),
        ("http", b"HTTP/1.1 501 Not Implemented\r\n\r\n", ""),
        ("http", SETTINGS, "protocol"),
        ("http", b"\x15\x03\x01\x00\x02\x02\x46", "protocol"),
        ("http", b"", "silence"),
        ("http2", SETTINGS, ""),
        ("grpc", SETTINGS, ""),
        ("grpc", b"HTTP/1.1 400 Bad Request\r\n\r\n", "protocol"),
        ("grpc", b"", "protocol"),
    ],
)
async def test_a_service_must_speak_its_protocol(protocol: AppProtocol, response: bytes, problem: str) -> None:
    async with await asyncio.start_server(reply_with(response), "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        result = await _test_port("", Endpoint("127.0.0.1", port), protocol)
    assert result == PortTest(f"127.0.0.1:{port}", "", problem, protocol)
    closed = await _test_port("admin", Endpoint("127.0.0.1", port), protocol)
    assert closed == PortTest(f"127.0.0.1:{port}", "admin", "connection", "connection refused")


async def test_an_unresponsive_service_is_reported_as_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reports, "CONNECT_TIMEOUT", 0.1)

    async def wait(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()

    async with await asyncio.start_server(wait, "127.0.0.1", 0) as server:
        endpoint = Endpoint("127.0.0.1", server.sockets[0].getsockname()[1])
        for protocol in ("http", "grpc"):
            assert (await _test_port("", endpoint, protocol)).problem == "silence"  # type: ignore[arg-type]


def test_reports_are_split_into_packets() -> None:
    ports = [PortTest("127.0.0.1:80", str(number)) for number in range(9)]
    broken = PortTest("127.0.0.1:81", "x", "connection", "connection refused")
    state = ProxyState(True, True, ["p" * 900] * 9, {"type.googleapis.com/a": "r" * 5000})
    report = ProxyReport({"10.0.0.1:1": "i/o timeout"}, "", "n", [*ports, broken], state)
    sent = [msgspec.structs.replace(report, id=str(number)) for number in range(9)]
    pages = list(_split_reports(sent))
    assert [report.id for page in pages for report in page] == [report.id for report in sent]
    assert all(len(pack(report)) < 700 and broken in (report.ports or ()) for page in pages for report in page)
    assert all(sum(len(pack(report)) for report in page) <= reports.MAX_PAYLOAD for page in pages)
    assert list(_split_reports([])) == [[]]
