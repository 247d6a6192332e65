"""Three servers with thousands of agents: the cost per agent, how fast changes spread, and a total outage.

Some are real client agents; `benchmarks.support.many_clients` simulates the others. `python -m benchmarks.datacenter
REAL OTHERS` runs one size.
"""

import contextlib
import json
import re
import subprocess
import sys
import time
from collections.abc import Iterator

from benchmarks.support.clusters import LictorCluster, eventually, request
from benchmarks.support.measure import Figure, memory_together, precise_cpu_seconds, print_table, resident_bytes

SERVERS = 3
STEADY_SECONDS = 60.0
OUTAGE_SECONDS = 45.0
"""Long enough for the pool to declare the servers dead."""
TIMEOUT = 600.0


class Datacenter(LictorCluster):
    """Servers, and client agents as further members."""

    def __init__(self, clients: int) -> None:
        super().__init__(SERVERS + clients)
        self.clients = range(SERVERS, SERVERS + clients)
        self.seeds = [f"127.0.0.1:{port}" for port in self.serf[:SERVERS]]
        for member in range(SERVERS + clients):
            path = self.folder / f"{member}.json"
            config = json.loads(path.read_text()) | {"retry_join": self.seeds, "bootstrap_expect": SERVERS}
            if member in self.clients:  # An address of its own, as servers limit the connections of each.
                config |= {"server": False, "bootstrap_expect": 0, "bind_addr": f"127.101.0.{member}"}
                config |= {"retry_join": [self.seeds[member % SERVERS]], "retry_interval": "30s"}
            path.write_text(json.dumps(config))

    def count_healthy(self) -> int:
        """Return the number of nodes whose agents are alive according to the catalog."""
        return len(self.json(0, "/v1/health/state/passing?filter=CheckID==serfHealth"))

    def size_of_pool(self, member: int) -> int:
        """Return the size of the pool as one member sees it, excluding members that are gone."""
        stats = self.json(member, "/v1/agent/self")["Stats"]["serf_lan"]
        return int(stats["members"]) - int(stats["failed"]) - int(stats["left"])

    def longest_hold(self) -> float:
        """Return the longest event loop stall that any agent reported, in milliseconds."""
        logs = "".join(path.read_text() for path in self.folder.glob("*.log"))
        return max(map(float, re.findall(r"held the event loop for (\d+) ms", logs)), default=0.0)


@contextlib.contextmanager
def many_clients(count: int, seeds: list[str]) -> Iterator["subprocess.Popen[str]"]:
    """Run the process that simulates `count` agents."""
    words = [sys.executable, "-m", "benchmarks.support.many_clients", str(count), *seeds]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def ask(process: "subprocess.Popen[str]", line: str = "") -> dict[str, int]:
    """Return the state of the simulated clients."""
    assert process.stdout is not None
    print(line, file=process.stdin, flush=True)
    time.sleep(0.2)
    state: dict[str, int] = json.loads(process.stdout.readline() or sys.exit("the many clients have ended"))
    return state


def settled(agents: int) -> int:
    """Return how many of `agents` count as all of them: one in a thousand may be in the middle of being replaced."""
    return agents - agents // 1000


def measure(real: int, others: int, seconds: float = STEADY_SECONDS, outage: float = OUTAGE_SECONDS) -> list[Figure]:
    """Run one datacenter."""
    cluster, size = Datacenter(real + 1), SERVERS + real + 1 + others
    *clients, newcomer = cluster.clients
    with contextlib.closing(cluster), contextlib.ExitStack() as stack:
        for member in range(SERVERS):
            cluster.start(member)
        cluster.leader()
        time.sleep(3)
        empty = sum(map(resident_bytes, cluster.pids))
        many = stack.enter_context(many_clients(others, cluster.seeds))
        eventually(lambda: ask(many)["synced"] >= settled(others), "the many to register", TIMEOUT)
        for member in clients:
            cluster.start(member)
            eventually(lambda: cluster.size_of_pool(member) >= others, "a client to join", TIMEOUT)  # noqa: B023
        eventually(lambda: cluster.count_healthy() >= settled(size - 1), "all to be in the catalog", TIMEOUT)

        time.sleep(seconds / 2)  # Until all queries have caught up.
        members, at_start = [*range(SERVERS), *clients], ask(many)["suspected"]
        before, began = [precise_cpu_seconds(cluster.pid(member)) for member in members], time.monotonic()
        time.sleep(seconds)
        scale = 1000 / (time.monotonic() - began)
        cpu = [(precise_cpu_seconds(cluster.pid(member)) - before[member]) * scale for member in members]
        memory = [resident_bytes(cluster.pid(member)) for member in range(SERVERS)]
        figures = [  # Agents start with the first server they discover, and take minutes to rebalance.
            Figure("CPU of the busiest server", max(cpu[:SERVERS]), "ms/s"),
            Figure("CPU of all servers for each agent", sum(cpu[:SERVERS]) * 1000 / size, "us/s"),
            Figure("memory of the largest server", max(memory) / 1e6, "MB"),
            Figure("memory of all servers for each agent", (sum(memory) - empty) / 1000 / size, "kB"),
            Figure("CPU of a client agent", sum(cpu[SERVERS:]) / real, "ms/s"),
            Figure("memory of a client agent", memory_together([cluster.pid(clients[0])]) / 1e6, "MB"),
            Figure("from an agent's start until it knows the pool", _time_to_join(cluster, newcomer, size), "s"),
            Figure("living agents that were suspected while the others started", at_start, ""),
            Figure("living agents that were suspected afterwards", ask(many)["suspected"] - at_start, ""),
            Figure("living agents that were called dead", ask(many)["called dead"], ""),
            Figure("from the first leader until all are served again", _outage(cluster, many, others, outage), "s"),
            Figure("longest turn of any event loop above 50 ms", cluster.longest_hold(), "ms"),
        ]
        eventually(lambda: cluster.count_healthy() >= settled(size - 1), "all to be in the catalog again", TIMEOUT)
    return [figure._replace(name=f"{size:,} agents: {figure.name}") for figure in figures]


def _time_to_join(cluster: Datacenter, member: int, size: int) -> float:
    began = time.monotonic()
    cluster.start(member)
    eventually(lambda: cluster.size_of_pool(member) >= settled(size - 1), "a client to join", TIMEOUT)
    return time.monotonic() - began


def _outage(cluster: Datacenter, many: "subprocess.Popen[str]", others: int, seconds: float) -> float:
    """Kill all servers, and start them later; return the seconds from the first leader until all agents are served."""
    for member in range(SERVERS):
        cluster.kill(member)
    time.sleep(seconds)
    ask(many, "mark")
    for member in range(SERVERS):
        cluster.start(member)
    eventually(lambda: any(cluster.json(member, "/v1/status/leader") for member in range(SERVERS)), "a leader", TIMEOUT)
    began = time.monotonic()
    for member in cluster.clients:
        eventually(lambda: request(cluster.http[member], "PUT", "/v1/kv/back", b"")[0] == 200, "a write", TIMEOUT)  # noqa: B023
    eventually(lambda: ask(many)["served"] >= settled(others), "the many to be served", TIMEOUT)
    return time.monotonic() - began


async def run(full: bool) -> list[Figure]:
    """Measure 1,000 agents; with `full` also 10,000, and 5,000 alongside 200 real ones."""
    sizes = ((5, 1000), (5, 10_000), (200, 5000)) if full else ((5, 1000),)
    return [figure for real, others in sizes for figure in measure(real, others)]


if __name__ == "__main__":
    print_table(measure(*map(int, sys.argv[1:])))
