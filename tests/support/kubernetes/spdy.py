"""Sans-IO SPDY/3, as far as the API server needs it to pass container commands to kubelets.

The format is that of draft-mbelshe-httpbis-spdy-00.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping
from typing import NamedTuple

VERSION = 0x8003
"""The first field of a control frame."""
SYN_STREAM, SYN_REPLY, PING, GOAWAY = 1, 2, 6, 7
FIN = 1
_WORDS = (
    "options head post put delete trace accept accept-charset accept-encoding accept-language accept-ranges age allow "
    "authorization cache-control connection content-base content-encoding content-language content-length "
    "content-location content-md5 content-range content-type date etag expect expires from host if-match "
    "if-modified-since if-none-match if-range if-unmodified-since last-modified location max-forwards pragma "
    "proxy-authenticate proxy-authorization range referer retry-after server te trailer transfer-encoding upgrade "
    "user-agent vary via warning www-authenticate method get status 200_OK version HTTP/1.1 url public set-cookie "
    "keep-alive origin"
)
_TEXT = (
    "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505203 Non-Authoritative "
    "Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized403 Forbidden404 Not Found500 "
    "Internal Server Error501 Not Implemented503 Service UnavailableJan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec "
    "00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMTchunked,text/html,image/png,image/jpg,image/gif,application/xml,"
    "application/xhtml+xml,text/plain,text/javascript,publicprivatemax-age=gzip,deflate,sdchcharset=utf-8charset="
    "iso-8859-1,utf-,*,enq=0."
)
DICTIONARY = (
    b"".join(len(word).to_bytes(4, "big") + word.replace("_", " ").encode() for word in _WORDS.split()) + _TEXT.encode()
)
"""The preset dictionary for header compression."""


class Opened(NamedTuple):
    """The client has opened a stream."""

    stream: int
    headers: Mapping[str, str]


class Data(NamedTuple):
    """Bytes for a stream; the last ones, perhaps."""

    stream: int
    data: bytes
    ends: bool


class Connection:
    """The server's end of a connection: bytes in, events out; and frames to send."""

    def __init__(self) -> None:
        self._waiting = b""
        self._inflate = zlib.decompressobj(zdict=DICTIONARY)
        self._deflate = zlib.compressobj(zdict=DICTIONARY)

    def receive(self, data: bytes) -> Iterator[Opened | Data | bytes]:
        """Return the events in the received data; items that are bytes must be sent back at once."""
        self._waiting += data
        while len(self._waiting) >= 8:
            length = int.from_bytes(self._waiting[5:8], "big")
            if len(self._waiting) < 8 + length:
                return
            head, body = self._waiting[:8], self._waiting[8 : 8 + length]
            self._waiting = self._waiting[8 + length :]
            kind = int.from_bytes(head[2:4], "big")
            if not head[0] & 0x80:
                yield Data(int.from_bytes(head[:4], "big"), body, bool(head[4] & FIN))
            elif kind == SYN_STREAM:
                yield Opened(int.from_bytes(body[:4], "big") & 0x7FFFFFFF, self._headers(body[10:]))
            elif kind == PING:
                yield head + body

    def _headers(self, block: bytes) -> dict[str, str]:
        plain = self._inflate.decompress(block)
        found, at = {}, 4
        for _ in range(int.from_bytes(plain[:4], "big")):
            pair = []
            for _ in range(2):
                length = int.from_bytes(plain[at : at + 4], "big")
                pair.append(plain[at + 4 : at + 4 + length].decode())
                at += 4 + length
            found[pair[0]] = pair[1]
        return found

    def accept(self, stream: int) -> bytes:
        """The frame that accepts a stream, with no headers."""
        block = self._deflate.compress(bytes(4)) + self._deflate.flush(zlib.Z_SYNC_FLUSH)
        return _control(SYN_REPLY, stream.to_bytes(4, "big") + block)

    def data(self, stream: int, data: bytes, ends: bool = False) -> bytes:
        """A frame with bytes."""
        return stream.to_bytes(4, "big") + bytes([FIN if ends else 0]) + len(data).to_bytes(3, "big") + data


def _control(kind: int, body: bytes) -> bytes:
    return VERSION.to_bytes(2, "big") + kind.to_bytes(2, "big") + b"\0" + len(body).to_bytes(3, "big") + body
