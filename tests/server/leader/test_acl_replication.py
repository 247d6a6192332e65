"""Copying policies, roles and tokens from the primary datacenter, against the state of both."""

import asyncio
from typing import Any

import msgspec
import pytest

from model.errors import NoPathToDatacenter, PermissionDenied, RpcError
from model.structs.acl import (
    ACLLink,
    ACLPolicyBatchGetRequest,
    ACLRole,
    ACLRoleBatchGetRequest,
    ACLToken,
    ACLTokenSetRequest,
)
from model.structs.kv import KeyRequest
from server.acl.remote import CALL_GRACE, RemoteTokens
from server.leader.acl_replication import POLICIES, TOKENS, AclReplication, diff_hashes
from server.query.dispatch import dispatch
from tests.server.endpoints.acl.teams import team_server
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.server.leader.acl_secondary import Secondary
from tests.support.namespaces import create_command
from tests.support.waiting import until_async


def test_changed_rows_are_fetched_and_deleted_rows_removed() -> None:
    own = {"same": b"1", "changed": b"1", "gone": b"1"}
    theirs = {"same": b"1", "changed": b"2", "new": b"1"}
    assert diff_hashes(own, theirs) == (["changed", "new"], ["gone"])
    assert diff_hashes({}, {}) == ([], [])


async def test_rows_are_the_same_afterwards_and_changes_follow() -> None:
    primary = await acl_server()
    policy = await primary.policy("p", 'key "a" { policy = "read" }')
    wanted = ACLRole(name="r", policies=[ACLLink(id=policy.id)])
    role = await primary.call("ACL.RoleSet", role=wanted, token=ROOT)
    token = await primary.token("p")
    secondary = Secondary(primary)
    await secondary.copy()
    theirs, ours = primary.store.acl, secondary.store.acl
    assert [row.name for row in ours.policies] == [row.name for row in theirs.policies]
    assert [row.hash for row in ours.tokens] == [row.hash for row in theirs.tokens]
    assert ours.role(role.id)[0] is not None and ours.token(token.accessor_id)[0] is not None
    assert secondary.acl.authorizer(token.secret_id).allowed("key", "read", "a")
    await primary.call("ACL.PolicyDelete", policy_id=policy.id, token=ROOT)
    await primary.call("ACL.TokenDelete", token_id=token.accessor_id, token=ROOT)
    await secondary.copy()
    assert ours.policy(policy.id)[0] is None and ours.token(token.accessor_id)[0] is None
    assert ours.role(role.id)[0].policies is None  # type: ignore[union-attr]


async def test_a_token_is_never_replicated_without_its_permissions() -> None:
    primary = await acl_server()
    policy = await primary.policy("p", 'key "a" { policy = "read" }')
    role = await primary.call("ACL.RoleSet", role=ACLRole(name="r", policies=[ACLLink(id=policy.id)]), token=ROOT)
    token = await primary.call("ACL.TokenSet", acl_token=ACLToken(roles=[ACLLink(id=role.id)]), create=True, token=ROOT)
    secondary = Secondary(primary)
    await secondary.copy(TOKENS)
    assert secondary.acl.authorizer(token.secret_id).allowed("key", "read", "a")


async def test_local_tokens_stay_where_they_are() -> None:
    primary = await acl_server()
    local = await primary.call("ACL.TokenSet", acl_token=ACLToken(local=True), create=True, token=ROOT)
    secondary = Secondary(primary)
    await secondary.copy()
    assert secondary.store.acl.token(local.accessor_id)[0] is None
    request = ACLTokenSetRequest(acl_token=ACLToken(local=True), create=True, token=ROOT)
    own = await dispatch(secondary, "ACL.TokenSet", request)
    await secondary.copy()
    assert secondary.store.acl.token(own.accessor_id)[0] is not None


async def test_a_token_that_may_not_see_secrets_copies_none() -> None:
    primary = await acl_server()
    await primary.policy("reader", 'acl = "read"')
    weak = await primary.token("reader")
    secondary = Secondary(primary, weak.secret_id)
    await secondary.copy(POLICIES)
    with pytest.raises(RpcError, match="lacks permission 'acl:write'"):
        await secondary.copy(TOKENS)
    assert not len(secondary.store.acl.tokens)


