"""Policies: their names, and the two that every cluster has."""

import msgspec
import pytest

from model.acl.identities import GLOBAL_MANAGEMENT_ID, GLOBAL_READ_ONLY_ID
from model.errors import ACLNotFound, RpcError
from model.structs.acl import ACLPolicy
from tests.server.endpoints.acl_server import ROOT, acl_server, refusal


@pytest.mark.parametrize("name", ["a", "team/web", "trailing/", "a-b_c/D", "x" * 128])
async def test_valid_policy_names_are_accepted(name: str) -> None:
    server = await acl_server()
    made = await server.call("ACL.PolicySet", policy=ACLPolicy(name=name), token=ROOT)
    assert (await server.call("ACL.PolicyRead", policy_name=name, token=ROOT)).policy == made


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("", "no Name is set"),
        ("a/b/c", "Only alphanumeric characters, a single '/', '-' and '_' are allowed"),
        ("a b", "Only alphanumeric characters, a single '/', '-' and '_' are allowed"),
        ("/a", "Names cannot be prefixed with '/' or 'builtin/'"),
        ("builtin/a", "Names cannot be prefixed with '/' or 'builtin/'"),
        ("x" * 129, "Length must be greater than 0 and less than 128"),
    ],
)
async def test_invalid_policy_names_are_rejected(name: str, problem: str) -> None:
    server = await acl_server()
    said = await refusal(server.call("ACL.PolicySet", policy=ACLPolicy(name=name), token=ROOT))
    assert said.startswith("Invalid Policy: ") and said.endswith(problem)


@pytest.mark.parametrize("policy_id", [GLOBAL_MANAGEMENT_ID, GLOBAL_READ_ONLY_ID])
async def test_the_rules_of_builtin_policies_cannot_change(policy_id: str) -> None:
    server = await acl_server()
    builtin = (await server.call("ACL.PolicyRead", policy_id=policy_id, token=ROOT)).policy
    changed = msgspec.structs.replace(builtin, name="mine", rules="")
    said = await refusal(server.call("ACL.PolicySet", policy=changed, token=ROOT))
    assert said == f"Changing the Rules for the builtin {builtin.name} policy is not permitted"
    said = await refusal(server.call("ACL.PolicyDelete", policy_id=policy_id, token=ROOT))
    assert said == f"Delete operation not permitted on the builtin {builtin.name} policy"


async def test_read_only_reads_everything_and_writes_nothing() -> None:
    server = await acl_server()
    reader = server.acl.authorizer((await server.token("builtin/global-read-only")).secret_id)
    for resource in ("acl", "operator", "keyring", "mesh", "peering"):
        assert reader.allowed(resource, "read") and not reader.allowed(resource, "write")
    for resource in ("agent", "event", "intention", "key", "node", "query", "service", "session"):
        assert reader.allowed(resource, "read", "x") and not reader.allowed(resource, "write", "x")


async def test_a_denial_without_a_token_names_the_token_used() -> None:
    server = await acl_server()
    with pytest.raises(RpcError, match=r"anonymous token lacks permission 'acl:read'\. The anonymous token is used"):
        server.acl.authorizer("").require("acl", "read")


async def test_an_unknown_token_before_bootstrap_gets_a_bootstrap_hint() -> None:
    server = await acl_server()
    unknown = "20000000-0000-4000-8000-0000000000ff"
    with pytest.raises(RpcError) as after:
        server.acl.authorizer(unknown)
    assert after.value.text == ACLNotFound.TEXT
    server = await acl_server(initial_management="")
    with pytest.raises(RpcError, match=f"must be bootstrapped before .*: {ACLNotFound.TEXT}"):
        server.acl.authorizer(unknown)
