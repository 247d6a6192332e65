"""Processes of `lictor` without its imports, which are most of what an agent's start costs.

`start` is for tests that start agents themselves; `preloaded_command` makes an executable file for other programs that
do. `fork_server.py` forks each from a process that has imported everything.

Two such processes take turns: Python orders a set of strings differently in each, so that servers of one cluster which
depended on that order would still come to different states.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import itertools
import os
import select
import signal
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from subprocess import CompletedProcess, Popen, TimeoutExpired
from tempfile import TemporaryFile

from tests.support.tools import script_command

STAND_IN = Path(__file__).with_name("stand_in.py")
_turns = itertools.cycle((0, 1))


class Process:
    """A running `lictor`, with what tests use of `subprocess.Popen`; it is killed when nothing refers to this."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self.pid = int(connection.recv(32))
        self.returncode: int | None = None

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the end and return the exit code. Raises subprocess.TimeoutExpired."""
        if self.returncode is None:
            if not self._is_over(timeout):
                raise TimeoutExpired("lictor", timeout or 0)
            self.returncode = int(self._connection.recv(32) or -signal.SIGKILL)
            self._connection.close()
        return self.returncode

    def _is_over(self, timeout: float | None) -> bool:
        poll = select.poll()  # `select` fails where many files are open.
        poll.register(self._connection, select.POLLIN)
        return bool(poll.poll(None if timeout is None else timeout * 1000))

    def poll(self) -> int | None:
        """Return the exit code, or None while the process runs."""
        return self.wait() if self.returncode is not None or self._is_over(0) else None

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has ended."""
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        """Send SIGKILL."""
        self.send_signal(signal.SIGKILL)


def start(
    words: Sequence[str], streams: Sequence[int], environment: Mapping[str, str] = os.environ, folder: Path = Path()
) -> Process:
    """Start `lictor` in a session of its own, in the network namespace of the calling thread."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        _hand_over(theirs)
    return _request(ours, words, streams, environment, folder)


def run(
    words: Sequence[str], environment: Mapping[str, str] = os.environ, folder: Path = Path(), stdin: str = ""
) -> CompletedProcess[str]:
    """Run a command of `lictor` to its end."""
    with TemporaryFile("w+") as given, TemporaryFile("w+") as output, TemporaryFile("w+") as errors:
        given.write(stdin)
        given.seek(0)
        process = start(words, [given.fileno(), output.fileno(), errors.fileno()], environment, folder)
        try:
            code = process.wait(120)
        finally:
            process.kill()
        output.seek(0)
        errors.seek(0)
        return CompletedProcess(words, code, output.read(), errors.read())


@contextlib.contextmanager
def preloaded_command(command: Path) -> Iterator[None]:
    """Make an executable file that runs `lictor` while the block lasts.

    Its process is `stand_in.py`, which stands for the forked one.
    """
    address = command.with_name("preloaded.sock")
    ours, theirs = socket.socketpair()
    with ours:
        with theirs, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            listener.bind(str(address))
            listener.listen(64)
            _hand_over(listener, theirs)
        command.write_text(f'#!/bin/sh\nexec {sys.executable} -I -S {STAND_IN} {address} "$@"\n')
        command.chmod(0o755)
        try:
            yield
        finally:
            ours.shutdown(socket.SHUT_WR)
            ours.recv(1)  # Wait until all processes left running by the caller are killed.
            address.unlink()


def _hand_over(*sockets: socket.socket) -> None:
    """Give one of the two processes a connection to serve, or a listener with its caller's end."""
    socket.send_fds(_preload(next(_turns)), [b"."], [item.fileno() for item in sockets])


@functools.cache
def _preload(_: int) -> socket.socket:
    """Start a process that imports everything, and ends with this one."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        command = (*script_command(Path(__file__).with_name("fork_server.py")), str(theirs.fileno()))
        process = Popen(command, pass_fds=[theirs.fileno()], start_new_session=True)

    @atexit.register
    def stop() -> None:
        ours.close()
        process.wait()

    return ours


def _request(
    connection: socket.socket,
    words: Sequence[str],
    streams: Sequence[int],
    environment: Mapping[str, str],
    folder: Path,
) -> Process:
    """Have a command started as if by the calling thread."""
    request = {"words": ["lictor", *words], "environment": dict(environment), "folder": str(folder.absolute())}
    namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    try:
        socket.send_fds(connection, [repr(request).encode()], [*streams, namespace])
    finally:
        os.close(namespace)
    return Process(connection)
