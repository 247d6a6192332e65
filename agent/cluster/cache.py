"""The agent's cache of replies from the servers.

There are two kinds of entries. A *plain* entry holds a reply as it was received; callers specify its maximum age. A
*followed* entry is kept fresh for as long as it is in use (`rpc.long_poll`). Both serve `?cached`. On a client agent,
followed entries also serve DNS. Each costs the servers a subscription or a blocking query, so a name is followed only
if it exists and has been read twice within a minute. Nonexistent names are read from the servers every time, and
cannot evict followed entries.

The token is one of the arguments, so replies are not shared between tokens. Permission changes do not change a reply's
index, so with ACLs enabled the servers are queried again after at most `acl_ttl` seconds.
"""

import asyncio
import contextlib
import copy
import math
from collections.abc import Callable
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import msgspec

from agent.config.settings import RateLimit
from eventloop.change_counter import ChangeCounter
from model.codec.wire import Wire
from model.errors import AccessDenied, NamespacesDisabled, QueryNotFound, RpcError
from model.go.durations import SECOND
from model.metrics import METRICS
from model.store.clock_cache import Admission
from model.structs.base import Meta, Query, index_of
from model.targets import describe_target
from model.token_bucket import TokenBucket
from rpc.caller import Caller
from rpc.long_poll import Done, LongPoll, PollSettings
from rpc.replies import bare_query, key_of, size_of

_FETCH_SUCCESS = METRICS.counter("cache.fetch_success")
_FETCH_ERROR = METRICS.counter("cache.fetch_error")
_EVICTED = METRICS.counter("cache.evict_expired")

MAX_ENTRIES = 4096
"""Maximum number of entries; beyond it, the least recently used one is evicted."""
KEEP_FOLLOWED = 600.0
"""Seconds for which an unused entry is still followed."""
KEEP_PLAIN = 3 * 24 * 3600.0
"""Seconds for which an unused plain reply is kept."""
WAIT = 60.0
"""Seconds after which the servers confirm a followed reply that has not changed."""

FOLLOWED_METHODS = ("Health.ServiceNodes", "Catalog.NodeServices")
"""Methods that are followed automatically when read frequently; the others are read too rarely."""
MIN_READS = 2
WINDOW = 60.0
"""A query is followed once it has been read `MIN_READS` times within `WINDOW` seconds."""
MAX_FOLLOWED = 2048
MAX_FOLLOWED_BYTES = 64 << 20
"""Number of entries, and their approximate size in bytes, beyond which frequent reads are no longer followed."""
WRITE_SETTLE_TIME = 1.0
"""Seconds after a write through this agent during which reads go to the servers, so that clients see their writes."""
RESTORE_GRACE = 10.0
"""Seconds after a reply's index went back, as after a restore, during which clients may still send the higher one."""
LASTING = "lasting"
"""The key in `encoded` of a dictionary that a followed reply hands on to its successor, for work on unchanged rows."""
_REFUSALS = (AccessDenied, NamespacesDisabled)
"""The errors that end a followed entry; a restore may disable namespaces."""


class CacheControl(NamedTuple):
    """Which cached replies a caller accepts.

    `max_age` is in seconds, None for no limit. `stale_if_error`: seconds by which a reply may exceed it when the
    servers are unreachable.
    """

    max_age: float | None = None
    must_revalidate: bool = False
    stale_if_error: float = 0.0


class CacheResult(NamedTuple):
    """A reply, whether it was in the cache, and its age in seconds."""

    reply: Any
    hit: bool
    age: float
    followed: "FollowedReply | None" = None
    """The rows of a followed reply, valid until they change."""


class FollowedReply:
    """A reply that is valid until the servers send another one, or cannot be reached; then it is emptied."""

    __slots__ = ("encoded", "is_valid", "used", "value")

    def __init__(self, value: Any, is_valid: bool = False) -> None:
        self.value = value
        self.encoded: dict[Any, Any] = {}
        self.is_valid = is_valid
        self.used = False


