"""Tables of immutable rows with indexes, and a journal that can undo a command.

State changes only inside a command. Each table writes its changes to the one `Journal`, so a command that fails
half-way leaves nothing behind. The journal also collects the topics that the command touched, for the watches.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from typing import Any, Generic, TypeVar
from weakref import WeakValueDictionary

from model.budget import charge
from model.namespaces import Spelled, Stored
from model.store.sorted_keys import SortedKeys
from model.store.topics import Topic

Key = TypeVar("Key", bound=Hashable)
Row = TypeVar("Row")
Value = TypeVar("Value", bound=Hashable)


class Journal:
    """The changes of the current command: how to undo them, and which topics they touch."""

    def __init__(self) -> None:
        self.undo: list[tuple[Any, ...]] = []
        """For each change, the function that undoes it, and its arguments."""
        self.touched: set[Topic] = set()
        self.rows: dict[Topic, list[Any]] = {}
        """For some of the touched topics, the keys of all their rows that may have changed."""
        self.committed_rows: dict[Topic, list[Any]] = {}
        """The `rows` of the last command, for the watches that it fires."""
        self.discarded: list[list[Any]] = []
        """Rows that were deleted in bulk: to be freed gradually once the command is finished."""
        self.replaced: list[tuple[Any, Any]] | None = None
        """The old and new versions of instances, checks and entries; None unless a history of changes is kept."""
        self.index_changes = 0
        """Number of changes of `Indexes`."""
        self.index_reads: list[IndexRead] | None = None
        """The index values that a cacheable read has looked up, while one runs."""
        self.indexes: WeakValueDictionary[int, Indexes] = WeakValueDictionary()
        """All indexes by number, by which a forked process can refer to them."""
        self._last_number = 0

    def add_indexes(self, indexes: "Indexes") -> int:
        """Register an `Indexes` object, and return its number."""
        self._last_number += 1
        self.indexes[self._last_number] = indexes
        return self._last_number

    def touch(self, *topics: Topic) -> None:
        """Mark topics as changed."""
        self.touched.update(topics)

    def note_row(self, topic: Topic, key: Any) -> None:
        """Name a row whose change touches a topic, so that views of it need not compare all others."""
        self.rows.setdefault(topic, []).append(key)

    def note_replacement(self, old: Any, new: Any) -> None:
        """Name a row for the history of changes; `old` is None if it is added, and `new` if it is deleted."""
        if self.replaced is not None:
            self.replaced.append((old, new))

    def rollback(self) -> None:
        """Undo all changes of the command."""
        while self.undo:
            function, *arguments = self.undo.pop()
            function(*arguments)
        self.touched.clear()
        self.rows.clear()
        self.discarded.clear()
        if self.replaced:
            self.replaced.clear()

    def commit(self) -> set[Topic]:
        """Finish the command; returns the topics that it touched."""
        self.undo.clear()
        self.committed_rows, self.rows = self.rows, {}
        touched, self.touched = self.touched, set()
        return touched


def _common_length(first: str, second: str) -> int:
    """Return the length of the common prefix of two strings."""
    pairs = enumerate(zip(first, second, strict=False))
    return next(
        (position for position, (first_character, second_character) in pairs if first_character != second_character),
        min(len(first), len(second)),
    )


class TableSnapshot(Generic[Row]):
    """The rows of a table at one moment; `keys` are sorted, `rows` need not be."""

    def __init__(self, key_of: Callable[[Row], Any], keys: list[Any], rows: list[Row]) -> None:
        self._key_of = key_of
        self._keys = keys
        self._rows = rows

    def __iter__(self) -> Iterator[Row]:
        key_of = self._key_of
        by_key = {key_of(row): row for row in self._rows}
        for key in self._keys:
            yield by_key[key]


_BULK_THRESHOLD = 200
"""From this many rows, deletion is done in bulk."""
_CHARGE_THRESHOLD = 8
"""Index lookups of up to this many rows are too cheap to charge for."""


class SecondaryIndex(Generic[Value, Row]):
    """Finds the rows of a table by values that are derived from them; made by `Table.add_index`."""

    __slots__ = ("_rows", "keys", "values_of")

    def __init__(self, rows: dict[Any, Row], values_of: Callable[[Row], Iterable[Value]]) -> None:
        self._rows = rows
        self.values_of = values_of
        self.keys: dict[Value, dict[Any, None]] = {}
        """The keys of the rows with each value, never empty. Only the table changes them."""

    def __contains__(self, value: Value) -> bool:
        return value in self.keys

    def __len__(self) -> int:
        """Return the number of distinct values."""
        return len(self.keys)

    def values(self) -> list[Value]:
        """Return the distinct values, in no order."""
        charge(len(self.keys))
        return list(self.keys)

    def find(self, value: Value) -> list[Row]:
        """Return the rows with a value, sorted by their keys."""
        keys = self.keys.get(value)
        if keys is None:
            return []
        if len(keys) > _CHARGE_THRESHOLD:
            charge(len(keys))
        return list(map(self._rows.__getitem__, sorted(keys)))

    def count(self, value: Value) -> int:
        """Return the number of rows with a value, in constant time."""
        return len(self.keys.get(value, ()))

    def first(self, value: Value) -> Row | None:
        """Return one row with a value, in constant time; not the same one on every server."""
        keys = self.keys.get(value)
        return self._rows[next(iter(keys))] if keys else None

    def discard(self, value: Value, key: Any) -> None:
        """Remove the key of a row that no longer has a value."""
        keys = self.keys[value]
        keys.pop(key, None)
        if not keys:
            del self.keys[value]


class Table(Generic[Key, Row]):
    """Rows by key, sorted by their keys; `key_of` returns a row's key."""

    def __init__(self, journal: Journal, key_of: Callable[[Row], Key]) -> None:
        self._journal = journal
        self.key_of = key_of
        self._rows: dict[Key, Row] = {}
        self._keys = SortedKeys()
        self._indexes: list[SecondaryIndex[Any, Row]] = []
        self._measure: Callable[[Row], tuple[str, int]] | None = None
        self.sizes: dict[str, int] = {}
        """The total size of the rows of each owner; see `count_sizes`."""
        self.changes = 0
        """A counter of changes; as long as it is unchanged, so are all rows."""
        self.get: Callable[[Key], Row | None] = self._rows.get
        """Returns the row with a key, or None."""

    def add_index(self, values_of: Callable[[Row], Iterable[Value]]) -> SecondaryIndex[Value, Row]:
        """Return a new index, in which each row is found by its `values_of`."""
        index = SecondaryIndex(self._rows, values_of)
        for key, row in self._rows.items():
            for value in values_of(row):
                index.keys.setdefault(value, {})[key] = None
        self._indexes.append(index)
        return index

    def count_sizes(self, measure: Callable[[Row], tuple[str, int]]) -> None:
        """Keep `sizes` up to date; `measure` returns a row's owner and size. The table must still be empty."""
        assert not self._rows
        self._measure = measure

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[Row]:
        charge(len(self._rows))
        return map(self._rows.__getitem__, self._keys)

    def __contains__(self, key: Key) -> bool:
        return key in self._rows

    def keys(self) -> Collection[Key]:
        """Return all keys, in no order; not a copy."""
        return self._rows.keys()

    def rows(self) -> list[Row]:
        """Return all rows sorted by their keys; a copy that later changes do not affect."""
        charge(len(self._rows))
        return list(map(self._rows.__getitem__, self._keys))

    def snapshot(self) -> "TableSnapshot[Row]":
        """Return all current rows sorted by their keys, to be iterated over later and in a thread.

        Costs the caller two plain copies, 25 ms for a million rows; `rows` takes thirty times as long.
        """
        return TableSnapshot(self.key_of, list(self._keys), list(self._rows.values()))

    def by_key(self) -> dict[Key, Row]:
        """Return a copy for lookups in a thread, in no order; costs the caller 10 ms for a million rows."""
        return self._rows.copy()

    def iter_range(self, start: Key, inclusive_end: Key | None = None) -> Iterator[Row]:
        """Yield the rows whose keys are at or after `start` (and at or before `inclusive_end`), in order."""
        return map(self._rows.__getitem__, self._keys.between(start, inclusive_end, with_end=True))

    def with_prefix(self: "Table[str, Row]", prefix: str) -> Iterator[Row]:
        """Yield the rows whose string keys begin with `prefix`, in order."""
        start, end = prefix or None, _prefix_end(prefix)
        charge(self._keys.count_between(start, end))
        return map(self._rows.__getitem__, self._keys.between(start, end))

    def has_prefix(self: "Table[str, Row]", prefix: str) -> bool:
        """Return whether any string key begins with `prefix`."""
        return any(key.startswith(prefix) for key in self._keys.neighbours(prefix))

    def longest_common_prefix(self: "Table[str, Row]", text: str) -> str:
        """Return the longest prefix that a string has in common with any string key."""
        return text[: max((_common_length(text, key) for key in self._keys.neighbours(text)), default=0)]

    def put(self, row: Row) -> None:
        """Insert a row, or replace the one under its key."""
        key = self.key_of(row)
        self._journal.undo.append((self._set, key, self._rows.get(key)))
        self._set(key, row)

    def delete(self, key: Key) -> Row | None:
        """Delete the row with a key and return it."""
        old = self._rows.get(key)
        if old is not None:
            self._journal.undo.append((self._set, key, old))
            self._set(key, None)
        return old

    def delete_prefix(self: "Table[str, Row]", prefix: str) -> list[Row]:
        """Delete the rows whose string keys begin with `prefix`, and return them.

        A hundred thousand rows take about 30 ms, as the work is done in bulk wherever possible.
        """
        start, end = prefix or None, _prefix_end(prefix)
        if self._measure or self._keys.count_between(start, end) < _BULK_THRESHOLD:
            return [row for key in list(self._keys.between(start, end)) if (row := self.delete(key)) is not None]
        keys = list(self._keys.between(start, end))
        deleted = list(map(self._rows.pop, keys))
        self._keys.remove_between(start, end)
        self.changes += 1
        for index in self._indexes:
            for key, row in zip(keys, deleted, strict=True) if index.keys else ():
                for value in index.values_of(row):
                    index.discard(value, key)
        self._journal.undo.append((self._restore, keys, deleted))
        self._journal.discarded.append(deleted)
        return deleted

    def _restore(self, keys: list[Key], rows: list[Row]) -> None:
        for key, row in zip(keys, rows, strict=True):
            self._set(key, row)

    def _set(self, key: Key, row: Row | None) -> None:
        old = self._rows.get(key)
        self.changes += 1
        if self._measure is not None:
            for version, sign in ((old, -1), (row, 1)):
                owner, size = self._measure(version) if version is not None else ("", 0)
                if size and (total := self.sizes.pop(owner, 0) + sign * size):
                    self.sizes[owner] = total
        for index in self._indexes:
            values_of = index.values_of
            after = values_of(row) if row is not None else ()
            if old is not None:
                if (before := values_of(old)) == after:
                    continue
                for value in before:
                    index.discard(value, key)
            for value in after:
                index.keys.setdefault(value, {})[key] = None
        if row is not None:
            self._rows[key] = row
            if old is None:
                self._keys.add(key)
        elif old is not None:
            del self._rows[key]
            self._keys.remove(key)


