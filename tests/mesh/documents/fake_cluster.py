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
from mesh.policies.calls import PLAIN, Call, is_allowed
from mesh.policies.decision import Evaluator, IntentionResult, evaluate
from mesh.policies.rules import compile_policies, named_ports
from mesh.policies.selection import Workload, default_action, select
from model.names import EntryKey
from model.parsers.config_entry_input import parse_entry
from model.structs.catalog import NodeService, ServiceRef
from model.structs.intentions import SourceIntention
from tests.mesh.documents.istio.policies import allowed_by


class Written:
    """Documents and entries are written one call at a time, as `lictor config` does it."""

    def __init__(self, default_allow: bool = True) -> None:
        self.documents: dict[DocumentId, StoredDocument] = {}
        self.records: dict[EntryKey, Record] = {}
        self.entries: dict[EntryKey, Any] = {}
        self.for_all_namespaces: list[SourceIntention] = []
        self.has_namespaces = False
        self.namespaces: set[str] = set()
        self._default_allow = default_allow
        self._index = 0

    @property
    def state(self) -> State:
        state = State(self.documents, self.records, self.entries, self._default_allow, "dc1", self.for_all_namespaces)
        return state._replace(has_namespaces=self.has_namespaces, namespaces=self.namespaces)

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
        outcome = compile_entries(self.state, submission)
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
        caller, destination = ServiceRef(*split_label(source)) if source else PLAIN, ServiceRef(*split_label(service))
        stored = [entry for key, entry in self.entries.items() if key.kind == "workload-policy"]
        selected = select(stored, Workload(destination.name, destination.namespace, meta, "gateway" in service))
        default = default_action(selected) == "allow" if default_action(selected) else self._default_allow
        entries = [entry for (kind, _, _), entry in self.entries.items() if kind == "service-intentions"]
        intentions = for_destination(intentions_of(entries), destination)
        intention = next((item for item in intentions if item.source_name in (caller.name, "*")), None)
        result = IntentionResult(default)
        if intention is not None:
            allows = allowed_by(intention, request or "GET /", default)
            is_forbidden = intention.action == "deny" and intention.destination_name != "*"
            result = IntentionResult(allows, allows and intention.source_name != "*", is_forbidden)
        method, _, path = request.partition(" ")
        attributes = {"request.method": method, "request.path": path, "source.ip": address}
        call = Call(caller, account, attributes=attributes, headers={}, has_token=False)
        policies = compile_policies(selected, named_ports(NodeService(meta=dict(meta))))
        decision = is_allowed(evaluate(policies, Evaluator(call.matches, port, bool(request))), result)
        assert decision is not None
        return decision


def read(text: str, owner: str = "") -> dict[Reference, StoredDocument]:
    """Parse documents, keyed by their names."""
    found: Iterable[Any] = filter(None, yaml.safe_load_all(text))
    return {
        reference: StoredDocument(one, None, owner) for one in found if (reference := read_reference(one)) is not None
    }
