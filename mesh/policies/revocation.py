"""Tells whether new rules may deny a call that the earlier ones allowed.

For each kind of caller, both become formulas over the conditions on a call, and the first has to imply the second.
What cannot be shown with little work counts as denied.
"""

import functools
import ipaddress
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from mesh.computed_headers import parse_pattern
from mesh.intentions import EVERY_SERVICE, WILDCARD, IntentionIndex, covers, source_side
from mesh.naming import is_federated
from mesh.policies import conditions as keys
from mesh.policies.authorization import Authorization, JwtProvider, Rule
from mesh.policies.calls import CallFacts
from mesh.policies.decision import Atom, HasValue, IsApproved, IsFrom, IsRequest, decide
from mesh.policies.formulas import UNKNOWN, Formula, Junction, Not, Term, all_of, any_of, negate, push_negations
from mesh.requests import JwtRequirement
from model.structs.catalog import ServiceRef

MAX_STEPS = 10_000
"""The work for one comparison, in conditions; each takes a few microseconds."""
_HAS_TOKEN = Term("has a token")


class _TooComplex(Exception):
    pass


class _Value(NamedTuple):
    """The content of a term: an attribute has a value, or begins with it."""

    attribute: object
    text: str
    is_prefix: bool = False


@functools.lru_cache(256)
def may_revoke(earlier: Authorization, was_http: bool, later: Authorization, is_http: bool) -> bool:
    """Return whether a connection or request that `earlier` allowed may be denied by `later`."""
    prover = _Prover()
    earlier_peers, later_peers = _list_peers(earlier, was_http, later)
    before, after = _Rules(earlier, was_http, earlier_peers, prover), _Rules(later, is_http, later_peers, prover)
    try:
        for peer, caller in _list_callers(earlier, later, earlier_peers):
            # Callers with equal intentions share one proof, unless it needs to know who they are.
            if not any(
                prover.proves(before.allows(peer, caller, is_known), after.allows(peer, caller, is_known))
                for is_known in (False, True)
            ):
                return True
    except _TooComplex:
        return True
    return False


def _list_peers(earlier: Authorization, was_http: bool, later: Authorization) -> tuple[dict[str, str], dict[str, str]]:
    """Return the trust domains of the peers that may have open calls, and of those whose calls may stay.

    Routes are no rights, so calls outlive them. No gateway ends a direct connection, so that needs an export to stay.
    """
    direct = dict((*earlier.remotes, *earlier.consumers))
    relayed = dict(earlier.relayed)
    if was_http:
        relayed.update(set(earlier.relayable) & set(later.relayable))
    staying = {peer: domain for peer, domain in (*later.relayed, *later.relayable) if peer not in direct}
    return relayed | direct, staying | dict((*later.remotes, *later.consumers))


def _list_callers(
    earlier: Authorization, later: Authorization, remotes: Iterable[str]
) -> Iterator[tuple[str, ServiceRef]]:
    """Yield each kind of caller that could connect before, by peer; a wildcard is for those that no intention names."""
    peers = {"", *remotes}
    callers = {(peer, side) for peer in peers for side in (ServiceRef(WILDCARD), EVERY_SERVICE)}
    callers.update((rule.source_peer, source_side(rule)) for rule in (*earlier.rules, *later.rules))
    for peer, caller in callers:
        if peer in peers and (peer or earlier.has_namespaces or not caller.namespace):
            yield peer, caller


