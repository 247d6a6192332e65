"""Composes the workload policies for Linkerd's Servers, and for the ports that have none."""

from collections.abc import Iterator, Sequence

from mesh.documents.definitions import Clients, LinkerdServer
from mesh.documents.document import DENIES_MORE, Document, DocumentRefused, reporting_refusal
from mesh.documents.draft import Draft
from mesh.documents.linkerd.clients import ANYONE, DEFAULT_POLICIES, default_clients, has_plain_clients
from mesh.documents.linkerd.server_routes import describe_requests
from mesh.documents.policies.callers import extend_rule
from mesh.documents.policies.port_protocols import require_at_undeclared
from mesh.documents.policies.scope import PolicyTargets, ResolvedPolicies, select_namespace
from mesh.documents.stages import report_stricter
from mesh.policies.selection import PERMISSIVE
from mesh.services.labels import DEFAULT_INBOUND_POLICY, DEFAULTS, REQUIRES_IDENTITY
from model.structs.workload_policy import (
    LabelRequirement,
    PolicyAlternative,
    PolicyAuthorization,
    PolicyCondition,
    PolicyMutualTLS,
    PolicyRule,
    WorkloadPolicyConfigEntry,
    WorkloadSelector,
)


def compose_servers(draft: Draft) -> None:
    """Add a policy for each Server of a source, once all its documents are read."""
    for server in draft.definitions.servers.values():
        document, ports = server.document, [server.port] if server.port else None
        draft.names = document.names
        related = [*server.routes, *(item for documents, _, _ in server.grants for item in documents)]
        try:
            if not server.is_closed:
                contents = [(server.scope, content) for content in _compose_contents(draft, server)]
                draft.add_policies(document, ResolvedPolicies(contents), related)
                _require_protocol(draft, server)
                continue
        except DocumentRefused as refusal:
            if document not in draft.applied:
                refusal.report()
                continue
            report_stricter(refusal, "it allows nothing")
        closed = WorkloadPolicyConfigEntry(PolicyAuthorization("allow", ports=ports))
        with reporting_refusal():
            draft.add_policies(document, ResolvedPolicies([(server.scope, closed)]), related)


def _compose_contents(draft: Draft, server: LinkerdServer) -> Iterator[WorkloadPolicyConfigEntry]:
    document, routes = server.document, list(server.routes.values())
    routed = describe_requests([[match for matches in routes for match in matches]], 0) if routes else None
    if routes and routed is None:
        raise document.refuse("", "has too many routes that overlap rules with unsupported filters")
    rules = []
    for (origin, *_), clients, route in server.grants:
        requests = routed if route is None else describe_requests(routes, list(server.routes).index(route))
        if route is not None and requests is None:
            origin.note("spec.targetRef", "overlaps too many other routes, so the policy allows nothing", DENIES_MORE)
        else:
            rules += _compose_rules(origin, draft, clients, requests)
    if server.access_policy == "audit":
        yield WorkloadPolicyConfigEntry(PolicyAuthorization("allow", True, ports=[server.port], rules=rules or None))
    others = default_clients(server.access_policy, draft.definitions.linkerd)
    rules = [*rules, *_compose_rules(document, draft, others, routed)]
    authorization = PolicyAuthorization("allow", ports=[server.port], rules=rules or None)
    yield WorkloadPolicyConfigEntry(authorization, mutual_tls=_compose_mode(server))


def _compose_rules(
    document: Document, draft: Draft, clients: Clients, requests: Sequence[list[PolicyCondition]] | None = None
) -> list[PolicyRule]:
    """Return the rule that lets clients make some requests, or any calls; none if it would match nothing."""
    if not clients or requests == []:
        return []
    sources = [PolicyAlternative(list(conditions) or None) for conditions in clients]
    operations = None if requests is None else list(map(PolicyAlternative, requests))
    rule = extend_rule(document, draft, "spec", PolicyRule(operations=operations, sources=sources), True)
    return [] if rule is None else [rule]


