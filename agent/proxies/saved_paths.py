"""Carries the paths of peers over a restart of the agent, so that a change just then fails no call.

They are saved at a shutdown, and are valid for a short while. Without them, proxies accept only the current paths.
"""

import logging
import time
from collections.abc import Mapping
from pathlib import Path

import msgspec

from mesh.snapshot.peer_paths import PathHistory, PeerPath
from model.durable_files import write_atomically
from model.namespaces import stored
from model.scoped_ids import ScopedID

log = logging.getLogger("lictor.agent.proxy")

FILE = "peer-paths.msgpack"
MAX_AGE = 60.0
"""Seconds after the shutdown until which a proxy gets its paths back."""
ProxyKey = tuple[ScopedID, bool]
"""The ID of a proxy, and whether its data plane parses HTTP."""


class _Proxy(msgspec.Struct):
    id: str
    namespace: str
    reads_http: bool
    current: list[PeerPath]
    kept: list[tuple[PeerPath, float]]
    """With the seconds that were left."""


class _Content(msgspec.Struct):
    saved_at: float = 0.0
    """In seconds since the epoch."""
    proxies: list[_Proxy] = []


class SavedPaths:
    """The file in a data directory, if the agent has one. `now` is in seconds, from a monotonic clock."""

    def __init__(self, directory: Path | None) -> None:
        self._file = directory / FILE if directory is not None else None
        content = _read_once(self._file) if self._file is not None else _Content()
        self._saved_at = content.saved_at
        self._proxies = {(ScopedID(item.id, stored(item.namespace)), item.reads_http): item for item in content.proxies}

    def take(self, proxy: ProxyKey, now: float) -> PathHistory:
        """Return the history with which a proxy begins."""
        saved, age = self._proxies.pop(proxy, None), time.time() - self._saved_at
        if saved is None or not 0 <= age <= MAX_AGE:
            return PathHistory()
        return PathHistory(frozenset(saved.current), {path: now + left - age for path, left in saved.kept})

    def save(self, histories: Mapping[ProxyKey, PathHistory], now: float) -> None:
        """Write the file, unless no peer may call any proxy. This blocks."""
        proxies = []
        for (proxy_id, reads_http), history in histories.items():
            # Earlier routes would expire before the agent is back.
            current = [path for path in history.current if path.chain is None]
            kept = [(path, deadline - now) for path, deadline in history.deadlines.items() if path.chain is None]
            if current or kept:
                proxies.append(_Proxy(proxy_id.id, proxy_id.namespace, reads_http, current, kept))
        if self._file is None or not proxies:
            return
        try:
            write_atomically(self._file, msgspec.msgpack.encode(_Content(time.time(), proxies)))
        except OSError as error:
            log.warning("cannot save the paths of peers: %s", error)


def _read_once(file: Path) -> _Content:
    """Remove the file, as it would be outdated after a crash."""
    try:
        encoded = file.read_bytes()
        file.unlink()
        return msgspec.msgpack.decode(encoded, type=_Content)
    except FileNotFoundError:
        pass
    except (OSError, msgspec.DecodeError) as error:
        log.warning("ignoring the saved paths of peers: %s: %s", file, error)
    return _Content()
