"""A real server refuses bad attachments with a reason, and the good one beside them notices nothing."""

import asyncio
import contextlib
import uuid
from dataclasses import replace
from ipaddress import ip_network

import msgspec
import pytest

from agent.cluster.client import Client, ClientConfig
from gossip.driver import JoinError
from gossip.options import PoolOptions
from model.codec.wire import pack
from model.compat.log_formats import LogFormat
from model.errors import DuplicateAgent, NoServers, PermissionDenied, RpcError
from model.kinds import SERF_HEALTH
from model.membership import AttachmentClaim, RelayRequest
from model.structs.acl import ACLNodeIdentity, ACLToken, ACLTokenDeleteRequest, ACLTokenSetRequest
from model.structs.catalog_rpc import RegisterRequest
from model.structs.operator import LoadRequest
from model.structs.session import SessionSpecificRequest
from rpc import attachments
from rpc.attachments import AgentMessage, Hello, ServerMessage
from rpc.dial import Dialer
from rpc.frames import FrameReader, encode_frame
from rpc.pool import Pool
from server.acl.settings import AclSettings
from server.endpoints.membership import reporter, streams
from server.query.registry import WRITES
from server.server import Server
from tests.server.endpoints.acl_server import ROOT
from tests.server.single_server import config
from tests.support.waiting import until_async

GOOD_ID = str(uuid.UUID(int=1))
CLAIM = AttachmentClaim("new", str(uuid.UUID(int=2)), "10.0.0.2", {}, "process", 1)


class Site:
    def __init__(self, server, stack):
        self.server, self.address, self._stack = server, server.join_addresses(is_rpc=True)[0], stack

    def read_health(self, node):
        return self.server.fsm.store.catalog.check(node, SERF_HEALTH)

    async def create_token(self, node):
        token = ACLToken(node_identities=[ACLNodeIdentity(node_name=node, datacenter="dc1")])
        return await self.server.call("ACL.TokenSet", ACLTokenSetRequest(acl_token=token, token=ROOT))

    async def create_client(self, name, node_id, token=ROOT):
        client = Client(ClientConfig(name, node_id, has_gossip=False, token=lambda: token, hold_timeout=0.1))
        self._stack.push_async_callback(client.stop)
        await client.start()
        return client

    def create_pool(self, source=""):
        self._stack.push_async_callback((pool := Pool(Dialer(source))).close)
        return pool

    async def send(self, data, pool=None):
        """Return the verdict on a stream that begins with some data."""
        stream = await (pool or self.create_pool()).open_stream(self.address, attachments.METHOD)
        stream.try_write(data)
        messages = FrameReader(ServerMessage, attachments.MAX_SERVER_MESSAGE)
        while data := await stream.read():
            for message in messages.feed(data):
                if message.problem is not None:
                    return message.problem
        raise EOFError

    async def claim(self, token=ROOT, datacenter="dc1", pool=None, **fields):
        hello = Hello(msgspec.structs.replace(CLAIM, **fields), datacenter, token)
        return await self.send(encode_frame(AgentMessage(hello)), pool)


@pytest.fixture
async def site(monkeypatch):
    monkeypatch.setattr(streams, "RECHECK_INTERVAL", 0.05)
    monkeypatch.setattr(streams, "SILENCE_TIMEOUT", 600)
    acl = AclSettings(enabled=True, default_allow=False, initial_management=ROOT)
    lan = PoolOptions(allowed=(ip_network("127.0.0.0/24"),))
    server = Server(
        replace(config(1, None), bootstrap=True, bootstrap_expect=0, acl=acl, lan=lan, connect_enabled=False)
    )
    async with contextlib.AsyncExitStack() as stack:
        await server.start()
        stack.push_async_callback(server.stop)
        site = Site(server, stack)
        await until_async(lambda: site.read_health("s1"))
        assert await site.claim(node="good", id=GOOD_ID, process="original") == ""
        await until_async(lambda: site.read_health("good"))
        health = site.read_health("good")
        yield site
        assert site.read_health("good") == health


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"token": ""}, "Permission denied"),
        ({"datacenter": "dc2"}, "in the datacenter dc1"),
        ({"node": "GOOD"}, "belongs to the live node"),
        ({"node": "S1"}, "belongs to the gossip member"),
        ({"id": GOOD_ID}, "another live node has the ID"),
        ({"id": config(1, None).node_id}, "another live node has the ID"),
        ({"node": "good", "id": GOOD_ID}, "same name and ID"),
        ({"node": "a\nb"}, "Node:"),
        ({"id": ""}, "ID:"),
        ({"address": "fe80::1%<b>"}, "Address:"),
        ({"tags": {"build": "1, role=consul"}}, "Tags:"),
        ({"attempt": 2**64 - 1}, "Attempt:"),
        ({"token": "x" * 9000}, "larger than"),
    ],
)
async def test_a_bad_claim_is_refused(site, fields, reason):
    assert reason in await site.claim(**fields)
    assert len(site.server.attachments) == 1


