"""The entries that documents generate, all translated together. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from mesh.documents.corrections import keeps_earlier_meaning
from mesh.documents.document import Reference
from mesh.documents.intentions import Baseline
from mesh.documents.recorded_names import OTHER_SIDE, ConfiguredNames, RecordedNames
from mesh.documents.state import SECURITY_KINDS, DocumentId, StoredDocument, SubmissionProblem
from mesh.documents.translation import Entry, SourceDocument, Translation, translate_all
from mesh.lookup import Lookup, bind_lookup
from model.kinds import EntryKind
from model.names import EntryKey
from model.structs.config_rpc import ConfigEntry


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
    """Translate documents. While namespaces are being moved, the entries of the other side are added."""
    ordered = sorted(documents.items(), key=age_key)
    translation = _translate(ordered, baseline)
    entries = {item.key: item for item in translation.entries}
    if any(OTHER_SIDE in (item.answers or ()) for _, item in ordered):
        for entry in _translate_other_side(ordered, baseline, translation):
            entries.setdefault(entry.key, entry)
    return GeneratedEntries(
        [item for item, _ in ordered], translation._replace(entries=tuple(entries.values())), entries
    )


_Ordered = Sequence[tuple[DocumentId, StoredDocument]]


def _translate_other_side(ordered: _Ordered, baseline: Baseline, first: Translation) -> Iterator[Entry]:
    """Yield the entries of the documents with their other names, except those of refused documents."""
    refused = {problem.position for problem in first.problems if problem.refused}
    others = {
        position: (document, item._replace(answers=item.answers[OTHER_SIDE]))
        for position, (document, item) in enumerate(ordered)
        if item.answers and isinstance(item.answers.get(OTHER_SIDE), dict) and position not in refused
    }
    positions = list(others)
    for entry in _translate(list(others.values()), baseline).entries:
        yield entry._replace(
            positions=tuple(positions[index] for index in entry.positions),
            applied=tuple(positions[index] for index in entry.applied),
        )


def _translate(ordered: _Ordered, baseline: Baseline) -> Translation:
    """Translate documents twice: some depend on protocols that others define."""

    def translate_with(entries: Mapping[EntryKey, ConfigEntry]) -> Translation:
        lookup = bind_lookup(entries.get)
        return translate_all((_with_names(item, source, lookup) for (source, _), item in ordered), baseline)

    translation = translate_with(baseline.entries)
    defined = {
        item.key: item.overlay_on(baseline.entries.get(item.key))
        for item in translation.entries
        if item.key.kind in _PROTOCOL_KINDS
    }
    if any(item.answers is not None for _, item in ordered) or any(map(_has_other_protocol, defined.values())):
        translation = translate_with({**baseline.entries, **defined})
    return translation


def becomes_intentions(reference: Reference, document: StoredDocument) -> bool:
    """Return whether `mesh.documents.compat` translates a document."""
    return reference[:2] in SECURITY_KINDS and _with_names(document, "", bind_lookup(lambda key: None)).as_intentions


def _with_names(document: StoredDocument, source: str, lookup: Lookup) -> SourceDocument:
    is_earlier = keeps_earlier_meaning(document)
    if document.answers is None:
        return SourceDocument(document.value, ConfiguredNames(lookup), source, not document.is_policy, is_earlier)
    names = RecordedNames(document.answers, lookup)
    as_intentions = not names.is_applied()  # By a controller before 0.7.
    return SourceDocument(document.value, names, source, as_intentions, is_earlier)


_PROTOCOL_KINDS = (EntryKind.SERVICE_DEFAULTS, EntryKind.PROXY_DEFAULTS, EntryKind.SERVICE_RESOLVER)
"""Kinds of entries that define the protocols of services."""


def _has_other_protocol(entry: ConfigEntry) -> bool:
    """Return whether a service's protocol differs from the default for services with routes."""
    ports = getattr(entry, "ports", None) or ()
    if getattr(entry, "config", None):
        return True
    return any(
        protocol not in ("", "http") for protocol in (getattr(entry, "protocol", ""), *(p.protocol for p in ports))
    )
