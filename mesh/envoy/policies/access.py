"""Translates the decision about calls into one access control, so that all its rules change together."""

import functools
from collections.abc import Sequence

from envoy.config.rbac.v3 import rbac_pb2

from mesh.envoy.http.jwt import require_any_token
from mesh.envoy.http.route_filters import RBAC
from mesh.envoy.messages import Message
from mesh.envoy.policies.atoms import match_gateway, match_relayed, match_trust_domain, translate_atom
from mesh.envoy.policies.formulas import denying_rules, from_message
from mesh.naming import ACCOUNT_DOMAIN, RELAYED_CALLER_HEADER, trust_domain_pattern, trust_domain_prefix
from mesh.policies.authorization import Authorization
from mesh.policies.conditions import TRUST_DOMAIN
from mesh.policies.decision import decide
from mesh.policies.formulas import Formula, Term, all_of, any_of, negate
from mesh.requests import JwtRequirement

_UNTRUSTED, _RELAY, _PEER_MARK = "trust-domain", "relay", "has_peers_"


def access_rules(authorization: Authorization, http: bool, tokens: Sequence[JwtRequirement] = ()) -> Message:
    """Return the rules for requests, or for connections; a request also needs one of the `tokens`, if there are any.

    Raises ValueError if they cannot be expressed.
    """
    denials = list(decide(authorization, http, functools.partial(translate_atom, authorization, http)).denials)
    if tokens:
        denials.append(("token", negate(from_message(require_any_token(tokens)))))
    denials.append((_RELAY, _is_invalid_relay(authorization, http)))
    return rbac_pb2.RBAC(**denying_rules([*denials, (_UNTRUSTED, _is_untrusted(authorization, http))]))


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
    # Services find their caller in a header with all its names, so a local one must not even be part of another.
    prefixes = map(trust_domain_prefix, (authorization.trust_domain, ACCOUNT_DOMAIN))
    has_local_name = any_of(Term({"authenticated": {"principal_name": {"contains": text}}}) for text in prefixes)
    is_impostor = all_of((any_of(_match_domains(authorization.federated)), has_local_name))
    return any_of((_at_least_two(domains), is_unknown, is_impostor))


def _is_invalid_relay(authorization: Authorization, http: bool) -> Formula:
    """Only mesh gateways may name a caller. They must not pass as themselves, which would evade the rules for peers."""
    names_caller = Term({"header": {"name": RELAYED_CALLER_HEADER, "present_match": True}})
    if http and authorization.relayed:
        is_valid = match_relayed(authorization, (trust_domain_pattern(domain) for _, domain in authorization.relayed))
        return all_of((any_of((names_caller, match_gateway(authorization))), negate(is_valid)))
    # A gateway may learn of a route before this proxy does.
    has_peer_rules = any(rule.source_peer for rule in authorization.rules) or authorization.has_condition(TRUST_DOMAIN)
    if authorization.plain or not (authorization.relayed or has_peer_rules):
        return False
    return names_caller if http else match_gateway(authorization)


def _match_domains(trust_domains: Sequence[str]) -> list[Term]:
    return [match_trust_domain(domain) for domain in dict.fromkeys(trust_domains)]


def _at_least_two(terms: Sequence[Term]) -> Formula:
    if len(terms) < 2:
        return False
    left, right = terms[::2], terms[1::2]
    return any_of((all_of((any_of(left), any_of(right))), _at_least_two(left), _at_least_two(right)))
