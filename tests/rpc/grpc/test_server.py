"""gRPC's own client against our server: calls of every shape, and what breaks the rules."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any, ClassVar

import grpc
import pytest

from rpc.grpc.server import Call, GrpcServer, coroutine
from rpc.grpc.status import CallError, Code


class Echo:
    """Echoes each message until it receives "stop"."""

    ended_calls = 0

    def __init__(self, call: Call) -> None:
        self.call = call

    def on_message(self, message: bytes) -> None:
        if message == b"stop":
            raise CallError(Code.ABORTED, "stopped – as asked")
        self.call.send(message)

    def on_half_close(self) -> None:
        self.call.finish()

    def on_close(self) -> None:
        Echo.ended_calls += 1


class Slow(Echo):
    """Reads one message at a time, each when the test allows it."""

    calls: ClassVar[list[Call]] = []
    taken = 0

    def on_message(self, message: bytes) -> None:
        Slow.taken += 1
        Slow.calls.append(self.call)
        self.call.pause_reading()


class Asking(Echo):
    """Sends "read" once the caller has read its response."""

    def on_message(self, message: bytes) -> None:
        self.call.send(message)
        self.call.call_when_read(lambda: self.call.send(b"read"))


async def many(request: bytes, call: Call) -> None:
    """As many answers of 100 KB as the request says."""
    for number in range(int(request)):
        call.send(bytes([number % 256]) * 100_000)
        await call.drain()


async def with_tail(request: bytes, call: Call) -> None:
    call.send(request, b"b" * 3_000_000)
    call.send(b"next")


async def fail(request: bytes, call: Call) -> None:
    raise CallError(Code.NOT_FOUND, f"no {request.decode()} here")


async def break_down(request: bytes, call: Call) -> None:
    raise RuntimeError("a secret")


@pytest.fixture
async def channel() -> AsyncIterator[grpc.aio.Channel]:
    methods = {
        "/t.T/Echo": Echo,
        "/t.T/Slow": Slow,
        "/t.T/Asking": Asking,
        "/t.T/Many": coroutine(many),
        "/t.T/Tail": coroutine(with_tail),
        "/t.T/Fail": coroutine(fail),
        "/t.T/Bug": coroutine(break_down),
    }
    service = GrpcServer(methods)
    server = await asyncio.get_running_loop().create_server(service.make_protocol, "127.0.0.1", 0)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.sockets[0].getsockname()[1]}") as made:
        yield made
    service.close()
    server.close()


async def test_a_stream_goes_both_ways(channel: grpc.aio.Channel) -> None:
    call = channel.stream_stream("/t.T/Echo")()
    for message in (b"a", b"", b"b" * 1_000_000):
        await call.write(message)
        assert await call.read() == message
    await call.done_writing()
    assert await call.read() is grpc.aio.EOF
    assert await call.code() is grpc.StatusCode.OK


async def test_a_tail_arrives_whole_and_before_what_follows(channel: grpc.aio.Channel) -> None:
    assert [item async for item in channel.unary_stream("/t.T/Tail")(b"a")] == [b"a" + b"b" * 3_000_000, b"next"]


async def test_the_server_learns_when_a_caller_has_read_everything(channel: grpc.aio.Channel) -> None:
    call = channel.stream_stream("/t.T/Asking")()
    for message in (b"a", b"b"):
        await call.write(message)
        assert [await call.read(), await call.read()] == [message, b"read"]
    call.cancel()


async def test_pausing_reads_applies_backpressure(channel: grpc.aio.Channel) -> None:
    call = channel.stream_stream("/t.T/Slow")()
    writing = asyncio.ensure_future(_write(call, 50, b"a" * 100_000))
    async with asyncio.timeout(60):
        for number in range(1, 51):
            while not Slow.calls:
                await asyncio.sleep(0.001)
            assert Slow.taken == number
            Slow.calls.pop().resume_reading()
    await writing
    await call.done_writing()
    assert await call.code() is grpc.StatusCode.OK


async def _write(call: Any, times: int, message: bytes) -> None:
    for _ in range(times):
        await call.write(message)


async def test_an_error_ends_a_call_with_its_code_and_text(channel: grpc.aio.Channel) -> None:
    call = channel.stream_stream("/t.T/Echo")()
    await call.write(b"stop")
    assert await call.code() is grpc.StatusCode.ABORTED
    assert await call.details() == "stopped – as asked"
    with pytest.raises(grpc.aio.AioRpcError, match="no web here"):
        await channel.unary_unary("/t.T/Fail")(b"web")


async def test_the_text_of_an_internal_error_is_hidden(channel: grpc.aio.Channel) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await channel.unary_unary("/t.T/Bug")(b"")
    assert caught.value.code() is grpc.StatusCode.INTERNAL
    assert "secret" not in str(caught.value)


async def test_responses_wait_for_the_callers_window(channel: grpc.aio.Channel) -> None:
    answers = [one async for one in channel.unary_stream("/t.T/Many")(b"40")]
    assert [len(one) for one in answers] == [100_000] * 40
    assert [one[0] for one in answers] == list(range(40))


async def test_unknown_methods_are_refused(channel: grpc.aio.Channel) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await channel.unary_unary("/t.T/Nothing")(b"")
    assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED


async def test_a_cancelled_call_ends_on_this_side_too(channel: grpc.aio.Channel) -> None:
    before = Echo.ended_calls
    call: Any = channel.stream_stream("/t.T/Echo")()
    await call.write(b"a")
    await call.read()
    call.cancel()
    async with asyncio.timeout(60):
        while Echo.ended_calls == before:
            await asyncio.sleep(0.01)


async def test_connections_that_never_open_are_not_kept_and_can_be_closed() -> None:
    """For example those whose TLS handshake fails, or is in progress when the server stops."""
    server = GrpcServer({})
    waiting = [server.make_protocol() for _ in range(3)]
    assert not server._connections
    listener = await asyncio.get_running_loop().create_server(server.make_protocol, "127.0.0.1", 0)
    async with listener, asyncio.timeout(60):
        reader, writer = await asyncio.open_connection(*listener.sockets[0].getsockname())
        await reader.read(1)
        assert len(server._connections) == 1
        server.close()
        await reader.read()
        writer.close()
        while server._connections:
            await asyncio.sleep(0.01)
    assert len(waiting) == 3
