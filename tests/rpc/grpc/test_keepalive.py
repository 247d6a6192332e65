"""When the server pings and drops silent clients."""

import asyncio
import contextlib

import pytest

from rpc.grpc import client, server
from rpc.grpc.keepalive import BYTES_PER_SECOND, MAX_BUSY_TIME, Keepalive, SilenceAction, SilenceMonitor
from tests.support.waiting import until_async


def list_actions(monitor: SilenceMonitor, bytes_per_sweep: int = 0) -> dict[SilenceAction, int]:
    """Return the number of the sweep with each action, for a client that stays silent."""
    actions: dict[SilenceAction, int] = {}
    for number in range(10_000):
        monitor.bytes_sent += bytes_per_sweep
        if (action := monitor.sweep(Keepalive())) is not None:
            assert action not in actions
            actions[action] = number
        if action is SilenceAction.DROP:
            break
    return actions


def test_a_silent_client_is_pinged_once_and_then_dropped():
    assert list_actions(SilenceMonitor()) == {SilenceAction.PING: 30, SilenceAction.DROP: 50}


def test_any_data_starts_the_count_again():
    monitor = SilenceMonitor()
    assert SilenceAction.PING in [monitor.sweep(Keepalive()) for _ in range(49)]
    monitor.is_alive = True
    assert list_actions(monitor) == {SilenceAction.PING: 30, SilenceAction.DROP: 50}


def test_a_client_gets_time_to_apply_a_large_configuration():
    monitor = SilenceMonitor()
    monitor.bytes_sent = 200 * BYTES_PER_SECOND
    assert list_actions(monitor)[SilenceAction.DROP] == 199


def test_constant_updates_do_not_keep_a_dead_client():
    assert list_actions(SilenceMonitor(), 1 << 20)[SilenceAction.DROP] == 50 + MAX_BUSY_TIME


@pytest.mark.parametrize("kind", ["answers", "is not read"])
async def test_only_the_client_that_hangs_is_dropped(monkeypatch, kind):
    async def wait(request, call):
        if request == b"is not read":
            call.pause_reading()
        waiting.add(request)
        try:
            await asyncio.Event().wait()
        finally:
            waiting.remove(request)

    async def start(name):
        call = await client.start_call(f"127.0.0.1:{listener.sockets[0].getsockname()[1]}", None, "server", "/a/b")
        stack.callback(call.close)
        call.send(name.encode())
        await until_async(lambda: name.encode() in waiting)
        return call

    monkeypatch.setattr(server, "SWEEP_INTERVAL", 0.005)
    waiting = set()
    grpc = server.GrpcServer({"/a/b": server.coroutine(wait)}, keepalive=Keepalive())
    listener = await asyncio.get_running_loop().create_server(grpc.make_protocol, "127.0.0.1", 0)
    with contextlib.closing(listener), contextlib.closing(grpc), contextlib.ExitStack() as stack:
        stack.callback(asyncio.ensure_future((await start(kind)).receive()).cancel)
        for _ in range(2):
            await start("hangs")
            await until_async(lambda: b"hangs" not in waiting)
        assert waiting == {kind.encode()}
