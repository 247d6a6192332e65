"""Translates only the documents that a change concerns, with the result of translating all. Pure.

A translation depends on its documents, on their order, and on the answers to their look-ups. So nothing has to announce
a change of the cluster: all look-ups are made again, and a document that gets another answer counts as changed.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from mesh.documents.document import Reference
from mesh.documents.graph import DocumentGraph, Node, reach
from mesh.documents.names import Names
from mesh.documents.recorded_names import Question, RecordedResults, RecordingNames, resolve_question
from mesh.documents.state import DocumentId, Record, StoredDocument
from mesh.documents.translation import INTERNAL_ERROR, Entry, SourceDocument, read_reference, translate_all
from mesh.entries.plan import write_sort_key
from model.names import EntryKey

_NO_REFERENCE = Reference("", "", "", "")


class ResolvedDocument(NamedTuple):
    """A document with its look-ups. The `results` are submitted with it; the `answers` also include protocols."""

    reference: Reference
    value: Any
    results: RecordedResults
    questions: Mapping[str, Question] = {}
    answers: Mapping[str, Any] = {}
    has_failed: bool = False
    """Whether an error in lictor has ended its translation, which may not happen again."""


class _Part(NamedTuple):
    """The translation of some documents. The positions in its entries are those among all documents."""

    documents: dict[Reference, ResolvedDocument]
    entries: dict[EntryKey, Entry]
    graph: DocumentGraph


class IncrementalTranslator:
    """Finds what each document of a cluster is about. It keeps nothing but its last result."""

    def __init__(self) -> None:
        self._references: dict[bytes, Reference] = {}
        """By the JSON of the documents, in their order. Python's `==` would take `true` for `1`."""
        self._last = _Part({}, {}, DocumentGraph())

    def translate(self, values: Sequence[Any], names: Names) -> tuple[list[ResolvedDocument], tuple[Entry, ...]]:
        """Return documents with their look-ups, and the entries of `translate_all` with `ignores_conflicts`."""
        known, self._references = self._references, {}  # After an exception, the next call translates all.
        texts = list(map(msgspec.json.encode, values))
        references = [
            known.get(text) or read_reference(value) or _NO_REFERENCE for text, value in zip(texts, values, strict=True)
        ]
        positions = {reference: position for position, reference in enumerate(references)}
        if len(positions) < len(references) or _NO_REFERENCE in positions:
            self._last = _Part({}, {}, DocumentGraph())
            return _translate(values, references, range(len(values)), names)
        present = dict(zip(texts, references, strict=True))
        changed = {known[text] for text in known.keys() - present.keys()}
        changed |= {present[text] for text in present.keys() - known.keys()}
        has_same_order = [text for text in known if text in present] == [text for text in present if text in known]
        if known and has_same_order and self._update(values, positions, changed, names):
            if list(known.values()) != references:
                self._renumber(positions)
        else:
            self._last = _translate_part(values, references, range(len(values)), names)
        self._references = present
        return [self._last.documents[reference] for reference in references], tuple(self._last.entries.values())

    def _update(
        self, values: Sequence[Any], positions: Mapping[Reference, int], edited: set[Reference], names: Names
    ) -> bool:
        """Translate the changed documents with all that they may meet; False if that may be any document."""
        last, references = self._last, list(positions)
        changed = edited | _find_outdated([item for key, item in last.documents.items() if key not in edited], names)
        if not changed:
            return True
        if _is_global(last, changed):
            return False
        reached: set[Node] = set()
        reach([last.graph], [*map(_id, changed), *last.graph.list_roots()], reached)
        while True:
            included = {node[1] for node in reached if not isinstance(node, EntryKey | str)}
            part = _translate_part(values, references, sorted(positions[x] for x in included & positions.keys()), names)
            if _is_global(part, changed):
                return False
            earlier, reached = reached, set()
            reach([last.graph, part.graph], earlier, reached)
            if all(isinstance(node, EntryKey | str) for node in reached - earlier):
                break
        if _describe_global(part) != _describe_global(last):  # The documents that were left out may have a share.
            return False
        self._replace(included, [node for node in reached if isinstance(node, EntryKey)], part)
        return True

    def _replace(self, references: Iterable[Reference], keys: Iterable[EntryKey], part: _Part) -> None:
        """Replace some documents and entries with those of a new translation, and remove those that it lacks."""
        documents, entries, graph = self._last
        has_new_keys = not part.entries.keys() <= entries.keys()
        for reference in references:
            _link_document(graph, reference, part.documents.get(reference))
            if reference not in part.documents:
                del documents[reference]
        for key in keys:
            _link_entry(graph, key, part.entries.get(key))
            if key not in part.entries:
                del entries[key]
        documents.update(part.documents)
        entries.update(part.entries)
        if has_new_keys:
            self._last = self._last._replace(entries={key: entries[key] for key in sorted(entries, key=write_sort_key)})

    def _renumber(self, positions: Mapping[Reference, int]) -> None:
        entries = self._last.entries
        for key, entry in entries.items():
            if (moved := tuple(positions[reference] for reference in entry.documents)) != entry.positions:
                entries[key] = _with_positions(entry, dict(zip(entry.positions, moved, strict=True)))


