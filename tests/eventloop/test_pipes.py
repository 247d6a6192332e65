"""A pipe is read to its end, no faster than its data is taken, and closed once."""

import asyncio
import io
import os
import threading

import pytest
import uvloop

from eventloop.pipes import PipeReader


class Pipe(io.FileIO):
    """Records whether its descriptor was still open at each attempt to close it."""

    attempts: list[bool]

    def close(self):
        if not self.closed:
            self.attempts.append(os.path.exists(f"/dev/fd/{self.fileno()}"))
        super().close()


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_a_pipe_is_read_on_demand_and_closed_once(run):
    read_end, write_end = os.pipe()
    pipe, data = Pipe(read_end), os.urandom(4 << 20)
    pipe.attempts = []

    def write():
        with open(write_end, "wb") as file:
            file.write(data)

    async def read():
        stream, writer = asyncio.StreamReader(), threading.Thread(target=write, daemon=True)
        reader = PipeReader(pipe, asyncio.StreamReaderProtocol(stream))
        writer.start()
        first = await stream.readexactly(1)
        await asyncio.sleep(0.05)
        assert writer.is_alive(), "it waits for the reader"
        assert first + await stream.read() == data
        reader.close()

    run(read())
    assert pipe.attempts == [True]
