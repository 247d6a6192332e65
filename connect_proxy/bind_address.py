"""Finds where a proxy listens that is registered with a host name."""

import contextlib
import ipaddress
import logging
import socket

from eventloop.resolver import resolve_host

log = logging.getLogger("lictor.connect.proxy")


async def find_own_address(host_name: str) -> str:
    """Return this host's address with a name, preferably IPv4; "" if callers must reach it at another, as with NAT."""
    with contextlib.suppress(OSError):
        for family, _, _, _, address in sorted(await resolve_host(host_name, 0), key=lambda info: info[0]):
            if _can_bind(family, str(address[0])) and not _is_placeholder(host_name, str(address[0])):
                return str(address[0])
    log.warning("the proxy's host name is no address of this host, so it listens at all: name=%s", host_name)
    return ""


def _can_bind(family: int, address: str) -> bool:
    try:
        with socket.socket(family) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return True


def _is_placeholder(host_name: str, address: str) -> bool:
    """Return whether an address only stands in for the host's own name, as 127.0.1.1 does in Debian's /etc/hosts."""
    is_own_name = host_name.lower().partition(".")[0] == socket.gethostname().lower().partition(".")[0]
    return is_own_name and ipaddress.ip_address(address).is_loopback
