"""Decides whether a call is allowed, in the order that the manual gives. Everything else only presents the result.

1. The authorization service of a custom policy may deny a call, and a deny policy denies it.
2. If allow policies select the port, the call needs one of them, or an intention that names its caller. An intention
   for exactly this destination that denies the caller overrides them.
3. Otherwise the first intention for the caller decides, and then the default.
4. A caller from a federated trust domain also needs an allow policy that names it.

The result is a formula over *atoms*, the simplest statements about a call. A `Facts` function says what each is worth:
true or false if that is known, else a term of its own, such as a matcher of Envoy.
"""

import functools
import json
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from mesh.intentions import EVERY_SERVICE, WILDCARD, covering_sides, covers, source_side
from mesh.naming import federated_peer
from mesh.policies.authorization import AttributeMatch, Authorization, Permission, Policy, PolicyMatch, Rule
from mesh.policies.conditions import HTTP_KEYS, IDENTITY_KEYS, PORT, TOKEN_KEYS, is_known
from mesh.policies.federation import narrow_to_named
from mesh.policies.formulas import Formula, all_of, any_of, assume, negate
from mesh.requests import JwtRequirement, Part, RequestMatch
from model.budget import charge
from model.structs.catalog import ServiceRef

INTENTIONS, NO_ALLOWANCE, NOT_NAMED = "intentions", "no-allow-policy-matches", "no-policy-names-the-caller"
"""The reasons for denials other than by a policy, whose name has a slash."""
_DEFAULT_SERVICES = ServiceRef(WILDCARD)


class IsFrom(Part, frozen=True):
    """The caller has a certificate of a peer, or of this cluster: any at all, or that of a service in `source`."""

    peer: str
    source: ServiceRef | None = None


class HasValue(Part, frozen=True):
    """An attribute matches one of some values; a token's attribute is in the token of `provider`."""

    attribute: str
    names: tuple[str, ...]
    values: tuple[str, ...]
    provider: str = ""


class IsRequest(Part, frozen=True):
    """The request meets the conditions of a permission; if that denies, its path may be in any case."""

    match: RequestMatch
    denies: bool


class IsApproved(Part, frozen=True):
    """The authorization service of a custom policy has been asked, and has not refused the call."""

    policy: Policy


Atom = IsFrom | HasValue | IsRequest | IsApproved | JwtRequirement
"""A `JwtRequirement` states that the request has such a token."""
Facts = Callable[[Atom], Formula]
"""Where it returns `UNKNOWN` for the port, that counts against the call."""


def is_identity(atom: Atom) -> bool:
    """Return whether an atom is about the caller's certificate."""
    return isinstance(atom, IsFrom) or (isinstance(atom, HasValue) and atom.attribute in IDENTITY_KEYS)


class Decision(NamedTuple):
    """A call is denied if the condition of one of the `denials` holds, which are by their reasons.

    If `is_restricted`, allow policies select the port; `grants` are those, each with the condition that it matches.
    """

    denials: Sequence[tuple[str, Formula]]
    is_restricted: Formula
    grants: Sequence[tuple[Policy, Formula]]

    @property
    def is_denied(self) -> Formula:
        """The condition under which a call is denied for any reason."""
        return any_of(condition for _, condition in self.denials)

    @property
    def is_allowed(self) -> bool | None:
        """None if that depends on what is not known."""
        return not is_denied if isinstance(is_denied := self.is_denied, bool) else None

    @property
    def refusal(self) -> str:
        """The first reason for which a call may be denied, or "". What is not known counts against the call."""
        return self.denials[0][0] if self.denials else ""


def decide(authorization: Authorization, is_http: bool, facts: Facts) -> Decision:
    """Decide about the requests to a port if it `is_http`, or else about its connections."""
    evaluator = Evaluator(authorization, is_http, facts)
    enforced = [policy for policy in authorization.policies if not policy.dry_run]
    denials: list[tuple[str, Formula]] = []
    for policy in enforced:
        if policy.action not in ("allow", "audit"):
            is_approved = policy.action == "custom" and facts(IsApproved(policy))
            denials.append((policy.name, all_of((negate(is_approved), evaluator.matches_policy(policy)))))

    allowing = [policy for policy in enforced if policy.action == "allow"]
    is_restricted, grants = evaluator.find_grants(allowing)
    is_forbidden, is_named = (False, False) if is_restricted is False else evaluator.find_overrides()
    is_refused = is_restricted is not True and evaluator.intentions_deny()
    is_granted = any_of(condition for _, condition in grants)
    denials += (
        (INTENTIONS, any_of((all_of((is_restricted, is_forbidden)), all_of((negate(is_restricted), is_refused))))),
        (NO_ALLOWANCE, all_of((is_restricted, negate(is_granted), negate(is_named)))),
    )
    if authorization.federated and not authorization.plain:
        denials.append((NOT_NAMED, evaluator.is_unnamed_federated(allowing)))
    if authorization.policies and not authorization.port:
        denials = [(reason, assume(condition, True)) for reason, condition in denials]
    return Decision([denial for denial in denials if denial[1] is not False], is_restricted, grants)


