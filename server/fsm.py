"""Applies the commands of the replicated log to the state, which nothing else changes.

A command is one type byte and a msgpack value, both as Consul writes them. Applying is deterministic; a command that
fails changes nothing and its error becomes the proposal's result. A snapshot is a shallow capture of immutable rows,
written by a thread in Consul's record format; a restore decodes everything into a new store before the old one goes.
"""

import contextlib
import functools
import io
import logging
import math
import struct
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, BinaryIO

import msgpack

from eventloop import memory
from model.codec.typed_reader import unpack_typed
from model.codec.wire import WireError, from_wire, pack_builtins, raw_bytes, unpack_builtins
from model.commands import (
    FROM_CONSUL,
    IGNORE_IF_UNKNOWN,
    LED_BY_CONSUL,
    MAX_RECORD,
    SNAPSHOT_ORDER,
    Command,
    CommandType,
    Record,
    encode_command,
)
from model.compat.consul_support import RECORD_TYPES
from model.errors import RpcError, StaleCommand, UnreadableCommand
from model.metrics import METRICS
from model.structs.coordinate import Coordinate
from model.structs.operator import IndexEntry
from model.structs.txn import TxnRequest
from server.changes.history import ChangeHistory
from server.failed_commands import FailedCommands
from server.raft.chunking import encode_chunk
from server.raft.errors import NewerData
from server.state import quotas, stash, txn
from server.state.catalog_tables import ANY_CHANGE
from server.state.consul_commands.table import CONSUL_COMMANDS
from server.state.store import Store

__all__ = ["Fsm", "encode_command"]

log = logging.getLogger("lictor.fsm")

MAX_INDEX = 1 << 62
"""Upper bound on the indexes of a restored state, which leaves room for later ones."""
_CHUNK = 32 << 10
"""Bytes of a snapshot that are written at a time."""
_TIMES = {
    int(kind): METRICS.sample(f"fsm.{name}")
    for kind, name in (
        (CommandType.REGISTER, "register"),
        (CommandType.DEREGISTER, "deregister"),
        (CommandType.KVS, "kvs"),
        (CommandType.SESSION, "session"),
        (CommandType.TOMBSTONE, "tombstone"),
        (CommandType.COORDINATES, "coordinate.batch-update"),
        (CommandType.PREPARED_QUERY, "prepared-query"),
        (CommandType.TXN, "txn"),
        (CommandType.AUTOPILOT, "autopilot"),
        (CommandType.INTENTION, "intention"),
        (CommandType.CONNECT_CA, "ca"),
        (CommandType.CA_LEAF, "ca.leaf"),
        (CommandType.CONFIG_ENTRY, "config_entry"),
        (CommandType.SYSTEM_METADATA, "system_metadata"),
        (CommandType.PEERING, "peering"),
        (CommandType.PEERING_DELETE, "peering"),
        (CommandType.PEERING_SECRET, "peering_secrets"),
        (CommandType.PEERING_TRUST_BUNDLE, "peering_trust_bundle"),
        (CommandType.ACL_TOKEN, "acl.token"),
        (CommandType.ACL_TOKEN_DELETE, "acl.token"),
        (CommandType.ACL_POLICY, "acl.policy"),
        (CommandType.ACL_POLICY_DELETE, "acl.policy"),
        (CommandType.ACL_ROLE, "acl.role"),
        (CommandType.ACL_ROLE_DELETE, "acl.role"),
        (CommandType.ACL_BINDING_RULE, "acl.bindingrule"),
        (CommandType.ACL_BINDING_RULE_DELETE, "acl.bindingrule"),
        (CommandType.ACL_AUTH_METHOD, "acl.authmethod"),
        (CommandType.ACL_AUTH_METHOD_DELETE, "acl.authmethod"),
    )
}
"""The durations of commands, by their types."""
_ENTRY_COMMANDS = frozenset((CommandType.CONFIG_ENTRY, CommandType.INTENTION))
"""Commands that the leader validates against all configuration entries (`server.endpoints.mesh.entry_changes`)."""
_NO_CHUNKS: dict[str, Any] = {"ChunkMap": {}}
_HEADER_FIELDS = ("LastIndex", "IndexOffset", "EntriesSince")
"""The fields of a snapshot's header."""
_ARCHIVE_ORDER = tuple(kind for kind in SNAPSHOT_ORDER if kind in RECORD_TYPES or kind == CommandType.NAMESPACE)
_RESTORE = bytes((CommandType.RESTORE,))
_IN_NAMESPACE = bytes((CommandType.IN_NAMESPACE,))
_ARCHIVE_INDEX = struct.Struct(">BQ")


