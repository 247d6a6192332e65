"""From a secret to what its bearer may do: on a server, and on a client that asks the servers."""

import asyncio

import msgspec
import pytest

from agent.config.settings import AclConfig, AclTokens
from agent.security.access import TokenAccess, recovery_identities
from agent.security.tokens import AgentTokens
from model.acl.authorizer import Access, Resource
from model.errors import ACLNotFound, NoServers, RpcError
from model.structs.acl import (
    ACLLink,
    ACLNodeIdentity,
    ACLRole,
    ACLServiceIdentity,
    ACLToken,
    ACLTokenGetRequest,
    ACLTokenResponse,
)
from server.acl.remote import CALL_GRACE, UNKNOWN_TTL, RemoteTokens
from server.acl.resolver import MANAGEMENT_SECRET_KEY
from server.acl.settings import AclSettings
from server.leader.access import create_builtins
from server.query.dispatch import dispatch
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.support.waiting import until_async

UNKNOWN = "deadbeef-0000-4000-8000-000000000001"
READ_A = 'key "a" { policy = "read" }'
HOUR = 3_600_000_000_000


def may(server: AclServer, secret: str, resource: Resource, access: Access, name: str = "") -> bool:
    return server.acl.authorizer(secret).allowed(resource, access, name)


async def test_policies_of_tokens_and_roles_are_merged() -> None:
    server = await acl_server()
    await server.policy("a", READ_A)
    second = await server.policy("b", 'key "b" { policy = "write" } key "a" { policy = "deny" }')
    role = ACLRole(name="r", policies=[ACLLink(id=second.id)])
    await server.call("ACL.RoleSet", role=role, token=ROOT)
    plain = await server.token("a")
    both = await server.token("a", roles=[ACLLink(name="r")])
    assert may(server, plain.secret_id, "key", "read", "a")
    assert not may(server, plain.secret_id, "key", "write", "b")
    assert not may(server, both.secret_id, "key", "read", "a"), "a denial wins"
    assert may(server, both.secret_id, "key", "write", "b")


async def test_changes_take_effect_immediately() -> None:
    server = await acl_server()
    policy = await server.policy("a", READ_A)
    token = await server.token("a")
    assert may(server, token.secret_id, "key", "read", "a")
    changed = msgspec.structs.replace(policy, rules='key "a" { policy = "deny" }')
    await server.call("ACL.PolicySet", policy=changed, token=ROOT)
    assert not may(server, token.secret_id, "key", "read", "a")
    await server.call("ACL.PolicySet", policy=msgspec.structs.replace(changed, rules=READ_A), token=ROOT)
    assert may(server, token.secret_id, "key", "read", "a")
    await server.call("ACL.PolicyDelete", policy_id=policy.id, token=ROOT)
    assert not may(server, token.secret_id, "key", "read", "a")
    await server.call("ACL.TokenDelete", token_id=token.accessor_id, token=ROOT)
    with pytest.raises(RpcError, match="ACL not found"):
        server.acl.authorizer(token.secret_id)


async def test_identities_grant_exactly_their_permissions() -> None:
    server = await acl_server()
    token = await server.token(
        service_identities=[
            ACLServiceIdentity(service_name="web"),
            ACLServiceIdentity(service_name="far", datacenters=["dc2"]),
        ],
        node_identities=[
            ACLNodeIdentity(node_name="n1", datacenter="dc1"),
            ACLNodeIdentity(node_name="n2", datacenter="dc2"),
        ],
    )
    secret = token.secret_id
    granted = [
        *(("service", "write", "web"), ("service", "write", "web-sidecar-proxy"), ("service", "read", "any")),
        *(("node", "write", "n1"), ("node", "read", "any"), ("intention", "read", "web")),
    ]
    refused = [
        *(("service", "write", "far"), ("service", "write", "webx"), ("node", "write", "n2"), ("node", "write", "any")),
        *(("intention", "write", "web"), ("key", "read", "web"), ("agent", "read", "n1"), ("acl", "read", "")),
    ]
    assert [one for one in granted if not may(server, secret, *one)] == []
    assert [one for one in refused if may(server, secret, *one)] == []