class _Entry:
    """A cached reply, and its long poll if it has one."""

    def __init__(self, caller: Caller, now: float) -> None:
        self.caller = caller
        """Refreshes it, within its own rate limit if it has one."""
        self.reply: Any = None
        """The latest one, which `?cached` gets even while the servers are unreachable."""
        self.followed = FollowedReply(None)
        """Valid only while it has the rows of `reply`, and `long_poll` keeps them fresh."""
        self.lasting: dict[Any, Any] = {}
        self.size = 0
        """Its part of `Cache._bytes`."""
        self.heard = now
        self.used = now
        self.lost: float | None = None
        """When contact with the servers or their leader was lost; None while there is some."""
        self.went_back = -math.inf
        """When a reply last had a lower index than the one before."""
        self.long_poll: LongPoll[None] | None = None
        """None for a plain entry. It runs exactly while the entry is in the cache."""
        self.is_closed = False
        self.changes = ChangeCounter()

    @property
    def index(self) -> int:
        return index_of(self.reply)

    def update(self, reply: Any, now: float) -> None:
        if not self.followed.is_valid or _catalog_rows(reply) != _catalog_rows(self.followed.value):
            self.invalidate()
            self.followed = FollowedReply(reply, self.long_poll is not None)
            self.followed.encoded[LASTING] = self.lasting
        if self.reply is not None and index_of(reply) < self.index:
            self.went_back = now
        self.reply, self.heard, self.lost = reply, now, None
        if isinstance(reply, Meta) and reply.last_contact and not reply.known_leader:
            self.lost = now - reply.last_contact / SECOND  # As when a client without servers repeats its last reply.
        self.changes.advance()

    def seconds_lost(self, now: float) -> float:
        return 0.0 if self.lost is None else now - self.lost

    def invalidate(self) -> None:
        followed = self.followed  # Cached responses may refer to it for long.
        followed.is_valid, followed.value, followed.encoded = False, None, {}

    def close(self) -> None:
        self.is_closed = True
        self.changes.advance()
        self.invalidate()
        if self.long_poll is not None:
            self.long_poll.close()


