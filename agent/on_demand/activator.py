"""The activator's process; its arguments are DIRECTORY, DESCRIPTOR and SECONDS.

DESCRIPTOR is the listening socket for its agent, whose file is in DIRECTORY. The process ends once it has had neither
an agent nor a call for SECONDS, or that file is gone.
"""

import asyncio
import contextlib
import os
import socket
import sys
import time
from collections import deque
from collections.abc import Sequence
from pathlib import Path

import msgspec
import uvloop

from agent.on_demand.messages import (
    MAX_MESSAGE,
    SOCKET_NAME,
    Acknowledge,
    Configure,
    Definition,
    Report,
    State,
    Status,
    encode,
)
from agent.on_demand.program import ProgramError, trim_logs
from agent.on_demand.service import OnDemandService
from eventloop.open_files import raise_file_limit
from eventloop.tasks import run_until_signal
from model.scoped_ids import ScopedID

ACKNOWLEDGE_TIMEOUT = 5.0
CHECK_INTERVAL = 1.0


class Activator:
    """The services of one agent that start on demand."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._services: dict[ScopedID, OnDemandService] = {}
        self._removed: list[OnDemandService] = []
        """Those that still relay connections."""
        self._agent: asyncio.StreamWriter | None = None
        self._agent_seen = time.monotonic()
        self._unacknowledged: deque[asyncio.Future[bool]] = deque()
        self._serving = asyncio.Lock()
        self._is_configured = False

    async def run(self, listener: socket.socket, linger: float) -> None:
        """Serve until this process is no longer needed, then stop the programs that are awake."""
        server = await asyncio.start_unix_server(self._serve_agent, sock=listener, limit=MAX_MESSAGE)
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            await asyncio.to_thread(trim_logs, self._directory)
            self._removed = [service for service in self._removed if service.is_busy]
            services = self._services.values()
            if self._agent is not None or self._removed or any(service.is_busy for service in services):
                continue
            last_use = max([self._agent_seen, *(service.last_call for service in services)])
            is_empty = self._is_configured and not services
            if is_empty or time.monotonic() - last_use > linger or not (self._directory / SOCKET_NAME).exists():
                break
        server.close()
        await asyncio.gather(*map(_shut_down, services))

    async def _serve_agent(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._agent is not None:
            self._agent.close()  # A process that the previous agent forked may hold its connection open.
        async with self._serving:
            self._agent = writer
            try:
                with contextlib.suppress(OSError, asyncio.IncompleteReadError):
                    while True:
                        message = msgspec.json.decode(await reader.readuntil(), type=Configure | Acknowledge)
                        if isinstance(message, Configure):
                            await self._configure(message.definitions)
                        else:
                            _resolve(self._unacknowledged.popleft(), True)
            finally:
                self._agent, self._agent_seen = None, time.monotonic()
                writer.close()
                while self._unacknowledged:
                    _resolve(self._unacknowledged.popleft(), False)

    async def _configure(self, definitions: Sequence[Definition]) -> None:
        for service_id in self._services.keys() - {definition.id for definition in definitions}:
            self._removed.append(removed := self._services.pop(service_id))
            await removed.close()
        for definition in definitions:
            if definition.id not in self._services:
                self._services[definition.id] = OnDemandService(definition, self._directory, self._publish)
        await asyncio.gather(*(self._services[definition.id].update(definition) for definition in definitions))
        self._is_configured = True
        self._send(Report(tuple(service.status() for service in self._services.values()), is_complete=True))

    def _publish(self, status: Status) -> asyncio.Future[bool]:
        return self._send(Report((status,)))

    def _send(self, report: Report) -> asyncio.Future[bool]:
        """Send a report; the future says whether an agent has applied it in time."""
        loop = asyncio.get_running_loop()
        is_applied: asyncio.Future[bool] = loop.create_future()
        if self._agent is None or self._agent.is_closing():
            is_applied.set_result(False)
        else:
            self._agent.write(encode(report))
            self._unacknowledged.append(is_applied)
            loop.call_later(ACKNOWLEDGE_TIMEOUT, _resolve, is_applied, False)
        return is_applied


def _resolve(future: asyncio.Future[bool], result: bool) -> None:
    if not future.done():
        future.set_result(result)


async def _shut_down(service: OnDemandService) -> None:
    is_awake = service.state is State.AWAKE
    await service.close()
    if is_awake:
        with contextlib.suppress(ProgramError):
            await service.program.stop()


def main() -> None:
    """Run the process that `agent.on_demand.supervisor` starts."""
    directory, listener, linger = Path(sys.argv[1]), socket.socket(fileno=int(sys.argv[2])), float(sys.argv[3])
    raise_file_limit()
    (directory / "activator.pid").write_text(f"{os.getpid()}\n")
    uvloop.run(run_until_signal(Activator(directory).run(listener, linger)))


if __name__ == "__main__":
    main()
