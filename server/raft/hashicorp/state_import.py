"""Imports the Raft state of a stopped Consul server, entry by entry, at the same indexes and terms.

Whatever a majority of servers had agreed on is thus still held by a majority, whichever of them run lictor by now, and
this server's term and vote remain valid. Consul's files are not changed: to roll back, start Consul again.

The new state appears atomically. Its `consul.json` records where Consul's log ended at the time; if the log has grown
since, Consul has run again. As long as no lictor server has led, Consul's log is authoritative and is imported again;
after that there are two histories, and only the operator can choose.
"""

from __future__ import annotations

import logging
import shutil
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from model.durable_files import sync_directory, write_atomically
from server.raft.chunking import ChunkReassembler
from server.raft.errors import CorruptLog, ForeignState, ProposalRejected, UnknownEntry, WrongServer
from server.raft.hashicorp.log_entries import CONFIGURATION, LogEntry, translate_entry
from server.raft.hashicorp.snapshot_records import translate_records
from server.raft.hashicorp.stopped_server import StoppedServer, check_snapshot, has_state, open_stopped
from server.raft.protocol import messages as m
from server.raft.protocol.messages import Configuration, Entry, HardState, SnapshotMeta
from server.raft.storage.directory import raft_directory
from server.raft.storage.log import WriteAheadLog
from server.raft.storage.recovery import claim_directory, inspect_directory
from server.raft.storage.snapshot import DiskSnapshots

log = logging.getLogger("lictor.raft")

IMPORT_RECORD: Final = "consul.json"
PEERS_FILE: Final = "peers.json"
_BATCH: Final = 512
"""Entries that are written at a time."""
_MAX_SERF: Final = 1 << 20


class _ImportRecord(msgspec.Struct, frozen=True):
    """The end of Consul's log, and its server's term and vote, at the time of the import."""

    index: int = 0
    term: int = 0
    current_term: int = 0
    voted_for: str = ""


def prepare_directory(data_dir: Path, server_id: str, datacenter: str, use_consul_data: bool) -> Path:
    """Return this server's Raft directory; import Consul's state first if it is there and `use_consul_data`. Blocks.

    Raises:
    ForeignState: a Consul server's state is there, and no option says whether to use it.
    CorruptLog, UnknownEntry, WrongServer: it cannot be taken over. StorageFailed: Consul is running on it. OSError.
    """
    directory, consul_directory = raft_directory(data_dir), data_dir / "raft"
    if not has_state(consul_directory):
        return directory
    if directory == consul_directory:
        log.warning("ignoring files of a Consul server, because lictor has its own state: directory=%s", directory)
        return directory
    with open_stopped(consul_directory) as server:
        index, term = server.find_last_entry()
        vote_state = server.read_vote_state()
        record = _ImportRecord(index, term, vote_state.term, vote_state.voted_for)
        if not index or (directory.exists() and record == _read_import_record(directory)):
            return directory
        entries = _entries_after_snapshot(server)
        members = _latest_configuration(server, entries)
        consul_datacenter = _find_datacenter(data_dir, members)
        description = describe_state(server, entries, members, server_id, consul_datacenter)
        if directory.exists() and not _is_led_by_consul(data_dir):
            raise ForeignState(
                f"Consul has run in {data_dir} since lictor took its state over, so there are two "
                f"histories: {description}; "
                f"and lictor's in {directory}. To keep Consul's, move {directory} away and start with "
                "-use-consul-data. To "
                f"keep lictor's, move {consul_directory} away"
            )
        if not directory.exists() and not use_consul_data:
            raise ForeignState(
                f"{data_dir} holds the state of a Consul server: {description}. lictor does not start an empty "
                "cluster beside it. To continue from this state, start with -use-consul-data; Consul's files stay "
                "unchanged, so that you can start it again. To start a new cluster, choose another -data-dir"
            )
        if consul_datacenter and consul_datacenter != datacenter:
            raise WrongServer(f"{data_dir} belongs to datacenter {consul_datacenter}, but this agent's is {datacenter}")
        _import_state(server, entries, members, server_id, directory, record)
    log.warning("took over the state of a Consul server: %s", description)
    return directory


