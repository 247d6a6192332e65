"""An ordinary busy minute: CPU time of a server and a client agent while instances and keys change, beside Consul.

They hold 100 services of 30 instances and take 24 writes a second; `benchmarks.support.fleet` has the listeners. Each
row runs in a new cluster, since agents go on following what was asked of them, and one program after the other.
`python -m benchmarks.busy` measures one row of any mix, size and seed.
"""

import argparse
import asyncio
import signal
import sys
import time
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import uvloop

from benchmarks.http import BELOW, HALF, TENTH
from benchmarks.support.clusters import ConsulCluster, LictorCluster, eventually
from benchmarks.support.fleet import LISTENERS, Size, every, fleet_in, secured
from benchmarks.support.measure import Figure, percentile, print_table, resident_bytes
from eventloop.open_files import raise_file_limit

THIRD = "a third of Consul's"
WATCHERS = ("scrape", "templates", "routers", "keys")


class Row(NamedTuple):
    """One load: kinds of listeners in a fleet of some size, with the goal for the CPU time of each agent."""

    name: str
    listeners: Sequence[str]
    goal: str = ""
    size: Size = Size()
    is_detailed: bool = False
    """Whether waits, writes and memory are shown too."""
    only_flaps: bool = False
    """Whether the only writes are ten changes of health a second."""


def all_watchers(scale: int) -> Row:
    """Return the row of all listeners but DNS, with `scale` times the usual number of services and their watchers."""
    size = Size(100 * scale)
    return Row(f"all but DNS, {size.services * size.instances:,} instances", WATCHERS, THIRD, size, is_detailed=True)


ROWS = (
    Row("400 watchers of service health", ("scrape", "templates"), HALF),
    Row("two watchers of all checks", ("routers",), THIRD),
    Row("100 watchers of keys", ("keys",), HALF),
    Row("200 DNS queries a second", ("dns",), TENTH),
    all_watchers(1),
)
ONE_SERVICE = Row("one service of 5,000 instances", ("few",), size=Size(1, 5000), is_detailed=True, only_flaps=True)


async def measure(cluster: LictorCluster, row: Row, seconds: float, seed: int) -> list[Figure]:
    """Start a cluster and return its figures over `seconds`, after a third as many of warming up."""
    with secured(cluster):
        async with fleet_in(cluster, row.size, seed) as fleet:
            writers = [every(10, fleet.flap)] if row.only_flaps else fleet.writers()
            async with fleet.playing([*writers, *(job for kind in row.listeners for job in fleet.listeners(kind))]):
                await asyncio.sleep(seconds / 3)
                fleet.counts.clear()
                fleet.waits.clear()
                before, began = fleet.cpu_seconds(), time.monotonic()
                await asyncio.sleep(seconds)
                after, took = fleet.cpu_seconds(), time.monotonic() - began
                counts, waits = fleet.counts.copy(), fleet.waits.copy()
                # A forked child may end while it is read.
                memory = [eventually(partial(resident_bytes, pid), "the memory of an agent") for pid in cluster.pids]
    roles = ("server", "client agent")
    figures = [
        Figure(f"{role}, CPU for each second", (end - begin) / took * 1e3, "ms", goal=row.goal)
        for role, begin, end in zip(roles, before, after, strict=True)
    ]
    figures += [Figure(f"{name} a second", counts[name] / took, "") for name in ("responses", "errors")]
    if row.is_detailed:
        figures.append(Figure("writes a second", counts["writes"] / took, ""))
        for name, share in (("median", 0.5), ("99th percentile", 0.99)) if waits else ():
            figures.append(Figure(f"a watcher's wait, {name}", percentile(waits, share) * 1e3, "ms", goal=BELOW))
        figures += [Figure(f"{role}, memory", size / 1e6, "MB") for role, size in zip(roles, memory, strict=True)]
    return figures


async def table(rows: Sequence[Row], seconds: float, seed: int = 1) -> list[Figure]:
    """Return the figures of each row, beside Consul's if it is installed. Errors are shown only if there were any."""
    raise_file_limit()
    figures = []
    for row in rows:
        ours, theirs, label = await measure(LictorCluster(1, 1), row, seconds, seed), {}, ""
        if ConsulCluster.installed():
            consul = ConsulCluster(1, 1)
            theirs, label = {one.name: one.value for one in await measure(consul, row, seconds, seed)}, consul.label
        figures += [
            one._replace(name=f"{row.name}: {one.name}", other=theirs.get(one.name), counterpart=label)
            for one in ours
            if not one.name.startswith("errors") or one.value or theirs.get(one.name)
        ]
    return figures


async def run(full: bool) -> list[Figure]:
    """Return the results; `full` runs longer, and adds fleets of five and ten times the size."""
    larger = (all_watchers(5), all_watchers(10)) if full else ()
    return await table((*ROWS, *larger, ONE_SERVICE), 30 if full else 10)


def main() -> None:
    """Measure the row that the arguments describe."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.busy", description="One row of the busy minute")
    parser.add_argument("listeners", nargs="+", choices=(*LISTENERS, "few"))
    parser.add_argument("--services", type=int, default=Size().services)
    parser.add_argument("--instances", type=int, default=Size().instances, help="of each service")
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--seed", type=int, default=1)
    chosen = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))  # Stops the agents too.
    row = Row(", ".join(chosen.listeners), chosen.listeners, "", Size(chosen.services, chosen.instances), True)
    print_table(uvloop.run(table((row,), chosen.seconds, chosen.seed)))


if __name__ == "__main__":
    main()
