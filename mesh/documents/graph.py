"""Which documents may meet in a translation. Pure.

A *local* document meets others only at the services that it names: a route, or a policy with a selector. All others are
*global*, since any document may depend on them: Istio's settings, a gateway, a ServiceEntry, a rule for a wildcard.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence

from mesh.documents import consul, smi
from mesh.documents.document import Reference
from mesh.documents.gateway_api import kinds as gateway_api
from mesh.documents.generated_entries import becomes_intentions
from mesh.documents.istio import security, services
from mesh.documents.linkerd import profiles
from mesh.documents.recorded_names import list_selections
from mesh.documents.state import DocumentId, Record, State, StoredDocument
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


class _Links:
    """Links from nodes to others, which can be followed in both directions."""

    def __init__(self) -> None:
        self.targets: dict[Node, Collection[Node]] = {}
        self.sources: dict[Node, set[Node]] = {}

    def replace(self, source: Node, targets: Collection[Node]) -> None:
        """Replace all links from a node; `targets` has no duplicates."""
        for target in self.targets.pop(source, ()):
            self.sources[target].remove(source)
            if not self.sources[target]:
                del self.sources[target]
        if targets:
            self.targets[source] = tuple(targets)
        for target in targets:
            self.sources.setdefault(target, set()).add(source)


class DocumentGraph:
    """Links entries with their documents and services, and documents with the services that they spell.

    The links of a document, a record or an entry depend on nothing else, so each is replaced alone; None removes it.
    """

    def __init__(self) -> None:
        self.global_documents: set[DocumentId] = set()
        self.intention_documents: set[DocumentId] = set()
        """The security documents that become intentions."""
        self.global_records: set[EntryKey] = set()
        self._local_documents: set[DocumentId] = set()
        self._words = _Links()
        self._records = _Links()
        self._routes = _Links()

    def put_document(self, item: DocumentId, document: StoredDocument | None) -> None:
        """Replace a document."""
        for members in (self.global_documents, self.intention_documents, self._local_documents):
            members.discard(item)
        if document is None:
            self._words.replace(item, ())
            return
        self._words.replace(item, _list_words(item[1], document))
        (self._local_documents if _is_local(item[1], document) else self.global_documents).add(item)
        if becomes_intentions(item[1], document):
            self.intention_documents.add(item)

    def put_record(self, key: EntryKey, record: Record | None) -> None:
        """Replace the record of an entry that documents generate."""
        self.global_records.discard(key)
        if record is None:
            self._records.replace(key, ())
            return
        names = {name for entry in record.made for name in list_services(key, entry)}
        self._records.replace(key, [*record.documents, *names])
        if not is_local_entry(key):
            self.global_records.add(key)

    def put_entry(self, key: EntryKey, entry: ConfigEntry | None) -> None:
        """Replace an entry. Timeouts and protocols follow manual routes, too."""
        is_route = entry is not None and key.kind in ROUTING_KINDS
        self._routes.replace(key, list_services(key, entry) if is_route else ())

    def list_roots(self) -> Iterator[Node]:
        """Yield what every translation needs. Without entries, what a document is about is unknown."""
        yield from self.global_documents
        yield from self.global_records
        yield from self._local_documents.difference(self._records.sources)

    def list_neighbours(self, node: Node) -> Iterator[Node]:
        """Yield the nodes that a node leads to, except the words that a document spells."""
        for links in (self._records, self._routes):
            yield from links.targets.get(node, ())
            yield from links.sources.get(node, ())
        yield from self._words.sources.get(node, ())

    def list_words(self, node: Node) -> Collection[Node]:
        """Return the words that a document spells."""
        return self._words.targets.get(node, ())

    def is_service(self, word: Node) -> bool:
        """Return whether an entry is about a service with this first word, or leads to one."""
        return word in self._records.sources or word in self._routes.sources


def reach(graphs: Sequence[DocumentGraph], nodes: Iterable[Node], reached: set[Node]) -> set[Node]:
    """Add some nodes to `reached`, with all that they lead to in any of the graphs; returns those that are new."""
    added, pending = set(), list(nodes)
    while pending:
        node = pending.pop()
        if node in reached:
            continue
        reached.add(node)
        added.add(node)
        for graph in graphs:
            pending += graph.list_neighbours(node)
            pending += (word for word in graph.list_words(node) if any(item.is_service(word) for item in graphs))
    return added


def compose_graph(state: State) -> DocumentGraph:
    """Return the graph of a cluster's documents, records and entries."""
    graph = DocumentGraph()
    for item, document in state.documents.items():
        graph.put_document(item, document)
    for key, record in state.records.items():
        graph.put_record(key, record)
    for key, entry in state.entries.items():
        graph.put_entry(key, entry)
    return graph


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


def is_local_entry(key: EntryKey) -> bool:
    """Return whether an entry matters only to the services that it names."""
    return key.kind in _LOCAL_ENTRIES and key.name != WILDCARD


def list_services(key: EntryKey, entry: ConfigEntry | None) -> set[str]:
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
