"""The blocks of namespaces in rules, and the limits on policies outside `default`."""

import pytest

from model.acl.namespace_rules import check_policy_rules, has_namespace_rules, management_policy
from model.acl.rule_report import Grant, report_rules
from model.acl.rules import Block, Level, RulesError, parse_rules, parse_stored_rules
from model.structs.acl import ACLPolicy

READ_KEYS = 'key_prefix "" { policy = "read" }'


def test_blocks_are_read_from_hcl_and_json_alike() -> None:
    hcl = 'namespace "a" { policy = "read" }\nNamespace "a" { key "k" { policy = "write" } }'
    json = '{"namespace": {"a": {"policy": "read", "key": {"k": {"policy": "write"}}}}}'
    rules = check_policy_rules(hcl, "")
    assert rules == check_policy_rules(json, "")
    inner = rules.blocks[Block("a", False)]
    assert inner.cluster == {"namespace": Level.READ} and inner.named["key"].exact == {"k": Level.WRITE}


@pytest.mark.parametrize(
    ("rules", "namespace", "reason"),
    [
        ('namespace "Shop" { acl = "read" }', "", "no namespace can have such a name"),
        ('namespace "*" { acl = "read" }', "", "no namespace can have such a name"),
        ('namespace { acl = "read" }', "", "no namespace can have such a name"),
        ('namespace_prefix "-" { acl = "read" }', "", "no namespace can have such a name"),
        ('namespace "a" { policy = "list" }', "", "Invalid namespace policy"),
        ('namespace "a" { key "k" { policy = "all" } }', "", "Invalid key policy"),
        ('namespace "a" { namespace "b" { acl = "read" } }', "", "cannot be nested"),
        ('partition "east" { acl = "read" }', "", "admin partitions are not supported"),
        ('partition_prefix "e" { acl = "read" }', "", "admin partitions are not supported"),
        ('partition "def" { acl = "read" }', "", "admin partitions are not supported"),
        ('namespace "a" { partition "default" { acl = "read" } }', "", "cannot be nested"),
        ('partition "default" { acl = "write" }', "shop", "may reach into other namespaces"),
        ('partition "default" { namespace "bank" { acl = "write" } }', "shop", "may reach into other namespaces"),
        ('namespace "a" { operator = "read" }', "", 'operator rules are not allowed in namespace "a"'),
        ('namespace_prefix "a" { node "n" { policy = "write" } }', "", 'node rules with "write"'),
        *((f'{kind} = "read"', "shop", f"{kind} rules are not") for kind in ("operator", "keyring", "mesh", "peering")),
        *(
            (f'{kind} "x" {{ policy = "read" }}', "shop", f"{kind} rules are not")
            for kind in ("agent", "event", "query")
        ),
        ('node_prefix "" { policy = "write" }', "shop", 'node rules with "write"'),
        ('namespace "bank" { acl = "write" }', "shop", "may reach into other namespaces"),
        ('namespace "default" { acl = "write" }', "shop", "may reach into other namespaces"),
        ('namespace_prefix "shop" { acl = "write" }', "shop", "may reach into other namespaces"),
        ('namespace "shop" { policy = "write" }', "shop", "may set a namespace's own policy"),
        ('namespace "shop" { operator = "write" }', "shop", "operator rules are not allowed"),
    ],
)
def test_invalid_rules_are_refused_only_once_there_are_namespaces(rules: str, namespace: str, reason: str) -> None:
    with pytest.raises(RulesError, match=reason):
        check_policy_rules(rules, namespace)
    assert not parse_rules(rules).blocks


def test_a_stored_block_without_a_name_is_not_taken_for_default() -> None:
    assert not parse_stored_rules('namespace "" { acl = "write" }').blocks


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        (f'namespace_prefix "" {{ {READ_KEYS} }}', True),
        ('{"n\\u0061mespace": {"a": {"acl": "read"}}}', True),
        ('key "namespace" { policy = "read" }', False),
        ('namespace "a" { unknown = "read" }', False),
        ('namespace "a" {', False),
    ],
)
def test_rules_that_would_begin_to_apply_are_found(rules: str, expected: bool) -> None:
    assert has_namespace_rules(ACLPolicy(rules=rules)) is expected


def test_the_management_policy_can_be_written_back_unchanged() -> None:
    assert check_policy_rules(management_policy("1", "shop").rules, "shop").cluster == {"acl": Level.WRITE}


def test_the_report_has_blocks_only_once_there_are_namespaces() -> None:
    rules = f'namespace_prefix "a" {{ {READ_KEYS} }}'
    assert report_rules(rules)[2:] == (("namespace_prefix",), ())
    assert report_rules(rules, "")[2:] == ((), (Grant("key", "", True, "read", Block("a", True)),))
    assert "other namespaces" in report_rules(rules, "shop").error


@pytest.mark.parametrize("head", ['partition "default"', 'partition_prefix ""', 'partition_prefix "def"'])
def test_a_block_for_the_only_partition_applies_once_there_are_namespaces(head: str) -> None:
    inner = 'namespace_prefix "" { service "db" { policy = "deny" } }'
    text = f'{head} {{ mesh = "write"\n{inner} }}'
    assert check_policy_rules(text, "") == check_policy_rules(f'namespace "default" {{ mesh = "write" }}\n{inner}', "")
    assert has_namespace_rules(ACLPolicy(rules=f'{head} {{ mesh = "write" }}'))
