"""All documents of a cluster in their stored form, manual changes beside them, and submissions. Pure.

Documents are stored as they were written, so one can be replaced or removed without affecting others. For each entry
that they generate there is a `Record` with its manual part and the merged result; any difference from that is a later
manual change.
"""

from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from enum import IntEnum
from typing import Any, NamedTuple

import msgspec

from mesh.documents.document import Reference
from mesh.documents.draft import PARTIAL_KINDS
from mesh.documents.intentions import ANYWHERE, Baseline
from mesh.documents.manual_changes import extract_manual_part, find_revoked
from mesh.documents.namespaces import LabelledEntries
from mesh.documents.recorded_names import RecordedResults
from mesh.entries.plan import Change, strip_server_fields
from mesh.intentions import WILDCARD
from model.kinds import EntryKind
from model.names import EntryKey
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntry
from model.structs.intentions import SourceIntention

FILES = ""
"""The source of documents from files; others are Kubernetes clusters."""
OWNER = "applied-by"
"""The metadata key on entries from `config apply`: the name of the applied directory."""
ORIGIN, MADE_IN, MADE_OF = "external-source", "external-k8s-cluster", "external-k8s-ref"
"""The metadata keys on entries from documents in Kubernetes: "kubernetes", the cluster, and the documents."""
MAX_MARK_LENGTH = 512
"""Maximum length of a value of metadata."""
NO_NAMESPACE = "NoNamespace"
"""The code of the problem of a document whose entries are for a namespace that does not exist."""
INTENTION_KINDS = ("ServiceIntentions", EntryKind.SERVICE_INTENTIONS)
SECURITY_KINDS = (
    *(("security.istio.io", kind) for kind in ("AuthorizationPolicy", "PeerAuthentication", "RequestAuthentication")),
    ("access.smi-spec.io", "TrafficTarget"),
)
"""The groups and kinds of documents that may become intentions in place of workload policies."""

DocumentId = tuple[str, Reference]
"""A document: its source, and its reference there."""


class Takeover(IntEnum):
    """How to handle manual entries that documents would generate.

    In order: leave them alone; take them over if they are equal; replace them as shown in the diff; or replace them
    including their whole manual part.
    """

    NEVER = 0
    SAME = 1
    SHOWN = 2
    ALWAYS = 3


class StoredDocument(NamedTuple):
    """A document in its stored form. `answers` are its resolved names, None where names are used as they are."""

    value: Mapping[str, Any]
    answers: RecordedResults | None = None
    owner: str = ""
    is_policy: bool = False
    """Whether a security document from a file becomes a workload policy only; see `mesh.documents.compat.forms`."""
    is_corrected: bool = False
    """Whether it was written since its kind was corrected; see `mesh.documents.corrections`."""


class Record(NamedTuple):
    """An entry that documents generate: its manual part, the merged results, and the documents.

    The last of the results may not have been written, if a server died.
    """

    by_hand: ConfigEntry | None
    made: tuple[ConfigEntry | None, ...]
    documents: frozenset[DocumentId] = frozenset()


class State(NamedTuple):
    """The state of the cluster; `for_all_namespaces` are the intentions to `*/*`."""

    documents: Mapping[DocumentId, StoredDocument]
    records: Mapping[EntryKey, Record]
    entries: Mapping[EntryKey, ConfigEntry]
    default_allow: bool = True
    datacenter: str = "dc1"
    for_all_namespaces: Sequence[SourceIntention] = ()
    has_namespaces: bool = False
    namespaces: AbstractSet[str] = frozenset()
    """The namespaces besides `default` in which entries can be written."""
    is_complete: bool = False
    """Whether the last outcome was complete, and this release wrote all of it."""


class Delta(NamedTuple):
    """What a submitter of all its documents needs translated, besides those that differ from the stored ones.

    Those are the `documents` that had problems at its last submission, and the `entries` that have changed since.
    """

    documents: AbstractSet[Reference]
    entries: Sequence[EntryKey]


class Submission(NamedTuple):
    """A change: documents, native entries, and removals.

    The content of removed documents matters only if they were never stored: an earlier release wrote only their
    entries. With `prune`, everything else of this source and owner is removed, too. With `partly`, refused documents do
    not block others, and keep their earlier version.
    """

    source: str = FILES
    owner: str = ""
    documents: Mapping[Reference, StoredDocument] = {}
    entries: Mapping[EntryKey, ConfigEntry] = {}
    removed: Mapping[Reference, StoredDocument] = {}
    removed_entries: Sequence[EntryKey] = ()
    abandoned: Sequence[EntryKey] = ()
    """Entries to be removed with the documents that generated them."""
    prune: bool = False
    partly: bool = False
    takeover: Takeover = Takeover.SAME
    migrated: frozenset[Reference] = frozenset()
    """Documents that take over equal entries, regardless of `takeover`."""
    delta: Delta | None = None
    """Without it, all submitted documents are translated, and all their problems are reported."""
    prefers_policies: bool = True
    """Whether everything in the cluster enforces workload policies."""


