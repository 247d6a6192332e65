"""Helpers for commands that run until a signal stops them, or that start a user's command."""

import os
import signal
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import FrameType
from typing import NoReturn

from model.operating_system import find_shell


class StopRequested(BaseException):
    """The stop signal in `args` was received; like KeyboardInterrupt, this is not caught by `except Exception`."""

    def end_process(self) -> NoReturn:
        """End the process as the signal would have, or as Ctrl-C does if the signal is ignored."""
        signal.raise_signal(self.args[0])
        raise KeyboardInterrupt from None


@contextmanager
def handle_stop_signals() -> Iterator[None]:
    """Within the block, SIGINT and SIGTERM raise StopRequested."""

    def on_signal(number: int, frame: FrameType | None) -> None:
        raise StopRequested(number)

    previous_handlers = {number: signal.signal(number, on_signal) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)


def build_command(words: list[str], shell: bool) -> list[str]:
    """Return the command to execute: as one line of the user's shell, or unchanged."""
    return [find_shell(), "-c", " ".join(words)] if shell else words


def extend_environment(extra: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of the environment with more variables."""
    return {**os.environ, **extra}


def describe_exit(code: int) -> str:
    """Return Go's text for the `returncode` of a process: `exit status 3`, or `signal: killed`."""
    if code >= 0:
        return f"exit status {code}"
    name = (signal.strsignal(-code) or str(-code)).partition(":")[0]  # macOS appends the number.
    return f"signal: {name.lower()}"


def has_terminal() -> bool:
    """Return whether this process has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True
