"""Composes the workload-policy entries of all documents, and reports what keeps them from having their effect."""

import itertools
from collections.abc import Sequence

import msgspec

from mesh.chains import L7_PROTOCOLS
from mesh.documents.document import DENIES_MORE, UNSAFE, Document, reporting_refusal
from mesh.documents.draft import Draft, DraftEntry, SharedState
from mesh.documents.intentions import Caller, denies_all, describe_manual, origin_of, wildcard_of
from mesh.documents.names import ISTIO_ROOT
from mesh.documents.policies.scope import Policy, spell_services
from mesh.intentions import WILDCARD, without_audited
from mesh.naming import service_label
from mesh.policies import conditions as keys
from mesh.policies.authorization import Authorization
from mesh.policies.calls import CallFacts
from mesh.policies.rules import with_policies
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import stored
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import is_lockout
from model.structs.workload_policy import WorkloadPolicyConfigEntry, WorkloadSelector


def compose_policies(draft: Draft, state: SharedState, active: Sequence[Policy]) -> None:
    """Add the entries of policies."""
    issuers = [policy for policy in active if policy.content.jwt_providers]
    has_rules = any(policy.content.authorization for policy in active)
    for policy in active:
        _add_entries(draft, policy)
        attributes = list_attributes(policy.content)
        if (policy.content.jwt_providers and policy.scope.selects) or not attributes.isdisjoint(keys.HTTP_KEYS):
            _require_requests(draft, state, policy)
        if not attributes.isdisjoint(keys.TOKEN_KEYS) and not any(_may_verify(item, policy) for item in issuers):
            policy.document.note("spec.rules", "find no token without a RequestAuthentication for the same workloads")
        if policy.content.jwt_providers and not (policy.scope.selects or has_rules or policy.document in draft.applied):
            policy.document.note("", "has no effect on services whose protocol is tcp, as it has no selector")
        if is_allowing(policy):
            _report_intentions(draft, policy)
    _report_waypoints([policy for policy in active if is_allowing(policy)])


def _report_waypoints(allowing: Sequence[Policy]) -> None:
    """Report policies for a waypoint beside those for the Pods behind it: in Istio a call must pass both."""
    targeting = [policy for policy in allowing if any(item.services for _, item in policy.scope.selectors)]
    others = {
        service: policy.document
        for policy in (allowing if targeting else ())
        if policy.content.authorization and policy.content.authorization.rules
        if not any(item.services for _, item in policy.scope.selectors)
        for service in policy.scope.services
    }
    for document, scope, *_ in targeting:
        namespace = document.reference.namespace
        users = document.names.waypoint_users(namespace, WILDCARD, namespace == ISTIO_ROOT)
        for service in (name for name in scope.services if name in others and name in users):
            reason = f"does not limit what {others[service].reference} allows at {service}"
            document.note("", f"{reason}: without a waypoint, policies that allow add up")


def list_attributes(content: WorkloadPolicyConfigEntry) -> set[str]:
    """Return the attributes of calls that a policy has conditions on."""
    rules = (content.authorization.rules if content.authorization is not None else None) or ()
    parts = (part for rule in rules for part in (rule, *(rule.sources or ()), *(rule.operations or ())))
    return {condition.key.partition("[")[0] for part in parts for condition in part.conditions or ()}


def is_allowing(policy: Policy) -> bool:
    """Return whether a policy denies the calls that it does not match."""
    authorization = policy.content.authorization
    return authorization is not None and authorization.action == "allow" and not authorization.dry_run


def _may_verify(issuer: Policy, policy: Policy) -> bool:
    namespaces = {issuer.document.reference.namespace, policy.document.reference.namespace}
    return len(namespaces) == 1 or ISTIO_ROOT in namespaces or not policy.document.names.in_kubernetes


def with_named_services(policy: Policy, policies: Sequence[Policy]) -> Policy:
    """Extend a policy from a file for a whole namespace to the services that the namespace's other documents name."""
    document, scope = policy.document, policy.scope
    if scope.selects or scope.services or document.names.in_kubernetes:
        return policy
    services = {
        service
        for other in policies
        if other.document.reference.namespace == document.reference.namespace
        and other.scope.selects
        and not other.document.names.in_kubernetes
        for service in other.scope.services
    }
    selectors = [
        (namespace, msgspec.structs.replace(item, hosts=[*(item.hosts or ()), *spell_services(sorted(services))]))
        for namespace, item in scope.selectors
    ]
    return policy._replace(scope=scope._replace(selectors=selectors, services=sorted(services)))


