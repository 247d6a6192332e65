"""The namespaces. They are enabled from the moment at which `default` gets a row, and stay so."""

from collections.abc import Callable

import msgspec

from model.commands import Command, CommandType, Record
from model.errors import NamespaceNotFound, NamespacesDisabled, RpcError
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, Stored, resolve, spelled, stored
from model.store import topics
from model.store.tables import NAMESPACE_EXTINCTION, Indexes, Journal, Table
from model.store.watches import Watch
from model.structs.acl import ACLPolicy
from model.structs.namespace import Namespace, NamespaceACLConfig, NamespaceRequest

INDEX = "namespaces"
BUILTIN = Namespace(name=DEFAULT_NAMESPACE, description="Builtin Default Namespace", acls=NamespaceACLConfig())

Purge = Callable[[int, Stored, int], int]
"""Deletes rows of a namespace, given the index, the namespace and a limit; returns how many, 0 if none are left."""


class Namespaces:
    """The namespaces' own rows, and the deletion of their contents."""

    def __init__(self, journal: Journal, indexes: Indexes) -> None:
        self._journal = journal
        self._indexes = indexes
        self.rows: Table[str, Namespace] = Table(journal, lambda row: row.name)
        self._marked = self.rows.add_index(lambda row: () if row.deleted_at is None else (True,))
        self._limited = self.rows.add_index(lambda row: () if row.quotas is None else (True,))
        self.put_policy: Callable[[int, ACLPolicy], None] = lambda index, policy: None
        """Stores the first policy of a new namespace, given the index."""
        self.purges: list[Purge] = []
        """The parts of the state that have rows in namespaces, in the order in which they are emptied."""
        self.on_change: list[Callable[[str], None]] = []
        """Called with the spelled name of a namespace whose row was written or deleted."""

    def commands(self) -> list[Command]:
        """The command that writes and deletes namespaces."""
        return [Command(CommandType.NAMESPACE, NamespaceRequest, self.apply)]

    def records(self) -> list[Record]:
        """The namespaces. They come first in a snapshot, so that a release without them reads no further."""
        return [Record(CommandType.NAMESPACE, Namespace, self.rows.snapshot, self._load)]

    def _load(self, row: Namespace) -> None:
        self.rows.put(row)
        self._indexes.raise_to(row.modify_index, INDEX)

    @property
    def enabled(self) -> bool:
        """Whether namespaces are enabled."""
        return self.rows.get(DEFAULT_NAMESPACE) is not None

    @property
    def index(self) -> int:
        """The index of the last change of any definition."""
        return self._indexes.get(INDEX)

    @property
    def has_quotas(self) -> bool:
        """Whether any namespace has a quota."""
        return bool(self._limited.keys)

    def were_enabled_at(self, index: float) -> bool:
        """Return whether namespaces were enabled when the command with this index was applied."""
        row = self.rows.get(DEFAULT_NAMESPACE)
        return row is not None and row.create_index < index

    @property
    def every(self) -> Stored:
        """The namespace of a read of all rows."""
        return ANY_NAMESPACE if self.enabled else ""

    def shown(self, namespace: Stored) -> str:
        """Return a namespace for a reply: spelled, but empty until namespaces are enabled."""
        return spelled(namespace) if self.enabled else namespace

    def resolve(self, named: str, context: Stored) -> Stored:
        """Return the stored form of the namespace that a reference means; `default` until namespaces are enabled."""
        return resolve(named, context) if self.enabled else ""

    def get(self, namespace: str, watch: Watch | None = None) -> tuple[Namespace | None, int]:
        """Return a namespace by its stored or spelled name, and the index to wait from."""
        name = spelled(namespace)
        if watch is not None:
            watch.track(topics.namespace(name))
        row = self.rows.get(name) or (BUILTIN if name == DEFAULT_NAMESPACE else None)
        return row, (row and row.modify_index) or self._indexes.get(INDEX)

    def list_all(self, watch: Watch | None = None) -> tuple[list[Namespace], int]:
        """Return all namespaces by name, and the index to wait from."""
        if watch is not None:
            watch.track(topics.NAMESPACES)
        return self.rows.rows() or [BUILTIN], self._indexes.get(INDEX)

    def list_marked(self, watch: Watch) -> list[str]:
        """Return the names of the namespaces that are being deleted."""
        watch.track(topics.NAMESPACES)
        return [row.name for row in self._marked.find(True)]

    def is_writable(self, namespace: Stored) -> bool:
        """Return whether a namespace exists, and is not being deleted."""
        row = self.rows.get(namespace)
        return not namespace or (row is not None and row.deleted_at is None and namespace != DEFAULT_NAMESPACE)

    def require_enabled(self, advice: str) -> None:
        """Raise NamespacesDisabled with this advice unless namespaces are enabled."""
        if not self.enabled:
            raise NamespacesDisabled(advice)

    def require_writable(self, namespace: Stored) -> None:
        """Raise NamespaceNotFound unless a namespace is writable."""
        if namespace and not self.is_writable(namespace):
            raise NamespaceNotFound.of(namespace, is_being_deleted=namespace in self.rows)

    def apply(self, index: int, request: NamespaceRequest) -> Namespace | None:
        """Apply a command, and return the namespace as it is afterwards. Raises RpcError."""
        name = request.row.name
        old = self.rows.get(name)
        if request.op == "upsert":
            if old is not None and old.deleted_at is not None:
                raise NamespaceNotFound.of(name, is_being_deleted=True)
            if not self.enabled and name != DEFAULT_NAMESPACE:
                self._put(index, BUILTIN)
            self._put(index, request.row)
            if old is None and request.policy is not None:
                self.put_policy(index, request.policy)
        elif request.op == "mark-deleted":
            if old is not None and old.deleted_at is None and name != DEFAULT_NAMESPACE:
                self._put(index, msgspec.structs.replace(old, deleted_at=request.row.deleted_at))
        elif request.op == "purge":
            if old is not None and old.deleted_at is not None:
                self._purge(index, stored(name), max(1, request.limit))
        else:
            raise RpcError(f"invalid namespace operation type: {request.op}")
        return self.rows.get(name)

    def _put(self, index: int, row: Namespace) -> None:
        old = self.rows.get(row.name)
        self.rows.put(msgspec.structs.replace(row, create_index=old.create_index if old else index, modify_index=index))
        self._mark_changed(index, row.name)

    def _purge(self, index: int, name: Stored, limit: int) -> None:
        """Delete some rows of the first part that has any; if none has, the namespace itself."""
        if any(purge(index, name, limit) for purge in self.purges):
            return
        self.rows.delete(name)
        self._indexes.drop_namespace(name)
        self._indexes.set(index, NAMESPACE_EXTINCTION)
        self._mark_changed(index, name)

    def _mark_changed(self, index: int, name: str) -> None:
        self._indexes.set(index, INDEX)
        self._journal.touch(topics.NAMESPACES, topics.namespace(spelled(name)))
        for notify in self.on_change:
            notify(name)
