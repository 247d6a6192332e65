"""Responses are read as Go's client reads them: the table below was compared with it."""

import gzip

import pytest

from http_client.response import MAX_HEAD, MAX_HEADERS, Decoder, ExchangeError, ResponseReader

OK = b"HTTP/1.1 200 OK\r\n"
TWO = b"Content-Length: 2\r\n\r\nok"
TAKEN = {
    "a long header": (OK + b"Content-Security-Policy: " + b"a" * 100_000 + b"\r\n" + TWO, 200, b"ok"),
    "many headers": (OK + b"X: a\r\n" * 5000 + TWO, 200, b"ok"),
    "no reason": (b"HTTP/1.1 200\r\n" + TWO, 200, b"ok"),
    "another version": (b"HTTP/1.2 200 OK\r\n" + TWO, 200, b"ok"),
    "line feeds alone": (b"HTTP/1.1 200 OK\nContent-Length: 2\n\nok", 200, b"ok"),
    "no headers": (b"HTTP/1.0 200 OK\r\n\r\nok", 200, b"ok"),
    "the same length twice": (OK + b"Content-Length: 2\r\n" + TWO, 200, b"ok"),
    "chunks beside a length": (
        OK + b"Transfer-Encoding: chunked\r\nContent-Length: 9\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        200,
        b"ok",
    ),
    "chunks named twice": (OK + b"Transfer-Encoding: chunked\r\n" * 2 + b"\r\n2\r\nok\r\n0\r\n\r\n", 200, b"ok"),
    "chunks with words and trailers": (
        OK + b"Transfer-Encoding: Chunked\r\n\r\n2;a=b\r\nok\r\n0\r\nX: y\r\n\r\n",
        200,
        b"ok",
    ),
    "chunks in HTTP/1.0, which has none": (b"HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n" + TWO, 200, b"ok"),
    "an empty length": (OK + b"Content-Length:\r\n\r\nok", 200, b"ok"),
    "identity": (OK + b"Transfer-Encoding: identity\r\n\r\nok", 200, b"ok"),
    "a body behind 204": (b"HTTP/1.1 204 No Content\r\n" + TWO, 204, b""),
    "bytes behind the body": (OK + TWO + b"and more\r\n\r\nHTTP/1.1 500 No\r\n\r\n", 200, b"ok"),
    "a space before the colon": (OK + b"X-A : b\r\n" + TWO, 200, b"ok"),
    "a header on two lines": (OK + b"X: a\r\n b\r\n" + TWO, 200, b"ok"),
    "bytes that are no UTF-8": (b"HTTP/1.1 200 \xe9\r\nX: \xe9\r\n" + TWO, 200, b"ok"),
    "early hints": (b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK + TWO, 200, b"ok"),
    "an empty line first": (b"\r\n" + OK + TWO, 200, b"ok"),
    "a status of its own": (b"HTTP/1.1 299 X\r\n" + TWO, 299, b"ok"),
}
REFUSED = {
    "no HTTP": b"ok\n",
    "no status": b"HTTP/1.1 20 X\r\n\r\n",
    "no version": b"HTTP/2 200\r\n\r\n",
    "two lengths": OK + b"Content-Length: 3\r\n" + TWO,
    "no number": OK + b"Content-Length: x\r\n\r\n",
    "a list": OK + b"Content-Length: 2, 2\r\n\r\n",
    "no colon": OK + b"foo\r\n" + TWO,
    "a name that is none": OK + b"X(A): b\r\n" + TWO,
    "cut short": b"HTTP/1.1 200 OK\r\nX: a",
    "nothing": b"",
    "too many interim responses": b"HTTP/1.1 100 Continue\r\n\r\n" * 9 + OK + TWO,
    "endless headers": OK + b"X: " + b"a" * (MAX_HEAD + 1),
    "countless headers": OK + b"X:\n" * (MAX_HEADERS + 1) + b"\n",
}


def read(raw: bytes, size: int, method: str = "GET") -> tuple[int, bytes]:
    """Status and body, when the bytes come in pieces."""
    reader, body = ResponseReader(method), b""
    for at in range(0, len(raw), size):
        body += reader.receive(raw[at : at + size])
    body += reader.receive(b"")
    if not reader.is_complete:
        reader.close()
    assert reader.head is not None
    return reader.head.status, body


@pytest.mark.parametrize("name", TAKEN)
def test_unusual_responses_are_accepted(name: str) -> None:
    raw, status, body = TAKEN[name]
    assert read(raw, len(raw)) == (status, body)
    assert read(raw, 1 if len(raw) < 1000 else 4096) == (status, body)


@pytest.mark.parametrize("name", REFUSED)
def test_malformed_responses_are_rejected(name: str) -> None:
    with pytest.raises(ExchangeError):
        read(REFUSED[name], 65536)


def test_the_answer_to_head_has_no_body() -> None:
    assert read(OK + b"Content-Length: 200\r\n\r\n", 9, "HEAD") == (200, b"")
    assert read(OK + TWO, 99, "HEAD") == (200, b"")


def test_a_malformed_body_does_not_affect_the_status() -> None:
    reader = ResponseReader()
    reader.receive(OK + b"Transfer-Encoding: chunked\r\n\r\nnone")
    assert reader.head is not None
    assert reader.head.line == "200 OK"
    reader.receive(b"")
    with pytest.raises(ExchangeError):
        reader.receive(b"\r\n")
    cut = ResponseReader()
    cut.receive(OK + b"Content-Length: 9\r\n\r\nok")
    assert cut.receive(b"") == b"ok"
    with pytest.raises(ExchangeError, match="unexpected EOF"):
        cut.close()


def test_non_http_data_is_rejected_before_the_connection_closes() -> None:
    with pytest.raises(ExchangeError, match="malformed HTTP response"):
        ResponseReader().receive(b"SSH-2.0-OpenSSH_9.2\r\n")


def test_gzip_is_decoded_in_bounded_pieces() -> None:
    whole = gzip.compress(b"a" * 3_000_000) + gzip.compress(b"b")
    pieces = list(Decoder().receive(whole))
    assert b"".join(pieces) == b"a" * 3_000_000 + b"b"
    assert max(map(len, pieces)) <= 256 << 10
    with pytest.raises(ExchangeError):
        list(Decoder().receive(b"this is no gzip"))
