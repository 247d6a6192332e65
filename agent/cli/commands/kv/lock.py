"""`lock`: runs a command while it holds a lock or a semaphore slot, and stops it when that is lost."""

import asyncio
import math
import os
import signal
import sys
import time
from asyncio.subprocess import DEVNULL, Process
from collections.abc import Callable
from contextlib import suppress
from types import FrameType

from agent.cli.async_kv import HttpKv
from agent.cli.child_process import build_command, extend_environment, has_terminal
from agent.cli.client import create_client
from agent.cli.flags import Flags
from agent.cli.output import fail
from agent.cli.process_tree import KILL_AFTER, ProcessTree
from agent.cli.watchdog import Watchdog
from eventloop.tasks import Tasks, race
from eventloop.threads import run_detached
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from kv.client import Lock, LockError, Semaphore
from model.go.durations import SECOND
from model.go.errors import go_text
from model.membership import FAILURE_TIMEOUT, SESSION_LEASE

KILL_AFTER_LEASE = FAILURE_TIMEOUT - SESSION_LEASE - 1.0
"""Seconds between SIGTERM and SIGKILL at an agent without gossip, whose session may end a second after that."""
STALL_TIMEOUT = 9.0
"""Seconds for which this process may be suspended or stuck, and so unable to notice a lost lock.

With `KILL_AFTER`, that is less than the 15 seconds of the lock delay.
"""
HEARTBEAT_INTERVAL = 0.25
WATCHDOG_DELAY = 0.5
"""Seconds that the watchdog leaves this process to act first, so that each signal is sent only once."""
RELEASE_TIMEOUT = 10.0
"""Timeout in seconds for releasing the lock; after that, it is released when the session expires."""
CHILD_FAILED_EXIT_CODE = 2


def lock(flags: Flags) -> int:
    """Run a command while holding the lock. Returns 1 when the lock could not be acquired, or was lost."""
    if flags["n"] < 1:
        return fail("Lock holder limit must be positive")
    if len(flags.arguments) < 2:
        return fail("Key prefix and child command must be specified")
    if flags["timeout"] < 0 or (flags["try"] or 0) < 0:
        return fail("Timeout must be positive")
    if flags["monitor-retry"] < 0:
        return fail("Number for 'monitor-retry' must be >= 0")
    if flags["try"] and flags["timeout"]:
        return fail("Only one of -timeout and -try can be given: they mean the same")
    api = create_client(flags)
    try:
        api.get("/v1/status/leader")
    except ApiError as error:
        return fail(f"Error querying Consul agent: {error}")
    try:
        return asyncio.run(_LockedCommand(flags, api).run())
    except LockError as error:
        return fail(f"Lock acquisition failed: {error}")
    except OSError as error:
        return fail(f"Lock acquisition failed: {go_text(error)}")


