"""A light closed-loop HTTP client: each connection sends a request, waits for the response, and sends the next.

It parses only the status and the end of each response, so that on a machine with few cores the servers under test get
most of the CPU.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable, Generator
from typing import NamedTuple, cast

ANSWER_SECONDS = 60.0
"""Seconds without any response after which a load is aborted."""
NextRequest = Callable[[], bytes]


class Load(NamedTuple):
    """The result of a load: the number of responses, the total seconds, and the seconds for each response."""

    answered: int
    seconds: float
    latencies: list[float]


class Client(asyncio.Protocol):
    """One connection that speaks HTTP/1.1."""

    def __init__(self, state: "LoadState") -> None:
        self.state = state
        self.buffer = b""
        self.transport: asyncio.Transport
        self._sent = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the first request."""
        self.transport = cast(asyncio.Transport, transport)
        self._send_next()

    def _send_next(self) -> None:
        if self.state.left <= 0:
            self.transport.close()
            return
        self.state.left -= 1
        self._sent = time.perf_counter()
        self.send(self.state.next_request())

    def send(self, request: bytes) -> None:
        """Send a request."""
        self.transport.write(request)

    def data_received(self, data: bytes) -> None:
        """Continue once a response is complete."""
        self.buffer += data
        end = answer_end(self.buffer)
        if end is None:
            return
        if not self.buffer.startswith(b"HTTP/1.1 200"):
            self.state.fail(RuntimeError(f"refused: {self.buffer[:300]!r}"))
            return
        self.buffer = self.buffer[end:]
        self.count_response()

    def count_response(self) -> None:
        """Note how long the request took, and send the next."""
        self.state.latencies.append(time.perf_counter() - self._sent)
        self._send_next()

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end."""
        self.state.lost(exc)


class LoadState:
    """The state shared by the connections of a load."""

    def __init__(self, total: int, clients: int, next_request: NextRequest) -> None:
        self.left = total
        self.next_request = next_request
        self.latencies: list[float] = []
        self._open = clients
        self._total = total
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def fail(self, error: Exception) -> None:
        if not self.done.done():
            self.done.set_exception(error)

    def lost(self, error: Exception | None) -> None:
        self._open -= 1
        if error is not None or (not self._open and len(self.latencies) < self._total):
            self.fail(error or ConnectionResetError("a server closed its connections"))
        elif not self._open and not self.done.done():
            self.done.set_result(None)


def answer_end(buffer: bytes) -> int | None:
    """Return the end offset of the first response in `buffer`; None while it is incomplete."""
    head = buffer.find(b"\r\n\r\n")
    if head < 0:
        return None
    lower = buffer[:head].lower()
    at = lower.find(b"\r\ncontent-length:")
    if at >= 0:
        end = head + 4 + int(lower[at + 17 :].split(b"\r\n", 1)[0])
        return end if len(buffer) >= end else None
    if b"\r\ntransfer-encoding: chunked" in lower:
        last = buffer.find(b"0\r\n\r\n", head + 4)
        return last + 5 if last >= 0 else None
    return head + 4


async def load(
    ports: list[int], next_request: NextRequest, total: int, clients: int, protocol: type[Client] = Client
) -> Load:
    """Make `total` requests over `clients` connections, distributed over the ports of 127.0.0.1.

    Raises RuntimeError for a status other than 200, OSError when a connection breaks, TimeoutError when responses stop.
    """
    state = LoadState(total, clients, next_request)
    loop = asyncio.get_running_loop()
    begin = time.perf_counter()
    for number in range(clients):
        await loop.create_connection(lambda: protocol(state), "127.0.0.1", ports[number % len(ports)])
    while not state.done.done():
        answered = len(state.latencies)
        await asyncio.wait((state.done,), timeout=ANSWER_SECONDS)
        if not state.done.done() and len(state.latencies) == answered:
            raise TimeoutError(f"no answer within {ANSWER_SECONDS:.0f} s")
    state.done.result()
    return Load(total, time.perf_counter() - begin, state.latencies)


async def converse(port: int, begin: Callable[[], Generator[bytes, bytes, None]], total: int, clients: int) -> None:
    """Hold `total` conversations over `clients` connections to 127.0.0.1.

    A conversation yields its requests, and is sent the body of each response. Raises as `load` does.
    """
    numbers = iter(range(total))

    async def run_client() -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with contextlib.closing(writer):
            for _ in numbers:
                conversation = begin()
                with contextlib.suppress(StopIteration):
                    writer.write(next(conversation))
                    while True:
                        writer.write(conversation.send(await _read_body(reader)))

    async with asyncio.TaskGroup() as group:
        for _ in range(clients):
            group.create_task(run_client())


async def _read_body(reader: asyncio.StreamReader) -> bytes:
    """Return the body of the next response; chunks keep their framing."""
    buffer = b""
    async with asyncio.timeout(ANSWER_SECONDS):
        while answer_end(buffer) is None:
            if not (data := await reader.read(1 << 20)):
                raise ConnectionResetError("a server closed its connection")
            buffer += data
    if not buffer.startswith(b"HTTP/1.1 200"):
        raise RuntimeError(f"refused: {buffer[:500]!r}")
    return buffer.partition(b"\r\n\r\n")[2]
