"""Evaluates rules: access to a resource is allowed, denied, or left to the default."""

from collections.abc import Iterable

from model.acl.authorizer import Access, Resource
from model.acl.rules import Grants, Level, Rules, merge_rules

ACCESSES: dict[Resource, tuple[Access, ...]] = {
    **dict.fromkeys(("acl", "keyring", "operator", "mesh", "peering"), ("read", "write")),
    **dict.fromkeys(("agent", "event", "intention", "node", "query", "session"), ("read", "write")),
    "service": ("read", "write"),
    "key": ("read", "list", "write", "write-prefix"),
}
"""The resources, and the kinds of access to each."""
_REQUIRED_LEVELS = {"read": Level.READ, "list": Level.LIST, "write": Level.WRITE, "write-prefix": Level.WRITE}
_IMPLIED_BY_OPERATOR = ("mesh", "peering")
_CASE_INSENSITIVE = ("service", "intention", "node", "session")
"""Resources whose names the catalog and the mesh compare case-insensitively, while rules match them exactly."""


class RuleEvaluator:
    """Evaluates one set of rules; every method returns True (allowed), False (denied) or None (no rule applies)."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules
        self._lengths = {
            kind: sorted({len(name) for name in grants.prefix}, reverse=True) for kind, grants in rules.named.items()
        }
        self._unwritable = {kind: _fold_unwritable(rules.named[kind]) for kind in _CASE_INSENSITIVE}

    def decide(self, resource: Resource, access: Access, name: str = "") -> bool | None:
        """Evaluate one kind of access (see `ACCESSES`) to a named resource, or to the cluster-wide `resource`."""
        needed = _REQUIRED_LEVELS[access]
        grants = self._rules.named.get(resource)
        if grants is None:
            return self._decide_cluster(resource, needed)
        if resource == "intention" and name == "*":
            return self._decide_for_any(grants, needed) if access == "read" else self._decide_for_all(grants, needed)
        if access == "write-prefix":
            return self.decide_prefix(name, needed)
        if access == "write" and resource in _CASE_INSENSITIVE and self._evades_by_case(resource, name):
            return False
        level = grants.exact.get(name)
        if level is None:
            level = self._longest_prefix_level(resource, name)
        return None if level is None else level >= needed

    def _evades_by_case(self, resource: Resource, name: str) -> bool:
        """Return whether a rule that forbids writes would be the most specific one for another spelling of a name."""
        grants, unwritable = self._rules.named[resource], self._unwritable[resource]
        if name in grants.exact:
            return False
        folded = name.lower()
        if folded in unwritable.exact:
            return True
        for length in self._lengths[resource]:
            if name[:length] in grants.prefix:
                break
            if folded[:length] in unwritable.prefix:
                return True
        return False

    def has_exact_rule(self, resource: Resource, name: str) -> bool:
        """Return whether there is a rule for exactly this name."""
        return name in self._rules.named[resource].exact

    def decide_all(self, resource: Resource, access: Access) -> bool | None:
        """Evaluate access to all resources of a kind, whatever their names."""
        return self._decide_for_all(self._rules.named[resource], _REQUIRED_LEVELS[access])

    def decide_any(self, resource: Resource, access: Access) -> bool | None:
        """Evaluate access to any resource of a kind."""
        return self._decide_for_any(self._rules.named[resource], _REQUIRED_LEVELS[access])

    def _longest_prefix_level(self, resource: Resource, name: str) -> Level | None:
        prefixes = self._rules.named[resource].prefix
        for length in self._lengths[resource]:
            if length <= len(name):
                level = prefixes.get(name[:length])
                if level is not None:
                    return level
        return None

    def _decide_cluster(self, resource: Resource, needed: Level) -> bool | None:
        level = self._rules.cluster.get(resource)
        if level is None and resource in _IMPLIED_BY_OPERATOR:
            level = self._rules.cluster.get("operator")
        return None if level is None else level >= needed

    def decide_prefix(self, prefix: str, needed: Level) -> bool | None:
        """Evaluate access to every key below a prefix: no rule there may deny it."""
        grants = self._rules.named["key"]
        base = self._longest_prefix_level("key", prefix)
        if base is not None and base < needed:
            return False
        rules: Iterable[tuple[str, Level]] = (*grants.exact.items(), *grants.prefix.items())
        if any(level < needed for name, level in rules if name.startswith(prefix)):
            return False
        return None if base is None else True

    @staticmethod
    def _decide_for_all(grants: Grants, needed: Level) -> bool | None:
        if any(level < needed for level in (*grants.exact.values(), *grants.prefix.values())):
            return False
        return True if "" in grants.prefix else None

    @staticmethod
    def _decide_for_any(grants: Grants, needed: Level) -> bool | None:
        if any(level >= needed for level in (*grants.exact.values(), *grants.prefix.values())):
            return True
        level = grants.prefix.get("")
        return None if level is None else level >= needed


class _LimitedEvaluator(RuleEvaluator):
    """Evaluates rules that have `limits`: it also denies what would be denied if those were ordinary rules."""

    def __init__(self, rules: Rules) -> None:
        super().__init__(rules)
        self._with_limits = RuleEvaluator(merge_rules((rules._replace(blocks={}), *rules.limits)))

    def decide(self, resource: Resource, access: Access, name: str = "") -> bool | None:
        return _limit(super().decide(resource, access, name), self._with_limits.decide(resource, access, name))

    def decide_all(self, resource: Resource, access: Access) -> bool | None:
        return _limit(super().decide_all(resource, access), self._with_limits.decide_all(resource, access))

    def decide_any(self, resource: Resource, access: Access) -> bool | None:
        return _limit(super().decide_any(resource, access), self._with_limits.decide_any(resource, access))

    def decide_prefix(self, prefix: str, needed: Level) -> bool | None:
        return _limit(super().decide_prefix(prefix, needed), self._with_limits.decide_prefix(prefix, needed))


def _limit(decision: bool | None, with_limits: bool | None) -> bool | None:
    return False if with_limits is False else decision


def create_evaluator(rules: Rules) -> RuleEvaluator:
    """Return the evaluator for rules, with their limits if they have any."""
    return _LimitedEvaluator(rules) if rules.limits else RuleEvaluator(rules)


def _fold_unwritable(grants: Grants) -> Grants:
    """Return the rules that forbid writes, by their names in lower case."""
    exact, prefix = (
        {name.lower(): level for name, level in rules.items() if level < Level.WRITE}
        for rules in (grants.exact, grants.prefix)
    )
    return Grants(exact=exact, prefix=prefix)