async def test_a_failure_is_reported_and_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("server.leader.acl_replication.MIN_PAUSE", 0.001)
    primary = await acl_server()
    secondary = Secondary(primary, "nobody")
    task = asyncio.get_running_loop().create_task(secondary.copying.run())
    try:
        async with asyncio.timeout(30):
            while not secondary.acl.replication.last_error_message:
                await asyncio.sleep(0.001)
            assert "ACL not found" in secondary.acl.replication.last_error_message
            secondary.acl.replication_secret = lambda: ROOT
            while not secondary.acl.replication.replicated_token_index:
                await asyncio.sleep(0.001)
        assert secondary.acl.replication.running and not secondary.acl.replication.last_success.is_zero
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
    assert not secondary.acl.replication.running


async def test_a_token_resolved_in_the_primary_is_rechecked_after_its_ttl() -> None:
    primary = await acl_server()
    await primary.policy("a", 'key "a" { policy = "read" }')
    token = await primary.token("a")
    server = Secondary(primary)
    clock = [0.0]
    asked: list[str] = []

    async def ask(request: Any) -> Any:
        asked.append(request.token_id)
        return await dispatch(primary, "ACL.TokenRead", request)

    server.acl.remote_tokens = RemoteTokens(server.acl.settings, "dc2", "dc1", ask, lambda: clock[0])
    assert not server.acl.is_local(token.secret_id) and not server.acl.never_expires(token.secret_id)
    read = KeyRequest(key="a", token=token.secret_id, datacenter="dc2")
    for _ in range(2):
        await dispatch(server, "KVS.Get", read)
    assert asked == [token.secret_id]
    await primary.call("ACL.TokenDelete", token_id=token.accessor_id, token=ROOT)
    assert server.acl.authorizer(token.secret_id).allowed("key", "read", "a"), "within its time"
    clock[0] = server.acl.settings.token_ttl + CALL_GRACE + 1
    with pytest.raises(RpcError, match="ACL not found"):
        server.acl.authorizer(token.secret_id)
    with pytest.raises(RpcError, match="ACL not found"):
        await dispatch(server, "KVS.Get", read)
    assert len(asked) == 2


async def test_a_blocking_read_rechecks_its_token() -> None:
    primary = await acl_server()
    await primary.policy("a", 'key "a" { policy = "read" }')
    token = await primary.token("a")
    server = Secondary(primary)
    clock = [0.0]

    async def ask(request: Any) -> Any:
        return await dispatch(primary, "ACL.TokenRead", request)

    server.acl.remote_tokens = RemoteTokens(server.acl.settings, "dc2", "dc1", ask, lambda: clock[0])
    read = KeyRequest(key="a", token=token.secret_id, datacenter="dc2", min_query_index=server.raft.index)
    for gone in (False, True):
        waiting = asyncio.get_running_loop().create_task(
            dispatch(server, "KVS.Get", msgspec.structs.replace(read, max_query_time=10**8))
        )
        while not server.store.watches.waiting_reads and not waiting.done():
            await asyncio.sleep(0.001)
        clock[0] += 1000
        if gone:
            await primary.call("ACL.TokenDelete", token_id=token.accessor_id, token=ROOT)
            with pytest.raises(RpcError, match="ACL not found"):
                await waiting
        else:
            assert (await waiting).known_leader


def without_token_replication(primary: AclServer) -> Secondary:
    """Return a secondary that resolves tokens in its `primary`, which is down while it is None."""
    server = Secondary(primary)
    server.acl.settings = server.acl.settings._replace(token_replication=False)

    async def ask(request: Any) -> Any:
        if server.primary is None:
            raise NoPathToDatacenter()
        return await dispatch(primary, "ACL.TokenRead", request)

    server.acl.remote_tokens = RemoteTokens(server.acl.settings, "dc2", "dc1", ask, lambda: 0.0)
    return server


async def test_a_replicated_change_of_a_policy_applies_to_cached_tokens_during_an_outage() -> None:
    primary = await acl_server()
    policy = await primary.policy("a", 'key "a" { policy = "read" }')
    secret = (await primary.token("a")).secret_id
    server = without_token_replication(primary)
    await server.acl.prepare(secret)
    changed = msgspec.structs.replace(policy, rules='key "b" { policy = "read" }')
    await primary.call("ACL.PolicySet", policy=changed, token=ROOT)
    await server.copy(POLICIES)
    server.primary = None  # type: ignore[assignment]
    await server.acl.prepare(secret)
    assert [server.acl.authorizer(secret).key_read(key) for key in "ab"] == [False, True]


