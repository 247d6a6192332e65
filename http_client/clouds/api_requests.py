"""Requests to cloud APIs, bounded in time and size. Blocking, so agents run them in a thread."""

import json
import random
import re
import ssl
import time
from collections.abc import Mapping
from typing import Any, BinaryIO
from urllib.parse import urlsplit

from http_client import proxies
from http_client.blocking import send
from http_client.clouds.errors import CloudError
from http_client.request import Request, Tls
from http_client.response import ExchangeError, Head

TIMEOUT = 10.0
"""Timeout in seconds for a response from a cloud API or the instance metadata service."""
MAX_RESPONSE = 64 << 20
MAX_REASON = 500
"""Maximum characters kept of a cloud API's error message."""
_MAX_REDIRECTS = 3
_RETRY_DELAYS = (0.1, 0.4, 1.0)
_XML_ERROR_FIELDS = re.compile(r"<(Code|Message)>([^<]+)</\1>")


class ErrorResponse(CloudError):
    """The response has an error status."""

    def __init__(self, text: str, status: int) -> None:
        super().__init__(text)
        self.status = status

    @property
    def is_transient(self) -> bool:
        """Whether the cloud is overloaded. AWS reports its limits with status 400."""
        return self.status in (429, 500, 502, 503, 504) or (self.status == 400 and "Throttl" in str(self))


def send_request(
    url: str,
    headers: Mapping[str, str],
    body: bytes | None = None,
    method: str | None = None,
    tls: ssl.SSLContext | None = None,
    timeout: float = TIMEOUT,
) -> bytes:
    """Send a request, and follow redirects; returns the response's body. Raises CloudError."""
    request = Request(method or ("GET" if body is None else "POST"), url, list(headers.items()), body or b"")
    return exchange(request, timeout, Tls(tls) if tls is not None else None, redirects=_MAX_REDIRECTS)[1]


def send_with_retries(url: str, headers: Mapping[str, str], body: bytes | None = None) -> bytes:
    """Like `send_request`, for a request that may be repeated while the cloud is overloaded. Raises CloudError."""
    for delay in _RETRY_DELAYS:
        try:
            return send_request(url, headers, body)
        except ErrorResponse as error:
            if not error.is_transient:
                raise
        time.sleep(delay * random.uniform(1, 2))
    return send_request(url, headers, body)


def exchange(
    request: Request, timeout: float, tls: Tls | None = None, source: BinaryIO | None = None, redirects: int = 0
) -> tuple[Head, bytes]:
    """Send a request, with the file `source` appended to its body; returns a successful response.

    Raises CloudError.
    """
    url = request.url
    try:
        with send(request, timeout, tls, source=source, redirects=redirects) as response:
            data = response.read(MAX_RESPONSE + 1)
    except ExchangeError as error:
        raise CloudError(f"Error querying {_strip_query(url)}: {error}") from None
    if response.status >= 300:
        reason = extract_error_message(data)
        text = f"Error querying {_strip_query(url)}: status {response.status}{reason and f': {reason}'}"
        raise ErrorResponse(text, response.status)
    if len(data) > MAX_RESPONSE:
        raise CloudError(f"Error querying {_strip_query(url)}: the response is larger than {MAX_RESPONSE} bytes")
    return response.head, data


def request_json(
    url: str, headers: Mapping[str, str], body: bytes | None = None, tls: ssl.SSLContext | None = None
) -> dict[str, Any]:
    """Send a request; returns the JSON object in the response. Raises CloudError."""
    try:
        document = json.loads(send_request(url, headers, body, tls=tls))
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict):
        raise CloudError(f"Error querying {_strip_query(url)}: the response is not a JSON object")
    return document


def extract_error_message(body: bytes) -> str:
    """Return the error message of a response on one line; "" if its format is unknown. Pure."""
    text = body[:65536].decode("utf-8", "replace")
    try:
        document = json.loads(text)
    except (ValueError, RecursionError):
        document = None
    parts = [part for _, part in _XML_ERROR_FIELDS.findall(text)]
    if isinstance(document, dict):
        error = document.get("error")
        details = error if isinstance(error, dict) else document
        candidates = (error, details.get("error_description"), details.get("message"), details.get("Message"))
        parts = [candidate for candidate in candidates if isinstance(candidate, str)]
    return " ".join(": ".join(parts).split())[:MAX_REASON]


def _strip_query(url: str) -> str:
    return url.partition("?")[0]


def is_local_url(url: str) -> bool:
    """Return whether a URL points to this machine or its metadata service, which need no proxy."""
    try:
        return proxies.is_local(urlsplit(url).hostname or "")
    except ValueError:
        return False


def check_endpoint(store: str, endpoint: str) -> str:
    """Return an endpoint as a URL without a final slash; https is the default. Raises CloudError."""
    url = endpoint if "://" in endpoint else f"https://{endpoint}"
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid:
        raise CloudError(f"the {store} endpoint {url!r} is not an http or https URL")
    return url.rstrip("/")
