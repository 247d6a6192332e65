"""Opens connections for checks, with the error texts of Go's `net` package."""

import asyncio
import ssl
from pathlib import Path

from http_client.connection import Connection, describe_address, open_connection, open_tcp, tls_options
from http_client.request import Tls
from model.go.errors import dial_text, parse_endpoint


class DialError(Exception):
    """The connection failed; the message matches Go's `net` package. `tls` marks a failed handshake."""

    def __init__(self, text: str, tls: bool = False) -> None:
        super().__init__(text)
        self.tls = tls


async def dial(address: str, tls: Tls | None = None) -> Connection:
    """Connect to `host:port`; with `tls`, also do the TLS handshake. The caller sets the timeout.

    Raises DialError.
    """
    try:
        host, port = parse_endpoint(address)
    except ValueError as error:
        raise DialError(f"dial tcp: {error}") from None
    try:
        return await open_tcp(host, port, tls)
    except ssl.SSLError as error:
        raise DialError(dial_text("tcp", address, error), tls=True) from None
    except OSError as error:
        raise DialError(dial_text("tcp", await describe_address(host, port, error), error)) from None
    except ValueError as error:  # An invalid server name.
        raise DialError(f"tls: {error}", tls=True) from None


async def dial_unix(path: Path, tls: Tls | None) -> Connection:
    """Like `dial`, for a Unix socket. Raises DialError, and ValueError for an invalid path or name."""
    connect = asyncio.get_running_loop().create_unix_connection
    try:
        options = tls_options(tls.usual_context, tls.server_name) if tls is not None else {}
        return await open_connection(connect, path=str(path), **options)
    except OSError as error:
        raise DialError(dial_text("unix", str(path), error), tls=isinstance(error, ssl.SSLError)) from None
