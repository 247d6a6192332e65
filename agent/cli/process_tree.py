"""Finds and ends all processes of a command, which may outlive the shell that started them."""

import math
import os
import signal
import time
from contextlib import suppress

import psutil

KILL_AFTER = 5.0
"""Seconds between SIGTERM and SIGKILL."""
_POLL_INTERVAL = 0.1


class ProcessTree:
    """A command's processes, without those that have started a session of their own, as daemons do.

    No single sign finds them all: `timeout` leaves the process group, an orphan has lost its parent, and `env -i`
    clears the environment. So a process is a member by its group, by its parent, or by an environment variable.
    """

    def __init__(self, variable: str = "") -> None:
        self.variable = variable or f"LICTOR_COMMAND_{os.urandom(8).hex()}"
        """The name of the environment variable that the command must get. It is unique, as commands can be nested."""
        self.group = 0
        """A process group that was made for the command, if there is one."""
        self.watchdog = 0
        """The ID of a process in that group which is not a part of the command."""
        self._hidden_root = 0
        """The first process if /proc does not show it, as in a chroot. Nobody can tell then when all have exited."""
        self._members: list[psutil.Process] = []
        self._kill_at = math.inf

    def set_root(self, process_id: int) -> None:
        """Name the command's first process."""
        try:
            self._members.append(psutil.Process(process_id))
        except (psutil.Error, OSError):
            with suppress(OSError):
                os.kill(process_id, 0)  # Fails if the process has only exited.
                self._hidden_root = process_id

    def limit_grace_period(self, kill_at: float) -> None:
        """Let `terminate` wait no longer than until a time of `time.monotonic`. Another thread may call this."""
        self._kill_at = kill_at

    def terminate(self) -> None:
        """Send SIGTERM, block until all processes have exited, and kill them if that takes too long."""
        deadline = time.monotonic() + KILL_AFTER
        self.send_signal(signal.SIGTERM)
        self.send_signal(signal.SIGCONT)  # A suspended process cannot handle SIGTERM.
        while self._members or self._hidden_root:
            if time.monotonic() >= min(deadline, self._kill_at):
                self.send_signal(signal.SIGKILL)
                return
            time.sleep(_POLL_INTERVAL)
            self._update_members()

    def send_signal(self, number: int) -> None:
        """Signal each process once. Shells are first, so that none goes on to its next command."""
        self._update_members()
        kills_caller = number == signal.SIGKILL and self.group == os.getpgrp()
        if kills_caller:  # So the group has to be last.
            self._signal_members(number)
            self._signal_group(number)
        else:
            self._signal_group(number)
            self._signal_members(number, except_group=self.group)

    def _signal_group(self, number: int) -> None:
        if self.group:
            with suppress(OSError):
                os.killpg(self.group, number)

    def _signal_members(self, number: int, except_group: int = 0) -> None:
        process_ids = [process.pid for process in self._members]
        if self._hidden_root:
            process_ids.append(self._hidden_root)
        for process_id in process_ids:
            with suppress(OSError):
                if not except_group or os.getpgid(process_id) != except_group:
                    os.kill(process_id, number)

    def _update_members(self) -> None:
        members = {process.pid: process for process in self._members if _is_running(process)}
        for process in _list_session():
            if process.pid in (os.getpid(), self.watchdog):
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
