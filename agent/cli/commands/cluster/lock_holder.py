"""Finds the process that holds a lock file. A PID file may be stale or copied, and then names any process."""

import contextlib
import os
import subprocess
from pathlib import Path
from typing import NamedTuple

_LOCKS = Path("/proc/locks")


class _Process(NamedTuple):
    pid: int
    parent: int
    command: str


def find_lock_holder(lock_file: Path, arguments: list[str], is_inherited: bool = False) -> int | None:
    """Return the process that was started with `arguments`, and has the lock; None if this user sees none.

    The system names only the process that has taken a lock. If that `is_inherited`, or without `/proc`, the arguments
    alone decide, provided that a single process and its children have them.
    """
    text = f" {' '.join(arguments)} "
    matching = {process.pid: process for process in _list_processes() if text in f"{process.command} "}
    if is_inherited or not _LOCKS.exists():
        started = [process.pid for process in matching.values() if process.parent not in matching]
        return started[0] if len(started) == 1 else None
    status = lock_file.stat()
    device = f"{os.major(status.st_dev):02x}:{os.minor(status.st_dev):02x}"
    for line in _LOCKS.read_text().splitlines():
        match line.split():
            case [_, "FLOCK", _, "WRITE", pid, file, *_] if int(pid) > 0 and file.endswith(f":{status.st_ino}"):
                # Btrfs and overlays report another device here.
                if file.startswith(f"{device}:") or int(pid) in matching:
                    return int(pid)
    return None


def _list_processes() -> list[_Process]:
    if not _LOCKS.exists():
        command = ["ps", "-axww", "-o", "pid=,ppid=,command="]
        lines = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False).stdout
        rows = (line.split(maxsplit=2) for line in lines.splitlines())
        return [_Process(int(row[0]), int(row[1]), row[2]) for row in rows if len(row) == 3]
    processes = []
    for directory in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # It has ended.
            parent = int((directory / "stat").read_bytes().rpartition(b")")[2].split()[1])
            words = os.fsdecode((directory / "cmdline").read_bytes()).replace("\0", " ")
            processes.append(_Process(int(directory.name), parent, words))
    return processes
