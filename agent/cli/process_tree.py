"""Finds and ends all processes of a command, which may outlive the shell that started them.

A guard does that if this process dies first. The guard is a shell, which then runs this module as a program.
"""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import psutil

from eventloop.launcher import compose_command

KILL_AFTER = 5.0
"""Seconds between SIGTERM and SIGKILL."""
_POLL_INTERVAL = 0.1
_GUARD_SCRIPT = f"""
trap '' HUP TERM TSTP
read -r child
read -r _
"$@" $child || {{ kill -TERM 0 $child; sleep {KILL_AFTER:.0f}; }}
kill -KILL 0
"""
"""Reads the command's process ID, waits until its standard input is closed, and then runs its arguments."""


class ProcessTree:
    """A command's processes, without those that have started a session of their own, as daemons do.

    No single sign finds them all: `timeout` leaves the process group, an orphan has lost its parent, and `env -i`
    clears the environment. So a process is a member by its group, by its parent, or by an environment variable.
    """

    def __init__(self, variable: str, group: int, guard: subprocess.Popen[bytes] | None = None) -> None:
        self.variable = variable
        """The name of the environment variable that the command must get."""
        self.group = group
        """The guard's process group, which the command should join; 0 without a guard."""
        self._guard = guard
        self._members: list[psutil.Process] = []

    def add(self, process_id: int) -> None:
        """Name the command's first process."""
        with suppress(psutil.Error, OSError):
            self._members.append(psutil.Process(process_id))
        if self._guard is not None and self._guard.stdin is not None:
            with suppress(BrokenPipeError):
                self._guard.stdin.write(b"%d\n" % process_id)

    async def terminate(self) -> None:
        """Send SIGTERM, wait until all processes have exited, and kill them if that takes too long."""
        self.send_signal(signal.SIGTERM)
        try:
            async with asyncio.timeout(KILL_AFTER):
                while self._members:
                    await asyncio.sleep(_POLL_INTERVAL)
                    self._update_members()
        except TimeoutError:
            self.send_signal(signal.SIGKILL)

    def send_signal(self, number: int) -> None:
        """Signal each process once. Shells are first, so that none goes on to its next command."""
        self._update_members()
        would_kill_itself = number == signal.SIGKILL and self.group == os.getpgrp()  # The guard does that last.
        if self.group and not would_kill_itself:
            with suppress(ProcessLookupError):
                os.killpg(self.group, number)
        for process in self._members:
            with suppress(psutil.Error, OSError):
                if os.getpgid(process.pid) != self.group:
                    process.send_signal(number)

    def _update_members(self) -> None:
        members = {process.pid: process for process in self._members if _is_running(process)}
        for process in _list_session():
            if process.pid in (os.getpid(), self.group):
                continue
            with suppress(psutil.Error, OSError):
                is_in_group = self.group != 0 and os.getpgid(process.pid) == self.group
                if is_in_group or process.ppid() in members or self.variable in process.environ():
                    members[process.pid] = process
        self._members = list(members.values())


def _list_session() -> list[psutil.Process]:
    """Return the running processes of this session, oldest first; none on a Linux without /proc."""
    try:
        process_ids = psutil.pids()
    except (OSError, IndexError):
        return []
    start_times = {}
    for process_id in process_ids:
        with suppress(psutil.Error, OSError):
            if os.getsid(process_id) == os.getsid(0) and _is_running(process := psutil.Process(process_id)):
                start_times[process] = process.create_time()
    return sorted(start_times, key=lambda process: start_times[process])


def _is_running(process: psutil.Process) -> bool:
    try:
        return bool(process.is_running() and process.status() != psutil.STATUS_ZOMBIE)
    except psutil.Error:
        return False


@contextmanager
def guarded_tree() -> Iterator[ProcessTree]:
    """Return an empty tree, whose processes end if the block raises an exception, or this process dies within it."""
    variable = f"LICTOR_COMMAND_{os.urandom(8).hex()}"  # A unique name, because commands can be nested.
    guard = None
    with suppress(OSError):  # Some images have no shell.
        guard = subprocess.Popen(
            ["/bin/sh", "-c", _GUARD_SCRIPT, "guard", *compose_command("agent.cli.process_tree", variable)],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            process_group=0,
        )
    if guard is None:
        yield ProcessTree(variable, 0)
        return
    with guard:
        yield ProcessTree(variable, guard.pid, guard)
        guard.kill()


def _end_abandoned_command(variable: str, process_id: str = "") -> None:
    tree = ProcessTree(variable, os.getpgrp())
    if process_id:
        tree.add(int(process_id))
    asyncio.run(tree.terminate())


if __name__ == "__main__":
    _end_abandoned_command(*sys.argv[1:])
