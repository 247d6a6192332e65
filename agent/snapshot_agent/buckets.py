"""The interface of object stores, and what their clients share. Blocking."""

import math
import time
from collections.abc import Callable, Iterator, Mapping
from typing import BinaryIO, Protocol
from xml.etree import ElementTree

from http_client.clouds.api_requests import exchange
from http_client.clouds.errors import CloudError
from http_client.request import Request
from http_client.response import Head

TIMEOUT = 60.0
"""Seconds that a store may go without accepting or sending data."""
MAX_PAGES = 1000
PART_SIZE = 64 << 20
"""Size of one upload part in bytes; a part is held in memory."""
TOKEN_REUSE = 60.0
"""Seconds for which an access token is reused. Issued tokens always have at least a few minutes left."""


class Bucket(Protocol):
    """A bucket or container. All methods raise CloudError."""

    def put(self, key: str, source: BinaryIO) -> None:
        """Store a file atomically, reading it from the beginning."""

    def list(self, prefix: str) -> Iterator[str]:
        """Iterate over the keys with a prefix."""

    def delete(self, key: str) -> None:
        """Delete an object."""


class TokenCache:
    """Caches an access token for a short time."""

    def __init__(self, request_token: Callable[[], str]) -> None:
        self._request_token = request_token
        self._token = ""
        self._expiry = -math.inf

    def authorization(self) -> str:
        """Return the value of the header `Authorization`. Raises CloudError."""
        if time.monotonic() >= self._expiry:
            self._token = self._request_token()
            self._expiry = time.monotonic() + TOKEN_REUSE
        return f"Bearer {self._token}"


def send_to_store(
    method: str, url: str, headers: Mapping[str, str], body: bytes = b"", source: BinaryIO | None = None
) -> tuple[Head, bytes]:
    """Send a request; returns a successful response. Raises CloudError.

    A redirect is an error: following one may turn an upload into a GET, which succeeds and stores nothing.
    """
    return exchange(Request(method, url, list(headers.items()), body), TIMEOUT, source=source)


def parse_xml(url: str, document: bytes, root: str) -> list[tuple[str, str]]:
    """Return the name and text of all elements in a response whose root element is `root`. Raises CloudError."""
    try:
        fields = [(item.tag.rpartition("}")[2], item.text or "") for item in ElementTree.fromstring(document).iter()]
    except (ElementTree.ParseError, LookupError, ValueError):  # The last two: a bad encoding.
        raise CloudError(f"Error querying {url}: the response is not XML") from None
    if fields[0][0] != root:
        reason = ": ".join(text for name, text in fields if name in ("Code", "Message"))
        raise CloudError(f"Error querying {url}: {' '.join(reason.split())[:500] or f'the response is not a {root}'}")
    return fields


def read_parts(source: BinaryIO) -> Iterator[bytes]:
    """Iterate over a file from the beginning, in upload-sized parts."""
    source.seek(0)
    while part := source.read(PART_SIZE):
        yield part
