"""The rows of a subject, kept up to date once for all agents and tokens.

A command only notes which keys it has touched. The next refresh reads their rows, in slices.
"""

from collections.abc import Hashable, Iterator
from itertools import chain
from typing import Any, Protocol

from eventloop.fairness import Slices
from eventloop.memory import release_gradually
from model.budget import BudgetExceeded, run_within_budget
from model.codec.wire import pack
from model.store.watches import Watch
from server.endpoints.views.subjects import Key, Subject
from server.state.store import Store

MAX_ROWS = 1_000_000
"""Rows in all sources and private views of a server, beyond which new subscriptions are refused."""
LIST_BUDGET = 60_000
"""The budget for listing a subject's keys, which is cheaper than reading its rows. Larger subjects have no views."""
MAX_KEPT_BYTES = 4096
"""Up to this size, the encoded form of a row is kept with it."""
MIN_BACKLOG = 1024
"""Keys that may always wait to be read or sent."""


class Row:
    """A row of a source. A change replaces the object."""

    __slots__ = ("_packed", "value")

    def __init__(self, value: Any) -> None:
        self.value = value
        self._packed = b""

    def pack(self) -> bytes:
        """Return the row as a reply has it."""
        packed = self._packed or pack(self.value)
        if len(packed) <= MAX_KEPT_BYTES:
            self._packed = packed
        return packed


class Follower(Protocol):
    """A view of a source."""

    def wake(self) -> None:
        """Note that the source needs a refresh. Called while a command is applied."""

    def note_change(self, key: Key) -> None:
        """Note that a refresh has changed or removed a row."""


class Source(Watch):
    """The rows of a subject in one store."""

    __slots__ = (
        *("_must_list", "_sources", "_touched", "_unread"),
        *("followers", "is_too_large", "rows", "store", "subject", "watches"),
    )

    def __init__(self, sources: "Sources", subject: Subject, store: Store) -> None:
        super().__init__()
        self._sources = sources
        self.subject = subject
        self.store = store
        self.watches = store.watches
        self.rows: dict[Key, Row] = {}
        self.followers: dict[Follower, None] = {}
        self.is_too_large = False
        self._must_list = True
        self._unread: Iterator[Key] | None = None
        """After the subject was listed: the keys that it had before or has now, and whose rows are not read yet."""
        self._touched: dict[Key, None] = {}

    @property
    def max_backlog(self) -> int:
        """The number of changed keys beyond which it is cheaper to start again."""
        return max(MIN_BACKLOG, len(self.rows) // 4)

    def fire(self) -> None:
        """Note the keys that a command has touched."""
        if not self._must_list:
            if self._unread is None and not self._touched:
                for follower in self.followers:
                    follower.wake()
            keys = self.subject.changed_keys(self.store, self.watches.cause)
            if keys is None or len(self._touched) > self.max_backlog:
                self._must_list = True
            else:
                self._touched.update(dict.fromkeys(keys))

    def refresh(self, slices: Slices) -> bool:
        """Read rows until the slice is over; return whether all are those of the present state, or never will be."""
        while not self.is_too_large:
            if self._must_list:
                self._list()
            elif self._unread is not None:
                if (key := next(self._unread, None)) is None:
                    self._unread = None
                else:
                    self._read(key)
            elif self._touched:
                self._read(self._touched.popitem()[0])
                if not self._touched:
                    break
            else:
                break
            if slices.is_over:
                return False
        return True

    def _list(self) -> None:
        self._must_list = False
        self._touched.clear()
        self.watches.discard(self)
        self.topics.clear()
        try:
            keys = run_within_budget(lambda: self.subject.list_keys(self.store, self), LIST_BUDGET)
        except BudgetExceeded:
            self.is_too_large = True
        else:
            self._unread = chain(list(self.rows), keys)
            self.watches.add(self)

    def _read(self, key: Key) -> None:
        value, old = self.subject.row(self.store, key), self.rows.get(key)
        if value is None:
            if old is None:
                return
            del self.rows[key]
            self._sources.size -= 1
        elif old is not None and old.value == value:
            return
        else:
            self.rows[key] = Row(value)
            self._sources.size += old is None
        for follower in self.followers:
            follower.note_change(key)


class Sources:
    """All sources of a server; each exists while it has followers."""

    def __init__(self) -> None:
        self._sources: dict[tuple[Store, Hashable], Source] = {}
        self.size = 0
        """The rows that sources and private views hold."""
        self.subscriptions = 0

    def __len__(self) -> int:
        return len(self._sources)

    def find(self, subject: Subject, store: Store) -> Source | None:
        """Return the source of a subject, which the caller must follow at once; None if there is no room for it."""
        identity = store, subject.identity
        source = self._sources.get(identity)
        if source is None and self.size < MAX_ROWS:
            source = self._sources[identity] = Source(self, subject, store)
        return source

    def unfollow(self, source: Source, follower: Follower) -> None:
        """Remove a follower, and with the last one its source."""
        del source.followers[follower]
        if not source.followers:
            del self._sources[source.store, source.subject.identity]
            source.watches.discard(source)
            self.size -= len(source.rows)
            if len(source.rows) > MIN_BACKLOG:
                release_gradually(list(source.rows.values()))
            source.rows.clear()
