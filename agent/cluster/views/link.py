"""The stream to one server (`rpc.views`), its subscriptions, and the reads that wait for them.

One rule gives views the guarantees of the default mode: **a read is answered only at the end of a round that has its
view, and whose mark was sent after the read arrived.** Marks are sent in passing while reads wait, so the round that
brings a change usually has one already. Otherwise the read asks for a round, which costs a round trip but no rows.
A *followed* read stays after each reply, and needs no marks: it only has to get every round that changes its view.

One task applies the rounds and answers the reads, so none sees half of a change. A read that cannot be answered here
takes a `Detour`: it is made as a call, which also reports any error.
"""

import asyncio
import contextlib
import itertools
import math
import random
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import msgspec

from agent.cluster.views.rows import Criteria, View, ViewSelection
from eventloop.fairness import Slices
from eventloop.tasks import race
from model.codec.wire import WireError
from model.filter import FilterError
from model.go.durations import SECOND
from model.structs.base import Meta
from rpc.frames import FrameReader, encode_frame
from rpc.messages import MAX_MESSAGE
from rpc.pool import LIVENESS_DELAY
from rpc.session import Stream
from rpc.views import MAX_SUBSCRIPTIONS, SUBSCRIPTIONS_PER_REQUEST, Message, Request, Settings, Subscribe

MARK_DELAY = 0.25
"""Seconds after a read begins to wait until a mark is sent for it, and for all others of that time."""
KEEP = 60.0
"""Seconds for which a subscription or selection is kept without a read, and a refusal is remembered."""
ROUND_TIMEOUT = 10.0
"""Seconds without any message after which a server that owes a round is given up."""
MAX_BYTES = 256 << 20
"""The approximate memory of all views. One that would exceed it is dropped, and its reads are made as calls."""
MAX_SELECTIONS = 64
"""Of one view: each is tested with every change."""

Subject = tuple[str, bytes]
"""The method and the arguments of a subscription."""


class Detour(msgspec.Struct, frozen=True):
    """How a read goes on as a call: its index, and the rest of its wait in nanoseconds.

    `was_lost`: the stream broke, so the index may be of a state that is no longer the servers'.
    """

    index: int
    max_query_time: int
    was_lost: bool = False


OnOutcome = Callable[[Meta | Detour], None]


@dataclass(slots=True, eq=False)
class _Subscription:
    number: int
    subject: Subject
    view: View | None = None
    """None until a round attaches it; otherwise it is among the view's `subscriptions`."""
    waiters: dict["Waiter", None] = field(default_factory=dict)
    used_at: float = 0.0


