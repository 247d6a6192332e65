"""The kubelet endpoints that the API server calls: container logs (`kubectl logs`) and commands (`exec`)."""

from __future__ import annotations

import asyncio
import contextlib
import json
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlsplit

from tests.support.kubernetes.containers import Container
from tests.support.kubernetes.spdy import Connection, Data, Opened

PROTOCOL = "v4.channel.k8s.io"
"""The protocol that names the streams and reports a command's exit status."""

Find = Callable[[str, str, str], Container | None]
"""The container of a namespace, a Pod and a name."""


class Asked(NamedTuple):
    """A request: /PART/NAMESPACE/POD/CONTAINER?QUERY."""

    part: str
    container: Container | None
    query: dict[str, list[str]]


class Serving:
    """Answers on connections of the API server, one request on each."""

    def __init__(self, find: Find) -> None:
        self._find = find

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer one request."""
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            asked = self._read(await reader.readuntil(b"\r\n\r\n"))
            if asked.container is None:
                _answer(writer, "404 Not Found")
            elif asked.part == "containerLogs":
                _answer(writer, "200 OK", asked.container.said())
            elif "1" in asked.query.get("tty", ()):
                _answer(writer, "501 Not Implemented", b"there are no terminals here")
            else:
                await _execute(asked, reader, writer)
            await writer.drain()
        writer.close()

    def _read(self, head: bytes) -> Asked:
        url = urlsplit(head.decode().split(" ", 2)[1])
        part, *place = url.path.strip("/").split("/")
        return Asked(part, self._find(*place) if len(place) == 3 else None, parse_qs(url.query))


def _answer(writer: asyncio.StreamWriter, status: str, body: bytes = b"") -> None:
    writer.write(f"HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body)


async def _execute(asked: Asked, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Run a command, whose input and output are streams of the connection."""
    switching = f"Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\nX-Stream-Protocol-Version: {PROTOCOL}"
    writer.write(f"HTTP/1.1 101 Switching Protocols\r\n{switching}\r\n\r\n".encode())
    wanted = {"error"} | {
        name
        for name, flag in (("stdin", "input"), ("stdout", "output"), ("stderr", "error"))
        if "1" in asked.query.get(flag, ())
    }
    connection, streams = Connection(), dict[str, int]()
    process: Process | None = None
    output: asyncio.Task[None] | None = None
    assert asked.container is not None
    while data := await reader.read(65536):
        for event in connection.receive(data):
            if isinstance(event, bytes):
                writer.write(event)
            elif isinstance(event, Opened):
                streams[event.headers["streamtype"]] = event.stream
                writer.write(connection.accept(event.stream))
            elif isinstance(event, Data) and process is not None and event.stream == streams.get("stdin"):
                _feed(process, event)
        if process is None and wanted <= streams.keys():
            process = await asked.container.begin(asked.query["command"], PIPE if "stdin" in wanted else None, PIPE)
            output = asyncio.create_task(_tell(process, connection, streams, writer))
    if process is not None and process.returncode is None:
        process.kill()
    if output is not None:
        await output


def _feed(process: Process, event: Data) -> None:
    assert process.stdin is not None
    process.stdin.write(event.data)
    if event.ends:
        process.stdin.close()


async def _tell(
    process: Process, connection: Connection, streams: dict[str, int], writer: asyncio.StreamWriter
) -> None:
    """Send a command's output, and finally its exit status."""

    async def copy(source: asyncio.StreamReader | None, stream: int | None) -> None:
        while source is not None and (data := await source.read(65536)):
            if stream is not None:
                writer.write(connection.data(stream, data))
                await writer.drain()

    with contextlib.suppress(OSError):
        await asyncio.gather(copy(process.stdout, streams.get("stdout")), copy(process.stderr, streams.get("stderr")))
        code = await process.wait()
        status: dict[str, Any] = {"metadata": {}, "status": "Success"}
        if code:
            cause = {"reason": "ExitCode", "message": str(code)}
            status |= {"status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": [cause]}}
            status["message"] = f"command terminated with non-zero exit code: {code}"
        for name, stream in streams.items():
            writer.write(connection.data(stream, json.dumps(status).encode() if name == "error" else b"", ends=True))
        await writer.drain()
