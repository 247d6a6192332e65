"""Memory per key, restarts from a long log and from a large snapshot, and pauses while a snapshot is taken.

Restarts are of a single server, from the start of its process to its first consistent answer. Pauses are the
event loop stalls that a 1 ms ticker measures while `RaftNode.snapshot` runs in the same process.
"""

import asyncio
import base64
import itertools
import json
import tempfile
import time
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

from benchmarks.support.clusters import Cluster, EtcdCluster, LictorCluster, eventually, request, running, value_of
from benchmarks.support.data_folder import add_log_entries, make_snapshot, puts
from benchmarks.support.grpc_load import PutClient, put_request
from benchmarks.support.http_load import load
from benchmarks.support.measure import Figure, percentile, resident_bytes
from server.fsm import Fsm
from server.raft.driver import RaftNode
from server.raft.engine_host import EmbeddedEngine
from server.raft.node_config import RaftConfig, Server

KEYS = 100_000
LOG_KEYS = 10_000
MB = 1_000_000


async def _bytes_per_key(cluster: Cluster) -> float:
    """Return how much the process grows per new key of 100 bytes."""
    numbers = itertools.count()

    def next_request() -> bytes:
        number = next(numbers)
        return cluster.put(f"memory/{number}", value_of(number))

    with running(cluster):
        await load(cluster.http, next_request, 2000, 64)  # Warms up buffers and caches.
        before = resident_bytes(cluster.pid(0))
        await load(cluster.http, next_request, KEYS, 64)
        await asyncio.sleep(1.0)
        return (resident_bytes(cluster.pid(0)) - before) / KEYS


async def _memory() -> Figure:
    ours = await _bytes_per_key(LictorCluster(1))
    theirs = await _bytes_per_key(EtcdCluster(1)) if EtcdCluster.installed() else None
    return Figure(f"memory for each of {KEYS:,} keys", ours, "bytes", theirs, "etcd", "less than 1,000")


def _seconds_to_answer(cluster: LictorCluster, key: str, seconds: float) -> float:
    """Start the only member; return the seconds until it answers a consistent read of a key that exists."""
    begin = time.perf_counter()
    cluster.start(0)
    path = f"/v1/kv/{key}?consistent&raw"
    eventually(lambda: request(cluster.http[0], "GET", path)[0] == 200, f"a server to answer {path}", seconds)
    return time.perf_counter() - begin


async def _restart_of_etcd(entries: int) -> float:
    """Write to an etcd that takes no snapshot, and return the seconds from its next start to a linearizable read."""
    numbers, body = itertools.count(), json.dumps({"key": base64.b64encode(b"bench/0").decode()}).encode()

    def next_request() -> bytes:
        number = next(numbers)
        return put_request(f"bench/{number % LOG_KEYS}", value_of(number))

    with running(EtcdCluster(1, ("--snapshot-count", str(2 * entries)))) as cluster:
        await load(cluster.http, next_request, entries, 256, PutClient)
        cluster.stop(0)
        begin = time.perf_counter()
        cluster.start(0)
        eventually(lambda: b"kvs" in request(cluster.http[0], "POST", "/v3/kv/range", body)[1], "etcd to answer", 300)
        return time.perf_counter() - begin


async def _restarts(entries: int, snapshot_bytes: int) -> list[Figure]:
    theirs = await _restart_of_etcd(entries) if EtcdCluster.installed() else None
    figures = []
    cluster = LictorCluster(1)
    try:
        cluster.start(0)
        cluster.leader()
        request(cluster.http[0], "PUT", "/v1/kv/bench/0", b"x")
        cluster.stop(0)
        figures.append(Figure("restart with nothing in the log", _seconds_to_answer(cluster, "bench/0", 60), "s"))
        cluster.stop(0)
        add_log_entries(cluster.data(0), entries, keys=LOG_KEYS)
        ours = _seconds_to_answer(cluster, f"bench/{(entries - 1) % LOG_KEYS}", 300)
        figures.append(Figure(f"restart with {entries:,} log entries", ours, "s", theirs, "etcd", "at most etcd's"))
    finally:
        cluster.close()
    cluster = LictorCluster(1)
    try:
        cluster.start(0)
        cluster.leader()
        cluster.stop(0)
        size = make_snapshot(cluster.data(0), snapshot_bytes)
        name = f"restart with a snapshot of {size / MB:.0f} MB"
        figures.append(Figure(name, _seconds_to_answer(cluster, "bench/1", 300), "s"))
    finally:
        cluster.close()
    return figures


async def pauses(rows: int) -> list[Figure]:
    """Return the lateness of a 1 ms ticker, when idle and during a snapshot of `rows` rows."""
    fsm = Fsm()
    for index, written in enumerate(puts(rows, rows, 100), 1):
        fsm.apply(index, 1, written)
    with tempfile.TemporaryDirectory(prefix="lictor-bench-") as folder:
        node = RaftNode(node_id="a", engine_host=EmbeddedEngine(Path(folder)), fsm=fsm, config=RaftConfig())
        await node.start()
        try:
            await node.bootstrap([Server("a", "127.0.0.1:1")])
            async with asyncio.timeout(60):
                while not node.is_leader:
                    await asyncio.sleep(0.01)
            await node.barrier()
            idle = await _lateness(asyncio.sleep(2.0))
            begin = time.perf_counter()
            busy = await _lateness(node.snapshot())
            seconds = time.perf_counter() - begin
        finally:
            await node.stop()
    what = f"while a snapshot of {rows:,} rows is taken"
    return [
        Figure(f"pause of the event loop {what}, p99", percentile(busy, 0.99) * 1e3, "ms", None, "", "less than 20"),
        Figure(f"pause of the event loop {what}, longest", max(busy) * 1e3, "ms"),
        Figure("pause of the event loop at rest, p99", percentile(idle, 0.99) * 1e3, "ms"),
        Figure(f"time that a snapshot of {rows:,} rows takes", seconds, "s"),
    ]


async def _lateness(work: Coroutine[Any, Any, None]) -> list[float]:
    """Return how many seconds late the ticks of a 1 ms ticker were while `work` was running."""
    task = asyncio.create_task(work)
    late = []
    while not task.done():
        begin = time.perf_counter()
        await asyncio.sleep(0.001)
        late.append(max(0.0, time.perf_counter() - begin - 0.001))
    await task
    return late


async def run(full: bool) -> list[Figure]:
    """Memory, restarts, pauses; `full` takes a log of 1,000,000 entries and a snapshot of 500 MB."""
    figures = [await _memory()]
    figures += await _restarts(1_000_000 if full else 200_000, 500 * MB if full else 100 * MB)
    figures += await pauses(1_000_000 if full else 200_000)
    return figures
