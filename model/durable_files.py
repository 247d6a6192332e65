"""Writes files atomically and durably: after a power cut there is the old content or the new one.

Everything whose loss would matter is written here; files that are written in pieces (the log, snapshots, archives)
follow the same order: sync the file, rename it, sync the directory.
"""

import itertools
import os
from pathlib import Path

from model.operating_system import sync_file

_draft_numbers = itertools.count(1)


class StorageError(Exception):
    """A change was not made because it could not be stored. The message, meant for the client, has the disk error."""


def write_atomically(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Replace a file; once this returns the new content is on the disk.

    It syncs twice, which may take a while on a slow disk: do not call it in an event loop that serves other work.
    Raises OSError; then the file is unchanged.
    """
    draft = path.with_name(f"{path.name}.{os.getpid()}-{next(_draft_numbers)}.tmp")
    descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            sync_file(descriptor)
        os.replace(draft, path)
    except BaseException:
        draft.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


def make_directory(path: Path, mode: int = 0o755) -> None:
    """Create a directory and its parents if they are missing; whatever the umask, only the owner may write to them.

    Raises OSError.
    """
    if path.parent != path and not path.parent.exists():
        make_directory(path.parent)
    path.mkdir(mode, exist_ok=True)


def sync_directory(directory: Path) -> None:
    """Make the creation, renaming and deletion of files in a directory durable. Raises OSError."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)
