"""Finds the documents that a change has to translate. Pure.

A *local* document meets others only at the services that it names: a route, or a policy with a selector. All others are
*global*, since any document may depend on them: Istio's settings, a gateway, a ServiceEntry, a rule for a wildcard.

A change of local documents translates those that are connected to them through services, and the global ones with
theirs. Any other change translates all. The connections are read from the stored documents and entries, and those
that a change adds are found by translating it.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from mesh.documents import consul, smi
from mesh.documents.document import Reference
from mesh.documents.gateway_api import kinds as gateway_api
from mesh.documents.generated_entries import GeneratedEntries, becomes_intentions
from mesh.documents.istio import security, services
from mesh.documents.linkerd import profiles
from mesh.documents.recorded_names import list_selections
from mesh.documents.state import FILES, OWNER, DocumentId, State, StoredDocument, Submission, find_removed_documents
from mesh.entries.references import find_references, refers_to_entry
from mesh.intentions import WILDCARD
from mesh.services.labels import APP_LABELS
from model.kinds import ROUTING_KINDS, SERVICE_ENTRY_KINDS, EntryKind
from model.names import EntryKey
from model.structs.config_rpc import ConfigEntry
from model.structs.workload_policy import WorkloadPolicyConfigEntry

_ROUTES = {
    *((services.GROUP, kind) for kind in ("DestinationRule", "VirtualService")),
    *(kind for kind in gateway_api.KINDS if kind[1].endswith("Route")),
    *((consul.GROUP, kind) for kind in ("ServiceResolver", "ServiceRouter", "ServiceSplitter")),
    (smi.SPLIT, "TrafficSplit"),
    *profiles.KINDS,
}
"""The local kinds that may depend on any service that they spell."""
_SETTINGS = {
    *((security.GROUP, kind) for kind in ("AuthorizationPolicy", "PeerAuthentication")),
    *((consul.GROUP, kind) for kind in ("ServiceDefaults", "ServiceIntentions")),
    (consul.NATIVE_GROUP, EntryKind.SERVICE_INTENTIONS),
}
"""The other local kinds. They do not depend on the callers that they name."""
_LOCAL_ENTRIES = {*SERVICE_ENTRY_KINDS, EntryKind.HTTP_ROUTE, EntryKind.TCP_ROUTE, EntryKind.WORKLOAD_POLICY}
_WORD = re.compile(r"[\w-]+")

Node = DocumentId | EntryKey | str
"""A document, an entry, or the first word of a service's name, which is equal in all its namespaces and host names."""


class TooFewDocuments(Exception):
    """A translation depends on documents that it lacked; `Dependencies.narrow` now includes them."""


