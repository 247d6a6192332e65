"""Routes that releases before 0.9 translated from documents, without the mark of `mesh.dialects`.

Reads add the mark, so that these routes keep their meaning until the documents are next written. Secondary datacenters
have no records of documents, and get the mark by replication.
"""

from typing import Any

from mesh.dialects import depends_on_dialect, with_kubernetes_dialect
from mesh.documents.consul import is_of_other_mesh
from mesh.documents.rows import decode_rows, record_key
from mesh.entries.plan import strip_server_fields
from mesh.lookup import Lookup, WithoutNamespaces
from model.budget import charge
from model.namespaces import Stored
from server.state.config_entries import entry_key
from server.state.store import Store


def restore_dialect(store: Store, entry: Any) -> Any:
    """Return a stored entry, or None, with the mark that its translation would have today."""
    if not depends_on_dialect(entry):
        return entry
    key = record_key(entry_key(entry))
    if not (text := store.metadata.value(key)):
        return entry
    charge(len(text) / 10)
    _, records = decode_rows([(key, text)])
    (record,) = records.values()
    is_translated = any(is_of_other_mesh(reference) for _, reference in record.documents)
    # While a translation is being replaced, the record has both versions. A manual change is in neither.
    if is_translated and strip_server_fields(entry) in (strip_server_fields(made) for made in record.made if made):
        return with_kubernetes_dialect(entry)
    return entry


def restore_dialects(store: Store, lookup: Lookup) -> Lookup:
    """Return a lookup that applies `restore_dialect` to what another one finds."""

    def find(kind: str, name: str, namespace: Stored = "") -> Any:
        return restore_dialect(store, lookup(kind, name, namespace))

    return WithoutNamespaces(find) if isinstance(lookup, WithoutNamespaces) else find
