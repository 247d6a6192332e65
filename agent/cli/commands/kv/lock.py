"""`lock`: runs a command while it holds a lock or a semaphore slot, and stops it when that is lost."""

import asyncio
import signal
import sys
from asyncio.subprocess import DEVNULL, Process
from types import FrameType

from agent.cli.async_kv import HttpKv
from agent.cli.child_process import build_command, extend_environment, has_terminal
from agent.cli.client import create_client
from agent.cli.flags import Flags
from agent.cli.output import fail
from agent.cli.process_tree import KILL_AFTER, ProcessTree, guarded_tree
from eventloop.tasks import race
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from kv.client import Lock, LockError, Semaphore
from model.go.durations import SECOND
from model.go.errors import go_text
from model.membership import FAILURE_TIMEOUT, SESSION_LEASE

KILL_AFTER_LEASE = FAILURE_TIMEOUT - SESSION_LEASE - 1.0
"""Seconds between SIGTERM and SIGKILL at an agent without gossip, whose session may end a second after that."""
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
            with guarded_tree() as tree:
                return await self._run_child(tree)
        finally:
            await self._release_lock()

    async def _wait_for_stop(self) -> bool:
        await self._stop.wait()
        return False

    async def _run_child(self, tree: ProcessTree) -> int:
        flags = self._flags
        # A command that reads the terminal must stay in our process group, or the terminal would stop it.
        shares_group = flags["pass-stdin"] and has_terminal()
        if not shares_group:
            _forward_suspension(tree)
        self._print_verbose("Starting handler")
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
        tree.add(child.pid)
        return await self._wait_for_child(child, tree)

    async def _wait_for_child(self, child: Process, tree: ProcessTree) -> int:
        """Wait until the command has exited, or end it when the lock is lost or a signal arrives."""
        await race(child.wait(), self._lock.lost.wait(), self._stop.wait())
        if child.returncode is not None:
            if self._stop.is_set():  # Ctrl-C has reached the command first, but not its background jobs.
                await tree.terminate()
            return self._report_exit(child)
        if self._lock.lost.is_set():
            print("Lock lost, killing child", file=sys.stderr)
        else:
            self._print_verbose("Shutdown triggered, killing child")
        if self._api.lease:
            await race(tree.terminate(), self._lock.lost.wait())
            if self._lock.lost.is_set():
                await asyncio.sleep(KILL_AFTER_LEASE)
                tree.send_signal(signal.SIGKILL)
        else:
            await tree.terminate()
        try:
            await asyncio.wait_for(child.wait(), KILL_AFTER)
        except TimeoutError:  # Without /proc, as in a chroot, the tree knows no process.
            tree.send_signal(signal.SIGKILL)
            child.kill()
        return 1 if self._lock.lost.is_set() else 0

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
    """Let Ctrl-Z suspend the command, too: nobody renews the session meanwhile."""

    def suspend(number: int, frame: FrameType | None) -> None:
        tree.send_signal(signal.SIGTSTP)
        signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTSTP)  # Returns when this process is continued.
        signal.signal(signal.SIGTSTP, suspend)
        tree.send_signal(signal.SIGCONT)

    if signal.getsignal(signal.SIGTSTP) != signal.SIG_IGN:
        signal.signal(signal.SIGTSTP, suspend)
