"""The marker by which a host recognizes the directory of its backups: another disk, or none, may be mounted there."""

import contextlib
import os
from pathlib import Path

from model.durable_files import write_atomically

NAME = ".lictor-backups"
EXPECTED = Path("host", "marker")
"""The host's copy, below the snapshot agent's configuration directory. Subdirectories are not read as settings."""
IDENTITY = Path("host", "directory")
"""Beside it, the result of `identify_directory`."""
STORES_FILE, HOST_FILE = "10-stores", "20-host.json"
"""Among the settings, the copy of a user's file, without its extension, and what `lictor cluster backup` writes."""
_MAX_BYTES = 1024


def compose_marker(trust_domain: str, datacenter: str, generation: int) -> str:
    """Return the marker of a datacenter, which is the same on all its hosts."""
    return f"{datacenter} {trust_domain} {generation}"


def read_marker(path: Path) -> str:
    """Return the marker in a file; "" if there is no such file. Raises OSError."""
    try:
        with path.open("rb") as file:
            return file.read(_MAX_BYTES).decode("ascii", "replace").strip()
    except (FileNotFoundError, NotADirectoryError):
        return ""


def write_marker(path: Path, marker: str) -> None:
    """Write a marker, unless it is there. Raises OSError."""
    if read_marker(path) != marker:
        write_atomically(path, f"{marker}\n".encode())


def identify_directory(directory: Path) -> str:
    """Return what tells a directory from another one at the same path. It may change at a reboot. Raises OSError."""
    return f"{os.statvfs(directory).f_fsid} {directory.stat().st_ino}"


def require_marker(directory: Path, expected: str, identity: str) -> None:
    """Raise OSError unless a directory is the one that `lictor cluster backup` was given.

    If it has the `identity` that it had then, a marker that a clean-up has deleted is written again.
    """
    found = read_marker(directory / NAME)
    if not found and directory.is_dir() and identify_directory(directory) == identity:
        write_marker(directory / NAME, expected)
    elif not found:
        raise OSError(f"it lacks the file {NAME}: mount its disk, or run `lictor cluster backup` again")
    elif found != expected:
        raise OSError("another cluster, or one that was rebuilt from this one, has taken it for its backups")
    with contextlib.suppress(OSError):
        os.utime(directory / NAME)  # Jobs that delete old files leave it alone.
