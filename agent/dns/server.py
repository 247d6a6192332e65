"""Serve DNS over UDP, and over TCP with bounded, timed reads."""

import asyncio
import contextlib
import logging
import socket
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from agent.config.addresses import ANY
from agent.config.settings import Config
from agent.dns.missing_names import MissingNames
from agent.dns.packet_cache import PacketCache
from agent.dns.pending_queries import PendingQueries
from agent.dns.udp import ANCILLARY_SIZE, Ancillary, report_destinations, send_response
from agent.dns.wire import SERVFAIL, echo_error
from eventloop.cpu_time import account_for
from eventloop.fairness import checkpoint
from eventloop.overload import OVERLOADS, Resource
from eventloop.reserved_ports import take
from eventloop.resolver import resolve_host
from eventloop.stream_server import ClientStream, StreamServer
from eventloop.tasks import Tasks
from model.load import LOAD, Flow, Usage, is_never_gone
from model.metrics import METRICS
from rpc.addresses import ALL_ADDRESSES, bind_all, bind_tcp, peer_host
from rpc.streams import send

log = logging.getLogger("lictor.agent.dns")

_ARPA_SUFFIX = b"\x04arpa\x00"
"""The suffix of reverse-lookup names in a query."""
TCP_TIMEOUT = 10.0
MAX_TCP = 256
"""Maximum open TCP connections."""
MAX_PACKET = 65535
UDP_PATIENCE = 2.0
"""Seconds after which a query over UDP that still waits for its turn is dropped: its resolver has repeated it."""
BURST, DROPS_PER_BURST = 32, 512
"""Datagrams that are handled, and that are dropped, before yielding to the event loop. Dropping must keep up with a
flood, or the kernel drops those of all clients."""
RECEIVE_BUFFER = 4 << 20
"""Bytes, if the system allows as many."""
SINGLE_READS = 7
"""Wake-ups that read only one datagram, after one that found no second."""
METHOD = "DNS"
"""The method name under which DNS queries appear in load reports."""
SAMPLE_INTERVAL = 16
"""One in this many cached responses is recorded, and weighted accordingly: each takes only a few microseconds."""


