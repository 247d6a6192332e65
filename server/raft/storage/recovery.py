"""The identity of a data directory, and recovery with other members when the old ones have lost their quorum.

`raft/identity.json` ties the directory to one server: a log under another ID would be a second vote in the name of the
first. It also names the disk, with a new name for each log that starts empty: a server whose log is gone has lost its
promises, so the others treat it as a new server (`Configuration.disks`). `raft/peers.json`, Consul's file, lists the
members with which a server continues after a quorum was lost:

    [{"id": "<server ID>", "address": "10.0.0.1:8300", "non_voter": false}, …]

Everything that is in the log counts as committed then, even entries that no quorum had; so every surviving server must
be given the same file, while all are stopped.
"""

from __future__ import annotations

import json
import logging
import uuid
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from model.durable_files import make_directory, write_atomically
from server.raft.chunking import ChunkReassembler
from server.raft.errors import ConfigurationError, CorruptLog, WrongServer
from server.raft.protocol import messages as m
from server.raft.protocol.entries import EntryLog
from server.raft.protocol.messages import Configuration, SnapshotMeta
from server.raft.storage.directory import IDENTITY, raft_directory
from server.raft.storage.log import LoadedLog, WriteAheadLog
from server.raft.storage.snapshot import DiskSnapshots, Snapshots, StoredSnapshot

log = logging.getLogger("lictor.raft")

FORMAT: Final = 1
MAX_PEERS_BYTES: Final = 1 << 20
MAX_PEERS: Final = 64


class _Identity(msgspec.Struct, rename="pascal"):
    server_id: str
    format: int = FORMAT
    disk: str = ""


class _PeerEntry(msgspec.Struct, forbid_unknown_fields=True):
    id: str
    address: str
    non_voter: bool = False


def claim_directory(directory: Path, server_id: str) -> str:
    """Tie the directory to a server, or check that it is that server's. Return the disk's name.

    Raises:
    WrongServer: it belongs to another one. CorruptLog: `identity.json` cannot be read. OSError.
    """
    make_directory(directory, 0o700)
    log_directory = directory / "log"
    empty = not log_directory.is_dir() or not any(log_directory.iterdir())
    identity = _read_identity(directory, empty)
    if identity is not None and identity.server_id != server_id:
        raise WrongServer(
            f"{directory} holds the Raft state of server {identity.server_id}, and this is "
            f"{server_id}: a copy of another "
            "server's data must not vote in its name. Start with an empty data directory; the others send the state"
        )
    if identity is None or not identity.disk or empty:
        identity = _Identity(server_id, disk=str(uuid.uuid4()))
    data = msgspec.json.encode(identity)
    for name in IDENTITY:
        if not (directory / name).exists() or (directory / name).read_bytes() != data:
            write_atomically(directory / name, data)
    return identity.disk


def read_server_id(directory: Path) -> str:
    """Return the ID of the server that a directory belongs to; "" when that cannot be read."""
    try:
        identity = _read_identity(directory, empty=True)
    except CorruptLog:
        return ""
    return identity.server_id if identity is not None else ""


def _read_identity(directory: Path, empty: bool) -> _Identity | None:
    """Return the first valid identity of `IDENTITY`; None if there is none, or if the log is `empty`."""
    problem = ""
    for name in IDENTITY:
        path = directory / name
        try:
            identity = msgspec.json.decode(path.read_bytes(), type=_Identity)
        except FileNotFoundError:
            continue
        except msgspec.DecodeError as error:
            problem = problem or f"{path}: {error}"
            continue
        if identity.format > FORMAT:
            raise CorruptLog(f"{path}: format {identity.format} is unknown to this version of lictor")
        if problem:
            log.warning("%s; restoring it from %s", problem, name)
        return identity
    if problem and not empty:
        raise CorruptLog(problem)
    return None


def read_peers(path: Path) -> Configuration | None:
    """Return the members that `peers.json` names; None when there is no such file.

    Raises ConfigurationError, which names what is wrong with it.
    """
    if not path.exists():
        return None
    if path.stat().st_size > MAX_PEERS_BYTES:
        raise ConfigurationError(f"{path}: larger than {MAX_PEERS_BYTES} bytes")
    try:
        peers = msgspec.json.decode(path.read_bytes(), type=list[_PeerEntry])
    except msgspec.DecodeError as error:
        raise ConfigurationError(f"{path}: {error}") from None
    try:
        return to_configuration(peers)
    except ConfigurationError as error:
        raise ConfigurationError(f"{path}: {error}") from None


