"""Whether new rules may deny what earlier ones allowed."""

import itertools
import random

import pytest
from msgspec.structs import replace

from mesh.intentions import destination_side, precedence, source_side
from mesh.naming import ServiceIdentity
from mesh.policies.authorization import (
    AttributeMatch,
    Authorization,
    JwtProvider,
    Permission,
    Policy,
    PolicyMatch,
    Rule,
)
from mesh.policies.revocation import may_revoke
from mesh.requests import JwtRequirement, RequestMatch
from tests.mesh.envoy.rbac_model import Attributes, is_allowed
from tests.support.sampling import sample_size

SHOP, BATCH = Rule("shop", "web", action="allow"), Rule("batch", "web", action="allow")
PEERS = (("east", "e.consul"),)


def rules(*items, default_allow=False, **more):
    ordered = sorted(
        (x for x in items if isinstance(x, Rule)), key=lambda x: -precedence(source_side(x), destination_side(x))
    )
    policies = tuple(item for item in items if isinstance(item, Policy))
    return Authorization("web", "x.consul", tuple(ordered), default_allow, policies=policies, **more)


def policy(action, attribute, *values, not_values=()):
    condition = AttributeMatch(attribute, (), values, not_values)
    return Policy(f"default/{action} {condition}", action, (PolicyMatch((((condition,),),)),))


def permissions(*pairs, **match):
    return Rule("shop", "web", permissions=tuple(Permission(a, RequestMatch(path_prefix=p, **match)) for a, p in pairs))


def with_token(definition):
    return rules(replace(SHOP, jwt=(JwtRequirement("okta"),)), providers=(JwtProvider("okta", definition),))


@pytest.mark.parametrize(
    ("narrow", "wide"),
    [
        (rules(SHOP), rules(SHOP, BATCH)),
        (rules(SHOP), rules(Rule("*", action="allow"))),
        (rules(SHOP), rules(default_allow=True)),
        (rules(default_allow=True), rules(default_allow=True, peers=PEERS)),
        (rules(permissions(("allow", "/api/v1"))), rules(permissions(("allow", "/api")))),
        (rules(permissions(("deny", "/a"), ("allow", "/"))), rules(permissions(("deny", "/a/b"), ("allow", "/")))),
        (
            rules(permissions(("allow", "/"), methods=("GET",))),
            rules(permissions(("allow", "/"), methods=("GET", "PUT"))),
        ),
        (rules(policy("allow", "source.namespace", "a")), rules(policy("allow", "source.namespace", "b", "a"))),
        (rules(policy("allow", "source.ip", "10.1.0.0/16")), rules(policy("allow", "source.ip", "10.0.0.0/8"))),
        (rules(SHOP, policy("deny", "request.path", "/a*")), rules(SHOP, policy("deny", "request.path", "/a/b"))),
        (rules(SHOP), rules(policy("allow", "source.service", "default/shop", "default/batch"))),
        (with_token('{"Audiences": ["a"]}'), with_token('{"Audiences": ["a", "b"]}')),
        (with_token("{}"), rules(SHOP)),
        (rules(SHOP, validates=True), rules(SHOP)),
    ],
)
def test_only_the_narrower_rules_revoke(narrow, wide):
    assert not may_revoke(narrow, True, wide, True)
    assert may_revoke(wide, True, narrow, True)


def test_new_keys_and_a_denial_of_a_caller_without_access_revoke_nothing():
    assert not may_revoke(with_token('{"JSONWebKeySet": 1}'), True, with_token('{"JSONWebKeySet": 2}'), True)
    assert not may_revoke(rules(SHOP), False, rules(SHOP, replace(BATCH, action="deny")), False)


def test_one_more_of_thousands_revokes_nothing():
    names = [f"service-{number}" for number in range(3000)]
    many = [replace(SHOP, source_name=name) for name in names]
    assert not may_revoke(rules(*many), False, rules(*many, SHOP), False)
    before, after = (rules(policy("allow", "source.namespace", *names[:count])) for count in (1000, 1001))
    assert not may_revoke(before, True, after, True)


def test_no_call_that_envoy_would_newly_deny_is_missed():
    access_rules = pytest.importorskip("mesh.envoy.policies.access", reason="needs the extra `envoy`").access_rules
    actions, sources = ("allow", "deny"), (("default", "shop"), ("default", "*"), ("team", "*"), ("*", "*"))
    pool = [
        Rule(name, destination, peer, action, source_ns=namespace)
        for (namespace, name), destination, peer, action in itertools.product(
            sources, ("web", "*"), ("", "east"), actions
        )
    ]
    pool += map(permissions, itertools.product(actions, ("/", "/a", "/a/b")))
    pool += (permissions((first, "/a/b"), (second, "/a")) for first, second in itertools.permutations(actions))
    conditions = ("source.namespace", "team"), ("source.service", "default/shop"), ("request.path", "/a*")
    for action, (key, value) in itertools.product(actions, conditions):
        pool += policy(action, key, value), policy(action, key, not_values=(value,))
    callers = itertools.product(("x.consul", "e.consul"), ("default", "team", "else"), ("dc1",), ("shop", "else"))
    paths = ("/", "/a", "/a/b", "/A/b")
    requests = [Attributes(ServiceIdentity(*caller).uri, {":path": path}, {}) for caller in callers for path in paths]
    choice, kept = random.Random(1), 0
    for _ in range(sample_size(600)):
        items, default_allow = choice.sample(pool, 4), choice.random() < 0.5
        sides = [
            (rules(*part, default_allow=default_allow, peers=PEERS, has_namespaces=True), choice.random() < 0.8)
            for part in (items[: choice.randint(3, 4)], items[choice.randint(0, 1) :])
        ]
        if not may_revoke(*sides[0], *sides[1]):
            kept += 1
            before, after = (access_rules(*side) for side in sides)
            assert not [item for item in requests if is_allowed(before, item) and not is_allowed(after, item)], sides
    assert kept > sample_size(300)
