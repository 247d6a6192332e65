"""Snapshots of the state machine on disk: written atomically and verified before use; the newest is kept.

`snapshots/<term>-<index>/state.bin` holds the state machine's bytes, `meta.json` what they cover and their SHA-256. A
snapshot is written into a directory ending in `.tmp`, flushed, then renamed.
"""

from __future__ import annotations

import base64
import hashlib
import io
import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO, Protocol

import msgspec

from model.durable_files import make_directory, sync_directory
from model.go.errors import go_text
from model.operating_system import sync_file
from server.raft.errors import CorruptLog
from server.raft.protocol.messages import SnapshotMeta, decode_configuration, encode_configuration

_ATTEMPTS = 5
_NAME = re.compile(r"\d{20}-\d{20}", re.ASCII)
"""The directory of a snapshot. Anything else there is neither read nor removed."""


class StoredSnapshot(msgspec.Struct, frozen=True):
    """A snapshot that can be read: its coverage, its size in bytes and its SHA-256."""

    meta: SnapshotMeta
    size: int
    sha256: bytes


class Snapshots(Protocol):
    """A store of snapshots. Calls block."""

    @property
    def temporary_directory(self) -> Path | None:
        """A directory for unnamed files on the same disk; None for the system's."""

    def latest(self) -> StoredSnapshot | None:
        """Return the newest snapshot, if there is one."""

    def open(self, snapshot: StoredSnapshot) -> BinaryIO:
        """Open a snapshot's state for reading."""

    def create(self, meta: SnapshotMeta, write: Callable[[BinaryIO], None]) -> StoredSnapshot:
        """Store what `write` writes, unless a newer snapshot has arrived meanwhile."""


def open_latest(snapshots: Snapshots) -> tuple[StoredSnapshot, BinaryIO] | None:
    """Open the newest snapshot, if there is one. Blocks. Raises CorruptLog, OSError."""
    for attempt in range(_ATTEMPTS):
        latest = snapshots.latest()
        if latest is None:
            return None
        try:
            return latest, snapshots.open(latest)
        except CorruptLog:
            if attempt + 1 == _ATTEMPTS or snapshots.latest() == latest:
                raise  # It was not just replaced by a newer one.
    return None


class _HashingWriter(io.RawIOBase):
    def __init__(self, target: BinaryIO) -> None:
        self._target = target
        self.sha256 = hashlib.sha256()
        self.size = 0

    def writable(self) -> bool:
        return True

    def write(self, data: object) -> int:
        chunk = bytes(data)  # type: ignore[call-overload]
        self._target.write(chunk)
        self.sha256.update(chunk)
        self.size += len(chunk)
        return len(chunk)


class MemorySnapshots:
    """The newest snapshot in memory, for a server that keeps nothing on disk."""

    def __init__(self) -> None:
        self._latest: tuple[StoredSnapshot, bytes] | None = None

    temporary_directory: Path | None = None

    def latest(self) -> StoredSnapshot | None:
        """Return the newest snapshot, if there is one."""
        return self._latest[0] if self._latest else None

    def open(self, snapshot: StoredSnapshot) -> BinaryIO:
        """Open a snapshot's state; raises CorruptLog when it was replaced."""
        if self._latest is None or self._latest[0] != snapshot:
            raise CorruptLog("the snapshot was replaced by a newer one")
        return io.BytesIO(self._latest[1])

    def create(self, meta: SnapshotMeta, write: Callable[[BinaryIO], None]) -> StoredSnapshot:
        """Store what `write` writes."""
        buffer = io.BytesIO()
        write(buffer)
        data = buffer.getvalue()
        stored = StoredSnapshot(meta, len(data), hashlib.sha256(data).digest())
        if self._latest is None or self._latest[0].meta.index <= meta.index:
            self._latest = (stored, data)
        return stored


class DiskSnapshots:
    """Snapshots in a directory. Opening it to write removes what an earlier owner left unfinished."""

    def __init__(self, root: Path, read_only: bool = False) -> None:
        self.directory = self.temporary_directory = root
        if read_only:
            return
        make_directory(root)
        for leftover in root.glob("*.tmp"):
            shutil.rmtree(leftover, ignore_errors=True)

    def _list_directories(self) -> list[Path]:
        paths = self.directory.iterdir() if self.directory.is_dir() else ()
        return sorted(path for path in paths if _NAME.fullmatch(path.name) and path.is_dir())

    def latest(self) -> StoredSnapshot | None:
        """Return the newest snapshot. Raises CorruptLog when its description is damaged."""
        directories = self._list_directories()
        if not directories:
            return None
        path = directories[-1] / "meta.json"
        try:
            raw = msgspec.json.decode(path.read_bytes(), type=dict[str, str | int])
            configuration = decode_configuration(base64.b64decode(str(raw["Configuration"])))
            meta = SnapshotMeta(int(raw["Index"]), int(raw["Term"]), configuration, int(raw["ConfigurationIndex"]))
            return StoredSnapshot(meta, int(raw["Size"]), bytes.fromhex(str(raw["SHA256"])))
        except (OSError, KeyError, ValueError, msgspec.DecodeError) as error:
            raise CorruptLog(f"{path}: not the description of a snapshot: {error}") from None

    def _directory_of(self, meta: SnapshotMeta) -> Path:
        return self.directory / f"{meta.term:020d}-{meta.index:020d}"

    def open(self, snapshot: StoredSnapshot) -> BinaryIO:
        """Open a snapshot's state, after its checksum has been verified. Raises CorruptLog."""
        path = self._directory_of(snapshot.meta) / "state.bin"
        try:
            file = path.open("rb")
        except OSError as error:
            raise CorruptLog(f"{go_text(error)}") from None
        if hashlib.file_digest(file, "sha256").digest() != snapshot.sha256:
            file.close()
            raise CorruptLog(f"{path}: damaged: its checksum differs from meta.json")
        file.seek(0)
        return file

    def create(self, meta: SnapshotMeta, write: Callable[[BinaryIO], None]) -> StoredSnapshot:
        """Write a snapshot durably, then drop older ones."""
        final = self._directory_of(meta)
        temporary = final.with_name(final.name + ".tmp")
        shutil.rmtree(temporary, ignore_errors=True)
        temporary.mkdir()
        with (temporary / "state.bin").open("wb") as file:
            writer = _HashingWriter(file)
            write(writer)  # type: ignore[arg-type]
            file.flush()
            sync_file(file.fileno())
        stored = StoredSnapshot(meta, writer.size, writer.sha256.digest())
        description = {
            "Index": meta.index,
            "Term": meta.term,
            "Configuration": base64.b64encode(encode_configuration(meta.configuration)).decode(),
            "ConfigurationIndex": meta.configuration_index,
            "Size": stored.size,
            "SHA256": stored.sha256.hex(),
        }
        with (temporary / "meta.json").open("wb") as file:
            file.write(msgspec.json.encode(description))
            file.flush()
            sync_file(file.fileno())
        sync_directory(temporary)
        shutil.rmtree(final, ignore_errors=True)
        temporary.rename(final)
        sync_directory(self.directory)
        for old in self._list_directories()[:-1]:
            shutil.rmtree(old, ignore_errors=True)
        return stored
