"""Real processes under faults keep the guarantees of `docs/consistency.md`.

Servers and a client agent run in network namespaces. In a round, one fault after the other is injected and healed,
while some clients use a handful of keys, whose history must be linearizable, and `witnesses` check all else. A round
ends with a restore. The order of faults, their victims and their times come from a seed.

    LICTOR_FAULT_MINUTES=60 .venv/bin/python -m pytest -s tests/system/cluster/test_faults.py

is the long run, in clusters of five and of three servers that begin with the last release and are upgraded under load.
LICTOR_FAULT_SEED gives other choices; LICTOR_FAULT_KINDS=pause,kill restricts the faults.
"""

import base64
import json
import math
import os
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path

import pytest

from tests.support.linearizable import check_keys
from tests.support.load import Clients, Record, missing
from tests.support.netns import Network, SmallDisk
from tests.support.servers import PORTS, Cluster, ServerInNamespace
from tests.system.cluster.faults import RECOVERY, Faults
from tests.system.cluster.witnesses import DNS_PORT, Witnesses
from tests.system.upgrade.releases import RELEASES, checkout, program

MINUTES = float(os.environ.get("LICTOR_FAULT_MINUTES", "0"))
CLUSTERS = math.ceil(MINUTES / 15) or 1
SEED = int(os.environ.get("LICTOR_FAULT_SEED", "1"))
"""Fixed by default, so that every change is tested against the same faults."""
DISK_BYTES = 12 << 20
"""Less than the log reserves ahead, so that a full disk shows at the next write."""
MAJORITY_GOES_ON = ("partition", "moving", "one-way", "delay", "pause", "lonely-pause", "disk-full")
"""Faults during which most servers reach each other, so that writes continue."""
SETTINGS = {
    "addresses": {"http": "0.0.0.0", "dns": "0.0.0.0"},
    "ports": {**PORTS, "dns": DNS_PORT},
    "session_ttl_min": "1s",
    "leave_on_terminate": False,
    "autopilot": {"cleanup_dead_servers": False, "server_stabilization_time": "1s", "last_contact_threshold": "1s"},
    "raft_snapshot_threshold": 1000,
    "raft_snapshot_interval": "5s",
    "raft_trailing_logs": 100,
}

Step = tuple[str, Callable[[], str]]


@contextmanager
def running_cluster(folder: Path, servers: int, chance: random.Random) -> Iterator[Faults]:
    with ExitStack() as stack:
        network = stack.enter_context(Network())
        disk = stack.enter_context(SmallDisk(folder / "s0" / "data", DISK_BYTES))
        cluster = Cluster(network, folder, servers, **SETTINGS)
        stack.callback(cluster.stop)
        agent = ServerInNamespace(folder / "c0", network.host("c0"), cluster.hosts, server=False, **SETTINGS)
        if MINUTES:
            for member in (*cluster.servers, agent):
                member.program = program(checkout(list(RELEASES)[-1]))
        agent.start()
        stack.callback(agent.stop, signal.SIGKILL)
        cluster.start()
        agent.ready()
        yield Faults(cluster, agent, disk, chance)


def agreed(cluster: Cluster, record: Record) -> None:
    """Check that every server eventually has every acknowledged write under `once/`."""
    for server in cluster.servers:
        deadline = time.monotonic() + RECOVERY
        while (lost := missing(record.acknowledged, server.once_keys())) and time.monotonic() < deadline:
            time.sleep(0.1)
        if lost:
            raise AssertionError(f"{server.on.name} lacks acknowledged writes: {lost}\n{cluster.logs()}")


def complaints(server: ServerInNamespace) -> list[str]:
    """The unexpected errors in a server's log, with a few lines of context."""
    lines = server.log.read_text().splitlines()
    found: list[str] = []
    for number, line in enumerate(lines):
        if any(word in line for word in ("Raft stopped", "Traceback", "never retrieved")):
            found += [f"--- {server.on.name} said:", *lines[max(0, number - 2) : number + 30]]
    return found[:200]


def same_everywhere(cluster: Cluster) -> bool:
    """Whether all servers hold the same rows."""
    found = set()
    for server in cluster.servers:
        rows = server.json("GET", "/v1/kv/?recurse&stale")
        found.add(json.dumps([(row["Key"], base64.b64decode(row["Value"] or "").decode()) for row in rows]))
    return len(found) == 1


