"""Thousands of blocking queries: the cost of holding and waking them, and the effect on other clients.

This process holds the watchers' connections. A probe in another process keeps reading a key; its slowest response shows
how long the server's event loop (or the machine) stalled. The counterparts are a bare HTTP server that holds as many
requests and answers them all at once, and Consul, if installed.
"""

import asyncio
import contextlib
import itertools
import json
import random
import resource
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple, cast

from benchmarks.http import BELOW, LIMITS, PUT, cost, counterpart, put, single_servers
from benchmarks.support.clusters import Cluster, ConsulCluster, LictorCluster, request, running, value_of
from benchmarks.support.measure import Figure, precise_cpu_seconds, resident_bytes
from eventloop.open_files import RESERVED

KEY = "/v1/kv/watched"
PER_ADDRESS = 10_000
"""Connections per source address: the system has only about 28,000 ports for each."""
WAIT_SECONDS = 120.0


class _Watcher(asyncio.Protocol):
    """One connection that waits for a change."""

    __slots__ = ("_all", "_transport")

    def __init__(self, watchers: "Watchers") -> None:
        self._all = watchers

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def ask(self, question: bytes) -> None:
        self._transport.write(question)

    def data_received(self, data: bytes) -> None:
        if not data.startswith(b"HTTP/1.1 200"):
            self._all.failed = data[:300]
        self._all.answered += 1
        if self._all.answered == self._all.expected:
            self._all.done.set()

    def connection_lost(self, exc: Exception | None) -> None:
        if not self._all.closing:
            self._all.failed = f"a connection was lost: {exc}".encode()
            self._all.done.set()

    def close(self) -> None:
        self._transport.abort()


class Watchers:
    """Connections to one server, each with one blocking request."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.network = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
        self.connections: list[_Watcher] = []
        self.answered = self.expected = 0
        self.done = asyncio.Event()
        self.failed = b""
        self.closing = False

    async def connect(self, count: int, question: bytes = b"") -> None:
        """Open `count` more connections; each sends `question` immediately, if given."""
        loop = asyncio.get_running_loop()
        for number in range(count):
            source = f"{self.network}.{2 + len(self.connections) // PER_ADDRESS}"
            _, one = await loop.create_connection(
                lambda: _Watcher(self), "127.0.0.1", self.port, local_addr=(source, 0)
            )
            self.connections.append(one)
            self.expected += 1
            if question:
                one.ask(question)
            if number % 100 == 99:
                await asyncio.sleep(0)

    async def ask(self, question: bytes) -> None:
        """Send the request on every connection, in batches that fit the server's backlog."""
        self.answered, self.expected = 0, len(self.connections)
        self.done.clear()
        for number, one in enumerate(self.connections):
            one.ask(question)
            if number % 200 == 199:
                await asyncio.sleep(0.001)

    async def all_answered(self) -> None:
        """Wait until every watcher has its response. Raises RuntimeError, TimeoutError."""
        async with asyncio.timeout(WAIT_SECONDS):
            await self.done.wait()
        if self.failed:
            raise RuntimeError(self.failed.decode(errors="replace"))

    def close(self) -> None:
        """Close the connections."""
        self.closing = True
        for one in self.connections:
            one.close()


@contextlib.asynccontextmanager
async def watching(port: int, count: int, question: bytes = b"") -> AsyncIterator[Watchers]:
    """Hold `count` connections; each sends `question` immediately, if given."""
    watchers = Watchers(port)
    try:
        await watchers.connect(count, question)
        yield watchers
    finally:
        watchers.close()
        await asyncio.sleep(0.1)


def blocking(port: int, path: str) -> bytes:
    """The request that waits for the next change of `path`."""
    import http.client

    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        response.read()
        index = response.getheader("X-Consul-Index")
    finally:
        connection.close()
    return f"GET {path}?index={index}&wait=10m HTTP/1.1\r\nHost: x\r\n\r\n".encode()


async def held(server: Cluster, count: int) -> None:
    """Wait until the server reports `count` blocked requests. Raises TimeoutError."""
    if isinstance(server, ConsulCluster):  # Its gauge lags by up to ten seconds.
        await asyncio.sleep(1.0)
        return
    async with asyncio.timeout(WAIT_SECONDS):
        while True:
            _, body = await asyncio.to_thread(request, server.http[0], "GET", "/v1/agent/metrics")
            gauges = json.loads(body)["Gauges"]
            if any(gauge["Name"].endswith("queries_blocking") and gauge["Value"] >= count for gauge in gauges):
                return
            await asyncio.sleep(0.05)


_values = itertools.count()


async def _change(port: int) -> None:
    """Write a new value to the key: repeating the old one would wake no watcher."""
    await asyncio.to_thread(put, port, KEY, value_of(next(_values)))


class Wave(NamedTuple):
    """CPU seconds of a server for waking all watchers, and seconds from the write to the last answer."""

    waking: float
    wall: float


async def wake_once(server: Cluster, watchers: Watchers) -> Wave:
    """Send a query on every watcher, then wake them with a write."""
    port, pid = server.http[0], server.pid(0)
    await _change(port)
    await watchers.ask(blocking(port, KEY))
    await held(server, len(watchers.connections))
    before, begin = precise_cpu_seconds(pid), time.perf_counter()
    await _change(port)
    await watchers.all_answered()
    return Wave(precise_cpu_seconds(pid) - before, time.perf_counter() - begin)


