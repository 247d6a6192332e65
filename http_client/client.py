"""An HTTP client for the event loop.

async with asyncio.timeout(10), send(Request("GET", url)) as response:
    body = await response.read(MAX_ANSWER)
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from http_client.connection import Connection, connect, connect_socket
from http_client.request import SAFE_METHODS, Request, Route, Tls, accepts_gzip, follow_redirect, make_route
from http_client.response import Decoder, ExchangeError, Head, ResponseReader

MAX_IDLE = 16
"""Maximum idle connections to one server in a pool."""
IDLE_TIMEOUT = 90.0
"""Seconds after which an idle connection is closed: a load balancer may have dropped it without notice."""


class Response:
    """A response whose body is not read yet."""

    def __init__(self, head: Head, reader: ResponseReader, connection: Connection, unzip: bool) -> None:
        self.head = head
        self.status = head.status
        self._reader = reader
        self._connection = connection
        self._decoder = Decoder() if unzip and head.get("content-encoding").lower() == "gzip" else None

    async def iter_chunks(self) -> AsyncIterator[bytes]:
        """Iterate over the body as it arrives. Raises ExchangeError when the connection breaks."""
        chunk = self._reader.receive(b"")
        while True:
            if chunk and self._decoder is not None:
                for part in self._decoder.receive(chunk):
                    await asyncio.sleep(0)
                    yield part
            elif chunk:
                yield chunk
            if self._reader.is_complete:
                return
            chunk = await _receive(self._connection, self._reader)

    async def read(self, limit: int) -> bytes:
        """Return the whole body. Raises ExchangeError, including when it exceeds `limit` bytes."""
        body = bytearray()
        async for chunk in self.iter_chunks():
            body += chunk
            if len(body) > limit:
                raise ExchangeError(f"the response is longer than {limit} bytes")
        return bytes(body)

    async def read_prefix(self, limit: int) -> bytes:
        """Return as much of the body as arrives, up to `limit` bytes."""
        body = bytearray()
        try:
            async for chunk in self.iter_chunks():
                body += chunk
                if len(body) >= limit:
                    break
        except ExchangeError:
            pass
        return bytes(body[:limit])

    async def iter_lines(self, max_length: int) -> AsyncIterator[bytes]:
        """Iterate over the body's lines as they arrive. Raises ExchangeError, e.g. for one over `max_length` bytes."""
        buffer = bytearray()
        async for chunk in self.iter_chunks():
            first, *parts = chunk.split(b"\n")
            buffer += first
            for next_part in parts:
                yield bytes(buffer)
                buffer = bytearray(next_part)
            if len(buffer) > max_length:
                raise ExchangeError(f"a line of the response is longer than {max_length} bytes")
        if buffer:
            yield bytes(buffer)


class ConnectionPool:
    """Reuses connections for further requests to the same server; all with the same `tls`.

    A new connection must be established within `connect_timeout` seconds, since there may be another server to try.
    """

    def __init__(self, tls: Tls | None = None, connect_timeout: float = 5.0) -> None:
        self.tls = tls
        self.connect_timeout = connect_timeout
        self._idle: dict[object, dict[Connection, asyncio.TimerHandle]] = {}

    def acquire(self, route: Route) -> Connection | None:
        """Return an idle connection to a route's server; None if there is none."""
        idle = self._idle.get(_pool_key(route), {})
        while idle:
            connection, expiry = idle.popitem()
            expiry.cancel()
            if connection.is_idle:
                return connection
            connection.close()
        return None

    def release(self, route: Route, connection: Connection) -> None:
        """Return a connection to the pool once its last response is complete."""
        idle = self._idle.setdefault(_pool_key(route), {})
        if len(idle) < MAX_IDLE and connection.is_idle:
            idle[connection] = asyncio.get_running_loop().call_later(IDLE_TIMEOUT, _expire, idle, connection)
        else:
            connection.close()

    def close(self) -> None:
        """Close all idle connections."""
        for idle in self._idle.values():
            for connection, expiry in idle.items():
                expiry.cancel()
                connection.close()
        self._idle.clear()


def _expire(idle: dict[Connection, asyncio.TimerHandle], connection: Connection) -> None:
    del idle[connection]
    connection.close()


def _pool_key(route: Route) -> object:
    return route.proxy, route.target.host, route.target.port, route.target.secure


@asynccontextmanager
async def send(
    request: Request,
    tls: Tls | None = None,
    redirects: int = 0,
    socket_path: str = "",
    pool: ConnectionPool | None = None,
    check_peer: Callable[[str], None] | None = None,
    on_send: Callable[[], None] = lambda: None,
) -> AsyncIterator[Response]:
    """Send a request, following up to `redirects` redirects. The caller must enforce a timeout.

    With `socket_path` it connects to that socket, regardless of the URL's host. The connection comes from `pool`, or is
    opened for this request only. Raises ExchangeError when there is no response.

    `check_peer` gets the server's IP address, or "" behind a proxy, and may raise to keep the request from being sent.
    `on_send` is called before the first byte is sent; from then on the request may take effect.
    """
    remaining = redirects
    while True:
        route = make_route(request, {} if socket_path else os.environ, keep_alive=pool is not None)
        connection = pool.acquire(route) if pool is not None else None
        is_new = connection is None
        if connection is None and socket_path:
            connection = await connect_socket(socket_path)
        elif connection is None:
            connection = await (
                connect(route, pool.tls, pool.connect_timeout) if pool is not None else connect(route, tls)
            )
        reader = ResponseReader(request.method)
        try:
            if check_peer is not None:
                check_peer(connection.peer_address if route.proxy is None else "")
            on_send()
            connection.write(route.head + request.body)
            while reader.head is None:
                await _receive(connection, reader)
            redirect = follow_redirect(request, reader.head) if redirects else None
            if redirect is None:
                yield Response(reader.head, reader, connection, accepts_gzip(request))
                return
        except ExchangeError:
            if is_new or reader.has_begun or request.method not in SAFE_METHODS:
                raise
            continue  # The server had closed the idle connection before it got this request.
        except (asyncio.CancelledError, TimeoutError):
            if pool is not None:  # If the server hangs, each idle connection to it would cost another timeout.
                pool.close()
            raise
        finally:
            if pool is not None and reader.is_reusable:
                pool.release(route, connection)
            else:
                connection.close()
        if not remaining:
            raise ExchangeError(f"stopped after {redirects} redirects")
        remaining -= 1
        request = redirect


async def _receive(connection: Connection, reader: ResponseReader) -> bytes:
    """Read the next part of the response; return its part of the body, possibly b"". Raises ExchangeError."""
    if data := await connection.read():
        await asyncio.sleep(0)  # Yield: the whole response may already be buffered.
        return reader.receive(data)
    reader.close()
    return b""