def check_import(data_dir: Path) -> str:
    """Check that a stopped Consul server's state can be imported, and describe it in one line. Blocks.

    Raises CorruptLog and UnknownEntry for what prevents it, StorageFailed when Consul runs on it, OSError.
    """
    with open_stopped(data_dir / "raft") as server:
        entries = _entries_after_snapshot(server)
        members = _latest_configuration(server, entries)
        if server.snapshot is not None:
            check_snapshot(server.snapshot)
        _check_chunks([translate_entry(entry) for entry in entries])
        server_id = (
            (data_dir / "node-id").read_text("utf-8", "replace").strip() if (data_dir / "node-id").exists() else ""
        )
        return describe_state(
            server, entries, members, server_id or "not in a file", _find_datacenter(data_dir, members)
        )


def describe_state(
    server: StoppedServer, entries: list[LogEntry], members: Configuration, server_id: str, datacenter: str
) -> str:
    """Describe a server's state in one line."""
    index, term = server.find_last_entry()
    parts = [f"Raft index {index} in term {term}"]
    if server.snapshot is not None:
        parts.append(f"a snapshot up to {server.snapshot.last} of {server.snapshot.size} bytes")
    entry_count = f"{len(entries)} log entries" if len(entries) != 1 else "1 log entry"
    parts += [entry_count + " after it" * (server.snapshot is not None), f"node ID {server_id}"]
    parts.append(f"servers {', '.join(sorted(members.addresses.values()))}")
    return ", ".join(parts + [f"datacenter {datacenter}"] * bool(datacenter))


def _read_import_record(directory: Path) -> _ImportRecord:
    try:
        return msgspec.json.decode((directory / IMPORT_RECORD).read_bytes(), type=_ImportRecord)
    except FileNotFoundError:
        return _ImportRecord()
    except msgspec.DecodeError as error:
        raise CorruptLog(f"{directory / IMPORT_RECORD}: {error}") from None


def _is_led_by_consul(data_dir: Path) -> bool:
    """Return whether no server of ours has led yet, so that our log has only Consul's entries."""
    return inspect_directory(data_dir).configuration.of_consul


def _entries_after_snapshot(server: StoppedServer) -> list[LogEntry]:
    """Return the log after the snapshot."""
    base, term = (server.snapshot.last, server.snapshot.term) if server.snapshot is not None else (0, 0)
    log_entries: list[LogEntry] = []
    for entry in server.iterate_log():
        if entry.index == base and entry.term != term:
            break  # The snapshot came from a leader that had other entries from here on.
        if entry.index <= base:
            continue
        if entry.index != base + len(log_entries) + 1:
            raise CorruptLog(f"{server.directory}: entry {entry.index} where {base + len(log_entries) + 1} belongs")
        if entry.term < term:
            break
        term = entry.term
        log_entries.append(entry)
    return log_entries


def _latest_configuration(server: StoppedServer, entries: list[LogEntry]) -> Configuration:
    """Return the newest members, which are in force as soon as they are in the log."""
    for entry in reversed(entries):
        if entry.kind == CONFIGURATION:
            return m.decode_configuration(translate_entry(entry).data)
    return server.snapshot.configuration if server.snapshot is not None else Configuration()


def _find_datacenter(data_dir: Path, members: Configuration) -> str:
    """Return the datacenter according to Consul's WAN pool file; "" when it is not there."""
    path = data_dir / "serf" / "remote.snapshot"
    try:
        with path.open("rb") as file:
            lines = file.read(_MAX_SERF).decode("utf-8", "replace").splitlines()
    except OSError:
        return ""
    hosts = {address.rpartition(":")[0] for address in members.addresses.values()}
    for line in lines:
        match line.split():
            case ["alive:", name, address] if address.rpartition(":")[0] in hosts:
                return name.rpartition(".")[2]
    return ""


