"""Connections of the event loop to HTTP servers: directly, through a proxy, or to a socket."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Any, cast

from eventloop.resolver import connection_target, resolve_host
from eventloop.threads import CreatedInThread
from http_client.keepalive import enable_keepalive
from http_client.proxies import is_address
from http_client.request import Route, Tls
from http_client.response import ExchangeError
from http_client.tunnels import Steps, open_tunnel
from model.go.errors import dial_text, format_address, system_text, tls_text
from rpc.contexts import tls_name, trusting_context

MAX_BUFFERED = 256 << 10
"""Bytes in the buffer above which reading is paused."""
MAX_READ = 16 << 10
"""Maximum bytes per read: each byte may be a separate chunk, and parsing many chunks blocks the event loop."""
TLS_SHUTDOWN_TIMEOUT = 1.0
"""Seconds to wait for the server's TLS shutdown."""
_DEFAULT_TLS = CreatedInThread(lambda: Tls(trusting_context()))
"""With the system's CA certificates, which are slow to load."""
DESCRIBE_TIMEOUT = 0.1
"""Timeout in seconds for a name lookup that is only needed for an error message."""


class Connection(asyncio.Protocol):
    """A connection to a server. Received data can be read even if the server reset the connection after it."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport
        self._buffer = bytearray()
        self._waiter: asyncio.Future[None] | None = None
        self._at_eof = False
        self._error: Exception | None = None

    @property
    def is_idle(self) -> bool:
        """True while the connection is open and has no unexpected data."""
        return not (self._buffer or self._at_eof or self._transport.is_closing())

    @property
    def peer_certificate(self) -> dict[str, Any] | None:
        """The server's verified certificate, once TLS has started."""
        return cast("dict[str, Any] | None", self._transport.get_extra_info("peercert"))

    @property
    def peer_address(self) -> str:
        """The IP address that it is connected to. Raises ExchangeError if there is none."""
        peer = self._transport.get_extra_info("peername")
        if not isinstance(peer, tuple):
            raise ExchangeError("EOF")
        return str(peer[0])

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called by the event loop."""
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        """Called by the event loop."""
        self._buffer += data
        if len(self._buffer) > MAX_BUFFERED:
            self._transport.pause_reading()
        self._wake()

    def eof_received(self) -> None:
        """Called by the event loop, which closes the connection then."""
        self._at_eof = True
        self._wake()

    def connection_lost(self, exc: Exception | None) -> None:
        """Called by the event loop."""
        self._at_eof, self._error = True, self._error or exc
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def keep_alive(self) -> None:
        """Let the system notice when the server is gone."""
        if not self._transport.is_closing():
            enable_keepalive(self._transport.get_extra_info("socket"))

    def write(self, data: bytes) -> None:
        """Send data."""
        self._transport.write(data)

    async def read(self) -> bytes:
        """Return the data that has arrived, or a part; b"" at the end. Raises ExchangeError after an error."""
        while not self._buffer and not self._at_eof:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        if self._buffer:
            data, buffered = bytes(self._buffer[:MAX_READ]), len(self._buffer)
            del self._buffer[:MAX_READ]
            if buffered > MAX_BUFFERED >= len(self._buffer) and not self._at_eof:
                self._transport.resume_reading()
            return data
        if self._error is not None:
            raise ExchangeError(system_text(self._error))
        return b""

    async def start_tls(self, tls: Tls, host: str) -> None:
        """Start TLS. Raises ExchangeError."""
        self._buffer.clear()  # Data received in plaintext must not be attributed to the server.
        try:
            transport = await asyncio.get_running_loop().start_tls(
                self._transport,
                self,
                tls.usual_context,
                server_hostname=tls_name(tls.server_name or host),
                ssl_shutdown_timeout=TLS_SHUTDOWN_TIMEOUT,
            )
        except (OSError, ValueError) as error:
            raise ExchangeError(tls_text(error) if isinstance(error, ssl.SSLError) else system_text(error)) from None
        if transport is None:
            raise ExchangeError("EOF")
        self._transport = transport
        self.check_uri(tls)

    def check_uri(self, tls: Tls) -> None:
        """Close the connection, and raise ExchangeError, unless the server has the URI that is required."""
        if tls.uri:
            names = (self._transport.get_extra_info("peercert") or {}).get("subjectAltName", ())
            if (uris := [name for kind, name in names if kind == "URI"]) != [tls.uri]:
                self.abort()
                raise ExchangeError(
                    f"the server's certificate is for {', '.join(uris)[:300] or 'no URI'}, not {tls.uri}"
                )

    def close(self) -> None:
        """Close the connection. Unsent data is dropped: the server may never read it."""
        if self._transport.get_write_buffer_size():
            self._transport.abort()
        else:
            self._transport.close()

    def abort(self) -> None:
        """Close it at once, dropping unsent data."""
        self._transport.abort()


async def open_connection(create: Callable[..., Awaitable[object]], *arguments: Any, **options: Any) -> Connection:
    """Connect with one of the event loop's methods, and raise its errors."""
    connection = Connection()
    try:
        await create(lambda: connection, *arguments, **options)
    except asyncio.CancelledError:
        vars(connection).pop("_transport", None)  # uvloop has closed it, but leaves the two in a cycle.
        raise
    return connection


