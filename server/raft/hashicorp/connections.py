"""Connections from Consul's servers: decodes requests and stores snapshots. `ConsulAdapter` does the rest."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import tempfile
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, BinaryIO, Final

from model.codec.wire import WireError
from model.go.errors import go_text
from rpc.messages import OutOfData, ValueReader
from rpc.streams import send
from server.raft.errors import UnknownEntry
from server.raft.hashicorp import messages as h
from server.raft.hashicorp.adapter import ConsulAdapter, ConsulConnection, EngineCore, PendingReply
from server.raft.hashicorp.snapshot_records import translate_records
from server.raft.protocol.messages import SnapshotMeta
from server.raft.snapshot_transfer import MAX_SNAPSHOT_BYTES
from server.raft.storage.snapshot import Snapshots

log = logging.getLogger("lictor.raft")

FIRST_BYTES: Final = frozenset(range(5))
"""The first byte of a Consul server's first request; a server of ours begins with a letter."""
MAX_REQUEST: Final = 80 << 20
MAX_DECODED_BYTES: Final = 1 << 30
"""Maximum size in bytes of a decoded request."""
MAX_PENDING: Final = 512
"""Maximum pending requests on a connection; Consul's servers keep 128 in flight."""
READ_BYTES: Final = 256 << 10
READ_TIMEOUT: Final = 60.0
"""Seconds to wait for the next bytes of a snapshot."""
StoreSnapshot = Callable[[SnapshotMeta, Callable[[BinaryIO], None]], Awaitable[None]]


class Connections:
    """Serves Consul's servers. `store_snapshot` makes a received snapshot durable; it raises OSError."""

    def __init__(self, host: EngineCore, snapshots: Snapshots, store_snapshot: StoreSnapshot) -> None:
        self.adapter = ConsulAdapter(host)
        self._host = host
        self._snapshots = snapshots
        self._store_snapshot = store_snapshot
        self._logged: set[str] = set()

    async def serve(self, first: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve requests until the connection ends; `first` is what was already read from it. Raises OSError."""

        def write(data: bytes) -> None:
            with contextlib.suppress(OSError):  # The connection has already ended.
                send(writer, data)

        connection = self.adapter.add_connection(write)
        values = ValueReader(MAX_REQUEST, MAX_DECODED_BYTES, raw=True)
        values.feed(first)
        try:
            while True:
                kind, fields = await _read_value(values, reader), await _read_value(values, reader)
                if not isinstance(kind, int) or not isinstance(fields, dict):
                    raise h.Malformed("not a request")
                if connection.pending_count >= MAX_PENDING:
                    raise h.Malformed("too many requests at once")
                await self._handle_request(kind, fields, connection, values, reader)
        except asyncio.IncompleteReadError:
            return
        except (h.Malformed, WireError) as error:
            remote_address = writer.get_extra_info("peername")
            log.warning("closed a Raft connection from a Consul server: address=%s error=%s", remote_address, error)
        finally:
            self.adapter.remove_connection(connection)

    async def _handle_request(
        self,
        kind: int,
        fields: dict[Any, Any],
        connection: ConsulConnection,
        values: ValueReader,
        reader: asyncio.StreamReader,
    ) -> None:
        reply = connection.add_pending()
        try:
            request = h.decode_request(kind, fields)
            self.adapter.handle_request(request, connection, reply)
            if isinstance(request, h.Snapshot):
                await self._receive_snapshot(request, connection, reply, values.read_rest(), reader)
        except UnknownEntry as error:
            # Nothing of the request is applied: a server that skipped an entry would differ from the others.
            self._log_once(f"{error}. This server stops following Consul's leader")
            self.adapter.reply_to(reply, {}, str(error))

    def _log_once(self, text: str) -> None:
        """Log an error once: the leader repeats its request."""
        if text not in self._logged and len(self._logged) < MAX_PENDING:
            self._logged.add(text)
            log.error("%s", text)

    async def _receive_snapshot(
        self,
        request: h.Snapshot,
        connection: ConsulConnection,
        reply: PendingReply,
        data: bytes,
        reader: asyncio.StreamReader,
    ) -> None:
        """Read a snapshot's state, store it and pass it to the core. Raises Malformed, UnknownEntry."""
        if request.size > MAX_SNAPSHOT_BYTES:
            raise h.Malformed(f"a snapshot of {request.size} bytes is larger than allowed")
        meta = self.adapter.decode_snapshot_meta(request)
        log.info("receiving a snapshot: index=%d from=%s bytes=%d", meta.index, connection.sender, request.size)
        with tempfile.TemporaryFile(dir=self._snapshots.temporary_directory) as file:
            missing = request.size
            while True:
                file.write(data[:missing])
                missing -= len(data)
                if missing <= 0:
                    break
                async with asyncio.timeout(READ_TIMEOUT):
                    data = await reader.read(READ_BYTES)
                if not data:
                    raise asyncio.IncompleteReadError(b"", missing)
            core = self._host.core
            if reply.data is not None:
                return  # Refused already: this server does not follow Consul's leader.
            if request.term < core.term or meta.index <= core.commit:
                self.adapter.reply_to(reply, h.snapshot_reply(core.term, request.term >= core.term))
                return
            try:
                await self._store_snapshot(meta, partial(translate_records, file, is_led_by_consul=True))
            except OSError as error:
                log.warning("cannot store a snapshot: index=%d error=%s", meta.index, go_text(error))
                self.adapter.reply_to(reply, {}, f"the snapshot cannot be written: {go_text(error)}")
                return
        self.adapter.install_snapshot(request, connection, reply)


async def _read_value(values: ValueReader, reader: asyncio.StreamReader) -> Any:
    while True:
        with contextlib.suppress(OutOfData):
            return values.next_value()
        data = await reader.read(READ_BYTES)
        if not data:
            raise asyncio.IncompleteReadError(b"", None)
        values.feed(data)
