"""Ends a command together with its descendants, which may outlive the shell that started them.

As a program, it ends the command whose process ID is its argument, once its standard input is closed.
"""

import asyncio
import os
import signal
import sys
from contextlib import suppress

import psutil

KILL_AFTER = 5.0
"""Seconds between SIGTERM and SIGKILL."""
_POLL_INTERVAL = 0.05


class ProcessTree:
    """A process and its descendants, without those that have left its process group, as daemons do."""

    def __init__(self, process_id: int, own_group: int | None = None) -> None:
        """`own_group` is the process group, unless unrelated processes share it. Signals then reach orphans, too."""
        self._own_group = own_group
        self._members: list[psutil.Process] = []
        """Parents are first, so that a shell ends before it can go on to its next command."""
        with suppress(psutil.Error, OSError):
            self._members.append(psutil.Process(process_id))

    async def terminate(self) -> None:
        """Send SIGTERM, wait until all processes have exited, and kill them if that takes too long."""
        self.send_signal(signal.SIGTERM)
        try:
            async with asyncio.timeout(KILL_AFTER):
                while any(map(_is_running, self._members)):
                    await asyncio.sleep(_POLL_INTERVAL)
        except TimeoutError:
            self.send_signal(signal.SIGKILL)

    def send_signal(self, number: int) -> None:
        """Signal each process once."""
        self._add_descendants()
        if self._own_group is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._own_group, number)
            return
        for process in self._members:
            with suppress(psutil.Error):
                process.send_signal(number)

    def _add_descendants(self) -> None:
        """Remember them now: a process cannot be found once its parent has exited."""
        found: dict[psutil.Process, None] = {}
        for member in self._members:
            if member in found:
                continue
            found[member] = None
            with suppress(psutil.Error, OSError):
                group = os.getpgid(member.pid)
                found.update({child: None for child in member.children(recursive=True) if _is_in_group(child, group)})
        self._members = list(found)


def _is_running(process: psutil.Process) -> bool:
    try:
        return bool(process.is_running() and process.status() != psutil.STATUS_ZOMBIE)
    except psutil.Error:
        return False


def _is_in_group(process: psutil.Process, group: int) -> bool:
    try:
        return os.getpgid(process.pid) == group
    except OSError:
        return False


if __name__ == "__main__":
    tree = ProcessTree(int(sys.argv[1]))
    sys.stdin.buffer.read()
    asyncio.run(tree.terminate())
