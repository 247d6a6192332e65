"""The fast path for frequent reads: it uses a server's reply cache, or a client agent's views, like all other code.

Each request head is cached in parsed form: a query (`rpc.replies`), and how to turn its reply into a response. The
response is attached to the reply and freed with it. The server alone decides whether a reply is valid and where a read
is answered. This module only ensures that requests share a response if they are equivalent:

- Everything that a response may depend on is in its key: the path, the parameters, and the headers visible to handlers
  (`KEYED_HEADERS`, including the token; handlers see no others). `index` and `wait` are excluded, apart from whether an
  index is present; the handler does not see them either.
- After a configuration reload, and when namespaces are enabled, everything is parsed again.
"""

import asyncio
import gzip
import logging
import re
import time
from typing import IO, Any, NamedTuple, Protocol
from weakref import WeakValueDictionary

import msgspec
from multidict import CIMultiDict

from agent.cluster.views.blocks import EncodedRows
from agent.http.context import AgentContext
from agent.http.merged_reads import spans_datacenters
from agent.http.middleware.route_metrics import MeasuredRoute
from agent.http.reads import READ_PLANNERS, ReadPlan
from agent.http.routing import ApiRequest, ApiResponse, Handler, HttpError
from agent.http.row_responses import BlockResponse
from agent.http.transport.fast_path import MAX_JOINED_SIZE, HttpConnection, Incoming, Outgoing
from agent.http.transport.heads import header_lines, opening, plain_head
from eventloop.cpu_time import account_for
from eventloop.memory import release_gradually
from model.budget import charge
from model.errors import RpcError
from model.load import Source
from model.namespaces import NAMESPACES_IN_JSON
from model.store.clock_cache import Admission
from model.structs.base import Query
from model.targets import describe_namespace, describe_target
from rpc.replies import AFTER_BARRIER, AT_FOLLOWER, HERE, QUERIES, CachedQuery, Call, DirectReads, WouldBlock

log = logging.getLogger("lictor.agent.http")

KEYED_HEADERS = (
    *("Accept-Encoding", "Authorization", "Cache-Control", "X-Consul-Token"),
    *("X-Consul-Namespace", "X-Consul-Partition"),
)
"""The headers that a cached response may depend on."""
MAX_HEADS = 16 << 20
MAX_HEAD = 2048
"""Maximum bytes of all cached request heads, including their parsed form, and of a single head."""
OVERHEAD = 1024
"""Approximate overhead per cached head, in bytes."""
GZIP_COST = 0.01
"""The cost of compressing one byte, charged to the budget of an event loop iteration."""
GZIP_THOROUGHLY = 32 << 10
"""Responses up to this many bytes get the best compression; larger ones get fast compression."""

_INDEX = re.compile(rb"GET [^ ?]*\?(?:[^ ]*?&)??index=([0-9]{1,19})[& ]")
_DEFAULT_MODE = Query()
_KEYED = frozenset(name.title() for name in KEYED_HEADERS)


class Response(NamedTuple):
    """A response; `rest` is all of it except the status line and date, in parts if it is from a large view."""

    status: int
    rest: bytes | list[bytes]
    size: int


class Prepared(msgspec.Struct, frozen=True):
    """The handler of a request, the request as the handler sees it, and its metrics."""

    handler: Handler
    request: ApiRequest
    measured: MeasuredRoute


class Responder(Protocol):
    """The steps of `HttpServer.respond`."""

    @property
    def has_namespaces(self) -> bool:
        """Whether namespaces are enabled."""

    def prepare(self, request: Incoming) -> ApiResponse | Prepared:
        """Find the handler of a request. Raises HttpError."""

    def error_response(self, request: Incoming, error: Exception) -> ApiResponse:
        """Return the response to a request that failed."""

    def with_common_headers(self, request: Incoming, answer: ApiResponse) -> Outgoing:
        """Add the headers that all responses have."""