async def test_a_token_attaches_only_its_own_node_and_only_while_it_exists(site):
    token = await site.create_token("new")
    assert "Permission denied" in await site.claim(token.secret_id, node="good", id=GOOD_ID, process="original")
    assert await site.claim(token.secret_id, tags={"role": "consul", "port": "8300"}) == ""
    assert site.server.attachments.find("new").tags["role"] == "node"
    await site.server.call("ACL.TokenDelete", ACLTokenDeleteRequest(token_id=token.accessor_id, token=ROOT))
    await until_async(lambda: not site.server.attachments.is_held("new"))


async def test_the_allowed_networks_of_gossip_apply(site):
    assert "not in serf_lan_allowed_cidrs" in await site.claim(pool=site.create_pool("127.0.1.1"))


async def test_a_flood_is_limited_by_connection_and_by_name(site):
    pool = site.create_pool()
    assert await site.claim(pool=pool) == "" and "only one attachment" in await site.claim(pool=pool)
    verdicts = await asyncio.gather(*(site.claim() for _ in range(20)))
    assert verdicts.count("") == streams.MAX_STREAMS_PER_NAME - 1
    assert set(verdicts) == {"", "too many attachments for this node at once"}


async def test_only_admitted_agents_are_exempt_from_the_limit_of_their_address(site):
    site.server.listener.max_per_client = 1
    for number in range(3):
        assert await site.claim(node=f"n{number}", id=str(uuid.uuid4())) == ""
    assert await site.claim(token="")
    with pytest.raises(ConnectionError):
        await site.claim()


async def test_older_servers_are_named(site, monkeypatch):
    members = site.server.server_members()
    older = members[0]._replace(name="old", id="old", log_format=LogFormat.RELEASE_0_7)
    monkeypatch.setattr(site.server, "server_members", lambda: [*members, older])
    assert "upgrade old first" in await site.claim()
    assert await site.claim(node="good", id=GOOD_ID, process="original", attempt=2) == ""
    monkeypatch.setattr(reporter, "ISOLATION_TIMEOUT", 0.1)
    monkeypatch.delitem(WRITES, "Membership.Report")
    assert "upgrade the leader first" in await site.claim()


async def test_an_agent_that_is_not_admitted_does_not_register_its_node(site):
    copy = await site.create_client("good", GOOD_ID)
    with pytest.raises(JoinError, match="same name and ID"):
        await copy.join([site.address])
    with pytest.raises(NoServers):
        await copy.call("Catalog.Register", RegisterRequest(node="good", address="10.0.0.9", token=ROOT))
    with pytest.raises(DuplicateAgent):  # It would keep the original alive.
        await copy.call("Session.Renew", SessionSpecificRequest(session_id=GOOD_ID, token=ROOT))
    await copy.leave()


async def test_a_relayed_call_needs_its_own_permission_and_reaches_only_servers(site):
    request = RelayRequest(site.address, "Operator.Load", pack(LoadRequest(token=ROOT)))
    assert (await site.server.call("Membership.Relay", request)).reply
    with pytest.raises(PermissionDenied):
        await site.server.call("Membership.Relay", msgspec.structs.replace(request, args=pack(LoadRequest())))
    for field, value in (("server", "127.0.0.1:1"), ("method", "Membership.Relay")):
        with pytest.raises(RpcError, match=f"{field.capitalize()}: must be"):
            await site.server.call("Membership.Relay", msgspec.structs.replace(request, **{field: value}))