def _import_state(
    server: StoppedServer,
    entries: list[LogEntry],
    members: Configuration,
    server_id: str,
    directory: Path,
    record: _ImportRecord,
) -> None:
    """Write our state, then rename it into place."""
    if server_id not in members.members():
        raise WrongServer(
            f"{server.directory}: node {server_id} is not among its servers ({', '.join(sorted(members.members()))})"
        )
    if server.snapshot is not None:
        check_snapshot(server.snapshot)
    consul_leads = members.voters != {server_id}
    raft_entries = [_translate(entry, consul_leads) for entry in entries]
    _check_chunks(raft_entries)
    names = {address: name for name, address in members.addresses.items()}
    hard_state = HardState(record.current_term, names.get(record.voted_for, record.voted_for))
    if directory.exists():
        hard_state = max(hard_state, _read_hard_state(directory), key=lambda state: state.term)
    draft = directory.with_name(directory.name + ".new")
    shutil.rmtree(draft, ignore_errors=True)
    claim_directory(draft, server_id)
    _write_state(server, raft_entries, hard_state, draft, consul_leads)
    if (server.directory / PEERS_FILE).exists():
        write_atomically(draft / PEERS_FILE, (server.directory / PEERS_FILE).read_bytes())
    write_atomically(draft / IMPORT_RECORD, msgspec.json.encode(record))
    if directory.exists():
        directory.rename(directory.with_name(f"{directory.name}.{record.index}.old"))
    draft.rename(directory)
    sync_directory(directory.parent)


def _translate(entry: LogEntry, consul_leads: bool) -> Entry:
    raft_entry = translate_entry(entry)
    if raft_entry.kind != m.CONFIGURATION or consul_leads:
        return raft_entry
    members = _mark_consul(m.decode_configuration(raft_entry.data), consul_leads)
    return Entry(raft_entry.index, raft_entry.term, raft_entry.kind, m.encode_configuration(members))


def _mark_consul(configuration: Configuration, consul_leads: bool) -> Configuration:
    """Mark whether Consul leads. A server that was alone has no Consul server left to wait for."""
    return msgspec.structs.replace(configuration, of_consul=consul_leads)


def _read_hard_state(directory: Path) -> HardState:
    """Read the term and vote that this server has stored since it started running lictor."""
    with closing(WriteAheadLog(directory / "log")) as storage:
        return storage.load().hard_state


def _check_chunks(entries: list[Entry]) -> None:
    """Check that every large command is here from its beginning. Raises UnknownEntry."""
    reassembler = ChunkReassembler()
    for entry in entries:
        if entry.kind == m.NOOP:
            reassembler.clear()
        elif entry.kind == m.CHUNK:
            try:
                if reassembler.add(entry.data) is not None:
                    reassembler.release()
            except ProposalRejected:
                raise UnknownEntry(
                    f"entry {entry.index} of Consul's log ends a write whose beginning is inside the newest snapshot. "
                    "Start Consul again, and stop it once it has made another snapshot"
                ) from None


def _write_state(
    server: StoppedServer, entries: list[Entry], state: HardState, directory: Path, consul_leads: bool
) -> None:
    """Write snapshot, hard state and log into a new directory."""
    with closing(WriteAheadLog(directory / "log")) as storage:
        storage.load()
        snapshot = server.snapshot
        if snapshot is not None:
            members = _mark_consul(snapshot.configuration, consul_leads)
            meta = SnapshotMeta(snapshot.last, snapshot.term, members, snapshot.configuration_index)
            with snapshot.path.open("rb") as records:
                translate = partial(translate_records, records, is_led_by_consul=True)
                DiskSnapshots(directory / "snapshots").create(meta, translate)
            storage.reset(msgspec.structs.replace(state, commit=snapshot.last), snapshot.last, snapshot.term)
        else:
            storage.save(state, [])
        for start in range(0, len(entries), _BATCH):
            storage.save(None, entries[start : start + _BATCH])
