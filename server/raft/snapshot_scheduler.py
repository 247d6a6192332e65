"""Decides when to take snapshots of a server's state, so that the log before them can be dropped."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from eventloop.tasks import Tasks
from model.metrics import METRICS
from server.raft.applier import Applier
from server.raft.node_config import RaftConfig, StateMachine
from server.raft.protocol.messages import SnapshotMeta
from server.raft.storage.snapshot import Snapshots

log = logging.getLogger("lictor.raft")

_SNAPSHOT_TIMES = METRICS.sample("raft.snapshot.create")


class SnapshotScheduler:
    """Takes snapshots of the applied state. `on_snapshot` is called with the index and the bytes of each."""

    def __init__(
        self, snapshots: Snapshots, fsm: StateMachine, applier: Applier, on_snapshot: Callable[[int, int], None]
    ) -> None:
        self._snapshots = snapshots
        self._fsm = fsm
        self._applier = applier
        self._on_snapshot = on_snapshot
        self._threads = ThreadPoolExecutor(1, thread_name_prefix="raft-snapshots")
        self._tasks = Tasks(log)
        self._task: asyncio.Task[None] | None = None
        self._last_time = float("-inf")
        self._last_applied_bytes = 0
        self._last_size = 0
        self.index = 0
        self.term = 0
        """The term of the newest snapshot; 0 without one."""

    async def close(self) -> None:
        """Wait until a snapshot that is being written is done: the directory may be reopened afterwards."""
        await self._tasks.close()
        await asyncio.get_running_loop().run_in_executor(None, self._threads.shutdown)

    def set_latest(self, index: int, term: int) -> None:
        """Set the coverage of the snapshot that is on disk already."""
        self.index, self.term = index, term
        self._last_applied_bytes = self._applier.applied_bytes

    def snapshot_if_due(self, config: RaftConfig) -> None:
        """Take a snapshot if enough has been applied since the last one."""
        if self._task is not None:
            return
        by_entries = self._applier.index - self.index >= config.snapshot_threshold
        by_entries = by_entries and time.monotonic() - self._last_time >= config.snapshot_interval
        by_bytes = self._applier.applied_bytes - self._last_applied_bytes >= max(
            config.snapshot_bytes, self._last_size // 2
        )
        if by_entries or by_bytes:
            self._task = self._tasks.run("taking a snapshot", self._take_in_background())

    async def _take_in_background(self) -> None:
        try:
            await self.take_snapshot()
        finally:
            self._task = None

    async def take_snapshot(self) -> None:
        """Take a snapshot now, if anything is new and no command is half applied. Errors are logged."""
        applier = self._applier
        index, term = applier.index, applier.term
        if index == self.index or applier.has_partial_command:
            return
        self._last_applied_bytes = applier.applied_bytes
        self._last_time = time.monotonic()
        meta = SnapshotMeta(index, term, applier.configuration, applier.configuration_index)
        write = self._fsm.snapshot()
        began = time.perf_counter()
        loop = asyncio.get_running_loop()
        try:
            snapshot = await loop.run_in_executor(self._threads, self._snapshots.create, meta, write)
        except OSError as error:
            log.error("cannot take a snapshot: error=%s", error)
            return
        _SNAPSHOT_TIMES.add((time.perf_counter() - began) * 1000.0)
        if index > self.index:
            self.index, self.term = index, term
        self._last_size = snapshot.size
        log.info("snapshot complete up to %d (%d bytes)", index, snapshot.size)
        self._on_snapshot(index, snapshot.size)
