"""Thousands of transparent sidecars on three servers with ACLs: what their start, a change and a lost server cost.

This process simulates the Envoys. A few real ones, the sidecars of one more service, carry calls to each other all the
time. `python -m benchmarks.mesh` takes other sizes and mixes.
"""

import argparse
import asyncio
import json
import re
import signal
import statistics
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Collection

import aiohttp
import uvloop

from agent.proxies.envoy_binary import find_envoy
from benchmarks.http import counterpart
from benchmarks.sidecars import Processes, answers
from benchmarks.support.clusters import eventually, request
from benchmarks.support.large_mesh import Cost, LargeMesh, Mix, large_mesh
from benchmarks.support.measure import Figure, precise_cpu_seconds, print_table, resident_bytes
from benchmarks.support.simulated_envoys import until_all
from eventloop.open_files import raise_file_limit
from mesh.envoy.bootstrap.config import Address, compose_bootstrap
from tests.support.process import free_ports

PHASES = ("instance", "service", "route", "rollout", "failover")
RATE = 5
"""Instances that a rollout replaces in a second."""
SMALL, FULL = ((10, 20), (20, 40), (40, 80)), ((250, 500), (500, 1000), (1000, 2000))
"""Services and proxies."""


class _RealEnvoys:
    """Real Envoys, and the calls through their upstream listeners."""

    def __init__(self, mesh: LargeMesh, processes: Processes) -> None:
        self._mesh, self._processes = mesh, processes
        self.pids: list[int] = []
        self._ports: list[tuple[int, int]] = []
        self.calls: Counter[bool] = Counter()
        """By their success."""

    async def start(self, count: int, app: int) -> None:
        """Start them as the sidecars of a new service, whose program is at the port `app`."""
        mesh, service = self._mesh, self._mesh.services
        mesh.services += 1
        await mesh.define(service)
        for _ in range(count):
            instance, (public, upstream, outbound, admin) = mesh.compose(service), free_ports(4)
            proxy = instance[1]["Service"]
            target = {f"Destination{key}": value for key, value in mesh.name(service).items()}
            proxy["Port"] = public
            proxy["Proxy"] |= {"LocalServicePort": app, "Upstreams": [{**target, "LocalBindPort": upstream}]}
            proxy["Proxy"]["TransparentProxy"] = {"OutboundListenerPort": outbound}
            await mesh.register(instance)
            options = (await mesh.log_in(instance))._replace(admin=Address("127.0.0.1", admin))
            words = ("--config-yaml", json.dumps(compose_bootstrap(options)), "--disable-hot-restart")
            self.pids.append(self._processes.spawn(str(find_envoy()), *words, "--concurrency", "1"))
            self._ports.append((upstream, admin))
        if mesh.mix.intentions:
            sources = [{**mesh.name(service), "Action": "allow"}]
            await mesh.put("config", {"Kind": "service-intentions", **mesh.name(service), "Sources": sources})
        for port, _ in self._ports:
            eventually(lambda: all(answers(port) for _ in range(2 * count)), "the real Envoys", 600)  # noqa: B023
        mesh.tasks += (asyncio.create_task(self._call(port)) for port, _ in self._ports)

    async def _call(self, port: int) -> None:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=30)) as http:
            while True:
                try:
                    async with http.get(f"http://127.0.0.1:{port}/100") as response:
                        self.calls[len(await response.read()) == 100 and response.status == 200] += 1
                except (aiohttp.ClientError, TimeoutError):
                    self.calls[False] += 1
                await asyncio.sleep(0.05)

    def find_server(self) -> int:
        """Return the server that configures the first of them."""
        clusters = request(self._ports[0][1], "GET", "/clusters")[1].decode()
        port = re.findall(r"local_agent::[\d.]+:(\d+)::rq_active::[1-9]", clusters)[0]
        return self._mesh.cluster.grpc.index(int(port))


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
    mesh.cluster.kill(server)
    async with mesh.measuring(costs, quiet=1):
        await until_all(mesh.envoys, lambda envoy: envoy.port not in (0, port) and envoy.is_ready)
    figures = _describe(f"{name} is killed", costs, time_goal="20")
    await asyncio.sleep(seconds)
    listing = await mesh.request("GET", "connect/proxies?outdated")
    closed = sum(bool(row["ClosedPorts"] or row["IsDiverted"]) for row in listing["Proxies"])
    return [
        *figures,
        Figure("after that: proxies that are not current", len(listing["Proxies"]), "", listing["Total"], "in all"),
        Figure("after that: proxies that are closed or diverted", closed, "", goal="none"),
    ]


async def measure(
    mix: Mix, phases: Collection[str] = PHASES, real: int = 2, rounds: int = 3, seconds: float = 5, pause: bool = False
) -> AsyncIterator[list[Figure]]:
    """Yield the figures of each phase. `seconds` is the length of the rollout; with `pause`, each waits for Enter."""
    raise_file_limit()
    with counterpart("bare") as (_, app), Processes() as processes:
        async with large_mesh(mix) as mesh:

            async def announce(phase: str) -> None:
                if pause:
                    print(f"servers {mesh.cluster.pids}, logs in {mesh.cluster.folder}; Enter for: {phase}", flush=True)
                    await asyncio.to_thread(sys.stdin.readline)

            empty, envoys, costs = (
                sum(map(resident_bytes, mesh.cluster.pids)),
                _RealEnvoys(mesh, processes),
                list[Cost](),
            )
            await mesh.fill()
            if real and find_envoy():
                await envoys.start(real, app)
                yield [Figure("a real Envoy: CPU of its start", precise_cpu_seconds(envoys.pids[-1]), "s")]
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
            if "failover" in phases:
                await announce("failover")
                yield await _kill_server(mesh, envoys.find_server() if envoys.pids else mesh.cluster.leader(), seconds)
            if envoys.pids:
                yield [
                    Figure("a real Envoy: memory", resident_bytes(envoys.pids[-1]) / 1e6, "MB"),
                    Figure(
                        "real Envoys: failed calls", envoys.calls[False], "", envoys.calls.total(), "in all", "none"
                    ),
                ]
            await announce("the end")


async def run(full: bool) -> list[Figure]:
    """Measure three sizes; with `full` up to 1,000 services and 2,000 sidecars."""
    return [
        figure._replace(name=f"{services:,} x {proxies:,}: {figure.name}")
        for services, proxies in (FULL if full else SMALL)
        async for figures in measure(Mix(services, proxies), rounds=5 if full else 1, seconds=30 if full else 3)
        for figure in figures
    ]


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
