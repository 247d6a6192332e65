"""The CPU time and memory of an HTTP request on a single server that keeps its data on disk.

Each row is the median of several rounds. It is compared with Consul, if installed, and with a bare HTTP server that
only returns the same number of bytes, which shows the cost of the machine and the event loop alone.
"""

import contextlib
import functools
import itertools
import json
import statistics
import subprocess
import sys
from collections.abc import Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from benchmarks.support.clusters import (
    MAX_CONNECTIONS,
    Cluster,
    ConsulCluster,
    LictorCluster,
    eventually,
    request,
    running,
)
from benchmarks.support.http_load import converse
from benchmarks.support.measure import Figure, alternate, precise_cpu_seconds, resident_bytes
from benchmarks.support.workload import Workload, drive, has_wrk
from tests.support.process import free_ports

HALF = "half of Consul's"
TENTH = "a tenth of Consul's"
FOUR_FIFTHS = "0.8 of Consul's"
BELOW = "below Consul's"
INSTANCES = 5000
CHANGES = 200
LIMITS = {"limits": {"http_max_conns_per_client": MAX_CONNECTIONS}}
_changes = itertools.count(1 << 30)


class Row(NamedTuple):
    """One kind of request."""

    name: str
    work: Workload
    clients: int
    goal: str = ""


READS = (
    Row("KV get, 64 connections", Workload(path="/v1/kv/bench"), 64, HALF),
    Row("KV get, 1 connection", Workload(path="/v1/kv/bench"), 1, HALF),
    Row("KV get, 1,000 keys in turn, 64 connections", Workload(path="/v1/kv/list/k%d", modulus=1000), 64, HALF),
    Row("KV get, ?consistent, 64 connections", Workload(path="/v1/kv/bench?consistent"), 64, HALF),
    Row("KV list of 1,000 keys", Workload(path="/v1/kv/list/?recurse"), 16, TENTH),
    Row("KV list of 1,000 keys, uncached", Workload(path="/v1/kv/list/?recurse&n=%n"), 16, HALF),
    Row("health of 100 instances", Workload(path="/v1/health/service/web"), 16, TENTH),
    Row("health of 100 instances, uncached", Workload(path="/v1/health/service/web?n=%n"), 16),
    Row("health of 10 instances", Workload(path="/v1/health/service/api"), 16, TENTH),
    Row("catalog/services", Workload(path="/v1/catalog/services"), 16, TENTH),
)
NODES = Row("catalog/nodes of 5,000", Workload(path="/v1/catalog/nodes"), 16, TENTH)
PUT = Workload("PUT", "/v1/kv/bench", "x" * 90 + "%n")
WRITES = (
    Row("KV put, 64 connections", PUT, 64, "70"),
    Row("KV put, 1 connection", PUT, 1, FOUR_FIFTHS),
)
REGISTER = Row(
    "register a service with a check at the agent",
    Workload(
        "PUT",
        "/v1/agent/service/register",
        '{"Name": "service", "ID": "service-%d", "Port": 80, "Meta": {"n": "%n"}, "Check": {"TTL": "60m"}}',
        modulus=200,
    ),
    16,
    "500",
)


@contextlib.contextmanager
def counterpart(kind: str) -> Iterator[tuple[int, int]]:
    """Run a server from `benchmarks.support.counterparts`; yields its PID and port."""
    (port,) = free_ports(1)
    process = subprocess.Popen([sys.executable, "-m", "benchmarks.support.counterparts", kind, str(port)])
    try:
        eventually(lambda: request(port, "GET", "/1")[0] == 200, f"the counterpart {kind}")
        yield process.pid, port
    finally:
        process.kill()
        process.wait()


async def cost(pid: int, port: int, work: Workload, clients: int, seconds: float) -> float:
    """Return a process's CPU microseconds per request under a load."""
    before = precise_cpu_seconds(pid)
    answered = await drive(port, work, clients, seconds)
    return (precise_cpu_seconds(pid) - before) / answered * 1e6


async def measure(
    row: Row, servers: Sequence[Cluster], bare: tuple[int, int], turns: int, seconds: float
) -> list[Figure]:
    """Measure a row, comparing the first server with each other one and with the bare server."""
    same = row.work
    if row.work.method == "GET":
        status, body = request(servers[0].http[0], "GET", row.work.request(1).split()[1].decode())
        if status != 200:
            raise RuntimeError(f"{row.work.path}: {status} {body[:200]!r}")
        same = Workload(path=f"/{len(body)}")
    targets = [*((server.pid(0), server.http[0], row.work) for server in servers), (*bare, same)]
    await cost(*targets[0], row.clients, 1)
    measures = [functools.partial(cost, *target, row.clients, seconds) for target in targets]
    ours, *theirs, floor = map(statistics.median, await alternate(measures, turns))
    beside = zip(theirs, servers[1:], strict=True)
    figures = [Figure(row.name, ours, "us", other, server.label, row.goal) for other, server in beside]
    return [*figures, Figure(row.name, ours, "us", floor, "bare server")]


