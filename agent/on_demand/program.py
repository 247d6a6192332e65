"""Starts and stops the program of a service with the commands of its definition."""

import asyncio
import contextlib
import hashlib
import os
import signal
import socket
import struct
import subprocess
from collections.abc import Sequence
from pathlib import Path

from agent.checks.probe import ProbeContext
from agent.checks.runner import PROBES
from agent.config.definitions.checks import check_kind
from agent.on_demand.messages import Address, Definition
from connect_proxy.dial import connect
from eventloop.open_files import limit_restorer
from eventloop.tasks import race
from model.go.errors import format_address, system_text
from model.kinds import CRITICAL

POLL_INTERVAL = 0.02
CHECK_INTERVAL = 0.1
"""Seconds between the runs of a check while a program starts."""
PROBE_TIMEOUT = 1.0
MAX_OUTPUT = 500
"""Bytes from the end of a command's output that an error quotes."""
MAX_LOG, KEPT_LOG = 1 << 20, 256 << 10
"""The bytes at which a file of output is trimmed, and those of its end that stay."""
NOT_LISTENING = (ConnectionRefusedError, FileNotFoundError)


class ProgramError(Exception):
    """A program did not start or stop; the text says why."""


async def dial(address: Address) -> socket.socket:
    """Connect to a program. Raises OSError, which is one of `NOT_LISTENING` if it does not run."""
    while True:
        try:
            connection = await connect(*address)
            break
        except BlockingIOError:  # The queue of a Unix socket is full.
            await asyncio.sleep(POLL_INTERVAL)
    try:
        if address[1] and connection.getsockname() == connection.getpeername():
            # The kernel has chosen the unused port as the source. A reset leaves it free for the program.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            raise ConnectionRefusedError
    except OSError:
        connection.close()
        raise
    return connection


class Program:
    """The program of a service. The output of its commands goes to files in `directory`."""

    def __init__(self, definition: Definition, directory: Path) -> None:
        self.definition = definition
        self._prefix = directory / hashlib.sha256(str(definition.id).encode()).hexdigest()[:16]
        self._starter: subprocess.Popen[bytes] | None = None
        """The last start command, which may be the program itself."""
        self._obstacle = ""
        """What a start or stop is waiting for."""

    async def is_listening(self) -> bool:
        """Return whether the program accepts connections."""
        try:
            async with asyncio.timeout(PROBE_TIMEOUT):
                (await dial(self.definition.addresses[0])).close()
        except OSError:
            return False
        return True

    async def start(self) -> None:
        """Return once the program is ready for calls. Raises ProgramError."""
        starter = None
        if not await self.is_listening():  # Something else may have started it.
            await self._end_starter()
            self._starter = starter = self._spawn("start", self.definition.settings.start)

        async def watch_starter() -> None:
            if starter is not None:
                await self._wait_for_success("start", starter)
            await asyncio.Future()

        try:
            async with asyncio.timeout(timeout := self.definition.settings.wake_timeout):
                await race(self._wait_until_ready(), watch_starter())
        except TimeoutError:
            raise ProgramError(f"not ready after {timeout:g}s: {self._obstacle}{self._tail('start')}") from None

    async def _wait_until_ready(self) -> None:
        self._obstacle = f"nothing listens at {self._address}"
        while not await self.is_listening():
            await asyncio.sleep(POLL_INTERVAL)
        # The port of a container accepts connections before its program does.
        context = ProbeContext(MAX_OUTPUT, self.definition.tls)
        for check in self.definition.checks:
            self._obstacle = f"its {check_kind(check)} check gets no response"
            while (result := await PROBES[check_kind(check)](check, context))[0] == CRITICAL:
                self._obstacle = f"its {check_kind(check)} check is critical: {result[1].strip()}"
                await asyncio.sleep(CHECK_INTERVAL)

    async def stop(self) -> None:
        """Return once the program has ended. Raises ProgramError."""
        stopper = self._spawn("stop", self.definition.settings.stop)
        try:
            async with asyncio.timeout(timeout := self.definition.settings.wake_timeout):
                self._obstacle = "the stop command has not ended"
                await self._wait_for_success("stop", stopper)
                self._obstacle = "the start command has not ended"
                if self._starter is not None:
                    await _wait(self._starter)
                self._obstacle = f"something still listens at {self._address}"
                while await self.is_listening():
                    await asyncio.sleep(POLL_INTERVAL)
        except TimeoutError:
            raise ProgramError(f"not stopped after {timeout:g}s: {self._obstacle}") from None
        finally:
            await _kill(stopper)

    async def clean_up(self) -> None:
        """End what a failed start has left."""
        await self._end_starter()
        with contextlib.suppress(ProgramError):
            await self.stop()

    async def _end_starter(self) -> None:
        if self._starter is not None:
            await _kill(self._starter)

    @property
    def _address(self) -> str:
        host, port = self.definition.addresses[0]
        return format_address(host, port) if port else host

    def _spawn(self, verb: str, command: Sequence[str]) -> subprocess.Popen[bytes]:
        """Start a command. Its output is a file, as a pipe would break for a program that outlives this process."""
        try:
            with open(f"{self._prefix}-{verb}.log", "ab") as output:  # Appending lets `trim_logs` truncate it.
                output.truncate(0)
                return subprocess.Popen(
                    command,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                    preexec_fn=limit_restorer(),
                )
        except OSError as error:
            raise ProgramError(f"cannot run the {verb} command: {error.filename}: {system_text(error)}") from None

    async def _wait_for_success(self, verb: str, process: subprocess.Popen[bytes]) -> None:
        if code := await _wait(process):
            ending = f"exit code {code}" if code > 0 else f"signal {-code}"
            raise ProgramError(f"the {verb} command ended with {ending}{self._tail(verb)}")

    def _tail(self, verb: str) -> str:
        """Return the end of a command's output, to append to an error."""
        with contextlib.suppress(OSError), open(f"{self._prefix}-{verb}.log", "rb") as output:
            output.seek(max(0, output.seek(0, os.SEEK_END) - MAX_OUTPUT))
            if text := output.read(MAX_OUTPUT).decode(errors="replace").strip():
                return f" (output: {text})"
        return ""


def trim_logs(directory: Path) -> None:
    """Drop the older output of commands, which may still be writing. Blocks."""
    for path in (*directory.glob("*-start.log"), *directory.glob("*-stop.log")):
        with contextlib.suppress(OSError):
            # The file of a program that 0.7 has started is not appended to, so it grows back with a hole.
            if min((status := path.stat()).st_size, status.st_blocks * 512) > MAX_LOG:
                with path.open("a+b", buffering=0) as file:
                    file.seek(-KEPT_LOG, os.SEEK_END)
                    tail = file.read(KEPT_LOG)
                    file.truncate(0)
                    file.write(b"[earlier output was dropped]\n" + tail)


async def _wait(process: subprocess.Popen[bytes]) -> int:
    while (code := process.poll()) is None:
        await asyncio.sleep(POLL_INTERVAL)
    return code


async def _kill(process: subprocess.Popen[bytes]) -> None:
    """End a command that still runs, with its children."""
    if process.poll() is None:
        with contextlib.suppress(ProcessLookupError, PermissionError):  # It may have changed its user.
            os.killpg(process.pid, signal.SIGKILL)
            await _wait(process)
