"""`lock`: runs a command while it holds a lock or a semaphore slot, and stops it when that is lost."""

import asyncio
import math
import os
import posixpath
import signal
import sys
import time
from asyncio.subprocess import DEVNULL, Process
from collections.abc import Callable
from contextlib import suppress
from types import FrameType

from agent.cli.async_kv import HttpKv
from agent.cli.child_process import build_command, describe_exit, extend_environment, has_terminal
from agent.cli.client import create_client
from agent.cli.commands.kv.keys import clean_folder
from agent.cli.flags import Flags
from agent.cli.output import fail
from agent.cli.process_tree import KILL_AFTER, ProcessTree
from agent.cli.terminal import shorten
from agent.cli.watchdog import Watchdog
from eventloop.signals import handle_signal
from eventloop.tasks import Tasks, race
from eventloop.threads import run_detached
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from kv.client import SEMAPHORE_KEY, Lock, LockError, LockInUse, Semaphore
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
MAX_COMMAND_IN_NAME = 4096
"""Characters of the command in the session's name. A whole script may exceed the size limit of a session."""
_ABORT_SIGNALS = (signal.SIGHUP, signal.SIGQUIT)
"""They stop the command as SIGTERM does, but the exit code is 128 plus their number."""
_WATCHDOG_EXITED = b"Warning: the watchdog has exited; if lictor is killed or suspended now, the command runs on\n"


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
    api = create_client(flags).without_stale()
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
        prefix = prefix.removeprefix("/")
        command_line = shorten(" ".join(self._words), MAX_COMMAND_IN_NAME)
        name = flags["name"] or f"Consul lock for '{command_line}' at '{prefix}'"
        self._api = api = HttpKv(agent, flags["monitor-retry"])
        self._lock: Lock | Semaphore
        if flags["n"] == 1:
            self._lock = Lock(api, posixpath.join(clean_folder(prefix), SEMAPHORE_KEY), name=name)
            self._print_verbose(f"Setting up lock at path: {self._lock.key}")
        else:
            self._lock = Semaphore(api, clean_folder(prefix), flags["n"], name=name)
            self._print_verbose(f"Setting up semaphore (limit {flags['n']}) at prefix: {prefix}")
        self._stop = asyncio.Event()
        self._stop_signal = 0
        self._tree = ProcessTree()
        self._watchdog: Watchdog
        self._kill_at = math.inf
        """When the command gets SIGKILL; set as soon as it gets SIGTERM."""

    def _print_verbose(self, text: str) -> None:
        if self._flags["verbose"]:
            print(text, flush=True)

    async def run(self) -> int:
        """Acquire the lock, run the command, release the lock. Raises LockError, OSError."""
        abort_signals = [number for number in _ABORT_SIGNALS if signal.getsignal(number) != signal.SIG_IGN]  # nohup
        for number in (signal.SIGINT, signal.SIGTERM, *abort_signals):
            handle_signal(number, self._request_stop, number)
        self._print_verbose("Attempting lock acquisition")
        limit = (self._flags["try"] or self._flags["timeout"]) / SECOND or None
        if not await race(self._lock.acquire(limit), self._wait_for_stop()):
            return fail("Shutdown triggered or timeout during lock acquisition")
        try:
            with Watchdog(self._tree) as self._watchdog:
                self._set_deadlines()
                async with Tasks() as tasks:
                    tasks.start(self._send_heartbeats())
                    tasks.start(self._report_watchdog_exit())
                    code = await self._run_child()
        finally:
            is_released = await self._release_lock()
        if self._stop_signal in _ABORT_SIGNALS:
            return 128 + self._stop_signal
        return code if is_released else 1

    def _request_stop(self, number: int) -> None:
        self._stop_signal = self._stop_signal or number
        self._stop.set()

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

    async def _report_watchdog_exit(self) -> None:
        while self._kill_at == math.inf and not self._is_lost:
            if self._watchdog.has_exited:
                with suppress(OSError):  # In a thread, because a full pipe must not stop the renewals.
                    await run_detached(lambda: os.write(sys.stderr.fileno(), _WATCHDOG_EXITED))
                return
            await asyncio.sleep(HEARTBEAT_INTERVAL)

    def _set_deadlines(self) -> None:
        """Tell the watchdog when the command must end, should this be the last heartbeat."""
        lost_at = min(self._lock.expires_at, time.monotonic() + STALL_TIMEOUT)
        kill_at = min(lost_at + self._grace_period, self._kill_at + WATCHDOG_DELAY)
        is_terminating = self._kill_at != math.inf
        self._watchdog.set_deadlines(kill_at if is_terminating else lost_at + WATCHDOG_DELAY, kill_at)

    async def _run_child(self) -> int:
        flags, tree = self._flags, self._tree
        _forward_suspension(tree)
        self._print_verbose("Starting handler")
        if flags["pass-stdin"]:
            self._print_verbose("Stdin passed to handler process")
        if self._is_lost:
            raise LockError("the session has ended")
        try:
            child = await asyncio.create_subprocess_exec(
                *build_command(self._words, flags["shell"]),
                stdin=None if flags["pass-stdin"] else DEVNULL,
                close_fds=False,  # Those of the caller, as for `<(…)`. Our own are not inheritable.
                env=extend_environment({"CONSUL_LOCK_HELD": "true", tree.variable: "true"}),
                # The terminal would stop a command that prompts from another process group, as ssh and sudo may.
                process_group=None if has_terminal() else tree.group,
            )
        except OSError as error:
            print(f"Error starting handler: {go_text(error, 'fork/exec')}", file=sys.stderr)
            return CHILD_FAILED_EXIT_CODE if flags["child-exit-code"] else 0
        tree.set_root(child.pid)
        self._watchdog.set_root(child.pid)
        return await self._wait_for_child(child)

    async def _wait_for_child(self, child: Process) -> int:
        """Wait until the command has exited, or end it when the lock is lost or a signal arrives."""
        await race(child.wait(), self._lock.lost.wait(), self._stop.wait())
        if self._is_lost:
            self._kill_within(self._grace_period)
            await self._terminate(child, lambda: print("Lock lost, killing child", file=sys.stderr))
            return 1
        has_exited = child.returncode is not None
        if self._stop.is_set():  # Ctrl-C may have ended the command already, but not its background jobs.
            if self._stop_signal == signal.SIGINT:
                self._tree.send_signal(signal.SIGINT)
            await self._terminate(child, lambda: self._print_verbose("Shutdown triggered, killing child"))
        if has_exited:
            return self._report_exit(child)
        return 1 if self._lock.lost.is_set() else 0

    async def _terminate(self, child: Process, announce: Callable[[], None]) -> None:
        """End the command's processes, while the session is still being renewed."""
        self._kill_within(KILL_AFTER)
        termination = run_detached(self._tree.terminate)
        for number in (signal.SIGINT, signal.SIGTERM):  # To many programs, a second one means "stop at once".
            handle_signal(number, _forward_signal, child, number)
        announce()  # Only now, because a full pipe or Ctrl-S blocks the output.
        self._print_verbose(f"Terminating child pid {child.pid}")
        async with Tasks() as tasks:
            tasks.start(self._limit_grace_period_after_loss())
            await termination
        try:
            async with asyncio.timeout(KILL_AFTER):
                await child.wait()
        except TimeoutError:  # The child has become another user, or hangs in the kernel.
            print(f"Failed to kill child {child.pid}, waiting for it to exit", file=sys.stderr)
            await child.wait()
        self._print_verbose("Child terminated")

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
            print(f"Error running handler: {describe_exit(code)}", file=sys.stderr)
        self._print_verbose("Child terminated, releasing lock")
        return CHILD_FAILED_EXIT_CODE if code and self._flags["child-exit-code"] else 0

    async def _release_lock(self) -> bool:
        """Release the lock, and delete its keys unless others use them; returns False after reporting an error."""
        step = "release"
        try:
            async with asyncio.timeout(RELEASE_TIMEOUT):
                await self._lock.release()
                step = "cleanup"
                await self._lock.destroy()
        except LockInUse:
            self._print_verbose("Cleanup aborted, lock in use")
        except (LockError, OSError) as error:
            reason = "the agent is not responding" if isinstance(error, TimeoutError) else go_text(error)
            print(f"Lock {step} failed: {reason}", file=sys.stderr)
            return False
        else:
            self._print_verbose("Cleanup succeeded")
        return True


def _forward_signal(child: Process, number: int) -> None:
    if child.returncode is None:
        with suppress(OSError):
            os.kill(child.pid, number)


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
