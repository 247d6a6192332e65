"""Translates Istio's access rules: AuthorizationPolicy, PeerAuthentication, RequestAuthentication.

A condition without a counterpart in intentions is never just dropped. A rule that allows is dropped with it, so that
less is allowed; for one that denies, the whole document is refused.
"""

import base64
import re
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from mesh.documents.access import WILDCARD, AccessRule, compose_permission
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft, TlsMode
from mesh.documents.names import ISTIO_ROOT
from mesh.documents.tokens import Token
from mesh.extensions.rules import JWT
from mesh.intentions import PLAIN_CALLERS
from model.structs.catalog import EnvoyExtension
from model.structs.config_entries import MeshConfigEntry
from model.structs.intentions import (
    IntentionHTTPHeaderPermission,
    IntentionHTTPPermission,
    IntentionJWTClaimVerification,
    IntentionJWTProvider,
    IntentionJWTRequirement,
)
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
METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE")
MAX_PERMISSIONS = 1000
"""Maximum number of permissions that one rule may need for each of its sources."""
_HEADER = re.compile(r"request\.headers\[(.+)\]")
_CLAIM = re.compile(r"request\.auth\.claims((?:\[[^\[\]]+\])+)")
_EVERY_PATH = {"path_prefix": "/"}


class _UnsupportedCondition(Exception):
    """A condition without a counterpart: its field, and the reason."""


def _translate_authorization_policy(document: Document, draft: Draft) -> None:
    spec = document.fields.object("spec") or Fields({}, "spec", document)
    if str(document.annotations.get(DRY_RUN)).lower() == "true":
        document.note("", f"has no effect, as {DRY_RUN} asks; and what it would deny is not logged")
        document.fields.ignore()
        return
    action = spec.string("action", "ALLOW")
    if action not in ("ALLOW", "DENY"):
        raise spec.refuse("action", f"{action} has no counterpart")
    services = _read_workloads(document, draft, spec)
    allows = action == "ALLOW"
    rules = [AccessRule(True, ())] if allows else []
    for fields in spec.objects("rules"):
        try:
            rules += _read_rules(draft, fields, allows)
        except _UnsupportedCondition as error:
            field, reason = error.args
            if not allows:
                raise document.refuse(field, f"{reason}, and without it more would be denied") from None
            document.note(field, f"{reason}, so this rule allows nothing")
            fields.ignore()
    if WILDCARD in services and any(rule.requests for rule in rules):
        raise spec.refuse("rules", "must not judge requests without a selector: intentions for all services cannot")
    draft.add_rules(document, services, rules)


def _read_workloads(document: Document, draft: Draft, spec: Fields) -> Sequence[str]:
    """Return the services that a policy applies to."""
    namespace = document.reference.namespace
    if targets := _read_targets(spec):
        for target in targets:
            if target.string("kind") != "Service":
                raise target.refuse("kind", "has no counterpart other than Service")
        return [draft.names.service(namespace, target.required("name")) for target in targets]
    selector = spec.object("selector")
    labels = selector.mapping("matchLabels") if selector is not None else {}
    if labels:
        services = draft.names.selected(namespace, labels)
        if services is None:
            raise document.refuse("spec.selector.matchLabels", "must be one label, app, with the name of a service")
        _report_unselected(document, services)
        return services
    all_services = [WILDCARD] if namespace == ISTIO_ROOT else draft.names.inside(namespace)
    if all_services is None:
        raise document.refuse("spec.selector", f"is required: the services in {namespace} are unknown")
    return all_services


def _read_targets(spec: Fields) -> list[Fields]:
    targets = [*spec.objects("targetRefs"), *([target] if (target := spec.object("targetRef")) is not None else [])]
    for target in targets:
        target.ignore("group")
    return targets


def _report_unselected(document: Document, services: Sequence[str]) -> None:
    """Report a document that applies to no service, as its author relies on it."""
    if not services:
        document.note("spec.selector.matchLabels", "has no effect: no Service has all of these labels in its selector")


