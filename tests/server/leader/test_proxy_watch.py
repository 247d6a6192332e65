"""The leader joins the agents' reports with the catalog, and leads callers away from proxies that admit too much."""

import logging

import pytest

from eventloop.tasks import Tasks
from model.structs.acl import ACLNodeIdentity
from model.structs.catalog import ConnectProxyConfig, HealthCheck, NodeService
from model.structs.config_entries import LinkedService, ServiceIntentionsConfigEntry, TerminatingGatewayConfigEntry
from model.structs.intentions import IntentionJWTProvider, IntentionJWTRequirement, SourceIntention
from model.structs.jwt import JSONWebKeySet, JWTProviderConfigEntry, LocalJWKS
from model.structs.proxy_status import ProxyAddress, ProxyStatus
from server.leader.proxy_watch import UNHEARD_TIMEOUT, ProxyWatch
from server.query.context import ServerMember
from tests.server.endpoints.acl_server import ROOT, acl_server, refusal

POD = {"node": "k1", "id": "web-1", "service": "web"}


class Leader:
    """Of the servers s1 and s2, with one Pod."""

    def __init__(self, server):
        self.server, self.watch = server, ProxyWatch(server)

    async def register(self, node, **fields):
        await self.server.call("Catalog.Register", node=node, address="10.0.0.1", token=ROOT, **fields)

    async def set_alive(self, node, is_alive=True):
        check = HealthCheck(check_id="serfHealth", name="Serf", status="passing" if is_alive else "critical")
        await self.register(node, check=check)
        others = [member for member in self.server.members if member.name != node]
        self.server.members = [*others, ServerMember(node, node, f"{node}:8300", "alive" if is_alive else "failed")]

    async def allow(self, *names):
        sources = [SourceIntention(name=name, action="allow") for name in names]
        entry = ServiceIntentionsConfigEntry(kind="service-intentions", name="web", sources=sources)
        await self.server.call("ConfigEntry.Apply", op="upsert", entry=entry, token=ROOT)

    async def report(self, agent, *rows, token=ROOT):
        proxies = [ProxyStatus(**POD | row) for row in rows]
        fields = {"agent": agent, "series": "1", "is_first": True, "proxies": proxies, "token": token}
        return await self.server.call("ProxyStatus.Report", **fields)

    async def look(self):
        async with Tasks(logging.getLogger()) as tasks:
            await self.watch._look(tasks)

    async def list(self, token=ROOT, **fields):
        return (await self.server.call("ProxyStatus.List", token=token, **fields)).proxies

    @property
    def is_diverted(self):
        return self.server.store.catalog.check("k1", "_proxy_outdated:web-1") is not None


@pytest.fixture
async def leader():
    server = await acl_server()
    server.members, server.management_secret = [], ROOT
    server.proxy_statuses.clear()
    made = Leader(server)
    for name in ("s1", "s2"):
        await made.set_alive(name)
    proxy = ConnectProxyConfig(destination_service_name="web")
    meta = {"pod-uid": "1"}
    await made.register(
        "k1", service=NodeService(kind="connect-proxy", id="web-1", service="p", port=1, proxy=proxy, meta=meta)
    )
    await made.allow("shop", "till")
    return made


async def test_the_server_with_the_connection_speaks_for_a_pod(leader):
    assert [row.state for row in await leader.list()] == ["unknown"]
    departed = {"state": "disconnected", "is_diverted": True}
    assert not (await leader.report("s1", departed)).obsolete
    await leader.look()
    assert leader.is_diverted
    await leader.report("s2", {"state": "current"})
    assert (await leader.report("s1", departed)).obsolete == [ProxyAddress("k1", "web-1")]
    await leader.look()
    assert not leader.is_diverted and [(row.state, row.agent) for row in await leader.list()] == [("current", "s2")]


@pytest.mark.parametrize(("callers", "is_diverted"), [(("shop", "till", "audit"), False), (("shop",), True)])
async def test_a_pod_that_was_lost_with_its_server_is_diverted_by_a_later_denial(leader, callers, is_diverted):
    await leader.report("s1", {"state": "current"})
    await leader.look()
    leader.server.now += 1
    await leader.allow(*callers)
    await leader.set_alive("s1", False)
    for seconds, expected in ((1, False), (UNHEARD_TIMEOUT, False), (1, is_diverted)):
        leader.server.now += seconds
        await leader.report("s2")
        await leader.look()
        assert leader.is_diverted == expected
    assert [(row.state, row.admits_denied) for row in await leader.list()] == [("disconnected", is_diverted)]
    await leader.report("s2", {"state": "current"})
    await leader.look()
    assert not leader.is_diverted


