"""What the deletion of an intention means for a caller that a workload policy admits.

Before 0.8, a document from a file generated an intention for each caller, and deleting that locked the caller out.
"""

from collections.abc import Iterator

import msgspec

from mesh import intentions as logic
from mesh.documents.rows import decode_rows, record_key
from mesh.documents.state import FILES
from mesh.entries.plan import key_of
from mesh.policies.attribution import attribute_calls
from mesh.policies.calls import CallFacts
from model.errors import RpcError
from model.structs.intentions import LOCKED_OUT, Intention
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from server.endpoints.mesh.policies import calls_from, instances_of, policies_of
from server.state.store import Store


def is_kept_lockout(store: Store, deletion: Intention) -> bool:
    """Return whether a deletion by name repeats one that has locked the caller out. A retry must not admit it again."""
    return any(item.action == "deny" and item.description == LOCKED_OUT for item in _find_exact(store, deletion))


def compose_lockout(store: Store, deletion: Intention, first: Intention | None) -> Intention | None:
    """Return the denial that takes the place of a deletion by name, or None to delete as usual.

    `first` is the intention that decides about the caller. Raises RpcError if there is nothing to delete, and a policy
    would go on admitting the caller.
    """
    source, destination = logic.source_side(deletion), logic.destination_side(deletion)
    entries = policies_of(store, destination, None)
    if not entries or any(_find_exact(store, deletion)):
        return None
    peer = deletion.source_peer
    calls = [CallFacts(source, "", peer)] if peer else calls_from(store, source, None)
    admitting = attribute_calls(entries, calls, instances_of(store, destination, None)[0], first).admitting
    if not admitting:
        return None
    is_exact = not peer and logic.WILDCARD not in (source.name, destination.name)
    if is_exact and any(_is_from_file(store, entry) for entry in admitting):
        return msgspec.structs.replace(deletion, action="deny", description=LOCKED_OUT)
    raise RpcError(
        f"there is no such intention: the workload-policy {admitting[0].name} lets {source} call {destination}; "
        "change that, or deny the caller by an intention for exactly its service"
    )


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
