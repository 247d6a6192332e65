"""Compares this tree with the last release in CPU time and memory; exits with 1 if a row regresses by over 10 %.

Both run in this environment, alternating in many short rounds. A row's ratio is the median of the rounds' ratios, so
that other work on the machine affects both; an apparent regression gets more rounds before it counts. Two more clusters
run idle meanwhile.
"""

import asyncio
import contextlib
import itertools
import socket
import statistics
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from dnslib import DNSRecord

from benchmarks import http, rest, watchers
from benchmarks.consensus import MANY, Writer
from benchmarks.support.clusters import LictorCluster, eventually, running
from benchmarks.support.fleet import Fleet, Size, every, fleet_in, secured
from benchmarks.support.http_load import load
from benchmarks.support.large_mesh import Cost, LargeMesh, Mix, large_mesh
from benchmarks.support.measure import LOST, Figure, alternate, precise_cpu_seconds
from benchmarks.support.workload import Workload
from tests.system.upgrade.releases import RELEASES, checkout, program

MAX_RATIO = 1.1
Measure = Callable[[], Awaitable[float]]
"""Runs one round, and returns the CPU microseconds per operation."""
_numbers = itertools.count()


async def _write(writer: Writer, total: int, clients: int, spread: bool = False) -> float:
    return (await writer.measure(total, clients, spread)).cpu


async def _request(server: LictorCluster, work: Workload, total: int) -> float:
    before = precise_cpu_seconds(server.pid(0))
    await load(server.http, lambda: work.request(next(_numbers)), total, 16)
    return (precise_cpu_seconds(server.pid(0)) - before) / total * 1e6


