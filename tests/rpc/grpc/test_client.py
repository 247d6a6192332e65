"""Our client's keepalive, against our server."""

import asyncio

import pytest

from rpc.grpc import client
from rpc.grpc.server import GrpcServer, coroutine
from rpc.grpc.status import CallError
from tests.support.waiting import until_async


async def answer_and_hang(request, call):
    call.send(request)
    call.pause_reading()
    await asyncio.Event().wait()


async def test_keepalive_tells_an_idle_server_from_one_that_hangs(monkeypatch):
    monkeypatch.setattr(client, "PING_INTERVAL", 0.01)
    pings, ping = [], client.ClientConnection.ping
    monkeypatch.setattr(client.ClientConnection, "ping", lambda self: pings.append(ping(self)))
    server = GrpcServer({"/a/b": coroutine(answer_and_hang)})
    listener = await asyncio.get_running_loop().create_server(server.make_protocol, "127.0.0.1", 0)
    call = await client.start_call(f"127.0.0.1:{listener.sockets[0].getsockname()[1]}", None, "server", "/a/b")
    try:
        monkeypatch.setattr(client, "PING_TIMEOUT", 60)
        call.keep_alive()
        response = asyncio.ensure_future(call.receive())
        await until_async(lambda: len(pings) > 2)
        call.send(b"hello")
        call.finish()
        assert await response == b"hello"
        monkeypatch.setattr(client, "PING_TIMEOUT", 0.1)
        with pytest.raises(CallError, match="has not answered"):
            await call.receive()
    finally:
        call.close()
        listener.close()
        server.close()
