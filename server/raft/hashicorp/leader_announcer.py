"""Announces the leading lictor server to a Consul server.

After a takeover the last Consul server runs until an operator stops it. Without a known leader, it would keep clients
waiting for seconds; so the new leader sends it heartbeats, and it forwards their calls.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import Final

from rpc.dial import RAFT, Dialer
from rpc.messages import OutOfData, ValueReader
from server.raft.hashicorp import messages as h
from server.raft.hashicorp.adapter import EngineCore

log = logging.getLogger("lictor.raft")

HEARTBEAT_INTERVAL: Final = 0.3
"""Seconds between heartbeats; Consul's servers wait at least a second."""
TIMEOUT: Final = 5.0


class Announcer:
    """Keeps Consul servers informed while this server leads."""

    def __init__(self, host: EngineCore, dialer: Dialer) -> None:
        self._host = host
        self._dialer = dialer
        self._informed: set[str] = set()

    async def announce(self, server_id: str, address: str) -> None:
        """Send heartbeats to a Consul server until it closes the connection, or this server is no longer the leader."""
        if server_id in self._informed:
            return
        self._informed.add(server_id)
        try:
            reader, writer = await self._dialer.dial(address, RAFT, TIMEOUT)
            with contextlib.closing(writer):
                await self._send_heartbeats(reader, writer)
        except (OSError, TimeoutError, ValueError) as error:
            reason = str(error) or type(error).__name__
            log.info("stopped announcing the leader to a Consul server: address=%s error=%s", address, reason)
        finally:
            self._informed.discard(server_id)

    async def _send_heartbeats(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        core, node_id = self._host.core, self._host.id
        values = ValueReader(1 << 16, raw=True)
        while core.is_leader:
            writer.write(h.encode_heartbeat(node_id, self._host.find_address(node_id), core.term))
            async with asyncio.timeout(TIMEOUT):
                for _ in range(2):  # An error, then the reply.
                    reply = await _read_value(values, reader)
            if not isinstance(reply, dict) or (reply.get(b"Term") or 0) > core.term:
                raise ValueError("it stood for election meanwhile")
            await asyncio.sleep(HEARTBEAT_INTERVAL)


async def _read_value(values: ValueReader, reader: asyncio.StreamReader) -> object:
    while True:
        with contextlib.suppress(OutOfData):
            return values.next_value()
        data = await reader.read(4096)
        if not data:
            raise ConnectionResetError("it has ended the connection")
        values.feed(data)
