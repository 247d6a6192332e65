"""Relaying between sockets with small buffers: nothing is lost, and nothing piles up."""

import asyncio
import contextlib
import random
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest
import uvloop

from connect_proxy import identity
from connect_proxy.channels import SocketChannel
from connect_proxy.relay import READ_SIZE, Side
from connect_proxy.session import MuxStream, Session
from rpc.tls import MAX_RECORD, Tls
from tests.connect_proxy.mesh import Authority

Ends = tuple[socket.socket, socket.socket]


on_both_loops = pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
in_both_ways = pytest.mark.parametrize("shared", [False, True], ids=["alone", "shared"])
Run = Callable[[Coroutine[Any, Any, None]], None]


def _pair() -> Ends:
    """Two ends of a TCP connection with small buffers."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        one = socket.socket()
        for each in (one, listening):
            each.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192)
            each.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
        one.connect(listening.getsockname())
        other, _ = listening.accept()
    one.setblocking(False)
    return one, other


@contextlib.asynccontextmanager
async def relayed(version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3, shared: bool = False) -> AsyncIterator[Ends]:
    """A caller and a service with two proxies between them, which speak TLS; `shared` is for more than one call."""
    authority = Authority()
    near, far = (
        make(authority.leaf("web"), [authority.pem]) for make in (identity.client_context, identity.server_context)
    )
    near.maximum_version = version
    (caller, first), (second, third), (service, fourth) = _pair(), _pair(), _pair()
    sides = [
        Side(SocketChannel(first)),
        Side(SocketChannel(second), Tls(near, False)),
        Side(SocketChannel(third), Tls(far, True)),
        Side(SocketChannel(fourth)),
    ]
    for side in sides:
        await side.opened
    if shared:
        taken: asyncio.Future[MuxStream] = asyncio.get_running_loop().create_future()
        Session(*sides[2].detach(), on_stream=taken.set_result)
        sides[1:3] = Side(Session(*sides[1].detach()).open_stream()), Side(await taken)
    sides[0].join(sides[1])
    sides[2].join(sides[3])
    yield caller, service
    for side in sides:
        side.abort()
    caller.close()
    service.close()


async def _send(end: socket.socket, data: bytes, seed: int) -> None:
    """Send in pieces of random size, with pauses, and then half-close."""
    order, loop, at = random.Random(seed), asyncio.get_running_loop(), 0
    while at < len(data):
        size = order.choice((1, 100, 5000, 70_000))
        await loop.sock_sendall(end, data[at : at + size])
        at += size
        if not order.randrange(8):
            await asyncio.sleep(0)
    end.shutdown(socket.SHUT_WR)


async def _hear(end: socket.socket) -> bytes:
    heard, loop = bytearray(), asyncio.get_running_loop()
    while piece := await loop.sock_recv(end, 30_000):
        heard += piece
    return bytes(heard)


@on_both_loops
@in_both_ways
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_both_directions_arrive_intact_and_close_independently(run: Run, version: ssl.TLSVersion, shared: bool) -> None:
    async def exchange() -> None:
        there, back = random.Random(1).randbytes(1_500_000), random.Random(2).randbytes(700_000)
        async with asyncio.timeout(60), relayed(version, shared) as (caller, service):
            _, _, heard, answered = await asyncio.gather(
                _send(caller, there, 3), _send(service, back, 4), _hear(service), _hear(caller)
            )
        assert heard == there and answered == back

    run(exchange())


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("size", [1, MAX_RECORD, 100_000])
def test_records_are_decrypted_into_a_buffer_until_the_other_side_closes(version: ssl.TLSVersion, size: int) -> None:
    authority = Authority()
    leaf, roots = authority.leaf("web"), [authority.pem]
    context = identity.client_context(leaf, roots)
    context.maximum_version = version
    near, far = Tls(context, False), Tls(identity.server_context(leaf, roots), True)
    while not (near.is_open and far.is_open):
        near.receive(far.take_output())
        far.receive(near.take_output())
    near.send(data := random.Random(1).randbytes(MAX_RECORD + 1000))
    near.send_close_notify()
    wire, buffer = near.take_output() + b"ignored", memoryview(bytearray(size + MAX_RECORD))
    pieces = [bytes(far.receive_into(wire[at : at + size], buffer)) for at in range(0, len(wire), size)]
    assert b"".join(pieces) == data and far.has_ended


@on_both_loops
@in_both_ways
def test_a_sender_is_blocked_when_the_receiver_does_not_read(run: Run, shared: bool) -> None:
    async def push() -> None:
        taken = refused = 0
        async with asyncio.timeout(60), relayed(shared=shared) as (caller, service):
            while refused < 50:
                try:
                    taken += caller.send(bytes(READ_SIZE))
                    refused = 0
                except BlockingIOError:
                    refused += 1
                await asyncio.sleep(0.002)
            assert taken < 20 * READ_SIZE  # What six sockets and two proxies hold.
            caller.shutdown(socket.SHUT_WR)
            assert len(await _hear(service)) == taken

    run(push())


@on_both_loops
@in_both_ways
def test_a_reset_connection_ends_the_other_side(run: Run, shared: bool) -> None:
    async def reset() -> None:
        async with asyncio.timeout(60), relayed(shared=shared) as (caller, service):
            caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            caller.close()
            with contextlib.suppress(ConnectionResetError):
                assert await _hear(service) == b""

    run(reset())


@on_both_loops
def test_data_sent_before_a_reset_arrives_before_the_close(run: Run) -> None:
    async def reset() -> None:
        (caller, first), (service, second) = _pair(), _pair()
        near, far = Side(SocketChannel(first)), Side(SocketChannel(second))
        near.join(far)
        caller.send(b"last words")
        caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        caller.close()
        async with asyncio.timeout(60):
            assert await _hear(service) == b"last words"
        service.close()

    run(reset())


@on_both_loops
@in_both_ways
def test_a_service_may_answer_and_hang_up_while_the_caller_still_sends(run: Run, shared: bool) -> None:
    """Like a web server that rejects a large upload."""

    async def upload(caller: socket.socket) -> None:
        with contextlib.suppress(ConnectionError):
            while True:
                await asyncio.get_running_loop().sock_sendall(caller, bytes(READ_SIZE))

    async def refuse() -> None:
        async with asyncio.timeout(60), relayed(shared=shared) as (caller, service):
            sending = asyncio.ensure_future(upload(caller))
            await asyncio.get_running_loop().sock_recv(service, 100)
            service.send(b"too large")
            service.close()
            assert await asyncio.get_running_loop().sock_recv(caller, 100) == b"too large"
            await sending

    run(refuse())


@on_both_loops
def test_both_sides_may_finish_sending_before_they_are_joined(run: Run) -> None:
    async def talk() -> None:
        (caller, first), (service, second) = _pair(), _pair()
        near, far = Side(SocketChannel(first)), Side(SocketChannel(second))
        for end, words in ((caller, b"question"), (service, b"greeting")):
            end.send(words)
            end.shutdown(socket.SHUT_WR)
        await asyncio.sleep(0.05)
        near.join(far)
        async with asyncio.timeout(60):
            assert await _hear(service) == b"question" and await _hear(caller) == b"greeting"
        caller.close()
        service.close()

    run(talk())


@on_both_loops
@pytest.mark.parametrize("leaving", ["farewell", "end", "reset"])
def test_a_caller_may_disconnect_before_its_service_is_reached(run: Run, leaving: str) -> None:
    async def call() -> None:
        authority = Authority()
        leaf, roots = authority.leaf("web"), [authority.pem]
        (caller, first), (service, second) = _pair(), _pair()
        near = Side(SocketChannel(first), Tls(identity.server_context(leaf, roots), True))
        there = Side(SocketChannel(caller), Tls(identity.client_context(leaf, roots), False))
        async with asyncio.timeout(60):
            await there.opened
            await near.opened
            there.write(b"a line for the log")
            if leaving == "reset":
                caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            there.close() if leaving == "farewell" else there.abort()
            await asyncio.sleep(0.05)
            far = Side(SocketChannel(second))
            near.join(far)
            assert await _hear(service) == b"a line for the log"
        service.close()

    run(call())
