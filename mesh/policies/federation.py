"""Callers from federated trust domains, which only an allow policy that names them admits.

Their principal is their SPIFFE ID without the scheme. A value *names* those of one trust domain if it begins with that
domain and a slash; `*` and suffixes name nobody.
"""

from collections.abc import Collection, Iterable, Iterator
from functools import partial

from msgspec.structs import replace

from mesh.naming import ACCOUNT_DOMAIN, TOP_LEVEL_DOMAIN, is_trust_domain
from mesh.policies.authorization import AttributeMatch, Policy, PolicyMatch
from mesh.policies.conditions import PRINCIPAL, TRUST_DOMAIN
from mesh.policies.identities import matches_peer, may_match_domain


def named_domain(principal: str) -> str:
    """Return the foreign trust domain whose callers a value names, or ""."""
    domain, slash, _ = principal.partition("/")
    return domain if slash and domain != ACCOUNT_DOMAIN and is_trust_domain(domain) else ""


def list_allowed_principals(policies: Iterable[Policy]) -> Iterator[str]:
    """Yield the principals in the enforced allow policies."""
    rules = (rule for policy in policies if policy.action == "allow" and not policy.dry_run for rule in policy.rules)
    return (value for rule in rules for value in _list_principals(rule.conditions))


def _list_principals(conditions: Iterable[AttributeMatch]) -> Iterator[str]:
    return (value for condition in conditions if condition.attribute == PRINCIPAL for value in condition.values)


def may_be_peer(value: str) -> bool:
    """Return whether a domain or a principal may be a peer's, which only the proxies of exported services know."""
    return value.partition("/")[0].endswith(f".{TOP_LEVEL_DOMAIN}")


def list_unmatched_values(policy: Policy, domains: Collection[str]) -> Iterator[str]:
    """Yield the principals and trust domains in a policy that match no caller of some domains, or of a peer."""
    prefixes = tuple(f"{domain}/" for domain in domains)
    for condition in (item for rule in policy.rules for item in rule.conditions):
        if condition.attribute in (PRINCIPAL, TRUST_DOMAIN):
            matches = may_match_domain if condition.attribute == PRINCIPAL else partial(matches_peer, TRUST_DOMAIN)
            for value in condition.values:
                is_known = (condition.attribute == PRINCIPAL and value.startswith(prefixes)) or may_be_peer(value)
                if value.endswith("/") or not (is_known or any(matches(value, name) for name in domains)):
                    yield value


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