class DnsServer:
    """Serves DNS on the configured addresses."""

    def __init__(self, responses: PacketCache, config: Config, missing: MissingNames | None = None) -> None:
        self.responses = responses
        self._missing = missing
        self._config = config
        self._udp: list[socket.socket] = []
        self._tcp = StreamServer(self._serve_tcp, MAX_TCP, METHOD, log)
        self._tasks = Tasks(log)
        self._pending = PendingQueries()
        self._packets = 0
        self._single_reads = 0
        self._times = METRICS.sample("dns.domain_query", node=config.node_name)
        self._reverse_times = METRICS.sample("dns.ptr_query", node=config.node_name)

    async def start(self) -> None:
        """Listen. Raises OSError when the port is in use."""
        loop = self._loop = asyncio.get_running_loop()  # Each `get_running_loop` is a system call.
        port = self._config.ports.dns
        for host in self._config.dns_addrs:
            for listener in await bind_tcp(host, port):
                await self._tcp.listen(listener)
            if host == ALL_ADDRESSES:
                udp = bind_all(socket.SOCK_DGRAM, port)
                self._udp.append(udp)
            else:
                family, kind, _, _, address = (await resolve_host(host, port, socket.SOCK_DGRAM))[0]
                reserved = take(socket.SOCK_DGRAM, host, port)
                udp = reserved or socket.socket(family, kind)
                self._udp.append(udp)
                if reserved is None:
                    udp.setblocking(False)
                    udp.bind(address)
            with contextlib.suppress(OSError):
                udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER)
            if host in ANY:
                report_destinations(udp)
            loop.add_reader(udp.fileno(), self._receive, udp, host in ANY)

    def reload(self, config: Config) -> None:
        """Apply a configuration and clear the cached responses, as they depend on it and on the token's rights."""
        self.responses.reload(config)
        if self._missing is not None:
            self._missing.reload(config)

    def expire(self) -> Iterator[None]:
        """Drop what was not used since the last call, in short steps."""
        yield from self.responses.expire()
        if self._missing is not None:
            self._missing.expire()

    async def stop(self) -> None:
        """Close the sockets."""
        while self._udp:
            udp = self._udp.pop()
            self._loop.remove_reader(udp.fileno())
            udp.close()
        if self._missing is not None:
            await self._missing.close()
        await self._tcp.close()
        await self._tasks.close()

    def _receive(self, udp: socket.socket, is_wildcard: bool) -> None:
        """Handle the received datagrams. Responses that the kernel does not accept are lost; the client retries."""
        ancillary: Ancillary = []
        # While datagrams come one at a time, looking for a second one is mostly wasted: the loop reports it anyway.
        burst = 1 if self._single_reads else BURST
        self._single_reads = max(0, self._single_reads - 1)
        number = drops = 0
        has_uncached = False
        while number < burst + drops:
            number += 1
            try:
                if is_wildcard:
                    data, ancillary, _, client = udp.recvmsg(MAX_PACKET, ANCILLARY_SIZE)
                else:
                    data, client = udp.recvfrom(MAX_PACKET)
                started = time.perf_counter()
                response = self.responses.find(data)
                if response is None:
                    has_uncached = True
                    if not self._start_response(udp, data, client, ancillary):
                        drops = min(drops + 1, DROPS_PER_BURST)
                    continue
                if is_wildcard:
                    send_response(udp, response, client, ancillary)
                else:
                    udp.sendto(response, client)
            except OSError:
                if number == 2:
                    self._single_reads = SINGLE_READS
                break
            seconds = time.perf_counter() - started
            (self._reverse_times if _ARPA_SUFFIX in data else self._times).add(seconds * 1000.0)
            self._packets += 1
            if self._packets % SAMPLE_INTERVAL == 0:
                LOAD.add_sample(peer_host(client), METHOD, seconds, len(response), SAMPLE_INTERVAL)
        if has_uncached and self._missing is not None:
            self._missing.flush()

    def _start_response(self, udp: socket.socket, data: bytes, client: Any, ancillary: Ancillary) -> bool:
        """Return False if the query is dropped, because its client has too many in progress."""
        host = peer_host(client)
        if not self._pending.try_add(host):
            OVERLOADS.report_drop(Resource.DNS, Flow(host, "", METHOD))
            return False
        on_response = partial(self._send_or_resolve, udp, data, client, ancillary, time.perf_counter())
        if self._missing is None:
            on_response(None, 0.0)
        else:
            self._missing.submit(data, on_response)
        return True

    def _send_or_resolve(
        self,
        udp: socket.socket,
        data: bytes,
        client: Any,
        ancillary: Ancillary,
        arrived: float,
        response: bytes | None,
        seconds: float,
    ) -> None:
        """Send the response for a missing name, which took `seconds` of CPU time; without one, start the resolver."""
        if response is None:
            self._tasks.run("answering a query", self._answer(udp, data, client, ancillary))
            return
        host = peer_host(client)
        self._pending.remove(host)
        with contextlib.suppress(OSError):
            send_response(udp, response, client, ancillary)
        self._times.add((time.perf_counter() - arrived) * 1000.0)
        self._packets += 1
        if self._packets % SAMPLE_INTERVAL == 0:
            LOAD.add_sample(host, METHOD, seconds, len(response), SAMPLE_INTERVAL)

    async def _respond(
        self, data: bytes, udp: bool, client: str, is_gone: Callable[[], bool] = is_never_gone
    ) -> bytes | None:
        started = time.perf_counter()
        try:
            usage = Usage(client, False, is_gone)
            usage.name(METHOD, "", "")
            response = await account_for(
                usage, self.responses.respond(data, udp, client), lambda sent: len(sent or b"")
            )
        except Exception:
            log.exception("a DNS query failed")
            response = echo_error(data, SERVFAIL)  # Without a response the client would wait and retry.
        times = self._reverse_times if _ARPA_SUFFIX in data.lower() else self._times
        times.add((time.perf_counter() - started) * 1000.0)
        return response

    async def _answer(self, udp: socket.socket, data: bytes, client: Any, ancillary: Ancillary) -> None:
        host, deadline = peer_host(client), time.monotonic() + UDP_PATIENCE

        def is_gone() -> bool:
            is_late = time.monotonic() > deadline
            if is_late:
                self._pending.note_flood(host)
            return is_late

        try:
            if OVERLOADS.is_delaying(Resource.CPU, flow := Flow(host, "", METHOD)):
                async with asyncio.timeout(UDP_PATIENCE):
                    await checkpoint(flow=flow)
            response = await self._respond(data, True, host, is_gone)
        except TimeoutError:
            self._pending.note_flood(host)
            return
        finally:
            self._pending.remove(host)
        if response is not None:
            with contextlib.suppress(OSError):
                send_response(udp, response, client, ancillary)

    async def _serve_tcp(self, stream: ClientStream) -> None:
        reader, writer, flow = stream.reader, stream.writer, Flow(stream.host, "", METHOD)
        with contextlib.suppress(OSError, TimeoutError, asyncio.IncompleteReadError):
            while True:
                async with asyncio.timeout(TCP_TIMEOUT):
                    length = int.from_bytes(await reader.readexactly(2), "big")
                    data = await reader.readexactly(length)
                stream.mark_busy()
                await checkpoint(flow=flow)  # Thousands of queries may be buffered, and reading those never yields.
                response = await self._respond(data, False, stream.host, writer.is_closing)
                if response is None:
                    return
                send(writer, len(response).to_bytes(2, "big") + response)
                async with asyncio.timeout(TCP_TIMEOUT):
                    await writer.drain()
                stream.mark_served()
