"""The key-value table of one namespace: its operations and reads.

Deleted keys leave tombstones, so that the index of a prefix never goes backwards while a client may be waiting on it;
the leader reaps them after a while.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from operator import attrgetter

import msgspec

from kv.history import KvHistory
from model.budget import charge
from model.errors import RpcError, StaleCommand
from model.namespaces import Stored
from model.store import topics
from model.store.tables import NAMESPACE_EXTINCTION, Indexes, Journal, PrefixedIndexes, Table, namespace_prefix
from model.store.topics import Topic
from model.store.watches import Watch
from model.structs.kv import DirEntry

TOMBSTONES = "tombstones"
KEYS = "kvs"
_PURGED = "kvs_purged"
"""The index of the last step that deleted keys along with their namespace; it stands in for their tombstones."""
_FREE_NAME_LENGTH = 256
_PRUNE_DELAYS_AT = 1024
_MAX_SINGLE_WAKEUPS = 1000
"""Up to this many deleted keys, only the watches on those keys are woken."""
_key_of = attrgetter("key")


class KvTable:
    """Keys and their tombstones. `session_exists(ID, namespace)` is called before a key is locked; `clock` returns
    seconds for delays.
    """

    def __init__(
        self,
        journal: Journal,
        indexes: Indexes,
        history: KvHistory,
        session_exists: Callable[[str, Stored], bool],
        clock: Callable[[], float],
        expiring: set[Stored],
        namespace: Stored = "",
    ) -> None:
        self.namespace = namespace
        self._journal = journal
        self._all_indexes = indexes
        self.indexes = PrefixedIndexes(journal, indexes, namespace_prefix(namespace)) if namespace else indexes
        self._session_exists = session_exists
        self._clock = clock
        self._prune_delays_at = _PRUNE_DELAYS_AT
        self.entries: Table[str, DirEntry] = Table(journal, _key_of)
        self._by_session = self.entries.add_index(lambda row: (row.session,) if row.session else ())
        self._by_expiry = self.entries.add_index(
            lambda row: (row.expiration_time.seconds,) if row.expiration_time else ()
        )
        self._expiries: Table[int, int] = Table(journal, lambda second: second)
        """The Unix seconds at which keys expire, in order; may include those of keys deleted with their tree."""
        self._expiring = expiring
        """The namespaces that have had keys with a TTL; all tables share it, so that the leader can skip the others."""
        self._counted_bytes: int | None = None
        """`stored_bytes`, once a quota needs it at every write."""
        self.history = history
        self.tombstones: Table[str, DirEntry] = Table(journal, _key_of)
        if namespace:
            self.tombstones.count_sizes(lambda row: (row.namespace, tombstone_size(row)))
        self.lock_delays: dict[str, float] = {}
        """The ends of lock delays by key, in seconds of the caller's clock."""

    # Snapshots

    def load_entry(self, row: DirEntry) -> None:
        """Add an entry of a snapshot."""
        self.entries.put(row)
        self._update_expiries(row)
        self.indexes.raise_to(row.modify_index, KEYS)

    def load_tombstone(self, row: DirEntry) -> None:
        """Add a tombstone of a snapshot."""
        self.tombstones.put(row)
        self.indexes.raise_to(row.modify_index, TOMBSTONES)

    # Expiry

    def delete_expired(self, index: int, now: int, limit: int) -> int:
        """Delete at most `limit` keys that have expired at a Unix second, the earliest first; return how many."""
        remaining = limit
        while remaining > 0 and (second := self.first_expiry) is not None and second <= now:
            entries = self._by_expiry.find(second)[:remaining]
            if not entries:
                self._expiries.delete(second)
            for entry in entries:
                self.delete(index, entry.key)
            remaining -= len(entries)
        return limit - remaining

    def _update_expiries(self, *entries: DirEntry | None) -> None:
        for entry in entries:
            if entry is not None and entry.expiration_time is not None:
                if (second := entry.expiration_time.seconds) in self._by_expiry:
                    self._expiries.put(second)
                    self._expiring.add(self.namespace)
                else:
                    self._expiries.delete(second)

    # Reads

    @property
    def stored_bytes(self) -> int:
        """The size of all keys and their values. It takes a pass over them until `start_counting` is called."""
        return _total_size(self.entries) if self._counted_bytes is None else self._counted_bytes

    def start_counting(self) -> None:
        """Keep `stored_bytes` up to date from now on. Call it only between commands."""
        self._counted_bytes = self.stored_bytes

    @property
    def first_expiry(self) -> int | None:
        """The Unix second before which no key expires; None if none ever does."""
        return next(iter(self._expiries), None) if self._expiries else None

    @property
    def index(self) -> int:
        """The index of the last change of any key."""
        return self.indexes.get(KEYS, TOMBSTONES) or (
            self._all_indexes.get(NAMESPACE_EXTINCTION) if self.namespace else 0
        )

    def get(self, key: str, watch: Watch | None = None) -> tuple[DirEntry | None, int]:
        """Return the entry and its index (of the whole table when the key is missing)."""
        if watch is not None:
            watch.track(topics.within(self.namespace, topics.key(key)))
        entry = self.entries.get(key)
        return entry, entry.modify_index if entry else self.index

    def with_prefix(
        self, prefix: str, watch: Watch | None = None, may_read: Callable[[str], bool] | None = None
    ) -> tuple[list[DirEntry], int]:
        """Return the entries whose keys begin with `prefix`, and the index of their last change.

        With `may_read`, both are computed as if only the keys that it accepts existed.
        """
        if watch is not None:
            watch.track(topics.within(self.namespace, topics.prefix(prefix)))
        entries = list(self.entries.with_prefix(prefix))
        deleted = self.tombstones.with_prefix(prefix)
        if may_read is not None:
            entries = [entry for entry in entries if may_read(entry.key)]
            deleted = (row for row in deleted if may_read(row.key))
        charge(sum([len(entry.value) for entry in entries if entry.value]) / 1024)
        if not entries or not prefix:
            if may_read is not None and watch is not None:
                # Waking for hidden keys alone would reveal that there are some.
                watch.track(topics.within(self.namespace, topics.prefix("")))
            return entries, self.index
        index = max([entry.modify_index for entry in entries])
        if self.namespace:
            index = max(index, self.indexes.get(_PURGED))
        return entries, max(index, max((row.modify_index for row in deleted), default=0))

    # Operations; each returns the result of KVS.Apply

    def set(self, index: int, entry: DirEntry, keep_session: bool = True) -> DirEntry:
        """Write a key, keeping its session and create index; the lock index is reset unless the caller gives one."""
        old = self.entries.get(entry.key)
        new = msgspec.structs.replace(
            entry,
            create_index=old.create_index if old else index,
            modify_index=index,
            session=(old.session if old and keep_session else "" if keep_session else entry.session),
            value=entry.value or None,
        )
        if old is not None and old.value == new.value and _is_unchanged(old, new):
            return old
        self.entries.put(new)
        if self._counted_bytes is not None:
            self._count_change([old] if old else (), (new,))
        if self._expiries or new.expiration_time is not None:
            self._update_expiries(old, new)
        if self.history.max_bytes:
            self.history.add(index, [old or DirEntry(key=new.key, namespace=self.namespace)])
        self.indexes.set(index, KEYS)
        if self.namespace:
            self._touch(topics.key(entry.key))
        else:
            self._journal.touched.add(topics.key(entry.key))
        return new

    def set_cas(self, index: int, entry: DirEntry) -> DirEntry | None:
        """Write a key if its modify index is `entry.modify_index` (0: if it is missing); None when it is not."""
        old = self.entries.get(entry.key)
        if (old.modify_index if old else 0) != entry.modify_index:
            return None
        return self.set(index, msgspec.structs.replace(entry, lock_index=0))

    def delete(self, index: int, key: str) -> None:
        """Delete a key, if it exists."""
        if (old := self.entries.delete(key)) is not None:
            self._count_change((old,))
            self._update_expiries(old)
            if self.history.max_bytes:
                self.history.add(index, [old])
            self._put_tombstone(index, key)
            self._touch(topics.key(key))

    def delete_cas(self, index: int, key: str, modify_index: int) -> bool:
        """Delete a key if its modify index is the given one; a missing key counts as deleted."""
        old = self.entries.get(key)
        if old is None:
            return True
        if old.modify_index != modify_index:
            return False
        self.delete(index, key)
        return True

    def delete_tree(self, index: int, prefix: str) -> None:
        """Delete all keys that begin with `prefix`."""
        deleted = self.entries.delete_prefix(prefix)
        self._count_change(deleted)
        if len(deleted) > _MAX_SINGLE_WAKEUPS:
            self._touch(topics.tree(prefix))
        else:
            self._touch(*(topics.key(entry.key) for entry in deleted))
        if deleted:
            self._put_tombstone(index, prefix)
            if self.history.max_bytes:
                self.history.add(index, deleted.copy())  # The table's own list is emptied gradually.

    def delete_some(self, index: int, limit: int) -> int:
        """Delete at most `limit` keys, or else tombstones, without a trace; return how many."""
        table = self.entries or self.tombstones
        keys = [row.key for row in islice(table.iter_range(""), limit)]
        self._counted_bytes = None
        for key in keys:
            self._update_expiries(table.delete(key))
        if keys:
            self.indexes.set(index, KEYS, _PURGED)
            self._touch(topics.tree(""))
        return len(keys)

    def _count_change(self, removed: Iterable[DirEntry], added: Iterable[DirEntry] = ()) -> None:
        if self._counted_bytes is not None:
            self._journal.undo.append((setattr, self, "_counted_bytes", self._counted_bytes))
            self._counted_bytes += _total_size(added) - _total_size(removed)

    def _touch(self, *touched: Topic) -> None:
        self._journal.touch(*topics.touched_in(self.namespace, *touched))

    def _put_tombstone(self, index: int, key: str) -> None:
        if key:
            self.tombstones.put(DirEntry(key=key, modify_index=index, namespace=self.namespace))
            self.indexes.set(index, TOMBSTONES)
        self.indexes.set(index, KEYS)

    def lock(self, index: int, entry: DirEntry) -> DirEntry | None:
        """Write a key and lock it for `entry.session`; None when another session holds it.

        Raises RpcError when the session is missing or unknown.
        """
        if not entry.session:
            raise RpcError("missing session")
        if not self._session_exists(entry.session, self.namespace):
            raise RpcError(f'invalid session "{entry.session}"')
        old = self.entries.get(entry.key)
        if old is not None and old.session not in ("", entry.session):
            return None
        lock_index = old.lock_index if old else 0
        if old is None or not old.session:
            lock_index += 1
        locked = msgspec.structs.replace(entry, lock_index=lock_index)
        return self.set(index, locked, keep_session=False)

    def require_not_freed(self, key: str, judged_at: int) -> None:
        """Raise StaleCommand if a key may have lost its holder since the leader checked for a lock delay.

        Delays use each server's own clock, so only the leader can enforce them, before it appends to the log.
        """
        row = self.entries.get(key) or self.tombstones.get(key)
        if judged_at and row is not None and not row.session and row.modify_index >= judged_at:
            raise StaleCommand(f'key "{key}" was released in the meantime')

    def unlock(self, index: int, entry: DirEntry) -> DirEntry | None:
        """Write a key and release it; None when `entry.session` does not hold it. Raises RpcError."""
        if not entry.session:
            raise RpcError("missing session")
        old = self.entries.get(entry.key)
        if old is None or old.session != entry.session:
            return None
        free = msgspec.structs.replace(entry, lock_index=old.lock_index, session="")
        return self.set(index, free, keep_session=False)

    def release_session(self, index: int, session_id: str, delete: bool, lock_until: float) -> None:
        """Release (or delete) the keys of a session that ended, and refuse new locks until `lock_until`."""
        for entry in self._by_session.find(session_id):
            if delete:
                self.delete(index, entry.key)
            else:
                free = msgspec.structs.replace(entry, session="")
                self.set(index, free, keep_session=False)
            if lock_until:
                self.lock_delays[entry.key] = lock_until
        if len(self.lock_delays) > self._prune_delays_at:
            now = self._clock()
            self.lock_delays = {key: until for key, until in self.lock_delays.items() if until > now}
            self._prune_delays_at = max(_PRUNE_DELAYS_AT, 2 * len(self.lock_delays))

    def remaining_lock_delays(self) -> dict[str, float]:
        """Return the remaining lock delay of each key, in seconds."""
        now = self._clock()
        return {key: until - now for key, until in self.lock_delays.items() if until > now}

    def resume_lock_delays(self, remaining: dict[str, float]) -> None:
        """Restart the lock delays, each with its `remaining` seconds from now."""
        now = self._clock()
        self.lock_delays = {key: now + seconds for key, seconds in remaining.items()}

    def may_lock(self, key: str, now: float) -> bool:
        """Return whether a key is free of any lock delay."""
        until = self.lock_delays.get(key)
        if until is None:
            return True
        if now < until:
            return False
        del self.lock_delays[key]
        return True

    def reap(self, index: int) -> None:
        """Delete tombstones up to `index`."""
        for row in self.tombstones.rows():
            if row.modify_index <= index:
                self.tombstones.delete(row.key)


def _total_size(entries: Iterable[DirEntry]) -> int:
    return sum(len(entry.key.encode("utf-8", "replace")) + len(entry.value or b"") for entry in entries)


def _is_unchanged(old: DirEntry, new: DirEntry) -> bool:
    """Return whether a write of the same value changes nothing but the modify index."""
    return (
        old.flags == new.flags
        and old.session == new.session
        and old.lock_index == new.lock_index
        and old.expiration_time == new.expiration_time
    )


def tombstone_size(row: DirEntry) -> int:
    """Return what a deleted key counts against the quota `OtherBytes`: nothing for a name of ordinary length."""
    return max(0, len(row.key) - _FREE_NAME_LENGTH)
