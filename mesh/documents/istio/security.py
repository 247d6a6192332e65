"""Translates Istio's access rules: AuthorizationPolicy, PeerAuthentication, RequestAuthentication.

They become workload policies; from files they become intentions and defaults instead, where those say the same. A
restriction is never dropped. It is translated exactly, or it denies more and that is reported, or its document is
rejected. A document that is already applied cannot be rejected: it closes what it selects instead.
"""

import re
from collections.abc import Sequence

from msgspec.structs import replace

from mesh.chains import L7_PROTOCOLS
from mesh.documents.access import WILDCARD
from mesh.documents.document import DENIES_MORE, UNKNOWN, Document, DocumentRefused, Fields
from mesh.documents.draft import Authentication, Draft, TlsMode
from mesh.documents.istio.ext_authz import read_extension
from mesh.documents.istio.jwt_rules import read_provider
from mesh.documents.istio.policy_conditions import Rule, RuleCondition, compose_rule, read_rule
from mesh.documents.istio.policy_intentions import Destination, NeedsPolicy, translate_rules
from mesh.documents.istio.policy_scope import read_scope
from mesh.documents.istio.topology import PROXY_CONFIG
from mesh.documents.names import ISTIO_ROOT
from mesh.documents.policies.scope import PolicyTargets, select_namespace
from mesh.documents.tokens import Issuer, Token
from mesh.extensions.rules import JWT
from mesh.policies import conditions as keys
from mesh.policies.selection import PERMISSIVE
from model.go.booleans import TRUE
from model.structs.catalog import EnvoyExtension
from model.structs.config_entries import MeshConfigEntry
from model.structs.jwt import JWTProviderConfigEntry
from model.structs.workload_policy import PolicyAuthorization, PolicyMutualTLS, PolicyRule, WorkloadPolicyConfigEntry

GROUP = "security.istio.io"
DRY_RUN = "istio.io/dry-run"
ANNOTATIONS = (DRY_RUN, PROXY_CONFIG)
"""The annotations that translations read."""
_SPLIT_CLAIMS = frozenset(("scope", "permission"))
"""Claims whose strings always count as lists of words."""
_MODES = {"STRICT": "strict", "PERMISSIVE": PERMISSIVE, "DISABLE": PERMISSIVE, "UNSET": ""}
_INGRESS_PORTS = {"8080": "80", "8443": "443"}
"""The ports of the Pods of Istio's ingress gateway, and those on which the gateways in its place listen."""


def _read_spec(document: Document) -> Fields:
    return document.fields.object("spec") or Fields({}, "spec", document)


def _limit_gateways(document: Document, scope: PolicyTargets) -> PolicyTargets:
    """Leave out the gateways of a whole namespace unless lictor replaces Istio: earlier releases left them alone."""
    if scope.selects or not scope.gateways or document.names.replaces("istio"):
        return scope
    document.note("", f"has no selector, so it applies to {', '.join(scope.gateways[:5])} only with -replace=istio")
    return scope._replace(gateways=())


def _own_namespace(document: Document) -> PolicyTargets:
    return select_namespace(document, document.reference.namespace == ISTIO_ROOT)


def _close(document: Document, draft: Draft, scope: PolicyTargets | None, allows: bool = False) -> None:
    """Allow nothing, or deny everything, wherever a policy applies; without a scope, in its whole namespace."""
    authorization = PolicyAuthorization("allow") if allows else PolicyAuthorization("deny", rules=[PolicyRule()])
    draft.add_policy(document, scope or _own_namespace(document), WorkloadPolicyConfigEntry(authorization))


def _require_exact(document: Document, is_exact: bool) -> None:
    """Raise DocumentRefused for a policy of an earlier release's controller, whose names suffice for no other form."""
    if not is_exact and document.names.in_kubernetes and not document.names.is_applied():
        raise document.refuse("", "has no counterpart until the controller is upgraded")


# AuthorizationPolicy


def _translate_authorization_policy(document: Document, draft: Draft) -> None:
    is_dry_run = str(document.annotations.get(DRY_RUN)).lower() in TRUE
    is_audit = isinstance(raw := document.fields.peek("spec"), dict) and raw.get("action") == "AUDIT"
    if not (is_dry_run or is_audit):
        document.mark_restricting()
    scope, action = None, ""
    try:
        spec = _read_spec(document)
        scope = _limit_gateways(document, read_scope(document, draft, spec))
        if "action" not in spec and (unknown := [name for name in spec.names() if name not in ("rules", "provider")]):
            document.reject(spec.path_of(unknown[0]), UNKNOWN)  # It may be a misspelled DENY.
        if (text := spec.string("action", "ALLOW")) not in ("ALLOW", "DENY", "AUDIT", "CUSTOM"):
            raise spec.refuse("action", "must be ALLOW, DENY, AUDIT or CUSTOM")
        action = text.lower()
        rules = [read_rule(rule, draft.definitions.trust_domains) for rule in spec.objects("rules")]
        if action != "custom":
            spec.report_unsupported("has an effect only with the action CUSTOM", "provider")
        reference = spec.raw("provider")
        document.reject_unknown()
        may_be_intentions = scope.is_exact and action in ("allow", "deny") and not is_dry_run
        is_spare = may_be_intentions and _add_intentions(document, draft, scope, action == "allow", rules)
        _require_exact(document, is_spare)
        extension = _find_extension(document, draft, reference) if action == "custom" else None
        authorization = PolicyAuthorization(
            action if extension or action != "custom" else "deny", is_dry_run, extension
        )
        _add_authorization(document, draft, scope, authorization, rules, is_spare)
    except DocumentRefused as refusal:
        allows = action == "allow"
        document.deny_instead(refusal, "the policy allows nothing" if allows else "the policy denies all calls")
        _close(document, draft, scope, allows)