def _prefix_end(prefix: str) -> str | None:
    """Return the first string after all that begin with a prefix; None when there is none."""
    stripped = prefix.rstrip(_LAST_CHARACTER)
    return stripped[:-1] + chr(ord(stripped[-1]) + 1) if stripped else None


_LAST_CHARACTER = chr(0x10FFFF)


NAMESPACE_EXTINCTION = "namespace_last_extinction"
"""The part that stands in for those of a deleted namespace, so that their indexes do not go backwards."""

IndexRead = tuple["Indexes", tuple[str, ...], int]
"""The names whose highest index was read, and its value."""


class Indexes:
    """The Raft index of the last change of each named part of the state."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._values: dict[str, int] = {}
        self.number = journal.add_indexes(self)

    @property
    def changes(self) -> int:
        """A counter of changes to the state's indexes; as long as it is unchanged, so are all indexes."""
        return self._journal.index_changes

    def get(self, *names: str) -> int:
        """Return the highest index of these parts; 0 when none of them ever changed."""
        highest = 0
        for name in names:
            if (value := self._values.get(name, 0)) > highest:
                highest = value
        if self._journal.index_reads is not None:
            self._journal.index_reads.append((self, names, highest))
        return highest

    def has(self, name: str) -> bool:
        """Return whether the part has an index."""
        return name in self._values

    def set(self, index: int, *names: str) -> None:
        """Set the index of these parts."""
        values = self._values
        for name in names:
            if (old := values.get(name)) != index:  # A command often sets a part several times.
                self._journal.undo.append((self._restore, name, old))
                values[name] = index
        self._journal.index_changes += 1

    def raise_to(self, index: int, *names: str) -> None:
        """Set the index of these parts, unless they have a higher one."""
        for name in names:
            if index > self._values.get(name, 0):
                self.set(index, name)

    def drop(self, name: str) -> None:
        """Remove the index of a part."""
        old = self._values.pop(name, None)
        self._journal.index_changes += 1
        if old is not None:
            self._journal.undo.append((self._restore, name, old))

    def drop_namespace(self, namespace: Stored) -> None:
        """Remove the indexes of all parts of a namespace."""
        prefix = namespace_prefix(namespace)
        for name in [name for name in self._values if name.startswith(prefix)]:
            self.drop(name)

    def snapshot(self) -> dict[str, int]:
        """Return all parts and their current indexes."""
        return self._values.copy()

    def highest(self) -> int:
        """Return the highest index of all parts."""
        return max(self._values.values(), default=0)

    def _restore(self, name: str, value: int | None) -> None:
        self._journal.index_changes += 1
        if value is None:
            self._values.pop(name, None)
        else:
            self._values[name] = value


