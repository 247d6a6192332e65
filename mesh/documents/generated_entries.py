"""The entries that documents generate, all translated together. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from mesh.documents.access import Baseline
from mesh.documents.recorded_names import ConfiguredNames, RecordedNames
from mesh.documents.state import DocumentId, StoredDocument, SubmissionProblem
from mesh.documents.translation import Entry, SourceDocument, Translation, translate_all
from mesh.lookup import bind_lookup
from model.kinds import EntryKind
from model.names import EntryKey


class GeneratedEntries(NamedTuple):
    """The entries that some documents generate, and the IDs of the documents by their position."""

    ids: Sequence[DocumentId]
    translation: Translation
    entries: Mapping[EntryKey, Entry]

    def documents(self, key: EntryKey) -> frozenset[DocumentId]:
        """Return the documents that generate an entry."""
        entry = self.entries.get(key)
        return frozenset(self.ids[position] for position in entry.positions) if entry is not None else frozenset()

    def applied_documents(self, key: EntryKey) -> frozenset[DocumentId]:
        """Return an entry's documents that restrict calls and must not be rejected."""
        entry = self.entries.get(key)
        return frozenset(self.ids[position] for position in entry.applied) if entry is not None else frozenset()

    @property
    def refused(self) -> set[DocumentId]:
        """The documents that cannot be translated."""
        return {self.ids[problem.position] for problem in self.translation.problems if problem.refused}

    @property
    def problems(self) -> list[SubmissionProblem]:
        """All problems of the documents."""
        return [
            SubmissionProblem(self.ids[problem.position], problem.field, problem.reason, problem.refused, problem.code)
            for problem in self.translation.problems
        ]


def age_key(item: tuple[DocumentId, StoredDocument]) -> tuple[str, DocumentId]:
    """Return a deterministic sort key for documents, oldest first where the age is known."""
    metadata = item[1].value.get("metadata")
    created = metadata.get("creationTimestamp") if isinstance(metadata, dict) else ""
    return created if isinstance(created, str) else "", item[0]


def generate_entries(documents: Mapping[DocumentId, StoredDocument], baseline: Baseline) -> GeneratedEntries:
    """Translate documents twice: some depend on protocols that others define."""
    ordered = sorted(documents.items(), key=age_key)

    def translate_with(entries: Mapping[EntryKey, Any]) -> Translation:
        lookup = bind_lookup(entries.get)
        return translate_all(
            (
                SourceDocument(
                    item.value,
                    ConfiguredNames(lookup) if item.answers is None else RecordedNames(item.answers, lookup),
                    source,
                )
                for (source, _), item in ordered
            ),
            baseline,
        )

    translation = translate_with(baseline.entries)
    defined = {
        item.key: item.overlay_on(baseline.entries.get(item.key))
        for item in translation.entries
        if item.key.kind in _PROTOCOL_KINDS
    }
    if any(item.answers is not None for _, item in ordered) or any(map(_has_other_protocol, defined.values())):
        translation = translate_with({**baseline.entries, **defined})
    return GeneratedEntries(
        [item for item, _ in ordered], translation, {item.key: item for item in translation.entries}
    )


_PROTOCOL_KINDS = (EntryKind.SERVICE_DEFAULTS, EntryKind.PROXY_DEFAULTS, EntryKind.SERVICE_RESOLVER)
"""Kinds of entries that define the protocols of services."""


def _has_other_protocol(entry: Any) -> bool:
    """Return whether a service's protocol differs from the default for services with routes."""
    ports = getattr(entry, "ports", None) or ()
    if getattr(entry, "config", None):
        return True
    return any(
        protocol not in ("", "http") for protocol in (getattr(entry, "protocol", ""), *(p.protocol for p in ports))
    )
