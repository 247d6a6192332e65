"""TCP keep-alive: keeps load balancers from dropping a quiet connection, and detects one that was dropped."""

import contextlib
import socket

IDLE_SECONDS = 30
PROBE_INTERVAL_SECONDS = 15
MAX_PROBES = 4

_TIMERS = {"TCP_KEEPIDLE": IDLE_SECONDS, "TCP_KEEPINTVL": PROBE_INTERVAL_SECONDS, "TCP_KEEPCNT": MAX_PROBES}


def enable_keepalive(connection: socket.socket) -> None:
    """Enable keep-alive on a TCP socket, setting the timers that the platform supports."""
    with contextlib.suppress(OSError):  # The connection is already closed, which the next read reports.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _TIMERS.items():
            if hasattr(socket, name):
                connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
