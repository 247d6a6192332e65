"""The benchmark of storage takes a snapshot in this process, so it must keep up with how Raft is started."""

import pytest

from benchmarks.storage import pauses

pytestmark = pytest.mark.on_change("benchmarks")


async def test_pauses_are_measured_while_a_snapshot_is_taken() -> None:
    figures = await pauses(100)
    assert len(figures) == 4 and figures[-1].value > 0
