"""The upstreams and downstreams of a service: from proxies' registrations, gateways and intentions. Pure.

A native service, or one with a transparent proxy, may call whatever intentions allow, so for it every service is
considered; any other calls only what its proxies register.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from mesh.intentions import WILDCARD, find_intention, for_destination, for_source
from mesh.policies.calls import CallFacts
from mesh.policies.index import PolicyIndex
from mesh.policies.summaries import summarize
from model.structs.catalog import BY_NAMESPACE, NodeService, ServiceRef
from model.structs.catalog_rpc import IntentionDecisionSummary
from model.structs.intentions import Intention

REGISTRATION = "proxy-registration"
ROUTING_CONFIG = "routing-config"
DEFAULT_ALLOW = "default-allow"
WILDCARD_INTENTION = "wildcard-intention"
SPECIFIC_INTENTION = "specific-intention"


class CallGraph(NamedTuple):
    """The services of the catalog and the calls between them.

    `services` are the plain services, `transparent` those that are native or have a transparent proxy; `calls` has,
    for each service or gateway, the services that are registered as called by it. `intentions` are in order.
    The `policies` see the `instances` of a service, and the `accounts` as which it calls; "" is none.
    """

    services: Sequence[ServiceRef]
    transparent: frozenset[ServiceRef]
    calls: Mapping[ServiceRef, frozenset[ServiceRef]]
    intentions: Sequence[Intention]
    default_allow: bool
    policies: PolicyIndex | None = None
    instances: Mapping[ServiceRef, Sequence[NodeService]] = {}
    accounts: Mapping[ServiceRef, Sequence[str]] = {}


class Edges(NamedTuple):
    """The other ends of calls: the reason why each is listed, and the decision of intentions."""

    sources: dict[ServiceRef, str]
    decisions: dict[ServiceRef, IntentionDecisionSummary]


def summarize_decision(mesh: CallGraph, source: ServiceRef, destination: ServiceRef) -> IntentionDecisionSummary:
    """Summarize the decision about calls from `source` to `destination`.

    Where policies allow only some of them, the summary is that of an intention with permissions.
    """
    intention = find_intention(mesh.intentions, source, destination)
    if mesh.policies is None:
        outcome = summarize(intention, mesh.default_allow)
    else:
        instances = mesh.instances.get(destination) or [
            NodeService(service=destination.name, namespace=destination.namespace)
        ]
        calls = [CallFacts(source, account) for account in mesh.accounts.get(source) or ("",)]
        outcomes = {
            mesh.policies.decide(call, item, intention, mesh.default_allow)
            for call in calls
            for item in mesh.policies.find_distinct(instances)
        }
        outcome = outcomes.pop() if len(outcomes) == 1 else None
    allowed, is_partial = outcome is True, outcome is None
    if intention is None:
        return IntentionDecisionSummary(allowed=allowed, has_permissions=is_partial, default_allow=mesh.default_allow)
    return IntentionDecisionSummary(
        allowed=allowed,
        has_permissions=is_partial,
        external_source=(intention.meta or {}).get("external-source", ""),
        has_exact=WILDCARD not in (intention.source_name, intention.destination_name),
        default_allow=mesh.default_allow,
    )


def allows_some_calls(decision: IntentionDecisionSummary) -> bool:
    """Return whether some calls get through."""
    return decision.allowed or decision.has_permissions


def upstreams(mesh: CallGraph, name: ServiceRef) -> Edges:
    """Return the services that a service or an ingress gateway calls."""
    others = mesh.services if name in mesh.transparent else ()
    mesh = mesh._replace(intentions=for_source(mesh.intentions, name))
    return _edges(
        mesh, [(name, other) for other in sorted({*mesh.calls.get(name, ()), *others}, key=BY_NAMESPACE)], end=1
    )


def downstreams(mesh: CallGraph, name: ServiceRef) -> Edges:
    """Return the services and gateways that call a service."""
    callers = {caller for caller, targets in mesh.calls.items() if name in targets}
    return _edges(mesh, [(other, name) for other in sorted({*callers, *mesh.transparent}, key=BY_NAMESPACE)], end=0)


def registered_calls(mesh: CallGraph) -> Iterator[tuple[ServiceRef, ServiceRef, IntentionDecisionSummary]]:
    """Yield every registered call, by caller, with its intention decision."""
    relevant: dict[ServiceRef, CallGraph] = {}
    for source in sorted(mesh.calls, key=BY_NAMESPACE):
        for destination in sorted(mesh.calls[source] - {source}, key=BY_NAMESPACE):
            if destination not in relevant:
                relevant[destination] = mesh._replace(intentions=for_destination(mesh.intentions, destination))
            yield source, destination, summarize_decision(relevant[destination], source, destination)


def _edges(mesh: CallGraph, pairs: Iterable[tuple[ServiceRef, ServiceRef]], end: int) -> Edges:
    edges = Edges({}, {})
    for pair in pairs:
        source, destination = pair
        if source == destination:
            continue
        decision = summarize_decision(mesh, source, destination)
        if destination in mesh.calls.get(source, ()):
            reason = REGISTRATION
        elif not allows_some_calls(decision):
            continue
        else:
            reason = _edge_reason(mesh, source, destination, decision)
        edges.sources[pair[end]] = reason
        edges.decisions[pair[end]] = decision
    return edges


def _edge_reason(
    mesh: CallGraph, source: ServiceRef, destination: ServiceRef, decision: IntentionDecisionSummary
) -> str:
    if decision.has_exact:
        return SPECIFIC_INTENTION
    intention = find_intention(mesh.intentions, source, destination)
    return DEFAULT_ALLOW if intention is None else WILDCARD_INTENTION