async def test_policies_of_other_datacenters_grant_nothing() -> None:
    server = await acl_server()
    await server.policy("here", READ_A, datacenters=["dc1", "dc2"])
    await server.policy("there", 'key "b" { policy = "read" }', datacenters=["dc2"])
    token = await server.token("here", "there")
    assert may(server, token.secret_id, "key", "read", "a")
    assert not may(server, token.secret_id, "key", "read", "b")


async def test_a_token_expires_on_time_even_if_cached() -> None:
    server = await acl_server()
    await server.policy("a", READ_A)
    token = await server.token("a", expiration_ttl=HOUR)
    assert not server.acl.never_expires(token.secret_id)
    assert may(server, token.secret_id, "key", "read", "a")
    server.now += 3599
    assert may(server, token.secret_id, "key", "read", "a")
    server.now += 1
    for _ in range(2):
        with pytest.raises(RpcError, match="ACL not found"):
            server.acl.authorizer(token.secret_id)
    assert server.store.acl.token(token.accessor_id)[0] is not None, "refused before anybody removes it"


async def test_no_token_is_anonymous_and_an_unknown_token_is_rejected() -> None:
    for allow in (False, True):
        server = await acl_server(default_allow=allow)
        assert may(server, "", "key", "read", "a") is allow
        assert not may(server, "", "acl", "read"), "no default grants rights over tokens"
        assert server.acl.authorizer("").accessor.endswith("0002")
        assert server.acl.authorizer("anonymous").accessor.endswith("0002")
        assert server.acl.never_expires("") and server.acl.never_expires(UNKNOWN)
        with pytest.raises(RpcError, match="ACL not found"):
            server.acl.authorizer(UNKNOWN)


async def test_allows_all_means_every_kind() -> None:
    server = await acl_server()
    assert server.acl.authorizer(ROOT).allows_all
    kinds = ("agent", "event", "key", "node", "query", "service", "session")
    wide = "".join(f'{kind}_prefix "" {{ policy = "write" }}\n' for kind in kinds)
    await server.policy("named", wide)
    token = await server.token("named")
    assert not server.acl.authorizer(token.secret_id).allows_all, "the intentions and the mesh are not among it"
    allowing = await acl_server(default_allow=True)
    assert allowing.acl.authorizer("").allows_all
    await allowing.policy("but", 'mesh = "deny"')
    denied = await allowing.token("but")
    assert not allowing.acl.authorizer(denied.secret_id).allows_all


async def test_recovery_and_server_tokens_resolve_without_being_stored() -> None:
    server = await acl_server()
    secret = "20000000-0000-4000-8000-000000000001"
    tokens = AgentTokens(AclConfig(tokens=AclTokens(agent_recovery=secret)), None)
    server.acl.configured_tokens = recovery_identities(tokens, "node1")
    granted = [("agent", "write", "node1"), ("node", "read", "any")]
    refused = [("agent", "write", "node2"), ("agent", "read", "x"), ("node", "write", "node1"), ("key", "read", "a")]
    assert [one for one in granted if not may(server, secret, *one)] == []
    assert [one for one in refused if may(server, secret, *one)] == []
    own = server.store.metadata.value(MANAGEMENT_SECRET_KEY)
    assert own and server.acl.authorizer(own).allows_all and may(server, own, "acl", "write")
    assert server.store.acl.token_by_secret(own) is None
    await tokens.set("agent_recovery", "")
    assert recovery_identities(tokens, "node1") == {}


async def test_the_servers_secret_expires_after_the_next_election() -> None:
    server = await acl_server()
    former = server.store.metadata.value(MANAGEMENT_SECRET_KEY)
    await create_builtins(server)
    assert may(server, former, "acl", "write") and not server.acl.never_expires(former)
    server.now += 16 * 60
    with pytest.raises(ACLNotFound):
        server.acl.authorizer(former)
    assert may(server, server.store.metadata.value(MANAGEMENT_SECRET_KEY), "acl", "write")


