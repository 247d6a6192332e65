"""Detects whether a local program is listening on a UDP port, without sending anything that it might act on."""

import ipaddress
import socket
import struct
from pathlib import Path

from mesh.snapshot.endpoints import is_ip_address

_TABLES = (Path("/proc/net/udp"), Path("/proc/net/udp6"))
_UNCONNECTED = "07"


def is_udp_port_open(address: str, port: int) -> bool | None:
    """Return whether a socket is listening on a loopback address; None for other addresses, or if unknown.

    This reads files that may be long, so call it in a thread.
    """
    if not is_ip_address(address) or not (target := ipaddress.ip_address(address)).is_loopback:
        return None
    try:
        lines = [line for table in _TABLES if table.exists() for line in table.read_text().splitlines()]
    except OSError:
        return None
    if not lines:
        return None
    wanted = {str(target), "::", *(("0.0.0.0", f"::ffff:{target}") if target.version == 4 else ())}
    sockets = (line.split(maxsplit=4) for line in lines if f":{port:04X} " in line)
    return any(
        local.endswith(f":{port:04X}") and state == _UNCONNECTED and _parse_address(local) in wanted
        for _, local, _, state, _ in sockets
    )


def _parse_address(text: str) -> str:
    """Parse the address in a table entry, which consists of 32-bit words in host byte order."""
    words = bytes.fromhex(text.partition(":")[0])
    count = len(words) // 4
    packed = struct.pack(f"={count}I", *struct.unpack(f">{count}I", words))
    return socket.inet_ntop(socket.AF_INET if count == 1 else socket.AF_INET6, packed)
