"""The rows in which documents and records are stored, as JSON. Pure.

Rows are a key and a string each. Their format is on disk in every cluster that has documents, so later versions must be
able to read it.
"""

import base64
import json
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from mesh.documents.document import Reference
from mesh.documents.namespaces import label_of, stored_key
from mesh.documents.state import DocumentId, Record, StoredDocument
from mesh.entries.plan import strip_server_fields
from model.codec.wire import WireError, pack, unpack
from model.names import EntryKey
from model.structs.config_rpc import ConfigEntry, ConfigEntryRequest
from model.structs.routing import ServiceSplitterConfigEntry

DOCUMENTS, ENTRIES = "lictor/documents/", "lictor/entries/"
"""The key prefixes of documents and of records."""
COMPLETE = "lictor/documents-complete"
"""The key of a row that exists while no change of documents is unfinished. It has the `TRANSLATION_VERSION`."""
TRANSLATION_VERSION = "0.9"
"""The last release that changed the entries of stored documents; a new value makes the next change translate all."""


def document_key(document: DocumentId) -> str:
    """Return the key of a document's row."""
    source, reference = document
    return DOCUMENTS + json.dumps([source, *reference], ensure_ascii=False, separators=(",", ":"))


def record_key(key: EntryKey) -> str:
    """Return the key of an entry's record."""
    return f"{ENTRIES}{key.kind}/{label_of(key)}"


def encode_document(stored: StoredDocument) -> str:
    """Encode a document for its row."""
    row: dict[str, Any] = {"Document": stored.value}
    if stored.answers is not None:
        row["Names"] = stored.answers
    if stored.owner:
        row["Owner"] = stored.owner
    if stored.is_policy:
        row["IsPolicy"] = True
    if stored.is_corrected:
        row["IsCorrected"] = True
    return msgspec.json.encode(row).decode()


def list_row_texts(value: bytes, names: bytes) -> tuple[str, str]:
    """Return what `encode_document` may make of a document without an owner, given its JSON and that of its names."""
    text = (b'{"Document":%b,"Names":%b' % (value, names)).decode("utf-8", "surrogateescape")
    return text + ',"IsCorrected":true}', text + "}"


def encode_record(record: Record) -> str:
    """Encode a record for its row: its entries are encoded as in commands."""

    def encode(entry: ConfigEntry | None) -> str | None:
        return None if entry is None else base64.b64encode(pack(ConfigEntryRequest(entry=entry))).decode()

    row = {
        "ByHand": encode(record.by_hand),
        "Made": [encode(entry_made) for entry_made in record.made],
        "Documents": sorted([source, *reference] for source, reference in record.documents),
    }
    return json.dumps(row, ensure_ascii=False, separators=(",", ":"))


def decode_generating_documents(rows: Iterable[tuple[str, str]]) -> dict[DocumentId, list[EntryKey]]:
    """Decode the documents of rows, and the entries that each generates. Raises ValueError for a later version."""
    result: dict[DocumentId, list[EntryKey]] = {}
    for key, text in rows:  # Document rows come first.
        try:
            if key.startswith(DOCUMENTS):
                result[parse_document_key(key)] = []
            elif key.startswith(ENTRIES):
                for document in map(_decode_id, msgspec.json.decode(text, type=_RecordDocuments).documents):
                    if document in result:
                        result[document].append(parse_record_key(key))
        except (ValueError, TypeError, msgspec.DecodeError) as error:
            raise ValueError(f"{key} cannot be read by this version: {error}") from None
    return result


class _RecordDocuments(msgspec.Struct, rename="pascal"):
    """The part of an entry's record with its documents."""

    documents: list[list[str]]


def parse_document_key(key: str) -> DocumentId:
    """Return the document that the key of a row names."""
    return _decode_id(json.loads(key.removeprefix(DOCUMENTS)))


def parse_record_key(key: str) -> EntryKey:
    """Return the entry that the key of a record's row names."""
    kind, _, label = key.removeprefix(ENTRIES).partition("/")
    return stored_key(kind, label)


def decode_rows(rows: Iterable[tuple[str, str]]) -> tuple[dict[DocumentId, StoredDocument], dict[EntryKey, Record]]:
    """Decode the documents and records of rows; others are ignored. Raises ValueError for a later version."""
    documents: dict[DocumentId, StoredDocument] = {}
    records: dict[EntryKey, Record] = {}
    for key, text in rows:
        try:
            if key.startswith(DOCUMENTS):
                row = json.loads(text)
                marks = "IsPolicy" in row, "IsCorrected" in row
                stored = StoredDocument(row["Document"], row.get("Names"), row.get("Owner", ""), *marks)
                documents[parse_document_key(key)] = stored
            elif key.startswith(ENTRIES):
                row = json.loads(text)
                results = tuple(map(_decode_entry, row["Made"]))
                records[parse_record_key(key)] = Record(
                    _decode_entry(row["ByHand"]), results, frozenset(map(_decode_id, row["Documents"]))
                )
        except (KeyError, TypeError, ValueError, WireError) as error:
            raise ValueError(f"{key} cannot be read by this version: {error}") from None
    return documents, records


def _decode_id(parts: Sequence[str]) -> DocumentId:
    source, group, kind, namespace, name = parts
    return source, Reference(group, kind, namespace, name)


def _decode_entry(text: str | None) -> ConfigEntry | None:
    entry = None if text is None else unpack(ConfigEntryRequest, base64.b64decode(text)).entry
    if isinstance(entry, ServiceSplitterConfigEntry):
        # Weights are stored with 32 bits. Unless they are rounded again, the entry looks as if a user had changed it.
        return strip_server_fields(entry)
    return entry
