"""Thousands of transparent sidecars on three servers with ACLs: what their start, a change and a lost server cost.

This process simulates the Envoys. A few real ones, the sidecars of one more service, carry calls to each other all the
time. Each size runs in both forms: with all services in every Envoy, and with those that it has dialed. As root, real
Envoys in each form also dial virtual addresses. `python -m benchmarks.mesh` takes other sizes and mixes.
"""

import argparse
import asyncio
import contextlib
import os
import re
import signal
import statistics
import sys
import time
from collections.abc import AsyncIterator, Collection

import uvloop

from agent.proxies.envoy_binary import find_envoy
from benchmarks.http import counterpart
from benchmarks.sidecars import Processes
from benchmarks.support.large_mesh import Cost, LargeMesh, Mix, large_mesh
from benchmarks.support.measure import Figure, print_table, resident_bytes
from benchmarks.support.real_envoys import RealEnvoys, redirect_virtual_addresses
from benchmarks.support.simulated_envoys import until_all
from eventloop.open_files import raise_file_limit
from tests.support.netns import ports_of_its_own

PHASES = ("forms", "instance", "service", "route", "rollout", "failover")
RATE = 5
"""Instances that a rollout replaces in a second."""
SMALL, FULL = ((10, 20), (20, 40), (40, 80)), ((250, 500), (500, 1000), (1000, 2000))
"""Services and proxies."""


def _describe(name: str, costs: list[Cost], cpu_goal: str = "", time_goal: str = "") -> list[Figure]:
    cpu, seconds, size = map(statistics.median, zip(*costs, strict=True))
    return [
        Figure(f"{name}: CPU", cpu, "s", goal=cpu_goal),
        Figure(f"{name}: until every proxy is up to date", seconds, "s", goal=time_goal),
        Figure(f"{name}: sent to each proxy", size / 1000, "kB"),
    ]


async def _change(mesh: LargeMesh, phases: Collection[str], rounds: int) -> list[Figure]:
    """Return the medians of single changes."""
    added, lost, services, routes = (list[Cost]() for _ in range(4))
    for service in range(rounds if "instance" in phases else 0):
        async with mesh.measuring(added):
            instance = await mesh.add(service)
        async with mesh.measuring(lost):
            await mesh.remove(service, instance)
    for _ in range(rounds if "service" in phases else 0):
        async with mesh.measuring(services):
            await mesh.add_service()
    for _ in range(rounds if "route" in phases and mesh.is_http(0) else 0):
        async with mesh.measuring(routes):
            await mesh.route(0)
    rows = [("a new instance", added, "0.3", "1"), ("a lost instance", lost, "0.3", "1")]
    rows += [("a new service", services, "1", "3"), ("a changed route", routes, "1", "3")]
    return [figure for row in rows if row[1] for figure in _describe(*row)]


