"""Translates Istio's access rules: AuthorizationPolicy, PeerAuthentication, RequestAuthentication.

A restriction is never dropped. It is translated exactly, or it denies more and that is reported, or its document is
rejected. A document that is already applied cannot be rejected: it closes its services instead.
"""

import base64
import itertools
from collections.abc import Sequence

from jwt import PyJWKSet
from jwt.exceptions import PyJWTError

from mesh.chains import L7_PROTOCOLS
from mesh.documents.access import ALLOW_NOTHING, DENY_ALL, WILDCARD, AccessRule
from mesh.documents.document import DENIES_MORE, UNKNOWN, UNSUPPORTED, Document, DocumentRefused, Fields
from mesh.documents.draft import Authentication, Draft, TlsMode
from mesh.documents.istio.policy_conditions import Condition, read_conditions
from mesh.documents.istio.policy_rules import Destination, translate_conditions
from mesh.documents.istio.policy_scope import PolicyScope, namespace_scope, read_scope, require_services
from mesh.documents.istio.topology import PROXY_CONFIG
from mesh.documents.names import ISTIO_ROOT, Selection
from mesh.documents.tokens import Issuer, Token
from mesh.entries.defaults import PERMISSIVE
from mesh.entries.jwt_providers import normalize_provider
from mesh.extensions.rules import JWT
from model.errors import RpcError
from model.go.booleans import TRUE
from model.kinds import EntryKind
from model.structs.catalog import EnvoyExtension
from model.structs.config_entries import MeshConfigEntry
from model.structs.jwt import (
    JSONWebKeySet,
    JWTForwardingConfig,
    JWTLocation,
    JWTLocationCookie,
    JWTLocationHeader,
    JWTLocationQueryParam,
    JWTProviderConfigEntry,
    LocalJWKS,
    RemoteJWKS,
)

GROUP = "security.istio.io"
DRY_RUN = "istio.io/dry-run"
ANNOTATIONS = (
    DRY_RUN,
    PROXY_CONFIG,
)
"""The annotations that translations read."""
MAX_POLICY_PERMISSIONS = 20_000
"""Maximum number of rules and permissions that one policy may need for a service."""
_SPLIT_CLAIMS = frozenset(("scope", "permission"))
"""Claims whose strings always count as lists of words."""
_NO_GATEWAYS = "selects a gateway, and gateways have no intentions"


def _read_spec(document: Document) -> Fields:
    return document.fields.object("spec") or Fields({}, "spec", document)


def _close(document: Document, draft: Draft, scope: PolicyScope | None, rule: AccessRule) -> None:
    """Give a rule to everything that a policy applies to; without a scope, to its whole namespace."""
    scope = scope or namespace_scope(document, draft)
    draft.add_rules(document, scope.services or (), [rule])
    draft.add_gateway_rule(document, scope.gateways, rule)


def _report_partial(document: Document, scope: PolicyScope) -> None:
    for service in scope.partial:
        document.note("", f"applies to all Pods of {service}, although it selects only some of them", DENIES_MORE)


# AuthorizationPolicy


def _translate_authorization_policy(document: Document, draft: Draft) -> None:
    if str(document.annotations.get(DRY_RUN)).lower() in TRUE:
        document.note("", f"has no effect, as {DRY_RUN} asks; and what it would deny is not logged")
        document.fields.ignore()
        return
    if isinstance(raw := document.fields.peek("spec"), dict) and raw.get("action") == "AUDIT":
        document.note("spec.action", "AUDIT has no counterpart, so the policy has no effect")
        document.fields.ignore()
        return
    document.mark_restricting()
    scope, allows = None, False
    try:
        spec = _read_spec(document)
        scope = read_scope(document, draft, spec)
        if "action" not in spec and (unknown := [name for name in spec.names() if name not in ("rules", "provider")]):
            document.reject(spec.path_of(unknown[0]), UNKNOWN)  # It may be a misspelled DENY.
        allows = _read_action(document, spec)
        alternatives = []
        for rule in spec.objects("rules"):
            alternatives += read_conditions(rule)
            if len(alternatives) > MAX_POLICY_PERMISSIONS:
                raise spec.refuse("rules", "generate too many permissions")
        spec.report_unsupported(UNSUPPORTED, "provider")
        document.reject_unknown()
        _add_policy(document, draft, scope, allows, alternatives)
    except DocumentRefused as refusal:
        document.deny_instead(refusal, "the policy allows nothing" if allows else "the policy denies all calls")
        _close(document, draft, scope, ALLOW_NOTHING if allows else DENY_ALL)


