"""Holds the connections to stand-ins. It has no keys: callers wait in their TLS handshake, before any request."""

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping

from eventloop.backoff import Backoff
from eventloop.tasks import Tasks
from model.operating_system import set_keepalive

log = logging.getLogger("lictor.kubernetes")

MAX_HELD, MAX_HELD_IN_ALL = 1024, 8192
"""Maximum waiting connections at one port, and at all of them."""
HELLO_TIMEOUT = CONNECT_TIMEOUT = 5.0
CLOSE_TIMEOUT = 15.0
"""Seconds for which a controller that ends keeps relaying."""
_HANDSHAKE = b"\x16\x03"
_ALERT = b"\x15\x03\x03\x00\x02\x02\x50"
"""TLS' fatal alert for an internal error. Another controller passes it on, whereas it retries a closed connection."""
_CHUNK = 65_536

Locate = Callable[[int, str], Awaitable[tuple[str, int] | None]]
"""Waits for the address that takes a connection to a port from a host; None if the connection is to be closed.

Raises OSError if the activator should ask again, and `CallRefused`.
"""


class CallRefused(Exception):
    """A call cannot be passed on, at any controller."""


class Activator:
    """The ports of one controller's stand-ins."""

    def __init__(self, locate: Locate, host: str | None = None) -> None:
        self._locate = locate
        self._host = host
        self._servers: dict[int, asyncio.Server] = {}
        self._timeouts: dict[int, float] = {}
        self._unopened: set[int] = set()
        self._held = Counter[int]()
        self._holds, self._relays = Tasks(log), Tasks(log)

    def is_listening(self, port: int) -> bool:
        """Return whether a port is open."""
        return port in self._servers

    async def listen(self, changes: Mapping[int, float | None]) -> None:
        """Open ports, each with the seconds for which a connection may wait, or with None close them.

        Ports that could not be opened earlier are tried again.
        """
        for port, timeout in changes.items():
            if timeout is None:
                del self._timeouts[port]
                self._unopened.discard(port)
                if server := self._servers.pop(port, None):
                    server.close()
            else:
                self._timeouts[port] = timeout
                if port not in self._servers:
                    self._unopened.add(port)
        for port in list(self._unopened):
            try:
                self._servers[port] = await asyncio.start_server(self._accept, self._host, port, backlog=MAX_HELD)
                self._unopened.discard(port)
            except OSError as error:
                log.warning("cannot listen for the calls to a sleeping Deployment: port=%d error=%s", port, error)

    async def close(self) -> None:
        """Close the waiting connections, whose callers then try another controller, and let the others finish."""
        await self.listen(dict.fromkeys(self._timeouts))
        await self._holds.close()
        async with self._relays:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CLOSE_TIMEOUT):
                    await self._relays.wait()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        port, peer = writer.get_extra_info("sockname")[1], writer.get_extra_info("peername")
        if peer is None or self._held[port] >= MAX_HELD or len(self._holds) >= MAX_HELD_IN_ALL:
            writer.close()
            return
        self._held[port] += 1
        if self._held[port] == MAX_HELD:
            log.warning("further calls to a sleeping Deployment are refused: port=%d waiting=%d", port, MAX_HELD)
        self._holds.run("holding a connection", self._hold(reader, writer, port, peer[0]))

    async def _hold(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int, host: str) -> None:
        upstream = None
        try:
            async with asyncio.timeout(HELLO_TIMEOUT):
                hello = await reader.readexactly(5)
                if not hello.startswith(_HANDSHAKE):
                    return
                hello += await reader.readexactly(int.from_bytes(hello[3:]))
            async with asyncio.timeout(self._timeouts.get(port, 0)):
                upstream = await self._pass_on(hello, writer, port, host)
        except (CallRefused, TimeoutError):
            if not writer.is_closing():
                writer.write(_ALERT)
        except (OSError, EOFError):
            pass  # Such as a TCP check.
        finally:
            self._held[port] -= 1
            if upstream is None:
                writer.close()
        if upstream is not None:
            self._relays.run("relaying a connection", _relay(reader, writer, *upstream))

    async def _pass_on(
        self, hello: bytes, caller: asyncio.StreamWriter, port: int, host: str
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter] | None:
        """Send a ClientHello until it is answered. Repeating it is safe, and survives the loss of the leader."""
        backoff = Backoff(0.05, 1.0)
        while not caller.is_closing():
            with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
                if (address := await self._locate(port, host)) is None:
                    break
                async with asyncio.timeout(CONNECT_TIMEOUT):
                    reader, writer = await asyncio.open_connection(*address)
                stack.callback(writer.close)
                writer.write(hello)
                set_keepalive(writer.get_extra_info("socket"), 5, 2, 5)  # The other end may vanish with its node.
                if (response := await reader.read(_CHUNK)) and not caller.is_closing():
                    caller.write(response)
                    stack.pop_all()
                    return reader, writer
            await asyncio.sleep(backoff.next_delay())
        return None


async def _relay(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    other_reader: asyncio.StreamReader,
    other_writer: asyncio.StreamWriter,
) -> None:
    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        try:
            while data := await source.read(_CHUNK):
                sink.write(data)
                await sink.drain()
            sink.write_eof()
        except (OSError, RuntimeError):  # uvloop raises the latter for a closed connection.
            writer.close()
            other_writer.close()

    with contextlib.closing(writer), contextlib.closing(other_writer):
        await asyncio.gather(copy(reader, other_writer), copy(other_reader, writer))