class Run:
    """Plays rounds in one cluster, and counts what happened; `say` reports progress."""

    def __init__(self, faults: Faults, say: Callable[[str], None]) -> None:
        self._faults = faults
        self._say = say
        self.made: Counter[str] = Counter()
        self.written: Counter[str] = Counter()
        """By kind of fault, the writes that were acknowledged during it."""
        self.counts: Counter[str] = Counter()
        self.longest_recovery = 0.0

    def play_round(self, steps: list[Step], is_upgraded: bool = True) -> None:
        """Inject these faults while clients are running, and check what they saw."""
        cluster, seed = self._faults.cluster, self._faults.chance.getrandbits(32)
        agents, servers = [*cluster.servers, self._faults.agent], [server.host for server in cluster.servers]
        keys = [f"reg/{seed}/{number}" for number in range(4)]
        clients = Clients(cluster.clients, servers, keys, seed, 3 * len(servers))
        with Witnesses(cluster.clients, servers, self._faults.agent.host, seed, is_upgraded) as witnesses:
            clients.start()
            try:
                for kind, make in steps:
                    self._make_fault(kind, make, clients.record)
            finally:
                cluster.network.heal()
                record = clients.stop()
            agreed(cluster, record)
            witnesses.finish()
            cluster.servers[0].until(lambda: same_everywhere(cluster))
            cluster.servers[0].until(lambda: cluster.servers[0].json("DELETE", "/v1/kv/once/?recurse"))
            witnesses.check_restore()
        said = [line for agent in agents for line in complaints(agent)]
        assert not said, "\n".join(said)
        check_keys(record.histories)
        assert record.counts["ok"] > 10 * len(steps)
        self.counts += {"rounds": 1, "linearizable operations": record.counts["ok"], **witnesses.evidence.check()}

    def _make_fault(self, kind: str, make: Callable[[], str], record: Record) -> None:
        before = len(record.successes)
        victim = make()
        during = len(record.successes) - before
        self.made[kind] += 1
        self.written[kind] += during
        recovery = self._faults.cluster.until_writable(RECOVERY)
        self.longest_recovery = max(self.longest_recovery, recovery)
        self._say(
            f"  {kind} of {victim}: {during} writes meanwhile, through all servers {recovery:.2f} s after healing"
        )


@pytest.mark.timeout(1800 + MINUTES / CLUSTERS * 60)
@pytest.mark.parametrize("number", range(CLUSTERS))
def test_clients_get_no_wrong_answer_under_faults(
    number: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def say(text: str) -> None:
        with capsys.disabled() if MINUTES else nullcontext():
            print(text, flush=True)

    began, servers = time.monotonic(), 5 if MINUTES and number % 2 == 0 else 3
    say(f"\nfaults: seed {SEED}, {servers} servers")
    with running_cluster(tmp_path, servers, random.Random(SEED + number)) as faults:
        run = Run(faults, say)
        if MINUTES:
            agents = faults.chance.sample([*faults.cluster.servers, faults.agent], servers + 1)
            upgrades: list[Step] = [("upgrade", partial(faults.upgrade, agent)) for agent in agents]
            run.play_round([step for upgrade in upgrades for step in (upgrade, ("partition", faults.partition))], False)
        while True:
            run.play_round(faults.chance.sample(list(faults.kinds.items()), len(faults.kinds)))
            if time.monotonic() - began >= MINUTES / CLUSTERS * 60:
                break
    kinds, counts = (", ".join(f"{count} {name}" for name, count in table.items()) for table in (run.made, run.counts))
    with capsys.disabled():
        times = f"longest recovery {run.longest_recovery:.2f} s; {time.monotonic() - began:.0f} s in all"
        print(f"\nfaults: {run.made.total()} ({kinds}); {counts}; {times}")
    if MINUTES:  # A single short fault may pass while every client waits for the server that it hits.
        idle = [kind for kind in run.made if kind in MAJORITY_GOES_ON and not run.written[kind]]
        assert not idle, f"no write at all was acknowledged during {idle}"