class ResponseEncoder:
    """Builds the response shared by equivalent requests from the reply to their query."""

    __slots__ = ("__weakref__", "_incoming", "_read", "_responder", "measured", "query", "source")

    def __init__(
        self, query: CachedQuery, plan: ReadPlan, incoming: Incoming, measured: MeasuredRoute, responder: Responder
    ) -> None:
        self.query = query
        self.measured = measured
        args = plan.args
        self.source = Source(args.token, plan.method, describe_target(args), describe_namespace(args, query.home))
        self._read = plan
        self._incoming = incoming
        self._responder = responder

    def encode(self, reply: Any) -> tuple[Response, int]:
        """Return the response and its size."""
        response = encode_response(self._respond(reply))
        return response, response.size

    def _respond(self, reply: Any) -> Outgoing:
        outer = NAMESPACES_IN_JSON.set(self._responder.has_namespaces)
        try:
            return self._responder.with_common_headers(self._incoming, self._read.answer(reply))
        finally:
            NAMESPACES_IN_JSON.reset(outer)

    def refuse(self, error: Exception) -> Response:
        """Return the response to a request that failed."""
        return encode_response(
            self._responder.with_common_headers(self._incoming, self._responder.error_response(self._incoming, error))
        )

    async def call(self, call: Call) -> Response:
        """Run the query, and encode its reply without blocking the event loop."""
        args = msgspec.structs.replace(self._read.args, min_query_index=0)
        response: Response = await call(self._read.method, args, lambda reply: encode_response(self._respond(reply)))
        return response


class ParsedRequest(msgspec.Struct, frozen=True):
    """A parsed request head."""

    encoder: ResponseEncoder
    options: Query
    """The consistency mode, the wait, and whether there are an index and a maximum age."""


_UNCACHEABLE = object()
"""Marks a head that must go to its handler every time."""


