"""Which rules decide in which namespace."""

import pytest

from model.acl.identities import BUILTIN_POLICIES, GLOBAL_MANAGEMENT_ID, GLOBAL_READ_ONLY_ID, MANAGEMENT_RULES
from model.errors import PermissionDenied
from model.structs.acl import ACLPolicy, ACLToken, ACLTokenResponse
from server.acl.resolver import authorizer_of
from server.acl.token_authorizer import TokenAuthorizer


def permissions(
    rules: str | ACLPolicy, home: str = "", defaults: str = "", allow: bool = False, enabled: bool = True
) -> TokenAuthorizer:
    token = ACLTokenResponse(
        token=ACLToken(accessor_id="a", namespace=home),
        expanded_policies=[ACLPolicy(rules=rules, namespace=home) if isinstance(rules, str) else rules],
        default_policies=[ACLPolicy(rules=defaults)],
        has_namespaces=enabled,
    )
    return authorizer_of(token, "dc1", allow)


def keys(level: str, prefix: str = "") -> str:
    return f'key_prefix "{prefix}" {{ policy = "{level}" }}\n'


def writable(authz: TokenAuthorizer, key: str = "k") -> list[str]:
    names = ("", "shop", "shop-eu", "shop-eu-1", "bank", "*")
    return [name for name in names if authz.within(name).allowed("key", "write", key)]


def test_rules_outside_a_block_are_for_the_policys_namespace() -> None:
    assert writable(permissions(keys("write"))) == [""]
    assert writable(permissions(keys("write"), "shop")) == ["shop"]


def test_blocks_are_ignored_while_namespaces_are_off() -> None:
    rules = f'namespace_prefix "" {{ {keys("write")} }}'
    assert writable(permissions(rules, enabled=False)) == []
    assert len(writable(permissions(rules))) == 6


def test_the_most_specific_block_with_a_matching_rule_decides() -> None:
    authz = permissions(
        f'namespace_prefix "" {{ {keys("write")} }}\n'
        f'namespace_prefix "shop-" {{ {keys("read", "a")} {keys("deny", "b")} }}\n'
        f'namespace "shop-eu" {{ {keys("write", "b")} }}\n'
    )
    assert writable(authz, "a") == ["", "shop", "bank"]
    assert writable(authz, "b") == ["", "shop", "shop-eu", "bank"]
    assert "*" in writable(authz, "c")
    assert authz.within("bank").key_read_below("") and not authz.within("*").key_read_below("")
    assert authz.within("bank").allowed_every("key", "write") and not authz.within("*").allowed_every("key", "write")
    assert not authz.within("shop-eu").allowed("key", "write-prefix", "")


def test_a_block_for_default_is_merged_with_the_rules_outside() -> None:
    assert writable(permissions(keys("read") + f'namespace "default" {{ {keys("write")} }}')) == [""]
    assert writable(permissions(keys("write") + f'namespace "default" {{ {keys("deny")} }}')) == []


def test_own_rules_come_before_the_defaults_and_those_before_the_default_policy() -> None:
    defaults = f'namespace_prefix "" {{ {keys("write", "a")} {keys("deny", "b")} }}'
    authz = permissions(keys("read", "a/own") + keys("write", "b/own"), "shop", defaults, allow=True).within("shop")
    allowed = [key for key in ("a/own", "a/other", "b/own", "b/other", "c") if authz.allowed("key", "write", key)]
    assert allowed == ["a/other", "b/own", "c"]
    assert not authz.allowed("acl", "read") and not authz.allows_all


def test_a_policy_outside_default_is_confined_even_if_it_was_never_validated() -> None:
    blocks = "".join(
        f'\n{head} {{ policy = "write"\n{MANAGEMENT_RULES} }}' for head in ('namespace "shop"', 'namespace_prefix ""')
    )
    authz = permissions(ACLPolicy(id=GLOBAL_MANAGEMENT_ID, rules=MANAGEMENT_RULES + blocks, namespace="shop"), "shop")
    assert writable(authz) == ["shop"] and not authz.allowed("acl", "read")
    for bound in (authz, authz.within("shop")):
        assert not any(bound.allowed(kind, "read", "x") for kind in ("operator", "mesh", "keyring", "agent", "query"))
        assert not bound.allowed("node", "write", "n") and not bound.allowed("namespace", "write", "shop")


def test_nodes_are_written_by_the_rules_for_default_and_read_by_those_of_the_namespace_too() -> None:
    block = 'namespace "shop" { node_prefix "" { policy = "read" } }'
    authz = permissions(f'node "mine" {{ policy = "write" }}\n{block}')
    assert authz.within("shop").allowed("node", "write", "mine") and authz.within("bank").node_read("mine")
    assert authz.within("shop").node_read("other") and not authz.node_read("other")
    team = permissions('node_prefix "" { policy = "read" }', "shop", allow=True)
    assert team.node_read("n") and team.within("bank").node_read("n") and not team.allowed("node", "write", "n")
    unvalidated = permissions("", "shop", 'namespace "shop" { node_prefix "" { policy = "write" } }')
    assert not unvalidated.within("shop").allowed("node", "write", "n")


def test_the_built_in_policies_cover_all_namespaces() -> None:
    for enabled in (False, True):  # A client agent may still have the token from before.
        manager = permissions(BUILTIN_POLICIES[GLOBAL_MANAGEMENT_ID], enabled=enabled)
        assert manager.allows_all and manager.within("shop").allows_all and manager.within("*").allowed("acl", "write")
    reader = permissions(BUILTIN_POLICIES[GLOBAL_READ_ONLY_ID])
    assert reader.within("*").key_read("k") and reader.within("shop").allowed("acl", "read") and not writable(reader)


def test_all_rights_in_default_do_not_skip_the_checks_in_other_namespaces() -> None:
    assert not permissions(MANAGEMENT_RULES).allows_all
    before = permissions(MANAGEMENT_RULES, enabled=False)
    assert before.allows_all and not before.within("*").allows_all and not before.within("shop").allows_all
    assert permissions("", allow=True).allows_all
    assert not permissions(f'namespace_prefix "b" {{ {keys("read")} }}', allow=True).allows_all
    assert not permissions('namespace "b" { node "n" { policy = "deny" } }', allow=True).allows_all


@pytest.mark.parametrize(
    ("rules", "home", "expected"),
    [
        ("", "", ""),
        ('operator = "read"', "", "read"),
        ('operator = "write"', "", "read write"),
        ('namespace "shop" { policy = "write" }', "", "read write"),
        ('namespace_prefix "s" { policy = "read" }', "", "read"),
        ('namespace "bank" { policy = "write" }', "", ""),
        ('namespace "shop" { service "web" { policy = "read" } }', "", "read"),
        (keys("write"), "", ""),
        ('acl = "write"', "shop", "read"),
        ('acl = "write"', "bank", ""),
    ],
)
def test_access_to_a_namespaces_definition(rules: str, home: str, expected: str) -> None:
    authz = permissions(rules, home)
    for bound in (authz, authz.within("bank"), authz.within("*")):
        assert [
            access for access in ("read", "write") if bound.allowed("namespace", access, "shop")
        ] == expected.split()  # type: ignore[arg-type]


def test_a_denial_names_the_namespace() -> None:
    with pytest.raises(PermissionDenied, match=r"""'key:read' on "k" in namespace "shop"$"""):
        permissions("").within("shop").require("key", "read", "k")
    with pytest.raises(PermissionDenied, match=r"""'acl:read' in namespace "default"$"""):
        permissions("", "shop").require("acl", "read")
