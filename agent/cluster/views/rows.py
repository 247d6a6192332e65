"""A view's rows, and the selections from them that reads ask for. No I/O.

A row is decoded and turned into JSON once, when it arrives. A selection tests it once, and keeps its rows in the order
of a reply, so a change costs the same however many rows there are. Only building a reply copies all references.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, NamedTuple

from agent.cluster.views.blocks import Block, EncodedRows, Instances
from eventloop.memory import AT_ONCE, release_gradually
from model.catalog_rows import flatten, is_passing, matches_meta, matches_tags, requested_tags
from model.codec.typed_reader import unpack_typed
from model.codec.wire import Wire, WireError
from model.filter import FilterError, compile_filter
from model.go.json import encode_json
from model.namespaces import NAMESPACES_IN_JSON
from model.structs.base import Meta, Query
from model.structs.catalog import CheckServiceNode, HealthCheck, ServiceNode
from model.structs.catalog_rpc import (
    IndexedCheckServiceNodes,
    IndexedHealthChecks,
    IndexedServiceNodes,
    ServiceSpecificRequest,
)
from model.structs.kv import DirEntry, IndexedDirEntries
from rpc.views import CHECKS, INSTANCES, KEYS, Update

CATALOG_INSTANCES = "Catalog.ServiceNodes"
VIEW_METHODS = {INSTANCES: INSTANCES, CATALOG_INSTANCES: INSTANCES, CHECKS: CHECKS, KEYS: KEYS}
"""For each read that a view can answer, the method of its subscription."""
ROW_FIELDS = {INSTANCES: "nodes", CATALOG_INSTANCES: "service_nodes", CHECKS: "health_checks", KEYS: "entries"}
"""Where their replies have the rows."""
_ROW_TYPES: dict[str, type[Wire]] = {
    INSTANCES: CheckServiceNode,
    CATALOG_INSTANCES: ServiceNode,
    CHECKS: HealthCheck,
    KEYS: DirEntry,
}
MAX_RUN = 64
"""Rows in a block: a change joins and compresses that many again."""
MEMORY_FACTOR = 5
"""The approximate memory of a row, as a multiple of its JSON."""
_value_of, _json_of, _is_passing = attrgetter("value"), attrgetter("json"), attrgetter("is_passing")


class Row:
    """A row of a reply, and what is derived from it."""

    __slots__ = ("is_passing", "json", "value")

    def __init__(self, value: Any, has_namespaces: bool) -> None:
        self.value = value
        self.is_passing = value.__class__ is not CheckServiceNode or is_passing(value)
        outer = NAMESPACES_IN_JSON.set(has_namespaces)
        try:
            self.json = encode_json(value)
        finally:
            NAMESPACES_IN_JSON.reset(outer)


class _Run:
    """Rows of a selection that follow each other, and their blocks until one of them changes."""

    __slots__ = ("blocks", "keys", "rows")

    def __init__(self, keys: list[bytes], rows: list[Row]) -> None:
        self.keys = keys
        self.rows = rows
        self.blocks: tuple[Block, Block] | None = None

    def make_blocks(self, index: int) -> tuple[Block, Block]:
        """Return the block of all rows, and that of the passing ones."""
        whole = Block(list(map(_value_of, self.rows)), list(map(_json_of, self.rows)), index)
        rows = list(filter(_is_passing, self.rows))
        passing = whole
        if len(rows) < len(self.rows):
            passing = Block(list(map(_value_of, rows)), list(map(_json_of, rows)), index)
        self.blocks = whole, passing
        return self.blocks


class Criteria(NamedTuple):
    """What a read selects from a view, and in which form."""

    method: str
    expression: str = ""
    tags: tuple[str, ...] = ()
    node_meta: tuple[tuple[str, str], ...] = ()

    @classmethod
    def of(cls, method: str, args: Query) -> "Criteria":
        """Return the criteria of a read, as its endpoint applies them."""
        if not isinstance(args, ServiceSpecificRequest):
            return cls(method, args.filter if method == CHECKS else "")
        tags = () if args.connect else tuple(requested_tags(args))
        return cls(method, args.filter, tags, tuple(sorted((args.node_meta_filters or {}).items())))


class ViewSelection:
    """The rows of a view that meet some criteria. Raises FilterError, as does `put`."""

    __slots__ = ("_criteria", "_firsts", "_has_namespaces", "_matches", "_node_meta", "_runs", "_shown", "used_at")

    def __init__(self, criteria: Criteria, has_namespaces: bool) -> None:
        self._criteria = criteria
        self._node_meta = dict(criteria.node_meta)
        self._has_namespaces = has_namespaces
        self._matches: Callable[[Any], bool] | None = None
        if criteria.expression:
            self._matches = compile_filter(criteria.expression, _ROW_TYPES[criteria.method])
        self._runs = [_Run([], [])]
        self._firsts = [b""]
        """The lowest key that belongs into each run."""
        self._shown: EncodedRows | None = None
        """The rows of the last reply, until one changes."""
        self.used_at = 0.0

    def put(self, key: bytes, row: Row | None) -> None:
        """Take note of a row that is new or has changed, or with None that it is gone."""
        row = row and self._select(row)
        number = bisect_right(self._firsts, key) - 1
        run = self._runs[number]
        keys, rows = run.keys, run.rows
        position = bisect_left(keys, key)
        if position < len(keys) and keys[position] == key:
            if row is None:
                del keys[position], rows[position]
            else:
                rows[position] = row
        elif row is None:
            return
        else:
            keys.insert(position, key)
            rows.insert(position, row)
        self._shown = run.blocks = None
        if len(keys) > MAX_RUN:
            half = len(keys) // 2
            self._runs.insert(number + 1, _Run(keys[half:], rows[half:]))
            self._firsts.insert(number + 1, keys[half])
            del keys[half:], rows[half:]
        elif not keys and number:
            del self._runs[number], self._firsts[number]

    def _select(self, row: Row) -> Row | None:
        criteria, value = self._criteria, row.value
        if criteria.tags and not matches_tags(value.service.tags, criteria.tags):
            return None
        if self._node_meta and not matches_meta(value.node.meta, self._node_meta):
            return None
        if criteria.method == CATALOG_INSTANCES:
            value = flatten(value.node, value.service)
        if self._matches is not None and not self._matches(value):
            return None
        return row if value is row.value else Row(value, self._has_namespaces)

    def reply(self, index: int, is_filtered: bool, has_default_group: bool) -> Meta:
        """Return the reply that the leader would."""
        method, rows = self._criteria.method, self._shown
        if rows is None:
            pairs = [run.blocks or run.make_blocks(index) for run in self._runs]
            blocks, has_namespaces = [whole for whole, _ in pairs], self._has_namespaces
            if method == INSTANCES:
                rows = Instances(blocks, [passing for _, passing in pairs], has_namespaces)
            else:
                rows = EncodedRows(blocks, has_namespaces)
            self._shown = rows
        meta: dict[str, Any] = {"index": index, "known_leader": True, "results_filtered_by_acls": is_filtered}
        if method == INSTANCES:
            nodes = rows if rows or is_filtered else None
            return IndexedCheckServiceNodes(nodes=nodes, has_default_group=has_default_group, **meta)
        if method == CATALOG_INSTANCES:
            return IndexedServiceNodes(service_nodes=rows, **meta)
        if method == CHECKS:
            return IndexedHealthChecks(health_checks=rows, **meta)
        return IndexedDirEntries(entries=rows or None, **meta)


@dataclass(slots=True, eq=False)
class View:
    """The rows of one subject that some tokens may see. They match `index` only at the end of a round."""

    rows: dict[bytes, Row] = field(default_factory=dict)
    selections: dict[Criteria, ViewSelection] = field(default_factory=dict)
    """Each has seen all of `rows`."""
    subscriptions: dict[int, Any] = field(default_factory=dict)
    """By their numbers; the link keeps them."""
    is_given_up: bool = False
    size: int = 0
    """The approximate memory of its rows, in bytes."""
    index: int = 0
    is_filtered: bool = False
    has_default_group: bool = False

    def begin(self, update: Update) -> None:
        """Take over all of an update but its rows."""
        self.index, self.is_filtered = update.index, update.is_filtered
        self.has_default_group = update.has_default_group
        if update.is_new_start:
            self.clear()

    def clear(self) -> None:
        """Drop all rows."""
        if len(self.rows) > AT_ONCE:
            release_gradually(list(self.rows.values()))
        self.rows, self.selections, self.size = {}, {}, 0

    def give_up(self) -> None:
        """Drop all rows, and ignore those that follow."""
        self.clear()
        self.is_given_up = True

    def put(self, method: str, key: bytes, packed: bytes | None, has_namespaces: bool) -> None:
        """Apply the change of a row. A selection whose filter fails on it is dropped. Raises WireError."""
        if self.is_given_up:
            return
        if method not in _ROW_TYPES:
            raise WireError("a view has an unknown kind of rows")
        if (old := self.rows.pop(key, None)) is not None:
            self.size -= MEMORY_FACTOR * len(old.json)
        row = None
        if packed is not None:
            value = unpack_typed(_ROW_TYPES[method], packed)
            if isinstance(value, CheckServiceNode) and (value.node is None or value.service is None):
                raise WireError("an instance lacks its node or its service")
            row = self.rows[key] = Row(value, has_namespaces)
            self.size += MEMORY_FACTOR * len(row.json)
        for criteria, selection in list(self.selections.items()):
            try:
                selection.put(key, row)
            except FilterError:
                del self.selections[criteria]

    def reply(self, selection: ViewSelection) -> Meta:
        """Return the reply of one of its selections."""
        return selection.reply(self.index, self.is_filtered, self.has_default_group)
