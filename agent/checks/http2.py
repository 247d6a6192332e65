"""HTTP/2 for checks: an exchange is sans-IO; `run_exchange` connects it to a socket."""

import asyncio
from pathlib import Path
from typing import Protocol

from agent.checks.dial import dial, dial_unix
from http_client.request import Tls
from http_client.response import ExchangeError

MAX_RECEIVED = 1 << 20
"""Maximum bytes that a server may send in one exchange."""


class Exchange(Protocol):
    """One request and its response on a new connection."""

    @property
    def is_finished(self) -> bool:
        """Whether the exchange is complete."""

    def start(self) -> bytes:
        """Return the first bytes to send."""

    def receive(self, data: bytes) -> bytes:
        """Handle received bytes; returns the bytes to send."""

    def connection_lost(self, reason: str) -> None:
        """Fail the exchange because the connection is closed."""


async def run_exchange(exchange: Exchange, address: str | Path, tls: Tls | None) -> None:
    """Run an exchange with `host:port` or a Unix socket until it is finished. The caller sets the timeout.

    Raises DialError when the connection fails.
    """
    if isinstance(address, Path):
        connection = await dial_unix(address, tls)
    else:
        connection = await dial(address, tls)
    received = 0
    try:
        connection.write(exchange.start())
        while not exchange.is_finished:
            data = await connection.read()
            received += len(data)
            if not data or received > MAX_RECEIVED:
                exchange.connection_lost("EOF" if not data else "too much data")
                return
            response = exchange.receive(data)
            if not exchange.is_finished:
                connection.write(response)
                await asyncio.sleep(0)  # A server that never stops sending must not block the event loop.
    except ExchangeError as error:
        exchange.connection_lost(str(error))
    finally:
        connection.abort()
