"""What commands write."""

from agent.cli.output import format_columns


def test_columns_are_aligned_without_trailing_spaces() -> None:
    assert format_columns([["Node", "ID"], ["a-long-name", ""], ["b", "1"]]) == [
        "Node         ID",
        "a-long-name",
        "b            1",
    ]
    assert format_columns([]) == []
