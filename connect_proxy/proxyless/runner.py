"""Runs a `ProgramLink` for as long as its program, or until a signal."""

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import Awaitable, Callable, Mapping, Sequence

from connect_proxy.proxyless.link import ProgramLink
from eventloop.signals import handle_signal
from eventloop.tasks import Tasks
from model.operating_system import end_with_parent

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_TERMINAL_SIGNALS = (signal.SIGINT, signal.SIGQUIT)
_TOKEN_VARIABLES = ("CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE")


async def run_link(link: ProgramLink, work: Callable[[], Awaitable[int]]) -> int:
    """Start `work` once the link is ready, and return its exit code; 0 after a signal. Raises what those two raise."""

    async def start() -> int:
        await link.is_ready.wait()
        return await work()

    async with Tasks() as tasks:
        linking, working = tasks.start(link.run()), tasks.start(start())
        for number in _STOP_SIGNALS:
            _handle(number, working.cancel)
        await asyncio.wait((linking, working), return_when=asyncio.FIRST_COMPLETED)
        if linking.done():
            linking.result()
        return 0 if working.cancelled() else working.result()


def _handle(number: int, handler: Callable[[], object]) -> None:
    if signal.getsignal(number) != signal.SIG_IGN:  # As under nohup; the program inherits that.
        handle_signal(number, handler)


async def run_program(words: Sequence[str], variables: Mapping[str, str]) -> int:
    """Run a program without the token, pass signals on, and return its exit code as a shell does. Raises OSError."""
    environment = {key: value for key, value in os.environ.items() if key not in _TOKEN_VARIABLES} | dict(variables)
    has_changed = asyncio.Event()
    handle_signal(signal.SIGCHLD, has_changed.set)
    # Without this process it would learn of no denial. It keeps inherited files, such as those of systemd.
    process = subprocess.Popen(words, env=environment, preexec_fn=end_with_parent(), close_fds=False)  # noqa: ASYNC220

    def forward(number: int) -> Callable[[], object]:
        return lambda: None if number in _TERMINAL_SIGNALS and _is_in_foreground() else process.send_signal(number)

    for number in {*_STOP_SIGNALS, *_TERMINAL_SIGNALS, signal.SIGUSR1, signal.SIGUSR2}:
        _handle(number, forward(number))
    while (code := process.poll()) is None:
        await has_changed.wait()
        has_changed.clear()
    return code if code >= 0 else 128 - code


def _is_in_foreground() -> bool:
    """Return whether a terminal sends its signals to the program, too."""
    with contextlib.suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False


async def serve_readiness(host: str, port: int) -> int:
    """Answer a kubelet's probes until cancelled. Raises OSError."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.LimitOverrunError):
            async with asyncio.timeout(5):
                await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")

    with contextlib.closing(await asyncio.start_server(respond, host, port)):
        return await asyncio.Future[int]()
