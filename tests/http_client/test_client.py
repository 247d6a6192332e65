"""Requests sent by both drivers: with an event loop and without one."""

import ast
import asyncio
import contextlib
import errno
import gc
import gzip
import re
import socket
import ssl
import threading
import tomllib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import uvloop

from agent.checks.dial import dial
from agent.checks.probe import ProbeContext
from agent.checks.tcp import probe_tcp
from http_client import blocking, client
from http_client.connection import Connection
from http_client.keepalive import enable_keepalive
from http_client.request import Request, Tls, make_route
from http_client.response import ExchangeError, ResponseReader
from rpc.contexts import trusting_context
from tests.agent.checks.counterparts import Files, a_check, certificate_for_loopback, server_context
from tests.support.sampling import sample_files
from tests.support.sources import list_sources

ROOT = Path(__file__).parents[2]
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
REFUSAL = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 12\r\n\r\nAccessDenied"

Ask = Callable[..., "asyncio.Future[tuple[int, bytes]]"]


async def in_loop(request: Request, tls: Tls | None = None, socket_path: str = "") -> tuple[int, bytes]:
    async with asyncio.timeout(60), client.send(request, tls, socket_path=socket_path) as response:
        return response.status, await response.read(1 << 20)


async def in_thread(request: Request, tls: Tls | None = None, socket_path: str = "") -> tuple[int, bytes]:
    def ask() -> tuple[int, bytes]:
        with blocking.send(request, 60, tls, socket_path) as response:
            return response.status, response.read()

    return await asyncio.to_thread(ask)


both = pytest.mark.parametrize("ask", [in_loop, in_thread])


class Server:
    """Replies to each connection with the next canned response, and records the requests."""

    def __init__(self, *answers: bytes) -> None:
        self.asked: list[str] = []
        self.port = 0
        self._answers = list(answers)

    async def talk(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        size = int(head.partition("Content-Length: ")[2].partition("\r\n")[0] or 0)
        self.asked.append(head + (await reader.readexactly(size)).decode())
        writer.write(self._answers.pop(0))
        writer.close()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"


@asynccontextmanager
async def serving(server: Server, tls: ssl.SSLContext | None = None) -> AsyncIterator[Server]:
    async with await asyncio.start_server(server.talk, "127.0.0.1", 0, ssl=tls) as listener:
        server.port = listener.sockets[0].getsockname()[1]
        yield server


@asynccontextmanager
async def tunnels(more: bytes = b"") -> AsyncIterator[tuple[int, list[str]]]:
    """A proxy that tunnels to a loopback port, whatever the host; yields its own port and the requests it got.

    It sends `more` before the server can send anything.
    """
    asked: list[str] = []

    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(65536):
                writer.write(data)
        finally:
            writer.close()

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append((await reader.readuntil(b"\r\n\r\n")).decode())
        port = int(asked[-1].split()[1].rpartition(":")[2])
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"HTTP/1.1 200 Connection established\r\n\r\n" + more)
        await asyncio.gather(carry(reader, far_writer), carry(far_reader, writer), return_exceptions=True)

    async with await asyncio.start_server(talk, "127.0.0.1", 0) as listener:
        yield listener.sockets[0].getsockname()[1], asked


@pytest.fixture
def files(tmp_path: Path) -> Files:
    return certificate_for_loopback(tmp_path)


@both
async def test_a_request_is_sent_as_specified(ask: Ask) -> None:
    async with serving(Server(OK)) as server:
        url = f"http://me:a%40b@127.0.0.1:{server.port}/a b?q=ü#part"
        assert await ask(Request("POST", url, [("X-A", "1"), ("Host", "web.test")], b"body")) == (200, b"ok")
    head, _, body = server.asked[0].partition("\r\n\r\n")
    first, *lines = head.split("\r\n")
    assert first == "POST /a%20b?q=%C3%BC HTTP/1.1" and body == "body"
    assert {"Host: web.test", "X-A: 1", "Content-Length: 4", "Authorization: Basic bWU6YUBi"} <= set(lines)


@both
async def test_gzip_is_decoded_unless_the_caller_requested_it(ask: Ask) -> None:
    raw = gzip.compress(b"hello")
    answer = b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: %d\r\n\r\n%b" % (len(raw), raw)
    async with serving(Server(answer, answer)) as server:
        assert await ask(Request("GET", server.url)) == (200, b"hello")
        assert await ask(Request("GET", server.url, [("Accept-Encoding", "gzip")])) == (200, raw)


