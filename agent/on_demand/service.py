"""One service in the activator: holds its connections until its program runs, relays them, and stops it when idle.

All calls pass through here, so none can be on its way to a program that is being stopped.
"""

import asyncio
import contextlib
import logging
import socket
import time
from collections.abc import Callable
from pathlib import Path

from agent.on_demand.messages import Address, Definition, State, Status
from agent.on_demand.program import NOT_LISTENING, POLL_INTERVAL, Program, ProgramError, dial
from connect_proxy.channels import SocketChannel
from connect_proxy.relay import Side
from eventloop.backoff import Backoff
from eventloop.change_counter import ChangeCounter
from eventloop.tasks import Tasks
from model.go.errors import system_text

log = logging.getLogger("lictor.activator")

MAX_HELD = 1024
PROBE_TIME = 0.5
"""Seconds within which a connection that ends without data is a health check: Envoy passes those of its port on."""
FIRST_BACKOFF, LAST_BACKOFF = 5.0, 300.0
RETRY_INTERVAL = 1.0
"""Seconds between attempts to accept connections, or to fall asleep without an agent."""
PORT_INTERVAL = 2.0
"""Seconds between checks whether the program of a sleeping service runs after all."""
WARNING_INTERVAL = 10.0

Publish = Callable[[Status], "asyncio.Future[bool]"]
"""Sends a status to the agent; the future says whether that has applied it."""


