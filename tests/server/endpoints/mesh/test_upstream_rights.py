"""Whether `Internal.IntentionUpstreams` reports that its token may read the whole catalog."""

from collections.abc import Awaitable
from typing import Any

import msgspec
import pytest

from model.acl.identities import ANONYMOUS_ID
from model.codec.wire import pack
from model.structs.acl import ACLLink, ACLRole, ACLServiceIdentity, ACLToken
from model.structs.catalog_rpc import IndexedServiceList
from model.structs.namespace import Namespace, NamespaceACLConfig
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.support.namespaces import create_command

READ = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\n'
READ_EVERYWHERE = f'namespace_prefix "" {{ {READ} }}\n'
WEB = [ACLServiceIdentity(service_name="web")]


async def query(server: FakeServer, token: str = "") -> Any:
    return await server.call("Internal.IntentionUpstreams", service_name="web", token=token)


async def test_everything_is_readable_without_acls_but_never_for_the_anonymous_token() -> None:
    assert (await query(FakeServer())).reads_catalog
    server = await acl_server(default_allow=True)
    assert not (await query(server)).reads_catalog
    await server.token("global-management", accessor_id=ANONYMOUS_ID)
    assert not (await query(server, "anonymous")).reads_catalog
    assert b"ReadsCatalog" not in pack(IndexedServiceList())


@pytest.mark.parametrize(
    ("has_namespaces", "rules", "expected"),
    [
        (False, "", True),
        (False, 'service "vault" { policy = "deny" }', False),
        (False, 'node_prefix "secret" { policy = "deny" }', False),
        (True, "", False),
        (True, READ_EVERYWHERE, True),
        (True, READ_EVERYWHERE + 'namespace "lab" { service "vault" { policy = "deny" } }', False),
        (True, READ_EVERYWHERE + 'namespace "lab" { node "n" { policy = "deny" } }', False),
    ],
)
async def test_a_service_identity_reads_the_catalog_unless_something_is_hidden(
    has_namespaces: bool, rules: str, expected: bool
) -> None:
    server = await acl_server()
    if has_namespaces:
        await server.raft.propose(create_command("shop"))
    await server.policy("extra", rules)
    token = await server.token("extra", service_identities=WEB)
    assert (await query(server, token.secret_id)).reads_catalog is expected


async def is_readable_after(server: AclServer, token: str, change: Awaitable[Any]) -> bool:
    """Check that a change raises the index of a token's query, and that the rows of other tokens do not."""
    before = await query(server, token)
    await server.token((await server.policy(f"other-{server.raft.index}", READ)).name)
    assert await query(server, token) == before
    await change
    after = await query(server, token)
    assert after.index > before.index
    return bool(after.reads_catalog)


async def test_the_index_follows_the_policies_and_roles_of_the_token() -> None:
    server = await acl_server()
    policy = await server.policy("some", "")
    role = await server.call("ACL.RoleSet", role=ACLRole(name="team"), token=ROOT)
    token = await server.token(service_identities=WEB)
    denial = msgspec.structs.replace(policy, rules='service "vault" { policy = "deny" }')
    with_role = msgspec.structs.replace(token, roles=[ACLLink(id=role.id)])
    with_policy = msgspec.structs.replace(role, policies=[ACLLink(id=policy.id)])
    steps: list[tuple[str, dict[str, Any], bool]] = [
        ("ACL.TokenSet", {"acl_token": with_role}, True),
        ("ACL.RoleSet", {"role": with_policy}, True),
        ("ACL.PolicySet", {"policy": denial}, False),
        ("ACL.PolicyDelete", {"policy_id": policy.id}, True),
    ]
    for method, fields, expected in steps:
        assert await is_readable_after(server, token.secret_id, server.call(method, token=ROOT, **fields)) is expected


async def test_the_index_follows_the_defaults_of_the_tokens_namespace() -> None:
    server = await acl_server()
    await server.raft.propose(create_command("shop"))
    policy = await server.policy("discovery", READ_EVERYWHERE)
    token = await server.call("ACL.TokenSet", acl_token=ACLToken(service_identities=WEB), namespace="shop", token=ROOT)
    row = Namespace(name="shop", acls=NamespaceACLConfig(policy_defaults=[ACLLink(id=policy.id)]))
    assert await is_readable_after(server, token.secret_id, server.call("Namespace.Write", row=row, token=ROOT))
    deletion = server.call("ACL.PolicyDelete", policy_id=policy.id, token=ROOT)
    assert not await is_readable_after(server, token.secret_id, deletion)
