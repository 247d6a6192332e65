"""Tells an agent when a namespace that it uses is deleted or created.

Each has one long poll, without a token: those of a deleted namespace no longer exist. Its ID tells a namespace from a
later one with the same name, and is kept on disk for an agent that is down meanwhile. Only the leader's word counts, so
servers that lag or cannot be reached change nothing.
"""

import asyncio
import contextlib
import logging
import weakref
from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from pathlib import Path

from agent.services.file_updates import replace_without_flush
from model.errors import ClusterUnavailable, RpcError
from model.namespaces import Stored, is_valid_name, stored
from model.structs.namespace import NamespaceQuery, NamespaceStatus
from rpc.caller import Caller
from rpc.long_poll import LongPoll

log = logging.getLogger("lictor.agent")

IDLE_TIMEOUT = 60.0
"""Seconds for which a namespace is followed after its last user is gone."""


class NamespaceTracker:
    """Follows the namespaces other than `default` that have users."""

    def __init__(self, caller: Caller, datacenter: str, data_dir: Path | None = None) -> None:
        self._caller = caller
        self._datacenter = datacenter
        self._directory = data_dir / "namespaces" if data_dir is not None else None
        self._ids: dict[Stored, str] = {}
        """The last ID of each namespace that this agent has seen; "" once it was deleted."""
        self._exists: dict[Stored, bool] = {}
        """What the leader has said about the followed namespaces."""
        self._users: dict[Stored, set[Hashable]] = {}
        self._long_polls: dict[Stored, LongPoll[None]] = {}
        self._idle_timers: dict[Stored, asyncio.TimerHandle] = {}
        self._locks: weakref.WeakValueDictionary[Stored, asyncio.Lock] = weakref.WeakValueDictionary()
        self.deleted: set[Stored] = set()
        """The names of the namespaces that this agent has seen deleted; they may have successors."""
        self.on_deleted: list[Callable[[Stored], Awaitable[None]]] = []
        """Called with a deleted namespace, before its successor counts; again if one of them has failed."""
        self.on_change: list[Callable[[Stored], None]] = []
        """Called with a namespace that is found to be missing, or to exist again."""

    def load(self) -> None:
        """Read the IDs from before a restart."""
        for path in self._directory.glob("*/id") if self._directory is not None else ():
            with contextlib.suppress(OSError):
                if is_valid_name(path.parent.name):
                    self._ids[stored(path.parent.name)] = path.read_text(errors="replace")
        self.deleted.update(namespace for namespace, identifier in self._ids.items() if not identifier)

    def close(self) -> None:
        """Stop following."""
        for namespace in list(self._long_polls):
            self._stop_following(namespace)

    def set_user(self, namespace: Stored, user: Hashable, is_active: bool) -> None:
        """Record whether something, such as a service, needs a namespace to be followed."""
        if not namespace:
            return
        if is_active:
            if namespace not in self._long_polls:
                self._follow(namespace)
            self._users[namespace].add(user)
            if (timer := self._idle_timers.pop(namespace, None)) is not None:
                timer.cancel()
        elif user in (users := self._users.get(namespace, set())):
            users.remove(user)
            if not users:
                loop = asyncio.get_running_loop()
                self._idle_timers[namespace] = loop.call_later(IDLE_TIMEOUT, self._stop_following, namespace)

    def is_missing(self, namespace: Stored) -> bool:
        """Return whether a followed namespace is known not to exist."""
        return self._exists.get(namespace) is False

    def has_seen(self, namespace: Stored) -> bool:
        """Return whether this agent has ever used a namespace of this name."""
        return namespace in self._ids

    async def confirm_deletion(self, namespace: Stored) -> bool:
        """Return whether a namespace that this agent has used was deleted; False unless the leader responds."""
        if not self.has_seen(namespace):
            return False
        try:
            await self._ask_leader(namespace)
        except RpcError:
            return False
        return namespace in self.deleted

    async def notice(self, namespace: Stored, identifier: str) -> None:
        """Handle the ID that a server has reported for a namespace, "" for none. Raises RpcError."""
        is_news = namespace in self._long_polls and self._exists.get(namespace) != bool(identifier)
        if is_news or identifier != self._ids.get(namespace, ""):
            await self._ask_leader(namespace)

    async def catch_up(self) -> None:
        """Learn of deletions while this agent was down or cut off. Raises ClusterUnavailable."""
        for namespace, long_poll in list(self._long_polls.items()):
            if self._ids.get(namespace) and (namespace not in self._exists or long_poll.error is not None):
                try:
                    await self._ask_leader(namespace)
                except ClusterUnavailable:
                    raise
                except RpcError as error:
                    log.debug("cannot ask about a namespace: namespace=%s error=%s", namespace, error.text)

    def _follow(self, namespace: Stored) -> None:
        async def take(status: NamespaceStatus) -> None:
            await self.notice(namespace, status.id)

        request = partial(NamespaceQuery, name=namespace, datacenter=self._datacenter, allow_stale=True)
        long_poll: LongPoll[None] = LongPoll(self._caller, "Namespace.Status", request, take, f"namespace {namespace}")
        self._long_polls[namespace], self._users[namespace] = long_poll, set()
        long_poll.start()

    def _stop_following(self, namespace: Stored) -> None:
        self._long_polls.pop(namespace).close()
        del self._users[namespace]
        self._exists.pop(namespace, None)
        if (timer := self._idle_timers.pop(namespace, None)) is not None:
            timer.cancel()

    async def _ask_leader(self, namespace: Stored) -> None:
        async with self._locks.setdefault(namespace, asyncio.Lock()):
            args = NamespaceQuery(name=namespace, datacenter=self._datacenter, require_consistent=True)
            status = await self._caller.call("Namespace.Status", args)
            if status.enabled:  # Otherwise the servers may have lost their state, and wait for a snapshot.
                await self._update(namespace, status.id)

    async def _update(self, namespace: Stored, identifier: str) -> None:
        known = self._ids.get(namespace, "")
        if known and known != identifier:
            self.deleted.add(namespace)
            self._set_existence(namespace, False)
            for handle in self.on_deleted:
                await handle(namespace)
        if known != identifier:
            self._store(namespace, identifier)
        self._set_existence(namespace, bool(identifier))

    def _set_existence(self, namespace: Stored, exists: bool) -> None:
        if namespace not in self._long_polls:
            return
        was_missing, self._exists[namespace] = self.is_missing(namespace), exists
        if was_missing != self.is_missing(namespace):
            for callback in self.on_change:
                callback(namespace)

    def _store(self, namespace: Stored, identifier: str) -> None:
        self._ids[namespace] = identifier
        if self._directory is not None:
            try:
                replace_without_flush(self._directory / namespace / "id", identifier.encode())
            except OSError as error:
                log.warning("Cannot store the ID of a namespace: namespace=%s error=%s", namespace, error)
