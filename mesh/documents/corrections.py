"""Keeps a corrected translation from widening what an earlier release has stored.

A document of one of the `KINDS` keeps its earlier meaning until it is written again. Its row records when it was.
"""

from collections.abc import Mapping
from typing import Any

from mesh.documents.document import Reference
from mesh.documents.state import FILES, StoredDocument

KINDS = frozenset(
    {
        ("specs.smi-spec.io", "HTTPRouteGroup"),
        ("access.smi-spec.io", "TrafficTarget"),
        ("networking.istio.io", "DestinationRule"),
    }
)
"""The groups and kinds of the documents that allow more since 0.9, or apply to more callers."""


def is_corrected(source: str, reference: Reference, submitted: StoredDocument, stored: StoredDocument | None) -> bool:
    """Return `StoredDocument.is_corrected` for a submitted document. A controller also submits those that are old."""
    if reference[:2] not in KINDS:
        return False
    if stored is None or stored.is_corrected or source == FILES:
        return True
    return _extract_written(submitted.value) != _extract_written(stored.value)


def keeps_earlier_meaning(document: StoredDocument) -> bool:
    """Return whether a stored document has yet to be written again."""
    group = str(document.value.get("apiVersion")).rpartition("/")[0]
    return (group, str(document.value.get("kind"))) in KINDS and not document.is_corrected


def _extract_written(value: Mapping[str, Any]) -> tuple[object, object]:
    """Return what changes only when a user changes the document, or creates it again."""
    body = {key: item for key, item in value.items() if key not in ("apiVersion", "metadata", "status")}
    return body, value.get("metadata", {}).get("creationTimestamp")
