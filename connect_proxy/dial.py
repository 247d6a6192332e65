"""Connects a socket to an address or a name."""

import asyncio
import errno
import os
import socket
from typing import Any

from eventloop.resolver import resolve_host


async def connect(address: str, port: int) -> socket.socket:
    """Connect to an IP address, a host name, or a socket path (which has no port). Raises OSError."""
    loop = asyncio.get_running_loop()
    if address.startswith("/"):
        return await _connect(loop, socket.AF_UNIX, address)
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        socket.inet_pton(family, address)
    except OSError:
        results = await resolve_host(address, port)
    else:
        return await _connect(loop, family, (address, port))
    last_error = OSError(f"{address} has no address")
    for result_family, _, _, _, sockaddr in results:
        try:
            return await _connect(loop, result_family, sockaddr)
        except OSError as error:
            last_error = error
    raise last_error


async def _connect(loop: asyncio.AbstractEventLoop, family: int, sockaddr: Any) -> socket.socket:
    """Replace the loop's `sock_connect`, which takes a millisecond to find that an address needs no resolving."""
    sock = socket.socket(family, socket.SOCK_STREAM)
    sock.setblocking(False)
    try:
        code = sock.connect_ex(sockaddr)
        if code == errno.EINPROGRESS:
            ready = loop.create_future()
            descriptor = sock.fileno()
            loop.add_writer(descriptor, ready.cancel)
            try:
                await asyncio.wait((ready,))
            finally:
                loop.remove_writer(descriptor)
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise OSError(code, os.strerror(code))
    except BaseException:
        sock.close()
        raise
    return sock
