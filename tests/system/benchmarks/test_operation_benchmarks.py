"""The benchmarks of checks and of operations run at a small scale. The figures are not checked."""

import pytest

from benchmarks import checks, operations


async def test_every_operation_is_measured_at_both_agents() -> None:
    rows = [row._replace(count=20) for row in operations.ROWS]
    figures = await operations.table(1, rows)
    assert len({figure.name for figure in figures}) == 3 * len(rows)


async def test_every_kind_of_check_passes(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (("CHECKS", 3), ("INTERVAL", 1), ("SETTLE_SECONDS", 3)):
        monkeypatch.setattr(checks, name, value)
    assert len(await checks.table(1)) == len(checks.KINDS)
