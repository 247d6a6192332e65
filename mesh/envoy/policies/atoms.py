"""Translates the atoms of a decision into formulas of Envoy's matchers.

Source: Istio's reference of AuthorizationPolicy, and the matchers that its proxies get.
"""

import hashlib
import ipaddress
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from mesh import naming
from mesh.computed_headers import Claim, Pattern, parse_header, parse_pattern
from mesh.envoy.http.jwt import match_claim_patterns, match_metadata, match_string, require_any_token
from mesh.envoy.http.matchers import header_matcher, method_matcher
from mesh.envoy.http.route_filters import RBAC
from mesh.envoy.policies.formulas import from_message
from mesh.intentions import WILDCARD
from mesh.naming import ACCOUNT_DOMAIN, ANY_SEGMENT
from mesh.policies import conditions as keys
from mesh.policies.authorization import Authorization, Authorizer
from mesh.policies.decision import Atom, HasValue, IsApproved, IsFrom, IsRequest
from mesh.policies.formulas import UNKNOWN, Formula, Term, all_of, any_of, negate
from mesh.policies.identities import matches_peer, may_match_domain, name_patterns
from mesh.requests import HeaderMatch, JwtRequirement, RequestMatch
from model.namespaces import spelled
from model.structs.catalog import ServiceRef

NETWORK_RBAC = "envoy.filters.network.rbac"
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


def translate_atom(authorization: Authorization, http: bool, atom: Atom) -> Formula:
    """Return the matchers for an atom, in the rules for requests or for connections."""
    match atom:
        case IsFrom(peer, source):
            domain = _domain_of(authorization, peer)
            is_direct = _match_name(_service_expression(domain, source)) if source else match_trust_domain(domain)
            names = (
                _service_expression(item, source) if source else naming.trust_domain_pattern(item)
                for name, item in authorization.relayed
                if name == peer
            )
            return _or_relayed(authorization, http, is_direct, names)
        case HasValue(attribute, values=values):
            if attribute in keys.IDENTITY_KEYS:
                domains = (domain for _, domain in authorization.relayed)
                matching = (item for item in domains if any(matches_peer(attribute, value, item) for value in values))
                has_value = _match_identity(authorization, attribute, values)
                return _or_relayed(authorization, http, has_value, map(naming.trust_domain_pattern, matching))
            if attribute in keys.TOKEN_KEYS:
                return _match_token(authorization, atom)
            return UNKNOWN if attribute == keys.PORT else any_of(Term(_matcher(atom, value)) for value in values)
        case IsRequest(match, denies):
            methods = [Term({"header": method_matcher(match.methods)})] if match.methods else []
            return all_of((_match_path(match, denies), *map(_match_header, match.headers), *methods))
        case IsApproved(policy):  # A chain without the filters for the service, such as a retired one, sets no mark.
            mark = policy.authorizer and match_mark(policy.authorizer, http)
            return bool(mark) and Term({"sourced_metadata": {"metadata_matcher": mark}})
        case JwtRequirement():
            return from_message(require_any_token([atom]))


def mark_prefix(authorizer: Authorizer) -> str:
    """Return the prefix of the statistics and the metadata about the calls that need an authorization service."""
    return f"custom_{hashlib.blake2b(authorizer.arguments.encode(), digest_size=4).hexdigest()}_"


def match_mark(authorizer: Authorizer, http: bool) -> dict[str, object]:
    """Return the condition on metadata under which an authorization service is asked."""
    return {
        "filter": RBAC if http else NETWORK_RBAC,
        "path": [{"key": f"{mark_prefix(authorizer)}shadow_engine_result"}],
        "value": {"string_match": {"exact": "denied"}},
    }


# Requests and connections


def _match_path(match: RequestMatch, ignore_case: bool) -> Formula:
    if match.path_exact or match.path_prefix:
        path = {"exact": match.path_exact} if match.path_exact else {"prefix": match.path_prefix}
        return Term({"url_path": {"path": {**path, "ignore_case": ignore_case}}})
    regex = f"(?i:{match.path_regex})" if ignore_case else match.path_regex
    return not match.path_regex or Term({"url_path": {"path": {"safe_regex": {"regex": regex}}}})


def _match_header(header: HeaderMatch) -> Formula:
    computed = parse_header(header)
    if computed is None or not isinstance(computed.condition, Claim):
        return Term({"header": header_matcher(header)})
    has_claim = from_message(match_claim_patterns(computed.condition))
    return has_claim if computed.holds else negate(has_claim)


def _matcher(atom: HasValue, value: str) -> dict[str, Any]:
    attribute = atom.attribute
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
    name = {keys.METHOD: ":method", keys.HOST: "host"}.get(attribute) or atom.names[0].lower()
    name = ":authority" if name == "host" else name
    if value == "*":
        return {"header": {"name": name, "present_match": True}}
    return {"header": {"name": name, "string_match": {**text, "ignore_case": attribute == keys.HOST}}}


# Identities


def _or_relayed(authorization: Authorization, http: bool, is_direct: Formula, expressions: Iterable[str]) -> Formula:
    """Extend a condition on certificates to relayed callers. A mesh gateway then counts only as the one it names."""
    if not (http and authorization.relayed):
        return is_direct
    is_own = all_of((is_direct, negate(match_gateway(authorization))))
    return any_of((is_own, match_relayed(authorization, expressions)))


