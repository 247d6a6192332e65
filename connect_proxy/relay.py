"""Relays bytes between two connections with back-pressure. Either direction may end before the other.

The event loop only reports which sockets are ready. Its transports would put buffers and calls of their own between
the two sockets; here a chunk is read, encrypted or decrypted, and sent at once. Only what the kernel does not accept
is queued, and meanwhile nothing more is read from the other side.
"""

import asyncio
import ssl
from collections.abc import Callable

from connect_proxy.channels import Channel, Data
from rpc.tls import Tls

READ_SIZE = 65536
"""Bytes that are read at once, unless the other side is sure to take more, and that are buffered until it connects."""
_WOULD_BLOCK = (BlockingIOError, InterruptedError)


def _ignore() -> None:
    """Do nothing: the read callback of a connection that has ended."""


class Side:
    """One side of a relayed connection: a channel, which it owns, optionally with `tls`.

    `opened` is resolved when the TLS handshake is done, or with the ssl.SSLError or OSError that ended it. Data
    received before `join` is buffered, up to a bound.
    """

    def __init__(self, channel: Channel, tls: Tls | None = None) -> None:
        self.tls = tls
        self.received = 0
        """Bytes received from this side."""
        self._on_close: list[Callable[[], object]] = []
        self.opened: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._channel = channel
        self._reads_to_close = tls is not None or channel.reports_reset
        """Whether it is read until the connection closes, and not only until EOF."""
        self._other: Side | None = None
        self._on_readable: Callable[[], None] = self._receive
        self._reading = False
        self._early_data = bytearray()
        """Data received from this side before it was joined to the other."""
        self._unsent = bytearray()
        """Data that the kernel has not accepted yet. The other side is not read meanwhile."""
        self._eof_received = False
        """Whether EOF was received from this side."""
        self._eof_sent = False
        """Whether EOF was sent to this side."""
        self._write_closed = False
        """Whether nothing can be sent to it any more."""
        self._closing = False
        self._closed = False
        self._resume_reading()
        if tls is None:
            self.opened.set_result(None)
        elif not tls.object.server_side:
            self._process_received(b"")  # The client begins the handshake.

    def when_closed(self, callback: Callable[[], object]) -> None:
        """Call `callback` when the connection closes, or now if it is already closed."""
        if self._closed:
            callback()
        else:
            self._on_close.append(callback)

    def join(self, other: "Side") -> None:
        """Begin to relay between this side and another."""
        self._other, other._other = other, self
        if self._closing or other._closing:  # One side closed while the other was being dialled.
            self.close()
            other.close()
            return
        self._on_readable, other._on_readable = self._relay(other), other._relay(self)
        for side, target in ((self, other), (other, self)):
            if side._early_data:
                target.write(bytes(side._early_data))
                side._early_data.clear()
        # If both have sent EOF, the first one forwarded closes the connection, so all data is written first.
        for side, target in ((self, other), (other, self)):
            if side._eof_received:
                side._forward_eof()
            if target._unsent:
                side._pause_reading()
            else:
                side._resume_reading()

    def write(self, data: bytes) -> None:
        """Send data to this side."""
        try:
            if self.tls is not None:
                self.tls.send(data)
                data = self.tls.take_output()
        except OSError as error:
            self._fail(error)
        else:
            self._send_raw(data)

    def close(self) -> None:
        """Close this side once its queued data is sent, and then the other one."""
        if self._closing:
            return
        if self._reads_to_close:
            self._send_eof()
        self._closing = True
        self._pause_reading()
        if not self._unsent:
            self.abort()

    def abort(self) -> None:
        """Close this side at once; the other one closes when its queued data is sent."""
        self._close_now(ConnectionAbortedError("the connection was aborted"))

    def detach(self) -> tuple[Channel, Tls, bytes]:
        """Hand over a channel with TLS, and the data received so far. The side is unusable afterwards.

        Raises ConnectionResetError when the connection has ended meanwhile.
        """
        if self._closed or self.tls is None:
            raise ConnectionResetError("the connection has ended")
        self._pause_reading()
        self._closed = self._closing = True
        return self._channel, self.tls, bytes(self._early_data)

    # Events of the channel

    def _receive(self) -> None:
        """Read while there is no other side yet."""
        try:
            chunk = self._channel.recv(READ_SIZE)
        except _WOULD_BLOCK:
            return
        except OSError as error:
            self._handle_disconnect(error)
            return
        self._process_received(chunk)
        if not chunk or (self.tls is not None and self.tls.has_ended):
            self._handle_eof(chunk)

    def _process_received(self, chunk: Data) -> None:
        if self.tls is not None:
            try:
                chunk = self.tls.receive(chunk)
            except OSError as error:
                self._fail(error)
                return
            self._send_raw(self.tls.take_output())
            if self.tls.is_open and not self.opened.done():
                self.opened.set_result(None)
        self.received += len(chunk)
        self._early_data += chunk
        if len(self._early_data) >= READ_SIZE:
            self._pause_reading()

    def _relay(self, other: "Side") -> Callable[[], None]:
        """Create the function that reads this side from now on. It is a hot path, so it only uses local names."""
        recv, tls = self._channel.recv, self.tls
        decrypt = tls.receive if tls is not None else None
        send, send_room, other_tls = other._channel.send, other._channel.send_room, other.tls
        encrypt = other_tls.object.write if other_tls is not None else None
        size = 0

        def relay() -> None:
            nonlocal size
            try:
                chunk = payload = recv(READ_SIZE if size < READ_SIZE else max(READ_SIZE, send_room()))
                if decrypt is not None:
                    payload = decrypt(chunk)
            except OSError as error:
                self._fail(error)
                return
            if size := len(payload):
                self.received += size
                try:
                    if encrypt is not None and other_tls is not None:
                        encrypt(payload)
                        payload = other_tls.take_output()
                    sent = send(payload) if not other._unsent else 0
                except _WOULD_BLOCK:
                    sent = 0
                except OSError as error:
                    other._close_write(error)
                    return
                if sent != len(payload):
                    other._queue_unsent(payload, sent)
            if not chunk or (tls is not None and tls.has_ended):
                self._handle_eof(chunk)

        return relay

    def _on_writable(self) -> None:
        try:
            del self._unsent[: self._channel.send(self._unsent)]
        except _WOULD_BLOCK:
            return
        except OSError as error:
            self._close_write(error)
            return
        if self._unsent:
            return
        self._channel.when_writable(None)
        if self._eof_sent:
            self._shutdown_write()
        if self._closing:
            self.abort()
            return
        if self._other is not None:
            self._other._resume_reading()

    # Handling of channel events

    def _resume_reading(self) -> None:
        if not self._closing and (self._reads_to_close or not self._eof_received):
            self._reading = True
            self._channel.when_readable(self._on_readable)  # Replaces any other reader.

    def _pause_reading(self) -> None:
        if self._reading:
            self._reading = False
            self._channel.when_readable(None)

    def _send_raw(self, data: bytes) -> None:
        """Send bytes without encrypting them."""
        sent = 0
        if data and not self._unsent:
            try:
                sent = self._channel.send(data)
            except _WOULD_BLOCK:
                pass
            except OSError as error:
                self._close_now(error)
                return
        if sent != len(data):
            self._queue_unsent(data, sent)

    def _queue_unsent(self, data: Data, sent: int) -> None:
        """Queue the unsent part until the kernel accepts more."""
        if not self._unsent:
            self._channel.when_writable(self._on_writable)
            if self._other is not None:
                self._other._pause_reading()
        self._unsent += memoryview(data)[sent:]

    def _handle_eof(self, chunk: Data) -> None:
        """Handle EOF from this side: forward it to the other side, which may still respond."""
        if not self._reads_to_close and not self._write_closed:
            self._pause_reading()
        elif not chunk and (self.tls is not None or self._write_closed):
            # TLS has its own EOF; once the underlying connection has ended, no response can be sent.
            self._handle_disconnect(ConnectionResetError("the connection ended"))
            return
        if not self._eof_received:
            self._eof_received = True
            self._forward_eof()

    def _forward_eof(self) -> None:
        other = self._other
        if other is None:
            return
        if other._eof_received:  # Both have sent EOF.
            self.close()
            other.close()
        else:
            other._send_eof()

    def _send_eof(self) -> None:
        if self._eof_sent or self._closing:
            return
        self._eof_sent = True
        if self.tls is not None:
            self.tls.send_close_notify()
            self._send_raw(self.tls.take_output())
        elif not self._unsent:
            self._shutdown_write()

    def _shutdown_write(self) -> None:
        if self.tls is None:
            self._channel.shutdown_write()

    def _fail(self, error: OSError) -> None:
        """Close this side after an error, unless its socket was merely not ready."""
        if isinstance(error, _WOULD_BLOCK):
            return
        if self.tls is not None:
            self._send_raw(self.tls.take_output())  # The alert, if there is one.
        self._close_now(error)

    def _close_write(self, error: OSError) -> None:
        """Mark this side as no longer writable. Data that it sent earlier is still relayed."""
        is_finished = self._closing or (self.tls is None and self._eof_received)
        if self._other is None or self._other._write_closed or is_finished or isinstance(error, ssl.SSLError):
            self._fail(error)
            return
        self._write_closed = True
        if self._unsent:
            self._unsent.clear()
            self._channel.when_writable(None)
        self._other._pause_reading()
        if not self._other._unsent:
            self._resume_reading()

    def _handle_disconnect(self, error: OSError) -> None:
        """Close a side whose other end is gone. Buffered data is kept for `join`, which detects the close again."""
        if self._early_data:
            self._pause_reading()
        else:
            self._close_now(error)

    def _close_now(self, error: OSError) -> None:
        """Close the channel and run the callbacks."""
        if self._closed:
            return
        self._closed = self._closing = True
        self._pause_reading()
        if self._unsent:
            self._unsent.clear()
            self._channel.when_writable(None)
        self._channel.close()
        if not self.opened.done():
            self.opened.set_exception(error)
            self.opened.exception()  # Marks it as retrieved.
        for callback in self._on_close:
            callback()
        self._on_close.clear()
        other, self._other, self._on_readable = self._other, None, _ignore  # Breaks a reference cycle.
        if other is not None:
            other.close()