def _read_action(document: Document, spec: Fields) -> bool:
    """Return whether a policy allows what its rules match."""
    action = spec.string("action", "ALLOW")
    if action == "CUSTOM" and document.is_applied:
        document.note("spec.action", "CUSTOM has no counterpart, so what the rules match is denied", DENIES_MORE)
        spec.ignore("provider")
    elif action not in ("ALLOW", "DENY"):
        raise spec.refuse("action", f"{action} has no counterpart")
    return action == "ALLOW"


def _add_policy(
    document: Document, draft: Draft, scope: PolicyScope, allows: bool, alternatives: Sequence[Sequence[Condition]]
) -> None:
    """Add the rules of a policy. Raises DocumentRefused, in which case nothing is added."""
    allows_all = allows and not all(alternatives)
    if scope.gateways and not (document.is_applied or allows_all):
        raise document.refuse("spec.selector", _NO_GATEWAYS)
    services = list(require_services(document, scope))
    common: list[Sequence[Condition]] = []
    if WILDCARD in services:  # Wildcard intentions match only callers; the rest needs per-service ones.
        is_common = [not document.is_applied or all(map(_is_about_callers, item)) for item in alternatives]
        common = list(itertools.compress(alternatives, is_common))
        alternatives = [item for item, is_done in zip(alternatives, is_common, strict=True) if not is_done]
        services = list((draft.names.selection(ISTIO_ROOT, {}, True) or Selection(())).services) if alternatives else []
    common_rules = _translate_rules(document, common, allows, Destination())
    if any(rule.requests for rule in common_rules):
        reason = "must not match on requests without a selector: intentions for all services cannot"
        raise document.refuse("spec.rules", reason)
    attributes = {condition.attribute for item in alternatives for condition in item}
    destinations = {
        name: _describe(document, draft, scope, name, "destination.port" in attributes) for name in services
    }
    rules = {
        item: _translate_rules(document, alternatives, allows, item) for item in dict.fromkeys(destinations.values())
    }
    if WILDCARD in (scope.services or ()):
        draft.add_rules(document, [WILDCARD], common_rules)
    for service, destination in destinations.items():
        draft.add_rules(document, [service], rules[destination], scope.labels, scope.partial)
    if allows or alternatives:
        _report_partial(document, scope)
        rule = AccessRule(True, (WILDCARD,)) if allows_all else ALLOW_NOTHING if allows else DENY_ALL
        draft.add_gateway_rule(document, scope.gateways, rule)


def _is_about_callers(condition: Condition) -> bool:
    return condition.attribute.startswith("source.") or not condition.attribute


def _translate_rules(
    document: Document, alternatives: Sequence[Sequence[Condition]], allows: bool, destination: Destination
) -> list[AccessRule]:
    rules, size = [ALLOW_NOTHING] if allows else [], 0
    for conditions in alternatives:
        if (rule := translate_conditions(document, conditions, allows, destination)) is not None:
            rules.append(rule)
            size += len(rule.requests)
            if size > MAX_POLICY_PERMISSIONS:
                raise document.refuse("spec.rules", "generate too many permissions")
    return rules


def _describe(document: Document, draft: Draft, scope: PolicyScope, service: str, needs_ports: bool) -> Destination:
    """Return the properties of one of a policy's services that its rules depend on."""
    main, namespaces = draft.main_service(service), (document.reference.namespace, ISTIO_ROOT)
    applying = [
        item
        for item in draft.authentications
        if (
            item.namespace in namespaces
            if item.services is None
            else main in item.services or WILDCARD in item.services
        )
    ]
    trusted = [
        item
        for item in applying
        if main not in item.partial
        or (len(applying) == 1 and item.labels and item.labels.items() <= scope.labels.items())
    ]
    ports = draft.names.listening_ports(service) if needs_ports else None
    return Destination(
        tuple(issuer for item in applying for issuer in item.issuers),
        tuple(issuer for item in trusted for issuer in item.issuers),
        tuple(ports) if ports else None,
        needs_ports and draft.names.protocol(service) in L7_PROTOCOLS,
    )


