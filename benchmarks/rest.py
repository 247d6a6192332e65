"""CPU time and memory of an idle server and client agent, compared with Consul over the same period.

Each cluster is one server and one client agent, with their data on disk. The client has five services, each with an
HTTP check every ten seconds.
"""

import asyncio
import contextlib
import time

from benchmarks.http import counterpart, put
from benchmarks.support.clusters import ConsulCluster, LictorCluster, eventually, running
from benchmarks.support.measure import Figure, precise_cpu_seconds, resident_bytes

SERVICES = 5
RETRY_INTERVAL = "30s"
"""The default. With the other benchmarks' 200 ms, lictor's agents would wake that often to check for servers."""
ROWS = (
    ("server at rest, CPU for each second", "ms", "3"),
    ("server at rest, memory", "MB", "70"),
    ("client agent at rest, CPU for each second", "ms", "2"),
    ("client agent at rest, memory", "MB", "45"),
)
"""Name, unit and goal."""


class Rest:
    """An idle server and client agent; `port` is the services' port."""

    def __init__(self, cluster: LictorCluster, port: int) -> None:
        self.cluster = cluster
        self._began = 0.0
        self._cpu_before: list[float] = []
        for number in range(SERVICES):
            check = {"HTTP": f"http://127.0.0.1:{port}/2", "Interval": "10s"}
            put(cluster.http[1], "/v1/agent/service/register", {"Name": f"s{number}", "Port": port, "Check": check})

    def is_healthy(self) -> bool:
        """Return whether all checks have run, and are passing in the catalog."""
        checks = self.cluster.json(0, "/v1/health/state/passing")
        return sum(bool(check["ServiceID"]) for check in checks) == SERVICES

    def begin(self) -> None:
        """Begin to count CPU time."""
        self._began, self._cpu_before = time.monotonic(), list(map(precise_cpu_seconds, self.cluster.pids))

    def end(self) -> list[float]:
        """Return the figures of `ROWS`."""
        seconds, figures = time.monotonic() - self._began, []
        for pid, before in zip(self.cluster.pids, self._cpu_before, strict=True):
            figures += [(precise_cpu_seconds(pid) - before) / seconds * 1e3, resident_bytes(pid) / 1e6]
        return figures


async def run(full: bool) -> list[Figure]:
    """Return the results over one minute, or with `full` over five."""
    with contextlib.ExitStack() as stack:
        _, port = stack.enter_context(counterpart("bare"))
        clusters = [LictorCluster(1, 1, retry_interval=RETRY_INTERVAL)]
        if ConsulCluster.installed():
            clusters.append(ConsulCluster(1, 1))
        resting = [Rest(stack.enter_context(running(cluster)), port) for cluster in clusters]
        for rest in resting:
            eventually(rest.is_healthy, "passing checks")
        for rest in resting:
            rest.begin()
        await asyncio.sleep(300 if full else 60)
        ours, *theirs = (rest.end() for rest in resting)
    label = resting[1].cluster.label if theirs else ""
    return [
        Figure(name, ours[row], unit, theirs[0][row] if theirs else None, label, goal)
        for row, (name, unit, goal) in enumerate(ROWS)
    ]
