"""The server's end of `rpc.views`: reads an agent's requests, and sends it rounds.

A round is as good as a read in the default mode. A follower therefore compares its state with the leader's before and
after it collects one, as for blocking queries (`server.query.follower_reads`), and suspends its streams if it cannot.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from itertools import islice

from eventloop.fairness import Slices, take_turn
from eventloop.tasks import race
from model.codec.wire import WireError, pack, unpack
from model.methods import METHODS
from model.structs.base import Query
from rpc import views
from rpc.frames import FrameReader, encode_frame
from rpc.views import Message, Request, Settings, Subscribe, Update, encode_key
from server.endpoints.views.sources import Sources
from server.endpoints.views.subscriber import Restored, Round, Subscriber
from server.query.dispatch import Dispatcher
from server.query.reads import can_serve_reads
from server.query.routing import MAX_LAG

Read = Callable[[], Awaitable[bytes]]
Write = Callable[[bytes], Awaitable[None]]

RECHECK = 0.5
"""Seconds between checks of whether the state is as good as the leader's."""
MESSAGE_BYTES = 64 << 10
"""The size of rows from which they are sent before their round ends."""
NEW_PER_ROUND = 64
"""Subscriptions that begin in one round: while an agent starts thousands, the first ones already get their changes."""
MAX_QUEUED = 4 * views.MAX_SUBSCRIPTIONS
"""Subscriptions that the requests of an agent may name while they wait for a round."""


class ViewStreams:
    """The streams of a server."""

    def __init__(self, context: Dispatcher) -> None:
        self.context = context
        self.sources = Sources()
        self._streams: dict[_Stream, None] = {}
        self._timer: asyncio.TimerHandle | None = None

    async def serve(self, read: Read, write: Write, client: str) -> None:
        """Serve an agent until its stream ends. Raises OSError, WireError."""
        stream = _Stream(self, write, client)
        self._streams[stream] = None
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(RECHECK, self._supervise)
        try:
            with contextlib.suppress(Restored):
                await race(stream.read_requests(read), stream.send_rounds())
        finally:
            del self._streams[stream]
            stream.subscriber.close()

    @property
    def is_leading(self) -> bool:
        """Whether this server answers in the default mode by itself."""
        return can_serve_reads(self.context) and not self.context.raft.staleness

    @property
    def can_be_current(self) -> bool:
        """Whether it leads, or follows closely."""
        return self.is_leading or self.context.reader.follower.can_compare(MAX_LAG)

    async def confirm(self) -> bool:
        """Return whether the state here has all that the leader had when this was called, and the other way round."""
        return self.is_leading or (self.can_be_current and await self.context.reader.follower.pass_barrier())

    def _supervise(self) -> None:
        """Suspend the streams if this server has fallen behind: it then has no changes that would wake them."""
        if not self.can_be_current:
            for stream in self._streams:
                stream.is_due.set()
        self._timer = asyncio.get_running_loop().call_later(RECHECK, self._supervise) if self._streams else None