class OnDemandService:
    """A service with its ports in the activator. Call `update` first."""

    def __init__(self, definition: Definition, directory: Path, publish: Publish) -> None:
        self.program = Program(definition, directory)
        self.state = State.ASLEEP
        self.last_call = time.monotonic()
        self._publish = publish
        self._listeners: dict[Address, socket.socket] = {}
        self._changes = ChangeCounter()
        self._held = 0
        """Connections that wait for the program, or may do so."""
        self._waiting = 0
        """Those of them that are known to be calls."""
        self._open = 0
        """Connections that go to the program."""
        self._has_died = False
        self._start_deadline = 0.0
        self._failure = ""
        self._warned_at = -WARNING_INTERVAL
        self._tasks = Tasks(log)

    @property
    def is_busy(self) -> bool:
        """Whether it has connections, or runs a command."""
        return bool(self._held or self._open) or self.state in (State.STARTING, State.STOPPING)

    def status(self, problem: str = "", wake_time: float = 0.0) -> Status:
        """Return the current status."""
        ports = tuple((address, listener.getsockname()[1]) for address, listener in self._listeners.items())
        problem = problem or (self._failure if self.state is State.FAILED else "")
        return Status(self.program.definition.id, self.state, ports, problem, wake_time)

    async def update(self, definition: Definition) -> None:
        """Apply a definition. The ports of unchanged addresses stay."""
        self.program.definition = definition
        for address in self._listeners.keys() - definition.addresses:
            self._close_listener(address)
        for address in definition.addresses:
            if address not in self._listeners:
                self._listeners[address] = _listen({port for _, port in definition.addresses})
                self._resume_accepting(address)
        if not self._tasks:
            self.state = State.AWAKE if await self.program.is_listening() else State.ASLEEP
            self._tasks.keep("starting and stopping a program", self._run)
        elif definition.is_failing and self.state is State.AWAKE:
            version = self._changes.version
            self._has_died |= not await self.program.is_listening() and version == self._changes.version
        self._changes.advance()

    async def close(self) -> None:
        """Accept no more connections, and close the held ones. The program and its connections are left alone."""
        for address in list(self._listeners):
            self._close_listener(address)
        await self._tasks.close()
        if self.state in (State.STARTING, State.STOPPING):  # Nothing waits for its command any more.
            self.state = State.ASLEEP

    # The program

    async def _run(self) -> None:
        backoff = Backoff(FIRST_BACKOFF, LAST_BACKOFF)
        while True:
            if self.state is State.AWAKE:
                await self._fall_asleep()
            self._enter(State.ASLEEP)
            while not self._waiting:
                if not await self._changes.wait(seconds=PORT_INTERVAL) and await self.program.is_listening():
                    break  # Something else has started it.
            await self._wake(backoff)

    async def _wake(self, backoff: Backoff) -> None:
        self._enter(State.STARTING)
        begun = time.monotonic()
        try:
            await self.program.start()
        except ProgramError as error:
            pause = backoff.next_delay()
            self._failure = f"It did not start: {error}. Calls are refused for {pause:g}s"
            self._enter(State.FAILED)
            await asyncio.gather(self.program.clean_up(), asyncio.sleep(pause))
            return
        backoff.reset()
        self.last_call, self._has_died = time.monotonic(), False
        self._start_deadline = begun + self.program.definition.settings.wake_timeout
        self._enter(State.AWAKE, wake_time=self.last_call - begun)

    async def _fall_asleep(self) -> None:
        """Return once the program was idle and is stopped, or has ended by itself."""
        backoff, pause = Backoff(FIRST_BACKOFF, LAST_BACKOFF), 0.0
        while not self._has_died:
            left = self.last_call + max(self.program.definition.settings.idle_after, pause) - time.monotonic()
            if left > 0 or self._open or self._held:
                await self._changes.wait(seconds=left if left > 0 else RETRY_INTERVAL)
                continue
            # The agent must pause the checks first, or callers would lose the instance.
            is_paused = await self._enter(State.STOPPING)
            if not is_paused or self._held:
                self._enter(State.AWAKE)
                await self._changes.wait(seconds=RETRY_INTERVAL)
                continue
            try:
                await self.program.stop()
            except ProgramError as error:
                if await self.program.is_listening():
                    self.last_call, pause = time.monotonic(), backoff.next_delay()
                    self._enter(State.AWAKE, f"It stays awake: {error}")
                    continue
                self._publish(self.status(str(error)))
            return
        self._publish(self.status("Its program has ended by itself; the next call starts it"))

    def _enter(self, state: State, problem: str = "", wake_time: float = 0.0) -> "asyncio.Future[bool]":
        self.state = state
        self._changes.advance()
        return self._publish(self.status(problem, wake_time))

    # Connections

    def _close_listener(self, address: Address) -> None:
        listener = self._listeners.pop(address)
        asyncio.get_running_loop().remove_reader(listener.fileno())
        listener.close()

    def _resume_accepting(self, address: Address) -> None:
        if (listener := self._listeners.get(address)) is not None:
            asyncio.get_running_loop().add_reader(listener.fileno(), self._accept, listener, address)

    def _accept(self, listener: socket.socket, address: Address) -> None:
        try:
            connection, _ = listener.accept()
        except (BlockingIOError, InterruptedError, ConnectionAbortedError):
            return
        except OSError as error:  # Such as too many open files.
            self._warn(f"cannot accept connections: {system_text(error)}")
            loop = asyncio.get_running_loop()
            loop.remove_reader(listener.fileno())
            loop.call_later(RETRY_INTERVAL, self._resume_accepting, address)
            return
        self._tasks.run("a connection", self._serve(connection, address))

    async def _serve(self, connection: socket.socket, address: Address) -> None:
        accepted, upstream = time.monotonic(), None
        try:
            upstream = await self._connect(connection, address)
        except OSError as error:
            self._warn(f"cannot connect to the program: {system_text(error)}")
        finally:
            if upstream is None:
                connection.close()
        if upstream is None:
            return
        caller, program = Side(SocketChannel(connection)), Side(SocketChannel(upstream))

        def on_close() -> None:
            self._open -= 1
            if caller.received or time.monotonic() - accepted > PROBE_TIME:
                self.last_call = time.monotonic()

        program.when_closed(on_close)
        caller.join(program)

    async def _connect(self, connection: socket.socket, address: Address) -> socket.socket | None:
        """Connect to the program, once it runs; the result counts as open. None if the caller is refused."""
        for _ in range(2):
            if (self.state is not State.AWAKE or self._has_died) and not await self._hold(connection):
                return None
            self._open += 1
            upstream = None
            try:
                upstream = await self._dial(address)
                return upstream
            except NOT_LISTENING:
                if address != self.program.definition.addresses[0] and await self.program.is_listening():
                    raise
                self._has_died = True
                self._changes.advance()
            finally:
                self._open -= upstream is None
        return None

    async def _dial(self, address: Address) -> socket.socket:
        """Connect to a port. While a program starts, its further ports may open after the first."""
        async with asyncio.timeout(self.program.definition.settings.wake_timeout):
            while address != self.program.definition.addresses[0] and time.monotonic() < self._start_deadline:
                with contextlib.suppress(*NOT_LISTENING):
                    return await dial(address)
                await asyncio.sleep(POLL_INTERVAL)
            return await dial(address)

    async def _hold(self, connection: socket.socket) -> bool:
        """Wake the program for a connection, unless that is a health check; returns whether it is awake."""
        if self._held >= MAX_HELD:
            self._warn(f"connections are refused, as {MAX_HELD} are waiting for it")
            return False
        self._held += 1
        try:
            if not await _is_call(connection):
                return False
            self._waiting += 1
            try:
                self._changes.advance()
                while self.state is not State.FAILED and (self.state is not State.AWAKE or self._has_died):
                    await self._changes.wait()
            finally:
                self._waiting -= 1
        finally:
            self._held -= 1
        return self.state is State.AWAKE

    def _warn(self, problem: str) -> None:
        if self.state is not State.FAILED and time.monotonic() - self._warned_at > WARNING_INTERVAL:
            self._warned_at = time.monotonic()
            self._publish(self.status(problem))


def _listen(excluded: set[int]) -> socket.socket:
    """Listen at a free port that is not one of the program's, which are free while it sleeps."""
    while (listener := socket.create_server(("127.0.0.1", 0), backlog=MAX_HELD)).getsockname()[1] in excluded:
        listener.close()
    listener.setblocking(False)
    return listener


async def _is_call(connection: socket.socket) -> bool:
    """Return whether a connection has data, or stays open as one does whose server speaks first."""
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(connection.fileno(), is_readable.set)
    try:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PROBE_TIME):
                await is_readable.wait()
        return bool(connection.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT))
    except OSError as error:
        return isinstance(error, BlockingIOError)
    finally:
        loop.remove_reader(connection.fileno())