# PeerAuthentication


def _translate_peer_authentication(document: Document, draft: Draft) -> None:
    document.mark_restricting()
    scope = None
    try:
        spec = _read_spec(document)
        scope = read_scope(document, draft, spec, reaches_others=False)
        require_services(document, scope)
        mode = _read_mode(document, spec)
        document.reject_unknown()
    except DocumentRefused as refusal:
        document.deny_instead(refusal, "the mode is STRICT")
        scope, mode = scope or namespace_scope(document, draft), "STRICT"
    if scope.gateways:
        document.note("spec.selector", "has no effect on gateways, whose listeners define their TLS")
    if mode != "STRICT":
        document.is_applied = False  # It restricts nothing.
    if mode == "DISABLE":
        raise document.refuse("spec.mtls.mode", "DISABLE has no counterpart: services of the mesh require mutual TLS")
    # A canary's Service has no defaults of its own.
    services = dict.fromkeys(map(draft.main_service, scope.services or ())) if mode != "UNSET" else {}
    if mode == "PERMISSIVE":
        draft.add(document, MeshConfigEntry(allow_enabling_permissive_mutual_tls=True))
        for service in scope.partial:
            document.note("", f"has no effect on {service}, as it selects only some of its Pods", DENIES_MORE)
            services.pop(service, None)
    elif mode == "STRICT":
        _report_partial(document, scope)
    for service in services:
        draft.add_tls_mode(service, TlsMode(scope.selects, PERMISSIVE if mode == "PERMISSIVE" else "strict", document))


def _read_mode(document: Document, spec: Fields) -> str:
    """Read the mode for all ports: STRICT if any port is STRICT."""
    mtls = spec.object("mtls") or Fields({}, "spec.mtls", document)
    mode = mtls.string("mode", "UNSET")
    if mode not in ("STRICT", "PERMISSIVE", "UNSET", "DISABLE"):
        raise mtls.refuse("mode", "must be STRICT, PERMISSIVE or UNSET")
    ports = spec.raw("portLevelMtls") or {}
    if not isinstance(ports, dict) or not all(isinstance(item, dict) for item in ports.values()):
        raise spec.refuse("portLevelMtls", "must have an object for each port")
    for port, item in ports.items():
        for name in sorted(map(str, item.keys() - {"mode"})):
            document.reject(f"spec.portLevelMtls.{port}.{name}", UNKNOWN)
    modes = [item.get("mode") or "UNSET" for item in ports.values()]
    if all(item in (mode, "UNSET") for item in modes):
        return mode
    mode = "STRICT" if "STRICT" in modes else mode
    document.note("spec.portLevelMtls", f"has no counterpart, so the mode of all ports is {mode}", DENIES_MORE)
    return mode


# RequestAuthentication


def _translate_request_authentication(document: Document, draft: Draft) -> None:
    """Translate issuers. Their services respond to invalid tokens with 401; only AuthorizationPolicies require one."""
    document.mark_restricting()
    scope = None
    try:
        spec = _read_spec(document)
        scope = read_scope(document, draft, spec)
        if scope.gateways and not document.is_applied:
            raise document.refuse("spec.selector", _NO_GATEWAYS)
        rules = spec.objects("jwtRules")
        providers, issuers = [], []
        for number, rule in enumerate(rules, 1):
            name = document.reference.name + (f"-{number}" if len(rules) > 1 else "")
            providers.append(_read_provider(rule, draft.names.provider(document.reference.namespace, name)))
            split_claims = _SPLIT_CLAIMS.union(rule.strings("spaceDelimitedClaims"))
            issuers.append(Issuer(providers[-1].name, providers[-1].issuer, split_claims))
        document.reject_unknown()
        if providers and scope.services is None:
            field, reason = "spec.selector", f"is required: the services in {document.reference.namespace} are unknown"
            if scope.selects:
                field, reason = "spec.selector.matchLabels", "must be one label, app, with the name of a service"
            document.reject(field, reason)
        draft.add(document, *providers)
    except DocumentRefused as refusal:
        document.deny_instead(refusal, "all calls to its services are denied")
        _close(document, draft, scope, DENY_ALL)
        return
    if not providers:
        return
    _report_partial(document, scope)
    draft.add_gateway_rule(document, scope.gateways, DENY_ALL)
    services = dict.fromkeys(map(draft.main_service, scope.services or ()))
    known = None if scope.services is None else services
    namespace = document.reference.namespace
    draft.authentications.append(Authentication(tuple(issuers), namespace, known, scope.partial, scope.labels))
    for provider in providers:
        headers = [item.header for item in provider.locations or () if item.header is not None]
        tokens = [Token(provider.name, item.name, item.value_prefix) for item in headers]
        for service in services:
            for token in tokens if provider.locations else [Token(provider.name)]:
                draft.add_token(document, [service], token._replace(is_partial=service in scope.partial), scope.selects)
            draft.add_extension(document, service, EnvoyExtension(name=JWT, arguments={"Providers": [provider.name]}))