class _Stream:
    """The stream of one agent."""

    def __init__(self, streams: ViewStreams, write: Write, client: str) -> None:
        self._streams = streams
        self._write = write
        self._client = client
        self.is_due = asyncio.Event()
        self.is_suspended = False
        self.subscriber = Subscriber(streams.context, streams.sources, self.is_due.set, client)
        self._subscribe: dict[int, Subscribe] = {}
        self._unsubscribe: list[int] = []
        self._sync: list[int] = []
        """What the agent has requested, and no round has begun to do."""
        self._mark = 0
        self._settings: Settings | None = None

    async def read_requests(self, read: Read) -> None:
        """Queue requests until the stream ends. Raises OSError, WireError."""
        frames = FrameReader(Request, views.MAX_REQUEST)
        while data := await read():
            for request in frames.feed(data):
                self._queue(request)

    def _queue(self, request: Request) -> None:
        self._mark = request.mark
        self._subscribe.update((item.number, item) for item in request.subscribe)
        self._unsubscribe += (number for number in request.unsubscribe if self._subscribe.pop(number, None) is None)
        self._sync += request.sync
        queued = len(self._subscribe) + len(self._unsubscribe) + len(self._sync)
        if queued > MAX_QUEUED or any(map(_is_too_long, request.subscribe)):
            raise WireError("too many or too long subscriptions")
        if queued:
            self.is_due.set()

    async def send_rounds(self) -> None:
        """Send a round whenever one is due. Raises OSError, Restored."""
        follower = self._streams.context.reader.follower
        while True:
            await self.is_due.wait()
            await take_turn()  # One change may wake thousands.
            # What is requested from now on has a later mark, and belongs into the next round.
            mark, gone, synced = self._mark, self._unsubscribe, self._sync
            numbers, self._unsubscribe, self._sync = list(islice(self._subscribe, NEW_PER_ROUND)), [], []
            new = [self._subscribe.pop(number) for number in numbers]
            await self._confirm()
            self.is_due.clear()
            await self._apply_requests(new, gone, synced)
            collected = await self.subscriber.collect()
            if not self._streams.is_leading and follower.is_ahead:
                await self._confirm()
            await self._send(collected, mark)
            self.is_suspended = False
            if self._subscribe or self._unsubscribe or self._sync:
                self.is_due.set()

    async def _confirm(self) -> None:
        """Wait until the state is as good as the leader's; meanwhile the agent makes calls. Raises Restored."""
        while not await self._streams.confirm():
            self.subscriber.require_same_state()
            if not self.is_suspended:
                self.is_suspended = True
                await self._write(encode_frame(Message(is_suspended=True)))
            await asyncio.sleep(RECHECK)

    async def _apply_requests(self, new: list[Subscribe], gone: list[int], synced: list[int]) -> None:
        subscriber, slices = self.subscriber, Slices()
        for item in new:
            if (args := self._parse_arguments(item)) is None:
                subscriber.refuse(item.number)
            else:
                await subscriber.subscribe(item.number, item.method, args)
        for number in gone:
            subscriber.unsubscribe(number)
            if slices.is_over:
                await slices.pause()
        for number in synced:
            subscriber.sync(number)

    def _parse_arguments(self, item: Subscribe) -> Query | None:
        """Return the arguments of a subscription; None unless this version has a view for exactly these."""
        if item.method not in (views.INSTANCES, views.CHECKS, views.KEYS):
            return None
        try:
            args = unpack(METHODS[item.method].args, item.args)
        except WireError:
            return None
        assert isinstance(args, Query)
        subject = views.subject_of(args, self._streams.context.datacenter)
        return args if subject is not None and pack(subject) == item.args else None

    async def _send(self, collected: Round, mark: int) -> None:
        context, message, size, slices = self._streams.context, Message(), 0, Slices()
        limits = context.limits
        settings = Settings(limits.default_query_time, limits.max_query_time, context.fsm.store.namespaces.enabled)
        if settings != self._settings:
            message.settings = self._settings = settings
        for view in collected.updates:
            started, sent = time.perf_counter(), 0
            flags = view.is_filtered, view.has_default_group
            message.updates.append(
                update := Update(view.view, view.method, view.index, [], [], view.is_new_start, *flags)
            )
            for key, row in view.changes:
                if size > MESSAGE_BYTES:
                    await self._write(encode_frame(message))
                    await slices.pause()
                    update = Update(view.view, view.method, view.index, [], [], False, *flags)
                    message, size = Message(updates=[update]), 0
                    started = time.perf_counter()
                encoded_key, packed = encode_key(key), row.pack() if row is not None else None
                update.keys.append(encoded_key)
                update.rows.append(packed)
                size += (length := len(encoded_key) + len(packed or b""))
                sent += length
            view.load.add(self._client, started, time.perf_counter() - started, sent)
        message.mark, message.attached = mark, collected.attached
        message.ended, message.closed = collected.ended, collected.closed
        await self._write(encode_frame(message))


def _is_too_long(item: Subscribe) -> bool:
    return len(item.args) + len(item.method) > views.MAX_ARGUMENTS
