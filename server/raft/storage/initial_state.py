"""Reads a server's initial state from its disk: the log, the newest snapshot, and the members according to both."""

from __future__ import annotations

from contextlib import closing
from typing import NamedTuple

from server.raft.errors import CorruptLog
from server.raft.node_config import StateMachine
from server.raft.protocol import messages as m
from server.raft.protocol.entries import EntryLog
from server.raft.protocol.messages import Configuration, HardState, SnapshotMeta
from server.raft.storage.log import LoadedLog, Storage
from server.raft.storage.recovery import rebuild
from server.raft.storage.snapshot import Snapshots, open_latest


class InitialState(NamedTuple):
    """The state on disk; `snapshot` has index 0 when there is none. `remarks` say what was repaired."""

    log: EntryLog
    hard_state: HardState
    configuration: Configuration
    configuration_index: int
    snapshot: SnapshotMeta
    remarks: list[str]


def open_state(storage: Storage, snapshots: Snapshots) -> InitialState:
    """Read the disk. Blocks.

    Raises:
        CorruptLog: the log or the newest snapshot is damaged.
    """
    loaded, latest = storage.load(), snapshots.latest()
    snapshot = latest.meta if latest is not None else SnapshotMeta()
    index, term = snapshot.index, snapshot.term
    if latest is not None and not loaded.log.matches(index, term) and loaded.log.base_index <= index:
        # Power failed after another server's snapshot was stored but before the log was reset; or before the disk had
        # entries that a majority of the others had and that this server had applied.
        loaded.log.reset(index, term)
        storage.reset(loaded.hard_state, index, term)
    if loaded.log.base_index > index:
        raise CorruptLog(
            f"the raft log begins after entry {loaded.log.base_index}, but the newest snapshot ends at {index}"
        )
    configuration, configuration_index = snapshot.configuration, snapshot.configuration_index
    for entry in loaded.log.slice(loaded.log.first_index, loaded.log.last_index):
        if entry.kind == m.CONFIGURATION and entry.index > configuration_index:
            configuration, configuration_index = m.decode_configuration(entry.data), entry.index
    return InitialState(loaded.log, loaded.hard_state, configuration, configuration_index, snapshot, loaded.remarks)


def recover(storage: Storage, snapshots: Snapshots, fsm: StateMachine, members: Configuration) -> None:
    """Replace the known members with `members`, before Raft starts. Blocks.

    Raises CorruptLog; ConfigurationError: there is no state to recover.
    """
    state = open_state(storage, snapshots)
    if (latest := open_latest(snapshots)) is not None:
        with closing(latest[1]) as source:
            fsm.install(fsm.decode(source))
    loaded = LoadedLog(state.log, state.hard_state, state.remarks)
    rebuild(loaded, state.snapshot.index, members, fsm, storage, snapshots)