class SubmissionProblem(NamedTuple):
    """A problem of a document, or of an entry (`document` is None)."""

    document: DocumentId | None
    field: str
    reason: str
    refused: bool = False
    code: str = ""


class Outcome(NamedTuple):
    """The changes to write, in this order: documents and records (None: removed), then entries."""

    documents: Mapping[DocumentId, StoredDocument | None]
    records: Mapping[EntryKey, Record | None]
    changes: Sequence[Change]
    problems: Sequence[SubmissionProblem]
    unchanged: Sequence[EntryKey] = ()
    left: Sequence[str] = ()
    """Earlier documents and entries of this owner that are missing in the submission."""
    concerned: Mapping[EntryKey, ConfigEntry] = {}
    """The entries that the submission covers, changed or not."""
    is_handover: bool = False
    """Whether new workload policies replace other entries, which must stay if those cannot be written."""
    is_complete: bool = False
    """Whether the changes leave nothing for a later submission to finish."""


class Rejected(Exception):
    """Nothing is written, because of these `problems`; they may concern the entries in `concerned`."""

    def __init__(self, problems: Sequence[SubmissionProblem], concerned: AbstractSet[EntryKey]) -> None:
        super().__init__(problems, concerned)
        self.problems = problems
        self.concerned = concerned

    def __str__(self) -> str:
        return "; ".join(problem.reason for problem in self.problems)


def extract_manual_entries(
    state: State, normalize: Callable[[ConfigEntry], ConfigEntry] = strip_server_fields
) -> dict[EntryKey, ConfigEntry]:
    """Return the manual part of all entries; `normalize` is `entry_plan.strip_server_fields`."""
    result = {}
    for key, entry in state.entries.items():
        record = state.records.get(key)
        if record is None:
            result[key] = entry
            continue
        present = normalize(entry)
        by_hand = record.by_hand
        if present not in record.made:
            merged = key.kind in (*PARTIAL_KINDS, EntryKind.SERVICE_INTENTIONS, EntryKind.SERVICE_RESOLVER)
            by_hand = extract_manual_part(by_hand, record.made[-1], present) if merged else present
            if isinstance(present, ServiceIntentionsConfigEntry) and (denials := _find_revoked(state, record, present)):
                if not isinstance(by_hand, ServiceIntentionsConfigEntry):
                    by_hand = msgspec.structs.replace(present, sources=None, meta=None)
                by_hand = msgspec.structs.replace(by_hand, sources=[*(by_hand.sources or ()), *denials])
        if by_hand is not None:
            result[key] = by_hand
    return result


def _find_revoked(state: State, record: Record, present: ServiceIntentionsConfigEntry) -> list[SourceIntention]:
    """Return the denials for intentions of documents that were removed manually."""
    wildcard = EntryKey(EntryKind.SERVICE_INTENTIONS, WILDCARD, present.namespace)
    common = state.entries.get(wildcard) if present.name != WILDCARD else None
    denials = find_revoked(
        record.by_hand,
        record.made,
        present,
        [common] if isinstance(common, ServiceIntentionsConfigEntry) else [],
        state.default_allow,
    )
    # A snapshot that was reduced to `default` has lost the other sources, but not their records.
    return [denial for denial in denials if state.has_namespaces or not denial.namespace]


def find_narrow_policies(state: State) -> set[str]:
    """Return the services whose intention from `*` comes from policies, while they have none from `*/*`.

    Policies mean the callers of all namespaces by it. Intentions do not, whether they are manual or in a document.
    """
    present = Baseline(LabelledEntries(state.entries))
    manual = Baseline(LabelledEntries(extract_manual_entries(state)))
    return {
        key.name
        for key, record in state.records.items()
        if key.kind == EntryKind.SERVICE_INTENTIONS
        and not key.namespace
        and WILDCARD in present.sources_of(key.name)
        and WILDCARD not in manual.sources_of(key.name)
        and not present.sources_of(key.name, ANYWHERE)
        and all(reference.kind not in INTENTION_KINDS for _, reference in record.documents)
    }


def find_removed_documents(state: State) -> set[DocumentId]:
    """Return the documents whose entries were all removed manually; these documents are removed too."""
    removed_entries = {key for key in state.records if key not in state.entries and None not in state.records[key].made}
    entries_by_document: dict[DocumentId, set[EntryKey]] = {}
    for key, record in state.records.items() if removed_entries else ():
        for document in record.documents:
            entries_by_document.setdefault(document, set()).add(key)
    result = set()
    for document, keys in entries_by_document.items():
        exclusive = {key for key in keys if key.kind not in PARTIAL_KINDS} or keys
        if exclusive <= removed_entries:
            result.add(document)
    return result