@pytest.mark.parametrize(("changed", "is_diverted"), [("okta", True), ("other", False)])
async def test_a_lost_pod_is_diverted_by_new_keys_of_its_provider(leader, changed, is_diverted):
    async def write(entry):
        await leader.server.call("ConfigEntry.Apply", op="upsert", entry=entry, token=ROOT)

    async def write_keys(name, filename):
        keys = JSONWebKeySet(local=LocalJWKS(filename=filename))
        await write(JWTProviderConfigEntry(kind="jwt-provider", name=name, issuer=name, json_web_key_set=keys))

    await write_keys("okta", "/old")
    await write_keys("other", "/old")
    required = IntentionJWTRequirement(providers=[IntentionJWTProvider(name="okta")])
    sources = [SourceIntention(name="shop", action="allow")]
    await write(ServiceIntentionsConfigEntry(kind="service-intentions", name="web", sources=sources, jwt=required))
    await leader.report("s1", {"state": "current"})
    await leader.look()
    leader.server.now += 1
    await write_keys(changed, "/new")
    await leader.set_alive("s1", False)
    for seconds in (1, UNHEARD_TIMEOUT, 1):
        leader.server.now += seconds
        await leader.report("s2")
        await leader.look()
    assert leader.is_diverted == is_diverted


async def test_a_proxy_is_behind_until_it_has_confirmed_the_index(leader):
    await leader.report("s1", {"state": "current"})
    listing = await leader.server.call("ProxyStatus.List", token=ROOT, confirm=True, service="web")
    assert [row.state for row in listing.proxies] == ["behind"]
    (wanted,) = (await leader.report("s1", {"state": "current", "index": listing.index})).wanted
    assert (wanted.index, wanted.service) == (leader.server.raft.applied_index, "web")
    assert not await leader.list(confirm=True, index=listing.index, only_outdated=True)
    assert "has not reached" in await refusal(leader.list(confirm=True, index=listing.index + 1))


async def test_an_agent_reports_only_on_nodes_that_it_may_write(leader):
    token = await leader.server.token(node_identities=[ACLNodeIdentity(node_name="s1", datacenter="dc1")])
    await leader.report("s1", {"state": "disconnected", "is_diverted": True}, token=token.secret_id)
    await leader.look()
    assert not leader.is_diverted
    assert "Permission denied" in await refusal(leader.report("s2", token=token.secret_id))
    assert not await leader.list(token=token.secret_id), "it may not read the node k1"
    assert "Permission denied" in await refusal(leader.list(token="", confirm=True))


async def test_the_proxies_of_a_service_include_its_terminating_gateways(leader):
    await leader.register("k1", service=NodeService(kind="terminating-gateway", id="out-1", service="out", port=2))
    entry = TerminatingGatewayConfigEntry(kind="terminating-gateway", name="out", services=[LinkedService(name="db")])
    await leader.server.call("ConfigEntry.Apply", op="upsert", entry=entry, token=ROOT)
    assert [row.id for row in await leader.list(service="db", confirm=True)] == ["out-1"]
    assert {item.service for item in leader.server.proxy_statuses.list_wanted()} == {"db", "out"}
    assert [row.id for row in await leader.list(service="web")] == ["web-1"]


async def test_a_proxy_is_not_confirmed_while_its_critical_check_remains(leader):
    await leader.report("s1", {"state": "disconnected", "is_diverted": True})
    await leader.look()
    await leader.report("s1", {"state": "current", "index": 1 << 40})
    assert [(row.state, row.is_diverted) for row in await leader.list(confirm=True)] == [("behind", True)]
    await leader.look()
    assert [row.state for row in await leader.list(confirm=True)] == ["current"]


async def test_an_agent_has_room_for_all_registered_proxies_and_few_others(leader, monkeypatch):
    monkeypatch.setattr("server.endpoints.mesh.proxy_statuses.MAX_UNREGISTERED", 1)
    rows = [{"id": name, "state": "behind"} for name in ("web-1", "gone-1", "gone-2")]
    await leader.report("s1", *rows, {"state": "current"})
    assert {row.id: row.state for row in await leader.list()} == {"web-1": "current", "gone-1": "behind"}