def to_configuration(peers: list[_PeerEntry]) -> Configuration:
    """Return the configuration of listed peers. Raises ConfigurationError."""
    if len(peers) > MAX_PEERS:
        raise ConfigurationError(f"{len(peers)} servers exceed the limit of {MAX_PEERS}")
    for number, peer in enumerate(peers):
        host, _, port = peer.address.rpartition(":")
        if not peer.id or len(peer.id) > 256:
            raise ConfigurationError(f"entry {number}: id must not be empty nor longer than 256 characters")
        if not host or not port.isdigit() or not 0 < int(port) < 65536:
            raise ConfigurationError(f"entry {number}: address {peer.address!r} is not host:port")
    if len({peer.id for peer in peers}) != len(peers):
        raise ConfigurationError("an id is listed twice")
    if len({peer.address for peer in peers}) != len(peers):
        raise ConfigurationError("an address is listed twice")
    voters = frozenset(peer.id for peer in peers if not peer.non_voter)
    if not voters:
        raise ConfigurationError("there must be at least one server that votes")
    return Configuration(
        voters=voters,
        learners=frozenset(peer.id for peer in peers if peer.non_voter),
        addresses={peer.id: peer.address for peer in sorted(peers, key=lambda item: item.id)},
    )


def write_peers(path: Path, members: list[tuple[str, str, bool]]) -> Configuration:
    """Write `peers.json` for (ID, address, votes); return its configuration. Raises ConfigurationError, OSError."""
    peers = [_PeerEntry(server_id, address, not votes) for server_id, address, votes in members]
    configuration = to_configuration(peers)
    write_atomically(path, json.dumps(msgspec.to_builtins(peers), indent=2).encode() + b"\n")
    return configuration


class StateMachine(Protocol):
    """The part of `server.raft.node_config.StateMachine` that recovery needs."""

    def apply(self, index: int, term: int, command: bytes) -> Any:
        """Apply a command."""

    def prepare(self, command: bytes) -> None:
        """Do the slow part of a large command."""

    def snapshot(self) -> Any:
        """Capture the state."""


def rebuild(
    loaded: LoadedLog,
    applied: int,
    configuration: Configuration,
    fsm: StateMachine,
    storage: WriteAheadLog | Any,
    snapshots: Snapshots,
) -> tuple[LoadedLog, StoredSnapshot]:
    """Apply the whole log, replace it with a snapshot with the new members and begin a new log after it.

    Raises ConfigurationError when there is no state to continue from, CorruptLog, OSError.
    """
    index, term = loaded.log.last_index, loaded.log.last_term
    if not index:
        raise ConfigurationError("peers.json: this server has no state to recover; let it join the others empty")
    reassembler = ChunkReassembler()
    for entry in loaded.log.slice(max(applied, loaded.log.base_index) + 1, index):
        _apply(fsm, reassembler, entry)
    meta = SnapshotMeta(index, term, configuration, index)
    created = snapshots.create(meta, fsm.snapshot())
    state = m.HardState(loaded.hard_state.term, loaded.hard_state.vote, index)
    storage.reset(state, index, term)
    count = len(configuration.members())
    log.warning("recovered with %d servers from peers.json, at entry %d of term %d", count, index, term)
    return LoadedLog(EntryLog(index, term), state, loaded.remarks), created


def _apply(fsm: StateMachine, reassembler: ChunkReassembler, entry: m.Entry) -> None:
    command: bytes | None = None
    if entry.kind == m.COMMAND:
        command = entry.data
    elif entry.kind == m.NOOP:
        reassembler.clear()
    try:
        if entry.kind == m.CHUNK:
            command = reassembler.add(entry.data)
            if command is not None:
                fsm.prepare(command)
        if command is not None:
            fsm.apply(entry.index, entry.term, command)
    except Exception as error:  # It failed in the same way wherever it was applied, and its caller is gone.
        log.debug("entry %d: %s", entry.index, error)
    finally:
        if command is not None:
            reassembler.release()


class DirectoryState(NamedTuple):
    """The state in a stopped server's data directory."""

    server_id: str
    term: int
    last_index: int
    last_term: int
    snapshot_index: int
    configuration: Configuration
    remarks: list[str]


class _ReadOnlyLog(WriteAheadLog):
    """Reads a log without changing it."""

    def _open_last(self, name: str, end: int) -> None:
        """Repair nothing."""

    def _begin_segment(self, first: list[Any]) -> None:
        """Write nothing."""


def inspect_directory(data_dir: Path) -> DirectoryState:
    """Read a stopped server's state without changing it. Raises CorruptLog, OSError."""
    directory = raft_directory(data_dir)
    if not (directory / "log").is_dir():
        raise CorruptLog(f"{directory}: no server's state is here")
    snapshots = DiskSnapshots(directory / "snapshots", read_only=True)
    latest = snapshots.latest()
    loaded = _ReadOnlyLog(directory / "log").load()
    meta = latest.meta if latest is not None else SnapshotMeta()
    configuration = meta.configuration
    for entry in loaded.log.slice(loaded.log.first_index, loaded.log.last_index):
        if entry.kind == m.CONFIGURATION and entry.index > meta.configuration_index:
            configuration = m.decode_configuration(entry.data)
    last = max((loaded.log.last_term, loaded.log.last_index), (meta.term, meta.index))
    return DirectoryState(
        read_server_id(directory), loaded.hard_state.term, last[1], last[0], meta.index, configuration, loaded.remarks
    )
