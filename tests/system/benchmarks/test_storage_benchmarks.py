"""The benchmark of storage takes a snapshot in this process, so it must keep up with how Raft is started."""

from benchmarks.storage import pauses


async def test_pauses_are_measured_while_a_snapshot_is_taken() -> None:
    figures = await pauses(100)
    assert len(figures) == 4 and figures[-1].value > 0
