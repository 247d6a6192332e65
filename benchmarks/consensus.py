"""The total cost of a committed write to three servers, with one client and with many, compared with etcd.

Both are measured in the same run. CPU time covers all processes of the three servers, but not the load generator. All
write 100-byte values to 10,000 keys in rotation, with their data on the same disk and their default durability. etcd is
written to through gRPC, as its own clients do, and through its JSON gateway.
"""

import contextlib
import functools
import itertools
import statistics
from collections.abc import Callable
from typing import NamedTuple

from benchmarks.support.clusters import Cluster, EtcdCluster, LictorCluster, running, value_of
from benchmarks.support.grpc_load import PutClient, put_request
from benchmarks.support.http_load import Client, load
from benchmarks.support.measure import Figure, alternate, percentile, precise_cpu_seconds

KEYS = 10_000
MANY = 64


class Cost(NamedTuple):
    """CPU microseconds and flushes per write, over all members; writes per second; the 99th percentile in ms."""

    cpu: float
    rate: float
    flushes: float
    p99: float


class Writer:
    """Writes to one cluster; with `by_grpc`, through etcd's gRPC API."""

    def __init__(self, cluster: Cluster, by_grpc: bool = False) -> None:
        self.cluster = cluster
        self.label = f"{cluster.label}, {'gRPC' if by_grpc else 'JSON'}"
        self._put: Callable[[str, bytes], bytes] = put_request if by_grpc else cluster.put
        self._protocol = PutClient if by_grpc else Client
        self._numbers = itertools.count()

    def _next_request(self) -> bytes:
        number = next(self._numbers)
        return self._put(f"bench/{number % KEYS}", value_of(number))

    async def measure(self, total: int, clients: int, spread: bool = False) -> Cost:
        """Send `total` writes to the leader, or with `spread` to all members."""
        cluster = self.cluster
        ports = cluster.http if spread else [cluster.http[cluster.leader()]]
        members = range(len(cluster.processes))
        flushes = sum(map(cluster.flushes, members))
        before = sum(map(precise_cpu_seconds, cluster.pids))
        result = await load(ports, self._next_request, total, clients, self._protocol)
        cpu = sum(map(precise_cpu_seconds, cluster.pids)) - before
        flushes = sum(map(cluster.flushes, members)) - flushes
        p99 = percentile(result.latencies, 0.99) * 1e3
        return Cost(cpu / total * 1e6, total / result.seconds, flushes / total, p99)


async def run(full: bool) -> list[Figure]:
    """Start the clusters, write, and report the cost."""
    return await (table(5, 24_000) if full else table(3, 6000))


async def table(turns: int, writes: int) -> list[Figure]:
    """Return the medians over `turns` rounds; the many-client rounds have `writes` writes each."""
    figures: list[Figure] = []
    with contextlib.ExitStack() as stack:
        writers = [Writer(stack.enter_context(running(LictorCluster())))]
        if EtcdCluster.installed():
            etcd = stack.enter_context(running(EtcdCluster()))
            writers += [Writer(etcd, by_grpc=True), Writer(etcd)]
        else:
            print("etcd is not installed, and ETCD does not name it: lictor alone is measured")
        for writer in writers:
            await writer.measure(writes // 3, MANY, spread=True)  # Warm up.
        for clients, total, spread in ((1, writes // 20, False), (MANY, writes, False), (MANY, writes, True)):
            measures = [functools.partial(writer.measure, total, clients, spread) for writer in writers]
            ours, *theirs = (
                Cost(*map(statistics.median, zip(*costs, strict=True))) for costs in await alternate(measures, turns)
            )
            others = {writer.label: cost for writer, cost in zip(writers[1:], theirs, strict=True)}
            figures += _figures(ours, others, clients, spread)
    return figures


def _figures(ours: Cost, others: dict[str, Cost], clients: int, spread: bool) -> list[Figure]:
    who = f"{clients} client{'s' if clients > 1 else ''} {'on all members' if spread else 'on the leader'}"
    is_main = clients == MANY and not spread
    rows = (
        ("CPU per write", "cpu", "us", f"at most {0.8 if is_main else 0.9}"),
        ("writes per second", "rate", "/s", "at least 1" if is_main else ""),
        ("log flushes per write, all members", "flushes", "", ""),
        ("99th percentile of a write", "p99", "ms", ""),
    )
    return [
        Figure(f"{name}, {who}", getattr(ours, field), unit, getattr(cost, field, None), label, goal)
        for name, field, unit, goal in rows
        for label, cost in (others or {"": None}).items()
    ]