@dataclass(slots=True, eq=False)
class Waiter:
    """A read that waits for an index above its own. It is among its subscription's `waiters` until `done` is None."""

    subscription: _Subscription
    criteria: Criteria
    index: int
    max_query_time: int
    done: OnOutcome | None
    started: float
    """When its wait began. That of a followed read may begin in the future, and it gets no reply before."""
    least: float | None
    """For a followed read, the minimum seconds between the beginnings of two waits; otherwise None."""
    mark: int = 0
    """The lowest mark of a round that may answer it."""
    is_syncing: bool = False
    """Whether it has asked for a round that has yet to end."""
    is_due: bool = False
    """Whether it gets a reply even if the index is the same."""
    due_at: float = math.inf
    """When `Link._supervise` ends the wait of a followed read, which so needs no timer."""
    timer: asyncio.TimerHandle | None = None

    def stop_timer(self) -> None:
        """Cancel its timer, if it has one."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None

    def cancel(self) -> None:
        """Stop waiting."""
        self.done = None
        self.subscription.waiters.pop(self, None)
        self.stop_timer()


class Link:
    """Views over one stream, which `run` opens. `after_round` is called when the reads of a round are answered."""

    def __init__(self, after_round: Callable[[], None]) -> None:
        self._after_round = after_round
        self._loop = asyncio.get_running_loop()
        self.is_suspended = False
        self._settings = Settings()
        self._subscriptions: dict[Subject, _Subscription] = {}
        self._by_number: dict[int, _Subscription] = {}
        self._numbers = itertools.count(1)
        self._unattached: set[int] = set()
        """The subscriptions that the server has yet to begin."""
        self._refused: dict[Subject, float] = {}
        """When subscriptions were ended."""
        self._views: dict[int, View] = {}
        self._bytes = 0
        self._updated: dict[View, None] = {}
        """The views of the current round."""
        self._syncing: deque[Waiter] = deque()
        """In the order of their marks."""
        self._followed: list[Waiter] = []
        """All followed reads, and those that have just ended."""
        self._request = Request(1)
        """The next one."""
        self._must_send = asyncio.Event()
        self._mark_timer: asyncio.TimerHandle | None = None
        self._heard_at = 0.0
        """When the server last sent something, or began to owe a round."""

    # Reads

    def accepts(self, subject: Subject, is_watcher: bool) -> bool:
        """Return whether a read may wait here. All but those of watchers only use a view that exists."""
        if self.is_suspended:
            return False
        if subject in self._subscriptions:
            return True
        return is_watcher and subject not in self._refused and len(self._subscriptions) < MAX_SUBSCRIPTIONS

    def wait(
        self,
        subject: Subject,
        criteria: Criteria,
        index: int,
        max_query_time: int,
        done: OnOutcome,
        least: float | None,
    ) -> Waiter:
        """Call `done`, in a later loop iteration, with a reply whose index is above `index`, or when the wait ends.

        With `least` the read is followed: after each reply it waits again, until it is cancelled or takes a detour.
        """
        subscription = self._subscriptions.get(subject) or self._subscribe(subject)
        now = subscription.used_at = self._loop.time()
        waiter = Waiter(subscription, criteria, index, max_query_time, done, now, least)
        subscription.waiters[waiter] = None
        if least is not None:
            self._followed.append(waiter)
        view = subscription.view
        if view is None or view.index != index or criteria not in view.selections:
            self._sync(waiter)
        else:
            view.selections[criteria].used_at = now
            self._start_timer(waiter)
            if least is None:
                waiter.mark = self._request.mark
                self._mark_timer = self._mark_timer or self._loop.call_later(MARK_DELAY, self._must_send.set)
        return waiter

    def _subscribe(self, subject: Subject) -> _Subscription:
        subscription = _Subscription(next(self._numbers), subject)
        self._subscriptions[subject] = self._by_number[subscription.number] = subscription
        self._expect_round()
        self._unattached.add(subscription.number)
        self._request.subscribe.append(Subscribe(subscription.number, *subject))
        return subscription

    def _sync(self, waiter: Waiter) -> None:
        """Ask for a round with a read's view."""
        self._expect_round()
        waiter.mark, waiter.is_syncing = self._request.mark, True
        self._syncing.append(waiter)
        self._request.sync.append(waiter.subscription.number)
        self._must_send.set()

    def _expect_round(self) -> None:
        if not self._is_owed_round:
            self._heard_at = self._loop.time()

    @property
    def _is_owed_round(self) -> bool:
        return bool(self._syncing or self._unattached) and not self.is_suspended

    def _seconds_to_wait(self, waiter: Waiter) -> float:
        settings = self._settings
        seconds = waiter.max_query_time / SECOND if waiter.max_query_time > 0 else settings.default_query_time
        return min(seconds, settings.max_query_time)

    def _start_timer(self, waiter: Waiter) -> None:
        """Give a read a timer if its wait may end before the next sweep; most are answered long before that."""
        seconds = self._seconds_to_wait(waiter)
        if waiter.least is not None:  # They end early at random, so that not all are in one round.
            waiter.due_at = min(waiter.due_at, waiter.started + seconds * random.uniform(0.75, 1))
        elif waiter.timer is None and waiter.started + seconds < self._loop.time() + KEEP + LIVENESS_DELAY:
            seconds *= 1 + random.random() / 16  # The jitter of a server.
            waiter.timer = self._loop.call_at(waiter.started + seconds, self._on_due, waiter)

    def _on_due(self, waiter: Waiter) -> None:
        waiter.is_due = True
        waiter.stop_timer()
        if not waiter.is_syncing:
            self._sync(waiter)

    def _finish(self, waiter: Waiter, outcome: Meta | Detour) -> None:
        done = waiter.done
        waiter.cancel()
        waiter.subscription.used_at = self._loop.time()
        if done is not None:
            done(outcome)

    def _wait_again(self, waiter: Waiter, least: float, reply: Meta) -> None:
        """Answer a followed read."""
        waiter.index, waiter.is_due, waiter.due_at = reply.index, False, math.inf
        waiter.started = max(self._loop.time(), waiter.started + least)
        waiter.stop_timer()
        self._start_timer(waiter)
        if waiter.done is not None:
            waiter.done(reply)

    def _divert(self, waiter: Waiter, was_lost: bool = False) -> None:
        left = round((waiter.started + self._seconds_to_wait(waiter) - self._loop.time()) * SECOND)
        self._finish(waiter, Detour(waiter.index, left, was_lost) if left > 0 else Detour(0, 0))

    async def _divert_all(self, subscriptions: list[_Subscription], was_lost: bool = False) -> None:
        slices = Slices()
        for subscription in subscriptions:
            for waiter in list(subscription.waiters):
                self._divert(waiter, was_lost)
                if slices.is_over:
                    await slices.pause()

    # The stream

    async def run(self, open_stream: Callable[[], Awaitable[Stream]], should_end: Callable[[], bool]) -> None:
        """Serve reads until `should_end`, or until none is left; then all take a detour. Raises OSError, RpcError."""
        stream, was_lost = None, False
        try:
            stream = await open_stream()
            was_lost, self._heard_at = True, self._loop.time()
            await race(self._receive(stream), self._send(stream), self._supervise(stream, should_end))
            was_lost = False
        except WireError as error:
            raise ConnectionResetError(f"invalid changes: {error}") from None
        except GeneratorExit:  # A coroutine that is being discarded may neither wait nor start anything.
            self._subscriptions.clear()
            raise
        finally:
            self.is_suspended = True
            if stream is not None:
                stream.abort()
            if self._mark_timer is not None:
                self._mark_timer.cancel()
            self._syncing.clear()
            await self._divert_all(list(self._subscriptions.values()), was_lost)
            for number in list(self._views):
                self._close_view(number)

    async def _send(self, stream: Stream) -> None:
        while True:
            await self._must_send.wait()
            self._must_send.clear()
            if self._mark_timer is not None:
                self._mark_timer.cancel()
                self._mark_timer = None
            request, self._request = self._request, Request(self._request.mark + 1)
            request.sync = list(dict.fromkeys(request.sync))
            while len(request.subscribe) > SUBSCRIPTIONS_PER_REQUEST:  # Only the last part has the new mark.
                part = Request(request.mark - 1, request.subscribe[-SUBSCRIPTIONS_PER_REQUEST:])
                del request.subscribe[-SUBSCRIPTIONS_PER_REQUEST:]
                await stream.write(encode_frame(part))
            await stream.write(encode_frame(request))

    async def _supervise(self, stream: Stream, should_end: Callable[[], bool]) -> None:
        """Give up a server that owes a round, end the waits of followed reads, and drop what is no longer used."""
        swept_at = self._loop.time()
        while True:
            await asyncio.sleep(LIVENESS_DELAY / 2)
            now = self._loop.time()
            if self._is_owed_round and now - self._heard_at > ROUND_TIMEOUT:
                raise ConnectionResetError("the server sends no changes")
            if self._is_owed_round and now - self._heard_at > LIVENESS_DELAY:
                stream.session.check_liveness()
            self._followed = [waiter for waiter in self._followed if waiter.done is not None]
            next_check = now + LIVENESS_DELAY / 2
            for waiter in self._followed:
                if waiter.due_at < next_check:
                    self._on_due(waiter)
            if now >= swept_at + KEEP / 2:
                swept_at = now
                await self._sweep(now - KEEP)
                if should_end() or not (self._subscriptions or self._refused):
                    return

    async def _sweep(self, since: float) -> None:
        slices = Slices()
        self._refused = {subject: ended for subject, ended in self._refused.items() if ended > since}
        for subscription in list(self._subscriptions.values()):
            if not subscription.waiters and subscription.used_at < since and subscription.number in self._by_number:
                self._unsubscribe(subscription)
            for waiter in list(subscription.waiters):
                if waiter.done is not None:
                    self._start_timer(waiter)
                    if subscription.view is not None and waiter.criteria in subscription.view.selections:
                        subscription.view.selections[waiter.criteria].used_at = self._loop.time()
                if slices.is_over:
                    await slices.pause()
        for view in self._views.values():
            view.selections = {criteria: kept for criteria, kept in view.selections.items() if kept.used_at >= since}

    def _unsubscribe(self, subscription: _Subscription) -> None:
        del self._subscriptions[subscription.subject], self._by_number[subscription.number]
        self._attach(subscription, None)
        self._request.unsubscribe.append(subscription.number)
        self._must_send.set()

    def _attach(self, subscription: _Subscription, view: View | None) -> None:
        if subscription.view is not None:
            del subscription.view.subscriptions[subscription.number]
        subscription.view = view
        self._unattached.discard(subscription.number)
        if view is not None:
            view.subscriptions[subscription.number] = subscription

    def _close_view(self, number: int) -> None:
        if (view := self._views.pop(number, None)) is not None:
            self._bytes -= view.size
            for subscription in list(view.subscriptions.values()):
                self._attach(subscription, None)
            view.clear()

    # Rounds

    async def _receive(self, stream: Stream) -> None:
        """Apply the server's messages, until one calls for a new stream. Raises OSError, WireError."""
        frames = FrameReader(Message, MAX_MESSAGE)
        while data := await stream.read_urgently():
            for message in frames.feed(data):
                if message.settings is not None:
                    if self._views and message.settings.has_namespaces != self._settings.has_namespaces:
                        return  # The JSON of all rows changes.
                    self._settings = message.settings
                slices = Slices()
                await self._apply_updates(message, slices)
                if message.is_suspended:
                    self.is_suspended = True
                    self._syncing.clear()
                    await self._divert_all(list(self._subscriptions.values()))
                elif message.mark is not None:
                    await self._end_round(message, message.mark, slices)
                self._heard_at = self._loop.time()
        raise ConnectionResetError("EOF")

    async def _apply_updates(self, message: Message, slices: Slices) -> None:
        has_namespaces = self._settings.has_namespaces
        for update in message.updates:
            view = self._views.get(update.view)
            if view is None:
                view = self._views[update.view] = View()
            if len(update.keys) != len(update.rows):
                raise WireError("keys and rows do not match")
            self._updated[view] = None
            self._bytes -= view.size
            view.begin(update)
            for key, packed in zip(update.keys, update.rows, strict=True):
                view.put(update.method, key, packed, has_namespaces)
                if slices.is_over:
                    await slices.pause()
            if self._bytes + view.size > MAX_BYTES:
                view.give_up()
            self._bytes += view.size
            if slices.is_over:
                await slices.pause()

    async def _end_round(self, message: Message, mark: int, slices: Slices) -> None:
        updated, self._updated = self._updated, {}
        for number, view_number in message.attached:
            if view_number not in self._views:
                raise WireError("a subscription has an unknown view")
            if number in self._by_number:
                self._attach(self._by_number[number], self._views[view_number])
        ended = [self._by_number[number] for number in message.ended if number in self._by_number]
        ended += (item for view in updated if view.is_given_up for item in view.subscriptions.values())
        for subscription in dict.fromkeys(ended):
            self._unsubscribe(subscription)
            if len(self._refused) < MAX_SUBSCRIPTIONS:
                self._refused[subscription.subject] = self._loop.time()
        if ended:
            await self._divert_all(ended)
        for number in message.closed:
            self._close_view(number)
        self.is_suspended = False
        waiters = [
            waiter
            for view in updated
            for subscription in view.subscriptions.values()
            for waiter in subscription.waiters
            if not waiter.is_syncing
        ]
        while self._syncing and self._syncing[0].mark <= mark:
            waiters.append(waiter := self._syncing.popleft())
            waiter.is_syncing = False
        for waiter in waiters:
            if waiter.done is not None:
                view = waiter.subscription.view
                if view is not None and waiter.criteria not in view.selections:
                    await self._select(view, waiter.criteria, slices)
                if waiter.done is not None and not waiter.is_syncing:
                    self._decide(waiter, mark)
            if slices.is_over:
                await slices.pause()
        self._after_round()

    def _decide(self, waiter: Waiter, mark: int) -> None:
        """Answer a read whose view was in the round with this mark, or let it wait."""
        view = waiter.subscription.view
        if view is None:
            return  # A later round begins its subscription, or ends it.
        if (selection := view.selections.get(waiter.criteria)) is None:
            self._divert(waiter)
            return
        now = selection.used_at = self._loop.time()
        if view.index == waiter.index and not waiter.is_due:
            self._start_timer(waiter)
        elif waiter.mark > mark:
            self._sync(waiter)
        elif view.index < waiter.index and not (waiter.is_due and waiter.least is None):
            self._divert(waiter)  # Only a server can tell whether the index is of another state.
        elif waiter.least is None:
            self._finish(waiter, view.reply(selection))
        elif waiter.is_due or now >= waiter.started:
            self._wait_again(waiter, waiter.least, view.reply(selection))
        else:
            waiter.stop_timer()
            waiter.timer = self._loop.call_at(waiter.started, self._on_due, waiter)

    async def _select(self, view: View, criteria: Criteria, slices: Slices) -> None:
        """Add a selection to a view, unless it has too many, or the filter is not valid."""
        if len(view.selections) < MAX_SELECTIONS:
            with contextlib.suppress(FilterError):
                selection = ViewSelection(criteria, self._settings.has_namespaces)
                for key, row in view.rows.items():
                    selection.put(key, row)
                    if slices.is_over:
                        await slices.pause()
                selection.used_at = self._loop.time()
                view.selections[criteria] = selection
