"""Holds signals that arrive before the event loop handles them, and that would otherwise end the process.

Blocking them instead would be inherited by child processes.
"""

import signal

_received: set[int] = set()


def hold(*numbers: signal.Signals) -> None:
    """Only record these signals, until another handler is installed."""
    for number in numbers:
        signal.signal(number, lambda received, _: _received.add(received))


def take(number: signal.Signals) -> bool:
    """Return whether a held signal has arrived, and clear it."""
    has_arrived = number in _received
    _received.discard(number)
    return has_arrived
