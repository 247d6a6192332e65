"""Log handlers besides standard output: files that are rotated by size and age, and syslog."""

from __future__ import annotations

import contextlib
import errno
import logging
import logging.handlers
import os
import select
import socket
import stat
import time
from pathlib import Path
from typing import TYPE_CHECKING

from agent.telemetry.log_queue import QueuedHandler
from model.durable_files import make_directory

if TYPE_CHECKING:
    from agent.config.settings import LogFile

LOG_FILE_MODE = 0o640
_MIN_TIMESTAMP_DIGITS = 10
"""Shorter numbers are part of other names: `consul-2.log` is the current file of another agent."""
_SYSLOG_PATHS = ("/dev/log", "/var/run/syslog")
_SYSLOG_SEVERITIES = {logging.CRITICAL: 2, logging.ERROR: 3, logging.WARNING: 4, logging.INFO: 5, logging.DEBUG: 6}
"""As in Consul, INFO is syslog's "notice", and DEBUG its "info"."""
_SYSLOG_DEBUG = 7


class RotatingFile:
    """A file that is rotated when it is full or old; the oldest files are removed.

    Files are named `NAME-TIME.EXTENSION`. With `keeps_name`, the current one has the configured name instead, and is
    renamed when it is rotated.
    """

    def __init__(self, settings: LogFile, mode: int, keeps_name: bool = False) -> None:
        """Open the first file, with these permissions as far as the umask allows. Raises OSError."""
        directory, name = os.path.split(settings.path)
        self._directory = Path(directory or ".")
        if not name and not directory:
            raise ValueError("log_file: the name is empty")
        if not name or Path(settings.path).is_dir():
            self._directory, name = Path(settings.path), "consul.log"
        stem, extension = os.path.splitext(name)
        self._stem = stem if stem.endswith("-") else f"{stem}-"
        self._extension = extension or ".log"
        self._fixed_path = self._directory / name if keeps_name else None
        self._settings = settings
        self._mode = mode
        make_directory(self._directory)
        self._open()
        self._prune()

    def _timestamped_path(self) -> Path:
        return self._directory / f"{self._stem}{time.time_ns()}{self._extension}"

    def _open(self) -> None:
        path = self._fixed_path or self._timestamped_path()
        self._file = open(path, "ab", buffering=0, opener=self._create)  # noqa: SIM115 (closed by close)
        self.path = path
        self._status = os.fstat(self._file.fileno())
        # `/dev/stdout` must not be renamed, even if it points to a regular file.
        self._is_regular = stat.S_ISREG(self._status.st_mode) and self._directory != Path("/dev")
        self._opened = time.monotonic()

    def _create(self, path: str, flags: int) -> int:
        return os.open(path, flags, self._mode)

    def write(self, data: bytes) -> None:
        """Write whole lines, or raise OSError and leave none of them in the file."""
        if self._is_regular:
            self._rotate_if_due(len(data))
        written = 0
        try:
            while written < len(data):
                written += self._file.write(data[written:] if written else data)
        except OSError:
            if written and self._is_regular:
                self._file.truncate(self._file.tell() - written)
            raise

    def _rotate_if_due(self, length: int) -> None:
        try:
            status = os.stat(self.path)
        except FileNotFoundError:
            status = None
        # A deleted or moved file would keep using disk space, and receive lines that no one would find.
        if status is not None and os.path.samestat(status, self._status):
            is_full = 0 < self._settings.rotate_bytes < status.st_size + length
            is_old = time.monotonic() - self._opened >= self._settings.rotate_seconds
            if not status.st_size or not (is_full or is_old):
                return
            if self._fixed_path is not None:
                try:
                    self._fixed_path.rename(self._timestamped_path())
                except OSError:
                    return  # Only the file is writable, not its directory: a long file is better than lost lines.
        previous = self._file
        self._open()
        previous.close()
        self._prune()

    def _prune(self) -> None:
        """Remove the oldest files beyond the limit, as far as permissions allow."""
        max_files = self._settings.max_files
        if max_files == 0:
            return
        candidates = self._directory.glob(f"{_escape_glob(self._stem)}*{_escape_glob(self._extension)}")
        older = [path for path in candidates if path != self.path and self._is_log_file(path)]
        for path in sorted(older, reverse=True)[max(max_files, 0) :]:
            with contextlib.suppress(OSError):
                path.unlink()

    def _is_log_file(self, path: Path) -> bool:
        timestamp = path.name[len(self._stem) : len(path.name) - len(self._extension)]
        return timestamp.isdigit() and len(timestamp) >= _MIN_TIMESTAMP_DIGITS

    def close(self) -> None:
        """Close the file."""
        self._file.close()


class RotatingFileHandler(QueuedHandler):
    """Writes log lines to a `RotatingFile`."""

    def __init__(self, settings: LogFile) -> None:
        """Open the first file. Raises OSError."""
        file = RotatingFile(settings, LOG_FILE_MODE, keeps_name=True)
        super().__init__("log_file", file, min(select.PIPE_BUF, settings.rotate_bytes or select.PIPE_BUF))


def _escape_glob(text: str) -> str:
    return "".join(f"[{character}]" if character in "*?[" else character for character in text)


class _SyslogOutput:
    """The local syslog's socket. Each message is addressed individually, so logging survives a syslog restart."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)

    def write(self, data: bytes) -> None:
        try:
            self._socket.sendto(data, self._path)
        except OSError as error:
            if error.errno != errno.EPROTOTYPE:
                raise
            with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as stream:  # As syslog-ng may listen.
                stream.connect(self._path)
                stream.sendall(data.removesuffix(b"\0") + b"\n")

    def close(self) -> None:
        self._socket.close()


class SyslogHandler(QueuedHandler):
    """Writes lines to the local syslog, as `consul[PID]: text`."""

    def __init__(self, facility: str) -> None:
        """Raises OSError when the host has no syslog."""
        path = next((candidate for candidate in _SYSLOG_PATHS if Path(candidate).exists()), None)
        if path is None:
            raise OSError(f"Syslog setup error: there is no syslog at {' or '.join(_SYSLOG_PATHS)}")
        self._facility = logging.handlers.SysLogHandler.facility_names[facility.lower()]
        super().__init__("syslog", _SyslogOutput(path), max_write=0)

    def encode(self, record: logging.LogRecord) -> bytes:
        """Return the datagram for a record."""
        priority = self._facility * 8 + _SYSLOG_SEVERITIES.get(record.levelno, _SYSLOG_DEBUG)
        return f"<{priority}>consul[{os.getpid()}]: {self.format(record)}\0".encode("utf-8", "backslashreplace")


def create_handlers(settings: LogFile) -> list[logging.Handler]:
    """Create the configured handlers besides standard output. Raises OSError."""
    handlers: list[logging.Handler] = []
    if settings.path:
        handlers.append(RotatingFileHandler(settings))
    if settings.syslog_facility:
        handlers.append(SyslogHandler(settings.syslog_facility))
    return handlers