def restore_command(archive_index: int, records: bytes) -> bytes:
    """Return the command that replaces the state of every server by an archive's records."""
    return _ARCHIVE_INDEX.pack(CommandType.RESTORE, archive_index) + records


class Fsm:
    """Owns the store; `store` is replaced by a restore. Implements `server.raft.driver.StateMachine`.

    `on_restore` callbacks run when a snapshot has replaced the store, before the watches of the old one fire.
    """

    def __init__(self, store: Store | None = None) -> None:
        self.store = store or Store()
        self.on_restore: list[Callable[[], None]] = []
        self.index_offset = 0
        """The offset from log indexes to state indexes, which must never fall below those of a restored state."""
        self.replaced_at = -math.inf
        """When a snapshot replaced the store, by its clock."""
        self.entries_since = 0
        """The log index of the last command about configuration entries, whether it succeeded or not."""
        self.is_led_by_consul = False
        """Whether a server of Consul wrote the last command that succeeded, other than for coordinates."""
        self.failed_commands = FailedCommands()
        self.history: ChangeHistory | None = None
        self._prepared_command: tuple[bytes, Any] | None = None
        """A command, and its request as prepared by a thread."""
        self._commands = self._collect_commands()

    def keep_history(self, history: ChangeHistory) -> None:
        """Record the changes of all later commands."""
        self.history, self.store.journal.replaced = history, []

    def _record_changes(self, history: ChangeHistory, replaced: list[tuple[Any, Any]]) -> None:
        try:
            history.record(self.store, replaced)
        except Exception:  # The command has been applied, and the state must not depend on the history.
            log.exception("cannot record the changes of a command")
            history.interrupt()
        replaced.clear()

    def _collect_commands(self) -> dict[int, Command]:
        commands = {entry.kind: entry for part in self.store.parts for entry in part.commands()}
        commands[CommandType.TXN] = Command(
            CommandType.TXN, TxnRequest, functools.partial(txn.apply_transaction, self.store)
        )
        by_type_byte = {kind | flag: entry for kind, entry in commands.items() for flag in (0, IGNORE_IF_UNKNOWN)}
        for kind, apply in CONSUL_COMMANDS.items():
            by_type_byte[kind | FROM_CONSUL] = Command(
                kind, commands[kind].request, functools.partial(apply, self.store)
            )
        return by_type_byte

    def apply(self, index: int, term: int, command: bytes) -> Any:
        """Apply a command and return its result. Raises RpcError when it fails; then nothing has changed.

        Any other exception means that this server must not continue (see `server.failed_commands`).
        """
        if command[:1] == _RESTORE:
            return self._apply_restore(index, command)
        store, command = self.store, command.removeprefix(_IN_NAMESPACE)
        began, history = time.perf_counter(), self.history
        if history is not None and history.is_interrupted:
            history.resume(store)
        try:
            result = self._apply_command(index, command)
        except (RpcError, NewerData):
            store.journal.rollback()
            raise
        except WireError as error:
            store.journal.rollback()
            raise UnreadableCommand(f"failed to decode request: {error}") from None
        except Exception as error:
            store.journal.rollback()
            log.exception("cannot apply a command: index=%d", index)
            if self.failed_commands.is_deterministic(index, error):
                raise UnreadableCommand("internal error while applying a command") from None
            raise
        touched = store.journal.commit()
        if history is not None and store.journal.replaced:
            self._record_changes(history, store.journal.replaced)
        if touched:
            store.watches.fire(touched)
        while store.journal.discarded:
            memory.release_gradually(store.journal.discarded.pop())
        times = _TIMES.get(command[0] & ~IGNORE_IF_UNKNOWN)
        if times is not None:
            times.add((time.perf_counter() - began) * 1000.0)
        return result

    def _apply_command(self, log_index: int, command: bytes) -> Any:
        if not command:
            raise RpcError("failed to apply request: the command is empty")
        kind, index = command[0], log_index + self.index_offset
        entry = self._commands.get(kind)
        if entry is not None:
            request = (self._prepared_command and self._pop_prepared(command)) or _decode_request(entry, command)
            if kind & ~IGNORE_IF_UNKNOWN in _ENTRY_COMMANDS:
                self._require_current_entries(log_index, request.judged_at)
            if self.store.namespaces.has_quotas:
                result = quotas.apply_within_quotas(self.store, entry, index, request)
            else:
                result = entry.apply(index, request)
            self.is_led_by_consul = bool(kind & FROM_CONSUL) or kind == CommandType.CONSUL_PEERING
            return result
        if kind & ~IGNORE_IF_UNKNOWN == CommandType.COORDINATES:
            rows = unpack_builtins(memoryview(command)[1:])
            if not isinstance(rows, list):
                raise WireError("Coordinates: expected a list")
            return self.store.coordinates.put_all(index, [from_wire(Coordinate, row) for row in rows])
        if kind & IGNORE_IF_UNKNOWN:
            log.warning("ignoring command of unknown type %d; upgrade to a newer version", kind & ~IGNORE_IF_UNKNOWN)
            return None
        raise UnreadableCommand(f"failed to apply request: unknown command type {kind}")

    def _require_current_entries(self, log_index: int, judged_at: int) -> None:
        """Raise StaleCommand for a command that was validated against other entries than the current ones.

        The log alone decides, so that all servers agree even where their states differ.
        """
        last_change, self.entries_since = self.entries_since, log_index
        if judged_at and last_change >= judged_at:
            raise StaleCommand("the configuration entries have changed in the meantime")

    # Snapshots

    def snapshot(self) -> Callable[[BinaryIO], None]:
        """Capture this server's state, for itself and its peers; see `export`."""
        delays = self.store.kv.lock_delays_by_namespace()
        header = {
            "EntriesSince": self.entries_since,
            "IndexOffset": self.index_offset,
            LED_BY_CONSUL: self.is_led_by_consul,
            "LockDelays": delays.pop("", None),
            "NamespaceLockDelays": delays,
        }
        header = {name: value for name, value in header.items() if value}
        return _make_writer(self.store, header, _records_of(self.store), SNAPSHOT_ORDER)

    def export(self) -> Callable[[BinaryIO], None]:
        """Capture the rows; return a function that writes the records for a restore and may run in a thread."""
        return _make_writer(self.store, {}, _records_of(self.store), _ARCHIVE_ORDER)

    def export_archive(self) -> Callable[[BinaryIO], None]:
        """Like `export`, with records that Consul 1.16 can restore (`server.state.stash`).

        The returned function can only be called once.
        """
        return _make_writer(self.store, {}, stash.archive_records(self.store, _records_of(self.store)), _ARCHIVE_ORDER)

    def restore(self, source: BinaryIO) -> None:
        """Replace the state by a snapshot's. Raises RpcError and changes nothing when a record cannot be read."""
        self.install(self.decode(source))

    def install(self, decoded: tuple[Store, dict[str, Any]]) -> None:
        """Replace the state by the result of `decode`."""
        store, header = decoded
        self.index_offset, self.entries_since = header.get("IndexOffset", 0), header.get("EntriesSince", 0)
        self.is_led_by_consul = header.get(LED_BY_CONSUL, False)
        store.kv.resume_all_lock_delays({"": header.get("LockDelays", {}), **header.get("NamespaceLockDelays", {})})
        self._install_store(store)

    def decode(self, source: BinaryIO) -> tuple[Store, dict[str, Any]]:
        """Return a new store from a snapshot's records, and their header; may run in a thread.

        Raises RpcError, NewerData.
        """
        store = Store(self.store.watches, self.store.clock)
        store.is_dismantled_when_dropped = True
        try:
            return store, load_records(store, source)
        except (WireError, RpcError, ValueError, TypeError, msgpack.exceptions.UnpackException) as error:
            raise RpcError(f"failed to restore snapshot: {error}") from None

    def pop_chunks(self) -> list[bytes]:
        """Return the chunks of unfinished commands in a Consul snapshot, once; see `server.raft.chunking`."""
        chunk_records = [value for kind, value in self.store.unknown_records if kind == CommandType.CHUNKING]
        self.store.unknown_records = [
            record for record in self.store.unknown_records if record[0] != CommandType.CHUNKING
        ]
        try:
            return [
                encode_chunk(chunk["OpNum"], chunk["SequenceNum"], chunk["NumChunks"], raw_bytes(chunk["Data"], "Data"))
                for value in chunk_records
                for chunks in (value["ChunkMap"] or {}).values()
                for chunk in chunks
                if chunk is not None
            ]
        except (KeyError, TypeError, AttributeError, struct.error, WireError) as error:
            raise RpcError(f"failed to restore snapshot: its unfinished commands cannot be read: {error}") from None

    def _install_store(self, store: Store) -> None:
        self.store.is_dismantled_when_dropped = True
        self.store = store
        self.replaced_at = store.clock()
        self._commands = self._collect_commands()
        if self.history is not None:
            self.history.interrupt()
            self.keep_history(self.history)
        for hook in self.on_restore:
            hook()
        store.watches.fire_all()

    def is_slow(self, command: bytes) -> bool:
        """Return whether the command has a slow part that `prepare` does."""
        command = command[:2].removeprefix(_IN_NAMESPACE)
        entry = self._commands.get(command[0]) if command else None
        return entry is not None and entry.is_slow is not None and entry.is_slow()

    def prepare(self, command: bytes) -> None:
        """Decode a command in a thread, and do its slow part, before it is applied; `apply` raises the errors."""
        command = command.removeprefix(_IN_NAMESPACE) or command
        with contextlib.suppress(RpcError, WireError):
            if command[:1] != _RESTORE:
                entry = self._commands.get(command[0])
                if entry is not None:
                    request = _decode_request(entry, command)
                    self._prepared_command = command, request
                    with contextlib.suppress(Exception):
                        entry.precompute(request)
            elif len(command) >= _ARCHIVE_INDEX.size:
                self._prepared_command = (command, self.decode(io.BytesIO(command[_ARCHIVE_INDEX.size :]))[0])

    def _pop_prepared(self, command: bytes) -> Any:
        """Return the request of this exact command if `prepare` has decoded it, or None."""
        prepared, self._prepared_command = self._prepared_command, None
        return prepared[1] if prepared is not None and prepared[0] == command else None

    def _apply_restore(self, index: int, command: bytes) -> int:
        """Apply a restore; return the new index of the state."""
        if len(command) < _ARCHIVE_INDEX.size:
            raise RpcError("failed to apply request: the restore is cut short")
        _, archive_index = _ARCHIVE_INDEX.unpack_from(command)
        store = self._pop_prepared(command)
        if store is None:
            store, _ = self.decode(io.BytesIO(command[_ARCHIVE_INDEX.size :]))
        highest = max(archive_index, store.indexes.highest())
        self.index_offset = max(self.index_offset, highest + 1 - index)
        self.entries_since = index
        store.kv.history.oldest_index = index + self.index_offset  # The restore's changes are not in it.
        self._install_store(store)
        if self.history is not None:
            self.history.record_restore(store)
        return index + self.index_offset


