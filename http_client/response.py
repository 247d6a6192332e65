"""Parses the response to one HTTP/1 request as it arrives. Sans-IO.

The rules are those of Go's client, which Consul's users know: the status decides, and unusual but unambiguous framing
is not an error. With a stricter parser, such a response would make a healthy service critical.
"""

import re
import zlib
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from typing import NamedTuple

MAX_HEAD = 1 << 20
"""Maximum bytes before the body."""
MAX_HEADERS = 20_000
"""Maximum number of header lines."""
MAX_LINE = 4096
"""Maximum length of a chunk-size line, and of each trailer."""
MAX_INTERIM = 5
"""Maximum number of interim (1xx) responses before the final one."""
MAX_DECODED_CHUNK = 256 << 10
"""Maximum size of one decompressed chunk."""

_END_OF_HEAD = re.compile(rb"\n\r?\n")
_FOLDED = re.compile(r"\r?\n[ \t]+")
_STATUS_LINE = re.compile(r"HTTP/(\d\.\d) +((\d{3})(?: .*)?)$", re.DOTALL)
_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z\- ]*$")
_HEX = re.compile(rb"[0-9a-fA-F]{1,15}$")
_NO_BODY = (204, 304)


class ExchangeError(Exception):
    """There is no response, or an incomplete one; the text gives the reason, as Go does."""


class Head(NamedTuple):
    """The status and headers; `line` is the status with its reason, as they were sent: "200 OK"."""

    status: int
    line: str
    headers: Sequence[tuple[str, str]]
    version: str = "1.1"

    def get(self, name: str, default: str = "") -> str:
        """Return the first value of a header."""
        name = name.lower()
        return next((value for header, value in self.headers if header.lower() == name), default)

    def all(self, name: str) -> list[str]:
        """Return all values of a header."""
        name = name.lower()
        return [value for header, value in self.headers if header.lower() == name]


class _State(Enum):
    HEAD = auto()
    LENGTH = auto()
    CHUNK = auto()
    CHUNK_END = auto()
    CHUNK_SIZE = auto()
    TRAILERS = auto()
    UNTIL_CLOSE = auto()
    DONE = auto()


