"""What the deletion of an intention means for a caller that a workload policy admits.

Before 0.8, a document from a file generated an intention for each caller, and deleting that locked the caller out.
"""

from collections.abc import Iterator
from typing import Literal

from mesh import intentions as logic
from mesh.documents.rows import decode_rows, record_key
from mesh.documents.state import FILES
from mesh.entries.plan import key_of
from mesh.policies.attribution import attribute_calls, may_admit
from mesh.policies.calls import CallFacts
from mesh.policies.selection import Policies, selects, workload_of
from model.budget import charge
from model.errors import DeletionRefused
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE
from model.structs.catalog import ServiceRef
from model.structs.intentions import Intention, is_lockout
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from server.endpoints.mesh.policies import calls_from, instances_of, policies_of
from server.state.store import Store

DeletionPlan = Literal["delete", "nothing", "lock-out", "keep"]
"""There is an intention to delete, or none; or a denial is written, or the one of an earlier deletion stays."""


def plan_deletion(store: Store, deletion: Intention, first: Intention | None) -> DeletionPlan:
    """Return what a deletion by name does. `first` is the intention that decides about the caller.

    Raises DeletionRefused if there is nothing to delete, and a policy would go on admitting the caller.
    """
    source, destination = logic.source_side(deletion), logic.destination_side(deletion)
    if existing := next(_find_exact(store, deletion), None):  # A retry must not admit the caller again.
        is_needed = is_lockout(existing) and _find_possibly_admitting(store, CallFacts(source), destination)
        return "keep" if is_needed else "delete"
    peer, entries = deletion.source_peer, policies_of(store, destination, None)
    calls = [CallFacts(source, "", peer)] if peer else calls_from(store, source, None)
    is_wide = logic.WILDCARD in (source.name, destination.name)
    if is_wide:
        calls = [CallFacts()] if source.name == logic.WILDCARD and not peer else calls
        admitting: Policies = [item for call in calls for item in _find_possibly_admitting(store, call, destination)]
    else:
        instances = instances_of(store, destination, None)[0] if entries else []
        admitting = attribute_calls(entries, calls, instances, first).admitting
    if not admitting:
        return "nothing"
    if not is_wide and not peer and any(_is_from_file(store, entry) for entry in admitting):
        return "lock-out"
    callers = "some services" if source.name == logic.WILDCARD else source
    callees = "some services" if destination.name == logic.WILDCARD else destination
    raise DeletionRefused(
        f"there is none, and the workload-policy {admitting[0].name} lets {callers} call {callees}; "
        "change that, or deny the caller by an intention for exactly its service"
    )


def plan_unlock(store: Store, deletion: Intention) -> DeletionPlan:
    """Return what a deletion does that may remove only a lockout. Raises DeletionRefused for any other intention."""
    if (existing := next(_find_exact(store, deletion), None)) is None:
        return "nothing"
    if not is_lockout(existing):
        raise DeletionRefused("there is nothing to unlock, as no deletion has written this intention")
    return "delete"


def _find_possibly_admitting(store: Store, call: CallFacts, destination: ServiceRef) -> Policies:
    """Return the policies of a service, or of all for `*`, that have a rule which may allow a call."""
    entries: Policies
    if destination.namespace == ANY_NAMESPACE:
        entries, _ = store.config_entries.list_kind(EntryKind.WORKLOAD_POLICY, None, ANY_NAMESPACE)
    elif destination.name == logic.WILDCARD:
        entries = store.config_entries.policies_in(destination.namespace, None)
    else:
        workloads = list(filter(None, map(workload_of, instances_of(store, destination, None)[0])))
        entries = policies_of(store, destination, None)
        charge(len(entries) * len(workloads))
        entries = [entry for entry in entries if any(selects(entry, workload) for workload in workloads)]
    return [
        item for item in entries if (item.selector.services or not item.selector.gateways) and may_admit(item, call)
    ]


def _find_exact(store: Store, wanted: Intention) -> Iterator[Intention]:
    source, destination = logic.source_side(wanted), logic.destination_side(wanted)
    entries = store.config_entries.intentions_to((destination.name,), None, destination.namespace)
    for item in logic.intentions_of(entries):
        has_sides = (logic.source_side(item), logic.destination_side(item)) == (source, destination)
        if has_sides and item.source_peer == wanted.source_peer and not item.source_sameness_group:
            yield item


def _is_from_file(store: Store, entry: WorkloadPolicyConfigEntry) -> bool:
    row = store.metadata.rows.get(record_key(key_of(entry)))
    _, records = decode_rows([(row.key, row.value)] if row is not None else ())
    return any(source == FILES for record in records.values() for source, _ in record.documents)