class _LockedCommand:
    """Runs one command under the lock."""

    def __init__(self, flags: Flags, agent: ApiClient) -> None:
        self._flags = flags
        prefix, *self._words = flags.arguments
        prefix = prefix.strip("/")
        command_line = " ".join(self._words)
        name = flags["name"] or f"Consul lock for '{command_line}' at '{prefix}'"
        self._api = api = HttpKv(agent, flags["monitor-retry"])
        self._lock: Lock | Semaphore
        if flags["n"] == 1:
            self._lock = Lock(api, f"{prefix}/.lock", name=name)
        else:
            self._lock = Semaphore(api, prefix, flags["n"], name=name)
        self._stop = asyncio.Event()
        self._tree = ProcessTree()
        self._watchdog: Watchdog
        self._kill_at = math.inf
        """When the command gets SIGKILL; set as soon as it gets SIGTERM."""

    def _print_verbose(self, text: str) -> None:
        if self._flags["verbose"]:
            print(text, flush=True)

    async def run(self) -> int:
        """Acquire the lock, run the command, release the lock. Raises LockError, OSError."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._stop.set)
        self._print_verbose("Attempting lock acquisition")
        limit = (self._flags["try"] or self._flags["timeout"]) / SECOND or None
        if not await race(self._lock.acquire(limit), self._wait_for_stop()):
            return fail("Shutdown triggered or timeout during lock acquisition")
        try:
            with Watchdog(self._tree) as self._watchdog:
                self._set_deadlines()
                async with Tasks() as tasks:
                    tasks.start(self._send_heartbeats())
                    return await self._run_child()
        finally:
            await self._release_lock()

    async def _wait_for_stop(self) -> bool:
        await self._stop.wait()
        return False

    @property
    def _grace_period(self) -> float:
        """Seconds between SIGTERM and SIGKILL when the lock is lost."""
        return KILL_AFTER_LEASE if self._api.lease else KILL_AFTER

    @property
    def _is_lost(self) -> bool:
        return self._lock.lost.is_set() or self._watchdog.has_expired

    async def _send_heartbeats(self) -> None:
        while True:
            await asyncio.sleep(HEARTBEAT_INTERVAL)
            self._set_deadlines()

    def _set_deadlines(self) -> None:
        """Tell the watchdog when the command must end, should this be the last heartbeat."""
        lost_at = min(self._lock.expires_at, time.monotonic() + STALL_TIMEOUT)
        kill_at = min(lost_at + self._grace_period, self._kill_at + WATCHDOG_DELAY)
        is_terminating = self._kill_at != math.inf
        self._watchdog.set_deadlines(kill_at if is_terminating else lost_at + WATCHDOG_DELAY, kill_at)

    async def _run_child(self) -> int:
        flags, tree = self._flags, self._tree
        # A command that reads the terminal must stay in our process group, or the terminal would stop it.
        shares_group = flags["pass-stdin"] and has_terminal()
        if not shares_group:
            _forward_suspension(tree)
        self._print_verbose("Starting handler")
        if self._is_lost:
            raise LockError("the session has ended")
        try:
            child = await asyncio.create_subprocess_exec(
                *build_command(self._words, flags["shell"]),
                stdin=None if flags["pass-stdin"] else DEVNULL,
                env=extend_environment({"CONSUL_LOCK_HELD": "true", tree.variable: "true"}),
                process_group=None if shares_group else tree.group,
            )
        except OSError as error:
            print(f"Error starting handler: {go_text(error, 'fork/exec')}", file=sys.stderr)
            return CHILD_FAILED_EXIT_CODE if flags["child-exit-code"] else 0
        tree.set_root(child.pid)
        self._watchdog.set_root(child.pid)
        return await self._wait_for_child(child)

    async def _wait_for_child(self, child: Process) -> int:
        """Wait until the command has exited, or end it when the lock is lost or a signal arrives."""
        async with Tasks() as tasks:
            if has_terminal() and not self._flags["pass-stdin"]:
                tasks.start(_report_wait_for_terminal(child))
            await race(child.wait(), self._lock.lost.wait(), self._stop.wait())
        if self._is_lost:
            self._kill_within(self._grace_period)
            await self._terminate(child, lambda: print("Lock lost, killing child", file=sys.stderr))
            return 1
        has_exited = child.returncode is not None
        if self._stop.is_set():  # Ctrl-C may have ended the command already, but not its background jobs.
            await self._terminate(child, lambda: self._print_verbose("Shutdown triggered, killing child"))
        if has_exited:
            return self._report_exit(child)
        return 1 if self._lock.lost.is_set() else 0

    async def _terminate(self, child: Process, announce: Callable[[], None]) -> None:
        """End the command's processes, while the session is still being renewed."""
        self._kill_within(KILL_AFTER)
        termination = run_detached(self._tree.terminate)
        announce()  # Only now, because a full pipe or Ctrl-S blocks the output.
        async with Tasks() as tasks:
            tasks.start(self._limit_grace_period_after_loss())
            await termination
        try:
            await asyncio.wait_for(child.wait(), KILL_AFTER)
        except TimeoutError:  # The child has become another user, or hangs in the kernel.
            print(f"Failed to kill child {child.pid}, waiting for it to exit", file=sys.stderr)
            await child.wait()

    async def _limit_grace_period_after_loss(self) -> None:
        await self._lock.lost.wait()
        self._kill_within(self._grace_period)

    def _kill_within(self, seconds: float) -> None:
        self._kill_at = min(self._kill_at, time.monotonic() + seconds)
        self._tree.limit_grace_period(self._kill_at)
        self._set_deadlines()

    def _report_exit(self, child: Process) -> int:
        code = child.returncode or 0
        if code:
            print(f"Error running handler: exit status {code}", file=sys.stderr)
        return CHILD_FAILED_EXIT_CODE if code and self._flags["child-exit-code"] else 0

    async def _release_lock(self) -> None:
        """Release the lock, and delete its keys unless others use them."""
        try:
            async with asyncio.timeout(RELEASE_TIMEOUT):
                await self._lock.release()
                await self._lock.destroy()
        except TimeoutError:
            print("Lock release failed: the agent is not responding", file=sys.stderr)
        except LockError as error:
            self._print_verbose(f"Cleanup aborted: {error}")
        except OSError as error:
            print(f"Lock release failed: {go_text(error)}", file=sys.stderr)


async def _report_wait_for_terminal(child: Process) -> None:
    """Say so when the terminal stops a command that uses it from outside its foreground process group."""
    if not hasattr(os, "waitid"):  # On macOS, before Python 3.13.
        return
    with suppress(ChildProcessError):
        while True:
            await asyncio.sleep(HEARTBEAT_INTERVAL)
            stop = os.waitid(os.P_PID, child.pid, os.WSTOPPED | os.WNOHANG)  # noqa: ASYNC222 (does not block)
            if stop is not None and stop.si_status in (signal.SIGTTIN, signal.SIGTTOU):
                print("The command is stopped: it needs -pass-stdin to use the terminal", file=sys.stderr)


def _forward_suspension(tree: ProcessTree) -> None:
    """Let Ctrl-Z suspend the command, too. Nobody renews the session meanwhile, so the watchdog may end it."""

    def suspend(number: int, frame: FrameType | None) -> None:
        tree.send_signal(signal.SIGTSTP)
        signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTSTP)  # Returns when this process is continued.
        signal.signal(signal.SIGTSTP, suspend)
        tree.send_signal(signal.SIGCONT)

    if signal.getsignal(signal.SIGTSTP) != signal.SIG_IGN:
        signal.signal(signal.SIGTSTP, suspend)
