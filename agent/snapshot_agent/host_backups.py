"""What only a snapshot agent of `lictor cluster backup` does: it knows its directory, and publishes its settings."""

import asyncio
import contextlib
import logging
import os
from pathlib import Path

from agent.cli.snapshots.encryption import list_public_keys
from agent.cli.snapshots.marker import (
    EXPECTED,
    HOST_FILE,
    IDENTITY,
    NAME,
    STORES_FILE,
    compose_marker,
    identify_directory,
    read_marker,
    write_marker,
)
from agent.snapshot_agent.settings import Settings
from agent.snapshot_agent.storage import DirectoryStore, SnapshotStore, snapshot_ids
from eventloop.backoff import Backoff
from eventloop.threads import run_detached
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.durable_files import make_directory
from model.go.json import to_json
from model.structs.cluster import BackupSettings

log = logging.getLogger("lictor.snapshot")

MIN_PAUSE, MAX_PAUSE = 1.0, 300.0


class HostBackups:
    """The backups whose settings are in `config_dir`."""

    def __init__(self, config_dir: Path, settings: Settings, stores: list[SnapshotStore], api: ApiClient) -> None:
        """Raises OSError."""
        self._marker_file, self._identity_file = config_dir / EXPECTED, config_dir / IDENTITY
        self._settings = settings
        self._stores = stores
        self._api = api
        has_own_file = any(config_dir.glob(f"{STORES_FILE}*"))
        self._directory = None if has_own_file else next((s for s in stores if isinstance(s, DirectoryStore)), None)
        if self._directory is not None:
            self._directory.marker = read_marker(self._marker_file)
            self._directory.identity = read_marker(self._identity_file)

    def publish(self, is_proven: bool) -> None:
        """Store the settings in the cluster, and so in its snapshots. Raises ApiError."""
        snapshot = self._settings.snapshot
        row = BackupSettings(
            stores=[store.name for store in self._stores],
            directory=self._directory.name if self._directory is not None else "",
            marker=self._directory.marker if self._directory is not None else "",
            interval=snapshot.interval,
            retain=snapshot.retain,
            recipients=list_public_keys(snapshot.encrypt_to),
        )
        self._api.call("PUT", "/v1/cluster/backup", {"proven": is_proven}, to_json(row))

    async def publish_until_stored(self) -> None:
        """Publish the settings as soon as the servers can store them: they may be down, or not be upgraded yet."""
        backoff = Backoff(MIN_PAUSE, MAX_PAUSE)
        while True:
            try:
                await run_detached(self._adopt_directory)
                await run_detached(lambda: self.publish(is_proven=True))
                return
            except ApiError as error:
                log.debug("cannot store the settings in the cluster yet: %s", " ".join(str(error).split()))
            await asyncio.sleep(backoff.next_delay())

    def _adopt_directory(self) -> None:
        """Mark a directory that a release before 0.9 was given, if it has snapshots. Raises ApiError."""
        store = self._directory
        if store is None or store.marker:
            return
        status = self._api.get("/v1/cluster/status")
        marker = compose_marker(status["TrustDomain"], status["Datacenter"], status["Generation"])
        with contextlib.suppress(OSError):
            if snapshot_ids(os.listdir(store.name)) and read_marker(Path(store.name, NAME)) in ("", marker):
                write_marker(Path(store.name, NAME), marker)
                make_directory(self._marker_file.parent, 0o700)
                store.identity = identify_directory(Path(store.name))
                write_marker(self._identity_file, store.identity)
                write_marker(self._marker_file, marker)
                store.marker = marker


def find_host_directory(config_dirs: list[str]) -> Path | None:
    """Return the directory that `lictor cluster backup` has written, if the settings come from there."""
    return next((Path(path) for path in config_dirs if Path(path, HOST_FILE).exists()), None)
