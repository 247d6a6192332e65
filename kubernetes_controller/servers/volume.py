"""What a server keeps on its volume beside the agent's data: a copy of the keys, and whether it has left."""

import json
import shutil
from pathlib import Path

from model.durable_files import make_directory, sync_directory, write_atomically

_KEYS, _LEFT, _EARLIER = "kubernetes-keys.json", "left-cluster", "before-leaving"
_AGENT_FILES = ("node-id", "raft")
"""An agent of any release writes one of these."""
_STAYING = (_KEYS, _LEFT, _EARLIER, "lost+found")


class ServerVolume:
    """A server's data directory. All methods raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    @property
    def has_data(self) -> bool:
        """Whether a server has run here."""
        return any((self._directory / name).exists() for name in _AGENT_FILES)

    def read_keys(self) -> dict[str, str]:
        """Return the keys with which a server last ran here; none if that was of 0.8 or earlier."""
        path = self._directory / _KEYS
        try:
            return dict(json.loads(path.read_text()))
        except (FileNotFoundError, ValueError):
            return {}

    def write_keys(self, keys: dict[str, str]) -> None:
        """Keep a copy of the keys, from which a deleted Secret is restored."""
        if keys != self.read_keys():
            make_directory(self._directory, 0o700)
            write_atomically(self._directory / _KEYS, json.dumps(keys).encode())

    def mark_as_left(self) -> None:
        """Record that the others have removed this server, so that its data is obsolete."""
        shutil.rmtree(self._directory / _EARLIER, ignore_errors=True)
        write_atomically(self._directory / _LEFT, b"")

    def set_aside_if_left(self) -> Path | None:
        """Make a server that has left a new one; returns where its data is now. With old data, it might not start."""
        if not (self._directory / _LEFT).exists():
            return None
        earlier = self._directory / _EARLIER
        make_directory(earlier, 0o700)
        for path in [path for path in self._directory.iterdir() if path.name not in _STAYING]:
            path.rename(earlier / path.name)
        sync_directory(earlier)
        (self._directory / _LEFT).unlink()
        sync_directory(self._directory)
        return earlier
