"""A simulated network that delays, loses and cuts. Calls travel as over TCP, Raft's messages individually."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable
from contextvars import Context, ContextVar
from typing import Any

from tests.system.simulation.virtual_time import Process, VirtualLoop

OUTSIDE = ""
"""The host of all clients, which is never cut off."""
CAUSE: ContextVar[Any] = ContextVar("cause", default=None)
"""The client's write for which a call is made; it travels with the call, like a trace."""

Link = tuple[str, str]
Work = Callable[[], Coroutine[Any, Any, Any]]


class Network:
    """Delays messages by up to `slowness` seconds, loses a share `loss` of Raft's, and holds all on a cut link."""

    def __init__(self, loop: VirtualLoop, dice: random.Random) -> None:
        self.slowness = 0.003
        self.loss = 0.0
        self.listeners: dict[str, Process] = {}
        """The processes that accept calls, by host."""
        self._delays: list[tuple[float, float]] = []
        self._loop = loop
        self._dice = dice
        self._cuts: Counter[Link] = Counter()
        self._held: list[tuple[float, Link, Callable[..., None], tuple[Any, ...]]] = []
        self._calls: dict[asyncio.Future[Any], Link] = {}
        self._context = Context()
        """Messages in flight arrive, whatever happens to their sender."""

    def cut(self, links: Iterable[Link]) -> None:
        """Let nothing pass from the first host of each link to the second."""
        self._cuts.update(links)

    def heal(self, links: Iterable[Link]) -> None:
        """Undo a `cut`; what was held arrives."""
        self._cuts -= Counter(links)
        held, self._held = self._held, []
        for since, link, deliver, args in held:
            self.note_delay(since)
            self.carry(link, deliver, *args, since=since)

    def note_delay(self, since: float) -> None:
        """Note that messages may have been held back from some time until now."""
        self._delays.append((self._loop.now, self._loop.now - since))

    def find_longest_delay(self, since: float) -> float:
        """Return the longest time, in seconds, that a message arriving after `since` may have been in flight."""
        return max((seconds for ended, seconds in self._delays if ended > since - 0.1), default=0.0)

    def send(self, link: Link, process: Process, deliver: Callable[[Any], None], message: Any) -> None:
        """Send a message to a process; it may be lost, or overtaken."""
        if link not in self._cuts and not (self.loss and self._dice.random() < self.loss):
            self._loop.call_later(self._dice.random() * self.slowness, deliver, message, context=process.context)

    def carry(self, link: Link, deliver: Callable[..., None], *args: Any, since: float = 0.0) -> None:
        """Deliver something as TCP would: late, if the link is cut."""
        if link in self._cuts:
            self._held.append((since or self._loop.now, link, deliver, args))
        else:
            self._loop.call_later(self._dice.random() * self.slowness, deliver, *args, context=self._context)

    async def call(self, sender: str, receiver: str, work: Work, is_read: bool) -> Any:
        """Have the agent of another host do some work, and return its result. Raises ConnectionError.

        When the caller gives up, a read is cancelled; a write goes on, and may even begin only then.
        """
        outcome: asyncio.Future[Any] = self._loop.create_future()
        cause = CAUSE.get()
        tasks: list[asyncio.Task[Any]] = []

        async def serve() -> None:
            CAUSE.set(cause)
            try:
                self.carry((receiver, sender), _complete, outcome, await work(), None)
            except Exception as error:
                self.carry((receiver, sender), _complete, outcome, None, error)

        def arrive() -> None:
            process = self.listeners.get(receiver)
            if process is None:
                self.carry((receiver, sender), _complete, outcome, None, ConnectionRefusedError("connection refused"))
            elif not (is_read and outcome.done()):
                tasks.append(process.spawn(serve()))

        self._calls[outcome] = sender, receiver
        self.carry((sender, receiver), arrive)
        try:
            return await outcome
        finally:
            del self._calls[outcome]
            if is_read and tasks:
                tasks[0].cancel()

    def reset(self, receiver: str, sender: str | None = None) -> None:
        """Break the connections to a host: those of one sender, or all."""
        for outcome, link in self._calls.items():
            if link[1] == receiver and sender in (None, link[0]):
                self._loop.call_soon(_complete, outcome, None, ConnectionResetError("EOF"), context=self._context)


def _complete(outcome: asyncio.Future[Any], result: Any, error: Exception | None) -> None:
    if not outcome.done():
        outcome.set_result(result) if error is None else outcome.set_exception(error)