def _decode_request(entry: Command, command: bytes) -> Any:
    """Decode a command's request. Raises WireError."""
    return unpack_typed(entry.request, command[1:])


def _identity(value: Any) -> Any:
    return value


def _records_of(store: Store) -> dict[CommandType, Record]:
    return {record.kind: record for part in store.parts for record in part.records()}


def _make_writer(
    store: Store, extra_header: dict[str, Any], records: dict[CommandType, Record], kinds: Iterable[int]
) -> Callable[[BinaryIO], None]:
    captured = list(_capture(store, records, kinds))
    header = pack_builtins({**extra_header, "LastIndex": store.indexes.highest()})

    def write(target: BinaryIO, store: Store = store) -> None:  # The records need its parts.
        # Whole chunks are quicker, and while one is hashed and written the event loop's thread may run.
        chunk = bytearray(header)
        for kind, rows, value in captured:
            prefix = bytes((kind,))
            for row in rows:
                chunk += prefix
                chunk += pack_builtins(value(row))
                if len(chunk) >= _CHUNK:
                    target.write(bytes(chunk))
                    chunk.clear()
        target.write(bytes(chunk))

    return write


def _capture(
    store: Store, records: dict[CommandType, Record], kinds: Iterable[int]
) -> Iterator[tuple[int, Iterable[Any], Callable[[Any], Any]]]:
    """Iterate over type, rows and encoder of these kinds of records."""
    indexes = store.indexes.snapshot()
    unknown_records: dict[int, list[Any]] = {}
    for number, value in store.unknown_records:
        unknown_records.setdefault(number, []).append(value)
    unknown_records.setdefault(CommandType.CHUNKING, [_NO_CHUNKS])
    for kind in kinds:
        record = records.get(CommandType(kind))
        if record is not None:
            yield kind, record.rows(), record.value
        elif kind == CommandType.INDEX:
            yield kind, sorted(indexes), lambda name: {"Key": name, "Value": indexes[name]}
        else:
            yield kind, unknown_records.get(kind, []), _identity


