"""The order in which policies and intentions decide, for Envoy's rules and for every other evaluation alike.

1. The authorization service of a custom policy may deny a call, and a deny policy denies it.
2. If allow policies select the port, the call needs one of them, or an intention that names its caller. An intention
   for exactly this destination that denies the caller overrides them.
3. Otherwise intentions decide, and then the default.

A request may have several tokens. A rule matches if it would match with one of them alone.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from mesh.policies.authorization import AttributeMatch, Policy, PolicyMatch
from mesh.policies.conditions import HTTP_KEYS, IDENTITY_KEYS, PORT, TOKEN_KEYS, is_known
from mesh.policies.formulas import UNKNOWN, Formula, all_of, any_of, negate

INTENTIONS, NO_ALLOWANCE = "intentions", "no-allow-policy-matches"
"""The reasons for denials other than by a policy, whose name has a slash."""
Matcher = Callable[[AttributeMatch, Sequence[str]], Formula]


class Evaluator(NamedTuple):
    """Evaluates policies for calls to a port, which is 0 if it is unknown.

    `matches` returns whether the attribute of a condition matches one of some values, and `is_approved` whether the
    authorization service of a custom policy has been asked.
    """

    matches: Matcher
    port: int = 0
    is_http: bool = False
    is_approved: Callable[[Policy], Formula] = lambda policy: False
    unknown_port: Formula | None = None
    """The result of conditions on an unknown port; None for whichever denies."""
    tokens: Sequence[tuple[Formula, Matcher]] = ()
    """Where requests may have several: for each token, and for none, whether a request has it, and its `matches`."""

    def covers_port(self, policy: Policy) -> Formula:
        """Return whether a policy is about the port."""
        if policy.ports is None or self.port or not policy.ports:
            return policy.ports is None or self.port in policy.ports
        return True if self.unknown_port is None else self.unknown_port

    def is_matched(self, policy: Policy) -> Formula:
        """Return whether a call matches one of a policy's rules."""
        allows = policy.action == "allow"
        if allows and policy.ports is not None and not self.port and self.unknown_port is None:
            return False
        return all_of((self.covers_port(policy), any_of(self._matches_rule(rule, allows) for rule in policy.rules)))

    def _matches_rule(self, rule: PolicyMatch, allows: bool) -> Formula:
        """As in Istio, a rule that cannot be evaluated in full never allows, and denies by its other conditions."""
        if allows and not all(map(self._can_evaluate, rule.conditions)):
            return False
        if self.tokens and self.is_http and any(item.attribute in TOKEN_KEYS for item in rule.conditions):
            return any_of(
                all_of((is_present, self._replace(matches=matches, tokens=())._matches_rule(rule, allows)))
                for is_present, matches in self.tokens
            )
        return all_of(
            any_of(all_of(map(self._holds, filter(self._can_evaluate, conditions))) for conditions in alternatives)
            for alternatives in rule.groups
        )

    def _can_evaluate(self, condition: AttributeMatch) -> bool:
        if condition.attribute == PORT:
            return bool(self.port) or self.unknown_port is not None
        return is_known(condition.attribute) and (self.is_http or condition.attribute not in HTTP_KEYS)

    def _holds(self, condition: AttributeMatch) -> Formula:
        is_listed = self._matches(condition, condition.values) if condition.values else True
        is_excluded = self._matches(condition, condition.not_values) if condition.not_values else False
        return all_of((is_listed, negate(is_excluded)))

    def _matches(self, condition: AttributeMatch, values: Sequence[str]) -> Formula:
        if condition.attribute == PORT:
            return str(self.port) in values if self.port else UNKNOWN
        return self.matches(condition, values)


class PolicyResult(NamedTuple):
    """What some policies say about a call.

    `denials` are by the name of the policy. If `is_restricted`, allow policies select the port, and `is_granted` says
    whether one of them matches.
    """

    denials: Sequence[tuple[str, Formula]] = ()
    is_restricted: Formula = False
    is_granted: Formula = False


class IntentionResult(NamedTuple):
    """What intentions say about a call.

    `is_allowed` includes the default. `is_named`: one that names the caller allows it. `is_forbidden`: one for exactly
    this destination denies all calls of the caller.
    """

    is_allowed: Formula
    is_named: Formula = False
    is_forbidden: Formula = False


def evaluate(policies: Sequence[Policy], evaluator: Evaluator) -> PolicyResult:
    """Evaluate the policies that are enforced; the most specific comes first."""
    return with_fallbacks(evaluate_regular(policies, evaluator), policies, evaluator)


def evaluate_regular(policies: Iterable[Policy], evaluator: Evaluator) -> PolicyResult:
    """Evaluate the policies that are enforced, without the fallbacks."""
    enforced = [policy for policy in policies if not (policy.dry_run or policy.is_fallback or policy.action == "audit")]
    allowing = [policy for policy in enforced if policy.action == "allow"]
    denials = []
    for policy in (policy for policy in enforced if policy.action != "allow"):
        is_approved = evaluator.is_approved(policy) if policy.action == "custom" else False
        if (is_denied := all_of((negate(is_approved), evaluator.is_matched(policy)))) is not False:
            denials.append((policy.name, is_denied))
    return PolicyResult(
        denials, any_of(map(evaluator.covers_port, allowing)), any_of(map(evaluator.is_matched, allowing))
    )


def with_fallbacks(result: PolicyResult, policies: Iterable[Policy], evaluator: Evaluator) -> PolicyResult:
    """Add the first of the fallbacks that is about the port, unless an allow policy is already."""
    for policy in policies:
        if policy.is_fallback and not policy.dry_run and result.is_restricted is not True:
            is_granted = all_of((negate(result.is_restricted), evaluator.is_matched(policy)))
            is_restricted = any_of((result.is_restricted, evaluator.covers_port(policy)))
            result = PolicyResult(result.denials, is_restricted, any_of((result.is_granted, is_granted)))
    return result


def find_denials(policies: PolicyResult, intentions: IntentionResult) -> Iterator[tuple[str, Formula]]:
    """Yield the reasons for which a call may be denied, each with its condition."""
    yield from policies.denials
    is_restricted = policies.is_restricted
    by_intentions = any_of(
        (
            all_of((is_restricted, intentions.is_forbidden)),
            all_of((negate(is_restricted), negate(intentions.is_allowed))),
        )
    )
    unmatched = all_of((is_restricted, negate(policies.is_granted), negate(intentions.is_named)))
    yield from (item for item in ((INTENTIONS, by_intentions), (NO_ALLOWANCE, unmatched)) if item[1] is not False)


def required_identities(rule: PolicyMatch) -> Iterator[list[AttributeMatch]]:
    """Yield sets of conditions on the caller's identity, of each of which a call must meet one."""
    for alternatives in rule.groups:
        firsts = [
            next((item for item in conditions if item.attribute in IDENTITY_KEYS and item.values), None)
            for conditions in alternatives
        ]
        if None not in firsts:
            yield list(filter(None, firsts))
