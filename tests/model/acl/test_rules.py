"""The rule language: parsing, error messages, and merging of policies."""

import json
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from model.acl.rules import (
    CLUSTER_RESOURCES,
    NAMED_RESOURCES,
    Level,
    RulesError,
    empty_rules,
    merge_rules,
    parse_rules,
    parse_stored_rules,
)
from tests.support.sampling import sample_size

IN_HCL = """
acl = "read"
operator = "write"
key "a" { policy = "read" }
key_prefix "b/" { policy = "list" }
key_prefix "" { policy = "deny" }
service "web" { policy = "write" intentions = "read" }
service_prefix "" { policy = "read" }
node_prefix "" { policy = "WRITE" }
"""
IN_JSON = {
    "acl": "read",
    "operator": "write",
    "key": {"a": {"policy": "read"}},
    "key_prefix": [{"b/": {"policy": "list"}}, {"": {"policy": "deny"}}],
    "service": {"web": {"policy": "write", "intentions": "read"}},
    "service_prefix": {"": [{"policy": "read"}]},
    "node_prefix": {"": {"policy": "WRITE"}},
}
ENTERPRISE = "EnterpriseRule:acl.EnterpriseRule{}"


def test_hcl_and_json_are_equivalent() -> None:
    rules = parse_rules(IN_HCL)
    assert rules == parse_rules(json.dumps(IN_JSON))
    assert rules.cluster == {"acl": Level.READ, "operator": Level.WRITE}
    assert rules.named["key"].exact == {"a": Level.READ}
    assert rules.named["key"].prefix == {"b/": Level.LIST, "": Level.DENY}
    assert rules.named["node"].prefix == {"": Level.WRITE}


def test_intentions_default_to_the_service_rule() -> None:
    rules = parse_rules(IN_HCL)
    assert rules.named["intention"].exact == {"web": Level.READ}
    assert rules.named["intention"].prefix == {"": Level.READ}
    wide = parse_rules('service "a" { policy = "write" } service "b" { policy = "deny" intentions = "write" }')
    assert wide.named["intention"].exact == {"a": Level.READ, "b": Level.WRITE}
    assert parse_rules('service "a" { policy = "deny" }').named["intention"].exact == {"a": Level.DENY}


@pytest.mark.parametrize(
    "text",
    [
        *("", " \n", "# only a comment\n", 'unknown_thing "a" { policy = "read" }', 'partition "x" { }'),
        'namespace "x" { key "a" { policy = "read" } }',
        *('acl = ""', "{}"),
    ],
)
def test_empty_policies_have_no_rules(text: str) -> None:
    assert parse_rules(text) == empty_rules()


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('key "a" { policy = "no" }', f'Invalid key policy: &acl.KeyRule{{Prefix:"a", Policy:"no", {ENTERPRISE}}}'),
        ('key "a" { }', f'Invalid key policy: &acl.KeyRule{{Prefix:"a", Policy:"", {ENTERPRISE}}}'),
        ('key "a" { policy = 5 }', f'Invalid key policy: &acl.KeyRule{{Prefix:"a", Policy:"5", {ENTERPRISE}}}'),
        (
            'key_prefix "a" { policy = "x" }',
            f'Invalid key_prefix policy: &acl.KeyRule{{Prefix:"a", Policy:"x", {ENTERPRISE}}}',
        ),
        (
            'node "a" { policy = "list" }',
            f'Invalid node policy: &acl.NodeRule{{Name:"a", Policy:"list", {ENTERPRISE}}}',
        ),
        (
            'service "a" { policy = "write" intentions = "bogus" }',
            "Invalid service intentions policy: "
            f'&acl.ServiceRule{{Name:"a", Policy:"write", Intentions:"bogus", {ENTERPRISE}}}',
        ),
        (
            'service_prefix "" { policy = "x" }',
            f'Invalid service_prefix policy: &acl.ServiceRule{{Name:"", Policy:"x", Intentions:"", {ENTERPRISE}}}',
        ),
        ('session "a" { policy = "x" }', 'Invalid session policy: &acl.SessionRule{Node:"a", Policy:"x"}'),
        ('event "" { policy = "x" }', 'Invalid event policy: &acl.EventRule{Event:"", Policy:"x"}'),
        ('query "" { policy = "x" }', 'Invalid query policy: &acl.PreparedQueryRule{Prefix:"", Policy:"x"}'),
        ('agent_prefix "" { policy = "x" }', 'Invalid agent_prefix policy: &acl.AgentRule{Node:"", Policy:"x"}'),
        *((f'{name} = "list"', f'Invalid {name} policy: "list"') for name in CLUSTER_RESOURCES),
    ],
)
def test_bad_rules_are_rejected_with_consuls_messages(text: str, error: str) -> None:
    with pytest.raises(RulesError) as caught:
        parse_rules(text)
    assert str(caught.value) == error


@pytest.mark.parametrize(
    "text",
    ['key "a" { policy = "read"', 'key "a" policy', "}{", 'acl = ["read"]', 'key "a" = "x"', "key = 1", "acl = {}"],
)
def test_syntax_errors_are_reported(text: str) -> None:
    with pytest.raises(RulesError, match=r"^Failed to parse ACL rules: "):
        parse_rules(text)


