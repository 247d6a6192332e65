"""Translates intentions into Envoy's role-based access control.

Envoy's policies have no order: a caller is denied (or allowed) when any of them matches. So each rule's policy
excludes the callers that an earlier rule matches, and each permission the requests that an earlier one matches.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Any

from envoy.config.rbac.v3 import rbac_pb2

from mesh import naming
from mesh.computed_headers import Claim, parse_header
from mesh.envoy.http.jwt import match_claim_patterns, require_any_token
from mesh.envoy.http.matchers import header_matcher, method_matcher
from mesh.envoy.messages import Message
from mesh.intentions import EVERY_SERVICE, WILDCARD, covers, decide, source_side
from mesh.naming import ANY_SEGMENT
from mesh.policies.authorization import Authorization, Permission, Rule
from mesh.requests import HeaderMatch, RequestMatch
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, spelled, stored
from model.structs.catalog import ServiceRef

NOBODY = "nobody"
"""An expression that matches no identity."""
_ANY = {"any": True}


def rbac_rules(authorization: Authorization, http: bool) -> Message:
    """Return the rules that deny where the default allows, or that allow where it denies.

    Without `http` only connections are checked; a rule with permissions then denies.
    """
    default = authorization.default_allow
    policies = {}
    for number, (rule, shadowed) in enumerate(effective_rules(authorization.rules)):
        permissions = match_requests(rule, default, http)
        if permissions:
            principal = match_callers(authorization, rule, shadowed, denies=default)
            policies[f"intention-{number}"] = {"permissions": permissions, "principals": [principal]}
    return rbac_pb2.RBAC(action="DENY" if default else "ALLOW", policies=policies)


def effective_rules(rules: tuple[Rule, ...]) -> Iterator[tuple[Rule, list[ServiceRef]]]:
    """Yield the rules that can match, each with those of its callers that earlier rules match."""
    matched: dict[str, dict[ServiceRef, None]] = {}
    for rule in rules:
        source, earlier = source_side(rule), matched.setdefault(rule.source_peer, {})
        if source in earlier or ServiceRef(WILDCARD, source.namespace) in earlier or EVERY_SERVICE in earlier:
            continue
        yield rule, [other for other in earlier if covers(source, other)] if source.name == WILDCARD else []
        earlier[source] = None


def match_callers(authorization: Authorization, rule: Rule, shadowed: list[ServiceRef], denies: bool) -> dict[str, Any]:
    """Return the principal for the callers of a rule, without the `shadowed` ones."""
    if authorization.plain:
        return _ANY
    domain = dict(authorization.peers).get(rule.source_peer, "") if rule.source_peer else authorization.trust_domain
    source = source_side(rule)
    excluded = [_service_pattern(domain, other) for other in shadowed]
    if denies and source in (ServiceRef(WILDCARD), EVERY_SERVICE):
        # These policies deny. The CA also signs for agents and gateways, which must not get past them.
        callers = match_trust_domain(domain)
        if authorization.has_namespaces and source != EVERY_SERVICE:
            excluded.append(naming.service_pattern(domain, ANY_SEGMENT, exclude_names((DEFAULT_NAMESPACE,))))
    else:
        callers = _match_identity(_service_pattern(domain, source))
    if not excluded:
        return callers
    return {"and_ids": {"ids": [callers, *({"not_id": _match_identity(item)} for item in excluded)]}}


def match_trust_domain(trust_domain: str) -> dict[str, Any]:
    """Return the principal for certificates with a name in a trust domain, whatever bytes follow."""
    return {"authenticated": {"principal_name": {"prefix": naming.trust_domain_prefix(trust_domain)}}}


def _service_pattern(trust_domain: str, source: ServiceRef) -> str:
    names, namespaces = (
        ANY_SEGMENT if part == WILDCARD else naming.name_pattern(part)
        for part in (source.name, spelled(source.namespace))
    )
    return naming.service_pattern(trust_domain, names, namespaces)


def _match_identity(expression: str) -> dict[str, Any]:
    return {"authenticated": {"principal_name": {"safe_regex": {"regex": expression}}}}


def allowed_identities(authorization: Authorization) -> tuple[str, ...]:
    """Return expressions for the identities that may connect; none where all may.

    Envoy's access control waits for the caller's first byte, which is too late for protocols in which the server speaks
    first. Failing the TLS handshake takes effect earlier.
    """
    expressions: list[str] = []
    limited = False
    domains = {"": authorization.trust_domain, **dict(authorization.peers)}
    for peer, domain in domains.items():
        rules = [rule for rule in authorization.rules if rule.source_peer == peer]
        named = sorted({DEFAULT_NAMESPACE, *(rule.source_ns for rule in rules)} - {ANY_NAMESPACE})
        namespaces = {stored(namespace): naming.name_pattern(namespace) for namespace in named}
        if authorization.has_namespaces:
            namespaces[ANY_NAMESPACE] = exclude_names(named)
        for namespace, pattern in namespaces.items():
            names, allows_all = _allowed_names(authorization, rules, namespace, peer)
            limited = limited or not allows_all
            expressions += [naming.service_pattern(domain, name, pattern) for name in names]
    return tuple(expressions or (NOBODY,)) if limited else ()


def named_identities(authorization: Authorization) -> Iterator[str]:
    """Yield expressions for the callers that intentions allow by name."""
    domains = {"": authorization.trust_domain, **dict(authorization.peers)}
    for rule in authorization.rules:
        if rule.action == "allow" and rule.source_name != WILDCARD and rule.source_peer in domains:
            yield _service_pattern(domains[rule.source_peer], source_side(rule))


def _allowed_names(
    authorization: Authorization, rules: list[Rule], namespace: str, peer: str
) -> tuple[list[str], bool]:
    """Return expressions for the services of a namespace that may connect, and whether these are all of them.

    The namespace "*" stands for those that no rule names.
    """
    destination = ServiceRef(authorization.service, authorization.namespace)

    def is_allowed(name: str) -> bool:
        return decide(rules, ServiceRef(name, namespace), destination, authorization.default_allow, peer).allowed

    names = sorted({rule.source_name for rule in rules if stored(rule.source_ns) == namespace} - {WILDCARD})
    if not is_allowed(WILDCARD):
        return [naming.name_pattern(name) for name in names if is_allowed(name)], False
    denied = [naming.quote_name(name) for name in names if not is_allowed(name)]
    return [exclude_names(denied)], not denied


def exclude_names(names: Iterable[str]) -> str:
    """Return an expression for every name except these; RE2 has no other way to exclude names."""
    tree: dict[str, Any] = {}
    for name in names:
        branch = tree
        for letter in name:
            branch = branch.setdefault(letter, {})
        branch[""] = {}
    return _complement(tree, first=True)


def _complement(branch: dict[str, Any], first: bool = False) -> str:
    """Return an expression for the name suffixes that diverge from this branch, at its first letter or later."""
    letters = sorted(letter for letter in branch if letter)
    alternatives = [f"[^/{''.join(map(re.escape, letters))}][^/]*"]
    alternatives += [re.escape(letter) + _complement(branch[letter]) for letter in letters]
    return f"(?:{'|'.join(alternatives)})" + ("" if first or "" in branch else "?")


def match_requests(rule: Rule, default_allow: bool, http: bool) -> list[dict[str, Any]]:
    """Return the requests of a caller that policies have to match: those where the decision is not the default."""
    unlike_default = "deny" if default_allow else "allow"
    if not rule.permissions:
        return _plain_permissions(rule, default_allow)
    if not http:
        return [_ANY] if default_allow else []
    if rule.jwt and default_allow:  # Requests without a token are denied first.
        result: list[dict[str, Any]] = [{"not_rule": require_any_token(rule.jwt)}]
    else:
        result = []
    earlier: list[Permission] = []
    for permission in rule.permissions:
        if permission.action == unlike_default:
            condition = _condition(permission, rule)
            others = [{"not_rule": _condition(item, rule)} for item in earlier]
            if rule.jwt and not default_allow:
                others.append(require_any_token(rule.jwt))
            result.append({"and_rules": {"rules": [condition, *others]}} if others else condition)
        else:
            earlier.append(permission)
    return result


def _plain_permissions(rule: Rule, default_allow: bool) -> list[dict[str, Any]]:
    """Return the permissions of a rule for all requests; one that allows may require a token."""
    if rule.action == "deny":
        return [_ANY] if default_allow else []
    if not rule.jwt:
        return [] if default_allow else [_ANY]
    return [{"not_rule": require_any_token(rule.jwt)} if default_allow else require_any_token(rule.jwt)]


def _condition(permission: Permission, rule: Rule) -> dict[str, Any]:
    """Return the condition of a permission. Denials ignore the case of paths."""
    match = permission.match
    conditions = [_header_condition(header) for header in match.headers]
    if match.methods:
        conditions.append({"header": method_matcher(match.methods)})
    if permission.jwt:
        conditions.append(require_any_token(permission.jwt, rule.jwt if permission.action == "allow" else ()))
    path = _path(match, ignore_case=permission.action == "deny")
    if path is not None:
        conditions.insert(0, {"url_path": {"path": path}})
    if not conditions:
        return _ANY
    return conditions[0] if len(conditions) == 1 else {"and_rules": {"rules": conditions}}


def _header_condition(header: HeaderMatch) -> dict[str, Any]:
    computed = parse_header(header)
    if computed is None or not isinstance(computed.condition, Claim):
        return {"header": header_matcher(header)}
    condition = match_claim_patterns(computed.condition)
    return condition if computed.holds else {"not_rule": condition}


def _path(match: RequestMatch, ignore_case: bool) -> dict[str, Any] | None:
    if match.path_exact:
        return {"exact": match.path_exact, "ignore_case": ignore_case}
    if match.path_prefix:
        return {"prefix": match.path_prefix, "ignore_case": ignore_case}
    if match.path_regex:
        return {"safe_regex": {"regex": f"(?i:{match.path_regex})" if ignore_case else match.path_regex}}
    return None
