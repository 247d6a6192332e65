"""A blocking HTTP client, for commands and threads without an event loop. As tolerant as `client`.

TLS modules are imported when they are needed, so that commands start fast.
"""

from __future__ import annotations

import io
import os
import select
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import BinaryIO

from http_client.keepalive import enable_keepalive
from http_client.request import Request, Route, Tls, accepts_gzip, follow_redirect, make_route
from http_client.response import Decoder, ExchangeError, Head, ResponseReader
from http_client.tunnels import Steps, open_tunnel
from model.go.errors import dial_text, format_address, lookup_text, system_text

READ_SIZE = 64 << 10


class Response(io.BufferedReader):
    """A response whose body is read as a file. Reading raises ExchangeError when the connection breaks."""

    def __init__(self, head: Head, body: _Body) -> None:
        super().__init__(body)
        self.head = head
        self.status = head.status


@contextmanager
def send(
    request: Request,
    timeout: float | None,
    tls: Tls | None = None,
    socket_path: str = "",
    source: BinaryIO | None = None,
    redirects: int = 0,
    on_send: Callable[[], None] = lambda: None,
) -> Iterator[Response]:
    """Send a request, following up to `redirects` redirects; fails after `timeout` seconds without data.

    With `socket_path` it connects to that socket, regardless of the URL's host. The rest of the file `source` is
    appended to the body. `on_send` is called before the first byte is sent. Raises ExchangeError without a response.
    """
    if source is not None:
        request = request._replace(extra_bytes=os.fstat(source.fileno()).st_size - source.tell())
    remaining = redirects
    while True:
        route = make_route(request, {} if socket_path else os.environ)
        connection = _dial_socket(socket_path, timeout) if socket_path else _dial(route, timeout, tls)
        try:
            reader = ResponseReader(request.method)
            on_send()
            _send_request(connection, _read_blocks(route.head + request.body, source), reader)
            while reader.head is None:
                _receive(connection, reader)
            redirect = follow_redirect(request, reader.head) if redirects else None
            if redirect is None:
                is_gzipped = accepts_gzip(request) and reader.head.get("content-encoding").lower() == "gzip"
                yield Response(reader.head, _Body(connection, reader, Decoder() if is_gzipped else None))
                return
        finally:
            connection.close()
        if not remaining:
            raise ExchangeError(f"stopped after {redirects} redirects")
        remaining -= 1
        request = redirect


def _read_blocks(data: bytes, source: BinaryIO | None) -> Iterator[bytes]:
    """Iterate over `data`, and then over the rest of a file, in blocks of at most READ_SIZE bytes."""
    for start in range(0, len(data), READ_SIZE):
        yield data[start : start + READ_SIZE]
    while source is not None and (block := source.read(READ_SIZE)):
        yield block


def _send_request(connection: socket.socket, blocks: Iterator[bytes], reader: ResponseReader) -> None:
    """Send a request, up to the point where the server refuses it or closes. Raises ExchangeError."""
    for number, block in enumerate(blocks):
        if number and reader.head is None:
            _wait_until_writable(connection, reader)
        if (reader.head is not None and reader.head.status >= 300) or not _send(connection, block):
            return


def _wait_until_writable(connection: socket.socket, reader: ResponseReader) -> None:
    """Wait for room in the send buffer or for a response's head: a server that refuses a request may stop reading."""
    timeout = connection.gettimeout()
    poll = select.poll()
    poll.register(connection, select.POLLIN | select.POLLOUT)
    while reader.head is None:
        events = poll.poll(None if timeout is None else timeout * 1000)
        if not events:
            raise ExchangeError("i/o timeout")
        if not events[0][1] & select.POLLIN:
            return
        connection.setblocking(False)  # The pending bytes may be a TLS session ticket, not data.
        try:
            data = connection.recv(READ_SIZE)
        except OSError as error:
            if _would_block(error):
                continue
            raise ExchangeError(system_text(error)) from None
        finally:
            connection.settimeout(timeout)
        if not data:
            reader.close()
        reader.receive(data)


