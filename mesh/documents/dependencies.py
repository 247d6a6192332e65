"""Finds the documents that a change has to translate. Pure.

A change of local documents translates those that are connected to them through services, and the global ones with
theirs. Any other change translates all. The connections are those of `mesh.documents.graph`, and those that a change
adds are found by translating it.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

from mesh.documents.generated_entries import GeneratedEntries, becomes_intentions
from mesh.documents.graph import DocumentGraph, Node, compose_graph, is_local_entry, list_services, reach
from mesh.documents.state import FILES, OWNER, DocumentId, State, StoredDocument, Submission, find_removed_documents
from model.names import EntryKey


class TooFewDocuments(Exception):
    """A translation depends on documents that it lacked; `Dependencies.narrow` now includes them."""


class Dependencies:
    """The part of a cluster that a submission depends on."""

    def __init__(self, state: State, submission: Submission, graph: DocumentGraph | None = None) -> None:
        """`graph` is that of the state, if the caller keeps one."""
        self._state = state
        self._submission = submission
        self._stored = graph or compose_graph(state)
        self._submitted = DocumentGraph()
        """The new versions of the changed documents, and the submission's entries."""
        self._reached: set[Node] = set()
        self._changed = set(self._find_changed())
        for source, reference in self._changed:
            if source == submission.source:
                self._submitted.put_document((source, reference), submission.documents.get(reference))
        for key, entry in submission.entries.items():
            self._submitted.put_entry(key, entry)
        self._changed_entries = {*submission.entries, *submission.removed_entries, *submission.abandoned}
        self._changed_entries.update(submission.delta.entries if submission.delta is not None else ())
        self._is_everything = self._needs_everything()
        if not self._is_everything:
            self._reach(self._find_roots())

    def narrow(self) -> tuple[State, Submission]:
        """Return the state and the submission without the unrelated documents, and without their entries."""
        state, submission, reached = self._state, self._submission, self._reached
        if self._is_everything:
            return _select(state, state.documents, state.records, state.entries), submission
        entries = (key for key in state.entries if key in reached or key not in state.records)
        state = _select(state, state.documents.keys() & reached, state.records.keys() & reached, entries)
        documents = {key: item for key, item in submission.documents.items() if (submission.source, key) in reached}
        return state, submission._replace(documents=documents)

    def covers(self, keys: Collection[EntryKey]) -> bool:
        """Return whether the narrowed state has all entries that a change of these entries may contradict."""
        return all(key in self._reached and is_local_entry(key) for key in keys)

    def check(self, documents: Mapping[DocumentId, StoredDocument], generated: GeneratedEntries) -> None:
        """Raise TooFewDocuments if the entries of some documents lead to documents that are left out."""
        if self._is_everything:
            return
        self._is_everything = any(becomes_intentions(item[1], stored) for item, stored in documents.items()) or any(
            not is_local_entry(key) and not self._changed.isdisjoint(generated.documents(key))
            for key in generated.entries
        )
        names = (name for key, item in generated.entries.items() for name in list_services(key, item.entry))
        added = self._reach(generated.entries) | self._reach(names)
        if self._is_everything or not added.isdisjoint(self._state.documents):
            raise TooFewDocuments

    def _find_changed(self) -> Iterator[DocumentId]:
        """Yield the documents that the submission writes or removes, and those that were removed by hand."""
        state, submission = self._state, self._submission
        source, owner = submission.source, submission.owner
        for reference, document in submission.documents.items():
            stored = state.documents.get((source, reference))
            if stored is None or stored._replace(is_corrected=False) != document or not submission.partly:
                yield source, reference
        yield from ((source, reference) for reference in submission.removed)
        for item, stored in state.documents.items() if owner or source != FILES else ():
            if item[0] == source and stored.owner == owner and item[1] not in submission.documents:
                yield item
        for key in state.records.keys() & submission.abandoned:
            yield from state.records[key].documents
        yield from find_removed_documents(state)

    def _needs_everything(self) -> bool:
        state, submission = self._state, self._submission
        return (
            not state.is_complete
            or (submission.partly and submission.delta is None)
            or any((submission.source, reference) not in state.documents for reference in submission.removed)
            or bool(self._stored.intention_documents)
            or bool(self._submitted.global_documents)
            or not self._changed.isdisjoint(self._stored.global_documents)
            or not all(map(is_local_entry, self._changed_entries))
            or any(not self._changed.isdisjoint(state.records[key].documents) for key in self._stored.global_records)
        )

    def _find_roots(self) -> Iterator[Node]:
        """Yield what is changed, what is global, and what the submission needs a report on."""
        state, submission = self._state, self._submission
        yield from self._changed
        yield from ((submission.source, reference) for reference in (submission.delta or submission).documents)
        for key in self._changed_entries:
            yield key
            yield from list_services(key, submission.entries.get(key))
        yield from self._stored.list_roots()
        yield from state.records.keys() - state.entries.keys()
        for key in state.records if submission.owner else ():
            if (getattr(state.entries.get(key), "meta", None) or {}).get(OWNER) == submission.owner:
                yield key

    def _reach(self, nodes: Iterable[Node]) -> set[Node]:
        """Include some nodes and all that they lead to; returns those that are new."""
        return reach((self._stored, self._submitted), nodes, self._reached)


def _select(
    state: State, documents: Iterable[DocumentId], records: Iterable[EntryKey], entries: Iterable[EntryKey]
) -> State:
    """Return a part of the state. It is sorted, so that the order of past writes has no effect."""
    return state._replace(
        documents={item: state.documents[item] for item in sorted(documents)},
        records={key: state.records[key] for key in sorted(records)},
        entries={key: state.entries[key] for key in sorted(entries)},
    )
