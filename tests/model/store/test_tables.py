"""Tables: their snapshots and their secondary indexes."""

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


def test_every_kind_of_change_is_counted() -> None:
    journal = Journal()
    table: Table[str, str] = Table(journal, lambda row: row)
    for number in range(1000):
        table.put(f"a{number}")
    journal.commit()
    for change in (
        lambda: table.put("b"),
        lambda: table.delete("b"),
        lambda: table.delete_prefix("a"),
        journal.rollback,
    ):
        before = table.changes
        change()
        assert table.changes > before


def test_a_secondary_index_follows_writes_and_rollbacks() -> None:
    journal = Journal()
    table: Table[str, tuple[str, int]] = Table(journal, lambda row: row[0])
    by_number = table.add_index(lambda row: (row[1],))
    for row in (("b", 1), ("a", 1), ("c", 2)):
        table.put(row)
    journal.commit()
    table.put(("a", 3))
    table.delete("c")
    assert (by_number.find(1), by_number.first(3), 2 in by_number) == ([("b", 1)], ("a", 3), False)
    journal.rollback()
    assert (by_number.find(1), by_number.find(3), sorted(by_number.values())) == ([("a", 1), ("b", 1)], [], [1, 2])
