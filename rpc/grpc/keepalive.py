"""When a gRPC server pings a silent client, and when it drops one. Sans-IO.

Time is counted in sweeps over the connections, and not read from a clock: a server that was paused has made no sweeps,
so it does not take its own pause for its clients' silence.
"""

from enum import Enum
from typing import NamedTuple

SWEEP_INTERVAL = 1.0
"""Seconds between two sweeps."""
BYTES_PER_SECOND = 10_000
"""The speed at which a slow client applies what it is sent. An Envoy answers no pings meanwhile."""
MAX_BUSY_TIME = 300.0
"""Seconds for which that may postpone the timeout."""


class Keepalive(NamedTuple):
    """Seconds of silence before a ping, and seconds to wait for any data after it."""

    interval: float = 30.0
    timeout: float = 20.0


class SilenceAction(Enum):
    """What to do about a silent client."""

    PING = "ping"
    DROP = "drop"


class SilenceMonitor:
    """The silence of one client. The driver sets `is_alive` and adds to `bytes_sent`; each sweep resets both."""

    __slots__ = ("_busy_time", "_silence", "_waited", "bytes_sent", "is_alive")

    def __init__(self) -> None:
        self.is_alive = True
        self.bytes_sent = 0
        self._silence = 0.0
        self._waited: float | None = None
        """Seconds since the ping; None if there was none in this silence."""
        self._busy_time = 0.0
        """Seconds that the client may still need for what it was sent."""

    def sweep(self, keepalive: Keepalive) -> SilenceAction | None:
        """Let `SWEEP_INTERVAL` pass."""
        if self.bytes_sent or self._busy_time:
            busy_time = self._busy_time + self.bytes_sent / BYTES_PER_SECOND - SWEEP_INTERVAL
            self._busy_time, self.bytes_sent = min(max(busy_time, 0.0), MAX_BUSY_TIME), 0
        if self.is_alive:
            self.is_alive, self._silence, self._waited = False, 0.0, None
            return None
        if self._waited is None:
            self._silence += SWEEP_INTERVAL
            if self._silence < keepalive.interval:
                return None
            self._waited = 0.0
            return SilenceAction.PING
        self._waited += SWEEP_INTERVAL
        timeout = keepalive.timeout + (MAX_BUSY_TIME if self._busy_time else 0.0)
        return SilenceAction.DROP if self._waited >= timeout else None
