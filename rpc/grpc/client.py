"""A gRPC call to an external server."""

import asyncio
import contextlib
import ssl
from collections.abc import Mapping

from eventloop.resolver import connection_target
from rpc.contexts import tls_name
from rpc.grpc.client_connection import ClientConnection
from rpc.grpc.connection import MAX_MESSAGE
from rpc.grpc.server import HIGH_WATER
from rpc.grpc.status import CallError, Code
from rpc.streams import set_acknowledgement_timeout

CONNECT_TIMEOUT = 5.0
"""Connect timeout in seconds, including the handshake."""
PING_INTERVAL = 10.0
"""Seconds of silence before a call with `keep_alive` sends a ping."""
PING_TIMEOUT = 12.0
"""Seconds after which a server that has not answered counts as dead."""
_CHUNK = 64 << 10


class ClientCall:
    """One call. `receive` returns the server's messages one after the other; `close` aborts the call."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, http: ClientConnection) -> None:
        self._reader = reader
        self._writer = writer
        self._http = http
        self._messages: list[bytes] = []
        self._keeps_alive = self._has_answered = False
        self._progress = asyncio.Event()
        self._may_receive = asyncio.Event()
        self._may_receive.set()
        self._flush()

    def _flush(self) -> None:
        if (data := self._http.output()) and not self._writer.is_closing():  # `receive` reports a lost connection.
            self._writer.write(data)

    def send(self, message: bytes) -> None:
        """Send a message; it is queued until the server has room."""
        self._http.send(message)
        self._flush()

    def finish(self) -> None:
        """Half-close: no more messages follow."""
        self._http.finish()
        self._flush()

    async def drain(self) -> None:
        """Wait while too much is queued. Another task has to `receive` meanwhile."""
        while self._http.unsent > HIGH_WATER and self._http.result is None:
            self._progress.clear()
            await self._progress.wait()

    def pause_reading(self) -> None:
        """Pause reading: `receive` blocks until `resume_reading`."""
        self._may_receive.clear()

    def resume_reading(self) -> None:
        """Resume reading."""
        self._may_receive.set()

    async def receive(self) -> bytes:
        """Return the next message. Raises CallError when the call is over, with the code OK after success."""
        await self._may_receive.wait()
        while not self._messages:
            if self._http.result is not None:
                raise self._http.result
            try:
                data = await self._read()
            except OSError as error:
                raise CallError(Code.UNAVAILABLE, str(error)) from None
            if not data:
                raise CallError(Code.UNAVAILABLE, "the server closed the connection")
            self._has_answered = True
            self._messages += self._http.receive(data)
            self._flush()
            self._progress.set()
        return self._messages.pop(0)

    async def _read(self) -> bytes:
        if not self._keeps_alive:
            return await self._reader.read(_CHUNK)
        timeout = CONNECT_TIMEOUT  # The server's settings complete the handshake.
        if self._has_answered:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PING_INTERVAL):
                    return await self._reader.read(_CHUNK)
            self._http.ping()
            self._flush()
            timeout = PING_TIMEOUT
        try:
            async with asyncio.timeout(timeout):
                return await self._reader.read(_CHUNK)
        except TimeoutError:
            raise CallError(Code.UNAVAILABLE, f"the server has not answered for {timeout:g}s") from None

    def keep_alive(self) -> None:
        """Make `receive` fail if sent data or a ping stays unacknowledged for `PING_TIMEOUT`.

        TCP's keepalive would miss a process that hangs, and a load balancer that has lost its server.
        """
        set_acknowledgement_timeout(self._writer, PING_TIMEOUT)
        self._keeps_alive = True

    def close(self) -> None:
        """Close the connection."""
        self._progress.set()
        self._writer.close()


class WrongServer(CallError):
    """The server's certificate is not that of the expected server."""


async def start_call(
    address: str,
    context: ssl.SSLContext | None,
    server_name: str,
    method: str,
    max_message: int = MAX_MESSAGE,
    metadata: Mapping[str, str] | None = None,
) -> ClientCall:
    """Start a call of a method at `host:port`, accepting messages of at most `max_message` bytes.

    Without a context there is no TLS. Raises CallError when there is no connection.
    """
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT):
            target = await connection_target(host.strip("[]"), int(port))
            reader, writer = await asyncio.open_connection(
                **target, ssl=context, server_hostname=tls_name(server_name) if context else None
            )
    except TimeoutError:
        raise CallError(Code.UNAVAILABLE, f"dial tcp {address}: i/o timeout") from None
    except (OSError, ValueError) as error:
        if isinstance(error, ssl.SSLCertVerificationError):
            raise WrongServer(Code.UNAVAILABLE, f"dial tcp {address}: {error.verify_message}") from None
        raise CallError(Code.UNAVAILABLE, f"dial tcp {address}: {error}") from None
    return ClientCall(reader, writer, ClientConnection(method, server_name, max_message, metadata))


async def call_unary(
    address: str,
    context: ssl.SSLContext | None,
    server_name: str,
    method: str,
    message: bytes,
    metadata: Mapping[str, str] | None = None,
) -> bytes:
    """Call a unary method: one message, one reply. Raises CallError."""
    client_call = await start_call(address, context, server_name, method, metadata=metadata)
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT):
            client_call.send(message)
            client_call.finish()
            return await client_call.receive()
    except TimeoutError:
        raise CallError(Code.DEADLINE_EXCEEDED, f"{address} does not answer") from None
    finally:
        client_call.close()