@contextlib.contextmanager
def single_servers() -> Iterator[list[LictorCluster]]:
    """Run a lictor server, and a Consul server if Consul is installed."""
    kinds = [LictorCluster, ConsulCluster] if ConsulCluster.installed() else [LictorCluster]
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(running(kind(1, **LIMITS))) for kind in kinds]


def put(port: int, path: str, body: object) -> None:
    """Send one write on a new connection, as scripts do. Raises RuntimeError if it is rejected."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    status, answer = request(port, "PUT", path, data, Connection="close")
    if status != 200:
        raise RuntimeError(f"PUT {path}: {status} {answer[:200]!r}")


def register(port: int, service: str, number: int, node: str, **more: object) -> None:
    """Register an instance with a passing check in the catalog."""
    name = f"{service}{number}"
    check = {"CheckID": f"c-{name}", "Name": "c", "Status": "passing", "ServiceID": name, **more}
    body = {
        "Node": node,
        "Address": f"10.0.{number // 250}.{number % 250}",
        "Service": {"ID": name, "Service": service, "Port": 80, "Tags": ["a"]},
        "Check": check,
    }
    put(port, "/v1/catalog/register", body)


def register_nodes(server: Cluster, numbers: range) -> float:
    """Register nodes with an instance each, from 16 clients; return the CPU seconds that the server took."""
    before = precise_cpu_seconds(server.pid(0))
    with ThreadPoolExecutor(16) as clients:
        list(clients.map(lambda n: register(server.http[0], f"s{n % 100}-", n, f"node{n}"), numbers))
    return precise_cpu_seconds(server.pid(0)) - before


def fill(port: int, keys: int = 1000, web: int = 100, api: int = 10) -> None:
    """Write the data that the read benchmarks use."""
    put(port, "/v1/kv/bench", b"x" * 100)
    for number in range(keys):
        put(port, f"/v1/kv/list/k{number}", b"v" * 100)
    for number in range(web):
        register(port, "web", number, f"n{number}")
    for number in range(api):
        register(port, "api", number, f"n{number}")


async def measure_changing_list(servers: Sequence[Cluster], turns: int) -> Figure:
    """Measure the same list after each change of one of its keys, less the cost of that change."""

    async def cost_of_list(server: Cluster) -> float:
        spent = []
        for has_list in (False, True):
            before = precise_cpu_seconds(server.pid(0))
            await converse(server.http[0], functools.partial(_change_key, has_list), CHANGES, 1)
            spent.append(precise_cpu_seconds(server.pid(0)) - before)
        return (spent[1] - spent[0]) / CHANGES * 1e6

    measures = [functools.partial(cost_of_list, server) for server in servers]
    ours, *theirs = map(statistics.median, await alternate(measures, turns))
    return Figure("KV list of 1,000 keys, after each change", ours, "us", *_beside(theirs, servers), HALF)


def _change_key(has_list: bool) -> Generator[bytes, bytes, None]:
    yield Workload("PUT", "/v1/kv/list/k%d", "v" * 90 + "%n", 1000).request(next(_changes))
    if has_list:
        yield Workload(path="/v1/kv/list/?recurse").request(0)


async def run(full: bool) -> list[Figure]:
    """Return the results; `full` runs more and longer rounds."""
    return await table(5 if full else 3, 4 if full else 1, INSTANCES)


async def table(
    turns: int, seconds: float, instances: int, rows: Sequence[Row] = (*READS, *WRITES, REGISTER)
) -> list[Figure]:
    """Return the rows for a server with a few keys and services, then for one with many instances."""
    if not has_wrk():
        print("wrk is not installed (Debian: apt install wrk): our own client makes the load, and takes a core")
    figures = []
    with single_servers() as servers, counterpart("bare") as bare:
        for server in servers:
            fill(server.http[0])
        for row in rows:
            figures += await measure(row, servers, bare, turns, seconds)
        figures.append(await measure_changing_list(servers, turns))
    with single_servers() as servers, counterpart("bare") as bare:
        rounds = [[register_nodes(server, range(first, instances, 10)) for server in servers] for first in range(10)]
        ours, *theirs = (sum(spent) / instances * 1e6 for spent in zip(*rounds, strict=True))
        name = f"catalog/register of {instances:,} new nodes, 16 clients on new connections"
        figures.append(Figure(name, ours, "us", *_beside(theirs, servers), FOUR_FIFTHS))
        ours, *theirs = (resident_bytes(server.pid(0)) / 1e6 for server in servers)
        figures += await measure(NODES, servers, bare, turns, seconds)
    name = f"memory, {instances:,} instances on as many nodes"
    return [*figures, Figure(name, ours, "MB", *_beside(theirs, servers), BELOW)]


def _beside(theirs: Sequence[float], servers: Sequence[Cluster]) -> tuple[float | None, str]:
    return (theirs[0], servers[1].label) if theirs else (None, "")
