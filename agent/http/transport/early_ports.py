"""HTTP ports that are open before the agent is up.

Loading an agent's modules takes most of its start-up time. Connections are not refused meanwhile but wait: test
harnesses that start an agent give it two seconds to respond.
"""

import ipaddress
import socket
from collections.abc import Iterable

from rpc.addresses import ALL_ADDRESSES

BACKLOG = 1024
Ports = dict[tuple[str, int], socket.socket]
"""Listening sockets by address and port."""


def open_early(addresses: Iterable[str], port: int) -> Ports:
    """Listen at the IP addresses among `addresses`. Errors are ignored: the later attempt to listen reports them."""
    listeners: Ports = {}
    for address in addresses if port > 0 else ():
        try:
            family = socket.AF_INET6 if ipaddress.ip_address(address).version == 6 else socket.AF_INET
        except ValueError:
            continue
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
            continue
        listeners[address, port] = listener
    return listeners
