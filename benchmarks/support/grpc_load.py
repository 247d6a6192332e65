"""A minimal HTTP/2 client for `http_load.load` that calls etcd's `KV.Put` over gRPC, as etcd's own clients do."""

import asyncio
import struct

import hpack

from benchmarks.support.http_load import Client, LoadState

_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_FRAME = struct.Struct(">IBI")
"""Length and type, flags, stream."""
_CALL = (
    *((":method", "POST"), (":scheme", "http"), (":path", "/etcdserverpb.KV/Put"), (":authority", "x")),
    *(("content-type", "application/grpc"), ("te", "trailers")),
)


def put_request(key: str, value: bytes) -> bytes:
    """Return a `PutRequest`; key and value are shorter than 128 bytes."""
    return b"\x0a%c%b\x12%c%b" % (len(key), key.encode(), len(value), value)


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return _FRAME.pack(len(payload) << 8 | kind, flags, stream) + payload


class PutClient(Client):
    """One connection with one call at a time. A call that fails ends without a message, so no header is decoded."""

    def __init__(self, state: LoadState) -> None:
        super().__init__(state)
        encoder = hpack.Encoder()
        self._headers, self._indexed_headers = encoder.encode(_CALL), encoder.encode(_CALL)
        self._stream = -1
        self._has_message = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Open the connection, with a window that never closes."""
        window = _frame(_WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4))
        transport.write(_PREFACE + _frame(_SETTINGS, 0, 0) + window)  # type: ignore[attr-defined]
        super().connection_made(transport)

    def send(self, request: bytes) -> None:
        """Begin a call."""
        self._stream += 2
        message = b"\0" + len(request).to_bytes(4) + request
        self.transport.write(
            _frame(_HEADERS, _END_HEADERS, self._stream, self._headers)
            + _frame(_DATA, _END_STREAM, self._stream, message)
        )
        self._headers, self._has_message = self._indexed_headers, False

    def data_received(self, data: bytes) -> None:
        """Handle all complete frames."""
        buffer = self.buffer + data
        while len(buffer) >= _FRAME.size:
            head, flags, _ = _FRAME.unpack_from(buffer)
            end = _FRAME.size + (head >> 8)
            if len(buffer) < end:
                break
            self._handle_frame(head & 0xFF, flags, buffer[_FRAME.size : end])
            buffer = buffer[end:]
        self.buffer = buffer

    def _handle_frame(self, kind: int, flags: int, payload: bytes) -> None:
        is_end = kind == _HEADERS and flags & _END_STREAM
        if kind == _DATA:
            self._has_message = True
        elif is_end and self._has_message:
            self.count_response()
        elif is_end or kind in (_RESET, _GOAWAY):
            self.state.fail(RuntimeError(f"refused: frame of type {kind}, {payload[:300]!r}"))
        elif kind in (_SETTINGS, _PING) and not flags & _ACK and not self.transport.is_closing():
            self.transport.write(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
