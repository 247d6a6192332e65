"""A disk that, like a real one, loses unflushed data sector by sector in a power cut."""

import errno
import random

from server.raft.storage.disk import SECTOR


class PowerCut(Exception):
    """The machine went off in the middle of a call."""


class DiskError(OSError):
    """The disk reports an error, as `fsync` may."""


class SimulatedFile:
    """`durable` is on the platter, `cached` what a reader sees; `dirty` the sectors in which they may differ."""

    def __init__(self, folder: "SimulatedFolder") -> None:
        self.folder = folder
        self.durable = bytearray()
        self.cached = bytearray()
        self.dirty: set[int] = set()

    def write(self, data: bytes, offset: int) -> None:
        self.folder.check_space()
        end = offset + len(data)
        if len(self.cached) < end:
            self.cached.extend(bytes(end - len(self.cached)))
        self.cached[offset:end] = data
        self.dirty.update(range(offset // SECTOR, (end - 1) // SECTOR + 1))

    def sync(self) -> None:
        self.folder.check_sync()
        if self.folder.syncs:
            self._flush(self.dirty)
            self.dirty = set()

    def _flush(self, sectors: set[int]) -> None:
        """These sectors of the cache reach the platter."""
        for sector in sectors:
            start = sector * SECTOR
            piece = self.cached[start : start + SECTOR]
            if len(self.durable) < start:
                self.durable.extend(bytes(start - len(self.durable)))
            self.durable[start : start + len(piece)] = piece

    def clear(self, offset: int, size: int) -> None:
        length = max(offset, size, len(self.cached))
        self.cached[offset:] = bytes(length - offset)
        if length > offset:
            self.dirty.update(range(offset // SECTOR, (length - 1) // SECTOR + 1))

    def close(self) -> None:
        """Do nothing."""

    def lose_power(self) -> None:
        """Keep some of the unflushed sectors and lose the others."""
        self._flush({sector for sector in self.dirty if self.folder.dice.random() < 0.5})
        self.cached = bytearray(self.durable)
        self.dirty = set()


class SimulatedFolder:
    """Implements `server.raft.storage.disk.Directory`. Faults come from `dice`; the probabilities are attributes."""

    def __init__(self, dice: random.Random) -> None:
        self.dice = dice
        self.files: dict[str, SimulatedFile] = {}
        self.durable_files: dict[str, SimulatedFile] = {}
        self.cut_at_sync = 0.0
        self.error_at_sync = 0.0
        self.full = False
        self.syncs = True
        """Set to False by a mutant: flushing does nothing."""

    def names(self) -> list[str]:
        return sorted(self.files)

    def read(self, name: str) -> bytes:
        return bytes(self.files[name].cached)

    def open(self, name: str) -> SimulatedFile:
        return self.files[name]

    def create(self, name: str) -> SimulatedFile:
        self.check_space()
        assert name not in self.files
        file = self.files[name] = SimulatedFile(self)
        return file

    def rename(self, name: str, new: str) -> None:
        self.files[new] = self.files.pop(name)

    def delete(self, name: str) -> None:
        self.files.pop(name, None)

    def sync(self) -> None:
        self.durable_files = dict(self.files)

    def display_path(self, name: str) -> str:
        return f"disk/{name}"

    def check_space(self) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, "No space left on device")

    def check_sync(self) -> None:
        if self.dice.random() < self.cut_at_sync:
            raise PowerCut
        if self.dice.random() < self.error_at_sync:
            raise DiskError(errno.EIO, "Input/output error")

    def lose_power(self) -> None:
        """Cut the power: durable data stays, and any part of the rest may."""
        files = dict(self.durable_files)
        for name, file in self.files.items():
            if name not in files and self.dice.random() < 0.5:
                files[name] = file
        for name in list(files):
            if name not in self.files and self.dice.random() < 0.5:
                del files[name]
        for file in files.values():
            file.lose_power()
        self.files = files
        self.durable_files = dict(files)

    def rot(self) -> bool:
        """Flip a bit in some file, or truncate one. Returns whether there was anything to damage."""
        candidates = [file for file in self.files.values() if any(file.durable)]
        if not candidates:
            return False
        file = self.dice.choice(candidates)
        place = self.dice.randrange(len(file.durable))
        if self.dice.random() < 0.5:
            file.durable[place] ^= 1 << self.dice.randrange(8)
        else:
            del file.durable[place:]
        file.cached = bytearray(file.durable)
        return True