def _find_outdated(documents: Collection[ResolvedDocument], names: Names) -> set[Reference]:
    """Return the documents whose look-ups get other answers now."""
    questions: dict[str, Question] = {}
    for document in documents:
        questions.update(document.questions)
    answers = {key: resolve_question(names, question) for key, question in questions.items()}.items()
    return {item.reference for item in documents if item.has_failed or not item.answers.items() <= answers}


def _is_global(part: _Part, references: set[Reference]) -> bool:
    """Return whether any of some documents is global, or generates such an entry."""
    return any(reference in references for _, reference in part.graph.global_documents) or any(
        not references.isdisjoint(part.entries[key].documents) for key in part.graph.global_records
    )


def _describe_global(part: _Part) -> object:
    """Return the look-ups of the global documents, and the global entries."""
    results = {reference: part.documents[reference].results for _, reference in part.graph.global_documents}
    return results, {key: part.entries[key]._replace(positions=(), applied=()) for key in part.graph.global_records}


def _translate(
    values: Sequence[Any], references: Sequence[Reference], positions: Sequence[int], names: Names
) -> tuple[list[ResolvedDocument], tuple[Entry, ...]]:
    """Translate the documents at some positions together."""
    recorders = {position: RecordingNames(names) for position in positions}
    written = [SourceDocument(values[position], recorder) for position, recorder in recorders.items()]
    entries, problems = translate_all(written, ignores_conflicts=True)
    failed = {positions[problem.position] for problem in problems if problem.reason.startswith(INTERNAL_ERROR)}
    documents = [
        ResolvedDocument(references[at], values[at], item.results, item.questions, item.answers, at in failed)
        for at, item in recorders.items()
    ]
    return documents, tuple(_with_positions(entry, positions) for entry in entries)


def _translate_part(
    values: Sequence[Any], references: Sequence[Reference], positions: Sequence[int], names: Names
) -> _Part:
    documents, entries = _translate(values, references, positions, names)
    part = _Part({item.reference: item for item in documents}, {item.key: item for item in entries}, DocumentGraph())
    for reference, document in part.documents.items():
        _link_document(part.graph, reference, document)
    for key, entry in part.entries.items():
        _link_entry(part.graph, key, entry)
    return part


def _with_positions(entry: Entry, moves: Mapping[int, int] | Sequence[int]) -> Entry:
    return entry._replace(
        positions=tuple(moves[position] for position in entry.positions),
        applied=tuple(moves[position] for position in entry.applied),
    )


def _id(reference: Reference) -> DocumentId:
    return "", reference


def _link_document(graph: DocumentGraph, reference: Reference, document: ResolvedDocument | None) -> None:
    graph.put_document(_id(reference), None if document is None else StoredDocument(document.value, document.results))


def _link_entry(graph: DocumentGraph, key: EntryKey, entry: Entry | None) -> None:
    graph.put_record(key, None if entry is None else Record(None, (entry.entry,), frozenset(map(_id, entry.documents))))
