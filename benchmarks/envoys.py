"""Thousands of Envoys: the memory of an idle stream, and the cost of a change that affects every proxy.

This process simulates the Envoys: it acknowledges every response and otherwise ignores it. The streams belong to fifty
proxies with the same upstream, to which an instance is added. The baseline is the bare HTTP/2 work for the same number
and size of messages, without sockets.
"""

import asyncio
import json
import re
import time
from typing import NamedTuple, cast

from h2.config import H2Configuration
from h2.connection import H2Connection

from benchmarks.support.clusters import LictorCluster, request, running
from benchmarks.support.measure import Figure, precise_cpu_seconds, resident_bytes
from mesh.envoy.resource import CLUSTER, ENDPOINTS, LISTENER, SECRET
from mesh.envoy.tls import LEAF, ROOTS
from model.codec.protobuf import OMIT_EMPTY, Inline, Message
from rpc.grpc.connection import Connection

PROXIES = 50
PER_ADDRESS = 900
"""Streams per source address; the agent accepts a thousand."""
QUIET = 1.0
"""Seconds without a message after which an update counts as complete."""
_METHOD = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
_ANSWER = re.compile(rb"\x22.(type\.googleapis\.com/envoy[.\w]+)\*(.)([0-9a-f]{8}\.\d+)", re.DOTALL)
"""Matches the type of a response, and its length-prefixed nonce."""


class _Request(NamedTuple):
    node: str
    kind: str
    name: str
    nonce: bytes


_REQUEST = Message(_Request, identity=(1, Inline(OMIT_EMPTY, node=1)), kind=2, name=3, nonce=6)


def _frame(kind: str, node: str = "", name: str = "", nonce: bytes = b"") -> bytes:
    """A `DeltaDiscoveryRequest` in a frame of stream 1."""
    body = _REQUEST.encode(_Request(node, kind, name, nonce))
    data = b"\0" + len(body).to_bytes(4, "big") + body
    return len(data).to_bytes(3, "big") + b"\0\0\0\0\0\x01" + data


def _greeting() -> bytes:
    """Return the HTTP/2 preface and the headers of a call."""
    client = H2Connection(H2Configuration())
    client.initiate_connection()
    heads = [(":method", "POST"), (":scheme", "http"), (":path", _METHOD), (":authority", "agent")]
    client.send_headers(1, [*heads, ("content-type", "application/grpc"), ("te", "trailers")])
    return bytes(client.data_to_send())


def _first_requests(proxy: str, cluster: str) -> bytes:
    """Return the initial requests of a proxy with one TCP upstream."""
    whole = _frame(CLUSTER, proxy) + _frame(LISTENER)
    return whole + _frame(ENDPOINTS, name=cluster) + _frame(SECRET, name=LEAF) + _frame(SECRET, name=ROOTS)


class _Envoy(asyncio.Protocol):
    """One stream."""

    def __init__(self, all_of_them: "_Envoys", proxy: str) -> None:
        self._all = all_of_them
        self._proxy = proxy

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        cluster = self._all.cluster
        self._rest = b""
        self._transport.write(_greeting() + _first_requests(self._proxy, cluster))

    def data_received(self, data: bytes) -> None:
        self._all.heard(self, len(data))
        data, end = self._rest + data, 0
        for found in _ANSWER.finditer(data):
            kind, length, nonce = found.groups()
            if len(nonce) == length[0]:
                self._transport.write(_frame(kind.decode(), nonce=nonce))
                end = found.end()
        self._rest = data[end:][-256:]

    def close(self) -> None:
        self._transport.abort()


class _Envoys:
    """All streams, and when they last received a message."""

    def __init__(self, cluster: str, proxies: int) -> None:
        self.cluster = cluster
        self._proxies = proxies
        self.streams: list[_Envoy] = []
        self.reached: set[_Envoy] = set()
        self.last = time.monotonic()
        self.bytes = 0

    def heard(self, stream: _Envoy, size: int) -> None:
        self.reached.add(stream)
        self.bytes += size
        self.last = time.monotonic()

    async def connect(self, port: int, count: int) -> None:
        loop = asyncio.get_running_loop()
        for number in range(count):
            proxy, source = f"p{number % self._proxies}-sidecar-proxy", f"127.3.0.{1 + number // PER_ADDRESS}"
            _, one = await loop.create_connection(
                lambda proxy=proxy: _Envoy(self, proxy),  # type: ignore[misc]
                "127.0.0.1",
                port,
                local_addr=(source, 0),
            )
            self.streams.append(one)

    async def settled(self, count: int) -> None:
        """Wait until `count` streams have received a message, and all have gone quiet."""
        async with asyncio.timeout(120):
            while len(self.reached) < count or time.monotonic() - self.last < QUIET:
                await asyncio.sleep(0.05)


def _bare(messages: int, size: int) -> float:
    """CPU seconds of HTTP/2 alone for messages on as many connections."""
    client = _greeting()
    connections = [Connection() for _ in range(min(messages, 500))]
    for one in connections:
        one.receive(client)
        one.output()
    begin = time.process_time()
    for one in connections:
        one.send(1, bytes(size))
        one.output()
    return (time.process_time() - begin) * messages / len(connections)


async def run(full: bool) -> list[Figure]:
    """Measure 5,000 streams with `full`, otherwise 1,000."""
    return await table(5000 if full else 1000)


async def table(count: int, proxies: int = PROXIES) -> list[Figure]:
    """Return the figures for `count` streams that belong to `proxies` proxies."""
    cluster = LictorCluster(1)
    port = cluster.grpc[0]

    def put(what: str, body: object) -> None:
        status, said = request(cluster.http[0], "PUT", what, json.dumps(body).encode())
        if status != 200:
            raise RuntimeError(f"{what}: {status} {said!r}")

    with running(cluster):
        upstream = {"Proxy": {"Upstreams": [{"DestinationName": "db", "LocalBindPort": 9000}]}}
        for number in range(proxies):
            put("/v1/agent/service/register", {"Name": f"p{number}", "Connect": {"SidecarService": upstream}})
        put("/v1/agent/service/register", {"Name": "db", "ID": "db0", "Port": 1, "Connect": {"SidecarService": {}}})
        domain = cluster.json(0, "/v1/connect/ca/roots")["TrustDomain"]
        process = cluster.processes[0]
        assert process is not None
        envoys = _Envoys(f"db.default.dc1.internal.{domain}", proxies)
        await envoys.connect(port, proxies)  # Excludes one-time allocations.
        await envoys.settled(proxies)
        before = resident_bytes(process.pid)
        await envoys.connect(port, count)
        await envoys.settled(count + proxies)
        held = (resident_bytes(process.pid) - before) / count

        envoys.reached.clear()
        envoys.bytes = 0
        used, begin = precise_cpu_seconds(process.pid), time.monotonic()
        node = {"Node": "far", "Address": "192.0.2.1"}
        proxy = {"Service": "db-sidecar-proxy", "Kind": "connect-proxy", "Port": 2}
        put("/v1/catalog/register", node | {"Service": proxy | {"Proxy": {"DestinationServiceName": "db"}}})
        await envoys.settled(count + proxies)
        spent = precise_cpu_seconds(process.pid) - used
        wall = envoys.last - begin
        for one in envoys.streams:
            one.close()
    size = envoys.bytes // len(envoys.streams)
    return [
        Figure(f"memory of an idle stream ({count})", held / 1024, "KB", goal="below 15"),
        Figure(
            "CPU of a change for all of them", spent, "s", _bare(count, size), "HTTP/2 alone", goal="below 1 at 5,000"
        ),
        Figure("until the last has heard of it", wall, "s"),
    ]
