"""HTTP ports and Unix sockets that are open before the agent is up.

Loading an agent's modules takes most of its start-up time. Connections are not refused meanwhile but wait: test
harnesses that start an agent give it two seconds to respond.
"""

import contextlib
import ipaddress
import socket
from collections.abc import Iterable, Iterator
from pathlib import Path

from agent.config.settings import UnixSockets
from agent.http.transport.unix_sockets import UNIX, bind_unix, remove_stale
from rpc.addresses import ALL_ADDRESSES

BACKLOG = 1024
Ports = dict[tuple[str, int], socket.socket]
"""Listening sockets by address and port."""


@contextlib.contextmanager
def open_early(addresses: Iterable[str], port: int, unix_settings: UnixSockets) -> Iterator[Ports]:
    """Listen at `addresses`, except at host names. Errors are ignored: the later attempt to listen reports them.

    The HTTP server removes the sockets that it takes over. Any others, as after a failed start, close with the block.
    """
    listeners: Ports = {}
    for address in addresses if port > 0 else ():
        with contextlib.suppress(OSError, ValueError):
            listeners[address, port] = _listen(address, port, unix_settings)
    try:
        yield listeners
    finally:
        for (address, _), listener in listeners.items():
            listener.close()
            if address.startswith(UNIX):
                with contextlib.suppress(OSError):
                    remove_stale(Path(address.removeprefix(UNIX)))


def _listen(address: str, port: int, unix_settings: UnixSockets) -> socket.socket:
    """Return a listening socket. Raises OSError, or ValueError for a host name."""
    if address.startswith(UNIX):
        listener = bind_unix(Path(address.removeprefix(UNIX)), unix_settings)
        listener.listen(BACKLOG)
        return listener
    family = socket.AF_INET6 if ipaddress.ip_address(address).version == 6 else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, address != ALL_ADDRESSES)
        listener.setblocking(False)
        listener.bind((address, port))
        listener.listen(BACKLOG)
    except OSError:
        listener.close()
        raise
    return listener
