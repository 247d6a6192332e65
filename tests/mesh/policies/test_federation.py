"""Callers from federated trust domains: Envoy's rules and the built-in proxy's, against the manual's words."""

import random
import re
from fnmatch import fnmatchcase

from mesh.envoy.policies.access import access_rules
from mesh.envoy.policies.handshake import admitted_identities
from mesh.policies.authorization import AttributeMatch, Authorization, Policy, PolicyMatch, Rule
from mesh.policies.calls import federated_call
from mesh.policies.revocation import may_revoke
from tests.mesh.envoy.rbac_model import Attributes, is_allowed

DOMAINS = ("a.example", "b.example")
CALLERS = [(domain, path) for domain in DOMAINS for path in ("/billing", "/ns/default/sa/web")]
VALUES = {
    "source.principal": ["*", "*/billing", "*/sa/web", "a.*", "a.example/*", "a.example/billing", "b.example/ns/*"],
    "source.trustDomain": ["*", "a.example", "cluster.local"],
    "source.namespace": ["*", "default", "shop"],
}


def random_rules(chance):
    def some(make, most):
        return tuple(make() for _ in range(chance.randint(0, most)))

    def condition():
        key = chance.choices(list(VALUES), (6, 1, 1))[0]
        return AttributeMatch(key, (), *(tuple(chance.sample(VALUES[key], chance.randint(0, n))) for n in (3, 1)))

    def policy():
        rules = some(lambda: PolicyMatch(some(lambda: some(lambda: some(condition, 2), 3), 1)), 3)
        action, ports = chance.choices(("allow", "deny"), (5, 1))[0], chance.choice((None, (80,), (81,)))
        return Policy(f"default/{chance.random()}", action, rules, ports, dry_run=chance.random() < 0.1)

    intentions = some(lambda: Rule("*", "api", action=chance.choice(("allow", "deny"))), 1)
    policies, default = some(policy, 4), chance.random() < 0.5
    return Authorization("api", "x.consul", intentions, default, policies=policies, port=80, federated=DOMAINS)


def should_pass(authorization, domain, path):
    def has(condition, values):
        actual = {"source.principal": domain + path, "source.trustDomain": domain}.get(condition.attribute)
        return actual is not None and any(fnmatchcase(actual, value) for value in values)

    def holds(conditions):
        return all(
            (not item.values or has(item, item.values)) and not has(item, item.not_values) for item in conditions
        )

    def names(conditions):
        return any(has(item, [text for text in item.values if text.startswith(f"{domain}/")]) for item in conditions)

    matching = [
        (policy.action, any(holds(item) and names(item) for group in rule.groups for item in group))
        for policy in authorization.policies
        for rule in policy.rules
        if not policy.dry_run and policy.ports != (81,) and all(any(map(holds, group)) for group in rule.groups)
    ]
    return ("allow", True) in matching and all(action == "allow" for action, _ in matching)


def test_only_named_callers_pass_and_a_lost_right_counts_as_revoked():
    chance, passes = random.Random(1), 0
    for _ in range(400):
        rules, later = random_rules(chance), random_rules(chance)
        envoy = access_rules(rules, http=False)
        assert not may_revoke(rules, False, rules, False)
        for domain, path in CALLERS:
            uri, expected = f"spiffe://{domain}{path}", should_pass(rules, domain, path)
            assert federated_call(domain, path).decide(rules).is_allowed == expected, (rules, uri)
            assert is_allowed(envoy, Attributes(uri, {}, {})) == expected, (rules, uri)
            if expected:
                passes += 1
                assert any(re.fullmatch(item, uri) for item in admitted_identities(rules))
                assert should_pass(later, domain, path) or may_revoke(rules, False, later, False)
    assert passes > 50


def test_at_a_port_without_their_policy_foreign_callers_fail_the_handshake():
    assert admitted_identities(Authorization("api", "x.consul", federated=DOMAINS)) == (r"spiffe://x\.consul/.*",)