def _find_extension(document: Document, draft: Draft, reference: object) -> EnvoyExtension | None:
    """Return the extension of a CUSTOM policy; None, which is reported, if its provider cannot be asked."""
    try:
        return read_extension(
            document, draft, document.fields.attach(Fields({"provider": reference}, "spec", document))
        )
    except DocumentRefused:
        problem = document.problems.pop()
        document.note(problem.field, f"{problem.reason}, so what the rules match is denied", DENIES_MORE)
        document.fields.ignore()
        return None


def _add_authorization(
    document: Document,
    draft: Draft,
    scope: PolicyTargets,
    authorization: PolicyAuthorization,
    rules: Sequence[Rule],
    is_spare: bool,
) -> None:
    """Add the workload policies for some rules. Raises DocumentRefused."""

    def compose(rules: Sequence[Rule]) -> WorkloadPolicyConfigEntry:
        composed = (compose_rule(document, draft, rule, authorization.action == "allow") for rule in rules)
        listed = [rule for rule in composed if rule is not None]
        return WorkloadPolicyConfigEntry(replace(authorization, rules=listed or None))

    of_istio = draft.definitions.gateway_selectors if document.names.in_kubernetes else {}
    ingress = [name for name in scope.gateways if name in of_istio]
    others = [name for name in scope.gateways if name not in ingress]
    problems = list(document.problems)
    draft.add_policy(document, scope._replace(gateways=others), compose(rules), is_spare)
    if is_spare:  # Its intentions have the same problems.
        document.problems = problems
    if ingress:
        draft.add_policy(
            document, PolicyTargets(gateways=ingress), compose([_with_ingress_ports(rule) for rule in rules])
        )


def _with_ingress_ports(rule: Rule) -> Rule:
    def extend(conditions: Sequence[RuleCondition]) -> list[RuleCondition]:
        return [
            item._replace(values=(*item.values, *filter(None, map(_INGRESS_PORTS.get, item.values))))
            if item.key == keys.PORT
            else item
            for item in conditions
        ]

    return rule._replace(operations=list(map(extend, rule.operations)), common=extend(rule.common))


def _add_intentions(
    document: Document, draft: Draft, scope: PolicyTargets, allows: bool, rules: Sequence[Rule]
) -> bool:
    """Add a policy as access rules if they say the same, and return whether they do. Raises DocumentRefused."""
    destinations = {service: _describe(document, draft, service) for service in scope.services}
    problems = list(document.problems)
    try:
        translated = {
            item: translate_rules(document, draft, rules, allows, item) for item in dict.fromkeys(destinations.values())
        }
        if WILDCARD in destinations and any(rule.requests for rule in translated[destinations[WILDCARD]]):
            raise NeedsPolicy  # Intentions for all services cannot match on requests.
    except NeedsPolicy:
        document.problems = problems
        return False
    for service, destination in destinations.items():
        draft.add_rules(document, [service], translated[destination])
    return True


def _describe(document: Document, draft: Draft, service: str) -> Destination:
    """Return the properties of one of a policy's services that its rules depend on."""
    if service == WILDCARD:
        return Destination()
    main, namespace = draft.main_service(service), document.reference.namespace
    applying = [
        item
        for item in draft.authentications
        if item.scope.may_cover(main) or (not item.scope.selects and item.namespace == namespace)
    ]
    issuers = tuple(issuer for item in applying for issuer in item.issuers)
    is_known = all(item.scope.is_exact for item in applying)
    return Destination(issuers if is_known else None, draft.names.protocol(service) in L7_PROTOCOLS)


# PeerAuthentication


