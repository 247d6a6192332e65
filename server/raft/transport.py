"""Raft messages between servers over TCP: one outgoing connection for each peer, never blocking the core.

A connection begins with the server port's protocol byte (01), then a hello: magic, version, the sender's and the
receiver's ID. Frames follow: length u32, one message (`server.raft.protocol.messages`). A peer with an invalid hello,
under an unknown name or for another server is disconnected without a reply, and one line is logged.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import struct
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from eventloop.backoff import Backoff
from eventloop.tasks import Tasks
from rpc.dial import Dialer
from rpc.streams import send, set_acknowledgement_timeout
from server.raft.hashicorp.connections import FIRST_BYTES
from server.raft.protocol.messages import Message, decode_message, encode_message

MAGIC: Final = b"LICTRAFT"
VERSION: Final = 1
MAX_FRAME: Final = 80 << 20
MAX_HELLO: Final = 1024
READ_BYTES: Final = 256 << 10
"""Bytes that are read at a time."""
MAX_BUFFERED: Final = 4 << 20
"""Bytes in a connection's write buffer above which nothing more is written to it."""
DRAIN_TIMEOUT: Final = 30.0
"""Seconds that a full connection may take to drain."""
QUEUE_LENGTH: Final = 4096
MAX_LOGGED_REFUSALS: Final = 1000
"""Maximum refused peers that are logged."""
UNACKNOWLEDGED_TIMEOUT: Final = 2.0
"""Seconds after which a connection without TCP acknowledgements is closed and redialled."""
_LENGTH = struct.Struct(">I")

log = logging.getLogger("lictor.raft")


