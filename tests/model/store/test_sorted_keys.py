"""Sorted keys behave like a sorted list under any operation, across chunk boundaries."""

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from model.store import sorted_keys
from model.store.sorted_keys import SortedKeys

keys = st.integers(0, 60)
ends = st.none() | keys


class BesideASortedList(RuleBasedStateMachine):
    """Does the same to both, with chunks so short that they are split and joined all the time."""

    def __init__(self) -> None:
        super().__init__()
        self.keys = SortedKeys()
        self.model: list[int] = []

    @rule(key=keys)
    def add(self, key: int) -> None:
        if key not in self.model:
            self.keys.add(key)
            self.model = sorted([*self.model, key])

    @rule(start=keys, count=st.integers(1, 20))
    def add_many(self, start: int, count: int) -> None:
        for key in range(start, start + count):
            self.add(key)

    @precondition(lambda self: self.model)
    @rule(data=st.data())
    def remove(self, data: st.DataObject) -> None:
        key = data.draw(st.sampled_from(self.model))
        self.keys.remove(key)
        self.model.remove(key)

    @rule(start=ends, end=ends)
    def remove_between(self, start: int | None, end: int | None) -> None:
        self.keys.remove_between(start, end)
        self.model = [key for key in self.model if not _is_between(key, start, end)]

    @rule(start=ends, end=ends)
    def between(self, start: int | None, end: int | None) -> None:
        expected = [key for key in self.model if _is_between(key, start, end)]
        assert list(self.keys.between(start, end)) == expected
        assert self.keys.count_between(start, end) == len(expected)
        if end is not None and end in self.model and (start is None or start <= end):
            expected.append(end)
        assert list(self.keys.between(start, end, with_end=True)) == expected

    @rule(key=keys)
    def neighbours(self, key: int) -> None:
        before, after = [own for own in self.model if own < key], [own for own in self.model if own >= key]
        assert self.keys.neighbours(key) == before[-1:] + after[:1]

    @invariant()
    def same(self) -> None:
        assert list(self.keys) == self.model


def _is_between(key: int, start: int | None, end: int | None) -> bool:
    return (start is None or key >= start) and (end is None or key < end)


def test_any_sequence_of_changes_matches_a_sorted_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_keys, "CHUNK", 4)
    BesideASortedList.TestCase().runTest()


def test_many_inserts_and_deletes_keep_the_order() -> None:
    own = SortedKeys()
    for key in range(0, 200_000, 2):
        own.add(key)
    for key in range(199_999, 0, -2):
        own.add(key)
    assert list(own) == list(range(200_000))
    for key in range(0, 200_000, 3):
        own.remove(key)
    assert list(own.between(90_000, 90_010)) == [90_001, 90_002, 90_004, 90_005, 90_007, 90_008]
