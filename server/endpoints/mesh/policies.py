"""What workload policies mean for the answers to callers that do not evaluate them: older agents, and the API."""

from collections.abc import Sequence

from mesh.intentions import WILDCARD, precedence
from mesh.policies.calls import CallFacts, call_from
from mesh.policies.rules import named_ports
from mesh.policies.selection import may_select, select, workload_of
from mesh.policies.summaries import restricts_calls
from model.budget import charge
from model.namespaces import spelled, stored
from model.store.watches import Watch
from model.structs.catalog import NodeService, ServiceRef
from model.structs.intentions import Intention
from model.structs.workload_policy import WorkloadPolicyConfigEntry
from server.state.store import Store

NOT_ENFORCED = "A workload-policy applies to this service, and the client has not said that it enforces those."


def policies_of(store: Store, service: ServiceRef, watch: Watch | None) -> list[WorkloadPolicyConfigEntry]:
    """Return the workload policies that may select instances of a service; their index is that of `intentions_to`."""
    entries = store.config_entries.policies_in(service.namespace, watch)
    charge(len(entries))
    return [entry for entry in entries if may_select(entry, service.name, service.namespace)]


def instances_of(store: Store, service: ServiceRef, watch: Watch | None) -> tuple[list[NodeService], int]:
    """Return the proxies and native instances of a service, or a stand-in without metadata, and their index."""
    rows, index = store.catalog.within(service.namespace).connect_instances(service.name, watch)
    return [row.service for row in rows if workload_of(row.service)] or [_stand_in(service)], index


def _stand_in(service: ServiceRef) -> NodeService:
    return NodeService(service=service.name, namespace=service.namespace)


def calls_from(store: Store, source: ServiceRef, watch: Watch | None) -> list[CallFacts]:
    """Return one call for each account that the instances of a service have."""
    calls = (call_from(source, instance) for instance in instances_of(store, source, watch)[0])
    return list({call.account: call for call in calls}.values())


def substitute_denials(store: Store, service: ServiceRef, watch: Watch | None) -> tuple[list[Intention], int]:
    """Return intentions that deny all callers if a policy may deny calls to a service, else none; and their index."""
    entries = [
        entry
        for entry in policies_of(store, service, watch)
        if entry.authorization is not None or entry.default_action == "deny"
    ]
    if not entries or service.name == WILDCARD:
        return [], 0
    instances, index = instances_of(store, service, watch)
    # An agent may serve a proxy that is not in the catalog yet.
    if not any(_is_restricted(entries, instance) for instance in (_stand_in(service), *instances)):
        return [], index
    denials, changed = deny_all_callers(store, service, NOT_ENFORCED, watch)
    return denials, max(index, changed)


def deny_all_callers(
    store: Store, service: ServiceRef, reason: str, watch: Watch | None
) -> tuple[list[Intention], int]:
    """Return intentions that deny all callers of a service, including those of peers, and their index."""
    peerings, changed = store.peerings.list_all(watch)
    denials = [
        Intention(
            action="deny",
            description=reason,
            destination_name=service.name,
            destination_ns=spelled(service.namespace),
            precedence=precedence(ServiceRef(WILDCARD, namespace), service),
            source_name=WILDCARD,
            source_ns=spelled(namespace),
            source_peer=peer,
            source_type="consul",
        )
        for namespace in sorted({stored(""), store.namespaces.every})
        for peer in ("", *(row.name for row in peerings))
    ]
    return denials, changed


def _is_restricted(entries: Sequence[WorkloadPolicyConfigEntry], instance: NodeService) -> bool:
    charge(3 * len(entries))
    return restricts_calls(select(entries, workload_of(instance)), named_ports(instance))
