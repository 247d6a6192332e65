"""H2PING checks: pass if the server acknowledges an HTTP/2 PING."""

import asyncio
import os

from h2.events import ConnectionTerminated, PingAckReceived
from h2.exceptions import ProtocolError

from agent.checks.dial import DialError
from agent.checks.http2 import run_exchange
from agent.checks.probe import ProbeContext, Result, probe_timeout
from model.go.errors import split_address
from model.kinds import CRITICAL, PASSING
from model.structs.catalog import CheckType
from rpc.grpc.client_connection import create_http2_client
from rpc.grpc.frames import ServerFrameFilter


class PingExchange:
    """A PING and its acknowledgement. Sans-IO; `data` are the 8 bytes of the PING."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._connection = create_http2_client()
        self._frame_filter = ServerFrameFilter()
        self.is_finished = False
        self.problem = ""
        """The reason for a missing acknowledgement; "" after success."""

    def start(self) -> bytes:
        """Return the connection preface and the PING."""
        self._connection.initiate_connection()
        self._connection.ping(self._data)
        return self._connection.data_to_send()

    def receive(self, data: bytes) -> bytes:
        """Handle received bytes; returns the bytes to send."""
        try:
            events = self._connection.receive_data(self._frame_filter.filter_frames(data))
        except ProtocolError as error:
            self.connection_lost(f"http2: {error}")
            return self._connection.data_to_send()
        for event in events:
            if isinstance(event, PingAckReceived) and event.ping_data == self._data:
                self.is_finished = True
            elif isinstance(event, ConnectionTerminated):
                self.connection_lost("http2: server sent GOAWAY and closed the connection")
        return self._connection.data_to_send()

    def connection_lost(self, reason: str) -> None:
        """Fail the exchange because the connection is closed."""
        if not self.is_finished:
            self.is_finished, self.problem = True, reason


async def probe_h2ping(check: CheckType, tools: ProbeContext) -> Result:
    """Run an H2PING check once, with TLS unless `h2ping_use_tls` is false."""
    ping = PingExchange(os.urandom(8))
    try:
        tls = None
        if check.h2ping_use_tls:
            tls = await tools.compose_tls(check, split_address(check.h2ping)[0], "h2")
        async with asyncio.timeout(probe_timeout(check)):
            await run_exchange(ping, check.h2ping, tls)
    except TimeoutError:
        return CRITICAL, "HTTP2 ping failed: context deadline exceeded"
    except (DialError, OSError, ValueError) as error:
        return CRITICAL, f"Failed to dial to {check.h2ping}: {error}"
    if ping.problem:
        return CRITICAL, f"HTTP2 ping failed: {ping.problem}"
    return PASSING, "HTTP2 ping was successful"
