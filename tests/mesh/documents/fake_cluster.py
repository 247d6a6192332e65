"""A cluster without servers: it has documents, records and entries, and carries out what is compiled."""

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
import yaml

from mesh.documents.compiler import compile_entries
from mesh.documents.document import Reference
from mesh.documents.state import DocumentId, Outcome, Record, State, StoredDocument, Submission
from mesh.documents.translation import read_reference
from mesh.entries.plan import key_of
from mesh.entries.validation import normalize_entry
from mesh.intentions import for_destination, intentions_of
from mesh.naming import split_label
from mesh.policies.authorization import Authorization, Rule
from mesh.policies.calls import CallFacts
from mesh.policies.rules import named_ports, with_policies
from mesh.policies.selection import Workload, select
from model.names import EntryKey
from model.namespaces import spelled
from model.parsers.config_entry_input import parse_entry
from model.structs.catalog import NodeService, ServiceRef
from model.structs.intentions import SourceIntention
from tests.mesh.documents.istio.policies import allowed_by


class Written:
    """Documents and entries are written one call at a time, as `lictor config` does it."""

    def __init__(self, default_allow: bool = True, prefers_policies: bool = True) -> None:
        self.prefers_policies = prefers_policies
        self.documents: dict[DocumentId, StoredDocument] = {}
        self.records: dict[EntryKey, Record] = {}
        self.entries: dict[EntryKey, Any] = {}
        self.for_all_namespaces: list[SourceIntention] = []
        self.has_namespaces = False
        self.namespaces: set[str] = set()
        self.is_complete = False
        self._default_allow = default_allow
        self._index = 0

    @property
    def state(self) -> State:
        state = State(self.documents, self.records, self.entries, self._default_allow, "dc1", self.for_all_namespaces)
        return state._replace(
            has_namespaces=self.has_namespaces, namespaces=self.namespaces, is_complete=self.is_complete
        )

    def put(self, **entry: Any) -> None:
        """Write an entry by hand."""
        self.store(parse_entry(entry))

    def store(self, entry: Any) -> None:
        self._index += 1
        self.entries[key_of(entry)] = msgspec.structs.replace(
            normalize_entry(entry, self.has_namespaces), create_index=self._index, modify_index=self._index
        )

    def submit(self, submission: Submission, steps: int = 1 << 30) -> Outcome:
        """Carry out a submission, or its first steps only, as if the server died then."""
        outcome = compile_entries(self.state, submission._replace(prefers_policies=self.prefers_policies))
        for one, kept in outcome.documents.items():
            if kept is None:
                del self.documents[one]
            else:
                self.documents[one] = kept
        early = {key: record for key, record in outcome.records.items() if record is not None}
        self.records |= early
        for change in outcome.changes[:steps]:
            if change.after is None:
                del self.entries[change.key]
            else:
                self.store(change.after)
        self.is_complete = outcome.is_complete and steps >= len(outcome.changes)
        if steps >= len(outcome.changes):
            for key in outcome.records.keys() - early.keys():
                self.records.pop(key, None)
            for key in early.keys() & {change.key for change in outcome.changes}:
                self.records[key] = early[key]._replace(made=early[key].made[-1:])
        return outcome

    def write(self, text: str, steps: int = 1 << 30, **options: Any) -> Outcome:
        """Write documents."""
        return self.submit(Submission(documents=read(text, options.get("owner", "")), **options), steps)

    def submit_kept(self, documents: Mapping[DocumentId, StoredDocument]) -> Outcome:
        """Write documents that another cluster keeps, all at once."""
        return self.submit(Submission(documents={reference: kept for (_, reference), kept in documents.items()}))

    def delete(self, text: str) -> Outcome:
        """Remove documents."""
        return self.submit(Submission(removed=read(text)))

    def said(self) -> dict[EntryKey, Any]:
        """The entries without the fields that servers add."""
        return {
            key: msgspec.structs.replace(entry, create_index=0, modify_index=0) for key, entry in self.entries.items()
        }

    def may(
        self,
        source: str,
        request: str = "GET /",
        service: str = "web",
        account: str = "",
        meta: Mapping[str, str] = {},
        port: int = 8080,
        address: str = "10.0.0.1",
    ) -> bool:
        """Whether a source may make a request, or without one a connection, to an instance with the metadata `meta`.

        Services are given by their labels. The source's certificate may have an `account`; "" is a source without any.
        """
        caller, destination = ServiceRef(*split_label(source)), ServiceRef(*split_label(service))
        stored = [entry for key, entry in self.entries.items() if key.kind == "workload-policy"]
        selected = select(stored, Workload(destination.name, destination.namespace, meta, "gateway" in service))
        entries = [entry for (kind, _, _), entry in self.entries.items() if kind == "service-intentions"]
        intentions = for_destination(intentions_of(entries), destination)
        rules = Authorization("", "", default_allow=self._default_allow, plain=not source, port=port)
        rules = with_policies(rules, selected, named_ports(NodeService(meta=dict(meta))))
        if intention := next((item for item in intentions if item.source_name in (caller.name, "*")), None):
            allows = allowed_by(intention, request or "GET /", rules.default_allow)
            action = "allow" if allows else "deny" if intention.action == "deny" else ""  # "" allows nothing.
            rule = Rule(
                intention.source_name, intention.destination_name, "", action, source_ns=spelled(caller.namespace)
            )
            rules = msgspec.structs.replace(rules, rules=(rule,))
        method, _, path = request.partition(" ")
        attributes = {"request.method": method, "request.path": path, "source.ip": address}
        call = CallFacts(caller, account, attributes=attributes, headers={}, has_token=False)
        decision = call.decide(rules, bool(request)).is_allowed
        assert decision is not None
        return decision


def read(text: str, owner: str = "") -> dict[Reference, StoredDocument]:
    """Parse documents, keyed by their names."""
    found: Iterable[Any] = filter(None, yaml.safe_load_all(text))
    return {
        reference: StoredDocument(one, None, owner) for one in found if (reference := read_reference(one)) is not None
    }