def _compose_mode(server: LinkerdServer) -> PolicyMutualTLS | None:
    """Return the mode that lets in the authorized clients without an identity, unless that is the default."""
    granted = (DEFAULT_POLICIES[server.access_policy], *(clients for _, clients, _ in server.grants))
    if not any(map(has_plain_clients, granted)) or server.document.names.replaces("linkerd"):
        return None
    return PolicyMutualTLS(ports={server.port: PERMISSIVE})


def _require_protocol(draft: Draft, server: LinkerdServer) -> None:
    """Give the ports of Services that lead to a Server its protocol, unless something else has given them one."""
    document, protocol = server.document, server.protocol or ("http" if server.routes else "")
    if protocol in ("", "tcp"):
        return
    served = document.names.served_ports(document.reference.namespace, server.labels, server.expressions, server.port)
    for service, port in served:
        require_at_undeclared(document, draft, service, port, protocol)


# Ports without a Server


def translate_namespace(document: Document, draft: Draft) -> None:
    """Translate the default policy of a Kubernetes namespace, and record its labels."""
    draft.definitions.namespace_labels[document.reference.name] = document.labels
    name = str(document.annotations.get(DEFAULT_INBOUND_POLICY, ""))
    if not document.names.is_applied():
        document.note("", "has an effect in Kubernetes only, except that Gateways select it by its labels")
    else:
        if name not in DEFAULT_POLICIES:
            reason = f"must be one of {', '.join(DEFAULT_POLICIES)}, so ports without a Server allow nothing"
            document.note(f"metadata.annotations.{DEFAULT_INBOUND_POLICY}", reason, DENIES_MORE)
        _add_default(document, draft, select_namespace(document)._replace(gateways=()), name)
    document.fields.ignore()


def translate_pod(document: Document, draft: Draft) -> None:
    """Add a policy for each default that Pods may ask for, so that it is there before the first one does.

    The document's own annotation is the default of the cluster.
    """
    document.fields.ignore()
    if not document.names.is_applied():
        document.note("", "is registered with agents, not written")
        return
    requirements = {name: [LabelRequirement(DEFAULT_INBOUND_POLICY, "In", [name])] for name in DEFAULT_POLICIES}
    requirements["invalid"] = [
        LabelRequirement(DEFAULT_INBOUND_POLICY, "Exists"),
        LabelRequirement(DEFAULT_INBOUND_POLICY, "NotIn", list(DEFAULT_POLICIES)),
    ]
    for name, expressions in requirements.items():
        _add_default(document, draft, _select_pods(*expressions), name)
    strict = WorkloadPolicyConfigEntry(mutual_tls=PolicyMutualTLS(mode="strict"))
    draft.add_policies(
        document, ResolvedPolicies([(_select_pods(LabelRequirement(REQUIRES_IDENTITY, "Exists")), strict)])
    )
    if common := document.annotations.get(DEFAULT_INBOUND_POLICY):
        _add_default(document, draft, _select_pods(LabelRequirement(DEFAULTS, "Exists")), str(common), is_last=True)


def _select_pods(*expressions: LabelRequirement) -> PolicyTargets:
    return PolicyTargets(
        [("", WorkloadSelector(all_namespaces=True, expressions=[*expressions], kubernetes_namespace="*"))]
    )


def _add_default(document: Document, draft: Draft, scope: PolicyTargets, name: str, is_last: bool = False) -> None:
    clients = default_clients(name, draft.definitions.linkerd)
    rules = [PolicyRule()] if clients == ANYONE else _compose_rules(document, draft, clients)
    authorization = PolicyAuthorization("allow", is_fallback=True, rules=rules or None)
    content = WorkloadPolicyConfigEntry(authorization, is_default=is_last)
    draft.applied.add(document)
    draft.add_policies(document, ResolvedPolicies([(scope._replace(services=()), content)]))