def _translate_peer_authentication(document: Document, draft: Draft) -> None:
    document.mark_restricting()
    scope = None
    try:
        spec = _read_spec(document)
        scope = read_scope(document, draft, spec, reaches_others=False)
        mode = _read_mode(spec.object("mtls"))
        ports = {port: item for port, item in _read_port_modes(spec).items() if item not in (mode, "UNSET")}
        if ports and not scope.selects:
            raise spec.refuse("portLevelMtls", "needs a selector")
        document.reject_unknown()
    except DocumentRefused as refusal:
        document.deny_instead(refusal, "the mode is STRICT")
        scope, mode, ports = scope or _own_namespace(document), "STRICT", {}
    if scope.gateways and scope.selects:
        document.note("spec.selector", "has no effect on gateways, whose listeners define their TLS")
    is_spare = scope.is_exact and (document.names.in_kubernetes or not (ports or mode == "DISABLE"))
    _require_exact(document, is_spare)
    if is_spare and mode != "UNSET":
        if _MODES[mode] == PERMISSIVE:
            draft.add(document, MeshConfigEntry(allow_enabling_permissive_mutual_tls=True))
        for service in dict.fromkeys(map(draft.main_service, scope.services)):
            draft.add_tls_mode(service, TlsMode(scope.selects, _MODES[mode], document))
    by_port = {port: _MODES[item] for port, item in ports.items()}
    settings = PolicyMutualTLS(inherit=mode == "UNSET", mode=_MODES[mode], ports=by_port or None)
    draft.add_policy(document, scope._replace(gateways=()), WorkloadPolicyConfigEntry(mutual_tls=settings), is_spare)


def _read_mode(mtls: Fields | None) -> str:
    mode = mtls.string("mode", "UNSET") if mtls is not None else "UNSET"
    if mtls is not None and mode not in _MODES:
        raise mtls.refuse("mode", "must be STRICT, PERMISSIVE, DISABLE or UNSET")
    return mode


def _read_port_modes(spec: Fields) -> dict[str, str]:
    ports = spec.raw("portLevelMtls") or {}
    if not isinstance(ports, dict):
        raise spec.refuse("portLevelMtls", "must have an object for each port")
    by_port = {str(port): item for port, item in ports.items()}
    fields = spec.attach(Fields(by_port, spec.path_of("portLevelMtls"), spec.document))
    for port in by_port:
        if not (re.fullmatch("[1-9][0-9]{0,4}", port) and int(port) < 1 << 16):
            raise fields.refuse(port, "is not a port number")
    return {port: _read_mode(fields.object(port)) for port in by_port}


# RequestAuthentication


def _translate_request_authentication(document: Document, draft: Draft) -> None:
    """Translate issuers. Their workloads respond to invalid tokens with 401; only AuthorizationPolicies require one."""
    document.mark_restricting()
    scope, namespace = None, document.reference.namespace
    try:
        spec = _read_spec(document)
        scope = _limit_gateways(document, read_scope(document, draft, spec))
        rules = spec.objects("jwtRules")
        providers, issuers = [], []
        for number, rule in enumerate(rules, 1):
            name = document.reference.name + (f"-{number}" if len(rules) > 1 else "")
            providers.append(read_provider(rule, draft.names.provider(namespace, name)))
            split_claims = _SPLIT_CLAIMS.union(rule.strings("spaceDelimitedClaims"))
            issuers.append(Issuer(providers[-1].name, providers[-1].issuer, split_claims))
        document.reject_unknown()
        draft.add(document, *providers)
    except DocumentRefused as refusal:
        document.deny_instead(refusal, "all calls to its workloads are denied")
        _close(document, draft, scope)
        return
    if not providers:
        return
    if any(provider.claim_headers for provider in providers):  # Agents that would not set the headers must deny.
        scope = scope._replace(is_exact=False)
    draft.authentications.append(Authentication(tuple(issuers), namespace, scope))
    if scope.is_exact:
        _add_tokens(document, draft, scope, providers)
    content = WorkloadPolicyConfigEntry(
        jwt_providers=[provider.name for provider in providers],
        space_delimited_claims=sorted({name for item in issuers for name in item.split_claims - _SPLIT_CLAIMS}) or None,
    )
    draft.add_policy(document, scope, content, scope.is_exact)


def _add_tokens(
    document: Document, draft: Draft, scope: PolicyTargets, providers: Sequence[JWTProviderConfigEntry]
) -> None:
    """Make the intentions and defaults of a scope's services reject invalid tokens."""
    for provider in providers:
        headers = [item.header for item in provider.locations or () if item.header is not None]
        tokens = [Token(provider.name, item.name, item.value_prefix) for item in headers]
        for service in dict.fromkeys(map(draft.main_service, scope.services)):
            for token in tokens if provider.locations else [Token(provider.name)]:
                draft.add_token(document, [service], token, scope.selects)
            draft.add_extension(document, service, EnvoyExtension(name=JWT, arguments={"Providers": [provider.name]}))


KINDS = {
    (GROUP, "RequestAuthentication"): _translate_request_authentication,
    (GROUP, "PeerAuthentication"): _translate_peer_authentication,
    (GROUP, "AuthorizationPolicy"): _translate_authorization_policy,
}
