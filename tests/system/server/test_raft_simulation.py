"""Thousands of hostile schedules; `simulated_cluster.py` says what happens in them and what must hold.

`LICTOR_RAFT_SCHEDULES=N` runs N of them (1000000 take a night); `LICTOR_RAFT_SEED=N` repeats one.
"""

import os
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import pytest

from tests.server.raft.simulated_cluster import Cluster, Faults
from tests.system.server.raft_profiles import STEPS, build

SCHEDULES = int(os.environ.get("LICTOR_RAFT_SCHEDULES", "2000"))
BATCH = 100


def run_batch(first: int, count: int) -> tuple[int, int, int, int]:
    """Run schedules; returns how much happened in them. Raises AssertionError that names the seed."""
    applied = elections = snapshots = changes = 0
    for seed in range(first, first + count):
        try:
            cluster = build(seed).run(STEPS)
        except Exception as error:
            raise AssertionError(f"LICTOR_RAFT_SEED={seed}: {type(error).__name__}: {error}") from error
        applied += cluster.applied_up_to
        elections += cluster.elections
        snapshots += cluster.snapshots_sent
        changes += cluster.changes
    return applied, elections, snapshots, changes


@pytest.mark.timeout(900)
def test_schedules_keep_every_invariant() -> None:
    if "LICTOR_RAFT_SEED" in os.environ:
        run_batch(int(os.environ["LICTOR_RAFT_SEED"]), 1)
        return
    batches = range(0, SCHEDULES, BATCH)
    with ProcessPoolExecutor(2, mp_context=get_context("spawn")) as pool:
        totals = [sum(column) for column in zip(*pool.map(run_batch, batches, [BATCH] * len(batches)), strict=True)]
    applied, elections, snapshots, changes = (total / SCHEDULES for total in totals)
    # The schedules are only useful if a lot happens in them.
    assert applied > 30 and elections > 2 and snapshots > 1 and changes > 1


@pytest.mark.parametrize("seed", range(90))
def test_a_healed_cluster_makes_progress(seed: int) -> None:
    cluster = build(seed).run(STEPS)
    before = cluster.applied_up_to
    cluster.heal()
    assert cluster.applied_up_to > before + 5
    leader = cluster.some_leader()
    assert leader is not None
    members = [cluster.servers[name] for name in leader.core.configuration.members()]
    assert {server.core.term for server in members if server.up} == {leader.core.term}
    assert all(server.applied > before for server in members if server.up)


@pytest.mark.timeout(900)
def test_a_server_that_lost_its_disk_never_votes_as_its_old_self() -> None:
    lost = applied = 0
    for seed in range(300):
        cluster = build(seed, "lost-disks").run(STEPS)
        lost += cluster.disks_lost
        applied += cluster.applied_up_to
    assert lost > 400 and applied > 300 * 30


def test_bit_rot_is_refused_and_never_served() -> None:
    refused = 0
    for seed in range(150):
        cluster = Cluster(seed, Faults(rot=0.5, change=0.0)).run(STEPS)
        refused += sum(bool(server.broken) for server in cluster.servers.values())
    assert refused > 20
