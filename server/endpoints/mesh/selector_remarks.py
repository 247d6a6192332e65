"""Remarks on documents from files that select fewer instances than their authors may think."""

from collections.abc import AsyncIterator, Mapping
from typing import Any

from eventloop.fairness import checkpoint
from mesh.documents.document import Reference
from mesh.documents.state import FILES, DocumentId, Outcome, StoredDocument, Submission, SubmissionProblem
from mesh.policies.selection import select, workload_of
from mesh.services.labels import APP_LABELS
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from server.state.store import Store

_LABELS_PATH = "spec.selector.matchLabels"


async def find_idle_policies(store: Store, submission: Submission, outcome: Outcome) -> list[SubmissionProblem]:
    """Return a remark for each document from a file whose labels, namespace or gateways match no instance."""
    policies: dict[DocumentId, list[WorkloadPolicyConfigEntry]] = {}
    for key, entry in outcome.concerned.items() if not submission.partly else ():
        if isinstance(entry, WorkloadPolicyConfigEntry) and (record := outcome.records.get(key)) is not None:
            for document in (item for item in record.documents if item[1] in submission.documents):
                policies.setdefault(document, []).append(entry)
    idle = {item: entries for item, entries in policies.items() if all(map(_is_indirect, entries))}
    catalog = store.catalog.within(store.namespaces.every)
    for instance in catalog.all_instances()[0] if idle else ():
        await checkpoint()
        if (workload := workload_of(instance.service)) is not None:
            idle = {item: entries for item, entries in idle.items() if not select(entries, workload)}
    return [SubmissionProblem(item, "", "selects no instance that is registered now") for item in sorted(idle)]


def _is_indirect(entry: WorkloadPolicyConfigEntry) -> bool:
    """Return whether a policy selects by something that a file may mean otherwise than the catalog does."""
    selector = entry.selector
    return bool(selector.labels or selector.expressions or selector.kubernetes_namespace or selector.gateways)


async def find_missed_services(store: Store, submission: Submission) -> list[SubmissionProblem]:
    """Return a remark for each Istio policy whose label is taken for a service's name, though others have it."""
    found = find_shared_labels(store, submission.documents if submission.source == FILES else {})
    reason = "applies only to the service {}, not to the other services with this label"
    return [SubmissionProblem((FILES, item), _LABELS_PATH, reason.format(named)) async for item, named, _ in found]


async def find_shared_labels(
    store: Store, documents: Mapping[Reference, StoredDocument]
) -> AsyncIterator[tuple[Reference, str, str]]:
    """Yield such documents from files, each with the service that its label names, and another that has the label."""
    by_label: dict[tuple[str, str | None], list[Reference]] = {}
    for reference, document in documents.items():
        labels: Any = document.value
        for field in _LABELS_PATH.split("."):
            labels = labels.get(field) if isinstance(labels, dict) else None
        if isinstance(labels, dict) and len(labels) == 1 and (key := next(iter(labels))) in APP_LABELS:
            by_label.setdefault((key, str(labels[key])), []).append(reference)
    for instance in store.catalog.within("").all_instances()[0] if by_label else ():
        await checkpoint()
        if (workload := workload_of(instance.service)) is None or workload.is_gateway:
            continue
        for key in APP_LABELS:
            if (value := workload.label(key)) and value.lower() != workload.name.lower():
                for reference in by_label.pop((key, value), ()):
                    yield reference, value, workload.name
