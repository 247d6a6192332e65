"""Writes a command's output files: all or none."""

import contextlib
import errno
import os
import stat
from collections.abc import Mapping
from pathlib import Path

from model.durable_files import sync_directory, write_atomically
from model.operating_system import sync_file


def write_files(files: Mapping[Path, bytes | None], mode: int | None = None, make_directories: bool = False) -> None:
    """Replace files, or remove those whose content is None. Raises OSError, leaving all files unchanged.

    Without a `mode`, existing files keep theirs, and new ones are writable only by their owner.
    """
    drafts: dict[Path, Path] = {}
    with contextlib.ExitStack() as undo:
        for path, data in files.items():
            if path.is_dir():
                raise OSError(errno.EISDIR, os.strerror(errno.EISDIR), str(path))
            if data is None:
                continue
            for directory in reversed(path.parents) if make_directories else ():
                if not directory.exists():
                    directory.mkdir(0o755)
                    undo.callback(_remove, directory)
            draft = drafts[path] = path.with_name(f"{path.name}.{os.getpid()}.tmp")
            _remove(draft)  # Left by a killed process with the same PID.
            keeps_mode = mode is None and path.exists()
            _create(draft, data, 0o600 if keeps_mode else mode or 0o644, undo)
            if keeps_mode:
                draft.chmod(stat.S_IMODE(path.stat().st_mode))
        for number, path in enumerate(files, 1):
            previous = None
            if number < len(files) and path.exists():  # The last change needs no rollback.
                previous = path.read_bytes(), stat.S_IMODE(path.stat().st_mode)
            is_new = not os.path.lexists(path)
            if path in drafts:
                os.replace(drafts[path], path)
            elif not is_new:
                path.unlink()
            if previous is not None:
                undo.callback(_restore, path, *previous)
            elif is_new:
                undo.callback(_remove, path)
        undo.pop_all()
    for directory in {path.parent for path in drafts}:
        sync_directory(directory)


def create_files(files: Mapping[Path, tuple[bytes, int]]) -> None:
    """Create files from content and mode, never overwriting. Raises OSError, leaving none created."""
    with contextlib.ExitStack() as undo:
        for path, (data, mode) in files.items():
            _create(path, data, mode, undo)
            sync_directory(path.absolute().parent)
        undo.pop_all()


def _create(path: Path, data: bytes, mode: int, undo: contextlib.ExitStack) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    undo.callback(_remove, path)
    with os.fdopen(descriptor, "wb") as file:
        file.write(data)
        file.flush()
        sync_file(descriptor)


def _remove(path: Path) -> None:
    with contextlib.suppress(OSError):
        if path.is_dir():
            path.rmdir()
        else:
            path.unlink()


def _restore(path: Path, data: bytes, mode: int) -> None:
    with contextlib.suppress(OSError):  # The first error is the one to report.
        write_atomically(path, data, mode)