async def _roll_out(mesh: LargeMesh, seconds: float) -> list[Figure]:
    """Add instances at a fixed rate, however far behind the servers are; each goes when all proxies have it."""
    logs = {path: path.stat().st_size for path in mesh.cluster.folder.glob("*.log")}
    count, costs = round(seconds * RATE), list[Cost]()

    async def replace(number: int) -> float:
        await asyncio.sleep(number / RATE)
        service, began = number % mesh.mix.services, time.monotonic()
        instance = await mesh.add(service)
        delay = time.monotonic() - began
        await mesh.remove(service, instance)
        return delay

    async with mesh.measuring(costs):
        delays = await asyncio.gather(*map(replace, range(count)))
    first, last = statistics.median(delays[: count // 3]), statistics.median(delays[-count // 3 :])
    logged = b"".join(path.read_bytes()[size:] for path, size in logs.items())
    pause = max(map(float, re.findall(rb"held the event loop for (\d+) ms", logged)), default=0.0)
    return [
        Figure(f"a rollout of {RATE} instances a second: CPU", costs[0].cpu / seconds, "cores", goal="1"),
        Figure("a rollout: delay in its last third", last, "s", first, "in its first", "does not grow"),
        Figure("a rollout: longest turn of an event loop above 50 ms", pause, "ms", goal="none"),
    ]


async def _kill_server(mesh: LargeMesh, server: int, seconds: float) -> list[Figure]:
    name, costs = "the leader" if server == mesh.cluster.leader() else "a follower", list[Cost]()
    port = mesh.cluster.grpc[server]
    without_envoy = {row["ID"] for row in (await mesh.request("GET", "connect/proxies?outdated"))["Proxies"]}
    mesh.cluster.kill(server)
    async with mesh.measuring(costs, quiet=1):
        await until_all(mesh.envoys, lambda envoy: envoy.port not in (0, port) and envoy.is_ready)
    figures = _describe(f"{name} is killed", costs, time_goal="20")
    await asyncio.sleep(seconds)
    listing = await mesh.request("GET", "connect/proxies?outdated")
    outdated = sum(row["ID"] not in without_envoy for row in listing["Proxies"])
    closed = sum(bool(row["ClosedPorts"] or row["IsDiverted"]) for row in listing["Proxies"])
    return [
        *figures,
        Figure("after that: proxies that are not current", outdated, "", listing["Total"], "in all"),
        Figure("after that: proxies that are closed or diverted", closed, "", goal="none"),
    ]


async def measure(
    mix: Mix, phases: Collection[str] = PHASES, real: int = 2, rounds: int = 3, seconds: float = 5, pause: bool = False
) -> AsyncIterator[list[Figure]]:
    """Yield the figures of each phase. `seconds` is the length of the rollout; with `pause`, each waits for Enter."""
    raise_file_limit()
    has_forms = "forms" in phases and real > 0 and os.geteuid() == 0 and find_envoy() is not None
    network = ports_of_its_own() if has_forms else contextlib.nullcontext()
    with network, counterpart("bare") as (_, app), Processes() as processes:
        async with large_mesh(mix) as mesh:

            async def announce(phase: str) -> None:
                if pause:
                    print(f"servers {mesh.cluster.pids}, logs in {mesh.cluster.folder}; Enter for: {phase}", flush=True)
                    await asyncio.to_thread(sys.stdin.readline)

            empty, envoys, costs = (
                sum(map(resident_bytes, mesh.cluster.pids)),
                RealEnvoys(mesh, processes, app),
                list[Cost](),
            )
            await mesh.fill()
            if real and find_envoy():
                await envoys.start_calling(real)
            await announce("start")
            own = time.process_time()
            async with mesh.measuring(costs, quiet=1):
                await mesh.start()
            before, own = mesh.cpu_seconds(), time.process_time() - own
            await asyncio.sleep(seconds)
            yield [
                *_describe("all start at once", costs, time_goal="60"),
                Figure("all start at once: CPU of the simulated Envoys", own, "s"),
                Figure("at rest: CPU", 100 * (mesh.cpu_seconds() - before) / seconds, "% of a core"),
            ]
            await announce("single changes")
            yield await _change(mesh, phases, rounds)
            if "rollout" in phases:
                await announce("rollout")
                yield await _roll_out(mesh, seconds)
            memory = sum(map(resident_bytes, mesh.cluster.pids)) - empty
            yield [Figure("memory beyond that of the empty servers", memory / 1e6, "MB", goal="1,000")]
            if has_forms:
                await announce("forms")
                redirect_virtual_addresses()
                yield await envoys.compare_forms(seconds)
            if "failover" in phases:
                await announce("failover")
                yield await _kill_server(
                    mesh, envoys.find_server() if envoys.calling else mesh.cluster.leader(), seconds
                )
            if envoys.calling:
                yield [
                    Figure("real Envoys: failed calls", envoys.calls[False], "", envoys.calls.total(), "in all", "none")
                ]
            await announce("the end")


async def run(full: bool) -> list[Figure]:
    """Measure three sizes; with `full` up to 1,000 services and 2,000 sidecars."""
    figures = list[Figure]()
    for services, proxies in FULL if full else SMALL:
        for form, first_calls in (("all", False), ("first call", True)):
            mix, phases = Mix(services, proxies, first_calls=first_calls), PHASES if first_calls else PHASES[1:]
            async for rows in measure(mix, phases, rounds=5 if full else 1, seconds=30 if full else 3):
                figures += (row._replace(name=f"{services:,} x {proxies:,}, {form}: {row.name}") for row in rows)
    return figures


def main() -> None:
    """Measure the mesh that the arguments describe."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.mesh", description="One size and mix of the mesh")
    add = parser.add_argument
    add("--services", type=int, default=Mix().services)
    add("--proxies", type=int, default=Mix().proxies, help="simulated Envoys, two for each service")
    add("--http", type=float, default=Mix().http, help="the share of HTTP services")
    add("--pods", action="store_true", help="Pods under -replace=istio instead of plain instances")
    add("--namespaces", type=int, default=1, help="mirrored Kubernetes namespaces")
    add("--intentions", type=int, default=0, help="exact ones for each identity, instead of a wildcard")
    add("--no-traffic", dest="traffic", action="store_false", help="the Envoys do not count traffic")
    add("--first-calls", action="store_true", help="the Envoys load a service when it is first dialed")
    add("--called", type=int, default=Mix().called, help="the services that each of those dials")
    add("--phases", nargs="*", choices=PHASES, default=PHASES, help="those after the start")
    add("--real", type=int, default=2, help="real Envoys")
    add("--rounds", type=int, default=3, help="of each single change")
    add("--seconds", type=float, default=5, help="of the rollout, and at rest")
    add("--pause", action="store_true", help="print the servers' PIDs and wait for Enter before each phase")
    chosen = vars(parser.parse_args())
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))  # Stops the servers too.

    async def show() -> None:
        async for figures in measure(Mix(*map(chosen.pop, Mix._fields)), **chosen):
            print_table(figures)

    uvloop.run(show())


if __name__ == "__main__":
    main()
