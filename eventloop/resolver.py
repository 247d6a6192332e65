"""Resolves host names. Use it instead of `loop.getaddrinfo`, and pass no name to the loop's other methods.

The loop looks names up in a few shared threads, and a lookup keeps its thread after its caller has given up. An
unresponsive name server would therefore delay all names, even `localhost`. Here each name has one lookup at a time, in
its own thread.
"""

import asyncio
import copy
import socket
from functools import partial
from typing import Any

from aiohappyeyeballs import start_connection

from eventloop.threads import run_detached

NEXT_ADDRESS_DELAY = 0.25
"""Seconds until a name's next address is tried in parallel with the previous one."""

AddressInfo = tuple[int, int, int, str, Any]
_Lookup = tuple[asyncio.AbstractEventLoop, str]
_waiters: dict[_Lookup, set[asyncio.Future[list[AddressInfo]]]] = {}


async def resolve_host(host: str, port: int, kind: socket.SocketKind = socket.SOCK_STREAM) -> list[AddressInfo]:
    """Return the addresses of a host, as `getaddrinfo` does. Raises OSError."""
    infos = _look_up(host) if _is_address(host) else await _join_lookup(host)
    return [(family, kind, 0, "", (address[0], port, *address[2:])) for family, _, _, _, address in infos]


async def connection_target(host: str, port: int, source: tuple[str, int] | None = None) -> dict[str, Any]:
    """Return the arguments of `create_connection` and `open_connection` for a host, with its first reachable address.

    The loop would try the addresses in sequence, each until the system's timeout. `source` is the local
    address to connect from. Raises OSError.
    """
    if host == "::" or not _is_address(host):
        addresses = await resolve_host(host, port)
        if host == "::":  # It means this host, which may lack IPv6.
            addresses += await resolve_host("127.0.0.1", port)
        if len(addresses) > 1:
            local = await resolve_host(*source) if source is not None else None
            connection = await start_connection(
                addresses, local_addr_infos=local, happy_eyeballs_delay=NEXT_ADDRESS_DELAY, interleave=1
            )
            return {"sock": connection}
        host = addresses[0][4][0]
    if source is not None and (":" in source[0]) != (":" in host):
        source = None  # It is of the other family.
    return {"host": host, "port": port, "local_addr": source}


def _is_address(host: str) -> bool:
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host.partition("%")[0])
    except (OSError, ValueError):
        return False
    return "%" not in host or ":" in host


def _look_up(host: str) -> list[AddressInfo]:
    try:
        return list(socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM))
    except UnicodeError:  # Python refuses invalid host names with an error of its own.
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from None


async def _join_lookup(host: str) -> list[AddressInfo]:
    """Wait for the running lookup of a name, or start one."""
    loop = asyncio.get_running_loop()
    waiters = _waiters.get((loop, host))
    if waiters is None:
        run_detached(partial(_look_up, host)).add_done_callback(partial(_wake_waiters, (loop, host)))
        waiters = _waiters[loop, host] = set()
    waiter: asyncio.Future[list[AddressInfo]] = loop.create_future()
    waiters.add(waiter)
    try:
        return await waiter
    finally:
        waiters.discard(waiter)


def _wake_waiters(lookup: _Lookup, result: asyncio.Future[list[AddressInfo]]) -> None:
    error = result.exception()
    for waiter in _waiters.pop(lookup):
        if waiter.done():
            continue
        if error is None:
            waiter.set_result(result.result())
        else:
            waiter.set_exception(copy.copy(error))  # A shared exception would collect all waiters' tracebacks.
