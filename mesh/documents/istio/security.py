"""Translates AuthorizationPolicy, PeerAuthentication and RequestAuthentication into workload policies."""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from mesh.documents.document import DENIES_MORE, UNKNOWN, Document, DocumentRefused, Fields
from mesh.documents.draft import Draft, Translator, emit_policies
from mesh.documents.istio.ext_authz import resolve_provider
from mesh.documents.istio.jwt_rules import read_provider
from mesh.documents.istio.policy_conditions import Rule, RuleCondition, normalize_rule, parse_rule, resolve_rule
from mesh.documents.istio.policy_scope import TargetSelector, parse_selector, resolve_selector
from mesh.documents.istio.topology import PROXY_CONFIG
from mesh.documents.policies.scope import PolicyTargets, ResolvedPolicies
from mesh.documents.stages import Fallback, Stages
from mesh.extensions.rules import PLAIN_CALLERS_EXTENSION
from mesh.policies import conditions as keys
from mesh.policies.index import admits_plain_callers
from mesh.policies.selection import PERMISSIVE
from model.go.booleans import parse_boolean
from model.structs.catalog import EnvoyExtension
from model.structs.jwt import JWTProviderConfigEntry
from model.structs.workload_policy import PolicyAuthorization, PolicyMutualTLS, PolicyRule, WorkloadPolicyConfigEntry

GROUP = "security.istio.io"
DRY_RUN = "istio.io/dry-run"
ANNOTATIONS = (DRY_RUN, PROXY_CONFIG)
"""The annotations that translations read."""
SPLIT_CLAIMS = frozenset(("scope", "permission"))
"""Claims whose strings always count as lists of words."""
MODES = {"STRICT": "strict", "PERMISSIVE": PERMISSIVE, "DISABLE": PERMISSIVE, "UNSET": ""}
_INGRESS_PORTS = {"8080": "80", "8443": "443"}
"""The ports of the Pods of Istio's ingress gateway, and those on which the gateways in its place listen."""
_EVERY_CALL = Rule("spec", [[]], [[]], [])


def _read_spec(document: Document) -> Fields:
    return document.fields.object("spec") or Fields({}, "spec", document)


def _resolve_scope(
    document: Document, draft: Draft, selector: TargetSelector | None, only_restricts: bool
) -> PolicyTargets:
    """Return the proxies of a selector; if it could not be read, all that it may mean.

    Those of a whole namespace include its gateways only if lictor replaces Istio: earlier releases left them alone.
    """
    scope = resolve_selector(document, draft, selector or TargetSelector(), only_restricts=only_restricts)
    if selector is None or scope.selects or not scope.gateways or document.names.replaces("istio"):
        return scope
    document.note("", f"has no selector, so it applies to {', '.join(scope.gateways[:5])} only with -replace=istio")
    return scope._replace(gateways=())


# AuthorizationPolicy


class AuthorizationPolicy(NamedTuple):
    """A parsed AuthorizationPolicy; `action` is in lower case. By default it denies every call of its namespace."""

    selector: TargetSelector | None = None
    action: str = "deny"
    rules: Sequence[Rule] = (_EVERY_CALL,)
    provider: str = ""
    is_dry_run: bool = False


def _parse_authorization(document: Document, fallback: Fallback[AuthorizationPolicy]) -> AuthorizationPolicy:
    is_dry_run = parse_boolean(str(document.annotations.get(DRY_RUN))) is True
    if is_dry_run or (isinstance(raw := document.fields.peek("spec"), dict) and raw.get("action") == "AUDIT"):
        fallback = Fallback(document)  # It decides nothing, so nothing needs to take its place.
    fallback.set(AuthorizationPolicy(), "the policy denies all calls")
    spec = _read_spec(document)
    selector = parse_selector(spec)
    fallback.set(AuthorizationPolicy(selector))
    if "action" not in spec and (unknown := [name for name in spec.names() if name not in ("rules", "provider")]):
        document.reject(spec.path_of(unknown[0]), UNKNOWN)  # It may be a misspelled DENY.
    if (action := spec.string("action", "ALLOW")) not in ("ALLOW", "DENY", "AUDIT", "CUSTOM"):
        raise spec.refuse("action", "must be ALLOW, DENY, AUDIT or CUSTOM")
    if action == "ALLOW":
        fallback.set(AuthorizationPolicy(selector, "allow", ()), "the policy allows nothing")
    rules = list(map(parse_rule, spec.objects("rules")))
    if action != "CUSTOM":
        spec.report_unsupported("has an effect only with the action CUSTOM", "provider")
    provider = reference.string("name") if (reference := spec.object("provider")) is not None else ""
    document.reject_unknown()
    return AuthorizationPolicy(selector, action.lower(), rules, provider, is_dry_run)


def _resolve_authorization(document: Document, draft: Draft, policy: AuthorizationPolicy) -> ResolvedPolicies:
    scope = _resolve_scope(document, draft, policy.selector, only_restricts=policy.action != "allow")
    authorization = _resolve_action(document, draft, policy)
    rules = [normalize_rule(document, draft, rule) for rule in policy.rules]

    def compose(rules: Sequence[Rule]) -> WorkloadPolicyConfigEntry:
        resolved = (resolve_rule(document, draft, rule, policy.action == "allow") for rule in rules)
        return WorkloadPolicyConfigEntry(replace(authorization, rules=[x for x in resolved if x is not None] or None))

    of_istio = draft.definitions.gateway_selectors if document.names.in_kubernetes else {}
    ingress = [name for name in scope.gateways if name in of_istio]
    policies = [(scope._replace(gateways=[name for name in scope.gateways if name not in ingress]), compose(rules))]
    if ingress:
        policies.append((PolicyTargets(gateways=ingress), compose([rule.map(_with_ingress_ports) for rule in rules])))
    return ResolvedPolicies(policies)


