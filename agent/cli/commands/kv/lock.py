"""`lock`: runs a command while it holds a lock or a semaphore slot, and stops it when that is lost."""

import asyncio
import signal
import sys
import time
from asyncio.subprocess import DEVNULL, Process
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
WATCHDOG_DELAY = 0.5
"""Seconds that the watchdog leaves this process to react to an expired session, so that SIGTERM is sent only once."""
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
        self._is_terminating = False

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
                self._lock.on_renewal = self._set_deadlines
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

    def _set_deadlines(self) -> None:
        """Tell the watchdog when the command must end, should the session not be renewed again."""
        kill_at = self._lock.expires_at + self._grace_period
        terminate_at = kill_at if self._is_terminating else self._lock.expires_at + WATCHDOG_DELAY
        self._watchdog.set_deadlines(terminate_at, kill_at)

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
        await race(child.wait(), self._lock.lost.wait(), self._stop.wait())
        if self._is_lost:
            print("Lock lost, killing child", file=sys.stderr)
        elif child.returncode is None:
            self._print_verbose("Shutdown triggered, killing child")
        else:
            if self._stop.is_set():  # Ctrl-C has reached the command first, but not its background jobs.
                await self._terminate()
            return self._report_exit(child)
        await self._terminate()
        try:
            await asyncio.wait_for(child.wait(), KILL_AFTER)
        except TimeoutError:  # It has become another user, or hangs in the kernel.
            print(f"Failed to kill child {child.pid}, waiting for it to exit", file=sys.stderr)
            await child.wait()
        return 1 if self._is_lost else 0

    async def _terminate(self) -> None:
        """End the command's processes, while the session is still being renewed."""
        self._is_terminating = True
        self._set_deadlines()
        async with Tasks() as tasks:
            tasks.start(self._limit_grace_period_after_loss())
            await run_detached(self._tree.terminate)

    async def _limit_grace_period_after_loss(self) -> None:
        await self._lock.lost.wait()
        self._tree.limit_grace_period(time.monotonic() + self._grace_period)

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
