"""Tables with few rows: coordinates, autopilot's configuration, system metadata."""

import math
from collections.abc import Callable

import msgspec

from model.codec.wire import to_wire
from model.commands import Command, CommandType, Record
from model.compat.log_formats import CURRENT_FORMAT, USED_PREFIX, describe_newer_data
from model.errors import RpcError
from model.go.json import JsonError, decode_json
from model.names import NodeName
from model.store import topics
from model.store.row_keys import (
    CoordinateKey,
    coordinate_key,
)
from model.store.tables import Indexes, Journal, Table
from model.store.watches import Watch
from model.structs.coordinate import Coordinate
from model.structs.operator import (
    AutopilotConfig,
    AutopilotSetConfigRequest,
    Retention,
    SystemMetadataEntry,
    SystemMetadataRequest,
)
from server.raft.errors import NewerData

COORDINATES = "coordinates"
RETENTION = "lictor-retention"
"""The key of the system metadata with the settings of `Retention`, as JSON."""
METADATA = "system-metadata"


class Coordinates:
    """Network coordinates, one row for each node and segment."""

    def __init__(self, journal: Journal, indexes: Indexes, has_node: Callable[[str], bool]) -> None:
        self._journal = journal
        self._indexes = indexes
        self._has_node = has_node
        self.rows: Table[CoordinateKey, Coordinate] = Table(journal, lambda row: coordinate_key(row.node, row.segment))
        self._by_node = self.rows.add_index(lambda row: (NodeName(row.node),))

    def commands(self) -> list[Command]:
        """None: a batch is a list, which the state machine decodes itself and passes to `put_all`."""
        return []

    def records(self) -> list[Record]:
        """One record for each row; on the wire it is a list of one."""
        return [Record(CommandType.COORDINATES, Coordinate, self.rows.snapshot, self._load, lambda row: [to_wire(row)])]

    def _load(self, row: Coordinate) -> None:
        if is_valid(row):
            self.rows.put(row)

    def put_all(self, index: int, rows: list[Coordinate]) -> None:
        """Write coordinates, except those of nodes that are not registered."""
        for row in rows:
            if self._has_node(row.node) and is_valid(row):
                self.rows.put(row)
                self._mark_changed(index, row.node)

    def delete_node(self, index: int, node: str) -> None:
        """Delete the rows of a node."""
        for row in self._by_node.find(NodeName(node)):
            self.rows.delete(coordinate_key(node, row.segment))
            self._mark_changed(index, node)

    def _mark_changed(self, index: int, node: str) -> None:
        self._indexes.set(index, COORDINATES)
        self._journal.touch(topics.COORDINATES, topics.coordinate(NodeName(node)))

    def list_all(self, watch: Watch | None = None) -> tuple[list[Coordinate], int]:
        """Return all rows, and the index to wait from."""
        if watch is not None:
            watch.track(topics.COORDINATES)
        return self.rows.rows(), self._indexes.get(COORDINATES)

    def list_of_node(self, node: str, watch: Watch | None = None) -> tuple[list[Coordinate], int]:
        """Return the rows of one node, and the index to wait from."""
        if watch is not None:
            watch.track(topics.coordinate(NodeName(node)))
        return self._by_node.find(NodeName(node)), self._indexes.get(COORDINATES)


def is_valid(row: Coordinate) -> bool:
    """Return whether all numbers of a coordinate are finite."""
    vector = row.coord
    if vector is None:
        return False
    return all(map(math.isfinite, (*(vector.vec or ()), vector.error, vector.adjustment, vector.height)))


class Autopilot:
    """Autopilot's configuration: one row, or none while the defaults apply."""

    def __init__(self, journal: Journal) -> None:
        self.rows: Table[str, AutopilotConfig] = Table(journal, lambda row: "")

    def commands(self) -> list[Command]:
        """The command that sets it."""
        return [Command(CommandType.AUTOPILOT, AutopilotSetConfigRequest, self.apply)]

    def records(self) -> list[Record]:
        """The row."""
        return [Record(CommandType.AUTOPILOT, AutopilotConfig, self.rows.snapshot, self.rows.put)]

    @property
    def config(self) -> AutopilotConfig | None:
        """The configuration, if one was ever set."""
        return self.rows.get("")

    def apply(self, index: int, request: AutopilotSetConfigRequest) -> bool:
        """Set the configuration; return False when a requested check of its modify index fails."""
        old = self.config
        if request.cas and (old is None or old.modify_index != request.config.modify_index):
            return False
        created = old.create_index if old else index
        self.rows.put(msgspec.structs.replace(request.config, create_index=created, modify_index=index))
        return True


def _require_known_format(row: SystemMetadataEntry) -> None:
    """Raise NewerData for the row that precedes the first use of a later release's feature."""
    number, _, what = row.key.removeprefix(USED_PREFIX).partition("/")
    if row.key.startswith(USED_PREFIX) and number.isdecimal() and int(number) > CURRENT_FORMAT:
        raise NewerData(describe_newer_data(what, row.value))


class Metadata:
    """System metadata: markers of the cluster's migrations, and documents that configuration entries were made from."""

    def __init__(self, journal: Journal, indexes: Indexes, on_retention: Callable[[int, Retention], None]) -> None:
        self._journal = journal
        self._indexes = indexes
        self._on_retention = on_retention
        self.rows: Table[str, SystemMetadataEntry] = Table(journal, lambda row: row.key)

    def commands(self) -> list[Command]:
        """The command that sets and deletes markers."""
        return [Command(CommandType.SYSTEM_METADATA, SystemMetadataRequest, self.apply)]

    def records(self) -> list[Record]:
        """The markers."""
        return [Record(CommandType.SYSTEM_METADATA, SystemMetadataEntry, self.rows.snapshot, self._load)]

    def _load(self, row: SystemMetadataEntry) -> None:
        _require_known_format(row)
        self.rows.put(row)
        self._indexes.raise_to(row.modify_index, METADATA)

    def list_all(self, watch: Watch | None = None) -> tuple[list[SystemMetadataEntry], int]:
        """Return all rows, and the index to wait from."""
        if watch is not None:
            watch.track(topics.METADATA)
        return self.rows.rows(), self._indexes.get(METADATA)

    def value(self, key: str, watch: Watch | None = None) -> str:
        """Return a marker, or "" when it is not set."""
        if watch is not None:
            watch.track(topics.METADATA)
        row = self.rows.get(key)
        return row.value if row else ""

    def retention(self) -> Retention:
        """Return the retention settings. Raises RpcError for a row that no server has written."""
        row = self.rows.get(RETENTION)
        if row is None:
            return Retention()
        try:
            settings = decode_json(Retention, row.value.encode(), unknown="ignore")
        except JsonError as error:
            raise RpcError(f"invalid retention settings: {error}") from None
        return msgspec.structs.replace(settings, modify_index=row.modify_index)

    def apply(self, index: int, request: SystemMetadataRequest) -> None:
        """Apply a command. Raises RpcError."""
        if request.entry is None:
            raise RpcError("missing system metadata entry")
        if request.op == "upsert":
            _require_known_format(request.entry)
            old = self.rows.get(request.entry.key)
            created = old.create_index if old else index
            self.rows.put(msgspec.structs.replace(request.entry, create_index=created, modify_index=index))
        elif request.op == "delete":
            self.rows.delete(request.entry.key)
        else:
            raise RpcError(f"invalid system metadata operation type: {request.op}")
        if request.entry.key == RETENTION:
            self._on_retention(index, self.retention())
        self._indexes.set(index, METADATA)
        self._journal.touch(topics.METADATA)
