"""The stored documents, records and entries, decoded and linked, from one change to the next. Pure."""

import math
from collections.abc import Iterator
from typing import Any, TypeVar

from mesh.documents.document import Reference
from mesh.documents.graph import DocumentGraph
from mesh.documents.rows import DOCUMENTS, ENTRIES, decode_rows, list_row_texts, parse_document_key, parse_record_key
from mesh.documents.state import DocumentId, Record, StoredDocument
from model.kinds import EntryKind
from model.names import EntryKey
from model.store.tables import Table
from model.structs.config_rpc import ConfigEntry
from model.structs.operator import SystemMetadataEntry

Key = TypeVar("Key")
Value = TypeVar("Value")


class StoredMirror:
    """What is derived from the tables of metadata and of entries.

    Nothing tells it of a write. Rows are frozen, so it finds the outdated ones by their identity, whoever wrote them.
    """

    def __init__(self) -> None:
        self.documents: dict[DocumentId, StoredDocument] = {}
        self.records: dict[EntryKey, Record] = {}
        self.entries: dict[EntryKey, ConfigEntry] = {}
        """Without the bound gateways, which the servers derive from other entries."""
        self.graph = DocumentGraph()
        self._by_text: dict[str, tuple[Reference, StoredDocument]] = {}
        """Documents by the text of their rows. Of several with the same text it has one, or none."""
        self._rows: dict[str, SystemMetadataEntry] = {}
        self._version: object = None
        """The tables and their counters at the last complete update, unless a later one has begun."""

    def update(
        self, rows: Table[str, SystemMetadataEntry], entries: Table[EntryKey, Any], max_bytes: float = math.inf
    ) -> Iterator[None]:
        """Mirror the tables, and yield after each row. Raises ValueError for a row of a later version.

        The mirror is exact only if the tables do not change between the steps, and no row has more than `max_bytes`.
        """
        version = rows, rows.changes, entries, entries.changes
        if version == self._version:
            return
        is_complete = True
        for key in _list_outdated(self._rows, rows):
            if (row := rows.get(key)) is self._rows.get(key):  # Another update was faster.
                continue
            if row is not None and len(row.value) > max_bytes:
                row, is_complete = None, False
            self._version = None
            self._put_row(key, row)
            yield
        for entry_key in _list_outdated(self.entries, entries):
            if entry_key.kind != EntryKind.BOUND_API_GATEWAY:
                self._version = None
                self.graph.put_entry(entry_key, entries.get(entry_key))
                _replace(self.entries, entry_key, entries.get(entry_key))
                yield
        if is_complete:
            self._version = version

    def find_document(self, value: bytes, names: bytes) -> tuple[Reference, StoredDocument] | None:
        """Return a stored document of Kubernetes by its JSON and that of its names. It may be called in a thread."""
        for text in list_row_texts(value, names):
            if (found := self._by_text.get(text)) is not None:
                return found
        return None

    def _put_row(self, key: str, row: SystemMetadataEntry | None) -> None:
        documents, records = decode_rows([] if row is None else [(key, row.value)])
        if key.startswith(DOCUMENTS):
            item = parse_document_key(key)
            self.graph.put_document(item, documents.get(item))
            _replace(self.documents, item, documents.get(item))
            if key in self._rows:
                self._by_text.pop(self._rows[key].value, None)
            if row is not None:
                self._by_text[row.value] = item[1], documents[item]
        elif key.startswith(ENTRIES):
            entry_key = parse_record_key(key)
            self.graph.put_record(entry_key, records.get(entry_key))
            _replace(self.records, entry_key, records.get(entry_key))
        _replace(self._rows, key, row)


def _list_outdated(mirrored: dict[Key, Any], table: Table[Key, Any]) -> list[Key]:
    """Return the keys of the rows that were removed, replaced or added."""
    stored = table.by_key()
    removed = [key for key in mirrored if key not in stored]
    return removed + [key for key, row in stored.items() if mirrored.get(key) is not row]


def _replace(values: dict[Key, Value], key: Key, value: Value | None) -> None:
    if value is None:
        values.pop(key, None)
    else:
        values[key] = value
