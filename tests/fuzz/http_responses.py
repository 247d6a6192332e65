"""The HTTP client reads a response as llhttp does, however it is cut, and raises nothing but ExchangeError.

The client accepts more than llhttp, as Go's does, so only responses that both accept are compared.
"""

import contextlib
import gzip

import httptools

from http_client.response import MAX_DECODED_CHUNK, Decoder, ExchangeError, Head, ResponseReader
from tests.fuzz.pieces import split

SEEDS = [
    b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 5\r\n\r\nhello",
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3;a=b\r\nabc\r\nA\r\n0123456789\r\n0\r\nTrailer: 1\r\n\r\n",
    b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n",
    b"HTTP/1.0 503 Service Unavailable\nX-Folded: a\n b\n\nuntil the end",
    b"HTTP/1.1 429\r\nContent-Length: 2\r\nContent-Length: 2\r\nTransfer-Encoding: identity\r\n\r\nno",
    b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\n\r\n" + gzip.compress(b"a" * 100, mtime=0) * 2,
]


class Reference:
    """The first final response that llhttp reads in some bytes; `status` stays 0 without one."""

    def __init__(self, data: bytes) -> None:
        self.status = 0
        self.headers: list[tuple[bytes, bytes]] = []
        self.body = b""
        self._in_head = False
        self._parser = httptools.HttpResponseParser(self)
        with contextlib.suppress(httptools.HttpParserError, httptools.HttpParserUpgrade):
            self._parser.feed_data(data)

    def on_message_begin(self) -> None:
        self.headers, self.body, self._in_head = [], b"", True

    def on_header(self, name: bytes, value: bytes) -> None:
        if self._in_head:
            self.headers.append((name, value.strip(b" \t")))

    def on_headers_complete(self) -> None:
        self._in_head = False

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        if (status := self._parser.get_status_code()) not in range(100, 200) or status == 101:
            self.status = status
            raise StopIteration  # Ends the parser.


def read(pieces: list[bytes]) -> tuple[Head, bytes] | None:
    reader = ResponseReader()
    try:
        body = b"".join(map(reader.receive, [*pieces, b""]))
        reader.close()
    except ExchangeError:
        return None
    assert reader.head is not None and reader.is_complete
    return reader.head, body


def check(data: bytes) -> bool:
    response = read([data])
    assert read(split(data)) == response
    if response is None:
        return False
    head, body = response
    assert len(body) < len(data)
    with contextlib.suppress(ExchangeError):
        assert all(len(chunk) <= MAX_DECODED_CHUNK for chunk in Decoder().receive(body))
    reference = Reference(data)
    if reference.status:
        headers = [(name.encode(), value.encode("utf-8", "surrogateescape")) for name, value in head.headers]
        assert (head.status, headers) == (reference.status, reference.headers)
        # Go reads no body after some statuses and ignores chunks in HTTP/1.0; a protocol switch has no end.
        if head.status not in (101, 204, 304) and head.version != "1.0":
            assert body == reference.body
    return True
