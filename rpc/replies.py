"""The interfaces through which HTTP and DNS use cached replies.

A server caches what it reads from its own state (`server.query.state_cache`), a client agent what it follows on its
servers (`agent.cluster.cache`). Both are a `ReplyCache`, and detect on their own when a reply is no longer valid. A
server also offers `DirectReads`, and so do the views of a client agent (`agent.cluster.views`).
"""

import enum
import functools
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeVar

import msgspec

from model.codec.wire import pack
from model.metrics import METRICS
from model.structs.base import Meta, Query
from model.structs.kv import DirEntry
from rpc.caller import Finish

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
T_contra = TypeVar("T_contra", contravariant=True)

QUERIES = METRICS.counter("rpc.query")
"""Counts the read requests that a server received."""
ROW_BYTES = 1024
"""Approximate memory of one row of a reply, excluding the values of keys."""


class WouldBlock(Exception):
    """No reply is available in this loop iteration; make the call instead."""


class ReadRoute(enum.Enum):
    """Where a server answers a read; `server.query.routing` decides."""

    HERE = enum.auto()
    """From its own state, as the leader."""
    AFTER_BARRIER = enum.auto()
    """From its own state, once a quorum has confirmed that it leads."""
    STALE = enum.auto()
    """From its own state, which may be behind; the reply reports its age."""
    AT_FOLLOWER = enum.auto()
    """A blocking read waits on its own state, which is compared with the leader's before the reply."""
    FORWARD = enum.auto()
    """At the leader."""


HERE, AFTER_BARRIER, STALE, AT_FOLLOWER, FORWARD = ReadRoute  # A global is faster than an attribute of an enum.


class CachedReply(Protocol):
    """A reply that may be used again while it is valid; its users set `used`, which keeps it in the cache."""

    encoded: dict[Any, Any]
    """Encodings derived from the value, which are discarded with it."""
    used: bool

    @property
    def value(self) -> Any:
        """The reply itself."""

    @property
    def is_valid(self) -> bool:
        """Whether the cluster would still return the same reply."""


class Encoder(Protocol[T_co]):
    """Converts a reply to something that is valid as long as the reply itself, such as an HTTP response."""

    def encode(self, reply: Any) -> tuple[T_co, int]:
        """Return the result and its size in bytes. Must change nothing, and must charge for expensive work."""


class Waiter(Protocol):
    """A registration for the next reply."""

    def cancel(self) -> None:
        """Stop waiting."""


class CachedQuery(Protocol):
    """A frequent read, which can be answered without a task."""

    method: str

    @property
    def home(self) -> str:
        """The namespace of its token, in stored form."""

    @property
    def is_cacheable(self) -> bool:
        """Whether it may be answered without a call at this moment."""

    def encode(self, encoder: Encoder[T]) -> T:
        """Return the current reply as encoded by `encoder`, once for each encoder. Raises RpcError, WouldBlock."""

    async def encode_long(self, encoder: Encoder[T]) -> T:
        """Like `encode`, for replies that take longer than one loop iteration. Raises RpcError."""

    def wait(self, index: int, max_query_time: int, wake: Callable[[], None]) -> Waiter | None:
        """Call `wake` when there is a reply with a later index, or after `max_query_time` nanoseconds.

        Returns None when there is one already. Raises RpcError, WouldBlock.
        """


Call = Callable[[str, Any, Finish], Awaitable[Any]]
"""Makes a call, given its method, its arguments and a `Finish`."""


class Done(Protocol[T_contra]):
    """Takes the outcome of a read without a task."""

    def __call__(self, encoded: T_contra | None, call: Call | None = None) -> None:
        """None means that the caller has to make the call, without an index; by `call`, if that is given."""


class DirectReads(Protocol):
    """The reads that a server, or a client agent from its views, can answer without a call or a task."""

    def query(self, method: str, args: Query) -> CachedQuery | None:
        """Return the query of a call; None for one that has to be made each time."""

    def route(self, method: str, args: Query) -> ReadRoute:
        """Return where a read with the consistency mode and index of `args` is answered at this moment."""

    def wait_for_barrier(self, wake: Callable[[bool], None]) -> Waiter:
        """For AFTER_BARRIER: call `wake(True)` once the cache reflects everything committed so far.

        `wake(False)` means that the caller has to make the call.
        """

    def wait_at_follower(
        self, query: CachedQuery, encoder: Encoder[T], index: int, max_query_time: int, done: Done[T]
    ) -> Waiter:
        """For AT_FOLLOWER: wait as `CachedQuery.wait` does, then call `done` with the encoded reply.

        Raises RpcError, WouldBlock.
        """


class ReplyCache(Protocol):
    """The cached replies of this agent."""

    def is_current(self, max_stale: float) -> bool:
        """Return whether cached replies may be used now by a client that accepts replies of this age in seconds."""

    def find(self, method: str, args: Query) -> CachedReply | None:
        """Return the valid reply to a frequent call, if that needs no waiting."""

    async def read(self, method: str, args: Query) -> CachedReply | None:
        """Return the reply to a call, cached if frequent; None if the caller has to make the call. Raises RpcError."""


def bare_query(args: Query) -> Query:
    """Return the arguments of a read without the options that may differ between equal queries."""
    return msgspec.structs.replace(
        args,
        min_query_index=0,
        max_query_time=0,
        allow_stale=True,
        require_consistent=False,
        use_cache=False,
        max_stale_duration=0,
        max_age=0,
        must_revalidate=False,
        stale_if_error=0,
    )


def key_of(method: str, bare: Query) -> bytes:
    """Return the cache key of a call."""
    try:
        return method.encode() + b"\0" + msgspec.msgpack.encode(bare)
    except (UnicodeEncodeError, OverflowError):  # A name that is not UTF-8, or a number that is refused here.
        return method.encode() + b"\1" + pack(bare)


@functools.cache
def _data_fields(kind: type) -> tuple[str, ...]:
    """Return the names of a reply's fields other than metadata."""
    return tuple(name for name in getattr(kind, "__struct_fields__", ()) if name not in Meta.__struct_fields__)


def size_of(reply: Any) -> int:
    """Estimate how many bytes a reply takes."""
    size = ROW_BYTES
    for name in _data_fields(reply.__class__):
        value = getattr(reply, name)
        if isinstance(value, list | dict):
            size += ROW_BYTES * len(value)
            if value and isinstance(value, list) and isinstance(value[0], DirEntry):
                size += sum(len(row.value or b"") for row in value)
    return size