class ResponseReader:
    """Parses the response to one request. Any data after its end is ignored."""

    def __init__(self, method: str = "GET") -> None:
        self._method = method
        self._state = _State.HEAD
        self._buffer = bytearray()
        self._remaining = 0
        self._interim = 0
        self._is_last = False
        self.head: Head | None = None
        """Status and headers; None until they are complete."""

    @property
    def is_complete(self) -> bool:
        """True once the response is complete."""
        return self._state is _State.DONE

    @property
    def has_begun(self) -> bool:
        """True once any data has arrived."""
        return self.head is not None or bool(self._buffer or self._interim)

    @property
    def is_reusable(self) -> bool:
        """True if the connection can be used for another request."""
        if self.head is None or not self.is_complete or self._buffer or self._is_last:
            return False
        return self.head.version != "1.0" and "close" not in ",".join(self.head.all("connection")).lower()

    def receive(self, data: bytes) -> bytes:
        """Feed received data; return the body bytes in it. Raises ExchangeError.

        Returns b"" until the head is complete. Data that arrived with the head is returned by the next call, whose
        `data` may be empty: an invalid body does not invalidate the status.
        """
        state = self._state
        if state is _State.DONE:
            return b""
        if state is _State.HEAD:
            self._buffer += data
            while self._state is _State.HEAD and self._read_head():
                pass
            return b""
        if state not in (_State.LENGTH, _State.UNTIL_CLOSE):
            self._buffer += data
            return b"".join(self._read_chunks())
        if self._buffer:
            data = bytes(self._buffer) + data
            self._buffer.clear()
        return data if state is _State.UNTIL_CLOSE else self._read_length(data)

    def close(self) -> None:
        """Handle the end of the connection. Raises ExchangeError if the response is incomplete."""
        if self._state is _State.HEAD:
            if self._buffer.strip():
                self._check_status_line(bytes(self._buffer).lstrip().partition(b"\n")[0])
                raise ExchangeError("unexpected EOF")
            raise ExchangeError("EOF")
        if self._state not in (_State.UNTIL_CLOSE, _State.DONE):
            raise ExchangeError("unexpected EOF")
        self._state, self._is_last = _State.DONE, True

    def _read_length(self, data: bytes) -> bytes:
        body = data[: self._remaining]
        self._remaining -= len(body)
        if not self._remaining:
            self._state = _State.DONE
            self._is_last = len(body) < len(data)  # The excess data belongs to no request.
        return body

    def _read_head(self) -> bool:
        """Parse a head, if it is complete; interim ones are skipped."""
        buffer = self._buffer
        if buffer.startswith((b"\r", b"\n")):
            del buffer[: len(buffer) - len(buffer.lstrip(b"\r\n"))]
        end = _END_OF_HEAD.search(buffer, max(0, self._remaining - 2))
        if end is None:
            self._remaining = len(buffer)  # How far the buffer has been searched.
            if len(buffer) > MAX_HEAD:
                raise ExchangeError(f"net/http: server response headers exceeded {MAX_HEAD} bytes; aborted")
            if not buffer.startswith(b"HTTP/"[: len(buffer)]):
                self._check_status_line(bytes(buffer.partition(b"\n")[0]))
            return False
        raw = buffer[: end.start()]
        del buffer[: end.end()]
        self._remaining = 0
        head = _parse_head(raw.decode("utf-8", "surrogateescape"))
        if 100 <= head.status < 200 and head.status != 101:
            self._interim += 1
            if self._interim > MAX_INTERIM:
                raise ExchangeError("net/http: too many 1xx informational responses")
            return True
        self._find_body_end(head)
        self.head = head
        return True

    @staticmethod
    def _check_status_line(line: bytes) -> None:
        text = line.rstrip(b"\r").decode("utf-8", "replace")
        if not _STATUS_LINE.match(text):
            raise _malformed_error(f'malformed HTTP response "{text[:200]}"')

    def _find_body_end(self, head: Head) -> None:
        """Determine where the body ends. Raises ExchangeError for ambiguous headers."""
        if self._method == "HEAD" or head.status in _NO_BODY:
            self._state = _State.DONE
            return
        encodings = ",".join(head.all("transfer-encoding")).lower().replace(" ", "").removesuffix("identity")
        if encodings and head.version != "1.0":  # HTTP/1.0 has no such header.
            self._state = _State.CHUNK_SIZE if encodings.endswith("chunked") else _State.UNTIL_CLOSE
            return
        lengths = set(filter(None, head.all("content-length")))
        if not lengths or head.status == 101:
            self._state = _State.UNTIL_CLOSE
            return
        length = lengths.pop()
        if lengths:
            raise _malformed_error("http: message cannot contain multiple Content-Length headers")
        if not (length.isascii() and length.isdigit() and len(length) < 19):
            raise _malformed_error(f'bad Content-Length "{length[:100]}"')
        self._remaining = int(length)
        self._state = _State.LENGTH if self._remaining else _State.DONE

    def _read_chunks(self) -> Iterator[bytes]:
        buffer = self._buffer
        while self._state is not _State.DONE:
            if self._state is _State.CHUNK:
                if not buffer:
                    return
                chunk = bytes(buffer[: self._remaining])
                del buffer[: len(chunk)]
                self._remaining -= len(chunk)
                if not self._remaining:
                    self._state = _State.CHUNK_END
                yield chunk
                continue
            end = buffer.find(b"\n", 0, MAX_LINE + 1)
            if end < 0:
                if len(buffer) > MAX_LINE:
                    raise ExchangeError("http: a line among the chunks is too long")
                return
            line = bytes(buffer[:end]).rstrip()
            del buffer[: end + 1]
            self._on_chunk_line(line)

    def _on_chunk_line(self, line: bytes) -> None:
        """Handle a line before, after or between the chunks."""
        if self._state is _State.CHUNK_END:
            if line:
                raise ExchangeError("malformed chunked encoding")
            self._state = _State.CHUNK_SIZE
        elif self._state is _State.CHUNK_SIZE:
            size = line.partition(b";")[0].strip()
            if not _HEX.match(size):
                raise ExchangeError("invalid byte in chunk length")
            self._remaining = int(size, 16)
            self._state = _State.CHUNK if self._remaining else _State.TRAILERS
        elif not line:
            self._state = _State.DONE


class Decoder:
    """Decodes gzip, which the client has requested. Bounded: each input gives chunks of limited size."""

    def __init__(self) -> None:
        self._inflate = zlib.decompressobj(31)

    def receive(self, data: bytes) -> Iterator[bytes]:
        """Decode a part of the body. Raises ExchangeError for invalid data."""
        try:
            while data:
                yield self._inflate.decompress(data, MAX_DECODED_CHUNK)
                data = self._inflate.unconsumed_tail
                if self._inflate.eof:
                    data = self._inflate.unused_data  # A gzip file may have several members.
                    self._inflate = zlib.decompressobj(31)
        except zlib.error:
            raise ExchangeError("gzip: invalid header or data") from None


def _parse_head(text: str) -> Head:
    """Parse status and headers. Raises ExchangeError."""
    if text.count("\n") > MAX_HEADERS:
        raise ExchangeError(f"net/http: the response has more than {MAX_HEADERS} headers")
    if "\n " in text or "\n\t" in text:
        text = _FOLDED.sub(" ", text)
    first, *lines = text.split("\n")
    match = _STATUS_LINE.match(first.rstrip("\r"))
    if match is None:
        raise _malformed_error(f'malformed HTTP response "{first[:200].strip()}"')
    headers = []
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon or not _NAME.match(name):
            raise _malformed_error(f'malformed MIME header line: "{line[:200].strip()}"')
        headers.append((name.strip(), value.strip()))
    line = match[2].encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    return Head(int(match[3]), line, headers, match[1])


def _malformed_error(text: str) -> ExchangeError:
    return ExchangeError(f"net/http: HTTP/1.x transport connection broken: {text}")
