"""The client side of locks and semaphores, over any implementation of the KV and session API.

Source: the public descriptions of leader election (a key acquired by a session) and of the semaphore (contenders
under a prefix, and a `.lock` key with the limit and the holders, written by check-and-set). Flags mark the keys, so
that a lock and a semaphore never use each other's.
"""

import asyncio
import contextlib
import json
import logging
import math
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from typing import NamedTuple, Protocol

from eventloop.tasks import Tasks
from model.go.durations import SECOND, parse_duration
from model.go.json import encode_json, match_fields
from model.structs.kv import DirEntry

log = logging.getLogger("lictor.lock")

LOCK_FLAG = 0x2DDCCBC058A50C18
SEMAPHORE_FLAG = 0xE0F69A2BAA414DE0
SEMAPHORE_KEY = ".lock"
RENEWALS_PER_LEASE, ATTEMPTS_PER_LEASE = 8, 4
"""A lease has to outlast the loss of a server, so it is renewed early, and a renewal that hangs is repeated."""


class LockError(Exception):
    """The lock or semaphore cannot be used as requested; the message gives the reason."""


class LockInUse(LockError):
    """The keys of a lock or semaphore cannot be deleted, because another client holds it."""


class _SessionEnded(Exception):
    """A contender's session has ended while it was waiting."""


class KvApi(Protocol):
    """The API calls that locks need. They raise ConnectionError or OSError when no server responds."""

    lease: float
    """Seconds after a renewal at which an agent without gossip may lose the last created session; else 0."""

    async def create_session(self, name: str, ttl: str, behavior: str) -> str:
        """Create a session and return its ID. `behavior` is what its end does to its keys: release or delete."""

    async def renew_session(self, session: str) -> bool:
        """Renew a session's TTL; False when it is gone."""

    async def destroy_session(self, session: str) -> None:
        """Destroy a session."""

    async def get(self, key: str, index: int = 0, wait: float = 0.0) -> tuple[DirEntry | None, int]:
        """Return a key and its index; with an `index`, wait up to `wait` seconds for a change."""

    async def list(self, prefix: str, index: int = 0, wait: float = 0.0) -> tuple[list[DirEntry], int]:
        """Return all keys under a prefix and their index; blocks like `get`."""

    async def acquire(self, key: str, value: bytes, flags: int, session: str) -> bool:
        """Lock a key; False when another session holds it or its lock delay is not over."""

    async def release(self, key: str, value: bytes, flags: int, session: str) -> bool:
        """Unlock a key; False when the session does not hold it."""

    async def cas(self, key: str, value: bytes, flags: int, index: int) -> bool:
        """Write a key if its modify index is `index`, 0 meaning that it must not exist."""

    async def delete_cas(self, key: str, index: int) -> bool:
        """Remove a key if its modify index is `index`."""


class Timing(NamedTuple):
    """Timings in seconds: the length of a blocking read, and three delays.

    The delays come before retrying a key with a lock delay, before renewing a session, and before retrying a failed
    renewal, as during a leader election.
    """

    wait: float = 15.0
    retry: float = 5.0
    renew: float = 7.5
    renew_again: float = 1.0


