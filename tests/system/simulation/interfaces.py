"""The HTTP API and DNS of an agent, without sockets: the real routes, fast path and caches."""

import asyncio
import struct
import time
from types import SimpleNamespace
from typing import Any, NamedTuple

from multidict import CIMultiDict

from agent.cluster.cache import Cache
from agent.cluster.namespaces import NamespaceSwitch
from agent.config.settings import Config
from agent.dns.packet_cache import PacketCache
from agent.http.server import HttpServer
from agent.http.transport.fast_path import Incoming
from agent.http.transport.heads import opening
from agent.http.transport.response_cache import encode_response
from agent.security.tokens import AgentTokens
from model.acl.authorizer import ALLOW_ALL
from server.query.reader import Reader

_NXDOMAIN = 3
_EDNS = b"\0" + struct.pack(">HHIH", 41, 4096, 0, 0)


class Request(NamedTuple):
    """What a client sends; the method DNS asks for the addresses of a name."""

    method: str
    target: str
    body: bytes = b""
    cache_control: str = ""
    headers: tuple[tuple[str, str], ...] = ()

    def with_parameters(self, *parameters: str) -> "Request":
        """Return the request with more parameters, such as "stale"."""
        return self._replace(target=f"{self.target}{'&' if '?' in self.target else '?'}{'&'.join(parameters)}")

    def __str__(self) -> str:
        return " ".join((self.method, self.target, *map(": ".join, self.headers), self.body.decode())).strip()


class Response(NamedTuple):
    """What a client sees; of DNS, the body has the addresses."""

    status: int
    body: bytes
    head: bytes = b""

    def header(self, name: bytes) -> bytes:
        """Return a header; b"" if it is missing."""
        return self.head.partition(b"\r\n" + name + b": ")[2].partition(b"\r\n")[0]

    @property
    def index(self) -> int:
        """The index to wait from; 0 if there is none."""
        return int(self.header(b"X-Consul-Index") or 0)

    def __repr__(self) -> str:
        shown = (b"X-Consul-Index", b"X-Consul-LastContact", b"X-Consul-KnownLeader", b"Age")
        headers = [f"{name.decode()}={value.decode()}" for name in shown if (value := self.header(name))]
        return " ".join((str(self.status), *headers, self.body.decode()[:60].strip()))


class Interfaces:
    """The interfaces over a server, which has its own `reader`, or over a client agent; wired as in `agent.agent`."""

    def __init__(self, delegate: Any, config: Config, reader: Reader | None = None) -> None:
        self.cache, dns_cache = (
            Cache(delegate, time.monotonic, last_write=lambda: getattr(delegate, "last_write", 0.0)) for _ in range(2)
        )
        namespaces = NamespaceSwitch(delegate)
        agent: Any = SimpleNamespace(
            config=config,
            delegate=delegate,
            cache=self.cache,
            namespaces=namespaces,
            tokens=AgentTokens(config.acl, None),
            access=SimpleNamespace(authorizer=_allow_all, is_enabled=True),
            explain_unavailability=lambda may_name: "",
        )
        self._http = HttpServer(agent, reader or delegate.views)
        self._dns = PacketCache(
            reader or self.cache, delegate, lambda: "", config, dns_cache, lambda: namespaces.enabled
        )

    async def respond(self, request: Request) -> Response:
        """Respond to a client, by the fast path if possible."""
        method, target, body, cache_control, more = request
        if method == "DNS":
            return await self._resolve(target)
        if method == "GET" and not cache_control and self._http.responses is not None:
            connection: Any = _Connection()
            lines = (f"GET {target} HTTP/1.1", "Host: x", *map(": ".join, more), "", "")
            if self._http.responses.respond(connection, "\r\n".join(lines).encode()):
                try:
                    return _parse(await connection.response)
                finally:
                    if connection.work is not None:
                        connection.work.cancel()

        async def read_body(limit: int, into: Any = None) -> bytes:
            return body

        headers = CIMultiDict({"Host": "x", "Content-Length": str(len(body)), "Cache-Control": cache_control})
        headers.extend(more)
        response = encode_response(await self._http.respond(Incoming(method, target, headers, "", read_body)))
        return _parse(opening(response.status) + response.rest)

    async def _resolve(self, name: str) -> Response:
        labels = b"".join(bytes((len(label),)) + label for label in name.encode().split(b"."))
        question = struct.pack(">6H", 1, 0, 1, 0, 0, 1) + labels + b"\0\0\1\0\1"
        packet = self._dns.find(question + _EDNS) or await self._dns.respond(question + _EDNS, True, "127.0.0.1")
        assert packet is not None
        # Each record has a pointer for its name, ten bytes of type, class, TTL and length, and an address.
        ends = [len(question) + 16 * (number + 1) for number in range(packet[7])]
        addresses = sorted(".".join(map(str, packet[end - 4 : end])) for end in ends)
        return Response({0: 200, _NXDOMAIN: 404}.get(packet[3] & 15, 500), " ".join(addresses).encode())


async def _allow_all(token: str) -> Any:
    return ALLOW_ALL


class _Connection:
    """The connection of one request."""

    remote = "127.0.0.1"

    def __init__(self) -> None:
        self.work: Any = None
        self.response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def deliver(self, opening: bytes, rest: bytes) -> None:
        if not self.response.done():
            self.response.set_result(opening + rest)

    def wait_for(self, work: Any) -> None:
        self.work = work

    def finish(self, opening: bytes, rest: bytes) -> None:
        self.work = None
        self.deliver(opening, rest)


def _parse(response: bytes) -> Response:
    head, _, body = response.partition(b"\r\n\r\n")
    return Response(int(head[9:12]), body, head)
