"""A small-scale outage: thousands of watchers on constantly changing keys, then 50 % more, and a slow disk.

Three servers. Writes are sent on a schedule and timed from it, so that queueing counts. Each phase adds to the one
before. Watchers are spread over all servers, in the default mode, and each reads a prefix of 20 keys. They run in a
process of their own at the lowest priority, as they would on other machines.
"""

import asyncio
import contextlib
import itertools
import os
import re
import sys
import time
from collections.abc import AsyncIterator
from unittest import mock

import uvloop

from benchmarks.support.clusters import LictorCluster, running, value_of
from benchmarks.support.measure import Figure, percentile, stolen_seconds

PREFIXES, KEYS = 50, 20
QUIET_RATE, CHURN_RATE = 20, 200
"""Writes per second."""
FLUSH_DELAY = 0.005
_SLOW_DISK = f"""
import os, time
def fdatasync(number, flush=os.fdatasync):
    if os.path.exists(os.path.join(os.path.dirname(__file__), "slow")):
        time.sleep({FLUSH_DELAY})
    flush(number)
os.fdatasync = fdatasync
"""
_INDEX, _LENGTH = re.compile(rb"X-Consul-Index: (\d+)", re.I), re.compile(rb"Content-Length: (\d+)", re.I)

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def exchange(connection: Connection, request: bytes) -> bytes:
    """Send a request and return the head of its response. Raises RuntimeError for an error."""
    reader, writer = connection
    writer.write(request)
    head = await reader.readuntil(b"\r\n\r\n")
    length = _LENGTH.search(head)
    body = await reader.readexactly(int(length[1]) if length else 0)
    if not head.startswith(b"HTTP/1.1 200"):
        raise RuntimeError(f"refused: {head[:15]!r} {body[:200]!r}")
    return head


async def write(cluster: LictorCluster, rate: int, seconds: float, numbers: "itertools.count[int]") -> list[float]:
    """Write keys at a rate, to all servers in turn; return the seconds from when each was due until its response."""
    idle: list[list[Connection]] = [[] for _ in cluster.http]

    async def put(number: int, due: float) -> float:
        member = number % len(cluster.http)
        connections = idle[member]
        connection = (
            connections.pop() if connections else await asyncio.open_connection("127.0.0.1", cluster.http[member])
        )
        await exchange(
            connection, cluster.put(f"app/{number % PREFIXES}/{number // PREFIXES % KEYS}", value_of(number))
        )
        connections.append(connection)
        return time.perf_counter() - due

    began, writes = time.perf_counter(), []
    for step in range(round(rate * seconds)):
        await asyncio.sleep(began + step / rate - time.perf_counter())
        # Timers are a millisecond early or late.
        writes.append(asyncio.create_task(put(next(numbers), min(began + step / rate + 0.001, time.perf_counter()))))
    latencies = await asyncio.gather(*writes)
    for _, writer in itertools.chain(*idle):
        writer.close()
    return latencies


async def watch(count: int, seconds: float, ports: list[int]) -> None:
    """Start watchers over `seconds`; when standard input ends, print how long the oldest response took."""
    waits: list[float] = []

    async def follow(number: int) -> None:
        connection, index = await asyncio.open_connection("127.0.0.1", ports[number % len(ports)]), b"1"
        while True:
            began = time.perf_counter()
            request = b"GET /v1/kv/app/%d/?recurse&index=%s HTTP/1.1\r\nHost: x\r\n\r\n" % (number % PREFIXES, index)
            index = _INDEX.findall(await exchange(connection, request))[0]
            waits.append(time.perf_counter() - began)

    async def start_all() -> None:
        async with asyncio.TaskGroup() as group:
            for number in range(count):
                group.create_task(follow(number))
                await asyncio.sleep(seconds / count)

    watchers = asyncio.create_task(start_all())
    await asyncio.to_thread(sys.stdin.read)
    while not waits and not watchers.done():  # Only on a very busy machine.
        await asyncio.sleep(0.1)
    if watchers.done():
        watchers.result()
    print(percentile(waits, 0.99), flush=True)
    os._exit(0)


@contextlib.asynccontextmanager
async def watchers(cluster: LictorCluster, count: int, seconds: float, waits: list[float]) -> AsyncIterator[None]:
    """Run a process with watchers; in the end, `waits` gets the 99th percentile of their waits."""
    words = ["nice", "-n19", sys.executable, "-m", __spec__.name, str(count), str(seconds), *map(str, cluster.http)]
    process = await asyncio.create_subprocess_exec(
        *words, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE
    )
    try:
        yield
        waits.append(float((await process.communicate(b""))[0]))
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()


async def measure(count: int, seconds: float) -> list[Figure]:
    """Run all phases, each for `seconds`, starting with `count` watchers."""
    cluster = LictorCluster(limits={"http_max_conns_per_client": 0})
    (cluster.folder / "sitecustomize.py").write_text(_SLOW_DISK)
    numbers, waits = itertools.count(), list[float]()
    with mock.patch.dict(os.environ, PYTHONPATH=str(cluster.folder)), running(cluster):

        def term() -> int:
            return max(int(cluster.json(member, "/v1/agent/self")["Stats"]["raft"]["term"]) for member in range(3))

        await write(cluster, 500, PREFIXES * KEYS / 500, numbers)
        began, stolen = time.monotonic(), stolen_seconds()
        first_term, quiet = term(), percentile(await write(cluster, QUIET_RATE, seconds, numbers), 0.99)
        phases = {}
        async with watchers(cluster, count, 2, waits):
            await asyncio.sleep(4)
            phases[f"{count:,} watchers, {CHURN_RATE} writes a second"] = await write(
                cluster, CHURN_RATE, seconds, numbers
            )
            async with watchers(cluster, count // 2, seconds, waits):
                phases["half as many more arrive"] = await write(cluster, CHURN_RATE, seconds, numbers)
                (cluster.folder / "slow").touch()
                phases[f"each flush takes {FLUSH_DELAY * 1000:g} ms more"] = await write(
                    cluster, CHURN_RATE, seconds, numbers
                )
        elections = term() - first_term
        stolen = (stolen_seconds() - stolen) / (time.monotonic() - began)
    return [
        *(
            Figure(f"write p99: {name}", percentile(times, 0.99) * 1000, "ms", quiet * 1000, "quiet", "below 10 times")
            for name, times in phases.items()
        ),
        Figure("a watcher's wait for its next response, p99", max(waits), "s"),
        Figure("elections", elections, "", goal="none"),
        Figure("CPU time that the host withheld, which adds to all of these", stolen * 1000, "ms/s"),
    ]


async def run(full: bool) -> list[Figure]:
    """Measure with 300, 1,000 and 3,000 watchers, and with `full` a minute for each phase."""
    return [figure for count in (300, 1000, 3000) for figure in await measure(count, 60 if full else 15)]


if __name__ == "__main__":
    uvloop.run(watch(int(sys.argv[1]), float(sys.argv[2]), [int(port) for port in sys.argv[3:]]))