def _add_entries(draft: Draft, policy: Policy) -> None:
    """Add an entry for each selector. Gateways are in `default`, whatever their Kubernetes namespace is."""
    reference, scope = policy.document.reference, policy.scope
    stem = f"{reference.name}.{reference.namespace}.{reference.kind.lower()}"
    selectors = [(service_label(stem, namespace), selector) for namespace, selector in scope.selectors]
    if scope.gateways:
        selectors.append((f"{stem}-gateways", WorkloadSelector(gateways=list(scope.gateways))))
    documents = tuple(dict.fromkeys((policy.document, *policy.related)))
    for first, selector in selectors:
        for number in itertools.count(1):  # Another source may have a document of the same name.
            name = first if number == 1 else f"{first}-{number}"
            key = EntryKey(EntryKind.WORKLOAD_POLICY, name)
            entry = msgspec.structs.replace(policy.content, kind=key.kind, name=name, selector=selector)
            part = draft.parts.get(key) or DraftEntry(entry, ())
            if part.entry == entry:
                draft.parts[key] = DraftEntry(entry, tuple(dict.fromkeys((*part.documents, *documents))))
                break


def _require_requests(draft: Draft, state: SharedState, policy: Policy) -> None:
    """Give a policy's services a protocol with requests, unless they are known to have another."""
    document, authorization = policy.document, policy.content.authorization
    if authorization is not None and authorization.ports and document.names.in_kubernetes:
        return  # It may be for another port than the default one, so its translator has done this.
    draft.names = document.names
    is_named = any(selector.services for _, selector in policy.scope.selectors) and policy.scope.selects
    is_enforced = authorization is None or not (authorization.dry_run or authorization.action == "audit")
    is_refusable = (
        is_named and is_enforced and not (authorization and authorization.ports) and document not in draft.applied
    )
    for service in (name for name in policy.scope.services if name != WILDCARD):
        protocol = draft.documented_protocol(service)
        reason = state.baseline.unusable.get(service, "")
        if is_refusable and draft.has_manual_tcp(service):
            document.note("", f"needs HTTP, but service-defaults/{service} has the Protocol tcp", UNSAFE)
        elif protocol not in ("", *L7_PROTOCOLS) or draft.has_manual_tcp(service) or document.names.is_opaque(service):
            if policy.scope.selects:  # Istio treats such services in the same way.
                _report_connections(document, policy, f"{service} has the protocol {protocol or 'tcp'}", "")
        elif reason:
            _report_connections(document, policy, reason, DENIES_MORE)
        else:
            with reporting_refusal():
                draft.require_protocol(document, [service], protocol)


def _report_connections(document: Document, policy: Policy, reason: str, code: str) -> None:
    if policy.content.jwt_providers:
        document.note("", f"cannot check tokens: {reason}")
    else:
        effect = "rules about requests deny whole connections, or allow nothing"
        document.note("", f"cannot check requests: {reason}, so {effect}", code)


def _report_intentions(draft: Draft, policy: Policy) -> None:
    """Report the intentions that decide about some callers instead of a policy that allows."""
    for service in (name for name in policy.scope.services if name != WILDCARD):
        part = draft.parts.get(EntryKey(EntryKind.SERVICE_INTENTIONS, service))
        entries = draft.find_versions(ServiceIntentionsConfigEntry, service)
        origin = f"in {part.documents[0].reference}" if part is not None else "that was made by hand"
        for source in (without_audited(entries[0]).sources if entries else None) or ():
            caller = Caller(source.name, origin_of(source))
            author = describe_manual(caller, service, is_lockout(source)) if part is None else origin
            if denies_all(source):
                policy.document.note("", f"does not let {caller} call {service}, which an intention denies {author}")
            elif (source.permissions or entries[0].jwt) and (source.name == WILDCARD or _may_match(policy, caller)):
                reason = f"overrides the permissions and tokens that an intention {origin} requires of {caller}"
                policy.document.note("", f"{reason} at {service}")
            elif source.name != WILDCARD:
                reason = f"does not keep {caller} from calling {service}, which an intention allows {author}"
                policy.document.note("", reason)
        common = draft.find_versions(ServiceIntentionsConfigEntry, wildcard_of(service))[:1]
        named = {(source.name, origin_of(source)) for entry in entries[:1] for source in entry.sources or ()}
        for source in (source for entry in common for source in without_audited(entry).sources or ()):
            caller = Caller(source.name, origin_of(source))
            if denies_all(source) and source.name != WILDCARD and caller not in named and _may_match(policy, caller):
                reason = f"may let {caller} call {service}: an intention for all services does not override a policy"
                policy.document.note("", reason)


def _may_match(policy: Policy, caller: Caller) -> bool:
    """Return whether a policy has a rule for a caller without an account."""
    rules = with_policies(Authorization("", ""), [policy.content], {})
    call = CallFacts(ServiceRef(caller.name, stored(caller.origin.namespace)), "", caller.origin.peer)
    return call.decide(rules, is_http=True).is_allowed is not False
