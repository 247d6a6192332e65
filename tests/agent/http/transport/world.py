"""An HTTP server over a fake server's state, and connections to it without sockets."""

import asyncio
from types import SimpleNamespace
from typing import Any

from multidict import CIMultiDict

from agent.cluster.namespaces import NamespaceSwitch
from agent.config.settings import AclConfig, Config
from agent.http.server import HttpServer
from agent.http.transport import response_cache as module
from agent.http.transport.fast_path import Incoming
from agent.security.tokens import AgentTokens
from server.query.reader import Reader
from server.query.state_cache import MAX_BYTES
from tests.server.endpoints.fake import FakeServer


class Line:
    """The connection of a client that has received `answers`."""

    def __init__(self) -> None:
        self.remote = "127.0.0.1"
        self.work: Any = None
        self.answers: list[bytes] = []
        self.delivered = asyncio.Event()

    def deliver(self, opening: bytes, rest: bytes) -> None:
        start, _, _ = opening.partition(b"\r\n")
        self.answers.append(start + b"\r\n" + rest)
        self.delivered.set()

    def wait_for(self, work: Any) -> None:
        self.work = work

    def finish(self, opening: bytes, rest: bytes) -> None:
        self.work = None
        self.deliver(opening, rest)


class Delegate:
    """The server interface that handlers see, wrapping the fake server."""

    def __init__(self, server: FakeServer) -> None:
        self.server = server

    @property
    def has_namespaces(self) -> bool:
        return self.server.store.namespaces.enabled

    async def call(self, method: str, args: Any, finish: Any = None) -> Any:
        from server.query.dispatch import dispatch

        return await dispatch(self.server, method, args, finish=finish)


class World:
    """A single server with an HTTP layer that opens no port."""

    def __init__(self, max_bytes: int = MAX_BYTES) -> None:
        self.server = FakeServer()
        self.server.reader = Reader(self.server, max_bytes)
        self.replies = self.server.reader.cache
        self.agent: Any = SimpleNamespace(
            config=Config("node1"), delegate=Delegate(self.server), tokens=AgentTokens(AclConfig(), None)
        )
        self.agent.namespaces = NamespaceSwitch(self.agent.delegate)
        self.http = HttpServer(self.agent, self.server.reader)
        assert self.http.responses is not None
        self.responses = self.http.responses

    def head(self, target: str, headers: dict[str, str] | None = None) -> bytes:
        lines = [f"GET {target} HTTP/1.1", "Host: x", *(f"{name}: {value}" for name, value in (headers or {}).items())]
        return "\r\n".join(lines).encode() + b"\r\n\r\n"

    def ask(self, target: str, headers: dict[str, str] | None = None) -> Line | None:
        """Repeat the request until its head is cached; return None if the response is not cacheable."""
        line, head = Line(), self.head(target, headers)
        return line if self.responses.respond(line, head) or self.responses.respond(line, head) else None

    async def fresh(self, target: str, headers: dict[str, str] | None = None) -> bytes:
        """The same answer, made by the handlers."""
        incoming = Incoming("GET", target, CIMultiDict({"Host": "x", **(headers or {})}), "", module._no_body)
        response = module.encode_response(await self.http.respond(incoming))
        line = Line()
        line.deliver(module.opening(response.status), response.rest)
        return line.answers[0]
