"""Runs a callback in the event loop once for each signal.

uvloop's `add_signal_handler` may run it twice: if the signal arrives while the loop is reading another one, such as a
tick of the watchdog. A single SIGTERM would then count as the second one, which stops a program at once.
"""

import asyncio
import contextvars
import signal
from collections.abc import Callable
from functools import partial

_callbacks: dict[int, Callable[[], object]] = {}
"""By signal. The loop looks one up when it runs it, as the program may have replaced it since the signal arrived."""
_loops: dict[int, asyncio.AbstractEventLoop] = {}
"""By signal, the loop for which its handler is installed."""


def handle_signal(number: int, callback: Callable[..., object], *args: object) -> None:
    """Replace the handler of a signal, until the running loop is closed."""
    loop, context = asyncio.get_running_loop(), contextvars.copy_context()
    _callbacks[number] = partial(callback, *args)
    if _loops.get(number) is loop:  # A signal would be lost between the two installations below.
        return

    def on_signal(*_: object) -> None:
        if not loop.is_closed():  # uvloop leaves its handlers in place.
            loop.call_soon_threadsafe(lambda: _callbacks[number](), context=context)

    loop.add_signal_handler(number, lambda: None)  # The loop then wakes, whichever thread gets the signal.
    signal.signal(number, on_signal)
    signal.siginterrupt(number, False)
    _loops[number] = loop
