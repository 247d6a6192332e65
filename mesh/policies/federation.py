"""Callers from federated trust domains, which only an allow policy that names them admits.

Their principal is their SPIFFE ID without the scheme. A value *names* those of one trust domain if it begins with that
domain and a slash; `*` and suffixes name nobody.
"""

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from mesh.naming import ACCOUNT_DOMAIN, is_trust_domain
from mesh.policies.authorization import AttributeMatch, Policy, PolicyMatch
from mesh.policies.conditions import PRINCIPAL


def named_domain(principal: str) -> str:
    """Return the foreign trust domain whose callers a value names, or ""."""
    domain, slash, _ = principal.partition("/")
    return domain if slash and domain != ACCOUNT_DOMAIN and is_trust_domain(domain) else ""


def list_policy_principals(policies: Iterable[Policy], action: str) -> Iterator[str]:
    """Yield the principals in the enforced policies with an action."""
    rules = (rule for policy in policies if policy.action == action and not policy.dry_run for rule in policy.rules)
    return (value for rule in rules for value in _list_principals(rule.conditions))


def _list_principals(conditions: Iterable[AttributeMatch]) -> Iterator[str]:
    return (value for condition in conditions if condition.attribute == PRINCIPAL for value in condition.values)


def narrow_to_named(policy: Policy, domains: Collection[str]) -> Policy:
    """Return a policy that matches a call only through an alternative that names its caller in one of some domains."""

    def narrow(rule: PolicyMatch) -> PolicyMatch:
        named = tuple(
            (*alternative, AttributeMatch(PRINCIPAL, values=values))
            for group in rule.groups
            for alternative in group
            if (values := tuple(item for item in _list_principals(alternative) if named_domain(item) in domains))
        )
        return PolicyMatch((named, *rule.groups))

    return replace(policy, rules=tuple(map(narrow, policy.rules)))