class _Rules:
    """Converts an authorization into formulas."""

    def __init__(
        self, authorization: Authorization, is_http: bool, peers: Mapping[str, str], prover: "_Prover"
    ) -> None:
        self._authorization = authorization
        self._is_http = is_http
        self._prover = prover
        self._peers = peers
        self._issuers = {item.name: describe_issuer(item) for item in authorization.providers if item.definition}
        self._intentions = IntentionIndex(authorization.rules, authorization.has_namespaces)
        self._formulas: dict[object, Formula] = {}

    def allows(self, peer: str, source: ServiceRef, is_known: bool) -> Formula:
        """Return the condition on a caller's calls. Unless it `is_known`, policies leave its identity open."""
        if peer and peer not in self._peers:
            return False
        rules = self._authorization.rules
        rule = next(iter(rules), None) if self._authorization.plain else self._intentions.find(peer, source)
        call = CallFacts(source, peer=peer, peer_domain=self._peers.get(peer))
        if is_known and (peer or source.name != WILDCARD):
            return self._compose(rule, call, call)
        traits = rule and (rule.action, rule.permissions, rule.jwt, rule.source_name == WILDCARD, rule.destination_name)
        if (key := (is_federated(peer), traits, rule and covers(source_side(rule), source))) not in self._formulas:
            self._formulas[key] = self._compose(rule, call, CallFacts())
        return self._formulas[key]

    def _compose(self, rule: Rule | None, for_intentions: CallFacts, for_policies: CallFacts) -> Formula:
        def evaluate(atom: Atom) -> Formula:
            match atom:
                case IsFrom():
                    return for_intentions.evaluate(atom)
                case HasValue(values=values):
                    self._prover.charge(len(values))
                    return any_of(self._has_value(for_policies, atom, value) for value in values)
                case IsRequest():
                    return _is_request(atom)
                case IsApproved(policy):
                    return bool(policy.authorizer) and Term(policy.authorizer)
                case JwtRequirement(provider, claims):
                    return self._is_valid(provider, *claims)

        denying = sum(permission.action != "allow" for permission in rule.permissions) if rule else 0
        self._prover.charge((1 + denying) * (len(rule.permissions) - denying) + denying if rule else 0)
        # Policies see all their providers as one, so that adding one does not count as a revocation.
        rules, providers = (rule,) if rule else (), self._authorization.policy_providers[:1]
        authorization = msgspec.structs.replace(self._authorization, rules=rules, policy_providers=providers)
        denials = [decide(authorization, self._is_http, evaluate).is_denied]
        if authorization.validates and self._is_http:
            denials.append(all_of((_HAS_TOKEN, *(negate(self._is_valid(name)) for name in self._issuers))))
        return push_negations(any_of(denials), is_negated=True)

    def _is_valid(self, provider: str, *claims: object) -> Formula:
        """Return whether a request has a token that a provider accepts, with some claims."""
        if provider not in self._issuers:
            return False
        issuer, audiences = self._issuers[provider]
        is_addressed = not audiences or any_of(Term((issuer, "aud", audience)) for audience in audiences)
        return all_of((Term((issuer,)), is_addressed, *(Term((issuer, claim)) for claim in claims)))

    def _has_value(self, call: CallFacts, atom: HasValue, value: str) -> Formula:
        attribute = atom.attribute
        if attribute in keys.IDENTITY_KEYS:
            return call.evaluate(HasValue(attribute, (), (value,)))
        if attribute == keys.PORT:
            return UNKNOWN
        if atom.provider:
            claim = attribute, atom.names, value
            return any_of(self._is_valid(provider, claim) for provider in self._authorization.policy_providers)
        if attribute in keys.ADDRESS_KEYS:
            block = ipaddress.ip_network(value, strict=False)
            bits = f"{int(block.network_address):0{block.max_prefixlen}b}"[: block.prefixlen]
            return Term(_Value((attribute, block.version), bits, is_prefix=True))
        kind, text = parse_pattern(value)
        if attribute in (keys.PATH, keys.METHOD) and kind in ("exact", "prefix") and not keys.is_template(value):
            return Term(_Value(attribute, text, kind == "prefix"))
        return Term((attribute, atom.names, value))


def _is_request(atom: IsRequest) -> Formula:
    match = atom.match
    conditions: list[Formula] = list(map(Term, match.headers))
    if match.methods:
        conditions.append(any_of(Term(_Value(keys.METHOD, method)) for method in match.methods))
    if match.path_exact or match.path_prefix not in ("", "/"):
        attribute = (keys.PATH, "in any case") if atom.denies else keys.PATH
        conditions.append(Term(_Value(attribute, match.path_exact or match.path_prefix, not match.path_exact)))
    elif match.path_regex:
        conditions.append(Term((match.path_regex, atom.denies)))
    return all_of(conditions)


def describe_issuer(provider: JwtProvider) -> tuple[str, tuple[str, ...]]:
    """Return the issuer and the audiences of a provider. New keys end no stream, nor does a token's expiry."""
    definition = json.loads(provider.definition)
    return definition.get("Issuer") or provider.name, tuple(definition.get("Audiences") or ())


def _operands(formula: Formula, needs_all: bool) -> Sequence[Formula]:
    return formula.operands if isinstance(formula, Junction) and formula.needs_all == needs_all else ()


class _Prover:
    """Shows implications by the structure of formulas. Its methods raise _TooComplex."""

    def __init__(self) -> None:
        self._steps = 0
        self._results: dict[tuple[int, int], tuple[bool, Formula, Formula]] = {}
        """By the identities of the formulas, which are kept so that these stay unique."""

    def charge(self, steps: int) -> None:
        """Account for some work."""
        self._steps += steps
        if self._steps > MAX_STEPS:
            raise _TooComplex

    def proves(self, premise: Formula, conclusion: Formula) -> bool:
        """Return whether one formula certainly implies another."""
        if (key := (id(premise), id(conclusion))) not in self._results:
            self._results[key] = self._implies(premise, conclusion), premise, conclusion
        return self._results[key][0]

    def _implies(self, premise: Formula, conclusion: Formula) -> bool:
        self.charge(1)
        if premise is False or conclusion is True or premise == conclusion:
            return True
        facts, choices = _operands(premise, True), _operands(conclusion, False)
        if cases := _operands(premise, False):
            return all(self._implies(case, conclusion) for case in self._without(cases, choices))
        if goals := _operands(conclusion, True):
            return all(self._implies(premise, goal) for goal in self._without(goals, facts))
        if facts or choices:
            return any(self._implies(premise, choice) for choice in choices) or any(
                self._implies(fact, conclusion) for fact in facts
            )
        if isinstance(premise, Not) and isinstance(conclusion, Not):
            return self._implies(conclusion.operand, premise.operand)
        narrow, wide = (item.content if isinstance(item, Term) else None for item in (premise, conclusion))
        if isinstance(narrow, _Value) and isinstance(wide, _Value):
            return wide.is_prefix and wide.attribute == narrow.attribute and narrow.text.startswith(wide.text)
        return False

    def _without(self, formulas: Sequence[Formula], others: Sequence[Formula]) -> Iterable[Formula]:
        self.charge((len(formulas) + len(others)) // 4)
        excluded = set(others)
        return (formula for formula in formulas if formula not in excluded)