async def test_the_first_leader_writes_the_builtin_rows_once() -> None:
    server = await acl_server()
    before = server.store.acl.tokens.rows(), server.store.acl.policies.rows()
    await create_builtins(server)
    assert (server.store.acl.tokens.rows(), server.store.acl.policies.rows()) == before
    assert server.acl.ready
    off = AclServer(enabled=False)
    await create_builtins(off)
    assert off.raft.index == 10 and off.acl.ready and off.acl.never_expires(UNKNOWN)


class Asking:
    """A client agent's connection to the servers; `down` cuts it."""

    def __init__(self, server: AclServer) -> None:
        self.server = server
        self.down = False
        self.calls = 0
        self.responds = asyncio.Event()
        self.responds.set()

    async def token(self, args: ACLTokenGetRequest) -> ACLTokenResponse:
        self.calls += 1
        await self.responds.wait()
        if self.down:
            raise NoServers()
        reply = await dispatch(self.server, "ACL.TokenRead", args)
        assert isinstance(reply, ACLTokenResponse)
        return reply


class Client:
    """A client agent's token cache, with its own clock."""

    def __init__(self, server: AclServer, down_policy: str = "extend-cache", recovery: str = "") -> None:
        self.now = self.epoch = 0.0
        self.asking = Asking(server)
        settings = AclSettings(enabled=True, default_allow=False, down_policy=down_policy, token_ttl=30.0)
        self.remote = RemoteTokens(
            settings, "dc1", "dc1", self.asking.token, self.clock, lambda: int((self.epoch + self.now) * 1e9)
        )
        tokens = AgentTokens(AclConfig(tokens=AclTokens(agent_recovery=recovery)), None)
        self.access = TokenAccess(settings, "c1", tokens, None, self.remote)

    def clock(self) -> float:
        return self.now

    async def may(self, secret: str, name: str = "a") -> bool:
        return (await self.access.authorizer(secret)).allowed("key", "read", name)


async def known_token(server: AclServer) -> ACLToken:
    await server.policy("a", READ_A)
    return await server.token("a")


async def test_a_client_caches_tokens_for_its_ttl() -> None:
    server = await acl_server()
    token = await known_token(server)
    client = Client(server)
    assert await client.may(token.secret_id) and await client.may(token.secret_id)
    assert not await client.may(token.secret_id, "b")
    assert client.asking.calls == 1
    await server.call("ACL.TokenDelete", token_id=token.accessor_id, token=ROOT)
    client.now = 29.9
    assert await client.may(token.secret_id)
    client.now = 30.0
    for _ in range(2):
        with pytest.raises(RpcError, match="ACL not found"):
            await client.may(token.secret_id)
    assert client.asking.calls == 2, "that there is none is remembered, too"
    client.now += UNKNOWN_TTL
    with pytest.raises(RpcError, match="ACL not found"):
        await client.may(token.secret_id)
    assert client.asking.calls == 3, "but only for a moment, as the token may be new"
    assert not await client.may("")
    client.remote.clear()
    with pytest.raises(RpcError, match="ACL not found"):
        await client.may(token.secret_id)
    assert client.asking.calls == 5


@pytest.mark.parametrize(
    ("down_policy", "known", "unknown"),
    [("extend-cache", True, False), ("async-cache", True, False), ("deny", False, False), ("allow", True, True)],
)
async def test_a_client_without_servers_follows_its_down_policy(down_policy: str, known: bool, unknown: bool) -> None:
    server = await acl_server()
    token = await known_token(server)
    client = Client(server, down_policy)
    assert await client.may(token.secret_id)
    client.asking.down = True
    assert await client.may(token.secret_id), "within its time nobody is asked"
    client.now = 3600.0
    assert await client.may(token.secret_id) is known
    assert await client.may(UNKNOWN) is unknown
    assert not (await client.access.authorizer(UNKNOWN)).allowed("acl", "read")
    client.asking.down = False
    assert await client.may(token.secret_id)
    with pytest.raises(RpcError, match="ACL not found"):
        await client.may(UNKNOWN)