class ResponseCache:
    """Responds to requests whose heads were seen before, from a server's replies or a client agent's views."""

    def __init__(self, agent: AgentContext, reads: DirectReads, responder: Responder) -> None:
        self.agent = agent
        self._config = agent.config
        self._has_namespaces = False
        self.reads = reads
        self._responder = responder
        self._heads: dict[bytes, Any] = {}
        self._earlier_heads: dict[bytes, Any] = {}
        """Those that were not used since the last `expire`."""
        self._head_bytes = 0
        self._admission = Admission()
        self._encoders: WeakValueDictionary[Any, ResponseEncoder] = WeakValueDictionary()

    def respond(self, connection: HttpConnection, head: bytes) -> bool:
        """Respond to the request with this head, or park it; return False if it needs its handler.

        `head` may be anything; whatever is not exactly the head of a plain GET request is ignored.
        """
        try:
            return self._respond(connection, head)
        except (HttpError, RpcError, WouldBlock):
            return False  # The handler will raise the same error, and slow work does not block the event loop there.
        except Exception:
            log.exception("the fast path failed")
            return False

    def _respond(self, connection: HttpConnection, head: bytes) -> bool:
        started = time.perf_counter()
        if self.agent.config is not self._config or self._responder.has_namespaces != self._has_namespaces:
            self.clear()
        parsed = self._heads.get(head)
        index = 0
        if parsed is None:
            key = head
            match = _INDEX.match(head)
            if match is not None and (index := int(match[1])):
                key = head[: match.start(1)] + b"\0" + head[match.end(1) :]
                parsed = self._heads.get(key)
            if parsed is None:
                parsed = self._parse(head, key, index)
        if parsed.__class__ is not ParsedRequest:
            return False
        encoder, options = parsed.encoder, parsed.options
        query = encoder.query
        if not query.is_cacheable:
            return False
        route = self.reads.route(query.method, options)
        if route is AFTER_BARRIER:
            connection.wait_for(self.reads.wait_for_barrier(WaitingRequest(connection, encoder, self, started).confirm))
            return True
        if route is AT_FOLLOWER:
            done = WaitingRequest(connection, encoder, self, started).finish
            connection.wait_for(self.reads.wait_at_follower(query, encoder, index, options.max_query_time, done))
            return True
        if route is not HERE:
            return False  # A stale response reports its age, so it cannot be shared.
        if index:
            waiting = WaitingRequest(connection, encoder, self, started)
            waiter = query.wait(index, options.max_query_time, waiting.wake)
            if waiter is not None:
                connection.wait_for(waiter)
                return True
        try:
            response = query.encode(encoder)
        except WouldBlock:
            WaitingRequest(connection, encoder, self, started).encode_long()
            return True
        connection.deliver(opening(response.status), response.rest)
        QUERIES.add()
        encoder.measured.count_success()
        encoder.measured.took(seconds := time.perf_counter() - started)
        encoder.source.add(connection.remote, started, seconds, response.size)
        return True

    def clear(self) -> None:
        """Drop all parsed heads, after a change of the configuration, the agent's tokens, or `has_namespaces`."""
        self._config, self._has_namespaces = self.agent.config, self._responder.has_namespaces
        self._heads.clear()
        self._earlier_heads.clear()
        self._head_bytes = 0
        self._admission.clear()
        self._encoders.clear()

    def expire(self) -> None:
        """Drop the parsed heads that were not used since the last call."""
        release_gradually(list(self._earlier_heads.values()))
        self._earlier_heads, self._heads, self._head_bytes = self._heads, {}, 0

    def _parse(self, head: bytes, key: bytes, index: int) -> Any:
        """Parse a head, and cache the result under `key`."""
        if key in self._earlier_heads:
            return self._remember(key, self._earlier_heads.pop(key))
        if len(head) > MAX_HEAD:
            return None
        if not index and head.startswith(b"GET /v1/") and not self._admission.admit(key):
            return None
        plain = plain_head(head)
        if plain is None or plain.method != "GET" or plain.length or plain.end != len(head):
            return None
        incoming = Incoming("GET", plain.target, plain.headers, "", _no_body)
        try:
            parsed = self._parse_request(incoming, index)
        except (HttpError, RpcError):
            parsed = None
        return self._remember(key, parsed or _UNCACHEABLE)

    def _parse_request(self, incoming: Incoming, index: int) -> ParsedRequest | None:
        """Raises HttpError, RpcError."""
        prepared = self._responder.prepare(incoming)
        if isinstance(prepared, ApiResponse):
            return None
        request, ask = prepared.request, READ_PLANNERS.get(prepared.handler)
        if ask is None or request.wants_cached or spans_datacenters(request):
            return None
        args = ask(request).args
        if bool(index) != bool(args.min_query_index) or (index and len(request.params["index"]) != 1):
            return None
        if args.require_consistent and index:
            return None
        params = {name: values for name, values in request.params.items() if name not in ("index", "wait")}
        keyed_headers = [(name, value) for name, value in request.headers.items() if name.title() in _KEYED]
        key = (
            request.path,
            bool(index),
            tuple((name, tuple(values)) for name, values in params.items()),
            tuple(keyed_headers),
        )
        encoder = self._encoders.get(key)
        if encoder is None:
            if index:
                params["index"] = ["1"]
            headers = CIMultiDict(keyed_headers)
            canonical = ApiRequest(self.agent, "GET", request.path, params, headers, request._read_body, "")
            canonical.rest, canonical.namespace = request.rest, request.namespace
            read = ask(canonical)
            query = self.reads.query(read.method, read.args)
            if query is None:
                return None
            keyed = msgspec.structs.replace(incoming, headers=headers)
            encoder = ResponseEncoder(query, read, keyed, prepared.measured, self._responder)
            self._encoders[key] = encoder
        options = Query(
            min_query_index=min(index, 1),
            max_query_time=args.max_query_time,
            allow_stale=args.allow_stale,
            require_consistent=args.require_consistent,
            max_stale_duration=int(request.limits_age),
        )
        return ParsedRequest(encoder, options)

    def _remember(self, key: bytes, meaning: Any) -> Any:
        self._head_bytes += len(key) + OVERHEAD
        if self._head_bytes > MAX_HEADS:
            self._heads.clear()
            self._earlier_heads.clear()
            self._head_bytes = len(key) + OVERHEAD
        self._heads[key] = meaning
        return meaning


