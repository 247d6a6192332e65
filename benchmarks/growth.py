"""How the cost of each main job grows at 10 and 100 times its usual size: CPU time of one server.

A job either concerns one item and must cost the same at any size, or all items and may grow with them.
`python -m benchmarks.growth docs/growth.svg` also draws the result.
"""

import asyncio
import itertools
import math
import statistics
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import NamedTuple

import uvloop

from agent.proxies.envoy_binary import find_envoy
from benchmarks import sidecars, watchers
from benchmarks.http import LIMITS, put, register
from benchmarks.support.clusters import LictorCluster, eventually, request, running
from benchmarks.support.measure import Figure, precise_cpu_seconds, print_table
from tests.support.process import free_ports

FACTORS = (1, 10, 100)
SAME, LINEAR = "the same", "in proportion"
Costs = dict[tuple[str, str], float]
"""CPU microseconds by job and how it may grow."""
Scenario = Callable[[LictorCluster, list[int], int], AsyncIterator[Costs]]
"""Grows a server's state to each of the given sizes, and measures it there for the given number of rounds."""
_numbers = itertools.count()


class Curve(NamedTuple):
    """The costs of a job at each of `FACTORS` times its usual size."""

    name: str
    may_grow: str
    costs: list[float]


async def _cost(
    pids: list[int], work: Callable[[], object], turns: int, repeats: int = 10, settle: float = 0.01
) -> float:
    """Return the median CPU microseconds of some work, including its effects within `settle` seconds."""
    costs = []
    await asyncio.sleep(0.5)
    for _ in range(turns):
        before = sum(map(precise_cpu_seconds, pids))
        for _ in range(repeats):
            work()
        await asyncio.sleep(settle)
        costs.append((sum(map(precise_cpu_seconds, pids)) - before) / repeats * 1e6)
    return statistics.median(costs)


def _get(server: LictorCluster, path: str) -> None:
    """Read without the cache of responses."""
    status, body = request(server.http[0], "GET", f"{path}{'&' if '?' in path else '?'}n={next(_numbers)}")
    if status != 200:
        raise RuntimeError(f"{path}: {status} {body[:200]!r}")


def _two_jobs(item: str, path: str, write: Callable[[LictorCluster, int], object]) -> Scenario:
    """Return the scenario that changes one item, and reads all of them after a change."""

    async def scenario(server: LictorCluster, sizes: list[int], turns: int) -> AsyncIterator[Costs]:
        def change_and_read() -> None:
            write(server, 0)
            _get(server, path)

        for start, size in itertools.pairwise((0, *sizes)):
            for number in range(start, size):
                write(server, number)
            yield {
                (f"{item}: change one", SAME): await _cost(server.pids, lambda: write(server, 0), turns),
                (f"{item}: change one, read all", LINEAR): await _cost(server.pids, change_and_read, turns, 2),
            }

    return scenario


def _write_instance(server: LictorCluster, number: int) -> None:
    register(server.http[0], "web", number, f"n{number}", Output=str(next(_numbers)))


def _write_service(server: LictorCluster, number: int) -> None:
    service = {"Service": f"s{number}", "Tags": [str(next(_numbers))]}
    put(server.http[0], "/v1/catalog/register", {"Node": f"n{number // 10}", "Address": "10.0.0.1", "Service": service})


def _write_key(server: LictorCluster, number: int) -> None:
    put(server.http[0], f"/v1/kv/list/{number}", b"%0100d" % next(_numbers))


def _write_intention(server: LictorCluster, number: int) -> None:
    path = f"/v1/connect/intentions/exact?source=s{number % 5}&destination=d{number // 5}"
    put(server.http[0], path, {"Action": "allow", "Description": str(next(_numbers))})


async def _watchers(server: LictorCluster, sizes: list[int], turns: int) -> AsyncIterator[Costs]:
    for size in sizes:
        async with watchers.watching(server.http[0], size) as connections:
            waves = [await watchers.wake_once(server, connections) for _ in range(turns)]
        yield {("watchers of a key: wake all", LINEAR): statistics.median(wave.waking for wave in waves) * 1e6}