def _read_provider(rule: Fields, name: str) -> JWTProviderConfigEntry:
    issuer = rule.required("issuer")
    forwards = rule.flag("forwardOriginalToken")
    locations = [
        JWTLocation(
            header=JWTLocationHeader(name=item.required("name"), value_prefix=item.string("prefix"), forward=forwards)
        )
        for item in rule.objects("fromHeaders")
    ]
    locations += [JWTLocation(query_param=JWTLocationQueryParam(name=item)) for item in rule.strings("fromParams")]
    locations += [JWTLocation(cookie=JWTLocationCookie(name=item)) for item in rule.strings("fromCookies")]
    if forwards and not locations:
        locations = [JWTLocation(header=JWTLocationHeader(name="Authorization", value_prefix="Bearer ", forward=True))]
    payload = rule.string("outputPayloadToHeader")
    if payload and not forwards:  # Proxies verify twice; the second pass removes the header and finds no token.
        rule.document.note(rule.path_of("outputPayloadToHeader"), "is set only with forwardOriginalToken")
    if rule.raw("outputClaimToHeaders"):
        rule.document.reject(rule.path_of("outputClaimToHeaders"), "has no counterpart, and callers could forge them")
    if payload and isinstance(keys := rule.peek("jwks"), str) and keys and not _has_keys(keys):
        # Proxies leave such a provider out, and so would not remove its header from requests.
        rule.document.reject(rule.path_of("jwks"), f"has no valid key, and callers could forge the header {payload}")
    provider = JWTProviderConfigEntry(
        kind=EntryKind.JWT_PROVIDER,
        name=name,
        issuer=issuer,
        audiences=rule.strings("audiences") or None,
        locations=locations or None,
        json_web_key_set=_read_keys(rule),
        forwarding=JWTForwardingConfig(header_name=payload) if payload else None,
    )
    try:
        normalize_provider(provider)
    except RpcError as error:
        raise rule.refuse("", f"generates an invalid entry jwt-provider/{name}: {error.text}") from None
    return provider


def _has_keys(text: str) -> bool:
    try:
        PyJWKSet.from_json(text)
    except (PyJWTError, ValueError, TypeError, AttributeError, KeyError, RecursionError):
        return False
    return True


def _read_keys(rule: Fields) -> JSONWebKeySet:
    local = rule.string("jwks")
    if local:
        rule.report_unsupported("has no effect together with jwks", "jwksUri", "jwks_uri", "timeout")
        return JSONWebKeySet(local=LocalJWKS(jwks=base64.b64encode(local.encode("utf-8", "replace")).decode()))
    timeout = rule.duration("timeout")
    uri = rule.string("jwksUri")
    if not uri:
        raise rule.refuse("jwksUri", "is required, unless jwks has the keys")
    return JSONWebKeySet(remote=RemoteJWKS(uri=uri, request_timeout_ms=timeout // 1_000_000))


KINDS = {
    (GROUP, "RequestAuthentication"): _translate_request_authentication,
    (GROUP, "PeerAuthentication"): _translate_peer_authentication,
    (GROUP, "AuthorizationPolicy"): _translate_authorization_policy,
}
