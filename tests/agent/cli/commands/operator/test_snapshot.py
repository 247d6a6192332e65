"""`snapshot inspect`: malformed states, and sizes."""

import io

import pytest

from agent.cli.commands.operator.snapshot import KeyCounts, count_records, format_size


def test_malformed_states_are_rejected() -> None:
    with pytest.raises(ValueError, match="truncated"):
        count_records(io.BytesIO(b"\x80\x00"))
    with pytest.raises(ValueError, match="not a record"):
        count_records(io.BytesIO(b"\x80\x00\xc1"))
    with pytest.raises(ValueError, match="not a record"):
        count_records(io.BytesIO(b"\x80\x02\x80"), KeyCounts(1, ""))


def test_sizes_are_human_readable() -> None:
    assert [format_size(size) for size in (0, 484, 1024, 3175, 1 << 20, 3 << 40)] == [
        "0B", "484B", "1KB", "3.1KB", "1MB", "3TB",
    ]  # fmt: skip


def test_records_that_only_consul_writes_are_counted() -> None:
    assert count_records(io.BytesIO(b"\x80\x2a\x80\x82\x80")).counts == {"Resource": 1, "Unknown(130)": 1}