async def test_consuls_agents_resolve_only_the_links_of_a_token_that_is_not_replicated() -> None:
    primary = await acl_server()
    own, other = [await primary.policy(name, "") for name in "ab"]
    role = await primary.call("ACL.RoleSet", role=ACLRole(name="r"), token=ROOT)
    secret = (await primary.token("a")).secret_id
    server = without_token_replication(primary)
    await server.copy(POLICIES)
    reply = await dispatch(server, "ACL.PolicyResolve", ACLPolicyBatchGetRequest(policy_ids=[own.id], token=secret))
    assert [policy.name for policy in reply.policies] == ["a"]
    with pytest.raises(PermissionDenied):
        await dispatch(server, "ACL.PolicyResolve", ACLPolicyBatchGetRequest(policy_ids=[other.id], token=secret))
    with pytest.raises(PermissionDenied):
        await dispatch(server, "ACL.RoleResolve", ACLRoleBatchGetRequest(role_ids=[role.id], token=secret))


async def test_a_token_that_is_created_again_gets_its_new_secret() -> None:
    primary = await acl_server()
    old = await primary.token()
    secondary = Secondary(primary)
    await secondary.copy()
    await primary.call("ACL.TokenDelete", token_id=old.accessor_id, token=ROOT)
    primary.now_nanoseconds = lambda: (old.create_time.seconds + 1) * 10**9  # type: ignore[method-assign]
    new = await primary.call("ACL.TokenSet", acl_token=ACLToken(accessor_id=old.accessor_id), create=True, token=ROOT)
    assert new.hash == old.hash
    await secondary.copy()
    assert [secondary.store.acl.token_by_secret(token.secret_id) is None for token in (old, new)] == [True, False]


async def test_a_row_can_be_replaced_by_another_of_the_same_name() -> None:
    primary = await acl_server()
    old = await primary.policy("p", "")
    secondary = Secondary(primary)
    await secondary.copy()
    await primary.call("ACL.PolicyDelete", policy_id=old.id, token=ROOT)
    new = await primary.policy("p", "")
    await secondary.copy()
    assert new.id in secondary.store.acl.policies and old.id not in secondary.store.acl.policies


async def test_a_datacenter_gets_the_rows_of_namespaces_once_it_has_them(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("server.leader.acl_replication.MIN_PAUSE", 0.01)
    monkeypatch.setattr("server.leader.acl_replication.NAMESPACE_LAG", 0.01)
    primary = await team_server()
    secondary = Secondary(primary)
    acl, shop = secondary.store.acl, primary.acl.token(primary.admins["shop"])

    def namespaces() -> set[str]:
        return {row.namespace for row in acl.tokens}

    running = asyncio.create_task(secondary.copying.run())
    try:
        await until_async(lambda: namespaces() == {""})
        assert {row.namespace for row in acl.policies} == {""}
        await secondary.raft.propose(create_command("shop"))
        await until_async(lambda: namespaces() == {"", "shop"})
        assert secondary.acl.authorizer(shop.secret_id).within("shop").allowed("key", "write", "k")
        await until_async(lambda: '"bank" has not been replicated' in secondary.acl.replication.last_error_message)
        await primary.call("ACL.TokenDelete", token_id=shop.accessor_id, namespace="shop", token=ROOT)
        await until_async(lambda: namespaces() == {""})
        await secondary.raft.propose(create_command("bank"))
        await until_async(lambda: namespaces() == {"", "bank"})
    finally:
        running.cancel()
        await asyncio.wait([running])


async def test_a_replication_token_for_default_only_is_reported_and_deletes_nothing_there() -> None:
    primary = await team_server()
    await primary.policy("replication", 'acl = "write"')
    secondary = Secondary(primary, (await primary.token("replication")).secret_id)
    await secondary.raft.propose(create_command("shop"))
    await secondary.copy()
    before = secondary.store.acl.tokens.rows()
    secondary.copying = AclReplication(secondary, "*")
    await secondary.copy()
    assert secondary.store.acl.tokens.rows() == before
    assert "in some namespaces" in secondary.acl.replication.last_error_message
