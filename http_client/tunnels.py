"""Handshakes with proxies that lead to other servers: HTTP's CONNECT, and SOCKS 5 (RFC 1928, RFC 1929). Sans-IO."""

import ipaddress
from binascii import b2a_base64
from collections.abc import Generator
from typing import TypeVar

from http_client.proxies import Proxy
from http_client.response import ExchangeError, ResponseReader
from model.go.errors import format_address

T = TypeVar("T")
Steps = Generator[bytes, bytes, T]
"""Yields the data to send next (possibly empty), and is sent the data received in reply, or b"" at EOF."""

_REASONS = (
    *("succeeded", "general SOCKS server failure", "connection not allowed by ruleset", "network unreachable"),
    *("host unreachable", "connection refused", "TTL expired", "command not supported", "address type not supported"),
)
_ADDRESS_SIZES = {1: 4, 4: 16}


def open_tunnel(proxy: Proxy, host: str, port: int) -> Steps[None]:
    """Ask a proxy to connect to a host. Raises ExchangeError if that fails."""
    return (_socks if proxy.is_socks else _connect)(proxy, host, port)


def proxy_auth_headers(proxy: Proxy) -> list[tuple[str, str]]:
    """Return the header with the proxy's credentials, if it has any."""
    return [("Proxy-Authorization", basic_auth(f"{proxy.user}:{proxy.password}"))] if proxy.user else []


def basic_auth(login: str) -> str:
    """Return the value of a header for Basic authentication with `user:password`."""
    return f"Basic {b2a_base64(login.encode('utf-8', 'surrogateescape'), newline=False).decode()}"


def _connect(proxy: Proxy, host: str, port: int) -> Steps[None]:
    authority = format_address(host, port)
    lines = [
        f"CONNECT {authority} HTTP/1.1",
        f"Host: {authority}",
        *(f"{name}: {value}" for name, value in proxy_auth_headers(proxy)),
    ]
    reader = ResponseReader("HEAD")  # The response has no body.
    data = yield "\r\n".join([*lines, "", ""]).encode()
    while True:
        if data:
            reader.receive(data)
        else:
            reader.close()
        if reader.head is not None:
            break
        data = yield b""
    if reader.head.status != 200:
        raise ExchangeError(f"proxyconnect tcp: {reader.head.line}")


def _socks(proxy: Proxy, host: str, port: int) -> Steps[None]:
    """Connect with SOCKS; the proxy resolves names itself."""
    received = bytearray()

    def exchange(size: int, data_to_send: bytes = b"") -> Steps[bytes]:
        while len(received) < size:
            data = yield data_to_send
            if not data:
                raise ExchangeError("socks connect: EOF")
            received.extend(data)
            data_to_send = b""
        result = bytes(received[:size])
        del received[:size]
        return result

    methods = b"\0\2" if proxy.user else b"\0"
    version, method = yield from exchange(2, b"\5" + _length_prefixed(methods))
    if (version, method) == (5, 2) and proxy.user:
        login = b"\1" + _length_prefixed(proxy.user.encode()) + _length_prefixed(proxy.password.encode())
        if (yield from exchange(2, login))[1]:
            raise ExchangeError("socks connect: username/password authentication failed")
    elif (version, method) != (5, 0):
        raise ExchangeError("socks connect: no acceptable authentication methods")
    version, status, _, kind = yield from exchange(4, b"\5\1\0" + _encode_address(host) + port.to_bytes(2, "big"))
    if version != 5 or status:
        reason = _REASONS[status] if version == 5 and status < len(_REASONS) else "unknown error"
        raise ExchangeError(f"socks connect tcp {format_address(host, port)}: {reason}")
    size = _ADDRESS_SIZES.get(kind) or (yield from exchange(1))[0]
    yield from exchange(size + 2)  # The address that the proxy uses.


def _length_prefixed(data: bytes) -> bytes:
    if len(data) > 255:
        raise ExchangeError("socks connect: a name is too long")
    return bytes((len(data),)) + data


def _encode_address(host: str) -> bytes:
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return b"\3" + _length_prefixed(host.encode("ascii"))
    return (b"\1" if address.version == 4 else b"\4") + address.packed
