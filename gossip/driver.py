"""`Gossip`: a member of a pool on real sockets: UDP for packets, TCP for state exchanges, or mesh gateways for both.

The core gets the time of the monotonic clock rather than the event loop's, which uvloop counts in whole milliseconds:
too coarse for measuring round trips.
"""

import asyncio
import contextlib
import logging
import math
import random
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import islice
from pathlib import Path

from eventloop.bind_errors import opening
from eventloop.buffer_limits import BufferLimiter
from eventloop.offload import Unanswered, run_or_offload
from eventloop.reserved_ports import bind_listeners
from eventloop.stream_server import ClientStream, StreamServer
from eventloop.tasks import Tasks
from gossip import wire
from gossip.addresses import MAX_READ, describe_error, member_name, resolve
from gossip.core import Core
from gossip.interface import (
    Member,
    MemberEndpoint,
    MemberEvent,
    Notice,
    Output,
    PushPull,
    QueryReceived,
    QueryResponseReceived,
    SendPacket,
    Settings,
    Status,
    StreamPing,
    UserEvent,
)
from gossip.notices import NoticeThrottle
from gossip.serf import key_queries
from gossip.serf import snapshot as serf_snapshot
from gossip.serf.key_queries import KeyReport
from gossip.serf.queries import Query
from gossip.serf.snapshot import PoolSnapshot
from gossip.streams import EnvelopeError, StreamMessage, StreamReader, error_message
from gossip.transport import GatewayTransport, Transport
from gossip.wire import GossipError
from model.durable_files import make_directory, write_atomically
from model.go.errors import format_address
from rpc.addresses import listen_hosts
from rpc.streams import send

log = logging.getLogger("lictor.gossip")

MIN_TICK, MAX_TICK = 0.025, 0.1
"""Bounds on the minimum seconds between ticks, which is a quarter of the pool's gossip interval."""
MAX_PAUSE = 1.0
"""Maximum seconds between ticks."""
METHOD = "Gossip"
"""The method name of gossip in reports of overloads."""
MAX_STREAMS = 128
MAX_BUFFERED = 64 << 20
"""Maximum total bytes buffered by all open streams."""
LARGE_STREAM, MAX_LARGE_STREAMS = 256 << 10, 4
"""Size in bytes above which a state is slow to read, and the limit on concurrent incoming streams of that size.

Further ones are rejected, so that some finish before their timeout when thousands of members rejoin at once.
"""
SNAPSHOT_INTERVAL, LARGE_POOL_SNAPSHOT_INTERVAL = 0.5, 60.0
"""Seconds from a change until the snapshot is written; a large pool has constant churn."""
MEMBERS_PER_TURN = 500
PROBE_TIMEOUT = 3.0
"""Seconds to wait for a member's response to `probe`."""
JOIN_HEDGE_DELAY = 1.0
"""Seconds to wait for a member before also joining the next one."""
NAME_CONFLICT_TTL = 120.0
"""Seconds to remember another agent that uses this agent's name; every state exchange repeats its claim."""

Event = MemberEvent | UserEvent | QueryReceived
_STREAM_ERRORS = (OSError, GossipError, TimeoutError, asyncio.IncompleteReadError)


class JoinError(Exception):
    """No member could be joined; the text lists each address with its reason.

    `reasons` holds a short reason for each address.
    """

    def __init__(self, text: str, reasons: Iterable[str] = ()) -> None:
        super().__init__(text)
        self.reasons = list(reasons) or [text]