def _would_block(error: OSError) -> bool:
    import ssl

    return isinstance(error, BlockingIOError | ssl.SSLWantReadError | ssl.SSLWantWriteError)


def _send(connection: socket.socket, data: bytes) -> bool:
    """Send data; return False if the connection is broken. Raises ExchangeError after the timeout."""
    try:
        connection.sendall(data)
    except TimeoutError:
        raise ExchangeError("i/o timeout") from None
    except OSError:  # The next read returns the server's response if it has arrived, and else an error.
        return False
    return True


class _Body(io.RawIOBase):
    """The body of a response, read as it arrives."""

    def __init__(self, connection: socket.socket, reader: ResponseReader, decoder: Decoder | None) -> None:
        self._connection, self._reader, self._decoder = connection, reader, decoder
        self._chunks = self._read()
        self._chunk = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: bytearray | memoryview) -> int:  # type: ignore[override]
        """Fill a buffer; called by the buffered reader."""
        while not self._chunk:
            chunk = next(self._chunks, None)
            if chunk is None:
                return 0
            self._chunk = memoryview(chunk)
        size = min(len(buffer), len(self._chunk))
        buffer[:size] = self._chunk[:size]
        self._chunk = self._chunk[size:]
        return size

    def _read(self) -> Iterator[bytes]:
        chunk = self._reader.receive(b"")
        while True:
            if chunk:
                yield from self._decoder.receive(chunk) if self._decoder is not None else (chunk,)
            if self._reader.is_complete:
                return
            chunk = _receive(self._connection, self._reader)


def _read(connection: socket.socket) -> bytes:
    try:
        return connection.recv(READ_SIZE)
    except TimeoutError:
        raise ExchangeError("i/o timeout") from None
    except OSError as error:
        raise ExchangeError(system_text(error)) from None


def _receive(connection: socket.socket, reader: ResponseReader) -> bytes:
    if data := _read(connection):
        return reader.receive(data)
    reader.close()
    return b""


def _dial_socket(path: str, timeout: float | None) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.settimeout(timeout)
    try:
        connection.connect(path)
    except OSError as error:
        connection.close()
        raise ExchangeError(dial_text("unix", path, error)) from None
    return connection


def _dial(route: Route, timeout: float | None, tls: Tls | None) -> socket.socket:
    """Open a connection that is ready for the request. Raises ExchangeError."""
    target, proxy = route.target, route.proxy
    if proxy is not None and proxy.secure and route.is_tunnel:
        raise ExchangeError("https URLs cannot be reached through an https proxy: use an http proxy URL")
    try:
        connection = socket.create_connection((route.host, route.port), timeout)
    except OSError as error:
        raise ExchangeError(dial_text("tcp", format_address(route.host, route.port), error)) from None
    except UnicodeError as error:  # An invalid host name.
        raise ExchangeError(f"dial tcp: {lookup_text(route.host, error)}") from None
    try:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        enable_keepalive(connection)
        if proxy is not None and route.is_tunnel:
            _negotiate(connection, open_tunnel(proxy, target.host, target.port))
        elif proxy is not None:
            return _wrap_tls(connection, proxy.host, None) if proxy.secure else connection
        return _wrap_tls(connection, target.host, tls) if target.secure else connection
    except BaseException:
        connection.close()
        raise


def _negotiate(connection: socket.socket, steps: Steps[None]) -> None:
    try:
        data = next(steps)
        while True:
            _send(connection, data)
            data = steps.send(_read(connection))
    except StopIteration:
        pass


def _wrap_tls(connection: socket.socket, host: str, tls: Tls | None) -> socket.socket:
    """Start TLS on a connection. Raises ExchangeError."""
    import ssl

    from model.go.errors import tls_text
    from rpc.contexts import tls_name, trusting_context

    tls = tls or Tls(trusting_context())
    context, name, uri = tls.usual_context, tls.server_name, tls.uri
    assert not uri
    try:
        return context.wrap_socket(connection, server_hostname=tls_name(name or host))
    except ssl.SSLError as error:
        raise ExchangeError(tls_text(error)) from None
    except (OSError, ValueError) as error:
        raise ExchangeError(system_text(error)) from None