class Evaluator(NamedTuple):
    """The steps of `decide`."""

    authorization: Authorization
    is_http: bool
    facts: Facts

    # Workload policies

    def find_grants(self, policies: Sequence[Policy]) -> tuple[Formula, list[tuple[Policy, Formula]]]:
        """Return whether some allow policies select the port, and which. A fallback counts only where no other does."""
        selecting = [policy for policy in policies if self.selects_port(policy) is not False]
        grants = [(policy, self.matches_policy(policy)) for policy in selecting if not policy.is_fallback]
        is_restricted = any_of(self.selects_port(policy) for policy, _ in grants)
        for policy in selecting:
            if policy.is_fallback and is_restricted is not True:
                grants.append((policy, all_of((negate(is_restricted), self.matches_policy(policy)))))
                is_restricted = any_of((is_restricted, self.selects_port(policy)))
        return is_restricted, grants

    def is_unnamed_federated(self, policies: Sequence[Policy]) -> Formula:
        """Return whether the caller is from a federated trust domain, and no allow policy admits it by its name."""
        domains = self.authorization.federated
        if (is_federated := any_of(self.facts(IsFrom(federated_peer(domain))) for domain in domains)) is False:
            return False
        _, grants = self.find_grants([narrow_to_named(policy, domains) for policy in policies])
        return all_of((is_federated, negate(any_of(condition for _, condition in grants))))

    def selects_port(self, policy: Policy) -> Formula:
        """Return whether a policy is about the port."""
        return policy.ports is None or self._has_value(AttributeMatch(PORT), tuple(map(str, policy.ports)))

    def matches_policy(self, policy: Policy) -> Formula:
        """Return whether a policy selects the port, and a call matches one of its rules."""
        rules = (self._matches_rule(rule, policy.action == "allow") for rule in policy.rules)
        return all_of((self.selects_port(policy), any_of(rules)))

    def _matches_rule(self, rule: PolicyMatch, allows: bool) -> Formula:
        """As in Istio, a rule that cannot be evaluated in full never allows, and denies by its other conditions.

        With tokens of several providers, a request matches if it would with one of them alone.
        """
        if allows and not all(map(self._can_evaluate, rule.conditions)):
            return False
        providers = self.authorization.policy_providers if self.is_http else ()
        if len(providers) < 2 or not any(condition.attribute in TOKEN_KEYS for condition in rule.conditions):
            return self._meets_conditions(rule, next(iter(providers), ""))
        tokens = {provider: self.facts(JwtRequirement(provider)) for provider in providers}
        tokens[""] = negate(any_of(tokens.values()))
        return any_of(all_of((is_present, self._meets_conditions(rule, name))) for name, is_present in tokens.items())

    def _can_evaluate(self, condition: AttributeMatch) -> bool:
        return is_known(condition.attribute) and (self.is_http or condition.attribute not in HTTP_KEYS)

    def _meets_conditions(self, rule: PolicyMatch, provider: str) -> Formula:
        def holds(condition: AttributeMatch) -> Formula:
            is_listed = not condition.values or self._has_value(condition, condition.values, provider)
            return all_of((is_listed, negate(self._has_value(condition, condition.not_values, provider))))

        return all_of(
            any_of(all_of(map(holds, filter(self._can_evaluate, conditions))) for conditions in alternatives)
            for alternatives in rule.groups
        )

    def _has_value(self, condition: AttributeMatch, values: tuple[str, ...], provider: str = "") -> Formula:
        attribute = condition.attribute
        if not values or (attribute in IDENTITY_KEYS and self.authorization.plain):
            return False
        if attribute == PORT and self.authorization.port:
            return str(self.authorization.port) in values
        if attribute in TOKEN_KEYS:
            return bool(provider) and self.facts(HasValue(attribute, condition.names, values, provider))
        return self.facts(HasValue(attribute, condition.names, values))

    # Intentions

    def find_overrides(self) -> tuple[Formula, Formula]:
        """Return whether an intention denies a call despite allow policies, and whether one allows it without them."""
        forbidden, named = [], []
        for intention, applies in self.find_intentions(denies=True):
            if intention.action == "deny" and intention.destination_name != WILDCARD:
                forbidden.append(applies)
            elif intention.source_name != WILDCARD:
                named.append(all_of((applies, self._allows(intention, default=False))))
        return any_of(forbidden), any_of(named)

    def intentions_deny(self) -> Formula:
        """Return whether the intentions and the default deny a call."""
        default = self.authorization.default_allow
        outcomes = ((applies, self._allows(item, default)) for item, applies in self.find_intentions(denies=default))
        if default:
            return any_of(all_of((applies, negate(is_allowed))) for applies, is_allowed in outcomes)
        return negate(any_of(map(all_of, outcomes)))

    def find_intentions(self, denies: bool) -> Iterator[tuple[Rule, Formula]]:
        """Yield each intention that may be the first for the caller, with the condition that it is.

        `denies`: whether the condition is for denying calls, rather than for allowing them.
        """
        if self.authorization.plain:  # There is one at most.
            yield from ((intention, True) for intention in self.authorization.rules)
            return
        by_peer: dict[str, dict[ServiceRef, Formula]] = {}
        for intention in self.authorization.rules:
            source, peer = source_side(intention), intention.source_peer
            earlier = by_peer.setdefault(peer, {})
            if earlier.keys().isdisjoint(covering_sides(source)):
                narrower = earlier.items() if source.name == WILDCARD else ()
                exceptions = [negate(is_from) for side, is_from in narrower if covers(source, side)]
                earlier[source] = is_from = self.facts(IsFrom(peer, source))
                if denies and source in (_DEFAULT_SERVICES, EVERY_SERVICE):
                    is_from = self._is_from_or_unnamed(peer, source)
                if (applies := all_of((is_from, *exceptions))) is not False:
                    yield intention, applies

    def _is_from_or_unnamed(self, peer: str, source: ServiceRef) -> Formula:
        """`default/*` and `*/*` also deny, but never allow, the callers that no intention can name.

        These are agents and mesh gateways, and while this cluster has no namespaces, the other namespaces of a peer.
        """
        if source == EVERY_SERVICE or not self.authorization.has_namespaces:
            return self.facts(IsFrom(peer))
        is_unnamed = all_of((self.facts(IsFrom(peer)), negate(self.facts(IsFrom(peer, EVERY_SERVICE)))))
        return any_of((self.facts(IsFrom(peer, source)), is_unnamed))

    def _allows(self, intention: Rule, default: bool) -> Formula:
        """A request needs the intention's token; then its first matching permission decides, or else `default`."""
        if not self.is_http and (intention.permissions or intention.jwt):
            return False
        if not intention.permissions:
            return intention.action == "allow" and self._has_token(intention.jwt)
        matches = list(self.find_permissions(intention))
        if matches and matches[-1][1] is True:
            default = matches.pop()[0].action == "allow"
        exceptions, earlier = list[Formula](), list[Formula]()
        for permission, is_match in matches:
            if (permission.action == "allow") == default:
                earlier.append(negate(is_match))
            else:
                charge(len(earlier))
                exceptions.append(all_of((is_match, *earlier)))
        return all_of((self._has_token(intention.jwt), negate(any_of(exceptions)) if default else any_of(exceptions)))

    def find_permissions(self, intention: Rule) -> Iterator[tuple[Permission, Formula]]:
        """Yield the permissions that a request may match, with the condition, up to one that it certainly matches."""
        for permission in intention.permissions:
            denies = permission.action != "allow"
            has_token = self._has_token(permission.jwt, () if denies else intention.jwt)
            is_request = self.facts(IsRequest(permission.match, denies))
            if (is_match := all_of((is_request, has_token))) is not False:
                yield permission, is_match
            if is_match is True:
                return
            if permission.is_final and not self.authorization.default_allow and is_request is not False:
                yield Permission("deny", permission.match), is_request
                if is_request is True:
                    return

    def _has_token(self, accepted: Sequence[JwtRequirement], outer: Sequence[JwtRequirement] = ()) -> Formula:
        """Return whether a request has one of some tokens, if any, with the claims that `outer` adds to them."""
        return not accepted or any_of(
            self.facts(JwtRequirement(own.provider, (*own.claims, *claims), own.is_exact))
            for own in accepted
            if not (own.is_exact and self._lacks_issuer(own.provider))
            for claims in [item.claims for item in outer if item.provider == own.provider] or [()]
        )

    def _lacks_issuer(self, provider: str) -> bool:
        return any(item.name == provider and not _has_issuer(item.definition) for item in self.authorization.providers)


@functools.lru_cache(256)
def _has_issuer(definition: str) -> bool:
    return bool(definition and json.loads(definition).get("Issuer"))