async def _resolve(server: LictorCluster, total: int) -> float:
    packet, loop = bytes(DNSRecord.question("api.service.consul").pack()), asyncio.get_running_loop()
    before = precise_cpu_seconds(server.pid(0))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.setblocking(False)
        client.connect(("127.0.0.1", server.dns[0]))
        async with asyncio.timeout(60):
            for _ in range(total // 16):
                for _ in range(16):
                    client.send(packet)
                for _ in range(16):
                    await loop.sock_recv(client, 4096)
    return (precise_cpu_seconds(server.pid(0)) - before) / total * 1e6


async def _wake(server: LictorCluster, count: int) -> float:
    async with watchers.watching(server.http[0], count) as connections:
        return (await watchers.wake_once(server, connections)).waking / count * 1e6


async def _change(fleet: Fleet, total: int) -> float:
    before = sum(fleet.cpu_seconds())
    await every(50, fleet.flap, total)
    return (sum(fleet.cpu_seconds()) - before) / total * 1e6


async def _add_instance(mesh: LargeMesh) -> float:
    costs: list[Cost] = []
    async with mesh.measuring(costs, quiet=0.1):
        await mesh.add(next(_numbers) % mesh.mix.services)
    return costs[0].cpu * 1e6


def _list_measures(one: LictorCluster, three: LictorCluster) -> dict[str, Measure]:
    """Return the rows for a single server and for three. Registrations are last: their sync goes on afterwards."""
    http.fill(one.http[0], keys=100)
    alone, together = Writer(one), Writer(three)
    return {
        "KV get": partial(_request, one, Workload(path="/v1/kv/list/k%d", modulus=100), 3000),
        "KV get, ?consistent": partial(_request, one, Workload(path="/v1/kv/bench?consistent"), 1000),
        "health of 100 instances, uncached": partial(
            _request, one, Workload(path="/v1/health/service/web?consistent&filter=Service.Port!=%n"), 64
        ),
        "DNS, A of 10 instances": partial(_resolve, one, 1600),
        "waking 500 watchers, each": partial(_wake, one, 500),
        "write, one server, 1 client": partial(_write, alone, 150, 1),
        "write, one server, 64 clients": partial(_write, alone, 1500, MANY),
        "write, three servers, 1 client": partial(_write, together, 80, 1),
        "write, three servers, 64 clients": partial(_write, together, 1500, MANY),
        "write, three servers, 64 clients on all": partial(_write, together, 1000, MANY, spread=True),
        "registering a service with a check": partial(_request, one, http.REGISTER.work, 200),
    }


def compare_figures(name: str, ours: float, theirs: float, unit: str, release: str) -> Figure:
    """Return a row, marked if it has regressed."""
    return Figure(name, ours, unit, theirs, release, LOST if ours > MAX_RATIO * theirs else "")


async def compare(name: str, measures: Sequence[Measure], turns: int, release: str) -> Figure:
    """Return the row that compares this tree's measurement with the release's."""
    await alternate(measures, 1)  # Warm up.
    pairs: list[tuple[float, float]] = []
    for _ in range(3):
        pairs += zip(*await alternate(measures, turns), strict=True)
        ratio = statistics.median(ours / theirs for ours, theirs in pairs)
        if ratio <= MAX_RATIO:
            break
    theirs = statistics.median(theirs for _, theirs in pairs)
    return compare_figures(name, theirs * ratio, theirs, "us", release)


async def compare_busy(
    programs: Sequence[Sequence[str]], turns: int, release: str, prepare: Callable[[LictorCluster], None]
) -> Figure:
    """Return the first row of `busy` at a fifth of its size, as the CPU time of both agents for each change."""
    async with contextlib.AsyncExitStack() as stack:
        clusters = [stack.enter_context(secured(LictorCluster(1, 1, command))) for command in programs]
        prepare(clusters[0])
        measures = []
        for cluster in clusters:
            fleet = await stack.enter_async_context(fleet_in(cluster, Size(services=20)))
            await stack.enter_async_context(fleet.playing([*fleet.listeners("scrape"), *fleet.listeners("templates")]))
            measures.append(partial(_change, fleet, 20))
        return await compare("an instance changes among 80 watchers, both agents", measures, turns, release)


async def compare_mesh(programs: Sequence[Sequence[str]], turns: int, release: str) -> Figure:
    """Return the row of `mesh` for a new instance, on one server."""
    async with contextlib.AsyncExitStack() as stack:
        meshes = [await stack.enter_async_context(large_mesh(Mix(20, 40), 1, command)) for command in programs]
        for mesh in meshes:
            await mesh.fill()
            await mesh.start()
        measures = [partial(_add_instance, mesh) for mesh in meshes]
        return await compare("a new instance among 40 transparent proxies", measures, turns, release)


async def run(full: bool, prepare: Callable[[LictorCluster], None] = lambda cluster: None) -> list[Figure]:
    """Return the results; `full` runs three times as many rounds. `prepare` fills each cluster of this tree."""
    commit, release = list(RELEASES.items())[-1]
    turns = 30 if full else 10
    programs = (LictorCluster.program, program(checkout(commit)))
    with contextlib.ExitStack() as stack:

        def start(servers: int, clients: int, command: Sequence[str], **settings: str) -> LictorCluster:
            cluster = stack.enter_context(running(LictorCluster(servers, clients, command, **http.LIMITS, **settings)))
            if command is programs[0]:
                prepare(cluster)
            return cluster

        _, port = stack.enter_context(http.counterpart("bare"))
        resting = [rest.Rest(start(1, 1, command, retry_interval=rest.RETRY_INTERVAL), port) for command in programs]
        ours, theirs = (_list_measures(start(1, 0, command), start(3, 0, command)) for command in programs)
        for cluster in resting:
            eventually(cluster.is_healthy, "passing checks")
        for cluster in resting:
            cluster.begin()
        figures = [await compare(name, (ours[name], theirs[name]), turns, release) for name in ours]
        rows = zip(rest.ROWS, *(cluster.end() for cluster in resting), strict=True)
        figures += [compare_figures(name, new, old, unit, release) for (name, unit, _), new, old in rows]
    figures.append(await compare_busy(programs, turns, release, prepare))
    return [*figures, await compare_mesh(programs, turns, release)]
