"""UDP checks: pass unless the datagram is rejected (ICMP)."""

import asyncio
import socket

from agent.checks.probe import ProbeContext, Result, probe_timeout
from eventloop.resolver import resolve_host
from model.go.errors import dial_text, io_text, parse_endpoint
from model.kinds import CRITICAL, PASSING
from model.structs.catalog import CheckType


async def probe_udp(check: CheckType, tools: ProbeContext) -> Result:
    """Run a UDP check once: send an empty datagram, and wait for a response, an error, or the timeout."""
    try:
        host, port = parse_endpoint(check.udp, "udp")
    except ValueError as error:
        return CRITICAL, f"dial udp: {error}"
    try:
        async with asyncio.timeout(probe_timeout(check)):
            family, *_, address = (await resolve_host(host, port, socket.SOCK_DGRAM))[0]
    except OSError as error:
        return CRITICAL, dial_text("udp", check.udp, error)
    with socket.socket(family, socket.SOCK_DGRAM) as client:
        client.setblocking(False)
        try:
            client.connect(address)
        except OSError as error:
            return CRITICAL, dial_text("udp", check.udp, error)
        return await _exchange(client, check)


async def _exchange(client: socket.socket, check: CheckType) -> Result:
    loop = asyncio.get_running_loop()
    local, remote = _format_address(client.getsockname()), _format_address(client.getpeername())
    try:
        client.send(b"")
    except OSError as error:
        return CRITICAL, io_text("write", "udp", local, remote, error)
    try:
        async with asyncio.timeout(probe_timeout(check)):
            await loop.sock_recv(client, 1)
    except TimeoutError:
        pass  # Most services do not respond to an empty datagram.
    except OSError as error:
        return CRITICAL, io_text("read", "udp", local, remote, error)
    return PASSING, f"UDP connect {check.udp}: Success"


def _format_address(address: tuple[object, ...]) -> str:
    host = str(address[0])
    return f"[{host}]:{address[1]}" if ":" in host else f"{host}:{address[1]}"