class Gossip:
    """One member.

    Args:
        settings: its identity; `settings.port` 0 takes any free port.
        bind: the address to listen on.
        snapshot: a file with the pool's members, so that a restart finds it again; None for none.
        rejoin_after_leave: rejoin that pool even if this member left it on purpose.
        pool: the pool's name in logs.
        gateway_transport: the transport to members that cannot be reached at their addresses.
    """

    def __init__(
        self,
        settings: Settings,
        bind: str,
        snapshot: Path | None = None,
        rejoin_after_leave: bool = False,
        pool: str = "lan",
        gateway_transport: GatewayTransport | None = None,
    ) -> None:
        self._settings = settings
        self._bind = bind
        self._snapshot_path = snapshot
        self._rejoin_after_leave = rejoin_after_leave
        self._core: Core | None = None
        self._callbacks: list[Callable[[Event], None]] = []
        self._transport = Transport(bind, gateway_transport, self.packet_received)
        self._tcp = StreamServer(self._serve_accepted, MAX_STREAMS, METHOD, log, reserve_share=0.5)
        self._ticker: asyncio.TimerHandle | None = None
        self._next_tick = 0.0
        self._tasks = Tasks(log)
        self._query_events: dict[int, asyncio.Event] = {}
        self._buffered = BufferLimiter(MAX_BUFFERED, MAX_BUFFERED)
        self._tick_seconds = min(MAX_TICK, max(MIN_TICK, settings.timing.gossip_interval / 4))
        self._last_snapshot = PoolSnapshot()
        self._snapshot_text = ""
        """The snapshot that was last read or made, without the members that `force-leave` has removed since."""
        self._next_snapshot = math.inf
        self._large_streams = BufferLimiter(MAX_LARGE_STREAMS, MAX_LARGE_STREAMS)
        self._write_lock = asyncio.Lock()
        self._snapshot_writes = Tasks(log)
        """Not cancelled at the end, but awaited."""
        self._left = False
        self._stopped = False
        self._log = logging.getLogger(f"lictor.gossip.{pool}")
        self._notices = NoticeThrottle(self._log.warning)

    # Lifecycle

    async def start(self) -> None:
        """Start listening. Raises CannotOpen when the port is in use."""
        port = self._settings.port
        try:
            for host in listen_hosts(self._bind, self._settings.address):
                with opening("gossip", host, port):
                    for listener in await bind_listeners(host, port):
                        port = port or listener.getsockname()[1]
                        await self._tcp.listen(listener)
                    await self._transport.open(host, port)
        except OSError:
            await self._close_ports()
            raise
        self._settings.port = port
        self._core = Core(self._settings, random.Random(), time.monotonic())
        self._load_snapshot()
        self._schedule()

    @property
    def core(self) -> Core:
        """The protocol's state; raises RuntimeError before `start`."""
        if self._core is None:
            raise RuntimeError("gossip has not been started")
        return self._core

    @property
    def key(self) -> bytes:
        """The key with which this member encrypts; b"" without encryption."""
        keyring = self._settings.envelope.keyring
        return keyring.primary if keyring is not None else b""

    @property
    def installed_keys(self) -> list[bytes]:
        """All keys, the primary one first."""
        keyring = self._settings.envelope.keyring
        return keyring.keys if keyring is not None else []

    @property
    def is_started(self) -> bool:
        """True once `start` has succeeded."""
        return self._core is not None

    async def stop(self) -> None:
        """Stop without leaving: the others will detect this member as failed."""
        if self._stopped:
            return
        self._stopped = True
        if self._ticker is not None:
            self._ticker.cancel()
        await self._close_ports()
        await self._tasks.close()
        await self._snapshot_writes.wait()
        if not self._left:
            await self.write_snapshot()

    async def _close_ports(self) -> None:
        self._transport.close()
        await self._tcp.close()

    async def leave(self) -> None:
        """Broadcast that this member is leaving, wait for the message to propagate, then `stop`."""
        core = self.core
        if self._left:
            return
        self._left = True
        await self.write_snapshot()
        core.broadcast_leave()
        self._flush()
        await self._wait_for_broadcasts(5.0)
        core.leave()
        self._flush()
        await self._wait_for_broadcasts(5.0)
        if core.has_live_peers:
            await asyncio.sleep(core.timing.propagate_delay)

    async def _wait_for_broadcasts(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while self.core.pending_broadcasts and self.core.has_live_peers and time.monotonic() < deadline:
            await asyncio.sleep(0.02)

    def _schedule(self) -> None:
        """Schedule `_tick` for the next deadline, which the last event may have moved earlier."""
        now = time.monotonic()
        soonest = now + self._tick_seconds
        if self._stopped or (self._ticker is not None and self._next_tick <= soonest):
            return
        due = max(soonest, min(self.core.deadline, self._next_snapshot, now + MAX_PAUSE))
        if self._ticker is not None:
            if self._next_tick <= due:
                return
            self._ticker.cancel()
        self._next_tick = due
        self._ticker = asyncio.get_running_loop().call_later(due - now, self._tick)

    def _tick(self) -> None:
        self._ticker = None
        now = time.monotonic()
        if now >= self._next_snapshot:
            self._next_snapshot = math.inf
            if not self._left:
                self._snapshot_writes.run("writing the snapshot of members", self.write_snapshot())
        self.core.tick(now)
        self._flush()

    # Interface

    def on_event(self, callback: Callable[[Event], None]) -> None:
        """Register a callback for every member event and user event."""
        self._callbacks.append(callback)

    def members(self) -> list[Member]:
        """Return all members of a small pool, sorted by name; none before `start`."""
        return self._core.members() if self._core is not None else []

    async def list_members(self) -> list[Member]:
        """Return all members, sorted by name, yielding to other tasks periodically."""
        members: list[Member] = []
        remaining = self.core.iter_members()
        while True:
            members += (batch := list(islice(remaining, MEMBERS_PER_TURN)))
            if len(batch) < MEMBERS_PER_TURN:
                return members
            await asyncio.sleep(0)

    def servers(self) -> list[Member]:
        """Return the servers among the members, sorted by name; none before `start`."""
        return self._core.servers() if self._core is not None else []

    def member(self, name: str) -> Member | None:
        """Return the member with a name."""
        return self.core.member(name)

    def is_alive(self, name: str) -> bool:
        """Return whether there is a member with this name that has neither left nor failed."""
        entry = self.core.pool.serf.get(name)
        return entry is not None and entry.status is Status.ALIVE

    @property
    def size(self) -> int:
        """The number of members that are not gone, this one included; 0 before `start`."""
        return self._core.live_members if self._core is not None else 0

    @property
    def local(self) -> Member:
        """This member."""
        member = self.core.member(self.core.name)
        assert member is not None
        return member

    def stats(self) -> dict[str, str]:
        """Return statistics in the format of `consul info`'s serf section."""
        return self.core.stats()

    @property
    def tags(self) -> Mapping[str, str]:
        """This member's tags."""
        return self.core.settings.tags

    def set_tags(self, tags: dict[str, str]) -> None:
        """Change this member's tags. Raises GossipError when they are too large."""
        self.core.set_tags(tags)
        self._flush()

    @property
    def name_conflict(self) -> str:
        """`ip:port` of another agent that recently claimed this agent's name, or ""."""
        address, when = self._core.pool.name_conflict if self._core is not None else ("", 0.0)
        return address if address and time.monotonic() - when < NAME_CONFLICT_TTL else ""

    def fire(self, name: str, payload: bytes, coalesce: bool = False) -> None:
        """Send a user event. Raises GossipError when it is too large."""
        self.core.fire(name, payload, coalesce)
        self._flush()

    def force_leave(self, name: str, prune: bool = False) -> bool:
        """Declare that a failed member has left; return False for an unknown name."""
        is_known = self.core.force_leave(name, prune, time.monotonic())
        if not is_known and (text := serf_snapshot.without_member(self._snapshot_text, name)) != self._snapshot_text:
            # It has not responded since this start, and the next one would try it again.
            is_known, self._snapshot_text, self._next_snapshot = True, text, time.monotonic()
        self._flush()
        return is_known

    def forget_outsiders(self) -> None:
        """Drop the servers that are gone and would not be admitted again, without telling other members."""
        for member in self.servers():
            if member.status in (Status.FAILED, Status.LEFT) and self._settings.find_outsider(member):
                self.core.serf.remove_member(member.name, is_forced=True)
        self._flush()

    async def keys(self, operation: str, key: bytes = b"", relay_factor: int = 0) -> KeyReport:
        """List or change all members' keys (`key_queries.OPERATIONS`), and wait for all responses or the timeout.

        Gossip misses a member now and then, so those that are silent after half of the time are asked directly.
        Raises GossipError when the key is too large for a query.
        """
        core = self.core
        members, known = core.live_members, list(filter(self.is_alive, core.pool.serf))
        payload = key_queries.encode_request(key) if operation != key_queries.LIST else b""
        query = core.start_query(operation, payload, relay_factor, time.monotonic())
        await self._wait_for_responses(query, members, (time.monotonic() + query.deadline) / 2)
        responses = dict(query.responses)
        # The response of a new member that is still unknown here must not count for a silent one.
        if silent := [name for name in known if name not in responses and self.is_alive(name)]:
            direct = core.start_query(operation, payload, relay_factor, time.monotonic(), members=silent)
            await self._wait_for_responses(direct, len(silent), query.deadline)
            responses = direct.responses | query.responses
        return key_queries.build_report(max(members, len({*responses, *silent})), responses, silent)

    async def query(self, name: str, payload: bytes, members: Collection[str] | None = None) -> dict[str, bytes]:
        """Send a query to all members or directly to `members`; return the responses that arrive in time, by member.

        Raises GossipError when it is too large.
        """
        core = self.core
        expected = self.size if members is None else sum(map(self.is_alive, set(members)))
        query = core.start_query(name, payload, 0, time.monotonic(), members=members)
        await self._wait_for_responses(query, expected, query.deadline)
        return query.responses

    def respond(self, query: QueryReceived, payload: bytes) -> None:
        """Respond to a query; a response too large for a packet is dropped."""
        self.core.respond(query, payload)
        self._flush()

    async def _wait_for_responses(self, query: Query, expected: int, deadline: float) -> None:
        """Wait until `expected` members have responded, or until a time of the monotonic clock."""
        response_event = self._query_events[query.number] = asyncio.Event()
        self._flush()
        try:
            async with asyncio.timeout(max(0.0, deadline - time.monotonic())):
                while len(query.responses) < expected:
                    await response_event.wait()
                    response_event.clear()
        except TimeoutError:
            pass  # Report the responses so far.
        finally:
            self._query_events.pop(query.number, None)

    async def join(self, addresses: Iterable[str]) -> int:
        """Exchange state with members at `host[:port]`; return how many exchanges succeeded.

        Raises JoinError when none did.
        """
        count = 0
        errors, reasons = [], []

        async def join_member(target: tuple[str, int], name: str) -> None:
            nonlocal count
            try:
                await self._exchange(MemberEndpoint(target, name), join=True)
                count += 1
            except _STREAM_ERRORS as error:
                reason = describe_error(error, target)
                errors.append(f"Failed to join {target[0]}:{target[1]}: {reason}")
                place = format_address(*target)
                reasons.append(f"{place}: {reason.removeprefix(f'dial tcp {place}: ').removeprefix('connect: ')}")

        async with asyncio.TaskGroup() as attempts:
            for address in addresses:
                try:
                    targets = await resolve(address, self._settings.port)
                except OSError as error:
                    errors.append(f"Failed to resolve {address}: {error}")
                    reasons.append(f"{address}: {error}")
                    continue
                for target in targets:
                    attempt = attempts.create_task(join_member(target, member_name(address)))
                    await asyncio.wait((attempt,), timeout=JOIN_HEDGE_DELAY)
        if count:
            self.core.on_joined()
            self._flush()
        elif errors:
            error_list = "\n\t".join(f"* {error}" for error in errors)
            raise JoinError(f"{len(errors)} error{'s' * (len(errors) > 1)} occurred:\n\t{error_list}\n\n", reasons)
        return count

    @property
    def remembered_addresses(self) -> list[str]:
        """`ip:port` of the members that were alive when this agent last stopped."""
        return list(self._last_snapshot.alive.values())

    async def probe(self, place: tuple[str, int], name: str = "") -> str:
        """Ping a member over TCP, without `name` any; return why it did not respond, "" if it did."""
        message = wire.message(wire.PING, {"Node": name, "SeqNo": 0})
        try:
            async with asyncio.timeout(PROBE_TIMEOUT):
                await self._request(MemberEndpoint(place, name), [message])
        except _STREAM_ERRORS as error:
            return describe_error(error, place)
        return ""

    async def rejoin(self) -> int:
        """Join the members of the snapshot, until one responds."""
        alive = self._last_snapshot.alive.items()
        addresses = [f"{name}/{address}" for name, address in alive if name != self._settings.name]
        random.shuffle(addresses)
        for address in addresses:
            with contextlib.suppress(JoinError):
                return await self.join([address])
        return 0

    # Outputs of the core

    def _flush(self) -> None:
        core = self.core
        while core.outbox:
            outputs, core.outbox = core.outbox, []
            for output in outputs:
                self._process_output(output)
        self._schedule()

    def _process_output(self, output: Output) -> None:
        if isinstance(output, SendPacket):
            self._send(output)
        elif isinstance(output, PushPull):
            self._tasks.run("a state exchange", self._exchange_in_background(output))
        elif isinstance(output, StreamPing):
            self._tasks.run("a ping over TCP", self._stream_ping(output))
        elif isinstance(output, QueryResponseReceived):
            if output.number in self._query_events:
                self._query_events[output.number].set()
        elif isinstance(output, Notice):
            self._notices.report(output, time.monotonic())
        else:
            if isinstance(output, MemberEvent) and output.is_forced:
                self._snapshot_text = serf_snapshot.without_member(self._snapshot_text, output.member.name)
            is_urgent = self.size <= serf_snapshot.MAX_WRITTEN or not isinstance(output, MemberEvent)
            delay = SNAPSHOT_INTERVAL if is_urgent else LARGE_POOL_SNAPSHOT_INTERVAL
            self._next_snapshot = min(self._next_snapshot, time.monotonic() + delay)
            for callback in self._callbacks:
                try:
                    callback(output)
                except Exception:
                    self._log.exception("cannot handle a gossip event")

    def _send(self, packet: SendPacket) -> None:
        try:
            self._transport.send(packet)
        except (OSError, ValueError) as error:
            # A member may advertise any address, even one of the other IP family; that must not affect other members.
            host, port = packet.address
            self._notices.report(Notice(f"cannot send to {host}:{port}: {error}", f"{host}:{port}"), time.monotonic())

    def packet_received(self, data: bytes, sender: tuple[str, int]) -> None:
        """Handle a datagram."""
        if self._core is not None and not self._stopped:
            self._core.receive_packet(data, sender, time.monotonic())
            self._flush()

    # Streams

    async def _exchange_in_background(self, output: PushPull) -> None:
        try:
            await self._exchange(MemberEndpoint(output.address, output.node), output.join)
        except _STREAM_ERRORS as error:
            self._log.debug("push/pull failed: address=%s:%d error=%s", *output.address, error)

    async def _request(self, place: MemberEndpoint, parts: Iterable[bytes]) -> StreamMessage:
        """Dial a member, send a message, and return the response. Raises GossipError, OSError, IncompleteReadError."""
        envelope = self._settings.envelope
        reader, writer = await self._transport.dial(place)
        try:
            send(writer, envelope.wrap_stream(await _join_parts(parts), dialled=True))
            await writer.drain()
            return await self._read(reader, StreamReader(envelope, dialled=True), place.address[0])
        finally:
            writer.close()

    async def _exchange(self, place: MemberEndpoint, join: bool) -> None:
        core = self.core
        async with asyncio.timeout(core.timing.stream_timeout):
            response = await self._request(place, core.exchange.encode_steps(join))
        if response.kind == wire.ERROR:
            raise GossipError(f"remote error: {wire.string_field(response.fields, 'Error')[:500]}")
        if response.kind != wire.PUSH_PULL:
            raise GossipError(f"received invalid msgType ({response.kind}), expected pushPullMsg (6)")
        if outsider := self._find_outsider(response, place.address[0]):
            raise GossipError(f"merge refused: {outsider}")
        await self._merge(response, join)

    def _find_outsider(self, state: StreamMessage, sender: str) -> str:
        """Return why a state is that of another pool; "" if it is not. Raises GossipError."""
        if outsider := self.core.exchange.find_outsider(state.nodes):
            self.core.exchange.correct_predecessor(state.nodes, sender)
            self._flush()
        return outsider

    async def _stream_ping(self, ping: StreamPing) -> None:
        with contextlib.suppress(*_STREAM_ERRORS):
            async with asyncio.timeout(ping.timeout):
                message = wire.message(wire.PING, {"Node": ping.node, "SeqNo": ping.sequence})
                response = await self._request(MemberEndpoint(ping.address, ping.node), [message])
            if response.kind == wire.ACK and wire.int_field(response.fields, "SeqNo") == ping.sequence:
                self.core.on_stream_ack(ping.sequence)
                self._flush()

    async def _serve_accepted(self, stream: ClientStream) -> None:
        await self.serve_stream(stream.reader, stream.writer, stream.mark_busy)

    async def serve_stream(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, on_data: Callable[[], None] = lambda: None
    ) -> None:
        """Serve the request on a stream, and call `on_data` as it arrives.

        The caller limits the number of streams, and closes them.
        """
        core, peer = self._core, writer.get_extra_info("peername")
        if core is None or not peer:
            return
        try:
            if not self._settings.allowed(str(peer[0])):
                raise GossipError("its address is not in the allowed CIDRs")
            async with asyncio.timeout(core.timing.stream_timeout):
                await self._serve_request(reader, writer, peer[0], on_data)
        except (GossipError, TimeoutError, asyncio.IncompleteReadError) as error:
            problem = str(error) if isinstance(error, GossipError) else "the stream ended early or took too long"
            notice = Notice(f"failed to receive: {problem} from={peer[0]}:{peer[1]}", f"{peer[0]} {problem}")
            self._notices.report(notice, time.monotonic())
        except OSError as error:
            self._log.debug("gossip stream failed: address=%s error=%s", peer, error)

    async def _serve_request(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, host: str, on_data: Callable[[], None]
    ) -> None:
        core, envelope = self.core, self._settings.envelope
        try:
            message = await self._read(reader, StreamReader(envelope, dialled=False), host, on_data)
        except EnvelopeError as error:
            send(writer, envelope.wrap_stream(error_message(str(error)), dialled=False))
            await writer.drain()
            raise
        if message.kind == wire.PING:
            target = wire.string_field(message.fields, "Node")
            if target in ("", core.name):
                body = {"Payload": None, "SeqNo": wire.int_field(message.fields, "SeqNo", 1 << 32)}
                send(writer, envelope.wrap_stream(wire.message(wire.ACK, body), dialled=False))
                await writer.drain()
        elif message.kind == wire.PUSH_PULL:
            if outsider := self._find_outsider(message, host):
                # It must not learn of this pool's members.
                send(writer, envelope.wrap_stream(error_message(f"merge refused: {outsider}"), dialled=False))
                await writer.drain()
                raise GossipError(f"merge refused: {outsider}")
            state = await _join_parts(core.exchange.encode_steps(message.join))
            send(writer, envelope.wrap_stream(state, dialled=False))
            await writer.drain()
            await self._merge(message, message.join)

    async def _merge(self, remote: StreamMessage, join: bool) -> None:
        """Merge another member's state, yielding to other tasks periodically. Raises GossipError."""
        for _ in self.core.merge_steps(remote.nodes, remote.user, join, time.monotonic()):
            self._flush()
            await asyncio.sleep(0)
        self._flush()

    async def _read(
        self, reader: asyncio.StreamReader, parser: StreamReader, host: str, on_data: Callable[[], None] = lambda: None
    ) -> StreamMessage:
        """Read the message that `host` sends on a stream. Raises GossipError, IncompleteReadError."""
        buffered, is_large = 0, False
        try:
            while True:
                chunk = await reader.read(MAX_READ)
                if not chunk:
                    raise asyncio.IncompleteReadError(b"", None)
                on_data()
                if not self._buffered.take(host, len(chunk)):
                    raise GossipError("too much data is arriving on all streams at once")
                buffered += len(chunk)
                if buffered > LARGE_STREAM and not is_large and not parser.is_dialled:
                    is_large = self._large_streams.take(host, 1)
                    if not is_large:
                        raise GossipError("too many large states at once")
                message = await _parse(parser, chunk)
                if message is not None:
                    return message
        finally:
            self._buffered.release(host, buffered)
            self._large_streams.release(host, int(is_large))

    # The snapshot

    def _load_snapshot(self) -> None:
        """Continue from the snapshot of an earlier run."""
        if self._snapshot_path is None:
            return
        try:
            with self._snapshot_path.open("rb") as file:
                text = file.read(serf_snapshot.MAX_BYTES).decode("utf-8", "replace")
        except OSError:
            return
        self._snapshot_text = text
        snapshot = self._last_snapshot = serf_snapshot.parse(text, self._rejoin_after_leave)
        self.core.restore_clocks(snapshot.clock, snapshot.event_clock, snapshot.query_clock)

    async def write_snapshot(self) -> None:
        """Write the snapshot, in a thread; concurrent writes are serialized."""
        async with self._write_lock:
            text, path = self._make_snapshot(), self._snapshot_path
            if text and path is not None:
                self._snapshot_text = text
                try:
                    make_directory(path.parent)
                    await asyncio.to_thread(write_atomically, path, text.encode())
                except OSError as error:
                    self._log.warning("cannot write the gossip snapshot: error=%s", error)

    def _make_snapshot(self) -> str:
        """Return the snapshot for the next start; "" to keep the one on disk."""
        if self._snapshot_path is None or self._core is None:
            return ""
        core = self._core
        if not core.has_live_peers and self._snapshot_path.exists() and not self._left:
            return self._snapshot_text  # Alone after a network failure, the old one is more useful than an empty one.
        others = core.pool.random_nodes(serf_snapshot.MAX_WRITTEN, lambda node: not node.is_gone)
        names = sorted({node.name for node in others} | core.pool.servers)
        return serf_snapshot.format_snapshot(filter(None, map(core.member, names)), core.name, core.clocks, self._left)


async def _join_parts(parts: Iterable[bytes]) -> bytes:
    """Assemble a message from parts that are slow to build, yielding to other tasks periodically."""
    made = []
    for part in parts:
        made.append(part)
        await asyncio.sleep(0)
    return b"".join(made)


async def _parse(parser: StreamReader, chunk: bytes) -> StreamMessage | None:
    """Parse more bytes of a stream, yielding to other tasks periodically. Raises GossipError."""
    steps = parser.parse_steps(chunk)
    result: bytes | None = None
    try:
        while True:
            call = steps.send(result)
            result = await run_or_offload(call) if call is not None else None
            await asyncio.sleep(0)
    except StopIteration as done:
        message: StreamMessage | None = done.value
        return message
    except Unanswered as error:
        raise GossipError(f"a compressed stream is too large: {error}") from None
