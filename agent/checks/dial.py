"""Opens connections for checks, with the error texts of Go's `net` package."""

import asyncio
import ssl
from pathlib import Path
from typing import Any

from eventloop.resolver import connection_target
from http_client.connection import TLS_SHUTDOWN_TIMEOUT, Connection, describe_address, open_connection
from model.go.errors import dial_text, parse_endpoint
from rpc.contexts import tls_name


class DialError(Exception):
    """The connection failed; the message matches Go's `net` package. `tls` marks a failed handshake."""

    def __init__(self, text: str, tls: bool = False) -> None:
        super().__init__(text)
        self.tls = tls


async def dial(address: str, context: ssl.SSLContext | None = None, server_name: str = "") -> Connection:
    """Connect to `host:port`; with a context, also do the TLS handshake. The caller sets the timeout.

    Raises DialError.
    """
    try:
        host, port = parse_endpoint(address)
    except ValueError as error:
        raise DialError(f"dial tcp: {error}") from None
    tls_options = _tls_options(context, server_name or host)
    try:
        options = await connection_target(host, port)
        return await open_connection(asyncio.get_running_loop().create_connection, **options, **tls_options)
    except ssl.SSLError as error:
        raise DialError(dial_text("tcp", address, error), tls=True) from None
    except OSError as error:
        raise DialError(dial_text("tcp", await describe_address(host, port, error), error)) from None
    except ValueError as error:  # An invalid server name.
        raise DialError(f"tls: {error}", tls=True) from None


async def dial_unix(path: Path, context: ssl.SSLContext | None, server_name: str) -> Connection:
    """Like `dial`, for a Unix socket. Raises DialError, and ValueError for an invalid path or name."""
    connect = asyncio.get_running_loop().create_unix_connection
    try:
        return await open_connection(connect, path=str(path), **_tls_options(context, server_name))
    except OSError as error:
        raise DialError(dial_text("unix", str(path), error), tls=isinstance(error, ssl.SSLError)) from None


def _tls_options(context: ssl.SSLContext | None, server_name: str) -> dict[str, Any]:
    if context is None:
        return {}
    return {"ssl": context, "server_hostname": tls_name(server_name), "ssl_shutdown_timeout": TLS_SHUTDOWN_TIMEOUT}
