"""Stale reads: any server may answer, and an unresponsive one adds little delay.

Servers are tried in order. If one does not respond promptly, the next is tried in parallel, and the first reply wins.
If none replies, the last reply to the same query is returned with its age: discovery must outlive the servers, and
clients that accept stale replies use that age to decide whether it is acceptable (`max_stale`). A blocking read still
waits for a newer index, and gets the last reply when it times out.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from eventloop.backoff import HALF_EITHER_WAY, Backoff
from eventloop.tasks import Tasks
from model.errors import NoServers, RpcError
from model.go.durations import SECOND
from model.store.clock_cache import ClockCache
from model.structs.base import Meta, Query, index_of
from rpc.pool import DEFAULT_QUERY_TIME
from rpc.replies import bare_query, is_empty, key_of, size_of
from rpc.router import Router, is_retryable, reset_index

HEDGE_DELAY = 1.0
"""Seconds to wait for a server before also trying the next one."""
HOLD = 2.0
"""Seconds for which a read is retried while no server answers; DNS resolvers fail over after five."""
PAUSE, LONGEST_PAUSE = 0.2, 5.0
"""Initial and maximum seconds between two rounds."""

MAX_BYTES = 32 << 20
"""Approximate memory limit for the last replies."""
MAX_EMPTY_BYTES = 4 << 20
"""The same for empty ones. They are kept apart, so that a flood of made-up names cannot push the others out."""

Ask = Callable[[str, str, Query], Awaitable[Any]]
"""`(address, method, args) -> reply`; raises RpcError, ConnectionError."""
IsBusy = Callable[[str, str, Query, float], bool]
"""See `rpc.pool.Pool.is_busy`."""


def _is_never_busy(address: str, method: str, args: Query, seconds: float) -> bool:
    return False


class _LastReply:
    """The last reply to a query, and its time."""

    def __init__(self, reply: Any) -> None:
        self.reply = reply
        self.heard = time.monotonic()
        self.size = 0
        self.used = False

    def close(self) -> None:
        """Do nothing: a dropped reply holds no resources."""


class StaleReads:
    """Reads from any server. `hold`: for how many seconds a read is retried; `remember`: keep last replies."""

    def __init__(
        self, router: Router, ask: Ask, hold: float, remember: bool = True, is_busy: IsBusy = _is_never_busy
    ) -> None:
        self._is_busy = is_busy
        self._router = router
        self._ask = ask
        self._hold = min(hold, HOLD)
        self.last: ClockCache[_LastReply] | None = ClockCache(MAX_BYTES) if remember else None
        self._last_empty = ClockCache[_LastReply](MAX_EMPTY_BYTES)
        self._attempts = Tasks()

    async def close(self) -> None:
        """Cancel all attempts, including those that no read waits for any more."""
        await self._attempts.close()

    def record_reply(self, method: str, args: Query, reply: Any) -> None:
        """Store the reply to a read that was made elsewhere."""
        if self.last is not None:
            self.store_reply(key_of(method, bare_query(args)), reply, size_of(reply))

    def store_reply(self, key: bytes, reply: Any, size: int) -> None:
        """The same, given the key of the read and the bytes of the reply."""
        if self.last is not None:
            cache, other = (self._last_empty, self.last) if is_empty(reply) else (self.last, self._last_empty)
            other.drop(key)
            cache.put(key, _LastReply(reply), size)

    def _find_last_reply(self, method: str, args: Query) -> Any:
        """Return the last reply, marked with its age and without a known leader; None when there is none."""
        if self.last is None:
            return None
        key = key_of(method, bare_query(args))
        last = self.last.entries.get(key) or self._last_empty.entries.get(key)
        if last is None:
            return None
        last.used = True
        if not isinstance(last.reply, Meta):
            return last.reply
        age = round((time.monotonic() - last.heard) * SECOND)
        return msgspec.structs.replace(last.reply, known_leader=False, last_contact=last.reply.last_contact + age)

    async def read(self, method: str, args: Query, is_retry: bool = False) -> Any:
        """Return the reply of any server, or the last one. Raises RpcError, ConnectionError when there is none.

        `is_retry`: the read has lost its connection before.
        """
        started, backoff = time.monotonic(), Backoff(PAUSE, LONGEST_PAUSE, HALF_EITHER_WAY)
        current_args = reset_index(args, ConnectionResetError()) if is_retry else args
        while True:
            try:
                return await self._try_servers(method, current_args)
            except (RpcError, ConnectionError) as error:
                if not is_retryable(error, True) and not isinstance(error, NoServers):
                    raise
                last = self._find_last_reply(method, args)
                if last is not None and index_of(last, 1) > args.min_query_index:
                    return last
                if time.monotonic() - started >= (self._hold if last is None else _seconds_to_block(args)):
                    if last is None:
                        raise
                    return last
                current_args = reset_index(current_args, error)
            await asyncio.sleep(backoff.next_delay())

    async def _try_servers(self, method: str, args: Query) -> Any:
        """Try each server once. Raises the last error; ConnectionError if none has responded."""
        last_error: RpcError | ConnectionError = NoServers()
        tried: set[str] = set()
        attempts: dict[asyncio.Task[Any], str] = {}
        blocks = args.min_query_index > 0
        try:
            while True:
                address = self._router.pick(asyncio.get_running_loop().time())
                if address is not None and address not in tried:
                    tried.add(address)
                    attempts[self._attempts.start(self._call_server(address, method, args))] = address
                elif not attempts:
                    raise last_error
                elif not blocks and self._find_last_reply(method, args) is not None:
                    self._detach(attempts)
                    raise last_error
                timeout = None
                if not blocks and (
                    len(tried) < len(self._router.servers) or self._find_last_reply(method, args) is not None
                ):
                    timeout = HEDGE_DELAY
                done, _ = await asyncio.wait(attempts, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
                while not done and address is not None and self._is_busy(address, method, args, HEDGE_DELAY):
                    # The server responds, and the read waits behind others of this agent: more attempts only add load.
                    if self._find_last_reply(method, args) is not None:
                        raise ConnectionResetError(f"{address} is busy")
                    done, _ = await asyncio.wait(attempts, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
                if not done and address is not None:
                    last_error = ConnectionResetError(f"{address} did not respond to {method} in time")
                    self._router.mark_failed(address)
                for task in done:
                    server = attempts.pop(task)
                    try:
                        return task.result()
                    except (RpcError, ConnectionError) as error:
                        if not is_retryable(error, True):
                            raise
                        last_error = error
                        self._router.mark_failed(server)
        finally:
            for task in attempts:
                task.cancel()

    async def _call_server(self, address: str, method: str, args: Query) -> Any:
        reply = await self._ask(address, method, args)
        self.record_reply(method, args, reply)
        return reply

    def _detach(self, attempts: dict[asyncio.Task[Any], str]) -> None:
        """Let slow servers finish: their replies are remembered for the next reads."""
        for task in attempts:
            task.add_done_callback(_ignore_unavailability)
        attempts.clear()


def _ignore_unavailability(task: asyncio.Task[Any]) -> None:
    """Take the result of an attempt that no read waits for. The event loop logs any other exception."""
    with contextlib.suppress(RpcError, ConnectionError, asyncio.CancelledError):
        task.result()


def _seconds_to_block(args: Query) -> float:
    """Return how long a read may wait for a change."""
    if not args.min_query_index:
        return 0.0
    return args.max_query_time / SECOND if args.max_query_time else DEFAULT_QUERY_TIME