@pytest.mark.parametrize(
    "text",
    [
        "key " * 50_000,
        "{" * 50_000,
        "[" * 50_000,
        '{"key":' * 50_000,
        'key "a" {' * 50_000,
        'key "' + "a" * 500_000,
        "/*" * 100_000,
        "acl = <<E\n" + "x\n" * 100_000,
        'key "\\u{110000}" { policy = "read" }',
        "\0",
        "key \ud800 {}",
    ],
    ids=range(11),
)
def test_hostile_texts_are_rejected_quickly(text: str) -> None:
    with pytest.raises(RulesError):
        parse_rules(text)


def test_many_rules_are_accepted() -> None:
    text = "".join(f'key "k{number}" {{ policy = "read" }}\n' for number in range(2_000))
    assert len(parse_rules(text).named["key"].exact) == 2_000


@settings(max_examples=sample_size(200), deadline=None)
@given(st.text(alphabet='key_prefix"{}=[]readwritpolcyacl \n#/*<,:\\', max_size=120))
def test_any_text_is_parsed_or_rejected(text: str) -> None:
    try:
        parse_rules(text)
    except RulesError:
        pass


def test_deny_wins_a_merge_and_then_the_widest_access() -> None:
    texts = [f'key "a" {{ policy = "{level}" }}' for level in ("read", "write", "list")]
    assert merge_rules(map(parse_rules, texts)).named["key"].exact == {"a": Level.WRITE}
    assert parse_rules("\n".join(texts)).named["key"].exact == {"a": Level.WRITE}
    denied = [*texts, 'key "a" { policy = "deny" }']
    for order in (denied, denied[::-1]):
        assert merge_rules(map(parse_rules, order)).named["key"].exact == {"a": Level.DENY}
        assert parse_rules("\n".join(order)).named["key"].exact == {"a": Level.DENY}


def test_merging_is_per_kind_and_leaves_its_inputs_unchanged() -> None:
    first, second = parse_rules('acl = "read" key "a" { policy = "read" }'), parse_rules('acl = "deny" mesh = "write"')
    merged = merge_rules([first, second])
    assert merged.cluster == {"acl": Level.DENY, "mesh": Level.WRITE}
    assert (first.cluster, second.cluster) == ({"acl": Level.READ}, {"acl": Level.DENY, "mesh": Level.WRITE})
    assert merge_rules([]) == empty_rules()
    levels = [f'{random.Random(1).choice(list(NAMED_RESOURCES))} "a" {{ policy = "read" }}' for _ in range(3)]
    assert merge_rules(map(parse_rules, levels)) == merge_rules(map(parse_rules, reversed(levels)))


@pytest.mark.parametrize(
    "text",
    [
        '{"key_prefix": {"secret/": {"policy": "deny"}}, "key_prefix": {"": {"policy": "write"}}}',
        '{"key_prefix": {"secret/": {"policy": "deny"}}, "key_prefix": [{"": {"policy": "write"}}],}',
        '{"key_prefix": {"secret/": {"policy": "deny"}}, "Key_Prefix": {"": {"Policy": "write"}}}',
        '{"key_prefix": {"secret/": {"policy": "deny"}, "": {"policy": "write"}, "secret/": {"policy": "write"}}}',
        'Key_Prefix "secret/" { Policy = "deny" } key_prefix "" { policy = "write" }',
        'key_prefix = [{ "secret/" = { policy = "deny" } }] key_prefix = [{ "" = { policy = "write" } }]',
    ],
)
def test_a_denial_never_vanishes_behind_another_rule(text: str) -> None:
    assert parse_rules(text).named["key"].prefix == {"secret/": Level.DENY, "": Level.WRITE}


@pytest.mark.parametrize("default_allow", [False, True])
def test_forms_that_grant_nothing_in_consul_only_restrict(default_allow: bool) -> None:
    text = 'acl = "WRITE" mesh = "DENY" operator = "Read" key_prefix { policy="deny" } node_prefix { policy="read" }'
    rules = parse_stored_rules(text, default_allow)
    assert rules.cluster == {"mesh": Level.DENY} | ({"operator": Level.READ} if default_allow else {})
    assert rules.named["key"].prefix == {"": Level.DENY}
    assert rules.named["node"].prefix == ({"": Level.READ} if default_allow else {})


def test_stored_rules_are_read_although_one_is_wrong() -> None:
    text = '{"key": {"a": {"policy": "nonsense"}}, "key": {"b": {"policy": "read"}}, "Operator": "x", "node": 5}'
    with pytest.raises(RulesError):
        parse_rules(text)
    rules = parse_stored_rules(text)
    assert rules.named["key"].exact == {"b": Level.READ} and not rules.cluster and not rules.named["node"].exact


def test_a_policy_in_json_may_have_infinite_numbers_and_lone_surrogates() -> None:
    rules = parse_rules(r'{"ignored": 1e999, "key": {"\udc80": {"policy": "deny"}}}')
    assert list(rules.named["key"].exact) == ["\udc80"]
