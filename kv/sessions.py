"""Sessions: the checks that they depend on, and the locks that they release when they end."""

from collections.abc import Callable
from typing import Protocol

import msgspec

from kv.keys import KvTable
from model.commands import Command, CommandType, Record
from model.errors import RpcError
from model.go.durations import SECOND
from model.kinds import CRITICAL
from model.names import NodeName
from model.store import topics
from model.store.row_keys import (
    check_key,
)
from model.store.tables import Indexes, Journal, Table
from model.store.watches import Watch
from model.structs.catalog import HealthCheck
from model.structs.session import Session, SessionRequest

SESSIONS = "sessions"
RELEASE = "release"
DELETE = "delete"


class CatalogLookup(Protocol):
    """The part of the catalog that sessions depend on."""

    def has_node(self, node: str) -> bool:
        """Return whether the node is registered."""

    def check(self, node: str, check_id: str) -> HealthCheck | None:
        """Return a check of a node."""


class Sessions:
    """All sessions. `clock` returns seconds and is only used for lock delays, which are not replicated."""

    def __init__(
        self, journal: Journal, indexes: Indexes, health: CatalogLookup, keys: KvTable, clock: Callable[[], float]
    ) -> None:
        self._journal = journal
        self._indexes = indexes
        self._health = health
        self._keys = keys
        self._clock = clock
        self.on_destroy: list[Callable[[int, str], None]] = []
        self.rows: Table[str, Session] = Table(journal, lambda row: row.id)
        self._by_node = self.rows.add_index(lambda row: (NodeName(row.node),))
        self._by_check = self.rows.add_index(lambda row: [check_key(row.node, check) for check in check_ids_of(row)])

    def commands(self) -> list[Command]:
        """Return the command that creates and destroys sessions."""
        return [Command(CommandType.SESSION, SessionRequest, self.apply)]

    def records(self) -> list[Record]:
        """Return the snapshot record of the sessions."""
        return [Record(CommandType.SESSION, Session, self.rows.snapshot, self._load)]

    def _load(self, row: Session) -> None:
        self.rows.put(row)
        self._indexes.raise_to(row.modify_index, SESSIONS)

    def apply(self, index: int, request: SessionRequest) -> str:
        """Apply a command; returns the ID of a new session. Raises RpcError."""
        if request.op == "create":
            return self.create(index, request.session)
        if request.op == "destroy":
            self.destroy(index, request.session.id)
            return ""
        raise RpcError(f"Invalid session operation '{request.op}'")

    def get(self, session_id: str, watch: Watch | None = None) -> tuple[Session | None, int]:
        """Return a session and the index to wait from."""
        if watch is not None:
            watch.track(topics.session(session_id))
        row = self.rows.get(session_id)
        return row, row.modify_index if row else self._indexes.get(SESSIONS)

    def all(self, watch: Watch | None = None) -> tuple[list[Session], int]:
        """Return all sessions and their index."""
        if watch is not None:
            watch.track(topics.SESSIONS)
        return self.rows.rows(), self._indexes.get(SESSIONS)

    def for_node(self, node: str, watch: Watch | None = None) -> tuple[list[Session], int]:
        """Return the sessions of a node and their index."""
        if watch is not None:
            watch.track(topics.node_sessions(NodeName(node)))
        return self._by_node.find(NodeName(node)), self._indexes.get(SESSIONS)

    def create(self, index: int, session: Session) -> str:
        """Create a session and return its ID. Raises RpcError when one of its checks is not healthy."""
        if not session.id:
            raise RpcError("Missing session ID")
        behavior = session.behavior or RELEASE
        if behavior not in (RELEASE, DELETE):
            raise RpcError(f"Invalid session behavior: {behavior}")
        if not self._health.has_node(session.node):
            raise RpcError("Missing node registration")
        for check_id in check_ids_of(session):
            if not check_id:
                raise RpcError("failed check lookup: index error: object is missing a value for this index")
            check = self._health.check(session.node, check_id)
            if check is None:
                raise RpcError(f"Missing check '{check_id}' registration")
            if check.status == CRITICAL:
                raise RpcError(f"Check '{check_id}' is in {check.status} state")
        row = msgspec.structs.replace(session, behavior=behavior, create_index=index, modify_index=index)
        self.rows.put(row)
        self._touch(index, row)
        return row.id

    def destroy(self, index: int, session_id: str) -> None:
        """Destroy a session, if it exists."""
        row = self.rows.delete(session_id)
        if row is None:
            return
        self._touch(index, row)
        lock_until = self._clock() + row.lock_delay / SECOND if row.lock_delay else 0.0
        self._keys.release_session(index, session_id, row.behavior == DELETE, lock_until)
        for hook in self.on_destroy:
            hook(index, session_id)

    def destroy_for_node(self, index: int, node: str) -> None:
        """Destroy the sessions of a node."""
        for row in self._by_node.find(NodeName(node)):
            self.destroy(index, row.id)

    def destroy_for_check(self, index: int, node: str, check_id: str) -> None:
        """Destroy the sessions that depend on a check, which turned critical or was removed."""
        for row in self._by_check.find(check_key(node, check_id)):
            self.destroy(index, row.id)

    def _touch(self, index: int, row: Session) -> None:
        self._indexes.set(index, SESSIONS)
        self._journal.touch(topics.SESSIONS, topics.session(row.id), topics.node_sessions(NodeName(row.node)))


def check_ids_of(session: Session) -> list[str]:
    """Return the IDs of all checks that a session depends on."""
    check_ids = [*(session.checks or ()), *(session.node_checks or ())]
    check_ids.extend(check.id for check in session.service_checks or ())
    return list(dict.fromkeys(check_ids))
