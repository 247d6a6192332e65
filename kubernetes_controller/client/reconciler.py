"""Runs the parts of the controller, as controller-runtime's manager does.

A part declares what it reconciles and what it watches, and has no loop of its own:

    queue = reconciler.add("registering the Pod", self._register, after=[catalog.read])
    queue.watch(informers.pods, self._pod_changed)  # The handler adds keys.

    job = reconciler.add_singleton("updating the entries", self._sync, debounce=0.05, resync=60)
    job.trigger_on(informers.services, when=has_other_ports)
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from typing import Any, Generic, TypeVar, TypeVarTuple

from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from eventloop.change_counter import ChangeCounter
from eventloop.fairness import checkpoint
from eventloop.tasks import Tasks
from http_client.api.protocol import ApiError
from kubernetes_controller.client.api import KubernetesError
from kubernetes_controller.client.signal import Signal

log = logging.getLogger("lictor.kubernetes")

K = TypeVar("K", bound=Hashable)
T = TypeVar("T")
Ts = TypeVarTuple("Ts")
Work = Callable[[], Awaitable[object]]

MIN_BACKOFF, MAX_BACKOFF, MAX_KEY_BACKOFF = 0.2, 3.0, 30.0
"""Seconds before failed work is tried again: at first, at most, and at most for keys, of which thousands may fail."""
LOG_EVERY = 10
"""A failure that repeats is logged once in this many attempts."""


class ReconcileError(Exception):
    """Work cannot be done now. Like the errors of both APIs, it is logged without a traceback."""


class _Failures:
    """The consecutive failures of one piece of work."""

    def __init__(self, max_backoff: float) -> None:
        self._backoff = Backoff(MIN_BACKOFF, max_backoff, UP_TO_HALF_LESS)
        self.error = ""

    def record(self, name: str, error: Exception) -> float:
        """Log a failure; returns the seconds until the next attempt."""
        before, self.error = self.error, str(error) or type(error).__name__
        delay = self._backoff.next_delay()
        if self.error != before or self._backoff.failures % LOG_EVERY == 0:
            is_expected = isinstance(error, ApiError | KubernetesError | ReconcileError)
            log.warning("%s: %s; retrying in %.1f s", name, self.error, delay, exc_info=None if is_expected else error)
        return delay


async def retry(name: str, work: Callable[[], Awaitable[T]]) -> T:
    """Repeat `work` until it succeeds, and return its result."""
    failures = _Failures(MAX_BACKOFF)
    while True:
        try:
            return await work()
        except Exception as error:
            delay = failures.record(name, error)
        await asyncio.sleep(delay)


class WorkQueue(Generic[K]):
    """Reconciles each key that is added until that succeeds, never twice at the same time.

    A key that is added while in progress is reconciled again. The work begins once the handlers have seen the first
    list of every watched informer, and each step in `after` has succeeded.
    """

    concurrency = 16

    def __init__(
        self, name: str, reconcile: Callable[[K], Awaitable[None]], after: Sequence[Work], max_backoff: float
    ) -> None:
        self._name = name
        self._reconcile = reconcile
        self._after = after
        self._max_backoff = max_backoff
        self._watches: list[tuple[Signal[*tuple[Any, ...]], Callable[..., object]]] = []
        self._pending: dict[K, None] = {}
        self._running: set[K] = set()
        self._failures: dict[K, _Failures] = {}
        self._delayed: dict[K, asyncio.TimerHandle] = {}
        self._idle_workers: list[asyncio.Event] = []
        """Each waits for its own event: waking all for one key would cost more than most keys do."""
        self._attempts = ChangeCounter()
        self.started = asyncio.Event()
        self.idle = asyncio.Event()
        """Set while the queue runs, and all keys that were added have been tried."""

    def watch(self, source: Signal[*Ts], handler: Callable[[*Ts], object]) -> None:
        """Subscribe a handler for as long as the queue runs. Handlers catch up in the order of these calls."""
        self._watches.append((source, handler))

    def add(self, key: K) -> None:
        """Add a key whose state has changed."""
        self.cancel_delay(key)
        if self._idle_workers and key not in self._pending and key not in self._running:
            self._idle_workers.pop().set()
        self._pending[key] = None
        self.idle.clear()

    def add_all(self, keys: Iterable[K]) -> None:
        """Add several keys."""
        for key in keys:
            self.add(key)

    def add_after(self, key: K, seconds: float) -> None:
        """Add a key after a delay, unless it changes first or already has a delay."""
        if key not in self._pending and key not in self._delayed:
            self._delayed[key] = asyncio.get_running_loop().call_later(seconds, self.add, key)

    def cancel_delay(self, key: K) -> None:
        """Undo `add_after`."""
        if (timer := self._delayed.pop(key, None)) is not None:
            timer.cancel()

    def error(self, key: K) -> str:
        """Return why the last attempt for a key failed; "" if it did not."""
        return self._failures[key].error if key in self._failures else ""

    def is_done(self, key: K) -> bool:
        """Return whether a key has been reconciled since it was last added."""
        return not (key in self._pending or key in self._running or key in self._failures)

    async def wait_until_done(self, keys: Iterable[K]) -> None:
        """Wait until each of the keys has been reconciled."""
        for key in keys:
            while not self.is_done(key):
                await self._attempts.wait()

    async def run(self) -> None:
        """Process keys until cancelled."""
        for source, _ in self._watches:
            await source.wait_until_synced()
        async with contextlib.AsyncExitStack() as subscriptions:
            for source, handler in self._watches:
                await subscriptions.enter_async_context(source.subscribe(handler))
            for step in self._after:
                await retry(self._name, step)
            self.started.set()
            async with asyncio.TaskGroup() as workers:
                for _ in range(self.concurrency):
                    workers.create_task(self._run_worker())

    async def _run_worker(self) -> None:
        while True:
            await checkpoint()
            for key in self._pending:
                if key not in self._running:
                    await self._process(key)
                    break
            else:
                if not self._running:
                    self.idle.set()
                self._idle_workers.append(wakeup := asyncio.Event())
                await wakeup.wait()

    async def _process(self, key: K) -> None:
        del self._pending[key]
        self._running.add(key)
        try:
            await self._reconcile(key)
            self._failures.pop(key, None)
        except Exception as error:
            failures = self._failures.setdefault(key, _Failures(self._max_backoff))
            self.add_after(key, failures.record(self._name if key is None else f"{self._name} {key}", error))
        finally:
            self._running.discard(key)
            self._attempts.advance()


class Singleton(WorkQueue[None]):
    """Work without keys, which runs at the start and after every trigger; see `KubernetesReconciler.add_singleton`."""

    concurrency = 1

    def __init__(
        self, name: str, work: Work, after: Sequence[Work], max_backoff: float, debounce: float, resync: float | None
    ) -> None:
        async def reconcile(key: None) -> None:
            if debounce:
                await asyncio.sleep(debounce)
                self._pending.clear()
            await work()
            if resync is not None:
                self.add_after(None, resync)

        super().__init__(name, reconcile, after, max_backoff)
        self.triggers = 0
        """The number of triggers so far, by which the work can tell a change from a resync."""
        self.add(None)

    def trigger(self) -> None:
        """Run the work again."""
        self.triggers += 1
        self.add(None)

    def trigger_on(self, source: Signal[*Ts], when: Callable[[*Ts], bool] | None = None) -> None:
        """Watch a source, and run the work again after its changes; with `when`, only after those that it accepts."""
        self.watch(source, lambda *change: self.trigger() if when is None or when(*change) else None)


class KubernetesReconciler:
    """Collects the work of parts, and then runs it. Each `name` is for the log, such as "registering the Pod"."""

    def __init__(self) -> None:
        self._work: list[tuple[str, Callable[[], Awaitable[None]]]] = []

    def add(self, name: str, reconcile: Callable[[K], Awaitable[None]], *, after: Sequence[Work] = ()) -> WorkQueue[K]:
        """Add work that is done for one key at a time."""
        queue = WorkQueue(name, reconcile, after, MAX_KEY_BACKOFF)
        self.keep(name, queue.run)
        return queue

    def add_singleton(
        self,
        name: str,
        work: Work,
        *,
        after: Sequence[Work] = (),
        debounce: float = 0.0,
        resync: float | None = None,
        max_backoff: float = MAX_BACKOFF,
    ) -> Singleton:
        """Add work without keys, which runs `debounce` seconds after a trigger, and `resync` after a success."""
        singleton = Singleton(name, work, after, max_backoff, debounce, resync)
        self.keep(name, singleton.run)
        return singleton

    def keep(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        """Add a task that runs beside the queues, such as an informer; it is restarted after a failure."""
        self._work.append((name, work))

    async def run(self) -> None:
        """Run everything that was added, until cancelled. The parts cannot be used afterwards."""
        async with Tasks(log) as tasks:
            for name, work in self._work:
                tasks.keep(name, work)
            await asyncio.Event().wait()