def namespace_prefix(namespace: Stored | Spelled) -> str:
    """Return the prefix of the parts of a namespace other than `default`, or for "*" of what these have in common."""
    return f"ns.{namespace}:"


class PrefixedIndexes(Indexes):
    """The indexes of a peer or of a namespace: stored among all others, with a prefix in place of `replaced`."""

    def __init__(self, journal: Journal, all_indexes: Indexes, prefix: str, replaced: str = "") -> None:
        super().__init__(journal)
        self._all_indexes = all_indexes
        self._prefix = prefix
        self._replaced = replaced

    def _with_prefix(self, names: tuple[str, ...]) -> list[str]:
        return [self._prefix + name.removeprefix(self._replaced) for name in names]

    def get(self, *names: str) -> int:
        """Return the highest index of these parts."""
        return self._all_indexes.get(*self._with_prefix(names))

    def has(self, name: str) -> bool:
        """Return whether the part has an index."""
        return self._all_indexes.has(*self._with_prefix((name,)))

    def set(self, index: int, *names: str) -> None:
        """Set the index of these parts."""
        self._all_indexes.set(index, *self._with_prefix(names))

    def raise_to(self, index: int, *names: str) -> None:
        """Raise the index of these parts, unless it is higher already."""
        self._all_indexes.raise_to(index, *self._with_prefix(names))

    def drop(self, name: str) -> None:
        """Remove the index of a part."""
        self._all_indexes.drop(*self._with_prefix((name,)))
