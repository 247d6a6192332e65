"""Decides which security documents from files become intentions."""

from collections.abc import Callable, Iterator, Mapping

from mesh.documents.document import Reference
from mesh.documents.generated_entries import becomes_intentions, generate_entries
from mesh.documents.intentions import Baseline, denies_all
from mesh.documents.names import ISTIO_ROOT
from mesh.documents.state import FILES, SECURITY_KINDS, DocumentId, State, StoredDocument, Submission
from mesh.intentions import WILDCARD, without_audited
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import ANY_NAMESPACE
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntry
from model.structs.workload_policy import PolicyMutualTLS, WorkloadPolicyConfigEntry, WorkloadSelector

_MODE_KIND = "PeerAuthentication"


def find_policy_documents(
    state: State,
    submission: Submission,
    before: Mapping[DocumentId, StoredDocument],
    manual: Mapping[EntryKey, ConfigEntry],
    may_write: Callable[[ConfigEntry], bool],
) -> Iterator[Reference]:
    """Yield the submitted documents that become workload policies only.

    A document keeps the intentions that it has. A new one gets them if its author may write no policy, or if a policy
    would change the meaning of the intentions or modes that its services have.
    """
    if (
        submission.source != FILES
        or not submission.prefers_policies
        or any(map(_is_of_older_controller, before.items()))
    ):
        return
    references = [reference for reference in submission.documents if reference[:2] in SECURITY_KINDS]
    is_new = any((FILES, reference) not in before for reference in references)
    entangled = _find_entangled(state, submission, before, manual) if is_new else set()
    for reference in references:
        if (stored := before.get((FILES, reference))) is not None:
            yield from [reference] if stored.is_policy else ()
        elif (FILES, reference) not in entangled and may_write(_compose_sample(reference)):
            yield reference


def _is_of_older_controller(item: tuple[DocumentId, StoredDocument]) -> bool:
    """Return whether a document has only intentions, which would override the policies of others."""
    (_, reference), stored = item
    return stored.answers is not None and becomes_intentions(reference, stored)


def _compose_sample(reference: Reference) -> WorkloadPolicyConfigEntry:
    """Return a policy that needs the same permissions as that of a document."""
    return WorkloadPolicyConfigEntry(
        selector=WorkloadSelector(all_namespaces=reference.namespace == ISTIO_ROOT),
        mutual_tls=PolicyMutualTLS(mode="strict") if reference.kind == "PeerAuthentication" else None,
    )


def _find_entangled(
    state: State,
    submission: Submission,
    before: Mapping[DocumentId, StoredDocument],
    manual: Mapping[EntryKey, ConfigEntry],
) -> set[DocumentId]:
    """Return the documents that, as intentions, would meet older ones, or manual intentions that a policy overrides."""
    older = {item for item, stored in before.items() if item[1][:2] in SECURITY_KINDS and stored.answers is None}
    older -= {item for item, stored in before.items() if stored.is_policy}
    occupied = {key for key, record in state.records.items() if not older.isdisjoint(record.documents)}
    overridden = {
        key.name for key, entry in manual.items() if key.namespace in ("", ANY_NAMESPACE) and _yields_to_policies(entry)
    }
    if not occupied and not overridden:
        return set()
    modes = {item for item in older if item[1].kind == _MODE_KIND}
    submitted = {(FILES, reference): item for reference, item in submission.documents.items()}
    documents = {item: stored._replace(is_policy=False) for item, stored in {**before, **submitted}.items()}
    generated = generate_entries({item: stored for item, stored in documents.items() if item not in modes}, Baseline())
    has_intentions = bool(overridden) or any(key.kind == EntryKind.SERVICE_INTENTIONS for key in occupied)

    def is_entangled(document: DocumentId, key: EntryKey) -> bool:
        if document[1].kind == _MODE_KIND:  # As policies, two modes for the same workloads would be ranked by name.
            return key.kind != EntryKind.MESH and key in occupied and not modes.isdisjoint(state.records[key].documents)
        if key.kind != EntryKind.SERVICE_INTENTIONS:
            return False
        return has_intentions if key.name == WILDCARD else key in occupied or bool(overridden & {key.name, WILDCARD})

    return {item for key in generated.entries for item in generated.documents(key) if is_entangled(item, key)}


def _yields_to_policies(entry: ConfigEntry) -> bool:
    """Return whether an allow policy would take the place of what some intentions say."""
    if not isinstance(entry, ServiceIntentionsConfigEntry):
        return False
    if entry.name == WILDCARD:  # A rule for all callers of all services is only a default.
        return any(denies_all(source) and source.name != WILDCARD for source in without_audited(entry).sources or ())
    sources = without_audited(entry).sources or ()
    # That includes the entries of releases that stored no documents, which always have a rule for all callers.
    return bool(entry.jwt) or any(source.permissions or source.name == WILDCARD for source in sources)
