"""Keeps a corrected translation from widening what an earlier release has stored.

A document of one of the `KINDS`, or one that selects Pods by `ADDED_LABELS`, keeps its earlier meaning until it is
written again. Its row records when it was.
"""

from collections.abc import Mapping
from typing import Any

from mesh.documents.istio.added_labels import ADDED_LABELS
from mesh.documents.state import FILES, StoredDocument

KINDS = frozenset(
    {
        ("specs.smi-spec.io", "HTTPRouteGroup"),
        ("access.smi-spec.io", "TrafficTarget"),
        ("networking.istio.io", "DestinationRule"),
        ("gateway.networking.k8s.io", "BackendTLSPolicy"),
        ("extensions.istio.io", "WasmPlugin"),
        ("extensions.istio.io", "TrafficExtension"),
    }
)
"""The groups and kinds of the documents that allow more since 0.9, or apply to other calls."""
_SELECTORS = (("spec", "selector", "matchLabels"), ("spec", "workloadSelector", "labels"))


def is_corrected(source: str, submitted: StoredDocument, stored: StoredDocument | None) -> bool:
    """Return `StoredDocument.is_corrected` for a submitted document. A controller also submits those that are old."""
    if not _has_changed_meaning(submitted.value):
        return False
    if stored is None or stored.is_corrected or source == FILES:
        return True
    return _extract_written(submitted.value) != _extract_written(stored.value)


def keeps_earlier_meaning(document: StoredDocument) -> bool:
    """Return whether a stored document has yet to be written again."""
    return not document.is_corrected and _has_changed_meaning(document.value)


def _has_changed_meaning(value: Mapping[str, Any]) -> bool:
    group = str(value.get("apiVersion")).rpartition("/")[0]
    if (group, str(value.get("kind"))) in KINDS:
        return True
    for path in _SELECTORS if group.endswith(".istio.io") else ():
        labels: object = value
        for key in path:
            labels = labels.get(key) if isinstance(labels, Mapping) else None
        if isinstance(labels, Mapping) and not ADDED_LABELS.isdisjoint(labels):
            return True
    return False


def _extract_written(value: Mapping[str, Any]) -> tuple[object, object]:
    """Return what changes only when a user changes the document, or creates it again."""
    body = {key: item for key, item in value.items() if key not in ("apiVersion", "metadata", "status")}
    return body, value.get("metadata", {}).get("creationTimestamp")
