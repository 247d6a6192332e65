"""Reads pipes. Use it instead of `loop.connect_read_pipe`.

uvloop closes such a pipe twice. If a thread has opened a file in between, the second time closes that file.
"""

import asyncio
import os
from typing import IO

_CHUNK = 256 << 10


class PipeReader(asyncio.ReadTransport):
    """Passes the data of a pipe to a protocol. It owns the pipe, and closes it at its end."""

    def __init__(self, pipe: IO[bytes], protocol: asyncio.Protocol) -> None:
        super().__init__()
        self._pipe = pipe
        self._protocol = protocol
        self._loop = asyncio.get_running_loop()
        os.set_blocking(pipe.fileno(), False)
        protocol.connection_made(self)
        self.resume_reading()

    def pause_reading(self) -> None:
        """Leave further data in the pipe."""
        if not self._pipe.closed:
            self._loop.remove_reader(self._pipe.fileno())

    def resume_reading(self) -> None:
        """Pass data on as it arrives."""
        if not self._pipe.closed:
            self._loop.add_reader(self._pipe.fileno(), self._read)

    def is_closing(self) -> bool:
        """Return whether the pipe is closed."""
        return self._pipe.closed

    def close(self) -> None:
        """Close the pipe, and tell the protocol; a second call does nothing."""
        if not self._pipe.closed:
            self.pause_reading()
            self._pipe.close()
            self._protocol.connection_lost(None)

    def _read(self) -> None:
        try:
            data = os.read(self._pipe.fileno(), _CHUNK)
        except BlockingIOError:
            return
        if data:
            self._protocol.data_received(data)
        else:
            self.close()