def _read_rules(draft: Draft, fields: Fields, allows: bool) -> Iterator[AccessRule]:
    """Yield one access rule for each source, which allows or denies the operations."""
    sources = []
    for item in fields.objects("from"):
        source = item.object("source")
        if source is None:
            raise item.refuse("source", "is required")
        needs_identity = bool(source.peek("principals") or source.peek("namespaces"))
        callers, excepted = _read_callers(draft, source), _read_principals(draft, source, "notPrincipals")
        if needs_identity:
            excepted.append(PLAIN_CALLERS)
        elif WILDCARD in excepted:  # Only those without an identity remain.
            callers, excepted = [PLAIN_CALLERS], []
        sources.append((callers, excepted, _read_tokens(draft, source)))
        _require_all_read(source)
    headers, claims = _read_conditions(fields)
    requests = _read_requests(fields, headers)
    for callers, excepted, tokens in sources or [([WILDCARD], [], [])]:
        for field, path, values in claims:
            accepted_tokens = tokens or _find_issuers(draft, fields.document, field)
            if len(accepted_tokens) * len(values) > MAX_PERMISSIONS:
                raise fields.refuse("when", "has too many combinations")
            tokens = [_add_claim(item, path, value) for item in accepted_tokens for value in values]
        requirements: list[IntentionJWTRequirement | None] = [
            IntentionJWTRequirement(providers=[item]) for item in tokens
        ]
        requests_or_all = requests or ([IntentionHTTPPermission(path_prefix="/")] if requirements else [])
        if len(requests_or_all) * len(requirements) > MAX_PERMISSIONS:
            raise fields.refuse("", "has too many combinations of operations and tokens")
        permissions = [
            compose_permission(allows, http, jwt) for http in requests_or_all for jwt in requirements or [None]
        ]
        yield AccessRule(allows, tuple(callers), tuple(permissions), tuple(excepted))


def _require_all_read(fields: Fields) -> None:
    for name in fields.names():
        raise _UnsupportedCondition(fields.path_of(name), "has no counterpart")


def _read_callers(draft: Draft, source: Fields) -> list[str]:
    principals, namespaces = _read_principals(draft, source, "principals"), source.strings("namespaces")
    if not namespaces:
        return principals or [WILDCARD]
    inside: list[str] = []
    for namespace in namespaces:
        services = draft.names.inside(namespace)
        if services is None:
            raise _UnsupportedCondition(
                source.path_of("namespaces"), "has no counterpart: which services are there is not known"
            )
        inside += services
    if not principals or WILDCARD in principals:
        return inside
    return principals if WILDCARD in inside else [principal for principal in principals if principal in inside]


def _read_principals(draft: Draft, source: Fields, name: str) -> list[str]:
    services = []
    for text in source.strings(name):
        service = WILDCARD if text == WILDCARD else draft.names.principal(text)
        if service is None:
            raise _UnsupportedCondition(
                source.path_of(name), f"has no counterpart for {text!r}, which is not one service account"
            )
        services.append(service)
    return services


def _read_tokens(draft: Draft, source: Fields) -> list[IntentionJWTProvider]:
    """Read the accepted tokens, of which a request must have one: "issuer/subject", with * for any."""
    result = []
    for text in source.strings("requestPrincipals"):
        issuer, _, subject = text.rpartition("/") if text != WILDCARD else ("", "", WILDCARD)
        issued = _find_issuers(draft, source.document, source.path_of("requestPrincipals"), issuer)
        result += issued if subject == WILDCARD else [_add_claim(token, ["sub"], subject) for token in issued]
    return result


def _find_issuers(draft: Draft, document: Document, field: str, issuer: str = "") -> list[IntentionJWTProvider]:
    # Another namespace may define keys of its own for the same issuer.
    trusted = (document.reference.namespace, ISTIO_ROOT)
    names = [
        name
        for name, (provider_issuer, namespace) in draft.issuers.items()
        if issuer in ("", provider_issuer) and namespace in trusted
    ]
    if not names:
        raise _UnsupportedCondition(
            field, f"has no counterpart without a RequestAuthentication for {issuer or 'any issuer'}"
        )
    return [IntentionJWTProvider(name=name) for name in names]


def _add_claim(token: IntentionJWTProvider, path: list[str], value: str) -> IntentionJWTProvider:
    claim = IntentionJWTClaimVerification(path=path, value=value)
    return msgspec.structs.replace(token, verify_claims=[*(token.verify_claims or ()), claim])


