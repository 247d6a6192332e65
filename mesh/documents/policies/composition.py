"""Composes the workload-policy entries of all documents.

Documents from files become intentions where those say the same. But intentions deny every caller and every token that
they do not name, so they do not add up with a policy that allows others. Wherever one may apply, those documents become
policies too.
"""

import contextlib
import itertools
from collections.abc import Iterator, Sequence

import msgspec

from mesh.chains import L7_PROTOCOLS
from mesh.documents.access import WILDCARD, Caller, denies_all, origin_of
from mesh.documents.document import DENIES_MORE, Document, DocumentRefused
from mesh.documents.draft import Draft, Part, SharedState
from mesh.documents.names import ISTIO_ROOT
from mesh.documents.policies.scope import Policy, PolicyTargets, select_services, spell_services
from mesh.intentions import without_audited
from mesh.naming import service_label
from mesh.policies import conditions as keys
from model.kinds import EntryKind
from model.names import EntryKey
from model.structs.workload_policy import WorkloadPolicyConfigEntry, WorkloadSelector


def compose_policies(draft: Draft, state: SharedState) -> set[Document]:
    """Add the entries of all policies, and withdraw the access rules that they replace; return their documents."""
    policies = [_with_named_services(policy, state.workload_policies) for policy in state.workload_policies]
    active = [policy for policy in policies if not policy.is_spare]
    spare = [policy for policy in policies if policy.is_spare]
    issuers = [policy for policy in policies if policy.content.jwt_providers]
    active += list(_activate_spare(spare, active, state)) if spare and active else []
    for policy in active:
        _add_entries(draft, policy)
        attributes = _list_attributes(policy.content)
        if (policy.content.jwt_providers and policy.scope.selects) or not attributes.isdisjoint(keys.HTTP_KEYS):
            _require_requests(draft, state, policy)
        if not attributes.isdisjoint(keys.TOKEN_KEYS) and not any(_may_verify(item, policy) for item in issuers):
            policy.document.note("spec.rules", "find no token without a RequestAuthentication for the same workloads")
        if _allows(policy):
            _report_intentions(draft, state, policy)
    _report_waypoints([policy for policy in active if _allows(policy)])
    return {policy.document for policy in active}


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


def _list_attributes(content: WorkloadPolicyConfigEntry) -> set[str]:
    rules = (content.authorization.rules if content.authorization is not None else None) or ()
    parts = (part for rule in rules for part in (rule, *(rule.sources or ()), *(rule.operations or ())))
    return {condition.key.partition("[")[0] for part in parts for condition in part.conditions or ()}


def _allows(policy: Policy) -> bool:
    authorization = policy.content.authorization
    return authorization is not None and authorization.action == "allow" and not authorization.dry_run


def _may_verify(issuer: Policy, policy: Policy) -> bool:
    namespaces = {issuer.document.reference.namespace, policy.document.reference.namespace}
    return len(namespaces) == 1 or ISTIO_ROOT in namespaces or not policy.document.names.in_kubernetes


def _with_named_services(policy: Policy, policies: Sequence[Policy]) -> Policy:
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


def _activate_spare(spare: Sequence[Policy], active: Sequence[Policy], state: SharedState) -> Iterator[Policy]:
    """Yield the spare policies that the active ones need beside them, each limited to where that is."""
    allowing = [policy.scope for policy in active if _allows(policy)]
    verifying = [policy.scope for policy in active if not _list_attributes(policy.content).isdisjoint(keys.TOKEN_KEYS)]
    displacing = [*allowing, *(policy.scope for policy in active if policy.content.jwt_providers)]
    has_common_mode = any(policy.content.mutual_tls and not policy.scope.selects for policy in active)
    modes = [policy.scope for policy in active if policy.content.mutual_tls and not policy.content.authorization]
    replaced = [name for name in state.rules if name != WILDCARD and any(item.may_cover(name) for item in displacing)]
    documents = {policy.document for policy in spare}
    for service in replaced:
        state.rules[service] = [item for item in state.rules[service] if item.document not in documents]
        if not state.rules[service]:
            del state.rules[service]
    for policy in spare:
        others = [*allowing, *verifying] if policy.content.jwt_providers else allowing
        if policy.content.mutual_tls is not None:  # Otherwise a wider or younger policy would override its defaults.
            has_rival = has_common_mode or any(item.may_cover(name) for item in modes for name in policy.scope.services)
            scope = policy.scope if has_rival and policy.scope.selects else PolicyTargets()
        elif WILDCARD in policy.scope.services:
            scope = select_services(policy.document, replaced)
            wider = [
                item for other in others for item in other.selectors if not item[0] and item not in scope.selectors
            ]
            distinct = {msgspec.json.encode(item): item for item in (*scope.selectors, *wider)}
            scope = scope._replace(selectors=list(distinct.values()), selects=False)
        else:
            covered = [name for name in policy.scope.services if any(x.may_cover(name) for x in (*others, *displacing))]
            scope = select_services(policy.document, covered)
        if scope.selectors:
            yield policy._replace(scope=scope)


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
            part = draft.parts.get(key) or Part(entry, ())
            if part.entry == entry:
                draft.parts[key] = Part(entry, tuple(dict.fromkeys((*part.documents, *documents))))
                break


def _require_requests(draft: Draft, state: SharedState, policy: Policy) -> None:
    """Give a policy's services a protocol with requests, unless they are known to have another."""
    document, authorization = policy.document, policy.content.authorization
    if authorization is not None and authorization.ports and document.names.in_kubernetes:
        return  # It may be for another port than the default one, so its translator has done this.
    draft.names = document.names
    for service in (name for name in policy.scope.services if name != WILDCARD):
        protocol = draft.documented_protocol(service)
        reason = state.baseline.unusable.get(service, "")
        if protocol not in ("", *L7_PROTOCOLS) or draft.has_manual_tcp(service) or document.names.is_opaque(service):
            if policy.scope.selects:  # Istio treats such services in the same way.
                _report_connections(document, policy, f"{service} has the protocol {protocol or 'tcp'}", "")
        elif reason:
            _report_connections(document, policy, reason, DENIES_MORE)
        else:
            with contextlib.suppress(DocumentRefused):
                draft.require_protocol(document, [service], protocol)


def _report_connections(document: Document, policy: Policy, reason: str, code: str) -> None:
    if policy.content.jwt_providers:
        document.note("", f"cannot check tokens: {reason}")
    else:
        effect = "rules about requests deny whole connections, or allow nothing"
        document.note("", f"cannot check requests: {reason}, so {effect}", code)


def _report_intentions(draft: Draft, state: SharedState, policy: Policy) -> None:
    """Report the intentions that decide about some callers instead of a policy that allows."""
    for service in (name for name in policy.scope.services if name != WILDCARD):
        key = EntryKey(EntryKind.SERVICE_INTENTIONS, service)
        part = draft.parts.get(key)
        entry = part.entry if part is not None else state.baseline.entries.get(key)
        origin = f"in {part.documents[0].reference}" if part is not None else "that was made by hand"
        for source in (without_audited(entry).sources if entry is not None else None) or ():
            caller = Caller(source.name, origin_of(source))
            if denies_all(source):
                policy.document.note("", f"does not let {caller} call {service}, which an intention denies {origin}")
            elif source.name != WILDCARD:
                reason = f"does not keep {caller} from calling {service}, which an intention allows {origin}"
                policy.document.note("", reason)
