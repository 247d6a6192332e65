"""Network and system errors, worded as in Go's standard library, which clients and users expect.

`dial_text` and similar functions return the texts of Go's `net` package: `dial tcp 127.0.0.1:1: connect: connection
refused` where Python has `[Errno 111] Connection refused`. All such errors are formatted here before users see them.

`socket` and `ssl` are imported only after a failure, so that commands start fast.
"""

from __future__ import annotations

import errno
import os
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import ssl

WRONG_NAME = "x509: certificate is not valid for"
UNKNOWN_AUTHORITY = "x509: certificate signed by unknown authority"
_UNKNOWN_AUTHORITY = ("self-signed certificate", "self signed certificate", "unable to get local issuer certificate")
_GO_TEXTS = {errno.ETIMEDOUT: "connection timed out", errno.EHOSTUNREACH: "no route to host"}


def split_address(address: str) -> tuple[str, str]:
    """Split `host:port`, `[v6]:port` or `:port`. Raises ValueError with Go's text."""
    if address.startswith("["):
        host, bracket, remainder = address[1:].partition("]")
        if not bracket:
            raise ValueError(f"address {address}: missing ']' in address")
        if not remainder.startswith(":"):
            raise ValueError(f"address {address}: missing port in address")
        return host, remainder[1:]
    host, colon, port = address.rpartition(":")
    if not colon:
        raise ValueError(f"address {address}: missing port in address")
    if ":" in host:
        raise ValueError(f"address {address}: too many colons in address")
    return host, port


def parse_endpoint(address: str, network: str = "tcp") -> tuple[str, int]:
    """Return the host ("localhost" when there is none) and the port number. Raises ValueError with Go's text."""
    import socket

    host, text = split_address(address)
    if not (text.isascii() and text.isdigit()):
        try:
            return host or "localhost", socket.getservbyname(text, network)
        except OSError:
            raise ValueError(f"lookup {network}/{text}: unknown port") from None
    port = int(text) if len(text) <= 5 else 65536
    if port > 65535:
        raise ValueError(f"address {text}: invalid port")
    return host or "localhost", port


def format_address(host: str, port: int) -> str:
    """Return `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def system_text(error: BaseException) -> str:
    """Return the text of a system error in Go's form: `connection refused`."""
    import socket
    import ssl

    if isinstance(error, ssl.SSLError) and error.reason:
        return tls_text(error)
    number = getattr(error, "errno", None)
    if isinstance(number, int) and number > 0 and not isinstance(error, socket.gaierror | ssl.SSLError):
        return _GO_TEXTS.get(number) or os.strerror(number).lower()
    return str(getattr(error, "strerror", None) or error) or type(error).__name__


def tls_text(error: ssl.SSLError) -> str:
    """Return the text of a failed TLS handshake or an invalid certificate."""
    import ssl

    if isinstance(error, ssl.SSLCertVerificationError):
        reason = error.verify_message
        if reason.startswith(_UNKNOWN_AUTHORITY):
            return UNKNOWN_AUTHORITY
        if "expired" in reason or "not yet valid" in reason:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            return f"x509: certificate has expired or is not yet valid: current time {now}"
        if "Hostname mismatch" in reason or "IP address mismatch" in reason:
            name = reason.partition("'")[2].partition("'")[0]
            return f"{WRONG_NAME} {name}"
        return f"x509: {reason}"
    reason = (error.reason or str(error)).replace("_", " ").lower()
    if reason in ("wrong version number", "record layer failure", "packet length too long", "http request"):
        return "tls: first record does not look like a TLS handshake"
    return f"remote error: tls: {reason.removeprefix('tlsv1 alert ').removeprefix('tlsv13 alert ')}"


_CLIENT_FAULTS = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the client presented no certificate",
    "HTTP_REQUEST": "the client speaks plain HTTP",
    "TLSV1_ALERT_UNKNOWN_CA": "the client does not trust this certificate's authority",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the client considers this certificate expired",
}


def accept_text(error: Exception) -> str:
    """Return why a client's TLS handshake failed, for the log."""
    reason = getattr(error, "reason", None) or str(error) or "timeout"
    return _CLIENT_FAULTS.get(reason, reason)


def dial_text(network: str, address: str, error: BaseException) -> str:
    """Return the text of a failed connection to `address` (host:port, or a path when `network` is `unix`)."""
    import socket
    import ssl

    if isinstance(error, TimeoutError) and error.errno is None:
        return f"dial {network} {address}: i/o timeout"
    if isinstance(error, socket.gaierror):
        host = address.rpartition(":")[0].strip("[]") if network != "unix" else address
        return f"dial {network}: {lookup_text(host, error)}"
    if isinstance(error, ssl.SSLError):
        return tls_text(error)
    first_error = _first_connect_error(error)
    if first_error is not None:
        return dial_text(network, address, first_error)
    if isinstance(error, OSError):
        return f"dial {network} {address}: connect: {system_text(error)}"
    return f"dial {network}: {error}"


def lookup_text(host: str, error: BaseException) -> str:
    """Return the text of a failed DNS lookup."""
    import socket

    if isinstance(error, socket.gaierror) and error.errno == socket.EAI_AGAIN:
        return f"lookup {host}: Temporary failure in name resolution"
    return f"lookup {host}: no such host"


def _first_connect_error(error: BaseException) -> OSError | None:
    """Return the first error when several addresses failed: asyncio joins them in one error without an errno."""
    if isinstance(error, OSError) and error.errno is None:
        text = str(error)
        if text.startswith("Multiple exceptions: [Errno "):
            number = text.removeprefix("Multiple exceptions: [Errno ").partition("]")[0]
            if number.isdigit():
                return OSError(int(number), os.strerror(int(number)))
    return None


def io_text(operation: str, network: str, local: str, remote: str, error: BaseException) -> str:
    """Return the text of a failed read or write (`operation`) of an open socket."""
    where = f"{local}->{remote}" if local else remote
    if isinstance(error, TimeoutError) and error.errno is None:
        return f"{operation} {network} {where}: i/o timeout"
    return f"{operation} {network} {where}: {operation}: {system_text(error)}"


def file_text(operation: str, path: str, error: OSError) -> str:
    """Return the text of a failed `operation` (open, stat, mkdir …) on a path: `open /x: no such file or
    directory`.
    """
    return f"{operation} {path}: {system_text(error)}"


def go_text(error: BaseException, operation: str = "open") -> str:
    """Return the text of any error in Go's form; a system error with a path includes the operation and the path."""
    import ssl

    if isinstance(error, ssl.SSLError):
        return tls_text(error)
    if isinstance(error, OSError) and error.errno:
        path = error.filename
        return file_text(operation, os.fsdecode(path), error) if isinstance(path, str | bytes) else system_text(error)
    return str(error) or type(error).__name__
