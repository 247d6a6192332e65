"""Enabling namespaces: what stands against it, and what the feature gate accepts."""

import dataclasses
from typing import Any

import pytest

from agent.proxies.older_proxies import OlderProxies
from gossip.consul import client_tags, list_older_addresses, server_tags
from gossip.core import Member, Status
from mesh.snapshot.compat import OLDER_PROXIES_QUERY
from model.compat.log_formats import LogFormat
from model.feature_gates import NAMESPACES
from model.parsers.config_entry_input import parse_entry
from model.scoped_ids import ScopedID
from model.structs.catalog import ConnectProxyConfig, NodeService, Upstream
from model.structs.catalog_rpc import RegisterRequest
from model.structs.kv import KeyRequest
from model.structs.namespace import Namespace
from rpc.pool import Pool
from server.query.context import ServerMember
from tests.server.endpoints.acl_server import ROOT, acl_server, refusal
from tests.server.endpoints.fake import FakeServer

CURRENT, OLDER, CONSUL = "1.16.4:lictor-0.7.0", "1.16.4:lictor-0.6.0", "1.16.4:abcdef"


def client(name: str, build: str, status: Status = Status.ALIVE) -> Member:
    return Member(name, "10.0.0.1", 8301, client_tags("id", "dc1", build), status)


def remote_server(datacenter: str, log_format: LogFormat, status: Status = Status.ALIVE) -> Member:
    tags = server_tags("id", datacenter, CURRENT, 8300, 8302, False, 0) | {"ft_log": str(log_format)}
    return Member(f"s.{datacenter}", "10.0.1.1", 8302, tags, status)


def create(server: FakeServer) -> Any:
    return server.call("Namespace.Write", row=Namespace(name="shop"), token=ROOT)


def open_gate(server: FakeServer) -> Any:
    return server.call("Operator.FeatureGateSet", name=NAMESPACES, enabled=True, token=ROOT)


async def write_intentions(server: FakeServer, name: str, *sources: dict[str, Any]) -> None:
    entry = parse_entry({"Kind": "service-intentions", "Name": name, "Sources": list(sources)})
    await server.call("ConfigEntry.Apply", op="upsert", entry=entry, token=ROOT)


async def test_all_older_agents_are_named_and_the_gate_does_not_accept_them() -> None:
    server = FakeServer()
    server.members.append(ServerMember("id-2", "old-server", "10.0.0.2:8300", "failed", log_format=5))
    server.lan = [client("new", CURRENT), client("newer", "1.16.4:lictor-0.10.1"), client("gone", OLDER, Status.LEFT)]
    server.lan += [client("old", OLDER), client("consul", CONSUL, Status.FAILED)]
    server.wan = [remote_server("dc2", LogFormat.RELEASE_0_5), remote_server("dc3", LogFormat.RELEASE_0_5, Status.LEFT)]
    for attempt in (create, open_gate):
        lines = [line.partition(". ")[0] for line in (await refusal(attempt(server))).splitlines()[1:]]
        assert lines == [
            "- Older servers: old-server",
            "- Older servers of other datacenters: s.dc2",
            "- Client agents of Consul or of an older lictor: consul, old",
        ]
    assert not server.raft.commands


async def test_the_clients_of_secondary_datacenters_are_checked() -> None:
    server, secondary = FakeServer(), FakeServer()
    secondary.datacenter, secondary.lan = "dc2", [client("old", OLDER)]
    server.wan, server.elsewhere = [remote_server("dc2", LogFormat.RELEASE_0_7)], {"dc2": ["10.0.1.1:8300"]}
    assert "cannot be checked: dc2 (connection refused)" in await refusal(create(server))
    server.forward_to = secondary
    assert "older lictor: old.dc2." in await refusal(create(server))
    assert "-datacenter=dc1" in await refusal(open_gate(secondary))
    secondary.lan = [client("old", CURRENT)]
    await create(server)
    assert server.store.namespaces.enabled


async def test_an_older_proxy_is_named_until_it_is_replaced_or_has_stopped_polling() -> None:
    server, now = FakeServer(), 0.0
    proxies = OlderProxies(lambda: now)
    for name, seconds in (("web", 60.0), ("db", 60.0), ("stopped", 1.0)):
        proxies.record_poll(ScopedID(name), True, seconds)
    proxies.record_poll(ScopedID("db"), False, 60.0)
    now = 65.0
    server.query_responses[OLDER_PROXIES_QUERY] = {"n1": proxies.encode(), "n2": OlderProxies().encode()}
    assert "deny all callers: web on n1. " in await refusal(open_gate(server))


