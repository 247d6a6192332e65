"""The file system interface of the log: tests replace it with a disk that loses, tears and corrupts writes.

`PosixDirectory` is the real one. `server.raft.storage.log` relies on what each call promises after a power cut: bytes
are durable after `File.sync`, the existence of a file after `Directory.sync`.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from model.durable_files import make_directory, sync_directory
from model.operating_system import preallocate, sync_file_data

SECTOR = 512
"""Bytes that a disk writes whole or not at all."""


class File(Protocol):
    """An open file."""

    def write(self, data: bytes, offset: int) -> None:
        """Write all of `data` at `offset`. Raises OSError; then any part of it may be on the disk."""

    def sync(self) -> None:
        """Return once everything that was written is durable. Raises OSError; then none of it can be relied on."""

    def clear(self, offset: int, size: int) -> None:
        """Zero the file from `offset` on, and set its length to `size` (or to `offset` if that is greater).

        The space is reserved where the file system can do that.
        """

    def close(self) -> None:
        """Close the file."""


class Directory(Protocol):
    """A directory of files."""

    def names(self) -> list[str]:
        """Return the files' names, sorted."""

    def read(self, name: str) -> bytes:
        """Return a file's contents."""

    def open(self, name: str) -> File:
        """Open an existing file for writing."""

    def create(self, name: str) -> File:
        """Create a file that must not exist."""

    def rename(self, name: str, new: str) -> None:
        """Rename a file to a name that is free."""

    def delete(self, name: str) -> None:
        """Remove a file; one that is gone already is not an error."""

    def sync(self) -> None:
        """Return once the creation and removal of files is durable."""

    def display_path(self, name: str) -> str:
        """Return a file's path for messages."""


class PosixFile:
    """A file of the operating system. `sync_data` flushes a descriptor's data (tests pass one that fails)."""

    def __init__(self, fd: int, sync_data: Callable[[int], None]) -> None:
        self._fd = fd
        self._sync_data = sync_data

    def write(self, data: bytes, offset: int) -> None:
        """See `File`."""
        view = memoryview(data)
        while view:
            written = os.pwrite(self._fd, view, offset)
            view = view[written:]
            offset += written

    def sync(self) -> None:
        """See `File`."""
        self._sync_data(self._fd)

    def clear(self, offset: int, size: int) -> None:
        """See `File`."""
        os.ftruncate(self._fd, offset)
        os.ftruncate(self._fd, max(offset, size))
        preallocate(self._fd, size)

    def close(self) -> None:
        """See `File`."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class PosixDirectory:
    """A directory of the operating system; created with its parents when it does not exist."""

    def __init__(self, path: Path, sync_data: Callable[[int], None] = sync_file_data) -> None:
        self.path = path
        self._sync_data = sync_data
        make_directory(path, 0o700)

    def names(self) -> list[str]:
        """See `Directory`."""
        return sorted(entry.name for entry in self.path.iterdir() if entry.is_file())

    def read(self, name: str) -> bytes:
        """See `Directory`."""
        return (self.path / name).read_bytes()

    def open(self, name: str) -> PosixFile:
        """See `Directory`."""
        return PosixFile(os.open(self.path / name, os.O_RDWR | os.O_CLOEXEC), self._sync_data)

    def create(self, name: str) -> PosixFile:
        """See `Directory`."""
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        return PosixFile(os.open(self.path / name, flags, 0o600), self._sync_data)

    def rename(self, name: str, new: str) -> None:
        """See `Directory`."""
        (self.path / name).rename(self.path / new)

    def delete(self, name: str) -> None:
        """See `Directory`."""
        (self.path / name).unlink(missing_ok=True)

    def sync(self) -> None:
        """See `Directory`."""
        sync_directory(self.path)

    def display_path(self, name: str) -> str:
        """See `Directory`."""
        return str(self.path / name)
