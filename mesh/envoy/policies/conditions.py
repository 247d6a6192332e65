"""Translates the conditions of policies into formulas of Envoy's matchers.

Source: Istio's reference of AuthorizationPolicy, and the matchers that its proxies get.
"""

import ipaddress
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from mesh import naming
from mesh.computed_headers import Claim, Pattern, parse_pattern
from mesh.envoy.http.jwt import match_claim_patterns, match_metadata, match_string
from mesh.envoy.policies.formulas import from_message
from mesh.envoy.rbac import match_trust_domain
from mesh.naming import ACCOUNT_DOMAIN, ANY_SEGMENT
from mesh.policies import conditions as keys
from mesh.policies.authorization import AttributeMatch, Authorization
from mesh.policies.formulas import Formula, Term, all_of, any_of, negate
from mesh.policies.identities import matches_peer, name_patterns

_ADDRESS_FIELDS = {
    keys.SOURCE_IP: "direct_remote_ip",
    keys.REMOTE_IP: "remote_ip",
    keys.DESTINATION_IP: "destination_ip",
}
_CLAIMS = {keys.AUDIENCES: ("aud",), keys.PRESENTER: ("azp",)}
_LISTS_OF_WORDS = (("scope",), ("permission",))
_ANY = Pattern("any", "")
_ALTERNATIVES = 32
"""The most alternatives in one regular expression, whose size Envoy limits."""


def match_values(
    authorization: Authorization, provider: str, condition: AttributeMatch, values: Sequence[str]
) -> Formula:
    """Return whether the attribute of a condition matches one of some values, given the token of `provider`, if any."""
    attribute = condition.attribute
    if attribute in keys.IDENTITY_KEYS:
        return _match_identity(authorization, attribute, values)
    if attribute in keys.TOKEN_KEYS:
        return bool(provider) and _match_token(authorization, provider, condition, values)
    return any_of(Term(_matcher(condition, value)) for value in values)


def _matcher(condition: AttributeMatch, value: str) -> dict[str, Any]:
    attribute = condition.attribute
    if attribute in _ADDRESS_FIELDS:
        block = ipaddress.ip_network(value, strict=False)
        cidr = {"address_prefix": str(block.network_address), "prefix_len": {"value": block.prefixlen}}
        return {_ADDRESS_FIELDS[attribute]: cidr}
    if attribute in (keys.PATH_REGEX, keys.HEADER_REGEX):
        text: dict[str, Any] = {"safe_regex": {"regex": value}}
    elif attribute == keys.PATH and keys.is_template(value):
        text = {"safe_regex": {"regex": keys.template_expression(value)}}
    else:
        text = match_string(parse_pattern(value))
    if attribute == keys.SERVER_NAME:
        return {"requested_server_name": text}
    if attribute in (keys.PATH, keys.PATH_REGEX):
        return {"url_path": {"path": text}}
    name = {keys.METHOD: ":method", keys.HOST: "host"}.get(attribute) or condition.names[0].lower()
    name = ":authority" if name == "host" else name
    if value == "*":
        return {"header": {"name": name, "present_match": True}}
    return {"header": {"name": name, "string_match": {**text, "ignore_case": attribute == keys.HOST}}}


# Identities


def _has_name(expressions: Iterable[str]) -> Formula:
    """Return whether one of the names in the caller's certificate matches one of some expressions."""
    unique = list(dict.fromkeys(expressions))
    joined = ("|".join(unique[start : start + _ALTERNATIVES]) for start in range(0, len(unique), _ALTERNATIVES))
    return any_of(Term({"authenticated": {"principal_name": {"safe_regex": {"regex": regex}}}}) for regex in joined)


def _account_expression(namespace: str, name: str, trust_domain: str = re.escape(ACCOUNT_DOMAIN)) -> str:
    return naming.account_pattern(trust_domain, namespace, name)


def _peer_expressions(authorization: Authorization, attribute: str, values: Sequence[str]) -> Iterator[str]:
    for _, domain in authorization.peers:
        if any(matches_peer(attribute, value, domain) for value in values):
            yield naming.trust_domain_pattern(domain)