async def test_policies_with_namespace_blocks_need_the_gate() -> None:
    server = await acl_server()
    await server.policy("dormant", 'namespace_prefix "" { key_prefix "" { policy = "write" } }')
    await server.policy("in-json", '{"namespace": {"shop": {"acl": "write"}}}')
    await server.policy("harmless", 'key_prefix "namespace" { policy = "write" }')
    assert "would begin to apply: dormant, in-json." in await refusal(create(server))
    assert (await open_gate(server)).feature.effective_enabled
    assert (await create(server)).name == "shop"
    closing = server.call("Operator.FeatureGateSet", name=NAMESPACES, enabled=False, token=ROOT)
    assert "cannot be disabled" in await refusal(closing)


@pytest.mark.parametrize("default_allow", [True, False])
async def test_wildcard_restrictions_are_named_only_where_the_default_allows(default_allow: bool) -> None:
    server = await acl_server(default_allow=default_allow)
    defaults = parse_entry({"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    await server.call("ConfigEntry.Apply", op="upsert", entry=defaults, token=ROOT)
    await write_intentions(server, "db", {"Name": "*", "Action": "deny"}, {"Name": "web", "Action": "deny"})
    await write_intentions(
        server, "api", {"Name": "*", "Permissions": [{"Action": "deny", "HTTP": {"PathExact": "/"}}]}
    )
    await write_intentions(server, "*", {"Name": "rogue", "Action": "deny"})
    await write_intentions(
        server, "open", {"Name": "*", "Action": "allow"}, {"Name": "*", "Peer": "p", "Action": "deny"}
    )
    if default_allow:
        assert "are allowed: * => api, * => db, * of p => open, rogue => *. " in await refusal(create(server))
    else:
        assert (await create(server)).name == "shop"


async def test_the_gate_shows_that_a_first_namespace_has_enabled_them() -> None:
    server = FakeServer()
    before = await server.call("Operator.EnabledFeatures")
    await create(server)
    after = await server.call("Operator.EnabledFeatures")
    assert set(after.names) - set(before.names) == {NAMESPACES} and after.index > before.index


async def test_no_call_that_names_a_namespace_is_sent_to_an_older_server(monkeypatch: pytest.MonkeyPatch) -> None:
    async def connect(route: object) -> None:
        raise ConnectionResetError("dialed")

    older, pool = remote_server("dc2", LogFormat.RELEASE_0_5), Pool()
    monkeypatch.setattr(pool, "_connection", connect)
    current = dataclasses.replace(remote_server("dc2", LogFormat.RELEASE_0_7), address="10.0.1.2")
    pool.older_servers = list_older_addresses([older, current])
    in_shop = RegisterRequest(service=NodeService(service="web", namespace="shop"))
    for address, method, args, outcome in (
        ("10.0.1.1:8300", "KVS.Get", KeyRequest(namespace="shop"), "need newer servers"),
        ("s.dc2/10.0.1.1:8300", "Catalog.Register", in_shop, "need newer servers"),
        ("10.0.1.1:8300", "KVS.Get", KeyRequest(namespace="default"), "dialed"),
        ("10.0.1.2:8300", "Catalog.Register", in_shop, "dialed"),
    ):
        with pytest.raises(ConnectionError, match=outcome):
            await pool.call(address, method, args)


async def test_references_that_would_begin_to_lead_elsewhere_are_named() -> None:
    server = await acl_server()
    for raw in (
        {"Kind": "proxy-defaults", "Config": {"protocol": "http"}},
        {"Kind": "service-splitter", "Name": "web", "Splits": [{"Weight": 100, "Namespace": "shop"}]},
        {"Kind": "service-splitter", "Name": "api", "Splits": [{"Weight": 100, "Namespace": "default"}]},
    ):
        await server.call("ConfigEntry.Apply", entry=parse_entry(raw), token=ROOT)
    upstream = Upstream(destination_name="db", destination_namespace="shop", local_bind_port=2)
    proxy = ConnectProxyConfig(destination_service_name="a", upstreams=[upstream])
    service = NodeService(kind="connect-proxy", service="a-proxy", port=1, proxy=proxy)
    await server.call("Catalog.Register", node="n", address="127.0.0.1", service=service, token=ROOT)
    assert "begin to apply: a-proxy, service-splitter/web." in await refusal(create(server))