def load_records(store: Store, source: BinaryIO) -> dict[str, Any]:
    """Read a snapshot's records into an empty store; return the header.

    Raises WireError, ValueError or RpcError with the reason; then the store must not be used.
    """
    header, values = read_records(source)
    records = {int(kind): record for kind, record in _records_of(store).items()}
    indexes: list[IndexEntry] = []
    for kind, value in values:
        record = records.get(kind)
        if kind == CommandType.INDEX:
            indexes.append(from_wire(IndexEntry, value))
        elif kind == CommandType.COORDINATES:
            for row in value or ():
                records[kind].load_value(row)
            store.indexes.raise_to(header.get("LastIndex", 0), "coordinates")
        elif record is not None:
            record.load_value(value)
        else:
            store.unknown_records.append((kind, value))
        store.journal.commit()
    store.gateways.rebuild()
    quotas.start_counting(store, (table.namespace for table in store.kv.tables()))
    for entry in indexes:
        store.indexes.set(entry.value, entry.key)
    if store.indexes.highest() >= MAX_INDEX:
        raise ValueError("an index is out of range")
    store.kv.history.resume(store.indexes.highest(), store.metadata.retention())
    store.catalog.connect_floor = store.indexes.get("services", "nodes", "checks", ANY_CHANGE)
    store.upstream_inputs.rebuild(store.indexes.highest())
    store.journal.commit()
    return header


