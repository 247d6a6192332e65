"""Addresses of members: `host`, `host:port`, `[ipv6]:port`, each optionally prefixed with `NAME/`."""

import asyncio
import socket

from eventloop.resolver import resolve_host
from model.go.errors import dial_text, format_address, lookup_text
from model.go.ip import parse_ip

MAX_READ = 65536


def split_target(target: str, port: int) -> tuple[str, int]:
    """Return host and port of an address; `port` is the default."""
    target = target.rpartition("/")[2]
    if target.startswith("["):
        host, _, suffix = target[1:].partition("]")
        return host, int(suffix[1:]) if suffix.startswith(":") and _is_port(suffix[1:]) else port
    if target.count(":") == 1 and _is_port(target.rpartition(":")[2]):
        host, _, number = target.partition(":")
        return host, int(number)
    return target, port


def member_name(text: str) -> str:
    """Return the member name in an address, or "" if it has none."""
    return text.rpartition("/")[0]


def _is_port(text: str) -> bool:
    return text.isascii() and text.isdigit() and int(text[:6]) < 65536


def describe_error(error: Exception, address: tuple[str, int]) -> str:
    """Return why an exchange with a member failed, using Go's wording for network errors."""
    if isinstance(error, asyncio.IncompleteReadError):
        return "EOF"
    if isinstance(error, TimeoutError) or (isinstance(error, OSError) and error.errno is not None):
        return dial_text("tcp", format_address(*address), error)
    return str(error) or type(error).__name__


async def resolve(target: str, port: int) -> list[tuple[str, int]]:
    """Return all addresses of a host. Raises OSError."""
    host, port = split_target(target, port)
    if not host:
        raise OSError("lookup : no such host")
    try:
        infos = await resolve_host(str(parse_ip(host) or host), port)
    except socket.gaierror as error:
        raise OSError(lookup_text(host, error)) from None
    return list(dict.fromkeys((str(info[4][0]), int(info[4][1])) for info in infos))
