"""The interfaces through which HTTP and DNS read without a call.

`DirectReads` answers one request in its consistency mode; a `ReplyCache` returns stale replies that report when they
are outdated. A server implements both in `server.query.reader`, a client agent in `agent.cluster.views` and
`agent.cluster.cache`.
"""

import functools
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar

import msgspec

from model.codec.wire import pack
from model.metrics import METRICS
from model.namespaces import Stored
from model.structs.base import Meta, Query
from model.structs.kv import DirEntry

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
Work = Callable[[], Coroutine[Any, Any, T]]
"""The rest of a read, for which it needs a task."""

QUERIES = METRICS.counter("rpc.query")
"""Counts the read requests that a server received."""
ROW_BYTES = 1024
"""Approximate memory of one row of a reply, excluding the values of keys."""


class WouldBlock(Exception):
    """No reply is available in this loop iteration; make the call instead."""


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

    def cancel(self) -> object:
        """Stop waiting."""


class Recipient(Protocol[T]):
    """A request without a task. Unless its waiter is cancelled, exactly one of these methods is called."""

    @property
    def encoder(self) -> Encoder[T]:
        """Recipients with the same encoder share its result."""

    def deliver(self, encoded: T, seconds: float = 0.0) -> None:
        """Take the encoded reply, on which `seconds` were spent for this request alone."""

    def refuse(self, error: Exception) -> None:
        """Take the error that the call would raise."""

    def resume(self, work: Work[T] | None = None) -> Waiter:
        """Continue in a task, which gets the encoded reply from `work`, or else from a call that does not block."""


class DirectQuery(Protocol):
    """A frequent read, with its token and its consistency mode."""

    @property
    def home(self) -> Stored:
        """The namespace of its token; empty if only the servers know it."""

    def start(self, recipient: Recipient[T], index: int, max_query_time: int) -> T | Waiter:
        """Return the encoded reply if there is one at once, and otherwise a waiter: `recipient` gets the outcome.

        With an `index`, wait for a later one for up to `max_query_time` nanoseconds. Raises RpcError, WouldBlock.
        """


class DirectReads(Protocol):
    """The reads that this agent can answer without a call or a task."""

    def query(self, method: str, args: Query) -> DirectQuery | None:
        """Return the query of a call; None for one that has to be made each time.

        Of the index in `args`, it only matters whether there is one.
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


def is_empty(reply: Any) -> bool:
    """Return whether a reply has nothing but metadata, as for a name or a key that does not exist."""
    return isinstance(reply, Meta) and not any(getattr(reply, name) for name in _data_fields(reply.__class__))


def size_of(reply: Any) -> int:
    """Estimate how many bytes a reply takes."""
    size = ROW_BYTES
    for name in _data_fields(reply.__class__):
        value = getattr(reply, name)
        if isinstance(value, list | dict):
            size += ROW_BYTES * len(value)
            if value and isinstance(value, list) and isinstance(value[0], DirEntry):
                size += sum([len(row.value) for row in value if row.value])
    return size
