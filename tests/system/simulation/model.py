"""What the state of a datacenter should be: a small model of the API that shares no code with the servers.

An operation changes a `State` and returns its outcome, or raises `Refused`, after which the caller drops that state.
"""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any, NamedTuple


class Refused(Exception):
    """The operation fails, and changes nothing."""


class Key(NamedTuple):
    value: str
    flags: int = 0
    session: str = ""
    lock_index: int = 0
    expires: int = 0
    """The expiry in Unix seconds; 0 for never."""
    created: int = 0
    modified: int = 0


class Session(NamedTuple):
    node: str
    checks: tuple[str, ...] = ()
    behavior: str = "release"
    lock_delay: float = 0.0
    ttl: float = 0.0


class Row(NamedTuple):
    """Anything else that has a modify index."""

    content: Any
    modified: int


class Check(NamedTuple):
    status: str
    service: str = ""
    output: str = ""


class Instance(NamedTuple):
    name: str
    address: str


class PreparedQuery(NamedTuple):
    name: str
    service: str
    session: str = ""


class Definition(NamedTuple):
    description: str
    is_marked: bool = False
    """Whether the namespace is being deleted."""


class State:
    """The state after the entry at `index`, which was applied at the time `now`.

    It is also the namespace `default`. Each other one is a state `within` it, and shares its nodes and their checks.
    """

    TABLES = ("keys", "sessions", "nodes", "instances", "checks", "settings", "queries", "definitions", "acl")

    def __init__(self) -> None:
        self.default = self
        self.others: dict[str, State] = {}
        self.definitions: dict[str, Row] = {}
        """Those of all namespaces; empty until they are enabled."""
        self.acl: set[str] = set()
        """Which of "token" and "policy" a namespace has."""
        self.index = 0
        self.now = 0.0
        self.keys: dict[str, Key] = {}
        self.sessions: dict[str, Session] = {}
        self.nodes: dict[str, Row] = {}
        self.instances: dict[tuple[str, str], Row] = {}
        self.checks: dict[tuple[str, str], Row] = {}
        self.settings: dict[str, Row] = {}
        """Configuration entries and the settings of operators."""
        self.queries: dict[str, PreparedQuery] = {}
        self.lapsed_queries: frozenset[str] = frozenset()
        """Queries that ended with their sessions; an update in flight may bring one back."""
        self.history: tuple[tuple[int, str, str, str], ...] = ()
        """Index, key, operation and value of each change of a key."""
        self.delays: Mapping[str, float] = {}
        """The end of the lock delay, by key."""
        self.early_locks: tuple[str, ...] = ()
        """The keys that this entry has locked despite a lock delay."""

    def next(self, index: int, now: float) -> State:
        """Return a copy for the next entry to change."""
        state = copy.copy(self)
        state.index, state.now, state.early_locks = index, now, ()
        for name in self.TABLES:
            setattr(state, name, getattr(self, name).copy())
        state.default = state
        state.others = {name: state._adopt(other.next(index, now)) for name, other in self.others.items()}
        return state

    def _adopt(self, other: State) -> State:
        other.default, other.nodes, other.index, other.now = self, self.nodes, self.index, self.now
        return other

    def has_same_rows(self, other: State) -> bool:
        """Return whether no read could tell two states apart."""
        return all(getattr(self, name) == getattr(other, name) for name in self.TABLES) and all(
            part.has_same_rows(other.within(name)) for name, part in self.others.items()
        )

    # Namespaces; "" is `default`

    @property
    def parts(self) -> dict[str, State]:
        """All namespaces by name."""
        return {"": self, **self.others}

    def within(self, namespace: str) -> State:
        """Return a namespace; an unknown one is empty."""
        return (self.others.get(namespace) or self._adopt(State())) if namespace else self

    def is_marked(self, namespace: str) -> bool:
        """Return whether a namespace is being deleted."""
        return namespace in self.definitions and self.definitions[namespace].content.is_marked

    def is_writable(self, namespace: str) -> bool:
        """Return whether a namespace exists, and is not being deleted."""
        return namespace in self.parts and not self.is_marked(namespace)

    def writable(self, namespace: str) -> State:
        """Return a namespace for a write."""
        if not self.is_writable(namespace):
            raise Refused
        return self.within(namespace)

    def put_namespace(self, namespace: str, description: str, has_policy: bool) -> bool:
        """Create a namespace, which enables them, or change its description."""
        if self.is_marked(namespace):
            raise Refused
        self.put(self.definitions, "default", Definition("Builtin Default Namespace"))
        if namespace not in self.others:
            self.others[namespace] = self.within(namespace)
            self.others[namespace].acl = {"policy"} if has_policy else set()
        return self.put(self.definitions, namespace, Definition(description))

    def mark_namespace(self, namespace: str) -> bool:
        """Begin to delete a namespace; one that is missing counts as deleted."""
        row = self.definitions.get(namespace)
        return row is None or self.put(self.definitions, namespace, row.content._replace(is_marked=True))

    def purge(self, namespace: str, is_last_step: bool) -> None:
        """Delete one row of a marked namespace, or the namespace itself. Some steps delete what no read shows."""
        if not self.is_marked(namespace):
            return
        part = self.others[namespace]
        if is_last_step:
            del self.others[namespace], self.definitions[namespace]
        elif part.acl:
            part.acl.remove("token" if "token" in part.acl else "policy")
        elif part.sessions:
            part.end_session(min(part.sessions))
        elif part.instances:
            part.delete_instance(*min(part.instances))
        elif part.keys:
            del part.keys[min(part.keys)]

    # Keys

    def put_key(self, name: str, key: Key) -> bool:
        """Store a key; a write that changes nothing keeps its index."""
        old = self.keys.get(name)
        if old is None or old[:5] != key[:5]:
            self.keys[name] = key._replace(created=old.created if old else self.index, modified=self.index)
            self.history += ((self.index, name, "set", key.value),)
        return True

    def set_key(self, name: str, key: Key, cas: int | None = None) -> bool:
        """Write a key, which keeps its holder."""
        old = self.keys.get(name)
        return _matches(old, cas) and self.put_key(name, key._replace(session=old.session if old else ""))

    def delete_key(self, name: str, cas: int | None = None, operation: str = "delete") -> bool:
        """Delete a key; one that is missing counts as deleted."""
        if name in self.keys:
            if not _matches(self.keys[name], cas):
                return False
            del self.keys[name]
            self.history += ((self.index, name, operation, ""),)
        return True

    def delete_tree(self, prefix: str) -> bool:
        """Delete the keys with a prefix."""
        return all(self.delete_key(name) for name in list(self.keys) if name.startswith(prefix))

    def expire_keys(self, second: int) -> None:
        """Delete the keys that have expired by a Unix second."""
        for name, key in list(self.keys.items()):
            if 0 < key.expires <= second:
                self.delete_key(name, operation="expire")

    def acquire(self, name: str, key: Key) -> bool:
        """Write a key and lock it, unless another session holds it."""
        if key.session not in self.sessions:
            raise Refused
        old = self.keys.get(name, Key(""))
        if old.session not in ("", key.session):
            return False
        if not old.session and self.now < self.delays.get(name, 0.0):
            self.early_locks += (name,)
        return self.put_key(name, key._replace(lock_index=old.lock_index + (not old.session)))

    def release(self, name: str, key: Key) -> bool:
        """Write a key and unlock it, if the session holds it."""
        old = self.keys.get(name)
        if old is None or old.session != key.session:
            return False
        return self.put_key(name, key._replace(lock_index=old.lock_index, session=""))

    # Sessions

    def create_session(self, session_id: str, session: Session) -> bool:
        """Create a session on a node whose named checks are not critical."""
        checks = [self.default.checks.get((session.node, name)) for name in session.checks]
        if session.node not in self.nodes or any(row is None or row.content.status == "critical" for row in checks):
            raise Refused
        self.sessions[session_id] = session
        return True

    def end_session(self, session_id: str) -> bool:
        """End a session, with its locks and prepared queries."""
        session = self.sessions.pop(session_id, None)
        if session is not None:
            for name, key in list(self.keys.items()):
                if key.session == session_id:
                    self.delete_key(name) if session.behavior == "delete" else self.put_key(
                        name, key._replace(session="")
                    )
                    if session.lock_delay:
                        self.delays = {**self.delays, name: self.now + session.lock_delay}
            self.lapsed_queries |= {name for name, query in self.queries.items() if query.session == session_id}
            self.queries = {name: query for name, query in self.queries.items() if query.session != session_id}
        return True

    def _end_sessions(self, node: str, check: str | None = None) -> None:
        for part in self.parts.values():
            for session_id, session in list(part.sessions.items()):
                if session.node == node and (check is None or check in session.checks):
                    part.end_session(session_id)

    # The catalog

    def put(self, table: dict[Any, Row], name: Any, content: Any, cas: int | None = None) -> bool:
        """Write a row; a write that changes nothing keeps its index."""
        old = table.get(name)
        if not _matches(old, cas):
            return False
        if old is None or old.content != content:
            table[name] = Row(content, self.index)
        return True

    def put_instance(self, node: str, name: str, instance: Instance, cas: int | None = None) -> bool:
        """Write an instance of a service."""
        if node not in self.nodes:
            raise Refused
        return self.put(self.instances, (node, name), instance, cas)

    def put_check(self, node: str, name: str, check: Check, cas: int | None = None) -> bool:
        """Write a check; sessions that depend on it end when it is critical."""
        if node not in self.nodes or (check.service and (node, check.service) not in self.instances):
            raise Refused
        owner = self if check.service else self.default
        is_written = self.put(owner.checks, (node, name), check, cas)
        if is_written and check.status == "critical":
            owner._end_sessions(node, name)
        return is_written

    def delete_check(self, node: str, name: str) -> bool:
        """Delete a check, and the sessions that depend on it."""
        self.checks.pop((node, name), None)
        self._end_sessions(node, name)
        return True

    def delete_instance(self, node: str, name: str) -> bool:
        """Delete an instance with its checks."""
        self.instances.pop((node, name), None)
        for (host, check), row in list(self.checks.items()):
            if (host, row.content.service) == (node, name):
                self.delete_check(node, check)
        return True

    def delete_node(self, node: str) -> bool:
        """Delete a node with all that is on it."""
        self.nodes.pop(node, None)
        for part in self.parts.values():
            part.instances = {name: row for name, row in part.instances.items() if name[0] != node}
            part.checks = {name: row for name, row in part.checks.items() if name[0] != node}
        self._end_sessions(node)
        return True

    @property
    def visible_checks(self) -> dict[tuple[str, str], Row]:
        """The checks of a namespace's instances, and those of the nodes."""
        return {name: row for name, row in self.default.checks.items() if not row.content.service} | self.checks

    def checks_of(self, node: str, instance: str) -> dict[str, str]:
        """Return the statuses of the checks of an instance and of its node."""
        return {
            name: row.content.status
            for (host, name), row in self.visible_checks.items()
            if host == node and row.content.service in ("", instance)
        }

    def addresses(self, service: str, failing: tuple[str, ...] = ("critical",)) -> list[str]:
        """Return the addresses of the instances of a service that have no check with such a status."""
        return sorted(
            row.content.address
            for (node, name), row in self.instances.items()
            if row.content.name == service and not set(self.checks_of(node, name).values()) & set(failing)
        )

    # Prepared queries

    def put_query(self, query_id: str, query: PreparedQuery) -> bool:
        """Write a query whose name is not taken."""
        is_taken = any(other.name == query.name for name, other in self.queries.items() if name != query_id)
        if is_taken or (query.session and query.session not in self.sessions):
            raise Refused
        self.queries[query_id] = query
        return True

    def execute(self, name: str) -> list[str] | None:
        """Return the addresses that a query finds; None if there is no such query."""
        return next((self.addresses(query.service) for query in self.queries.values() if query.name == name), None)


def _matches(row: Key | Row | None, cas: int | None) -> bool:
    return cas is None or cas == (row.modified if row else 0)