class WaitingRequest:
    """A request that is waiting for a new reply to its query, or for a large response to be encoded."""

    __slots__ = ("_began", "_cache", "_connection", "_encoder")

    def __init__(
        self, connection: HttpConnection, encoder: ResponseEncoder, cache: ResponseCache, began: float
    ) -> None:
        self._connection = connection
        self._encoder = encoder
        self._cache = cache
        self._began = began

    def _is_answered_here(self) -> bool:
        query = self._encoder.query
        return query.is_cacheable and self._cache.reads.route(query.method, _DEFAULT_MODE) is HERE

    def confirm(self, is_confirmed: bool) -> None:
        """Respond to a consistent read; from the cache only if this server has confirmed its leadership."""
        if is_confirmed and self._is_answered_here():
            QUERIES.add()
            self.wake()
        else:
            self.encode_long(self._cache.agent.delegate.call)

    def finish(self, encoded: Response | None, call: Call | None = None) -> None:
        """Respond to a read that waited at a follower or a view; see `rpc.replies.Done`."""
        if encoded is None:
            self.encode_long(call or self._cache.agent.delegate.call)
            return
        response = encoded
        started = time.perf_counter()
        self._encoder.measured.count_success()
        self._deliver(response)
        self._encoder.source.add(self._connection.remote, started, time.perf_counter() - started, response.size)

    def wake(self) -> None:
        """Respond to the request."""
        started = time.perf_counter()
        try:
            response = self._encoder.query.encode(self._encoder)
        except WouldBlock:
            self.encode_long()
            return
        except Exception as error:
            response = self._refuse(error)
        else:
            self._encoder.measured.count_success()
        self._deliver(response)
        seconds = time.perf_counter() - started
        self._encoder.source.add(self._connection.remote, started, seconds, response.size)

    def encode_long(self, call: Call | None = None) -> None:
        """Respond once a large response has been encoded, or with the reply of `call`."""
        self._connection.wait_for(asyncio.get_running_loop().create_task(self._encode_long(call)))

    async def _encode_long(self, call: Call | None) -> None:
        encoder = self._encoder
        try:
            if call is None and self._is_answered_here():
                encoding = encoder.query.encode_long(encoder)
            else:
                encoding = encoder.call(call or self._cache.agent.delegate.call)
            usage = encoder.source.usage(self._connection.remote)
            response = await account_for(usage, encoding, lambda response: response.size)
            encoder.measured.count_success()
        except asyncio.CancelledError:
            return  # The client is gone.
        except Exception as error:
            response = self._refuse(error)
        self._deliver(response)

    def _refuse(self, error: Exception) -> Response:
        if isinstance(error, RpcError):
            self._encoder.measured.count_refusal()
        return self._encoder.refuse(error)

    def _deliver(self, response: Response) -> None:
        self._encoder.measured.took(time.perf_counter() - self._began)
        self._connection.finish(opening(response.status), response.rest)


def encode_response(outgoing: Outgoing) -> Response:
    """Return the bytes of a response, compressed if the client wants that."""
    response, headers = outgoing.answer, outgoing.headers
    if isinstance(response, BlockResponse):
        return _encode_blocks(response.rows, headers, outgoing.gzip)
    body = response.body
    if outgoing.gzip:
        charge(len(body) * GZIP_COST)
        headers["Content-Encoding"] = "gzip"
        body = gzip.compress(body, 6 if len(body) <= GZIP_THOROUGHLY else 1, mtime=0)
    if response.status not in (204, 304):
        headers["Content-Length"] = str(len(body))
    rest = header_lines(headers) + body
    return Response(response.status, rest, len(rest))


def _encode_blocks(rows: EncodedRows, headers: dict[str, str], compresses: bool) -> Response:
    parts = rows.gzip_parts() if compresses else rows.json_parts()
    if compresses:
        headers["Content-Encoding"] = "gzip"
    headers["Content-Length"] = str(size := sum(map(len, parts)))
    parts.insert(0, header_lines(headers))
    return Response(200, parts if size > MAX_JOINED_SIZE else b"".join(parts), len(parts[0]) + size)


async def _no_body(limit: int, into: IO[bytes] | None = None) -> bytes:
    return b""
