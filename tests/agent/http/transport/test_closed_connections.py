"""Connections that a client has closed: they end with their last response, and do not keep the client out."""

import asyncio

import pytest

from agent.http.routing import ApiResponse
from agent.http.transport.client_limits import ClientTimeouts, ConnectionLimiter
from agent.http.transport.fast_path import Connections, Outgoing
from agent.http.transport.handover import create_fallback
from tests.support.waiting import until_async

LIMIT = 3
PLAIN = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
NOT_PLAIN = PLAIN.replace(b"Host: x", b"Host: x\r\nConnection: keep-alive, x")
REQUESTS = {
    "plain": PLAIN,
    "head": PLAIN.replace(b"GET", b"HEAD"),
    "options": PLAIN.replace(b"GET", b"OPTIONS"),
    "chunked": b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nv\r\n0\r\n\r\n",
    "stream": NOT_PLAIN.replace(b"/", b"/stream", 1),
    "pipelined": NOT_PLAIN * 3,
    "long pipeline": NOT_PLAIN * 100,
    "behind an upgrade": PLAIN.replace(b"Host: x", b"Host: x\r\nConnection: upgrade\r\nUpgrade: websocket") + PLAIN,
}


class Client(asyncio.Transport):
    """A transport without a socket, so that a test chooses the iteration of the loop in which the EOF arrives."""

    def __init__(self, connections, request, address="127.0.0.1"):
        super().__init__({"peername": (address, 1)})
        self.received, self.is_closed = b"", False
        self.connection = connections()
        self.connection.connection_made(self)
        self.connection.data_received(request)

    def send_eof(self):
        if not self.connection.eof_received():
            self.close()

    def write(self, data):
        if not self.is_closed:
            self.received += data

    def is_closing(self):
        return self.is_closed

    def close(self):
        if not self.is_closed:
            self.is_closed = True
            asyncio.get_running_loop().call_soon(self.connection.connection_lost, None)

    abort = close
    write_eof = pause_reading = resume_reading = lambda self: None


async def respond(request):
    await request.read_body(10)
    if request.target == "/wait":
        await asyncio.Event().wait()
    response = ApiResponse()
    if request.target == "/stream":
        response.stream = lambda write: write(b"event")
    return Outgoing(response, {}, False)


@pytest.fixture
async def connections():
    """A server whose time-outs end no connection during a test."""
    times = ClientTimeouts(idle=3600, half_closed=3600)
    server = Connections(respond, lambda body, _: body, create_fallback, 1 << 16, ConnectionLimiter(LIMIT), times=times)
    yield server
    await close_all(server)


async def close_all(connections):
    for connection in (*connections.open, *connections.handed.values()):
        connection.close()
    await until_async(lambda: not connections.open and not connections.handed)


async def is_admitted(connections, address="127.0.0.1"):
    client = Client(connections, PLAIN, address)
    await until_async(lambda: client.received)
    client.close()
    await asyncio.sleep(0)
    return {b"200": True, b"429": False}[client.received.split()[1]]


@pytest.mark.parametrize("name", REQUESTS)
async def test_a_connection_ends_with_its_last_response_whenever_the_eof_arrives(connections, name):
    for iterations in range(30):
        client = Client(connections, REQUESTS[name])
        for _ in range(iterations):
            await asyncio.sleep(0)
        client.send_eof()
        await until_async(lambda: not connections.clients.count("127.0.0.1"), 10)
        assert client.received.count(b"HTTP/1.1 200 ") == REQUESTS[name].count(b" HTTP/1.1"), iterations


@pytest.mark.parametrize("name", [name for name in REQUESTS if name != "plain"])
async def test_requests_are_answered_if_the_eof_arrives_while_aiohttp_is_loaded(connections, name):
    clients = [Client(connections, REQUESTS[name]) for _ in range(LIMIT)]
    for client in clients:
        client.send_eof()
    assert connections.fallback is None
    await until_async(lambda: not connections.clients.count("127.0.0.1"), 10)
    assert {client.received.count(b"HTTP/1.1 200 ") for client in clients} == {REQUESTS[name].count(b" HTTP/1.1")}
    assert not connections.fallback.connections


async def test_loading_aiohttp_is_tried_again_after_a_failure(connections, caplog):
    async def fail(_):
        raise OSError("Too many open files")

    connections.create_fallback = fail
    first = Client(connections, NOT_PLAIN)
    await until_async(lambda: first.is_closed)
    assert "cannot load aiohttp for a request: error=Too many open files" in caplog.text
    connections.create_fallback = create_fallback
    second = Client(connections, NOT_PLAIN)
    await until_async(lambda: second.received.startswith(b"HTTP/1.1 200 "))


async def test_a_server_stops_while_aiohttp_is_loaded(connections):
    connections.create_fallback = lambda _: asyncio.Event().wait()
    client = Client(connections, NOT_PLAIN)
    await connections.close(0.01)
    assert client.is_closed and not connections.handed


def start_blocking_reads(connections, request=PLAIN, address="127.0.0.1"):
    return [Client(connections, request.replace(b"/", b"/wait", 1), address) for _ in range(LIMIT)]


@pytest.mark.parametrize("read", [PLAIN, NOT_PLAIN], ids=["fast path", "fallback"])
async def test_a_restarted_client_can_replace_all_its_blocking_reads_at_once(connections, read):
    for old in start_blocking_reads(connections, read):
        old.send_eof()
    replacements = start_blocking_reads(connections, read)
    assert not await is_admitted(connections)
    assert [(client.received, client.is_closed) for client in replacements] == [(b"", False)] * LIMIT


async def test_half_closed_connections_are_limited_too(connections):
    for _ in range(2):
        assert await is_admitted(connections)
        for client in start_blocking_reads(connections):
            client.send_eof()
    assert not await is_admitted(connections)


async def test_a_half_closed_connection_makes_room_only_for_its_client_and_while_it_lasts(connections):
    for client in start_blocking_reads(connections):
        client.send_eof()
        client.send_eof()  # TLS reports it again if bytes follow its close_notify.
    start_blocking_reads(connections, address="127.0.0.2")
    assert not await is_admitted(connections, "127.0.0.2")
    await close_all(connections)
    start_blocking_reads(connections)
    assert not await is_admitted(connections)