def tls_options(context: ssl.SSLContext, server_name: str) -> dict[str, Any]:
    """Return the options of `open_connection` for TLS."""
    return {"ssl": context, "server_hostname": tls_name(server_name), "ssl_shutdown_timeout": TLS_SHUTDOWN_TIMEOUT}


async def open_tcp(host: str, port: int, tls: Tls | None) -> Connection:
    """Connect to a host, and again if it needs the fallback of `tls`. Raises OSError, ValueError."""

    async def attempt(options: dict[str, Any]) -> Connection:
        target = await connection_target(host, port)
        return await open_connection(asyncio.get_running_loop().create_connection, **target, **options)

    if tls is None:
        return await attempt({})
    name = tls.server_name or host
    if tls.fallback is not None and (host, port) not in tls.fallback.servers:
        try:
            return await attempt(tls_options(tls.context, name))
        except ssl.SSLCertVerificationError:
            raise
        except (ssl.SSLError, ConnectionResetError):  # Some servers close the connection without an alert.
            tls.fallback.add_server(host, port)
    return await attempt(tls_options(tls.usual_context, name))


async def connect_socket(path: str) -> Connection:
    """Connect to a server on a Unix socket. Raises ExchangeError."""
    try:
        return await open_connection(asyncio.get_running_loop().create_unix_connection, path)
    except OSError as error:
        raise ExchangeError(dial_text("unix", path, error)) from None


async def connect(route: Route, tls: Tls | None, timeout: float | None = None) -> Connection:
    """Open a connection that is ready for the route's request, within `timeout` seconds. Raises ExchangeError."""
    target, proxy = route.target, route.proxy
    if proxy is None:
        return await _dial(
            route.host, route.port, (tls or await _DEFAULT_TLS.get()) if target.secure else None, timeout
        )
    connection = await _dial(route.host, route.port, await _DEFAULT_TLS.get() if proxy.secure else None, timeout)
    try:
        if route.is_tunnel:
            await _negotiate(connection, open_tunnel(proxy, target.host, target.port))
            if target.secure:
                await connection.start_tls(tls or await _DEFAULT_TLS.get(), target.host)
    except BaseException:
        connection.close()
        raise
    return connection


async def _negotiate(connection: Connection, steps: Steps[None]) -> None:
    try:
        data = next(steps)
        while True:
            connection.write(data)
            data = steps.send(await connection.read())
    except StopIteration:
        pass


async def _dial(host: str, port: int, tls: Tls | None, timeout: float | None) -> Connection:
    """Connect to a host. Raises ExchangeError."""
    try:
        async with asyncio.timeout(timeout):
            connection = await open_tcp(host, port, tls)
    except (OSError, ValueError) as error:  # An invalid server name is a ValueError.
        raise ExchangeError(dial_text("tcp", await describe_address(host, port, error), error)) from None
    if tls is not None:
        connection.check_uri(tls)
    connection.keep_alive()
    return connection


async def describe_address(host: str, port: int, error: BaseException) -> str:
    """Return the address of a failed connection: Go's errors have the address, not the name."""
    if not isinstance(error, socket.gaierror) and not is_address(host):
        with contextlib.suppress(OSError):
            async with asyncio.timeout(DESCRIBE_TIMEOUT):
                host = str((await resolve_host(host, port))[0][4][0])
    return format_address(host, port)
