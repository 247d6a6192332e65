"""Runs a callback in the event loop once for each signal.

uvloop's `add_signal_handler` may run it twice: if the signal arrives while the loop is reading another one, such as a
tick of the watchdog. A single SIGTERM would then count as the second one, which stops a program at once.
"""

import asyncio
import contextvars
import signal
from collections.abc import Callable


def handle_signal(number: int, callback: Callable[..., object], *args: object) -> None:
    """Replace the handler of a signal, until the running loop is closed."""
    loop, context = asyncio.get_running_loop(), contextvars.copy_context()

    def on_signal(*_: object) -> None:
        if not loop.is_closed():  # uvloop leaves its handlers in place.
            loop.call_soon_threadsafe(callback, *args, context=context)

    loop.add_signal_handler(number, lambda: None)  # The loop then wakes, whichever thread gets the signal.
    signal.signal(number, on_signal)
    signal.siginterrupt(number, False)