def match_gateway(authorization: Authorization) -> Term:
    """Return whether the certificate is that of our mesh gateways."""
    return Term({"authenticated": {"principal_name": {"prefix": naming.gateway_prefix(authorization.trust_domain)}}})


def match_relayed(authorization: Authorization, expressions: Iterable[str]) -> Formula:
    """Return whether one of our mesh gateways makes a request for a caller whose name matches some expression."""
    patterns = ({"safe_regex": {"regex": naming.relayed_caller_pattern(item)}} for item in expressions)
    headers = (Term({"header": {"name": naming.RELAYED_CALLER_HEADER, "string_match": item}}) for item in patterns)
    return all_of((match_gateway(authorization), any_of(headers)))


def _has_name(expressions: Iterable[str]) -> Formula:
    """Return whether one of the names in the caller's certificate matches one of some expressions."""
    unique = list(dict.fromkeys(expressions))
    joined = ("|".join(unique[start : start + _ALTERNATIVES]) for start in range(0, len(unique), _ALTERNATIVES))
    return any_of(map(_match_name, joined))


def _match_name(expression: str) -> Term:
    return Term({"authenticated": {"principal_name": {"safe_regex": {"regex": expression}}}})


def match_trust_domain(trust_domain: str) -> Term:
    """Return whether a certificate has a name in a trust domain, whatever bytes follow."""
    return Term({"authenticated": {"principal_name": {"prefix": naming.trust_domain_prefix(trust_domain)}}})


def _domain_of(authorization: Authorization, peer: str) -> str:
    """That of an unknown peer is "", which no certificate has."""
    return dict(authorization.remotes).get(peer, "") if peer else authorization.trust_domain


def _service_expression(trust_domain: str, source: ServiceRef) -> str:
    parts = source.name, spelled(source.namespace)
    name, namespace = (ANY_SEGMENT if part == WILDCARD else naming.name_pattern(part) for part in parts)
    return naming.service_pattern(trust_domain, name, namespace)


def _account_expression(namespace: str, name: str, trust_domain: str = re.escape(ACCOUNT_DOMAIN)) -> str:
    return naming.account_pattern(trust_domain, namespace, name)


def _peer_expressions(authorization: Authorization, attribute: str, values: Sequence[str]) -> Iterator[str]:
    for _, domain in authorization.peers:
        if any(matches_peer(attribute, value, domain) for value in values):
            yield naming.trust_domain_pattern(domain)


def _match_identity(authorization: Authorization, attribute: str, values: Sequence[str]) -> Formula:
    if authorization.foreign:
        return _has_name(foreign_expression(attribute, value) for value in values if attribute not in keys.SERVICE_KEYS)
    domain = authorization.trust_domain
    patterns = list(filter(None, (name_patterns(attribute, value) for value in values)))
    is_matched = _has_name(naming.service_pattern(domain, item.name, item.namespace) for item in patterns)
    if attribute != keys.SERVICE:
        has_account = _has_name([_account_expression(ANY_SEGMENT, ANY_SEGMENT)])
        by_account = attribute not in keys.SERVICE_KEYS and _has_name(_account_expression(*item) for item in patterns)
        is_matched = any_of((by_account, all_of((is_matched, negate(has_account)))))
    # A peer's CA may have given a certificate any further name.
    is_local = all_of((is_matched, negate(any_of(match_trust_domain(domain) for _, domain in authorization.remotes))))
    federated = (_match_federated(domain, attribute, values) for domain in authorization.federated)
    return any_of((is_local, _has_name(_peer_expressions(authorization, attribute, values)), *federated))


def _match_federated(domain: str, attribute: str, values: Sequence[str]) -> Formula:
    if any(matches_peer(attribute, value, domain) for value in values):
        return match_trust_domain(domain)
    principals = (value for value in values if attribute == keys.PRINCIPAL and may_match_domain(value, domain))
    return all_of((match_trust_domain(domain), _has_name(foreign_expression(attribute, item) for item in principals)))


def foreign_expression(attribute: str, value: str) -> str:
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


def identity_expressions(authorization: Authorization, atom: IsFrom | HasValue) -> Iterator[str]:
    """Yield expressions of which a name in a certificate of the mesh must match one, for an atom to hold."""
    if isinstance(atom, IsFrom):
        if domain := _domain_of(authorization, atom.peer):
            yield _service_expression(domain, atom.source) if atom.source else naming.trust_domain_pattern(domain)
        return
    for item in filter(None, (name_patterns(atom.attribute, value) for value in atom.values)):
        yield naming.service_pattern(authorization.trust_domain, item.name, item.namespace)
        if atom.attribute not in keys.SERVICE_KEYS:
            yield _account_expression(*item)
    yield from _peer_expressions(authorization, atom.attribute, atom.values)


# Tokens


def _match_token(authorization: Authorization, atom: HasValue) -> Formula:
    if atom.attribute == keys.REQUEST_PRINCIPAL:
        return any_of(_match_request_principal(atom.provider, value) for value in atom.values)
    path = _CLAIMS.get(atom.attribute, atom.names)
    is_list = path in _LISTS_OF_WORDS or ".".join(path) in authorization.space_delimited_claims
    return from_message(match_claim_patterns(Claim(atom.provider, path, atom.values, split=is_list)))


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
