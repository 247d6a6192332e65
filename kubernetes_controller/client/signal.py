"""Changes that others can subscribe to: those of an informer's objects, or of what a part of the controller knows."""

import contextlib
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Generic, TypeVarTuple

from eventloop.fairness import checkpoint

log = logging.getLogger("lictor.kubernetes")

Ts = TypeVarTuple("Ts")


class Signal(Generic[*Ts]):
    """Passes each change to its subscribers. Only its owner calls `emit`."""

    def __init__(self) -> None:
        self._handlers: dict[object, Callable[[*Ts], object]] = {}

    def emit(self, *change: *Ts) -> None:
        """Call all handlers; one that fails is logged, and does not keep the change from the others."""
        for handler in list(self._handlers.values()):
            _call(handler, *change)

    async def wait_until_synced(self) -> None:
        """Wait until the present state is known, for a signal that has one."""

    def list_present(self) -> Iterable[tuple[*Ts]]:
        """Return that state as the changes that would create it."""
        return ()

    @contextlib.asynccontextmanager
    async def subscribe(self, handler: Callable[[*Ts], object]) -> AsyncIterator[None]:
        """Call a handler for the present state before the block begins, and for every change until it ends.

        The handler gets each change once and in order, although other tasks run while it catches up.
        """
        backlog, subscription = deque(self.list_present()), object()
        self._handlers[subscription] = lambda *change: backlog.append(change)
        try:
            while backlog:
                await checkpoint()
                _call(handler, *backlog.popleft())
            self._handlers[subscription] = handler
            yield
        finally:
            del self._handlers[subscription]


def _call(handler: Callable[[*Ts], object], *change: *Ts) -> None:
    try:
        handler(*change)
    except Exception:
        log.exception("cannot handle a change")
