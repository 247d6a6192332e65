"""Runs external programs, such as script checks, with the streams and limits that a shell would give them.

uvloop's subprocesses get sockets instead of pipes, which cannot be opened as `/dev/stdout`, and stray descriptors.
"""

import asyncio
import contextlib
import errno
import os
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import IO

from eventloop import open_files
from eventloop.backoff import Backoff
from eventloop.pipes import PipeReader

_FIRST_POLL, _LAST_POLL = 0.001, 0.1
"""Seconds between polls for a program's exit. Most programs have exited by the time their output ends."""


class Program:
    """A running program, the leader of its own process group."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        self.output = asyncio.StreamReader()
        """Standard output and standard error."""
        self.exit_code: int | None = None
        """The result of `wait`."""

    async def wait(self) -> int:
        """Return the exit code, or the negative number of the signal that ended the program."""
        backoff = Backoff(_FIRST_POLL, _LAST_POLL)
        while (code := self._process.poll()) is None:
            await asyncio.sleep(backoff.next_delay())
        self.exit_code = code
        return code

    def signal_group(self, number: signal.Signals) -> None:
        """Send a signal to the program and its child processes, which may outlive it."""
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, number)


@contextlib.asynccontextmanager
async def run_program(
    args: Sequence[str],
    stdin: bytes | None = None,
    variables: Mapping[str, str] | None = None,
    may_outlive: bool = False,
) -> AsyncIterator[Program]:
    """Start a program; `variables` are added to the environment. Raises OSError, or ValueError for a NUL.

    Unless `wait` has returned within the block, or the program `may_outlive` it, its group is killed at its end.
    """
    process = _start(args, stdin is not None, {**os.environ, **variables} if variables else None)
    program = Program(process)
    with contextlib.ExitStack() as stack:
        try:
            assert process.stdout is not None
            if process.stdin is not None:
                stack.callback(_Feeder(process.stdin, stdin or b"").close)
            stack.callback(PipeReader(process.stdout, asyncio.StreamReaderProtocol(program.output)).close)
            yield program
        finally:
            if program.exit_code is None and not may_outlive:
                program.signal_group(signal.SIGKILL)
                await asyncio.shield(program.wait())


def _start(args: Sequence[str], has_input: bool, environment: Mapping[str, str] | None) -> subprocess.Popen[bytes]:
    def start(command: Sequence[str]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            command,
            bufsize=0,
            stdin=subprocess.PIPE if has_input else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=environment,
            start_new_session=True,
            preexec_fn=open_files.limit_restorer(),
        )

    try:
        return start(args)
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
    return start(["/bin/sh", shutil.which(args[0]) or args[0], *args[1:]])  # A script without `#!`, as `execvp` does.


class _Feeder:
    """Writes data to a pipe as fast as it is read, and then closes it."""

    def __init__(self, pipe: IO[bytes], data: bytes) -> None:
        self._pipe = pipe
        self._rest = memoryview(data)
        self._loop = asyncio.get_running_loop()
        os.set_blocking(pipe.fileno(), False)
        self._loop.add_writer(pipe.fileno(), self._write)

    def _write(self) -> None:
        try:
            self._rest = self._rest[os.write(self._pipe.fileno(), self._rest) :]
        except BlockingIOError:
            return
        except OSError:  # The program has closed its input.
            self._rest = self._rest[:0]
        if not self._rest:
            self.close()

    def close(self) -> None:
        if not self._pipe.closed:
            self._loop.remove_writer(self._pipe.fileno())
            self._pipe.close()
