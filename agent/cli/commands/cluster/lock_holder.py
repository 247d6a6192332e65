"""Finds the process that holds a lock file. A PID file may be stale or copied, and then names any process."""

import contextlib
import os
import subprocess
from pathlib import Path


def find_lock_holder(lock_file: Path) -> int | None:
    """Return the process with the exclusive lock; None if this user sees none.

    Its children may share the lock, and are left out.
    """
    parents = _list_by_proc(lock_file) if os.path.isdir("/proc/self/fdinfo") else _list_by_lsof(lock_file)
    return min((pid for pid, parent in parents.items() if parent not in parents), default=None)


def _list_by_proc(lock_file: Path) -> dict[int, int]:
    """Return the holders, each with its parent."""
    target, parents = os.path.realpath(lock_file), {}
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # It has ended, or is another user's.
            if any(_holds_lock(link, target) for link in (process / "fd").iterdir()):
                parents[int(process.name)] = int((process / "stat").read_bytes().rpartition(b")")[2].split()[1])
    return parents


def _holds_lock(link: Path, target: str) -> bool:
    try:
        # A container may have another file at the same path. Names come first, as `stat` hangs on a dead mount.
        if os.path.basename(os.readlink(link)) != os.path.basename(target) or not link.samefile(target):
            return False
        lines = (link.parent.with_name("fdinfo") / link.name).read_text().splitlines()
    except OSError:
        return False
    return any(line.startswith("lock:") and "WRITE" in line.split() for line in lines)


def _list_by_lsof(lock_file: Path) -> dict[int, int]:
    """The same without `/proc`. Locks are not shown there, but only a holder has the file open for writing."""
    command = ["lsof", "-FpRa", "--", str(lock_file)]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return {}
    parents, pid, parent = {}, 0, 0
    for line in done.stdout.splitlines():
        if line.startswith("p"):
            pid = int(line[1:])
        elif line.startswith("R"):
            parent = int(line[1:])
        elif line in ("aw", "au"):
            parents[pid] = parent
    return parents
