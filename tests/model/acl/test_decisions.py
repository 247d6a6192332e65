"""What rules decide."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from model.acl.authorizer import Access, Resource
from model.acl.decisions import ACCESSES, RuleEvaluator, create_evaluator
from model.acl.rules import empty_rules, merge_rules, parse_rules
from tests.support.sampling import sample_size


def decide(rules: str, resource: Resource, access: Access, name: str = "") -> bool | None:
    return RuleEvaluator(parse_rules(rules)).decide(resource, access, name)


PREFIXES = 'key "a/b" { policy = "deny" } key_prefix "a/" { policy = "write" } key_prefix "a/c" { policy = "read" }'


@pytest.mark.parametrize(
    ("name", "access", "outcome"),
    [
        *(("a/", "write", True), ("a/x", "write", True), ("a/b", "read", False), ("a/bb", "write", True)),
        *(("a/c", "write", False), ("a/c", "read", True), ("a/cd", "write", False), ("b", "read", None)),
        *(("a", "read", None), ("", "read", None)),
    ],
)
def test_the_exact_rule_or_the_longest_prefix_decides(name: str, access: Access, outcome: bool | None) -> None:
    assert decide(PREFIXES, "key", access, name) is outcome


@pytest.mark.parametrize("resource", ["service", "node", "session"])
@pytest.mark.parametrize(
    ("name", "outcome"),
    [("DB", False), ("Db", False), ("DB2", True), ("PROD-web", False), ("Prod-Own", True), ("prod-x-1", True)],
)
def test_changing_case_does_not_evade_a_write_denial(resource: Resource, name: str, outcome: bool) -> None:
    rules = f"""
        {resource}_prefix "" {{ policy = "write" }}
        {resource} "db" {{ policy = "deny" }}
        {resource}_prefix "prod-" {{ policy = "read" }}
        {resource} "Prod-Own" {{ policy = "write" }}
        {resource}_prefix "prod-x" {{ policy = "write" }}
    """
    assert decide(rules, resource, "write", name) is outcome


def test_intention_rules_are_case_insensitive() -> None:
    rules = 'service_prefix "" { policy = "write" intentions = "write" } service "db" { policy = "write" }'
    assert [decide(rules, "intention", "write", name) for name in ("db", "DB", "Web")] == [False, False, True]


def test_a_longer_allow_prefix_overrides_a_shorter_deny() -> None:
    rules = 'key_prefix "" { policy = "deny" } key_prefix "a/" { policy = "read" } key "a/k" { policy = "write" }'
    assert [decide(rules, "key", "read", name) for name in ("x", "a/x", "a/k")] == [False, True, True]
    assert [decide(rules, "key", "write", name) for name in ("x", "a/x", "a/k")] == [False, False, True]


def test_list_access_must_be_granted() -> None:
    for level, outcome in (("read", False), ("list", True), ("write", True), ("deny", False)):
        assert decide(f'key_prefix "a" {{ policy = "{level}" }}', "key", "list", "a") is outcome
        assert decide(f'key_prefix "a" {{ policy = "{level}" }}', "key", "read", "a") is (level != "deny")


@pytest.mark.parametrize(
    ("rules", "outcome"),
    [
        ('key_prefix "a/" { policy = "write" }', True),
        ('key_prefix "" { policy = "write" }', True),
        ('key_prefix "a/" { policy = "read" }', False),
        ('key_prefix "a/b" { policy = "write" }', None),
        ('key_prefix "a/" { policy = "write" } key "a/b" { policy = "deny" }', False),
        ('key_prefix "a/" { policy = "write" } key "a/b" { policy = "read" }', False),
        ('key_prefix "a/" { policy = "write" } key_prefix "a/b/c" { policy = "list" }', False),
        ('key_prefix "a/" { policy = "write" } key "b" { policy = "deny" }', True),
        ('key_prefix "a/" { policy = "write" } key_prefix "a/b" { policy = "write" }', True),
        ('key "a/" { policy = "write" }', None),
        ('key "a/x" { policy = "deny" }', False),
    ],
)
def test_a_prefix_is_writable_if_no_rule_below_it_forbids_writes(rules: str, outcome: bool | None) -> None:
    assert decide(rules, "key", "write-prefix", "a/") is outcome


SOME = 'service "a" { policy = "read" intentions = "write" } service_prefix "b" { policy = "deny" intentions = "read" }'


def test_wildcard_intentions_need_any_read_or_all_write() -> None:
    assert decide(SOME, "intention", "read", "*") is True, "whoever may see some may see those of all"
    assert decide(SOME, "intention", "write", "*") is False
    assert decide("", "intention", "read", "*") is None
    assert decide('service_prefix "" { policy = "read" intentions = "write" }', "intention", "write", "*") is True
    denied = 'service_prefix "" { policy = "write" intentions = "write" } service "x" { policy = "read" }'
    assert decide(denied, "intention", "write", "*") is False
    assert decide('service_prefix "" { policy = "deny" }', "intention", "read", "*") is False
    assert decide(SOME, "intention", "write", "a") is True
    assert decide(SOME, "service", "write", "a") is False


def test_decide_all_and_decide_any_consider_every_rule() -> None:
    rules = RuleEvaluator(parse_rules('node_prefix "" { policy = "read" } node "x" { policy = "write" }'))
    assert (rules.decide_all("node", "read"), rules.decide_all("node", "write")) == (True, False)
    assert (rules.decide_any("node", "write"), rules.decide_any("node", "read")) == (True, True)
    partly = RuleEvaluator(parse_rules('node "x" { policy = "write" }'))
    assert (partly.decide_all("node", "write"), partly.decide_any("node", "write")) == (None, True)
    nothing = RuleEvaluator(empty_rules())
    assert (nothing.decide_all("node", "read"), nothing.decide_any("node", "read")) == (None, None)
    denied = RuleEvaluator(parse_rules('node_prefix "" { policy = "deny" } node "x" { policy = "read" }'))
    assert (denied.decide_all("node", "read"), denied.decide_any("node", "read")) == (False, True)
    assert denied.decide_any("node", "write") is False


def test_mesh_and_peering_default_to_the_operator_rule() -> None:
    for other in ("mesh", "peering"):
        assert decide('operator = "write"', other, "write") is True
        assert decide('operator = "read"', other, "write") is False
        assert decide(f'operator = "write" {other} = "deny"', other, "read") is False
        assert decide(f'operator = "deny" {other} = "write"', other, "write") is True
        assert decide(f'{other} = "write"', "operator", "read") is None
    assert decide('operator = "write"', "acl", "read") is None
    assert decide('operator = "write"', "keyring", "read") is None


@settings(max_examples=sample_size(150), deadline=None)
@given(st.data())
def test_adding_a_denial_never_grants_more(data: st.DataObject) -> None:
    names = st.text("ab/", max_size=3)
    levels = st.sampled_from(("read", "list", "write"))
    some = st.lists(st.tuples(st.sampled_from(("", "_prefix")), names, levels), max_size=6)
    rules = "".join(f'key{kind} "{name}" {{ policy = "{level}" }}\n' for kind, name, level in data.draw(some))
    denied = data.draw(names)
    with_denial = rules + f'key_prefix "{denied}" {{ policy = "deny" }}\n'
    name = data.draw(names)
    for access in ACCESSES["key"]:
        if decide(with_denial, "key", access, name) is True:
            assert decide(rules, "key", access, name) is True


def test_limits_narrow_every_kind_of_decision_and_grant_nothing() -> None:
    limit = parse_rules('key_prefix { policy = "read" }\nkey_prefix "a/" { policy = "read" }')
    limited = create_evaluator(merge_rules([parse_rules('key_prefix "" { policy = "write" }'), limit]))
    assert [limited.decide("key", "write", name) for name in ("a/1", "b")] == [False, True]
    assert [limited.decide("key", "write-prefix", name) for name in ("", "b")] == [False, True]
    assert [limited.decide_all("key", access) for access in ("write", "read")] == [False, True]
    assert create_evaluator(limit).decide("key", "read", "a/1") is None
    assert create_evaluator(limit).decide_any("key", "read") is None