def _resolve_action(document: Document, draft: Draft, policy: AuthorizationPolicy) -> PolicyAuthorization:
    """Return what happens to matching calls. A CUSTOM policy whose provider cannot be asked denies them."""
    if policy.action != "custom":
        return PolicyAuthorization(policy.action, policy.is_dry_run)
    try:
        return PolicyAuthorization("custom", policy.is_dry_run, resolve_provider(document, draft, policy.provider))
    except DocumentRefused as refusal:
        document.note(refusal.field, f"{refusal.reason}, so what the rules match is denied", DENIES_MORE)
        document.fields.ignore()
        return PolicyAuthorization("deny", policy.is_dry_run)


def _with_ingress_ports(conditions: Sequence[RuleCondition]) -> list[RuleCondition]:
    return [
        item._replace(values=(*item.values, *filter(None, map(_INGRESS_PORTS.get, item.values))))
        if item.key == keys.PORT
        else item
        for item in conditions
    ]


# PeerAuthentication


class PeerAuthentication(NamedTuple):
    """A parsed PeerAuthentication. `ports` has the modes that differ from its own."""

    selector: TargetSelector = TargetSelector()
    mode: str = "STRICT"
    ports: Mapping[str, str] = {}


def _parse_peer_authentication(document: Document, fallback: Fallback[PeerAuthentication]) -> PeerAuthentication:
    fallback.set(PeerAuthentication(), "the mode is STRICT")
    spec = _read_spec(document)
    selector = parse_selector(spec)
    fallback.set(PeerAuthentication(selector))
    mode = _read_mode(spec.object("mtls"))
    ports = {port: item for port, item in _read_port_modes(spec).items() if item not in (mode, "UNSET")}
    if ports and not selector.selects:
        raise spec.refuse("portLevelMtls", "needs a selector")
    document.reject_unknown()
    return PeerAuthentication(selector, mode, ports)


def _read_mode(mtls: Fields | None) -> str:
    mode = mtls.string("mode", "UNSET") if mtls is not None else "UNSET"
    if mtls is not None and mode not in MODES:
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


def _resolve_peer_authentication(document: Document, draft: Draft, peer: PeerAuthentication) -> ResolvedPolicies:
    is_strict = {peer.mode, *peer.ports.values()} == {"STRICT"}
    scope = resolve_selector(document, draft, peer.selector, reaches_others=False, only_restricts=is_strict)
    if scope.gateways and scope.selects:
        document.note("spec.selector", "has no effect on gateways, whose listeners define their TLS")
    by_port = {port: MODES[mode] for port, mode in peer.ports.items()}
    settings = PolicyMutualTLS(inherit=peer.mode == "UNSET", mode=MODES[peer.mode], ports=by_port or None)
    content = WorkloadPolicyConfigEntry(mutual_tls=settings)
    if admits_plain_callers(content) and not document.names.in_kubernetes:
        # Hosts may have intentions, and proxies that are not transparent.
        content = replace(content, envoy_extensions=[EnvoyExtension(name=PLAIN_CALLERS_EXTENSION)])
    return ResolvedPolicies([(scope._replace(gateways=()), content)])


# RequestAuthentication


class RequestAuthentication(NamedTuple):
    """A parsed RequestAuthentication: providers, each with its claims that are lists of words; None denies all calls.

    Its workloads respond to invalid tokens with 401; only AuthorizationPolicies require one.
    """

    selector: TargetSelector | None = None
    providers: Sequence[tuple[JWTProviderConfigEntry, Sequence[str]]] | None = None


def _parse_request_authentication(
    document: Document, fallback: Fallback[RequestAuthentication]
) -> RequestAuthentication:
    fallback.set(RequestAuthentication(), "all calls to its workloads are denied")
    spec = _read_spec(document)
    selector = parse_selector(spec)
    fallback.set(RequestAuthentication(selector))
    rules, name = spec.objects("jwtRules"), document.reference.name
    providers = [
        (read_provider(rule, f"{name}-{number}" if len(rules) > 1 else name), rule.strings("spaceDelimitedClaims"))
        for number, rule in enumerate(rules, 1)
    ]
    document.reject_unknown()
    return RequestAuthentication(selector, providers)


def _resolve_request_authentication(
    document: Document, draft: Draft, request: RequestAuthentication
) -> ResolvedPolicies:
    scope = _resolve_scope(document, draft, request.selector, only_restricts=request.providers is None)
    namespace = document.reference.namespace
    if request.providers is None:
        return ResolvedPolicies([(scope, WorkloadPolicyConfigEntry(PolicyAuthorization("deny", rules=[PolicyRule()])))])
    providers = [replace(item, name=draft.names.provider(namespace, item.name)) for item, _ in request.providers]
    content = WorkloadPolicyConfigEntry(
        jwt_providers=[provider.name for provider in providers],
        space_delimited_claims=sorted({x for _, claims in request.providers for x in claims} - SPLIT_CLAIMS) or None,
    )
    return ResolvedPolicies([(scope, content)] if providers else (), providers)


AUTHORIZATION = Stages(_parse_authorization, _resolve_authorization, emit_policies)
PEER_AUTHENTICATION = Stages(_parse_peer_authentication, _resolve_peer_authentication, emit_policies)
REQUEST_AUTHENTICATION = Stages(_parse_request_authentication, _resolve_request_authentication, emit_policies)
KINDS: dict[tuple[str, str], Translator] = {
    (GROUP, "RequestAuthentication"): REQUEST_AUTHENTICATION,
    (GROUP, "PeerAuthentication"): PEER_AUTHENTICATION,
    (GROUP, "AuthorizationPolicy"): AUTHORIZATION,
}