@both
async def test_data_after_the_response_is_discarded(ask: Ask) -> None:
    async with serving(Server(OK + b"more", OK)) as server:
        assert await ask(Request("GET", server.url)) == (200, b"ok")
        assert await ask(Request("HEAD", server.url)) == (200, b"")


@both
async def test_a_plain_request_goes_through_the_proxy(ask: Ask, monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving(Server(OK)) as proxy:
        monkeypatch.setenv("HTTP_PROXY", f"me:secret@127.0.0.1:{proxy.port}")
        monkeypatch.setenv("NO_PROXY", "198.51.100.0/24")
        assert await ask(Request("GET", "http://192.0.2.7/health")) == (200, b"ok")
    assert proxy.asked[0].startswith("GET http://192.0.2.7/health HTTP/1.1\r\nHost: 192.0.2.7\r\n")
    assert "Proxy-Authorization: Basic bWU6c2VjcmV0\r\n" in proxy.asked[0]


@both
async def test_https_goes_through_a_tunnel(ask: Ask, files: Files, monkeypatch: pytest.MonkeyPatch) -> None:
    context = ssl.create_default_context(cafile=files.certificate)
    async with serving(Server(OK), server_context(files)) as server, tunnels() as (port, asked):
        monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{port}")
        monkeypatch.delenv("NO_PROXY", raising=False)
        assert await ask(Request("GET", f"https://db.test:{server.port}/x"), Tls(context)) == (200, b"ok")
    assert asked[0].startswith(f"CONNECT db.test:{server.port} HTTP/1.1\r\nHost: db.test:{server.port}\r\n")
    assert server.asked[0].startswith("GET /x HTTP/1.1\r\n")


@both
async def test_a_proxy_cannot_forge_a_servers_response(ask: Ask, files: Files, monkeypatch: pytest.MonkeyPatch) -> None:
    """Plaintext that it sends before the TLS handshake is not the response to the request."""
    forged = b"\r\n" * 20_000 + b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nforged"
    context = ssl.create_default_context(cafile=files.certificate)
    async with serving(Server(OK), server_context(files)) as server, tunnels(forged) as (port, _):
        monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{port}")
        monkeypatch.delenv("NO_PROXY", raising=False)
        with contextlib.suppress(ExchangeError):  # Raised if some of it arrives later and is not TLS.
            assert await ask(Request("GET", f"https://db.test:{server.port}/"), Tls(context)) == (200, b"ok")


@asynccontextmanager
async def socks(refuses: bool = False) -> AsyncIterator[tuple[int, list[bytes]]]:
    """A SOCKS proxy that requires a login, and connects to a loopback port whatever the name."""
    asked: list[bytes] = []

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        ways = await reader.readexactly((await reader.readexactly(2))[1])
        assert 2 in ways
        writer.write(b"\5\2")
        login = await reader.readexactly(len(b"\1\2me\6secret"))
        writer.write(b"\1")
        await writer.drain()
        writer.write(b"\0")  # In pieces, as on a real network.
        length = (await reader.readexactly(5))[4]
        target = await reader.readexactly(length + 2)
        asked.extend((login, target[:-2]))
        writer.write(b"\5\5\0\1\0\0\0\0\0\0" if refuses else b"\5\0\0\3\4here\0\0")
        if not refuses:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", int.from_bytes(target[-2:], "big"))
            far_writer.write(await reader.readuntil(b"\r\n\r\n"))
            writer.write(await far_reader.read())
            far_writer.close()
        writer.close()

    async with await asyncio.start_server(talk, "127.0.0.1", 0) as listener:
        yield listener.sockets[0].getsockname()[1], asked


@both
async def test_a_socks_proxy_resolves_names_itself(ask: Ask, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NO_PROXY", raising=False)
    async with serving(Server(OK)) as server, socks() as (port, asked):
        monkeypatch.setenv("HTTP_PROXY", f"socks5://me:secret@127.0.0.1:{port}")
        assert await ask(Request("GET", f"http://web.test:{server.port}/x")) == (200, b"ok")
    assert asked == [b"\1\2me\6secret", b"web.test"] and server.asked[0].startswith("GET /x HTTP/1.1\r\n")
    async with socks(refuses=True) as (port, _):
        monkeypatch.setenv("HTTP_PROXY", f"socks5://me:secret@127.0.0.1:{port}")
        with pytest.raises(ExchangeError, match=r"web\.test:80: connection refused"):
            await ask(Request("GET", "http://web.test/"))


@pytest.fixture
def silent() -> Iterator[int]:
    """The port of a listener at 127.0.0.2 that neither accepts nor refuses further connections."""
    with socket.socket() as listener, contextlib.ExitStack() as waiting:
        listener.bind(("127.0.0.2", 0))
        listener.listen(0)
        for _ in range(4):
            one = waiting.enter_context(socket.socket())
            one.setblocking(False)
            one.connect_ex(listener.getsockname())
        yield listener.getsockname()[1]


async def test_an_unresponsive_address_does_not_delay_the_next(silent: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Hosts have IPv6 addresses that lead nowhere; Go tries the next one after a moment."""

    def both_addresses(host: str, port: int, *_: object, **__: object) -> list[tuple[object, ...]]:
        kind = socket.AF_INET, socket.SOCK_STREAM, 6, ""
        return [(*kind, (address, port)) for address in ("127.0.0.2", "127.0.0.1")]

    monkeypatch.setattr(socket, "getaddrinfo", both_addresses)
    async with await asyncio.start_server(Server(OK).talk, "127.0.0.1", silent), asyncio.timeout(60):
        assert await in_loop(Request("GET", f"http://web.test:{silent}/")) == (200, b"ok")
        status, output = await probe_tcp(a_check(TCP=f"web.test:{silent}", Timeout="50s"), ProbeContext())
        assert status == "passing", output


async def test_data_received_before_a_reset_is_read() -> None:
    """A server that responds without reading the whole request resets the connection."""
    connection = Connection()
    connection.data_received(b"HTTP/1.1 ")
    connection.data_received(b"200 OK")
    connection.connection_lost(ConnectionResetError(errno.ECONNRESET, "reset"))
    assert await connection.read() == b"HTTP/1.1 200 OK"
    with pytest.raises(ExchangeError, match="connection reset by peer"):
        await connection.read()


async def test_a_request_that_the_server_never_reads_is_dropped() -> None:
    """Else each check of a service that hangs would leave its request and a connection behind."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        request = Request("PUT", f"http://127.0.0.1:{listener.getsockname()[1]}/", (), bytes(20 << 20))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1), client.send(request):
                pass
        connection, _ = await asyncio.to_thread(listener.accept)
        taken = 0
        with connection, contextlib.suppress(ConnectionResetError):
            connection.settimeout(60)
            while data := await asyncio.to_thread(connection.recv, 1 << 20):
                taken += len(data)
    assert taken < len(request.body)


async def test_a_response_in_tiny_chunks_does_not_block_the_loop() -> None:
    connection, reader, turns = Connection(), ResponseReader(), 0
    reader.receive(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    connection.data_received(b"1\r\nx\r\n" * 40_000 + b"0\r\n\r\n")
    assert reader.head is not None
    reading = asyncio.create_task(client.Response(reader.head, reader, connection, unzip=False).read(1 << 20))
    while not reading.done():
        turns += 1
        await asyncio.sleep(0)
    assert await reading == b"x" * 40_000
    assert turns > 3  # All data has arrived, so only explicit yielding lets other tasks run.


@both
async def test_connection_failures_have_gos_error_messages(ask: Ask, files: Files, tmp_path: Path) -> None:
    async def reason(request: Request, **more: str) -> str:
        with pytest.raises(ExchangeError) as caught:
            await ask(request, **more)
        return str(caught.value)

    async with serving(Server(b""), server_context(files)) as server:
        text = await reason(Request("GET", f"https://127.0.0.1:{server.port}"))
        assert text == "x509: certificate signed by unknown authority"
        port = server.port
    refused = f"dial tcp 127.0.0.1:{port}: connect: connection refused"
    assert await reason(Request("GET", f"http://127.0.0.1:{port}")) == refused
    for host in ("no..name", "x" * 64):
        assert await reason(Request("GET", f"http://{host}/")) == f"dial tcp: lookup {host}: no such host"
    assert "no such file" in await reason(Request("GET", "http://engine/"), socket_path=str(tmp_path / "none"))
    async with serving(Server(b"")) as server:
        assert await reason(Request("GET", server.url)) == "EOF"
    assert "header field value" in await reason(Request("GET", "http://a/", [("X-Token", "a\r\nX-More: b")]))
    for url in ("ftp://a/", "http://", "http://a:b/", "http://[::1/"):
        await reason(Request("GET", url))


async def test_redirects_are_followed_without_leaking_credentials() -> None:
    headers = [("Authorization", "secret"), ("X-A", "1"), ("Content-Type", "text/plain")]
    async with serving(Server(OK)) as far:
        other = f"http://localhost:{far.port}/there"
        moved = b"HTTP/1.1 307 T\r\nLocation: /next\r\nContent-Length: 0\r\n\r\n"
        away = f"HTTP/1.1 302 F\r\nLocation: {other}\r\nContent-Length: 0\r\n\r\n".encode()
        async with serving(Server(moved, away)) as near:
            request = Request("POST", near.url, headers, b"body")
            async with asyncio.timeout(60), client.send(request, redirects=10) as response:
                assert response.status == 200
    assert near.asked[1].startswith("POST /next ") and near.asked[1].endswith("body") and "secret" in near.asked[1]
    assert far.asked[0].startswith("GET /there ") and far.asked[0].endswith("\r\n\r\n")
    assert "X-A: 1" in far.asked[0] and "secret" not in far.asked[0] and "Content-Type" not in far.asked[0]


async def test_the_number_of_redirects_is_limited() -> None:
    moved = b"HTTP/1.1 302 F\r\nLocation: /\r\nContent-Length: 0\r\n\r\n"
    async with serving(Server(*[moved] * 4)) as server, asyncio.timeout(60):
        with pytest.raises(ExchangeError, match="stopped after 3 redirects"):
            async with client.send(Request("GET", server.url), redirects=3):
                pass


@asynccontextmanager
async def keeping(lives: int) -> AsyncIterator[tuple[str, list[int]]]:
    """A server that answers `lives` requests per connection; yields its URL and each request's connection number."""
    asked: list[int] = []
    connections = iter(range(100))

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        number = next(connections)
        for _ in range(lives):
            try:
                await reader.readuntil(b"\r\n\r\n")
            except asyncio.IncompleteReadError:
                break
            asked.append(number)
            writer.write(OK)
        writer.close()

    async with await asyncio.start_server(talk, "127.0.0.1", 0) as listener:
        yield f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}", asked


async def test_a_pool_reuses_connections_and_replaces_closed_ones() -> None:
    pool = client.ConnectionPool()
    async with keeping(2) as (url, asked), asyncio.timeout(60):
        for _ in range(5):
            async with client.send(Request("GET", url), pool=pool) as response:
                assert await response.read(9) == b"ok"
        async with client.send(Request("GET", url), pool=pool):
            pass  # A partly read connection is not reused.
        pool.close()
    assert asked == [0, 0, 1, 1, 2, 2]


async def test_a_pool_closes_connections_that_stay_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "IDLE_TIMEOUT", 0.01)
    pool, closed = client.ConnectionPool(), asyncio.Event()

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(OK)
        await reader.read()
        writer.close()
        closed.set()

    async with await asyncio.start_server(talk, "127.0.0.1", 0) as listener, asyncio.timeout(60):
        request = Request("GET", f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}")
        async with client.send(request, pool=pool) as response:
            await response.read(9)
        await closed.wait()
    assert pool.acquire(make_route(request)) is None


@both
async def test_connections_have_tcp_keepalive(ask: Ask, files: Files, monkeypatch: pytest.MonkeyPatch) -> None:
    options = []

    def record(connection: socket.socket) -> None:
        enable_keepalive(connection)
        options.append(connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))
        options.append(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE))

    monkeypatch.setattr("http_client.connection.enable_keepalive", record)
    monkeypatch.setattr("http_client.blocking.enable_keepalive", record)
    async with serving(Server(OK), server_context(files)) as server:
        await ask(Request("GET", f"https://127.0.0.1:{server.port}"), Tls(trusting_context(str(files.certificate))))
    assert options == [1, 30]


