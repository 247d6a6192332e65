"""Writing, reading and deleting namespaces, and who may do it."""

import asyncio
import contextlib
from typing import Any

import pytest

from model.commands import CommandType
from model.errors import InvalidNamespace, NamespaceNotFound, PermissionDenied
from model.structs.acl import ACLLink
from model.structs.kv import DirEntry, KVSRequest
from model.structs.namespace import Namespace, NamespaceACLConfig, NamespaceQuotas
from server.leader.namespace_deletion import STEP, NamespaceDeletion
from server.query.writes import propose
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.support.waiting import until_async


def write(server: FakeServer, name: str, token: str = ROOT, **fields: Any) -> Any:
    return server.call("Namespace.Write", row=Namespace(name=name, **fields), token=token)


async def read(server: FakeServer, name: str, token: str = ROOT) -> Any:
    return ((await server.call("Namespace.Read", name=name, token=token)).namespaces or [None])[0]


async def secret_with(server: AclServer, rules: str) -> str:
    policy = await server.policy(f"policy-{server.raft.index}", rules)
    return (await server.token(policy.name)).secret_id


def defaults(*names: str) -> NamespaceACLConfig:
    return NamespaceACLConfig(policy_defaults=[ACLLink(name=name) for name in names])


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        *(({"name": name}, "") for name in ("", "*", "Shop", "a.b", "-a", "a" * 64)),
        ({"name": "shop", "partition": "eu"}, "admin partitions are not supported"),
        ({"name": "shop", "description": "x" * 2000}, "Description"),
        ({"name": "shop", "meta": {"a b": "c"}}, "Key contains invalid characters"),
        ({"name": "shop", "acls": defaults("missing")}, "ACLs.PolicyDefaults: No such ACL policy"),
        ({"name": "shop", "quotas": NamespaceQuotas(sessions=-1)}, "Quotas"),
    ],
)
async def test_an_invalid_definition_enables_nothing(fields: dict[str, Any], reason: str) -> None:
    server = FakeServer()
    with pytest.raises(InvalidNamespace, match=reason or None):
        await write(server, **fields)
    assert not server.raft.commands


async def test_a_new_namespace_gets_its_policy_in_the_same_command_and_only_once() -> None:
    server = await acl_server()
    before = len(server.raft.commands)
    created = await write(server, "shop")
    [policy] = server.store.acl.all_policies(namespace="shop")[0]
    assert policy.name == "namespace-management" and len(server.raft.commands) == before + 1
    assert await write(server, "shop") == created and len(server.raft.commands) == before + 1
    await write(server, "shop", description="changed")
    assert server.store.acl.all_policies(namespace="shop")[0] == [policy]


async def test_links_show_current_names_and_vanish_with_their_policy() -> None:
    server = await acl_server()
    policy = await server.policy("discover", "")
    await write(server, "shop", acls=defaults("discover"))
    await server.policy("renamed", "", id=policy.id)
    assert (await read(server, "shop")).acls.policy_defaults == [ACLLink(policy.id, "renamed")]
    await server.call("ACL.PolicyDelete", policy_id=policy.id, token=ROOT)
    assert (await read(server, "shop")).acls == NamespaceACLConfig([], [])


async def test_acls_are_shown_once_written_even_if_empty() -> None:
    server, empty = await acl_server(), NamespaceACLConfig([], [])
    assert (await read(server, "default")).acls == empty
    assert (await write(server, "shop")).acls is None
    assert (await write(server, "shop", acls=empty)).acls == empty
    await write(server, "shop", description="changed")
    assert (await read(server, "shop")).acls == (await read(server, "default")).acls == empty


async def test_a_token_sees_only_the_namespaces_in_which_it_has_any_access() -> None:
    server = await acl_server()
    for name in ("shop", "zoo"):
        await write(server, name)
    secret = await secret_with(server, 'namespace "shop" { key "a" { policy = "read" } }')
    reply = await server.call("Namespace.List", token=secret)
    assert [row.name for row in reply.namespaces] == ["shop"] and reply.results_filtered_by_acls
    assert (await read(server, "shop", secret)).name == "shop"
    usage = server.call("Namespace.Read", name="shop", with_usage=True, token=secret)
    for attempt in (usage, read(server, "zoo", secret), read(server, "missing", secret), write(server, "shop", secret)):
        with pytest.raises(PermissionDenied):
            await attempt


async def test_a_read_of_the_usage_wakes_for_its_own_namespace() -> None:
    server = await acl_server()
    await write(server, "shop")
    secret = await secret_with(server, 'namespace "shop" { key_prefix "" { policy = "read" } }')
    query = {"name": "shop", "with_usage": True, "token": secret}
    index = (await server.call("Namespace.Read", **query)).index
    waiting = asyncio.create_task(server.call("Namespace.Read", min_query_index=index, **query))
    await until_async(lambda: server.store.watches.waiting_reads)
    for namespace in ("", "shop"):
        entry = DirEntry(key="a", value=b"bc", namespace=namespace)
        await propose(server, CommandType.KVS, KVSRequest(op="set", dir_ent=entry))
    assert (await waiting).namespaces[0].usage.key_bytes == 3


async def test_a_team_can_change_neither_its_defaults_nor_its_quotas() -> None:
    server, quotas = await acl_server(), NamespaceQuotas(key_bytes=100)
    await server.policy("discover", "")
    await write(server, "shop", acls=defaults("discover"), quotas=quotas)
    team = await secret_with(server, 'namespace "shop" {\n policy = "write"\n acl = "write"\n}')
    assert (await write(server, "shop", team, description="ours", acls=defaults("discover"))).quotas == quotas
    for attempt in (
        write(server, "shop", team, acls=defaults("discover", "global-management")),
        write(server, "shop", team, acls=defaults("discover", "missing")),
        write(server, "shop", team),
        write(server, "shop", team, acls=defaults("discover"), quotas=NamespaceQuotas()),
        server.call("Namespace.Delete", row=Namespace(name="shop"), token=team),
        write(server, "zoo", team),
    ):
        with pytest.raises(PermissionDenied):
            await attempt
    assert (await write(server, "shop", quotas=NamespaceQuotas())).quotas is None


async def test_a_new_leader_continues_a_deletion_in_bounded_steps() -> None:
    server = FakeServer()
    await write(server, "shop")
    for namespace, count in (("", 1), ("shop", 4 * STEP)):
        for number in range(count):
            entry = DirEntry(key=str(number), namespace=namespace)
            await propose(server, CommandType.KVS, KVSRequest(op="set", dir_ent=entry))
    keys, sizes = server.store.kv.within("shop").entries, {4 * STEP}
    first = asyncio.create_task(NamespaceDeletion(server).run())
    await server.call("Namespace.Delete", row=Namespace(name="shop"))
    while len(keys) > 2 * STEP:
        await asyncio.sleep(0)
        sizes.add(len(keys))
    first.cancel()
    assert sizes == {4 * STEP, 3 * STEP, 2 * STEP} and (await read(server, "shop")).deleted_at
    with pytest.raises(NamespaceNotFound, match="being deleted"):
        await write(server, "shop")
    second = asyncio.create_task(NamespaceDeletion(server).run())
    await until_async(lambda: "shop" not in server.store.namespaces.rows)
    second.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.gather(first, second)
    await write(server, "shop")
    assert (len(server.store.kv.entries), len(server.store.kv.within("shop").entries)) == (1, 0)