@pytest.mark.parametrize("down_policy", ["extend-cache", "async-cache"])
async def test_calls_share_one_read_and_do_not_wait_for_servers_that_hang(
    down_policy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("server.acl.remote.SHORT_WAIT", 3600.0)
    monkeypatch.setattr("server.acl.remote.LONG_WAIT", 0.01 if down_policy == "extend-cache" else 3600.0)
    server = await acl_server()
    token = await known_token(server)
    client = Client(server, down_policy)
    assert await client.may(token.secret_id)
    await server.call("ACL.TokenDelete", token_id=token.accessor_id, token=ROOT)
    client.asking.responds.clear()
    async with asyncio.timeout(60):
        for client.now in (31, 32, 40):
            assert await client.may(token.secret_id)
            monkeypatch.setattr("server.acl.remote.LONG_WAIT", 3600.0)
    client.asking.responds.set()
    await until_async(lambda: not client.remote._reads)
    with pytest.raises(RpcError, match="ACL not found"):
        await client.may(token.secret_id)
    assert client.asking.calls == 2


async def test_async_cache_waits_for_a_token_that_has_not_been_used_for_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("server.acl.remote.SHORT_WAIT", 3600.0)
    server = await acl_server()
    token = await known_token(server)
    client = Client(server, "async-cache")
    assert await client.may(token.secret_id)
    await server.call("ACL.TokenDelete", token_id=token.accessor_id, token=ROOT)
    client.now = 31 + CALL_GRACE
    with pytest.raises(RpcError, match="ACL not found"):
        await client.may(token.secret_id)


async def test_an_unknown_token_stays_unknown_without_servers() -> None:
    client = Client(await acl_server())
    with pytest.raises(RpcError):
        await client.may(UNKNOWN)
    client.asking.down = True
    client.now = 3600.0
    with pytest.raises(RpcError):
        await client.may(UNKNOWN)


async def test_the_recovery_token_needs_no_server() -> None:
    client = Client(await acl_server(), recovery=UNKNOWN)
    client.asking.down = True
    authorizer = await client.access.authorizer(UNKNOWN)
    assert authorizer.allowed("agent", "write", "c1") and not authorizer.allowed("agent", "write", "c2")
    assert client.asking.calls == 0


async def test_the_client_cache_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("server.acl.remote._MAX_UNKNOWN_TOKENS", 8)
    server = await acl_server()
    token = await known_token(server)
    client = Client(server)
    assert await client.may(token.secret_id)
    for down in (False, True):
        client.asking.down = down
        for number in range(50):
            unknown = f"deadbeef-0000-4000-8000-{number:012d}"
            if down:
                assert not await client.may(unknown + "x")
            else:
                with pytest.raises(RpcError):
                    await client.may(unknown)
        client.now += 3600.0 * down
        assert await client.may(token.secret_id), "made-up secrets push out no token"
    assert len(client.remote._valid_tokens) + len(client.remote._unknown_tokens) <= 16


@pytest.mark.parametrize("down_policy", ["extend-cache", "async-cache", "allow"])
@pytest.mark.parametrize("is_down", [False, True])
async def test_a_cached_token_ends_at_its_expiration_time(down_policy, is_down):
    server = await acl_server()
    await server.policy("a", READ_A)
    token = await server.token("a", expiration_ttl=100 * 10**9)
    client = Client(server, down_policy)
    client.epoch = token.expiration_time.unix - 100
    assert await client.may(token.secret_id)
    client.asking.down = is_down
    client.now = 99
    assert await client.may(token.secret_id)
    for client.now in (101, 500):
        with pytest.raises(RpcError, match="ACL not found"):
            await client.may(token.secret_id)