class Dependencies:
    """The part of a cluster that a submission depends on."""

    def __init__(self, state: State, submission: Submission) -> None:
        self._state = state
        self._submission = submission
        self._edges: dict[Node, list[Node]] = defaultdict(list)
        self._reached: set[Node] = set()
        self._changed = set(self._find_changed())
        submitted = (((submission.source, reference), item) for reference, item in submission.documents.items())
        self._versions = [*state.documents.items(), *(pair for pair in submitted if pair[0] in self._changed)]
        """The stored documents, and the new versions of the changed ones."""
        self._changed_entries = {*submission.entries, *submission.removed_entries, *submission.abandoned}
        self._changed_entries.update(submission.delta.entries if submission.delta is not None else ())
        self._is_everything = self._needs_everything()
        if not self._is_everything:
            self._connect()
            self._reach(self._find_roots())

    def narrow(self) -> tuple[State, Submission]:
        """Return the state and the submission without the unrelated documents, and without their entries."""
        state, submission, reached = self._state, self._submission, self._reached
        if self._is_everything:
            return state, submission
        state = state._replace(
            documents={item: stored for item, stored in state.documents.items() if item in reached},
            records={key: record for key, record in state.records.items() if key in reached},
            entries={key: entry for key, entry in state.entries.items() if key in reached or key not in state.records},
        )
        documents = {key: item for key, item in submission.documents.items() if (submission.source, key) in reached}
        return state, submission._replace(documents=documents)

    def check(self, documents: Mapping[DocumentId, StoredDocument], generated: GeneratedEntries) -> None:
        """Raise TooFewDocuments if the entries of some documents lead to documents that are left out."""
        if self._is_everything:
            return
        self._is_everything = any(becomes_intentions(item[1], stored) for item, stored in documents.items()) or any(
            not _is_local_entry(key) and not self._changed.isdisjoint(generated.documents(key))
            for key in generated.entries
        )
        names = (name for key, item in generated.entries.items() for name in _list_services(key, item.entry))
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
            or any(becomes_intentions(item[1], stored) for item, stored in state.documents.items())
            or any(item in self._changed and not _is_local(item[1], stored) for item, stored in self._versions)
            or not all(map(_is_local_entry, self._changed_entries))
            or any(
                not (_is_local_entry(key) or self._changed.isdisjoint(x.documents)) for key, x in state.records.items()
            )
        )

    def _connect(self) -> None:
        """Link entries with their documents and services, and services with the documents that spell them."""
        state, submission, edges = self._state, self._submission, self._edges

        def link(node: Node, others: Iterable[Node]) -> None:
            for other in others:
                edges[node].append(other)
                edges[other].append(node)

        for key, record in state.records.items():
            link(key, record.documents)
            link(key, {name for entry in record.made for name in _list_services(key, entry)})
        for key, entry in (*state.entries.items(), *submission.entries.items()):
            if key.kind in ROUTING_KINDS:  # Timeouts and protocols follow manual routes, too.
                link(key, _list_services(key, entry))
        described = {node for node in edges if isinstance(node, str)}
        for item, stored in self._versions:
            words = _list_words(item[1], stored)
            edges[item] += words & described
            for word in words:
                edges[word].append(item)

    def _find_roots(self) -> Iterator[Node]:
        """Yield what is changed, what is global, and what the submission needs a report on."""
        state, submission = self._state, self._submission
        yield from self._changed
        yield from ((submission.source, reference) for reference in (submission.delta or submission).documents)
        for key in self._changed_entries:
            yield key
            yield from _list_services(key, submission.entries.get(key))
        for item, stored in state.documents.items():  # Without entries, what a policy is about is unknown.
            if not _is_local(item[1], stored) or not any(isinstance(x, EntryKey) for x in self._edges.get(item, ())):
                yield item
        for key in state.records:
            entry = state.entries.get(key)
            is_owned = submission.owner and (getattr(entry, "meta", None) or {}).get(OWNER) == submission.owner
            if entry is None or is_owned or not _is_local_entry(key):
                yield key

    def _reach(self, nodes: Iterable[Node]) -> set[Node]:
        """Include some nodes and all that they lead to; returns those that are new."""
        added, pending = set(), list(nodes)
        while pending:
            if (node := pending.pop()) not in self._reached:
                self._reached.add(node)
                added.add(node)
                pending += self._edges.get(node, ())
        return added


def _is_local(reference: Reference, document: StoredDocument) -> bool:
    """Return whether a document is local, provided that its entries are."""
    kind, spec = reference[:2], document.value.get("spec")
    spec = spec if isinstance(spec, dict) else {}
    if kind == (services.GROUP, "DestinationRule"):
        return WILDCARD not in str(spec.get("host"))
    if kind == (services.GROUP, "VirtualService"):
        return bool(spec.get("hosts"))  # Otherwise others delegate to it.
    if kind in _SETTINGS and reference.group == security.GROUP and document.answers is None:
        # One for a whole namespace covers the services that the namespace's other files name.
        selector = spec.get("selector")
        labels = selector.get("matchLabels") if isinstance(selector, dict) else None
        return bool(labels or spec.get("targetRef") or spec.get("targetRefs"))
    return kind in _ROUTES or kind in _SETTINGS


def _list_words(reference: Reference, document: StoredDocument) -> set[str]:
    """Return words that include the services that a local document may depend on without having an entry for them."""
    parts: list[object] = []
    if reference[:2] in _ROUTES:
        parts = [document.value.get("spec"), document.answers]
    elif reference[:2] == (security.GROUP, "AuthorizationPolicy"):
        parts = list_selections(document.answers or {})
    return set(_WORD.findall(str(parts).lower()))


def _is_local_entry(key: EntryKey) -> bool:
    return key.kind in _LOCAL_ENTRIES and key.name != WILDCARD


def _list_services(key: EntryKey, entry: ConfigEntry | None) -> set[str]:
    """Return the first words of the services that an entry is about, or leads to."""
    names = [item.name for item in find_references(entry) if not refers_to_entry(item)]
    if key.kind in SERVICE_ENTRY_KINDS:
        names.append(key.name)
    elif isinstance(entry, WorkloadPolicyConfigEntry):
        selector = entry.selector
        names += selector.services or ()
        names += (value for label, value in (selector.labels or {}).items() if label in APP_LABELS)
        names += (host.partition("/")[2] for host in selector.hosts or ())
    return {word[0] if (word := _WORD.search(name.lower())) else name for name in names if name != WILDCARD}