def read_records(source: BinaryIO) -> tuple[dict[str, Any], Iterator[tuple[int, Any]]]:
    """Return a snapshot's header, and an iterator over the type and value of its records. Both raise ValueError."""
    unpacker = msgpack.Unpacker(
        source, raw=False, unicode_errors="surrogateescape", strict_map_key=False, max_buffer_size=MAX_RECORD
    )
    header: dict[str, Any] = _read_next(unpacker, "its header")
    numbers = [header.get(name, 0) for name in _HEADER_FIELDS] if isinstance(header, dict) else [""]
    if not all(isinstance(number, int) and 0 <= number < MAX_INDEX for number in numbers):
        raise ValueError("the snapshot does not begin with a header")
    return header, _iterate_records(unpacker)


def _iterate_records(unpacker: Any) -> Iterator[tuple[int, Any]]:
    valid_kinds = frozenset(SNAPSHOT_ORDER) | {CommandType.LEGACY_ACL, CommandType.ACL_BOOTSTRAP}
    while True:
        try:
            kind = unpacker.unpack()
        except msgpack.OutOfData:
            return
        if not isinstance(kind, int) or kind not in valid_kinds:
            raise ValueError(f"unrecognized record type {kind!r}")
        yield kind, _read_next(unpacker, f"the record of type {kind}")


def _read_next(unpacker: Any, description: str) -> Any:
    try:
        return unpacker.unpack()
    except msgpack.OutOfData:
        raise ValueError(f"the snapshot is truncated in {description}") from None
