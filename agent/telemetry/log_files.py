"""Log handlers besides standard output: files that are rotated by size and age, and syslog."""

from __future__ import annotations

import logging
import logging.handlers
import os
import socket
import time
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from agent.config.settings import LogFile

_SYSLOG_PATHS = ("/dev/log", "/var/run/syslog")


class RotatingFile:
    """A file `NAME-TIME.EXTENSION`; rotated when it is full or old; the oldest files are removed."""

    def __init__(self, settings: LogFile, mode: int = 0o666) -> None:
        """Open the first file, with these permissions as far as the umask allows. Raises OSError."""
        directory, name = os.path.split(settings.path)
        self._directory = Path(directory or ".")
        if not name and not directory:
            raise ValueError("log_file: the name is empty")
        if not name or Path(settings.path).is_dir():
            self._directory, name = Path(settings.path), "consul-"
        stem, extension = os.path.splitext(name)
        self._stem = stem if stem.endswith("-") else f"{stem}-"
        self._extension = extension or ".log"
        self._settings = settings
        self._mode = mode
        self._directory.mkdir(parents=True, exist_ok=True)
        self._open()

    def _open(self) -> None:
        path = self._directory / f"{self._stem}{time.time_ns()}{self._extension}"
        self._file = open(path, "ab", buffering=0, opener=self._create)  # noqa: SIM115 (closed by close)
        self.path = path
        self._size = 0
        self._opened = time.monotonic()

    def _create(self, path: str, flags: int) -> int:
        return os.open(path, flags, self._mode)

    def write(self, line: bytes) -> None:
        """Write a whole line, or raise OSError and leave none of it in the file."""
        limit = self._settings.rotate_bytes
        is_full = bool(limit) and self._size > 0 and self._size + len(line) > limit
        is_old = time.monotonic() - self._opened >= self._settings.rotate_seconds
        # A file that was deleted, perhaps to make room, would keep its space and take lines that cannot be read.
        if is_full or is_old or not os.path.exists(self.path):
            self._rotate()
        written = 0
        try:
            while written < len(line):
                written += self._file.write(line[written:] if written else line)
        except OSError:
            if written:
                self._file.truncate(self._file.tell() - written)
            raise
        self._size += written

    def _rotate(self) -> None:
        previous = self._file
        self._open()
        previous.close()
        max_files = self._settings.max_files
        if max_files == 0:
            return
        candidates = self._directory.glob(f"{_escape_glob(self._stem)}*{_escape_glob(self._extension)}")
        older = sorted(path for path in candidates if path != self.path and self._is_log_file(path))
        for path in older[: len(older) - max(max_files, 0)]:
            path.unlink(missing_ok=True)

    def _is_log_file(self, path: Path) -> bool:
        return path.name[len(self._stem) : len(path.name) - len(self._extension)].isdigit()

    def close(self) -> None:
        """Close the file."""
        self._file.close()


class RotatingFileHandler(logging.Handler):
    """Writes log lines to a `RotatingFile`."""

    def __init__(self, settings: LogFile) -> None:
        """Open the first file. Raises OSError."""
        super().__init__()
        self._file = RotatingFile(settings)

    def emit(self, record: logging.LogRecord) -> None:
        """Write a line; called by the logger, by any thread, but never concurrently."""
        try:
            self._file.write((self.format(record) + "\n").encode("utf-8", "backslashreplace"))
        except Exception:
            self.handleError(record)

    def close(self) -> None:
        """Close the file."""
        self._file.close()
        super().close()


def _escape_glob(text: str) -> str:
    return "".join(f"[{character}]" if character in "*?[" else character for character in text)


class SyslogHandler(logging.handlers.SysLogHandler):
    """Writes lines to the local syslog, as `consul[PID]: text`."""

    def __init__(self, facility: str) -> None:
        """Connect. Raises OSError when the host has no syslog."""
        path = next((candidate for candidate in _SYSLOG_PATHS if Path(candidate).exists()), None)
        if path is None:
            raise OSError(f"Syslog setup error: there is no syslog at {' or '.join(_SYSLOG_PATHS)}")
        super().__init__(path, self.facility_names[facility.lower()], socket.SOCK_DGRAM)
        self.ident = f"consul[{os.getpid()}]: "

    def mapPriority(self, levelName: str) -> str:
        """Return syslog's name of a level."""
        return {"CRITICAL": "crit", "ERROR": "err", "WARNING": "warning", "INFO": "info"}.get(levelName, "debug")


def create_handlers(settings: LogFile) -> list[logging.Handler]:
    """Create the configured handlers besides standard output. Raises OSError."""
    handlers: list[logging.Handler] = []
    if settings.path:
        handlers.append(RotatingFileHandler(settings))
    if settings.syslog_facility:
        handlers.append(SyslogHandler(settings.syslog_facility))
    return handlers