def _read_conditions(
    fields: Fields,
) -> tuple[list[IntentionHTTPHeaderPermission], list[tuple[str, list[str], list[str]]]]:
    """Read further conditions: on headers, and on claims of tokens (field, path into the token, allowed values)."""
    headers: list[IntentionHTTPHeaderPermission] = []
    claims = []
    for condition in fields.objects("when"):
        key, values = condition.required("key"), condition.strings("values")
        header, claim = _HEADER.fullmatch(key), _CLAIM.fullmatch(key)
        if header is not None:
            others = condition.strings("notValues")
            if not values and not others:
                raise condition.refuse("values", "is required")
            headers += _compose_header_permissions(header[1], values, others)
        elif claim is not None and values:
            claims.append((condition.path_of("key"), claim[1][1:-1].split("]["), values))
        else:
            raise _UnsupportedCondition(condition.path_of("key"), f"has no counterpart for {key}")
        _require_all_read(condition)
    return headers, claims


def _read_requests(fields: Fields, headers: list[IntentionHTTPHeaderPermission]) -> list[IntentionHTTPPermission]:
    """Return the requests that a rule applies to; none when it applies to connections."""
    permissions: list[dict[str, Any]] = []
    for item in fields.objects("to"):
        operation = item.object("operation")
        if operation is None:
            raise item.refuse("operation", "is required")
        permissions += _read_operation(operation)
    if headers:
        permissions = [{**item, "header": [*item.get("header", ()), *headers]} for item in permissions or [{}]]
    return [IntentionHTTPPermission(**(item or _EVERY_PATH)) for item in permissions]


def _read_operation(operation: Fields) -> Iterator[dict[str, Any]]:
    paths, methods = operation.strings("paths"), operation.strings("methods")
    excluded, hosts = operation.strings("notMethods"), operation.strings("hosts")
    _require_all_read(operation)
    if excluded and not set(methods or METHODS) - set(excluded):
        raise operation.refuse("notMethods", "leaves no method")
    methods = (
        [method for method in METHODS if method not in excluded and method in (methods or METHODS)]
        if excluded
        else methods
    )
    common: dict[str, Any] = {} if not methods or WILDCARD in methods else {"methods": methods}
    if hosts:
        pattern = "|".join(f"{_wildcard_expression(host.lower())}(:[0-9]+)?" for host in hosts)
        common["header"] = [IntentionHTTPHeaderPermission(name=":authority", regex=f"(?i)({pattern})")]
    for path in paths or [""]:
        yield {**common, **(_translate_path(path) if path else {})}


def _translate_path(text: str) -> dict[str, str]:
    """Translate Istio's form of a path: * at one of its ends, {*} for a segment, {**} for any."""
    if "{" in text:
        parts = re.split(r"(\{\*\*\}|\{\*\})", text)
        kinds = {"{**}": ".*", "{*}": "[^/]+"}
        return {"path_regex": "".join(kinds.get(part) or re.escape(part) for part in parts)}
    if text == WILDCARD:
        return dict(_EVERY_PATH)
    if text.endswith(WILDCARD):
        return {"path_prefix": text[:-1]}
    if text.startswith(WILDCARD):
        return {"path_regex": f".*{re.escape(text[1:])}"}
    return {"path_exact": text}


def _wildcard_expression(text: str) -> str:
    return "".join(".*" if part == WILDCARD else re.escape(part) for part in re.split(r"(\*)", text))


def _compose_header_permissions(
    name: str, values: Sequence[str], others: Sequence[str]
) -> Iterator[IntentionHTTPHeaderPermission]:
    if values:
        yield _compose_header_permission(name, values, invert=False)
    if others:
        yield _compose_header_permission(name, others, invert=True)


def _compose_header_permission(name: str, values: Sequence[str], invert: bool) -> IntentionHTTPHeaderPermission:
    if list(values) == [WILDCARD]:
        return IntentionHTTPHeaderPermission(name=name, present=True, invert=invert)
    if len(values) == 1 and WILDCARD not in values[0]:
        return IntentionHTTPHeaderPermission(name=name, exact=values[0], invert=invert)
    return IntentionHTTPHeaderPermission(name=name, regex="|".join(map(_wildcard_expression, values)), invert=invert)


# PeerAuthentication