async def _measure_waves(server: Cluster, count: int, rounds: int) -> tuple[float, ...]:
    """Return the medians of a `Wave`, and the CPU microseconds of a write while watchers are blocked."""
    port = server.http[0]
    async with watching(port, count) as watchers:
        waves = [await wake_once(server, watchers) for _ in range(rounds + 1)][1:]  # The first round warms up.
        await watchers.ask(blocking(port, KEY))
        await held(server, count)
        writes = [await cost(server.pid(0), port, PUT, 1, 1) for _ in range(3)]
    return tuple(map(statistics.median, (*zip(*waves, strict=True), writes)))


async def fan_out(servers: Sequence[Cluster], count: int, rounds: int) -> list[Figure]:
    """Measure watchers of one repeatedly changing key; compares the first server with the others and a bare one."""
    ours = await _measure_waves(servers[0], count, rounds)
    others = {server.label: await _measure_waves(server, count, rounds) for server in servers[1:]}
    others["bare server"] = await _bare_fan_out(count, rounds)
    rows = (
        (f"{count:,} watchers of one key woken, CPU for each", 1e6 / count, "us", "10"),
        (f"{count:,} watchers of one key: from the write to the last answer", 1e3, "ms", ""),
        (f"KV put beside {count:,} sleeping watchers", 1, "us", BELOW),
    )
    return [
        Figure(name, ours[row] * scale, unit, theirs[row] * scale, label, goal)
        for row, (name, scale, unit, goal) in enumerate(rows)
        for label, theirs in others.items()
        if row < len(theirs)
    ]


async def _bare_fan_out(count: int, rounds: int) -> tuple[float, float]:
    waking, wall = [], []
    with counterpart("bare") as (pid, port):
        async with watching(port, count) as watchers:
            for _ in range(rounds):
                await watchers.ask(b"GET /hold HTTP/1.1\r\nHost: x\r\n\r\n")
                while request(port, "GET", "/held")[1] != str(count).encode():
                    await asyncio.sleep(0.01)
                before, begin = precise_cpu_seconds(pid), time.perf_counter()
                await asyncio.to_thread(request, port, "PUT", "/wake", b"")
                await watchers.all_answered()
                wall.append(time.perf_counter() - begin)
                waking.append(precise_cpu_seconds(pid) - before)
    return statistics.median(waking), statistics.median(wall)


class Probe:
    """The probing process."""

    def __init__(self, port: int) -> None:
        put(port, "/v1/kv/probe", b"x")
        self._process = subprocess.Popen(
            [sys.executable, "-m", "benchmarks.support.probe", str(port)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )

    async def result(self) -> dict[str, float]:
        """Stop the probe and return its measurements."""
        output, _ = await asyncio.to_thread(self._process.communicate)
        found: dict[str, float] = json.loads(output)
        return found

    def kill(self) -> None:
        """Kill the probe."""
        self._process.kill()
        self._process.wait()


async def holding(server: Cluster, count: int) -> list[Figure]:
    """Measure `count` watchers of one key: memory, and other clients' latency while they all query and are woken."""
    port, pid = server.http[0], server.pid(0)
    await _change(port)
    question = blocking(port, KEY)
    before, before_cpu = resident_bytes(pid), precise_cpu_seconds(pid)
    probe = Probe(port)
    try:
        async with watching(port, count, question) as watchers:
            await held(server, count)
            cpu = precise_cpu_seconds(pid) - before_cpu
            memory = resident_bytes(pid) - before
            calm = await probe.result()
            probe = Probe(port)
            await asyncio.sleep(0.5)
            begin, woken = time.perf_counter(), precise_cpu_seconds(pid)
            await _change(port)
            await watchers.all_answered()
            wall, woken = time.perf_counter() - begin, precise_cpu_seconds(pid) - woken
            stalled = await probe.result()
    finally:
        probe.kill()
    name = f"{count:,} watchers held"
    return [
        Figure(f"{name}: memory for each, its connection included", memory / count, "bytes"),
        Figure(f"{name}: to connect and ask, CPU for each", cpu / count * 1e6, "us"),
        Figure(f"{name}: all woken by one write, CPU for each", woken / count * 1e6, "us", goal="10"),
        Figure(f"{name}: from the write to the last answer", wall * 1e3, "ms"),
        Figure(f"{name}: slowest answer to another client while they came", calm["longest"] * 1e3, "ms"),
        Figure(f"{name}: slowest answer to another client while they were woken", stalled["longest"] * 1e3, "ms"),
    ]


def most(wanted: int) -> int:
    """Return how many of the wanted connections the open-file limit allows, keeping some descriptors in reserve."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    allowed = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard - 2 * RESERVED)
    if allowed < wanted:
        print(f"the hard limit on open files is {hard:,}: {allowed:,} watchers are held, not {wanted:,} (ulimit -Hn)")
    return allowed


async def run(full: bool) -> list[Figure]:
    """Return the results; `full` runs more rounds."""
    return await table(1000, 20 if full else 8, (10_000, 50_000))


async def table(watchers: int, rounds: int, held_at_once: tuple[int, ...]) -> list[Figure]:
    most(0)
    with single_servers() as servers:
        figures = await fan_out(servers, watchers, rounds)
    for count in held_at_once:
        with running(LictorCluster(1, **LIMITS)) as server:
            figures += await holding(server, most(count))
    return figures
