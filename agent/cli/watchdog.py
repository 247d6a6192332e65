"""Ends a command when the process that supervises it cannot, because that process is dead, suspended or stuck.

The watchdog is this module, run as a program. It reads lines of `root PROCESS_ID` and `deadlines TERMINATE_AT KILL_AT`
until its input ends or a deadline passes. The times are those of `time.monotonic`, which all processes share.
"""

import os
import select
import signal
import subprocess
import sys
import time
from typing import Self

from agent.cli.process_tree import ProcessTree
from eventloop.launcher import compose_command


class Watchdog:
    """The supervisor's side. As a context manager, it also ends the command if the block raises an exception."""

    def __init__(self, tree: ProcessTree) -> None:
        """Start the watchdog in a new process group, which becomes the tree's. Raises OSError."""
        # The watchdog inherits the mask, so that it outlives the signals for its group even while it starts.
        previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            self._process = subprocess.Popen(
                compose_command("agent.cli.watchdog", tree.variable),
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                process_group=0,
            )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)
        assert self._process.stdin is not None
        self._pipe = self._process.stdin
        os.set_blocking(self._pipe.fileno(), False)
        self._terminate_at: float | None = None
        self.has_exited = False
        """Whether a message could not be sent to the watchdog. It also ends with the command's process group."""
        self._tree = tree
        tree.group = tree.watchdog = self._process.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *details: object) -> None:
        if kind is not None:
            self._tree.terminate()
        self._process.kill()
        self._pipe.close()
        self._process.wait()

    @property
    def has_expired(self) -> bool:
        """Whether a deadline has passed before the next one was set."""
        return self._terminate_at is not None and time.monotonic() >= self._terminate_at

    def set_root(self, process_id: int) -> None:
        """Name the command's first process."""
        self._send(f"root {process_id}")

    def set_deadlines(self, terminate_at: float, kill_at: float) -> None:
        """Replace the times at which the command gets SIGTERM and SIGKILL."""
        self._send(f"deadlines {terminate_at} {kill_at}")
        if not self.has_expired:
            self._terminate_at = terminate_at

    def _send(self, line: str) -> None:
        try:
            self._pipe.write(f"{line}\n".encode())
        except BrokenPipeError:
            self.has_exited = True


def _watch(variable: str) -> None:
    tree = ProcessTree(variable)
    tree.group = os.getpgrp()
    terminate_at: float | None = None
    with open(sys.stdin.fileno(), "rb", buffering=0) as pipe:
        while True:
            timeout = None if terminate_at is None else max(0.0, terminate_at - time.monotonic())
            readable, _, _ = select.select([pipe], [], [], timeout)
            if not readable:
                break
            match pipe.readline().split():
                case [b"root", process_id]:
                    tree.set_root(int(process_id))
                case [b"deadlines", first, second]:
                    terminate_at = float(first)
                    tree.limit_grace_period(float(second))
                case _:
                    break
    tree.terminate()


if __name__ == "__main__":
    _watch(sys.argv[1])
