"""The age of scheduled snapshots, as the snapshot agent's lock shows it."""

import pytest

from agent.diagnostics.snapshot_agents import read_age
from agent.snapshot_agent.schedule import Outcome, Schedule

SECOND, NOW = 10**9, 1_800_000_000


def test_the_store_with_the_oldest_snapshot_counts():
    schedule = Schedule(["0:disk", "1:bucket"], 3600 * SECOND, 30 * SECOND)
    assert read_age(schedule.dump(), NOW) is None
    schedule.record_snapshot(NOW * SECOND, dict.fromkeys(("0:disk", "1:bucket"), Outcome(True)), NOW * SECOND)
    later = (NOW + 7200) * SECOND
    schedule.record_snapshot(later, {"0:disk": Outcome(True), "1:bucket": Outcome(False, "full")}, later)
    assert read_age(schedule.dump(), NOW + 7200) == (7200, 3600)
    assert [read_age(schedule.dump(), NOW + age).is_overdue for age in (7500, 7501)] == [False, True]


@pytest.mark.parametrize("value", [b"", b"[1]", b"\xff", b'{"0:disk": 1}', b'{"interval": "1h", "0:disk": 1}'])
def test_the_lock_of_another_program_or_release_has_no_age(value):
    assert read_age(value, NOW) is None