class Cache:
    """Caches replies by method and arguments. `clock` returns seconds.

    `acl_ttl`: seconds for which a reply may be served without rechecking permissions; None for no limit, when ACLs
    are disabled. `last_write` returns the time of the last catalog write through this agent. With
    `streams_health`, the health of services has no rate limit.
    """

    def __init__(
        self,
        caller: Caller,
        clock: Callable[[], float],
        limit: RateLimit = RateLimit(burst=2),
        acl_ttl: float | None = None,
        last_write: Callable[[], float] = lambda: -math.inf,
        streams_health: bool = False,
    ) -> None:
        self._streams_health = streams_health
        self._caller = caller
        self._acl_ttl = acl_ttl
        self._last_write = last_write
        self.limit = limit
        """The rate limit for refreshing an entry; existing entries keep their old limit."""
        self._clock = clock
        self._entries: dict[bytes, _Entry] = {}
        """The least recently used first."""
        self._bytes = 0
        """Approximate bytes of followed entries."""
        self._locks = WeakValueDictionary[bytes, asyncio.Lock]()
        """Concurrent callers of a query wait for the first one, and reuse its reply."""
        self._first_reads: dict[bytes, asyncio.Future[FollowedReply | None]] = {}
        """The frequent reads whose first call is in progress; the result is None if it fails."""
        self._admission = Admission(MIN_READS)
        self._counted_since = clock()

    def close(self) -> None:
        """Drop all entries and stop following."""
        for key in list(self._entries):
            self._drop(key)

    def __len__(self) -> int:
        return len(self._entries)

    # For `?cached`

    async def plain(self, method: str, args: Query, control: CacheControl) -> CacheResult:
        """Return a reply as it was received. Raises RpcError when there is none that `control` accepts."""
        bare_args = bare_query(args)
        key, arrival = key_of(method, bare_args), self._clock()
        limit = 0.0 if control.must_revalidate else control.max_age
        if hit := self._find_acceptable(key, limit, arrival):  # Without waiting behind callers that need a newer one.
            return hit
        async with self._locks.setdefault(key, asyncio.Lock()):
            if hit := self._find_acceptable(key, limit, arrival):
                return hit
            entry = self._find_entry(key, KEEP_PLAIN)
            caller = entry.caller if entry is not None else self._create_caller(method)
            try:
                reply = await caller.call(method, bare_args)
                _FETCH_SUCCESS.add()
            except (RpcError, OSError) as error:
                _FETCH_ERROR.add()
                if isinstance(error, (*_REFUSALS, QueryNotFound)):
                    self._drop(key)
                    raise
                if entry is None:
                    raise
                age = self._clock() - entry.heard
                if limit is not None and age > limit + control.stale_if_error:
                    raise
                return CacheResult(entry.reply, True, age)
            if entry is None:
                entry = self._add(key, caller)
            entry.update(reply, self._clock())
            return CacheResult(reply, entry.lost is not None, entry.seconds_lost(self._clock()))

    def _find_acceptable(self, key: bytes, max_age: float | None, arrival: float) -> CacheResult | None:
        """Return a plain reply that is young enough. Under a rate limit, callers share one that they waited for."""
        entry = self._find_entry(key, KEEP_PLAIN)
        if entry is None:
            return None
        age = self._clock() - entry.heard
        is_shared = self.limit.rate > 0 and entry.heard > arrival
        if is_shared or all(bound is None or age < bound for bound in (max_age, self._acl_ttl)):
            return CacheResult(entry.reply, True, max(age, entry.seconds_lost(self._clock())))
        return None

    async def fresh(self, method: str, args: Query, default_wait: float, max_wait: float) -> CacheResult:
        """Return a reply that is kept fresh in the background. With `min_query_index`, wait for a newer one.

        Times in seconds. Raises RpcError when the servers refuse the first read.
        """
        bare_args = bare_query(args)
        key = key_of(method, bare_args)
        async with self._locks.setdefault(key, asyncio.Lock()):
            entry = self._find_entry(key, KEEP_FOLLOWED)
            hit = entry is not None
            if entry is None:
                entry = self._follow(key, method, bare_args, await self._caller.call(method, bare_args))
        missed_restore = entry.index < args.min_query_index and self._clock() - entry.went_back < RESTORE_GRACE
        if args.min_query_index and entry.index <= args.min_query_index and not missed_restore:
            hit = False
            known = range(entry.index, args.min_query_index + 1)  # A lower index, as after a restore, is news too.
            seconds = min(args.max_query_time / 1e9 if args.max_query_time > 0 else default_wait, max_wait)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds) as scope:
                    while entry.index in known and not entry.is_closed:
                        await entry.changes.wait()
            if entry.long_poll is not None and isinstance(entry.long_poll.error, _REFUSALS):
                raise copy.copy(entry.long_poll.error)
            if entry.index in known and entry.is_closed:
                # It is no longer followed. Following it again could evict the next one that is awaited.
                left = max(1, round(((scope.when() or 0.0) - asyncio.get_running_loop().time()) * SECOND))
                waiting = msgspec.structs.replace(bare_args, min_query_index=entry.index, max_query_time=left)
                reply = await self._caller.call(method, waiting)
                return CacheResult(reply if index_of(reply) >= entry.index else entry.reply, False, 0.0)
            entry.used = self._clock()
        age = entry.seconds_lost(self._clock())
        return CacheResult(entry.reply, hit, age, entry.followed if entry.followed.is_valid else None)

    # For frequent reads: see `rpc.replies.ReplyCache`

    def is_current(self, max_stale: float) -> bool:
        """Return whether a reply from the last blocking query is fresh enough, and local writes have arrived."""
        return max_stale > 2 * WAIT and self._clock() - self._last_write() > WRITE_SETTLE_TIME

    def find(self, method: str, args: Query) -> FollowedReply | None:
        """Return the reply to a call if it is followed and valid."""
        entry = self._entries.get(key_of(method, bare_query(args)))
        return entry.followed if entry is not None and entry.followed.is_valid else None

    async def read(self, method: str, args: Query) -> FollowedReply | None:
        """Return the reply to a frequent call; None if the caller must make the call. Raises RpcError."""
        if method not in FOLLOWED_METHODS:
            return None
        bare_args = bare_query(args)
        key = key_of(method, bare_args)
        entry = self._entries.get(key)
        if entry is not None and entry.long_poll is not None:
            entry.used = self._clock()
            return entry.followed if entry.followed.is_valid else None
        if (first := self._first_reads.get(key)) is not None:
            shared = await asyncio.shield(first)  # Otherwise slow replies would cause ever more calls.
            return shared if shared is not None and shared.value is not None else None
        if not self._is_frequent(key):
            return None
        first = self._first_reads[key] = asyncio.get_running_loop().create_future()
        followed = None
        try:
            followed = self._follow_if_possible(key, method, bare_args, await self._caller.call(method, bare_args))
            return followed
        finally:
            del self._first_reads[key]
            first.set_result(followed)

    def _follow_if_possible(self, key: bytes, method: str, args: Query, reply: Any) -> FollowedReply:
        is_full = len(self._entries) >= MAX_FOLLOWED or self._bytes >= MAX_FOLLOWED_BYTES
        if not _catalog_rows(reply) or is_full or key in self._entries:
            return FollowedReply(reply)
        return self._follow(key, method, args, reply).followed

    def refresh_now(self) -> None:
        """Refresh all followed entries now: a lost server sends no changes, and a returning one may have some."""
        for entry in self._entries.values():
            if entry.long_poll is not None:
                entry.invalidate()
                entry.long_poll.refresh_now()

    def _is_frequent(self, key: bytes) -> bool:
        now = self._clock()
        if now - self._counted_since > WINDOW:
            self._admission.clear()
            self._counted_since = now
        return self._admission.admit(key)

    # Entries

    def _find_entry(self, key: bytes, keep: float) -> _Entry | None:
        entry = self._entries.get(key)
        if entry is None:
            return None
        now = self._clock()
        if now - entry.used > keep:
            self._drop(key)
            return None
        entry.used = now
        self._entries[key] = self._entries.pop(key)  # Move to the end: entries are in order of use.
        return entry

    def _create_caller(self, method: str) -> Caller:
        """Return the caller for a new entry."""
        if self.limit.rate <= 0 or (self._streams_health and method == "Health.ServiceNodes"):
            return self._caller
        return _RateLimitedCaller(self._caller, self.limit, self._clock)

    def _add(self, key: bytes, caller: Caller) -> _Entry:
        self._drop(key)
        while len(self._entries) >= MAX_ENTRIES:
            self._drop(next(iter(self._entries)))
            _EVICTED.add()
        entry = self._entries[key] = _Entry(caller, self._clock())
        return entry

    def _drop(self, key: bytes) -> None:
        entry = self._entries.pop(key, None)
        if entry is not None:
            self._bytes -= entry.size
            entry.close()

    def _follow(self, key: bytes, method: str, args: Query, reply: Any) -> _Entry:
        """Keep a reply fresh for as long as it is used, and its token may read it."""
        entry = self._add(key, self._create_caller(method))

        def on_reply(reply: Any) -> None:
            _FETCH_SUCCESS.add()
            now = self._clock()
            if entry.followed.used:
                entry.followed.used = False
                entry.used = now
            if now - entry.used > KEEP_FOLLOWED:
                self._drop(key)
                raise Done
            size = size_of(reply)
            self._bytes += size - entry.size
            entry.size = size
            entry.update(reply, now)  # Even with the same index: changed permissions may change the rows.

        def on_failure(error: Exception) -> None:
            _FETCH_ERROR.add()
            entry.invalidate()  # Until the next reply, reads that must be current go to the servers.
            if isinstance(error, _REFUSALS):
                self._drop(key)  # Later callers get the error, as do those that wait.
                raise Done
            if entry.lost is None:
                entry.lost = self._clock()

        wait = WAIT if self._acl_ttl is None else min(WAIT, max(self._acl_ttl, 1.0))
        poll_settings = PollSettings(wait, least=0.0)  # A change right after another one is not delayed.
        what = f"{method} {describe_target(args)}".strip()
        entry.long_poll = LongPoll(entry.caller, method, lambda: args, on_reply, what, on_failure, poll_settings)
        on_reply(reply)
        entry.long_poll.start(entry.index)
        return entry


class _RateLimitedCaller:
    """Rate-limits calls with a token bucket. It offers no subscriptions, whose replies it could not count."""

    def __init__(self, caller: Caller, limit: RateLimit, clock: Callable[[], float]) -> None:
        self._caller = caller
        self._bucket = TokenBucket(limit.rate, limit.burst, clock())
        self._clock = clock

    async def call(self, method: str, args: Wire) -> Any:
        await asyncio.sleep(self._bucket.reserve(self._clock()))
        return await self._caller.call(method, args)


def _catalog_rows(reply: Any) -> Any:
    """Return the catalog's rows in a reply, without its metadata; a false value for a name that does not exist."""
    return getattr(reply, "nodes", None) or getattr(reply, "node_services", None)