def _translate_peer_authentication(document: Document, draft: Draft) -> None:
    spec = document.fields.object("spec") or Fields({}, "spec", document)
    selects = bool(spec.peek("selector"))
    services = _read_workloads(document, draft, spec)
    mtls = spec.object("mtls") or Fields({}, "spec.mtls", document)
    mode = mtls.string("mode", "UNSET")
    if mode == "DISABLE":
        raise mtls.refuse("mode", "DISABLE has no counterpart: services of the mesh take mutual TLS")
    if mode not in ("STRICT", "PERMISSIVE", "UNSET"):
        raise mtls.refuse("mode", "must be STRICT, PERMISSIVE or UNSET")
    if mode == "PERMISSIVE":
        draft.add(document, MeshConfigEntry(allow_enabling_permissive_mutual_tls=True))
    # A canary's Service has no defaults of its own.
    for service in dict.fromkeys(map(draft.main_service, services)) if mode != "UNSET" else ():
        draft.add_tls_mode(service, TlsMode(selects, mode.lower(), document))


# RequestAuthentication


def _translate_request_authentication(document: Document, draft: Draft) -> None:
    """Translate issuers. Their services respond to invalid tokens with 401; only AuthorizationPolicies require one."""
    spec = document.fields.object("spec") or Fields({}, "spec", document)
    services, alone = _read_verifying_services(document, draft, spec)
    rules = spec.objects("jwtRules")
    for number, rule in enumerate(rules, 1):
        name = document.reference.name + (f"-{number}" if len(rules) > 1 else "")
        issuer = rule.required("issuer")
        forwards = rule.flag("forwardOriginalToken")
        locations = [
            JWTLocation(
                header=JWTLocationHeader(
                    name=item.required("name"), value_prefix=item.string("prefix"), forward=forwards
                )
            )
            for item in rule.objects("fromHeaders")
        ]
        locations += [JWTLocation(query_param=JWTLocationQueryParam(name=item)) for item in rule.strings("fromParams")]
        locations += [JWTLocation(cookie=JWTLocationCookie(name=item)) for item in rule.strings("fromCookies")]
        if forwards and not locations:
            default_header = JWTLocationHeader(name="Authorization", value_prefix="Bearer ", forward=True)
            locations = [JWTLocation(header=default_header)]
        payload = rule.string("outputPayloadToHeader")
        provider = JWTProviderConfigEntry(
            kind="jwt-provider",
            name=name,
            issuer=issuer,
            audiences=rule.strings("audiences") or None,
            locations=locations or None,
            json_web_key_set=_read_keys(rule),
            forwarding=JWTForwardingConfig(header_name=payload) if payload else None,
        )
        draft.add(document, provider)
        draft.issuers[name] = issuer, document.reference.namespace
        headers = [item.header for item in locations if item.header is not None]
        tokens = [Token(name, item.name, item.value_prefix) for item in headers] if locations else [Token(name)]
        for token in tokens:
            draft.add_token(document, services, token, alone)
        for service in dict.fromkeys(map(draft.main_service, services)):
            draft.add_extension(document, service, EnvoyExtension(name=JWT, arguments={"Providers": [name]}))


def _read_verifying_services(document: Document, draft: Draft, spec: Fields) -> tuple[Sequence[str], bool]:
    """Return the services that refuse invalid tokens, and whether they do so without any policy."""
    namespace, selector = document.reference.namespace, spec.object("selector")
    labels = selector.mapping("matchLabels") if selector is not None else {}
    if targets := _read_targets(spec):
        services = []
        for target in targets:
            if target.string("kind") == "Service":
                services.append(draft.main_service(draft.names.service(namespace, target.required("name"))))
            else:
                target.report_unsupported("has no counterpart other than a Service, so it has no effect")
        return services, True
    if not labels:
        return [WILDCARD] if namespace == ISTIO_ROOT else draft.names.inside(namespace) or [], False
    selected = draft.names.selected(namespace, labels)
    if selected is None:
        reason = "is not one label, app, so only policies that ask for tokens look at them"
        document.note("spec.selector.matchLabels", reason)
    else:
        _report_unselected(document, selected)
    return list(dict.fromkeys(map(draft.main_service, selected or ()))), True


def _read_keys(rule: Fields) -> JSONWebKeySet:
    local = rule.string("jwks")
    if local:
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
