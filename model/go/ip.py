"""Parses IP addresses like Go, and so like Consul."""

import functools
import ipaddress

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
_MAX_LENGTH = 45
"""Length of the longest textual form of an address."""


def parse_ip(text: str) -> Address | None:
    """Parse an IP address; None for an invalid one, and for one with a zone.

    An IPv4-mapped IPv6 address (`::ffff:10.0.0.3`), as dual-stack sockets report it, is the IPv4 address.
    """
    return _parse_ip(text) if len(text) <= _MAX_LENGTH else None


@functools.lru_cache(4096)
def _parse_ip(text: str) -> Address | None:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    if isinstance(address, ipaddress.IPv4Address):
        return address
    return None if address.scope_id is not None else address.ipv4_mapped or address


def is_same_ip(first: str, second: str) -> bool:
    """Return whether two strings are the same address in any notation; invalid addresses are compared as
    strings.
    """
    if first == second:
        return True
    # IPv4 addresses are written in one way only.
    return (":" in first or ":" in second) and parse_ip(first) is not None and parse_ip(first) == parse_ip(second)


def is_unspecified(address: str) -> bool:
    """Return whether a string is an IP address that stands for all interfaces."""
    try:
        return bool(address) and ipaddress.ip_address(address).is_unspecified
    except ValueError:
        return False
