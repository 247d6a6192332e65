"""Copying configuration entries from the primary datacenter, against the state of both."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from mesh.exports import EXPORTS
from model.commands import CommandType
from model.errors import RpcError
from model.feature_gates import RESTRICT_PROXY_CODE
from model.store.watches import Watch
from model.structs.api_gateway import APIGatewayConfigEntry, APIGatewayListener
from model.structs.config_entries import (
    ExportedService,
    ExportedServicesConfigEntry,
    MeshConfigEntry,
    ProxyConfigEntry,
    ServiceConfigEntry,
    ServiceConsumer,
)
from model.structs.config_rpc import ConfigEntryRequest, IndexedGenericConfigEntries
from model.structs.intentions import Intention
from model.structs.peering import Peering, PeeringWrite
from model.structs.routing import ServiceRouterConfigEntry
from server.compat import own_entries
from server.endpoints.mesh.entry_changes import copy_entry
from server.endpoints.operator.feature_gates import enable_by_default
from server.leader.configuration_replication import ConfigurationReplication, diff_entries
from server.leader.gateway_controller import GatewayController
from server.query.writes import propose
from tests.server.endpoints.acl_server import ROOT, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.server.leader.config_secondary import Secondary
from tests.support.namespaces import create_command

WEB = ServiceConfigEntry(kind="service-defaults", name="web", protocol="http")
ROUTER = ServiceRouterConfigEntry(kind="service-router", name="web")

LISTENERS = [APIGatewayListener(name="l", port=8080, protocol="http")]


def test_only_entries_that_differ_are_written() -> None:
    assert not diff_entries([WEB], [msgspec.structs.replace(WEB, hash=5, create_index=7, modify_index=9)])
    found = diff_entries([WEB, MeshConfigEntry()], [ROUTER, msgspec.structs.replace(WEB, protocol="grpc")])
    assert [(change.op, type(change.entry)) for change in found] == [
        ("delete", MeshConfigEntry),
        ("upsert", ServiceConfigEntry),
        ("upsert", ServiceRouterConfigEntry),
    ]


def test_an_entry_is_deleted_only_after_its_new_spelling_is_written() -> None:
    found = diff_entries([msgspec.structs.replace(WEB, name="Web")], [WEB])
    assert [(change.op, change.entry.name) for change in found] == [("upsert", "web"), ("delete", "Web")]


async def test_the_request_names_the_kinds_that_consul_would_leave_out() -> None:
    request = ConfigurationReplication(Secondary(FakeServer()))._request()
    assert {"service-intentions", "mesh", "jwt-provider", "workload-policy"} <= set(request.kinds or ())


async def test_writes_go_to_the_primary_datacenter_and_come_back() -> None:
    primary = FakeServer()
    secondary = Secondary(primary)
    for entry in (ProxyConfigEntry(name="global", config={"protocol": "http"}), ROUTER):
        assert await secondary.call("ConfigEntry.Apply", entry=entry)
    intention = Intention(source_name="a", destination_name="web", action="deny")
    await secondary.call("Intention.Apply", op="upsert", datacenter="dc2", intention=intention)
    assert len(primary.store.config_entries.rows) == 3 and not len(secondary.store.config_entries.rows)
    await secondary.copy()
    assert secondary.said() == [(row.hash, type(row)) for row in primary.store.config_entries.rows]


async def test_entries_are_written_and_removed_in_dependency_order() -> None:
    primary = FakeServer()
    secondary = Secondary(primary)
    await primary.call("ConfigEntry.Apply", entry=WEB)
    await primary.call("ConfigEntry.Apply", entry=ROUTER)
    await secondary.copy()
    assert len(secondary.store.config_entries.rows) == 2
    await primary.call("ConfigEntry.Delete", entry=ROUTER)
    await primary.call("ConfigEntry.Delete", entry=WEB)
    await secondary.copy()
    assert not len(secondary.store.config_entries.rows)


async def test_what_is_bound_to_a_gateway_is_copied_with_it() -> None:
    primary = FakeServer()
    secondary = Secondary(primary)
    await primary.call("ConfigEntry.Apply", entry=APIGatewayConfigEntry(name="gw", listeners=LISTENERS))
    while await GatewayController(primary).reconcile(Watch()):
        pass
    await secondary.copy()
    entry, _ = secondary.store.config_entries.get("bound-api-gateway", "gw")
    assert entry is not None
    assert not diff_entries(list(secondary.store.config_entries.rows), list(primary.store.config_entries.rows))


async def test_a_token_with_a_partial_view_removes_nothing() -> None:
    primary = FakeServer()
    secondary = Secondary(primary)
    await primary.call("ConfigEntry.Apply", entry=WEB)
    await secondary.copy()
    partly = IndexedGenericConfigEntries(entries=[], index=99, results_filtered_by_acls=True)
    with pytest.raises(RpcError, match="may not read all configuration entries"):
        await ConfigurationReplication(secondary)._replicate(partly)
    assert len(secondary.store.config_entries.rows) == 1


async def write_here(server: FakeServer, entry: Any) -> None:
    """Write an entry as the first release did: in the datacenter that received the request."""
    await propose(server, CommandType.CONFIG_ENTRY, ConfigEntryRequest(op="upsert", entry=entry))


async def test_local_entries_of_the_first_release_stay_until_rewritten(
    caplog: pytest.LogCaptureFixture,
) -> None:
    primary = FakeServer()
    secondary = Secondary(primary)
    servers = {"Node": "s1", "Address": "10.0.0.1", "Service": {"Service": "consul", "Meta": {"version": "1.14.0"}}}
    await secondary.call_wire("Catalog.Register", {"Datacenter": "dc2", **servers})
    api, db = (msgspec.structs.replace(WEB, name=name) for name in ("api", "db"))
    for entry in (WEB, api, db):
        await write_here(secondary, entry)
    await primary.call("ConfigEntry.Apply", entry=msgspec.structs.replace(WEB, protocol="grpc"))
    await primary.call("ConfigEntry.Apply", entry=api)
    await own_entries.record_existing(secondary)
    servers["Service"]["Meta"]["version"] = "1.16.4"  # type: ignore[index]
    await secondary.call_wire("Catalog.Register", {"Datacenter": "dc2", **servers})

    def protocols() -> dict[str, str]:
        return {row.name: row.protocol for row in secondary.store.config_entries.rows}

    for _ in range(2):
        await own_entries.record_existing(secondary)
        await secondary.copy()
        assert protocols() == {"web": "http", "api": "http", "db": "http"}
    assert "service-defaults/db, service-defaults/web" in caplog.text
    await secondary.call("ConfigEntry.Apply", entry=msgspec.structs.replace(WEB, protocol="http2"))
    await secondary.call("ConfigEntry.Apply", entry=db)
    await primary.call("ConfigEntry.Delete", entry=api)
    await secondary.copy()
    assert protocols() == {"web": "http2", "db": "http"}
    await secondary.call("ConfigEntry.Delete", entry=db)
    await secondary.copy()
    assert protocols() == {"web": "http2"} and own_entries.load_owned(secondary) == {}


async def test_an_entry_waits_for_its_namespace_and_holds_up_no_other() -> None:
    primary = FakeServer()
    secondary = Secondary(primary)
    await secondary.raft.propose(create_command("shop"))
    for name in ("lab", "shop"):
        await primary.raft.propose(create_command(name))
        await primary.call("ConfigEntry.Apply", entry=WEB, namespace=name)
    rows = secondary.store.config_entries.rows

    async def wait_for(*namespaces: str) -> None:
        async with asyncio.timeout(30):
            while tuple(row.namespace for row in rows) != namespaces:
                await asyncio.sleep(0.005)

    replication = asyncio.create_task(ConfigurationReplication(secondary).run())
    await wait_for("shop")
    await secondary.raft.propose(create_command("lab"))
    await wait_for("lab", "shop")
    replication.cancel()
    await asyncio.wait([replication])


async def test_a_token_that_reads_only_default_still_replicates_that() -> None:
    primary = await acl_server()
    await primary.policy("old", 'operator = "read"\nservice_prefix "" { policy = "read" }')
    secondary = Secondary(primary)
    token = (await primary.token("old")).secret_id
    secondary.acl.replication_secret = lambda: token  # type: ignore[method-assign]
    for server in (primary, secondary):
        await server.raft.propose(create_command("shop"))
    secondary.store.config_entries.put(1, msgspec.structs.replace(WEB, kind="service-defaults", namespace="shop"))
    for namespace in ("default", "shop"):
        await primary.call("ConfigEntry.Apply", entry=WEB, namespace=namespace, token=ROOT)
    await secondary.copy()
    assert [row.namespace for row in secondary.store.config_entries.rows] == ["", "shop"]


@pytest.mark.parametrize(
    ("has_peer", "entry", "is_shared"),
    [(True, "copy", True), (False, "copy", False), (True, "outdated", True), (True, "own", False)],
)
async def test_exports_that_an_earlier_release_copied_stay_shared_if_peers_may_use_them(has_peer, entry, is_shared):
    primary = FakeServer()
    secondary = Secondary(primary)

    async def export(name):
        lines = [ExportedService(name=name, consumers=[ServiceConsumer(peer="west")])]
        await primary.call("ConfigEntry.Apply", entry=ExportedServicesConfigEntry(name="default", services=lines))
        return primary.store.config_entries.get(*EXPORTS)[0]

    await copy_entry(secondary, ConfigEntryRequest(op="upsert", entry=await export("db")))
    if has_peer:
        await propose(secondary, CommandType.PEERING, PeeringWrite(peering=Peering(id=secondary.uuid(), name="west")))
    if entry == "outdated":
        await enable_by_default(secondary, [RESTRICT_PROXY_CODE])
    if entry != "copy":
        await export("*")
    await secondary.copy()
    latest = await export("web")
    await secondary.copy()
    assert [row.services for row in secondary.store.config_entries.rows] == ([latest.services] if is_shared else [])
