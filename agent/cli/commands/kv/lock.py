"""`lock`: runs a command while it holds a lock or a semaphore slot, and stops it when that is lost."""

import asyncio
import contextlib
import os
import signal
import sys
from asyncio.subprocess import DEVNULL, Process

from agent.cli.async_kv import HttpKv
from agent.cli.child_process import build_command, extend_environment, guard_process, guarded_group, has_terminal
from agent.cli.client import create_client
from agent.cli.flags import Flags
from agent.cli.output import fail
from eventloop.tasks import race
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from kv.client import Lock, LockError, Semaphore
from model.go.durations import SECOND
from model.go.errors import go_text
from model.membership import FAILURE_TIMEOUT, SESSION_LEASE

KILL_AFTER = 5.0
"""Seconds between SIGTERM and SIGKILL for a child whose lock is lost."""
KILL_AFTER_LEASE = FAILURE_TIMEOUT - SESSION_LEASE - 1.0
"""The same at an agent without gossip, whose session may end a second after that."""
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
            return await self._run_child()
        finally:
            await self._release_lock()

    async def _wait_for_stop(self) -> bool:
        await self._stop.wait()
        return False

    async def _run_child(self) -> int:
        # A process group of its own lets the command's child processes end with it. A command that reads the terminal
        # must stay in ours, or the terminal would stop it.
        if self._flags["pass-stdin"] and has_terminal():
            return await self._run_in_group(None)
        with guarded_group() as group:
            return await self._run_in_group(group)

    async def _run_in_group(self, group: int | None) -> int:
        flags = self._flags
        self._print_verbose("Starting handler")
        try:
            child = await asyncio.create_subprocess_exec(
                *build_command(self._words, flags["shell"]),
                stdin=None if flags["pass-stdin"] else DEVNULL,
                env=extend_environment({"CONSUL_LOCK_HELD": "true"}),
                process_group=group,
            )
        except OSError as error:
            print(f"Error starting handler: {go_text(error, 'fork/exec')}", file=sys.stderr)
            return CHILD_FAILED_EXIT_CODE if flags["child-exit-code"] else 0
        with guard_process(child.pid) if group is None else contextlib.nullcontext():
            return await self._wait_for_child(child, group)

    async def _wait_for_child(self, child: Process, group: int | None) -> int:
        """Wait until the command has exited, or end it when the lock is lost or a signal arrives."""
        await race(child.wait(), self._lock.lost.wait(), self._stop.wait())
        if child.returncode is not None:
            return self._report_exit(child)
        if self._lock.lost.is_set():
            print("Lock lost, killing child", file=sys.stderr)
        else:
            self._print_verbose("Shutdown triggered, killing child")
        if self._api.lease:
            await race(_terminate(child, group), self._lock.lost.wait())
            if self._lock.lost.is_set():
                await _kill_in_time(child, group)
        else:
            await _terminate(child, group)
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


def _send_signal(child: Process, group: int | None, number: int) -> None:
    """Signal the child and its process group (None if it shares ours)."""
    with contextlib.suppress(ProcessLookupError):
        if group is None:
            child.send_signal(number)
        else:
            os.killpg(group or child.pid, number)


async def _terminate(child: Process, group: int | None) -> None:
    """Terminate the child; kill it after a timeout."""
    _send_signal(child, group, signal.SIGTERM)
    try:
        await asyncio.wait_for(child.wait(), KILL_AFTER)
    except TimeoutError:
        _send_signal(child, group, signal.SIGKILL)
        await child.wait()


async def _kill_in_time(child: Process, group: int | None) -> None:
    """Kill what is left of a terminated child before its session can end. Its shell may have exited long before."""
    await asyncio.sleep(KILL_AFTER_LEASE)
    _send_signal(child, group, signal.SIGKILL)
    await child.wait()
