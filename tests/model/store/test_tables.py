"""Tables: captured rows are unaffected by later changes, and are in key order."""

from model.store.tables import Journal, Table


def test_captured_rows_are_a_snapshot_in_key_order() -> None:
    table: Table[str, tuple[str, int]] = Table(Journal(), lambda row: row[0])
    for name in ("m", "b", "z", "a"):
        table.put((name, 1))
    captured = table.snapshot()
    table.put(("a", 2))
    table.delete("b")
    table.put(("c", 2))
    assert list(captured) == [("a", 1), ("b", 1), ("m", 1), ("z", 1)]
    assert list(table.snapshot()) == table.rows() == [("a", 2), ("c", 2), ("m", 1), ("z", 1)]