@both
async def test_a_final_dot_is_dropped_for_sni_and_verification(
    ask: Ask, files: Files, monkeypatch: pytest.MonkeyPatch
) -> None:
    names: list[str | None] = []
    context, tls = server_context(files), Tls(trusting_context(str(files.certificate)))
    context.sni_callback = lambda _connection, name, _context: names.append(name)
    async with serving(Server(OK, OK), context) as server, tunnels() as (port, _):
        request = Request("GET", f"https://127.0.0.1:{server.port}")
        assert await ask(request, tls._replace(server_name="db.test.")) == (200, b"ok")
        monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{port}")
        monkeypatch.delenv("NO_PROXY", raising=False)
        assert await ask(Request("GET", f"https://db.test.:{server.port}/"), tls) == (200, b"ok")
    assert names == ["db.test", "db.test"]


async def test_a_check_drops_the_final_dot_of_its_server_name(files: Files) -> None:
    async with await asyncio.start_server(
        lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=server_context(files)
    ) as listener:
        address = f"127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        (await dial(address, Tls(trusting_context(str(files.certificate)), "db.test."))).close()


@both
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_an_early_refusal_is_read_although_the_server_stops_reading(ask: Ask, scheme: str, files: Files) -> None:
    finished = threading.Event()

    def refuse(listener: socket.socket) -> None:
        connection = listener.accept()[0]
        if scheme == "https":
            connection = server_context(files).wrap_socket(connection, server_side=True)
        with connection:
            connection.recv(4096)
            connection.sendall(REFUSAL)
            finished.wait(120)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = asyncio.create_task(asyncio.to_thread(refuse, listener))
        request = Request("PUT", f"{scheme}://127.0.0.1:{listener.getsockname()[1]}/", (), bytes(20 << 20))
        try:
            assert await ask(request, Tls(trusting_context(str(files.certificate)))) == (403, b"AccessDenied")
        finally:
            finished.set()
            await server