async def _proxies(server: LictorCluster, sizes: list[int], turns: int) -> AsyncIterator[Costs]:
    """Change the port of one service's upstream, in one Envoy for the whole host."""

    def move_upstream(number: int) -> None:
        (port,) = free_ports(1)
        sidecars.register(server, f"s{number}", 1, {"db": port}, public[number])
        eventually(lambda: sidecars.listens(port), "an upstream's port")

    public = free_ports(sizes[-1])
    with sidecars.Processes() as processes:
        envoy = processes.envoy(server, "-host")
        for start, size in itertools.pairwise((0, *sizes)):
            for number in range(start, size):
                move_upstream(number)
            yield {
                (f"proxy on a host: change one, {name}", SAME): await _cost(
                    pids, lambda: move_upstream(0), turns, 1, 0.1
                )
                for name, pids in (("agent", server.pids), ("Envoy", [envoy]))
            }


SCENARIOS: list[tuple[int, Scenario]] = [
    (20, _two_jobs("instances of a service", "/v1/health/service/web", _write_instance)),
    (100, _two_jobs("services", "/v1/catalog/services", _write_service)),
    (100, _two_jobs("keys below a prefix", "/v1/kv/list/?recurse", _write_key)),
    (50, _two_jobs("intentions", "/v1/connect/intentions", _write_intention)),
    (100, _watchers),
    (1, _proxies),
]
"""Each scenario, with its usual size."""


async def measure(factors: tuple[int, ...], turns: int) -> list[Curve]:
    """Run each scenario on a new server."""
    curves = []
    for usual, scenario in SCENARIOS:
        if scenario is _proxies and not find_envoy():
            continue
        with running(LictorCluster(1, **LIMITS)) as server:
            steps = [costs async for costs in scenario(server, [usual * factor for factor in factors], turns)]
        curves += [Curve(f"{usual} {job[0]}", job[1], [costs[job] for costs in steps]) for job in steps[0]]
    return curves


def to_figures(curves: list[Curve]) -> list[Figure]:
    """Compare each larger size with the usual one."""
    return [
        Figure(f"{factor} x {curve.name}", cost, "us", curve.costs[0], "at 1 x", curve.may_grow)
        for curve in curves
        for factor, cost in zip(FACTORS[1:], curve.costs[1:], strict=False)
    ]


def draw(curves: list[Curve]) -> str:
    """Return an SVG with a small chart for each curve: both axes are logarithmic, and a dashed line is the goal."""
    width, height, columns = 250, 170, 3
    parts = []
    for number, curve in enumerate(curves):
        points = [
            (35 + 90 * step, 130 - 38 * math.log10(cost / curve.costs[0])) for step, cost in enumerate(curve.costs)
        ]
        what, _, job = curve.name.partition(": ")
        parts += [
            f'<g transform="translate({number % columns * width} {number // columns * height})">',
            f'<text x="125" y="18" font-weight="bold">{what}</text><text x="125" y="33">{job}</text>',
            f'<path d="M35 130 215 {54 if curve.may_grow == LINEAR else 130}" stroke="#888" stroke-dasharray="4"/>',
            f'<path d="M{" ".join(f"{x} {y:.0f}" for x, y in points)}" stroke="#1f63c6" stroke-width="2" fill="none"/>',
        ]
        for (x, y), cost, factor in zip(points, curve.costs, FACTORS, strict=False):
            parts += [
                f'<circle cx="{x}" cy="{y:.0f}" r="3" fill="#1f63c6"/>',
                f'<text x="{x}" y="{y - 8:.0f}">{cost / 1000:.{2 if cost < 1000 else 1}f} ms</text>',
                f'<text x="{x}" y="158" fill="#555">{factor} &#215;</text>',
            ]
        parts.append("</g>")
    size = f'width="{columns * width}" height="{math.ceil(len(curves) / columns) * height}"'
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12" text-anchor="middle">'
    )
    return "\n".join((head, f'<rect {size} fill="white"/>', *parts, "</svg>", ""))


async def run(full: bool) -> list[Figure]:
    """Return the results; `full` runs more rounds."""
    return to_figures(await measure(FACTORS, 15 if full else 7))


if __name__ == "__main__":
    result = uvloop.run(measure(FACTORS, 15))
    print_table(to_figures(result))
    Path(sys.argv[1]).write_text(draw(result))