class _SessionLock(ABC):
    """Base of locks and semaphores: keeps a session alive, and sets an event when the session or the lock is lost."""

    _SESSION_BEHAVIOR = "release"

    def __init__(self, api: KvApi, name: str, ttl: str, timing: Timing) -> None:
        self._api = api
        self._name = name
        self._ttl = ttl
        self._timing = timing
        self._session = ""
        self._tasks = Tasks(log)
        self._renewals: asyncio.Task[None]
        self.lost = asyncio.Event()
        """Set when the lock is lost while it was held."""
        self.expires_at = 0.0
        """The event loop's time at which the lock counts as lost, unless its session is renewed before."""

    async def acquire(self, timeout: float | None = None) -> bool:
        """Acquire the lock; False when it did not become free within `timeout` seconds.

        A free lock is acquired however short the timeout is. A session that ends during the wait is replaced.
        Raises LockError when the key is used for something else, or for a semaphore with another limit.
        """
        clock = asyncio.get_running_loop().time
        deadline = None if timeout is None else clock() + timeout
        while True:
            await self._start_session()
            try:
                await self._contend(deadline)
                await self._start_lease()
            except _SessionEnded:
                await self._end_session()
                if deadline is not None and clock() >= deadline:
                    return False
            except TimeoutError:
                await self._end_session()
                return False
            except BaseException:
                await self._end_session()
                raise
            else:
                self._tasks.run("watching a lock", self._watch_ownership())
                return True

    @abstractmethod
    async def _contend(self, deadline: float | None) -> None:
        """Return once the session holds the lock. Raises _SessionEnded, and TimeoutError at the loop's `deadline`."""

    @abstractmethod
    def _ownership(self) -> AsyncIterator[bool]:
        """Yield whether the session holds the lock, whenever that may have changed."""

    @property
    def _has_expired(self) -> bool:
        return self.lost.is_set() or asyncio.get_running_loop().time() >= self.expires_at

    async def _start_session(self) -> None:
        if self._session:
            raise LockError("the lock is already held")
        loop = asyncio.get_running_loop()
        renewed_at = loop.time()
        self._session = await self._api.create_session(self._name, self._ttl, self._SESSION_BEHAVIOR)
        self.lost = asyncio.Event()
        self._start_renewals(renewed_at)

    async def _start_lease(self) -> None:
        """Change to a lease once the lock is acquired, if sessions have one. Only a renewal starts it."""
        if not self._api.lease:
            return
        clock, renewed_at = asyncio.get_running_loop().time, -math.inf
        while clock() - renewed_at > self._api.lease / 2:
            renewed_at = clock()
            if not await self._api.renew_session(self._session):
                raise LockError("the session has ended")
        self._renewals.cancel()
        self.lost.clear()
        self._start_renewals(renewed_at, self._api.lease)

    def _start_renewals(self, renewed_at: float, lease: float = math.inf) -> None:
        ttl = min(parse_duration(self._ttl) / SECOND, lease)
        self.expires_at = renewed_at + ttl
        self._renewals = self._tasks.run("renewing a session", self._keep_alive(self._session, ttl, lease))

    async def _keep_alive(self, session: str, ttl: float, lease: float) -> None:
        """Keep renewing the session.

        If there is no response for a whole TTL or lease, the lock counts as lost, as others may soon acquire it.
        """
        loop = asyncio.get_running_loop()
        pause = interval = min(self._timing.renew, lease / RENEWALS_PER_LEASE)
        with contextlib.suppress(TimeoutError):
            while True:
                async with asyncio.timeout_at(self.expires_at):
                    await asyncio.sleep(pause)
                    started = loop.time()
                    try:
                        async with asyncio.timeout(min(ttl, lease / ATTEMPTS_PER_LEASE)):
                            if not await self._api.renew_session(session):
                                break
                        self.expires_at, pause = started + ttl, interval
                    except TimeoutError:
                        pause = 0.0
                    except (OSError, LockError) as error:
                        log.warning("cannot renew the session: session=%s error=%s", session, error)
                        pause = min(self._timing.renew_again, interval)
        self.lost.set()

    async def _watch_ownership(self) -> None:
        try:
            async for held in self._ownership():
                if not held:
                    break
        except (OSError, LockError) as error:
            log.warning("cannot watch the lock: error=%s", error)
        self.lost.set()

    async def _end_session(self) -> None:
        self._tasks.cancel()
        session, self._session = self._session, ""
        if session:
            with contextlib.suppress(OSError, LockError):
                await self._api.destroy_session(session)

    @property
    def is_held(self) -> bool:
        """Whether the lock is held, as far as is known."""
        return bool(self._session) and not self.lost.is_set()


class Lock(_SessionLock):
    """Mutual exclusion by one key. Use `acquire` and `release`; `lost` is set when it is lost in between.

    If `value` is None, the key keeps the value that its last holder left.
    """

    def __init__(
        self,
        api: KvApi,
        key: str,
        value: bytes | None = b"",
        name: str = "",
        ttl: str = "15s",
        timing: Timing = Timing(),
    ) -> None:
        super().__init__(api, name or "Consul API Lock", ttl, timing)
        self.key = key
        self.value = value or b""
        self._inherits_value = value is None

    async def _contend(self, deadline: float | None) -> None:
        entry, index = await self._api.get(self.key)
        while True:
            if entry is not None and entry.flags != LOCK_FLAG:
                raise LockError("Existing key does not match lock use")
            if entry is not None and entry.session and entry.session != self._session:
                async with asyncio.timeout_at(deadline):
                    entry, index = await self._api.get(self.key, index, self._timing.wait)
                continue
            if self._inherits_value:
                self.value = (entry.value if entry is not None else None) or b""
            if await self._acquire_key():
                return
            # The key is free, so its lock delay is still running; or another client was faster, which the next read
            # will show.
            entry, index = await self._api.get(self.key)
            if entry is None or not entry.session:
                async with asyncio.timeout_at(deadline):
                    await asyncio.sleep(self._timing.retry)
                entry, index = await self._api.get(self.key)

    async def _acquire_key(self) -> bool:
        if self._has_expired:
            raise _SessionEnded
        try:
            return await self._api.acquire(self.key, self.value, LOCK_FLAG, self._session)
        except OSError:
            if await self._api.renew_session(self._session):
                raise
            raise _SessionEnded from None

    async def _ownership(self) -> AsyncIterator[bool]:
        index = 0
        while True:
            entry, index = await self._api.get(self.key, index, self._timing.wait)
            yield entry is not None and entry.session == self._session

    async def set_value(self, value: bytes) -> None:
        """Change the key's value, if the lock is held. After an error, `release` writes it."""
        self.value = value
        if self.is_held:
            await self._api.acquire(self.key, value, LOCK_FLAG, self._session)

    async def release(self) -> None:
        """Release the lock. Raises LockError when it is not held."""
        if not self._session:
            raise LockError("Lock not held")
        self._tasks.cancel()
        await self._api.release(self.key, self.value, LOCK_FLAG, self._session)
        await self._end_session()

    async def destroy(self) -> None:
        """Delete the key if the lock is free. Raises LockError when it is held or used for something else."""
        entry, _ = await self._api.get(self.key)
        if entry is None:
            return
        if entry.flags != LOCK_FLAG:
            raise LockError("Existing key does not match lock use")
        if entry.session or not await self._api.delete_cas(self.key, entry.modify_index):
            raise LockInUse("Lock in use")


