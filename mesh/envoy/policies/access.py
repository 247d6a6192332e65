"""Combines policies and intentions into one access control, so that they change together, with the route table."""

import functools
import hashlib
from collections.abc import Sequence

from envoy.config.rbac.v3 import rbac_pb2

from mesh.envoy import rbac
from mesh.envoy.http.jwt import match_token, require_any_token
from mesh.envoy.http.route_filters import RBAC
from mesh.envoy.messages import Message
from mesh.envoy.policies.conditions import identity_expressions, match_values
from mesh.envoy.policies.formulas import denying_rules, from_message, named_policies
from mesh.intentions import WILDCARD
from mesh.policies.authorization import Authorization, Authorizer, Policy
from mesh.policies.decision import Evaluator, IntentionResult, Matcher, evaluate, find_denials, required_identities
from mesh.policies.formulas import Formula, Term, all_of, any_of, negate
from mesh.requests import JwtRequirement

NETWORK_RBAC = "envoy.filters.network.rbac"
_UNTRUSTED, _PEER_MARK = "trust-domain", "has_peers_"


def access_rules(authorization: Authorization, http: bool, tokens: Sequence[JwtRequirement] = ()) -> Message:
    """Return the rules for requests, or for connections; a request also needs one of the `tokens`, if there are any.

    Raises ValueError if they cannot be expressed.
    """
    is_untrusted = _is_untrusted(authorization, http)
    if not authorization.policies and not tokens and not authorization.peers:
        rules = rbac.rbac_rules(authorization, http)
        if authorization.default_allow:
            rules.MergeFrom(rbac_pb2.RBAC(policies=named_policies([(_UNTRUSTED, is_untrusted)])))
        return rules
    result = evaluate(authorization.policies, policy_evaluator(authorization, http))
    denials = list(find_denials(result, _intention_result(authorization, http, result.is_restricted is not False)))
    if tokens:
        denials.append(("token", negate(from_message(require_any_token(tokens)))))
    return rbac_pb2.RBAC(**denying_rules([*denials, (_UNTRUSTED, is_untrusted)]))


def peer_rules(trust_domains: Sequence[str]) -> dict[str, object]:
    """Return the settings of the filter for a chain with requests from peers, which also marks all its requests.

    Its routes change apart from it, so they may not know all the peers whose certificates it has accepted.
    """
    return {
        "rules": denying_rules([(_UNTRUSTED, _at_least_two(_match_domains(trust_domains)))]),
        "shadow_rules": {},
        "shadow_rules_stat_prefix": _PEER_MARK,
    }


def _is_untrusted(authorization: Authorization, http: bool) -> Formula:
    """Envoy verifies a certificate with the CA of its first name, and then believes all of its names."""
    if authorization.plain or authorization.foreign:
        return False
    domains = _match_domains(authorization.trust_domains)
    mark = {"filter": RBAC, "path": [{"key": f"{_PEER_MARK}shadow_engine_result"}], "value": {"present_match": True}}
    is_unknown = http and all_of((Term({"sourced_metadata": {"metadata_matcher": mark}}), negate(any_of(domains))))
    return any_of((_at_least_two(domains), is_unknown))


def _match_domains(trust_domains: Sequence[str]) -> list[Term]:
    return [Term(rbac.match_trust_domain(domain)) for domain in dict.fromkeys(trust_domains)]


def _at_least_two(terms: Sequence[Term]) -> Formula:
    if len(terms) < 2:
        return False
    left, right = terms[::2], terms[1::2]
    return any_of((all_of((any_of(left), any_of(right))), _at_least_two(left), _at_least_two(right)))


def policy_evaluator(authorization: Authorization, http: bool) -> Evaluator:
    """Return the evaluator whose terms are Envoy's matchers."""

    def matcher(provider: str = "") -> Matcher:
        return functools.partial(match_values, authorization, provider)

    providers, is_approved = authorization.policy_providers, functools.partial(_is_approved, http=http)
    if len(providers) < 2:
        return Evaluator(matcher(*providers), authorization.port, http, is_approved)
    tokens = [(Term(match_token(name)), matcher(name)) for name in providers]
    has_none = negate(any_of(is_present for is_present, _ in tokens))
    return Evaluator(matcher(), authorization.port, http, is_approved, tokens=[*tokens, (has_none, matcher())])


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


def _is_approved(policy: Policy, http: bool) -> Formula:
    """A chain without the filters for an authorization service, such as that of an older connection, sets no mark."""
    if policy.authorizer is None:
        return False
    return Term({"sourced_metadata": {"metadata_matcher": match_mark(policy.authorizer, http)}})


def _intention_result(authorization: Authorization, http: bool, is_restricted: bool) -> IntentionResult:
    exceptions: list[Formula] = []
    default = authorization.default_allow and not is_restricted
    forbidden: list[Formula] = []
    for rule, shadowed in rbac.effective_rules(authorization.rules):
        if is_restricted and rule.action == "deny" and rule.destination_name != WILDCARD:
            forbidden.append(from_message(rbac.match_callers(authorization, rule, shadowed, denies=True)))
        elif not is_restricted or rule.source_name != WILDCARD:
            callers = from_message(rbac.match_callers(authorization, rule, shadowed, denies=default))
            requests = any_of(map(from_message, rbac.match_requests(rule, default, http)))
            exceptions.append(all_of((callers, requests)))
    is_exception = any_of(exceptions)
    return IntentionResult(negate(is_exception) if default else is_exception, is_exception, any_of(forbidden))


def admitted_identities(authorization: Authorization) -> tuple[str, ...]:
    """Return expressions of which a caller's certificate must match one to connect; none if there is no such limit."""
    if authorization.plain or authorization.foreign:
        return ()
    evaluator = policy_evaluator(authorization, http=False)
    result = evaluate(authorization.policies, evaluator)
    if any(condition is True for _, condition in result.denials):
        return (rbac.NOBODY,)
    if result.is_restricted is False:
        return rbac.allowed_identities(authorization)
    expressions = list(rbac.named_identities(authorization))
    allowing = [policy for policy in authorization.policies if policy.action == "allow" and not policy.dry_run]
    regular = [policy for policy in allowing if not policy.is_fallback and evaluator.covers_port(policy)]
    for policy in regular or allowing:
        for rule in policy.rules:
            if evaluator.is_matched(Policy(policy.name, policy.action, (rule,), policy.ports)) is False:
                continue
            if (conditions := next(required_identities(rule), None)) is None:
                return ()
            expressions += (item for condition in conditions for item in identity_expressions(authorization, condition))
    return tuple(dict.fromkeys(expressions)) or (rbac.NOBODY,)
