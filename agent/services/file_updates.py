"""Writes and removes several files as one update: if one of them fails, the others are rolled back."""

import contextlib
import itertools
import logging
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from model.durable_files import make_directory, sync_directory, write_atomically
from model.go.errors import go_text
from model.operating_system import sync_file

log = logging.getLogger("lictor.agent")

TEMPORARY_SUFFIX = ".tmp"
_READ_BYTES = 8192
_numbers = itertools.count(1)

FileUpdate = dict[Path, bytes | None]
"""The new contents of files, in the order in which they take effect; None removes a file."""


class _Transaction:
    """One update that is being written to disk."""

    def __init__(self, update: FileUpdate) -> None:
        self._update = update
        self._previous: FileUpdate = {}
        """The previous contents of the files that the update changes."""
        self._temporaries: dict[Path, str] = {}
        self.changed: list[Path] = []
        self.error: OSError | None = None

    def write(self) -> None:
        for path, data in self._update.items():
            if data != (previous := _read(path)):
                self._previous[path] = previous
                if data is not None:
                    self._temporaries[path] = _write_temporary(path, data)

    def flush(self) -> None:
        for temporary in self._temporaries.values():
            descriptor = os.open(temporary, os.O_WRONLY)
            try:
                sync_file(descriptor)
            finally:
                os.close(descriptor)

    def rename(self) -> None:
        for path in self._previous:
            if path in self._temporaries:
                os.replace(self._temporaries[path], path)
                del self._temporaries[path]
            else:
                path.unlink(missing_ok=True)
            self.changed.append(path)

    def roll_back(self, error: OSError) -> None:
        self.error = error
        while self._temporaries:
            _remove_quietly(self._temporaries.popitem()[1])
        while self.changed:
            path = self.changed.pop()
            try:
                if (previous := self._previous[path]) is None:
                    path.unlink()
                else:
                    write_atomically(path, previous)
            except OSError as failure:
                log.error("Cannot restore a file after a failed change: file=%s error=%s", path, go_text(failure))


def apply_updates(updates: Sequence[FileUpdate]) -> list[OSError | None]:
    """Make updates of different files durable, with shared flushes. Returns the error of each one that failed.

    Files that already have the wanted contents are not touched. Flushes may take long: call it in a thread.
    """
    transactions = [_Transaction(update) for update in updates]
    for step in (_Transaction.write, _Transaction.flush, _Transaction.rename):
        for transaction in transactions:
            if transaction.error is None:
                try:
                    step(transaction)
                except OSError as error:
                    transaction.roll_back(error)
    for directory in _directories(path for transaction in transactions for path in transaction.changed):
        try:
            sync_directory(directory)
        except OSError as error:
            for transaction in transactions:
                if directory in _directories(transaction.changed):
                    transaction.roll_back(error)
    return [transaction.error for transaction in transactions]


def is_applied(update: FileUpdate) -> bool:
    """Return whether the files are known to have these contents already."""
    try:
        return all(_read(path) == data for path, data in update.items())
    except OSError:
        return False


def replace_without_flush(path: Path, data: bytes) -> None:
    """Replace a file whose loss in a power failure does no harm. Raises OSError, leaving it unchanged."""
    temporary = _write_temporary(path, data)
    try:
        os.replace(temporary, path)
    except OSError:
        _remove_quietly(temporary)
        raise


def _read(path: Path) -> bytes | None:
    try:
        descriptor = os.open(path, os.O_RDONLY)  # `open` makes twice as many system calls.
    except FileNotFoundError:
        return None
    try:
        data = os.read(descriptor, _READ_BYTES)
        while more := os.read(descriptor, max(_READ_BYTES, len(data))):
            data += more
        return data
    except OSError as error:
        error.filename = str(path)
        raise
    finally:
        os.close(descriptor)


def _write_temporary(path: Path, data: bytes) -> str:
    temporary = f"{path}.{next(_numbers)}{TEMPORARY_SUFFIX}"
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
    try:
        descriptor = os.open(temporary, flags, 0o600)
    except FileNotFoundError:
        make_directory(path.parent)
        descriptor = os.open(temporary, flags, 0o600)
    try:
        try:
            view = memoryview(data)
            while view:
                view = view[os.write(descriptor, view) :]
        finally:
            os.close(descriptor)
    except OSError:
        _remove_quietly(temporary)
        raise
    return temporary


def _remove_quietly(path: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(path)


def _directories(paths: Iterable[Path]) -> set[Path]:
    return {path.parent for path in paths}