def is_of_peer(authorization: Authorization) -> Formula:
    """Return whether a peer's CA may have issued the certificate, and with it any other name that it has."""
    return any_of(Term(match_trust_domain(domain)) for _, domain in authorization.peers)


def _match_identity(authorization: Authorization, attribute: str, values: Sequence[str]) -> Formula:
    if authorization.plain:
        return False
    if authorization.foreign:
        return _has_name(
            _foreign_expression(attribute, value) for value in values if attribute not in keys.SERVICE_KEYS
        )
    domain = authorization.trust_domain
    patterns = list(filter(None, (name_patterns(attribute, value) for value in values)))
    is_matched = _has_name(naming.service_pattern(domain, item.name, item.namespace) for item in patterns)
    if attribute != keys.SERVICE:
        has_account = _has_name([_account_expression(ANY_SEGMENT, ANY_SEGMENT)])
        by_account = attribute not in keys.SERVICE_KEYS and _has_name(_account_expression(*item) for item in patterns)
        is_matched = any_of((by_account, all_of((is_matched, negate(has_account)))))
    is_local = all_of((is_matched, negate(is_of_peer(authorization))))
    return any_of((is_local, _has_name(_peer_expressions(authorization, attribute, values))))


def _foreign_expression(attribute: str, value: str) -> str:
    """Return the expression for a certificate from outside the mesh, whose names count as they are."""
    if attribute == keys.ACCOUNT:
        namespace, _, name = value.partition("/")
        return _account_expression(re.escape(namespace), re.escape(name), ANY_SEGMENT)
    if attribute == keys.PRINCIPAL:
        kind, text = parse_pattern(value)
        forms = {"exact": "{}", "prefix": "{}.*", "suffix": ".*{}"}
        return naming.uri_pattern(forms[kind].format(re.escape(text))) if kind in forms else ".+"
    segment = "[^/]*".join(map(re.escape, value.split("*")))
    return naming.uri_pattern(f"{segment}/.*") if attribute == keys.TRUST_DOMAIN else naming.namespace_pattern(segment)


def identity_expressions(authorization: Authorization, condition: AttributeMatch) -> Iterator[str]:
    """Yield expressions of which a name in a certificate of the mesh must match one, to match a condition's values."""
    for item in filter(None, (name_patterns(condition.attribute, value) for value in condition.values)):
        yield naming.service_pattern(authorization.trust_domain, item.name, item.namespace)
        if condition.attribute not in keys.SERVICE_KEYS:
            yield _account_expression(*item)
    yield from _peer_expressions(authorization, condition.attribute, condition.values)


# Tokens


def _match_token(
    authorization: Authorization, provider: str, condition: AttributeMatch, values: Sequence[str]
) -> Formula:
    if condition.attribute == keys.REQUEST_PRINCIPAL:
        return any_of(_match_request_principal(provider, value) for value in values)
    path = _CLAIMS.get(condition.attribute, condition.names)
    is_list = path in _LISTS_OF_WORDS or ".".join(path) in authorization.space_delimited_claims
    return from_message(match_claim_patterns(Claim(provider, path, tuple(values), split=is_list)))


def _match_request_principal(provider: str, value: str) -> Formula:
    """Match `ISSUER/SUBJECT`, which Istio splits at the last slash."""
    kind, text = parse_pattern(value)
    issuer, slash, subject = text.rpartition("/")
    if kind == "prefix":
        patterns = (Pattern("exact", issuer), Pattern(kind, subject)) if slash else (Pattern(kind, text), _ANY)
    else:
        patterns = Pattern(kind, issuer), Pattern("exact" if slash else kind, subject)
    return all_of(
        Term(
            match_metadata(
                provider, (claim,), {"string_match": match_string(item if item.text or item.kind == "exact" else _ANY)}
            )
        )
        for claim, item in zip(("iss", "sub"), patterns, strict=True)
    )