ServeConsul = Callable[[bytes, asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


async def _refuse_consul(first: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    remote_address = writer.get_extra_info("peername")
    log.warning("refused a Raft connection from a Consul server: address=%s", remote_address)


class _Hello(msgspec.Struct, array_like=True):
    version: int
    sender: str
    to: str


class Transport:
    """Sends to peers by ID and passes received messages to `on_message`.

    `find_address` returns "ip:port" for a server's ID, or "" while it is unknown; `accepts_peer` filters the senders;
    `on_received` is called after the messages that came together, `on_unreachable` when messages to a peer were lost.
    """

    def __init__(
        self,
        node_id: str,
        find_address: Callable[[str], str] = lambda peer: "",
        dial_timeout: float = UNACKNOWLEDGED_TIMEOUT,
        dialer: Dialer | None = None,
    ) -> None:
        self.node_id = node_id
        self.on_message: Callable[[Message], None] = lambda message: None
        self.on_received: Callable[[], None] = lambda: None
        self.on_unreachable: Callable[[str], None] = lambda peer: None
        self.accepts_peer: Callable[[str], bool] = lambda peer: True
        self.find_address = find_address
        self.serve_consul: ServeConsul = _refuse_consul
        """Serves connections from Consul's servers, given the bytes already read from them."""
        self._dial_timeout = dial_timeout
        self.dialer = dialer or Dialer()
        self._tasks = Tasks(log)
        self._peers: dict[str, _Peer] = {}
        self._incoming: set[asyncio.StreamWriter] = set()
        self._refused: set[tuple[str, str]] = set()
        """Refused peers, each with the server that it asked for."""

    def send(self, message: Message) -> None:
        """Send a message; it may be lost, as on any network."""
        self.enqueue(message)
        self.flush()

    def flush(self) -> None:
        """Send the queued messages, in one piece for each peer."""
        for peer in self._peers.values():
            if peer.queue:
                peer.flush()

    def enqueue(self, message: Message) -> None:
        """Queue a message until `flush`."""
        peer = self._peers.get(message.to)
        if peer is None:
            peer = self._peers[message.to] = _Peer(self, message.to)
        peer.enqueue(message)

    def forget(self, peer_id: str) -> None:
        """Close the connection to a server that is not a member any more."""
        peer = self._peers.pop(peer_id, None)
        if peer is not None:
            peer.close()

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one incoming connection, whose protocol byte has been read, until it ends."""
        self._incoming.add(writer)
        try:
            await self._serve(reader, writer)
        except (OSError, asyncio.IncompleteReadError, TimeoutError):
            pass  # The other side went away; it will dial again.
        finally:
            self._incoming.discard(writer)
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        remote_address = writer.get_extra_info("peername")
        async with asyncio.timeout(self._dial_timeout):
            first = await reader.readexactly(1)
            magic = first if first[0] in FIRST_BYTES else first + await reader.readexactly(len(MAGIC) - 1)
        if magic == first:
            await self.serve_consul(first, reader, writer)
            return
        async with asyncio.timeout(self._dial_timeout):
            if magic != MAGIC:
                log.warning("refused a Raft connection with an unknown protocol: address=%s", remote_address)
                return
            (length,) = _LENGTH.unpack(await reader.readexactly(_LENGTH.size))
            hello_bytes = await reader.readexactly(length) if length <= MAX_HELLO else b""
        try:
            hello = msgspec.msgpack.decode(hello_bytes, type=_Hello)
        except msgspec.DecodeError:
            log.warning("refused a Raft connection with a malformed hello: address=%s", remote_address)
            return
        if hello.version != VERSION:
            log.warning(
                "refused a Raft connection with another protocol version: address=%s version=%d own=%d",
                remote_address,
                hello.version,
                VERSION,
            )
            return
        if hello.to != self.node_id or not self.accepts_peer(hello.sender):
            self._log_refusal(hello)
            return
        buffer = bytearray()
        while data := await reader.read(READ_BYTES):
            buffer += data
            problem = self._handle_frames(buffer, hello.sender)
            self.on_received()
            if problem:
                log.warning("closed a Raft connection: address=%s error=%s", remote_address, problem)
                return

    def _handle_frames(self, buffer: bytearray, sender: str) -> str:
        """Handle every complete message and remove it from `buffer`; return the sender's error, if any."""
        start = 0
        while len(buffer) - start >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer, start)
            if length > MAX_FRAME:
                return "a message is larger than allowed"
            end = start + _LENGTH.size + length
            if end > len(buffer):
                break
            try:
                message = decode_message(buffer[start + _LENGTH.size : end])
            except msgspec.DecodeError as error:
                return str(error)
            if message.sender != sender or not self.accepts_peer(sender):
                return f"message of {message.sender}"
            self.on_message(message)
            start = end
        del buffer[:start]
        return ""

    def _log_refusal(self, hello: _Hello) -> None:
        """Log a refusal, once for each server: it keeps trying."""
        pair = (hello.sender, hello.to)
        if pair in self._refused or len(self._refused) >= MAX_LOGGED_REFUSALS:
            return
        self._refused.add(pair)
        if hello.to != self.node_id:
            text = "refused a Raft connection for another server: id=%s to=%s own=%s"
            log.warning(text, hello.sender, hello.to, self.node_id)
        else:
            log.warning("refused a Raft connection from an unknown member: id=%s", hello.sender)

    async def close(self) -> None:
        """Close every connection."""
        for peer in self._peers.values():
            peer.close()
        for writer in list(self._incoming):
            writer.close()
        self._peers.clear()
        await self._tasks.wait()


async def _wait_for_end(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, wake: asyncio.Event) -> None:
    """Close an outgoing connection as soon as the other side does, and wake its sender."""
    with contextlib.suppress(OSError):
        while await reader.read(4096):
            pass
    writer.close()
    wake.set()


class _Peer:
    """The outgoing connection to one server."""

    def __init__(self, transport: Transport, peer_id: str) -> None:
        self._transport = transport
        self.id = peer_id
        self.queue: list[Message] = []
        self._wake = asyncio.Event()
        self._writer: asyncio.StreamWriter | None = None
        """The connection while it has space; otherwise None."""
        self._task = transport._tasks.run(f"sending to {peer_id}", self._run())

    def enqueue(self, message: Message) -> None:
        if len(self.queue) >= QUEUE_LENGTH:
            self._drop_queue()
        self.queue.append(message)
        if self._writer is None:
            self._wake.set()

    def flush(self) -> None:
        writer = self._writer
        if writer is None or not self.queue:
            return
        messages, self.queue = self.queue, []
        parts = []
        for message in messages:
            data = encode_message(message)
            parts.append(_LENGTH.pack(len(data)))
            parts.append(data)
        try:
            send(writer, b"".join(parts))
        except OSError:
            self._wake.set()
            return
        if writer.transport.get_write_buffer_size() > MAX_BUFFERED:
            self._writer = None
            self._wake.set()

    def _drop_queue(self) -> None:
        if self.queue:
            self.queue.clear()
            self._transport.on_unreachable(self.id)

    def close(self) -> None:
        self._task.cancel()

    async def _run(self) -> None:
        backoff, failures = Backoff(0.05, 1.0), 0
        while True:
            await self._wake.wait()
            connection = await self._dial()
            failures = failures + 1 if connection is None else 0
            if connection is not None:
                reader, writer = connection
                # The other side never sends on this connection, so a read only returns at its end. Waiting for that
                # lets an idle sender detect a restarted peer before it loses a message to it.
                watcher = self._transport._tasks.run("watching a connection", _wait_for_end(reader, writer, self._wake))
                try:
                    await self._write_until_closed(writer)
                except (OSError, TimeoutError):
                    pass
                finally:
                    watcher.cancel()
                    writer.close()
            self._transport.on_unreachable(self.id)  # Messages in flight are lost.
            self.queue.clear()
            self._wake.clear()
            await asyncio.sleep(backoff.delay_after(failures))

    async def _dial(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter] | None:
        address = self._transport.find_address(self.id)
        if not address:
            return None
        with contextlib.suppress(OSError, TimeoutError):
            reader, writer = await self._transport.dialer.dial_raft(address, self._transport._dial_timeout)
            set_acknowledgement_timeout(writer, UNACKNOWLEDGED_TIMEOUT)
            hello = msgspec.msgpack.encode(_Hello(VERSION, self._transport.node_id, self.id))
            writer.write(b"\x01" + MAGIC + _LENGTH.pack(len(hello)) + hello)
            return reader, writer
        return None

    async def _write_until_closed(self, writer: asyncio.StreamWriter) -> None:
        """Let `enqueue` write to a connection until it is closed. Raises OSError or TimeoutError."""
        try:
            while not writer.is_closing():
                self._writer = writer
                self._wake.clear()
                self.flush()
                await self._wake.wait()
                async with asyncio.timeout(DRAIN_TIMEOUT):
                    await writer.drain()
        finally:
            self._writer = None
