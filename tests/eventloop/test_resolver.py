"""An unresponsive name server delays only the lookups sent to it."""

import asyncio
import socket
import threading
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from agent.checks.probe import ProbeContext
from agent.checks.tcp import probe_tcp
from agent.checks.udp import probe_udp
from agent.config.settings import Config
from agent.dns import recursors
from eventloop.resolver import resolve_host
from gossip.addresses import resolve
from model.structs.catalog import CheckType
from rpc.dial import RAFT, Dialer
from rpc.grpc.client import start_call


class SilentNameServer:
    """Names in `.test` fail, but only once `answers` is set."""

    def __init__(self) -> None:
        self.answers = threading.Event()
        self.lookups: list[tuple[str, bool]] = []
        """The names, and whether the process would wait for their thread at its exit."""

    def getaddrinfo(self, host: str, port: int, *_: object, **__: object) -> list[tuple[Any, ...]]:
        if not host.endswith(".test"):
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port))]
        self.lookups.append((host, not threading.current_thread().daemon))
        self.answers.wait(120)
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")


@pytest.fixture
def name_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[SilentNameServer]:
    server = SilentNameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.getaddrinfo)
    yield server
    server.answers.set()


USERS: dict[str, Callable[[str], Awaitable[object]]] = {
    "check": lambda name: probe_tcp(CheckType(tcp=f"{name}:1"), ProbeContext()),
    "join": lambda name: resolve(name, 1),
    "rpc": lambda name: Dialer().dial(f"{name}:1", RAFT, 60),
    "grpc": lambda name: start_call(f"{name}:1", None, "", "/a/b"),
    "recursor over UDP": lambda name: recursors.forward_query(bytes(12), Config("n", recursors=[name]), True),
    "recursor over TCP": lambda name: recursors.forward_query(bytes(12), Config("n", recursors=[name]), False),
}


@pytest.mark.parametrize("user", USERS)
async def test_silent_names_do_not_delay_others(name_server: SilentNameServer, user: str) -> None:
    names = [f"host{number}.test" for number in range(40)]
    tasks = [asyncio.ensure_future(USERS[user](name)) for name in names * 2]
    async with asyncio.timeout(60):
        while len(name_server.lookups) < len(names):
            await asyncio.sleep(0.001)
        assert (await resolve_host("localhost", 80))[0][4] == ("127.0.0.1", 80)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    assert sorted(name_server.lookups) == [(name, False) for name in sorted(names)]


async def test_a_lookup_outlives_its_caller_and_its_failure_is_not_cached(name_server: SilentNameServer) -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(resolve_host("host.test", 1), 0.01)
    second = asyncio.ensure_future(resolve_host("host.test", 2))
    await asyncio.sleep(0)
    name_server.answers.set()
    for lookups, attempt in enumerate((second, resolve_host("host.test", 3)), 1):
        with pytest.raises(socket.gaierror) as caught:
            await attempt
        assert (caught.value.errno, len(name_server.lookups)) == (socket.EAI_AGAIN, lookups)


async def test_the_timeout_of_a_udp_check_includes_the_lookup(name_server: SilentNameServer) -> None:
    async with asyncio.timeout(60):
        status, output = await probe_udp(CheckType(udp="host.test:1", timeout=10**7), ProbeContext())
    assert (status, output) == ("critical", "dial udp host.test:1: i/o timeout")
