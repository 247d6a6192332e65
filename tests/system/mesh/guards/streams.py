"""A program that echoes over WebSockets and gRPC streams, and its clients. Both speak no more than they have to."""

import asyncio
import contextlib
import struct

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RESET, SETTINGS, PING, WINDOW = 0, 1, 3, 4, 6, 8
END_STREAM, END_HEADERS = 1, 4
MESSAGE = bytes(5)
"""An empty message of gRPC."""
FAILURES = (OSError, asyncio.IncompleteReadError)
_UPGRADE = "Connection: Upgrade\r\nUpgrade: websocket\r\n"


def _frame(kind, flags, stream, data=b""):
    return len(data).to_bytes(3) + struct.pack("!BBI", kind, flags, stream) + data


_OPENING = _frame(SETTINGS, 0, 0) + _frame(WINDOW, 0, 0, (1 << 30).to_bytes(4))


def _fields(fields):
    def literal(text):
        rest = len(text) - 127
        return bytes([len(text)] if rest < 0 else [127, 128 | rest % 128, rest // 128]) + text.encode()

    return b"".join(b"\0" + literal(name) + literal(value) for name, value in fields.items())


async def _read_frames(reader, writer):
    while True:
        head = await reader.readexactly(9)
        (kind, flags, stream), data = (
            struct.unpack("!BBI", head[3:]),
            await reader.readexactly(int.from_bytes(head[:3])),
        )
        if kind in (SETTINGS, PING) and not flags:
            writer.write(_frame(kind, 1, 0, data if kind == PING else b""))
        yield kind, flags, stream, data


async def serve_program(reader, writer):
    with contextlib.suppress(*FAILURES), contextlib.closing(writer):
        while (head := await reader.readuntil(b"\r\n\r\n")).startswith(b"GET") and b"websocket" not in head:
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        if not PREFACE.startswith(head):
            writer.write(f"HTTP/1.1 101 Switching Protocols\r\n{_UPGRADE}\r\n".encode())
            while data := await reader.read(100):
                writer.write(data)
            return
        await reader.readexactly(len(PREFACE) - len(head))
        writer.write(_OPENING)
        response = _fields({":status": "200", "content-type": "application/grpc"})
        async for kind, _, stream, data in _read_frames(reader, writer):
            if kind == HEADERS:
                writer.write(_frame(HEADERS, END_HEADERS, stream, response))
            elif kind == DATA:
                writer.write(_frame(DATA, 0, stream, data))


async def serve_authorizer(reader, writer):
    """Refuses the path `/secret`."""
    with contextlib.suppress(*FAILURES), contextlib.closing(writer):
        while head := await reader.readuntil(b"\r\n\r\n"):
            status = 403 if head.split()[1].startswith(b"/secret") else 200
            writer.write(f"HTTP/1.1 {status} -\r\nContent-Length: 0\r\n\r\n".encode())


class Stream:
    """One call on a connection of its own. `kind` is "request", "websocket" or "grpc"."""

    def __init__(self, kind, reader, writer):
        self.kind, self._reader, self._writer = kind, reader, writer
        self._echoes = asyncio.Queue()
        self._task = None
        self.outcome = ""
        """Why it has failed or ended."""

    async def open(self, target, headers):
        """Return whether the program responds."""
        if self.kind == "grpc":
            fields = {":method": "POST", ":scheme": "http", ":path": target, ":authority": "app", **headers}
            fields |= {"content-type": "application/grpc", "te": "trailers"}
            self._writer.write(PREFACE + _OPENING + _frame(HEADERS, END_HEADERS, 1, _fields(fields)))
        else:
            lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
            lines += _UPGRADE if self.kind == "websocket" else ""
            self._writer.write(f"GET {target} HTTP/1.1\r\nHost: app\r\n{lines}\r\n".encode())
            head = await self._reader.readuntil(b"\r\n\r\n")
            if (status := head.split()[1].decode()) != "101":
                self.outcome = repr(head + (await self._reader.read(300) if status == "503" else b""))
                return status == "200"
        self._task = asyncio.create_task(self._read())
        return await self.echoes()

    async def _read(self):
        """Notice the end without sending anything, as a forbidden connection must end even if it is idle."""
        try:
            while self.kind == "websocket":
                self._echoes.put_nowait(await self._reader.readexactly(len(MESSAGE)) == MESSAGE)
            async for kind, flags, stream, data in _read_frames(self._reader, self._writer):
                if stream and (kind == RESET or flags & END_STREAM):
                    self.outcome = f"the stream has ended with a frame of type {kind}"
                    break
                if kind == DATA:
                    self._echoes.put_nowait(data == MESSAGE)
        except FAILURES as error:
            self.outcome = type(error).__name__
        self._echoes.put_nowait(False)

    async def echoes(self):
        if self.outcome:
            return False
        self._writer.write(_frame(DATA, 0, 1, MESSAGE) if self.kind == "grpc" else MESSAGE)
        return await self._echoes.get()

    def close(self):
        if self._task is not None:
            self._task.cancel()
        self._writer.transport.abort()


async def open_stream(connecting, protocol, is_stream, target, headers):
    """Return the stream if the program has responded, or else the reason."""
    kind = "grpc" if protocol == "grpc" else "websocket" if is_stream else "request"
    with contextlib.ExitStack() as stack:
        try:
            async with asyncio.timeout(30):
                stream = stack.enter_context(contextlib.closing(Stream(kind, *await connecting)))
                if not await stream.open(target, headers):
                    return stream.outcome
        except FAILURES as error:
            return repr(error)
        stack.pop_all()
        return stream
