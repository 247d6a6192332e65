"""Runs commands for `watch`, which passes them JSON, and `lock`, which ends them when it loses the lock."""

import os
import signal
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from types import FrameType

TERMINATION_TIMEOUT = 5.0
"""Seconds that a child gets to exit on its own after a stop signal."""


class StopRequested(BaseException):
    """The stop signal in `args` was received; like KeyboardInterrupt, this is not caught by `except Exception`."""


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
    return [os.environ.get("SHELL") or "/bin/sh", "-c", " ".join(words)] if shell else words


def extend_environment(extra: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of the environment with more variables."""
    return {**os.environ, **extra}


def has_terminal() -> bool:
    """Return whether this process has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def run_with_input(words: list[str], shell: bool, extra: Mapping[str, str], data: bytes) -> int:
    """Run a command with `data` on its standard input; returns its exit code.

    After a stop signal, the command gets a moment to finish, then its process group is terminated.
    Raises OSError, StopRequested.
    """
    process = subprocess.Popen(
        build_command(words, shell), stdin=subprocess.PIPE, env=extend_environment(extra), process_group=0
    )
    try:
        process.communicate(data)
    except StopRequested:
        with suppress(subprocess.TimeoutExpired):
            process.wait(TERMINATION_TIMEOUT)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGTERM)
        raise
    return process.returncode