@pytest.mark.parametrize("response", [REFUSAL, b""])
def test_a_tls_connection_that_closes_during_a_write_yields_its_response(
    response: bytes, files: Files, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(listener: socket.socket) -> None:
        with server_context(files).wrap_socket(listener.accept()[0], server_side=True) as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.recv(4096)
            connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = threading.Thread(target=refuse, args=(listener,))
        server.start()
        monkeypatch.setattr(blocking, "_wait_until_writable", lambda *_: server.join())
        request = Request("PUT", f"https://127.0.0.1:{listener.getsockname()[1]}/", (), bytes(1 << 20))
        with (
            contextlib.nullcontext() if response else pytest.raises(ExchangeError),
            blocking.send(request, 60, Tls(trusting_context(str(files.certificate)))) as received,
        ):
            assert received.read() == b"AccessDenied"


async def test_a_large_body_arrives_whole_over_tls(files: Files) -> None:
    async with serving(Server(OK), server_context(files)) as server:
        request = Request("PUT", f"https://127.0.0.1:{server.port}/", (), b"0123456789" * 500_000)
        assert await in_thread(request, Tls(trusting_context(str(files.certificate)))) == (200, b"ok")
    assert server.asked[0].partition("\r\n\r\n")[2].encode() == request.body


async def test_lines_are_streamed_as_they_are_sent() -> None:
    async with (
        serving(Server(b"HTTP/1.1 200 OK\r\n\r\na\n\nbc\nd")) as server,
        asyncio.timeout(60),
        client.send(Request("GET", server.url)) as response,
    ):
        assert [line async for line in response.iter_lines(9)] == [b"a", b"", b"bc", b"d"]


def test_a_cancelled_dial_leaves_no_cycle() -> None:
    async def cancel_at_each_step(port: int) -> None:
        for steps in range(8):
            task = asyncio.create_task(dial(f"127.0.0.1:{port}"))
            for _ in range(steps):
                await asyncio.sleep(0)
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                (await task).abort()
        await asyncio.sleep(0)

    def count_connections() -> int:
        return sum(type(one) is Connection for one in gc.get_objects())

    gc.collect()
    gc.disable()
    before = count_connections()
    try:
        with socket.create_server(("127.0.0.1", 0)) as server:
            uvloop.run(cancel_at_each_step(server.getsockname()[1]))
        assert count_connections() == before
    finally:
        gc.enable()


def test_no_other_http_client_is_used() -> None:
    """Another client would reject responses that this one accepts, or ignore proxy settings."""
    packages = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["root_packages"]
    found = set()
    for path in sample_files(list_sources(*packages)):
        text = path.read_text()
        if not re.search(r"(?<![\w.])http\b|urllib|ClientSession", text):
            continue  # Parsing all files takes seconds.
        for node in ast.walk(ast.parse(text)):
            names = [one.name for one in node.names] if isinstance(node, ast.Import) else []
            if isinstance(node, ast.ImportFrom):
                names = [f"{node.module}.{one.name}" for one in node.names]
            if isinstance(node, ast.Attribute) and node.attr == "ClientSession":
                names.append("aiohttp.ClientSession")
            if any(name.startswith(("http.client", "urllib.request", "aiohttp.ClientSession")) for name in names):
                found.add(str(path.relative_to(ROOT)))
    assert found == set()


async def test_a_timeout_closes_the_idle_connections_of_a_pool() -> None:
    pool = client.ConnectionPool()
    async with keeping(9) as (url, asked), asyncio.timeout(60):
        request = Request("GET", url)
        with pytest.raises(TimeoutError):
            async with client.send(request, pool=pool):
                async with client.send(request, pool=pool) as response:
                    await response.read(9)
                raise TimeoutError
        async with client.send(request, pool=pool):
            pool.close()
    assert asked[-1] != 1
