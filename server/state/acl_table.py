"""One table of the ACL system, with indexes and topics for each namespace."""

import heapq
from collections.abc import Callable, Hashable
from typing import TypeVar

import msgspec

from model.errors import RpcError
from model.namespaces import ANY_NAMESPACE, Stored
from model.store import topics
from model.store.tables import NAMESPACE_EXTINCTION, Indexes, Journal, Table, namespace_prefix
from model.store.topics import Topic
from model.store.watches import Watch
from model.structs.acl import ACLAuthMethod, ACLBindingRule, ACLPolicy, ACLRole, ACLToken

AclRow = ACLToken | ACLPolicy | ACLRole | ACLAuthMethod | ACLBindingRule
Key = TypeVar("Key", bound=Hashable)
Row = TypeVar("Row", bound=AclRow)


def _fold_id(key: Hashable) -> tuple[str, ...]:
    """Return the lower case of an ID that has capitals; few have."""
    return (key.lower(),) if isinstance(key, str) and key != key.lower() else ()


class AclTable(Table[Key, Row]):
    """The rows of one kind in all namespaces.

    `part` names the index row of `default`, as Consul's snapshots do. A read tracks all topics in `tracks`: first the
    table's own, which each change touches, and then those of the tables that its links point to.
    """

    def __init__(
        self, journal: Journal, indexes: Indexes, key_of: Callable[[Row], Key], part: str, tracks: list[Topic]
    ) -> None:
        super().__init__(journal, key_of)
        self._last_changes = indexes
        self._part = part
        self._tracks = tracks
        self._by_namespace = self.add_index(lambda row: (row.namespace,))
        self._by_folded_id = self.add_index(lambda row: _fold_id(key_of(row)))

    def stored_id(self: "AclTable[str, Row]", given: str) -> str:
        """Return an ID as its row spells it: requests ignore the case of IDs, while commands do not."""
        if given in self:
            return given
        return str(min(self._by_folded_id.keys.get(given.lower(), ()), default=given.lower()))

    def find(self, key: Key, namespace: Stored) -> Row | None:
        """Return the row with a key if it is in a namespace, or for "*" in any."""
        row = self.get(key)
        return row if row is not None and namespace in (row.namespace, ANY_NAMESPACE) else None

    def rows_in(self, namespace: Stored) -> list[Row]:
        """Return the rows of a namespace, or for "*" of all, sorted by their keys."""
        if namespace == ANY_NAMESPACE or len(self._by_namespace.keys.get(namespace, ())) == len(self):
            return self.rows()
        return self._by_namespace.find(namespace)

    def first_keys(self, namespace: Stored, limit: int) -> list[Key]:
        """Return the lowest keys of a namespace's rows, which are the same on every server."""
        return heapq.nsmallest(limit, self._by_namespace.keys.get(namespace, ()))

    def track(self, namespace: Stored, watch: Watch | None) -> int:
        """Track a read in a namespace on the watch, and return the index to wait from."""
        if watch is not None:
            watch.track(*topics.tracked_in(namespace, *self._tracks))
        if not namespace:
            return self._last_changes.get(self._part)
        own = namespace_prefix(namespace) + self._part
        if namespace == ANY_NAMESPACE:
            return self._last_changes.get(self._part, own)
        return self._last_changes.get(own) or self._last_changes.get(NAMESPACE_EXTINCTION)

    def parts(self, namespace: Stored) -> tuple[str, ...]:
        """Return the names of the indexes that a change in a namespace raises."""
        if not namespace:
            return (self._part,)
        return namespace_prefix(namespace) + self._part, namespace_prefix(ANY_NAMESPACE) + self._part

    def write(self, index: int, row: Row) -> None:
        """Write a row in the command with this index. Raises RpcError if it would move to another namespace."""
        old = self.get(self.key_of(row))
        if old is not None and old.namespace != row.namespace:
            raise RpcError("the ID is already in use")
        self.put(msgspec.structs.replace(row, create_index=old.create_index if old else index, modify_index=index))
        self._mark_changed(index, row.namespace)

    def remove(self, index: int, key: Key) -> Row | None:
        """Delete a row in the command with this index, and return it."""
        old = self.delete(key)
        if old is not None:
            self._mark_changed(index, old.namespace)
        return old

    def _mark_changed(self, index: int, namespace: Stored) -> None:
        self._last_changes.set(index, *self.parts(namespace))
        self._journal.touch(*topics.touched_in(namespace, self._tracks[0]))