class _Slots(NamedTuple):
    """The content of a semaphore's `.lock` key, without the holders whose sessions have ended."""

    limit: int
    holders: set[str]
    modify_index: int


class Semaphore(_SessionLock):
    """At most `limit` holders under one prefix; all clients must agree on the limit."""

    _SESSION_BEHAVIOR = "delete"  # Otherwise each contender that crashes would leave its key behind.

    def __init__(
        self,
        api: KvApi,
        prefix: str,
        limit: int,
        value: bytes = b"",
        name: str = "",
        ttl: str = "15s",
        timing: Timing = Timing(),
    ) -> None:
        super().__init__(api, name or "Consul API Semaphore", ttl, timing)
        if limit < 1:
            raise LockError("semaphore limit must be positive")
        self._folder = prefix and prefix.rstrip("/") + "/"
        self.key = self._folder + SEMAPHORE_KEY
        self._limit = limit
        self._value = value

    async def _contend(self, deadline: float | None) -> None:
        if not await self._api.acquire(self._folder + self._session, self._value, SEMAPHORE_FLAG, self._session):
            raise LockError("failed to make contender entry")
        entries, index = await self._api.list(self._folder)
        while True:
            slots = self._parse_slots(entries)
            if slots.limit != self._limit:
                raise LockError(f"semaphore limit conflict (lock: {slots.limit}, local: {self._limit})")
            if self._has_expired or all(entry.session != self._session for entry in entries):
                raise _SessionEnded
            if len(slots.holders) >= self._limit:
                async with asyncio.timeout_at(deadline):
                    entries, index = await self._api.list(self._folder, index, self._timing.wait)
            elif await self._write_holders(slots, slots.holders | {self._session}):
                return
            else:
                entries, index = await self._api.list(self._folder)

    def _parse_slots(self, entries: list[DirEntry]) -> _Slots:
        lock = next((entry for entry in entries if entry.key == self.key), None)
        if lock is None:
            return _Slots(self._limit, set(), 0)
        if lock.flags != SEMAPHORE_FLAG:
            raise LockError("Existing key does not match semaphore use")
        limit, holders = parse_holders(lock.value) if lock.value else (self._limit, [])
        alive = {entry.session for entry in entries if entry.session}
        return _Slots(limit, alive.intersection(holders), lock.modify_index)

    async def _write_holders(self, slots: _Slots, holders: set[str]) -> bool:
        """Replace the holders; False if the key has changed since `slots` was read."""
        value = encode_json({"Limit": slots.limit, "Holders": dict.fromkeys(sorted(holders), True)})
        return await self._api.cas(self.key, value, SEMAPHORE_FLAG, slots.modify_index)

    async def _ownership(self) -> AsyncIterator[bool]:
        index = 0
        while True:
            entries, index = await self._api.list(self._folder, index, self._timing.wait)
            yield self._session in self._parse_slots(entries).holders

    async def release(self) -> None:
        """Release the slot. Raises LockError when none is held, or the request is refused."""
        session = self._session
        if not session:
            raise LockError("Semaphore not held")
        self._tasks.cancel()
        try:
            while True:
                entries, _ = await self._api.list(self._folder)
                slots = self._parse_slots(entries)
                if session not in slots.holders or await self._write_holders(slots, slots.holders - {session}):
                    break
            contender = next((entry for entry in entries if entry.key == self._folder + session), None)
            if contender is not None:
                await self._api.delete_cas(contender.key, contender.modify_index)
        finally:
            await self._end_session()

    async def destroy(self) -> None:
        """Delete the `.lock` key if all slots are free. Raises LockError when one is held."""
        entries, _ = await self._api.list(self._folder)
        slots = self._parse_slots(entries)
        if slots.holders or (slots.modify_index and not await self._api.delete_cas(self.key, slots.modify_index)):
            raise LockInUse("Semaphore in use")


def parse_holders(value: bytes) -> tuple[int, list[str]]:
    """Parse the limit and the holders of a `.lock` key. Raises LockError for an invalid one."""
    try:
        decoded = match_fields(json.loads(value), "Limit", "Holders")
        limit, holders = decoded["Limit"], decoded.get("Holders") or {}
        if not isinstance(limit, int) or not isinstance(holders, dict):
            raise TypeError("not a limit and holders")
    except (ValueError, AttributeError, KeyError, TypeError, RecursionError) as error:
        raise LockError(f"failed to parse semaphore lock: {error}") from None
    return limit, list(holders)
