"""Sameness groups, and the entries that name them."""

import asyncio
from typing import Any

import pytest

from model.compat.consul_support import RESTRICTION, find_unsupported
from model.compat.log_formats import LogFormat
from model.structs.intentions import Intention, IntentionMatchEntry, IntentionQueryCheck, IntentionQueryMatch
from server.leader.configuration_replication import diff_entries
from server.query.context import ServerMember
from tests.server.certificate_authority.mesh_server import MeshServer
from tests.server.endpoints.acl_server import ROOT, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.server.endpoints.mesh.entries import delete, entry, put, refused
from tests.support.namespaces import create_command

LOCAL = {"Partition": "default"}
EAST, WEST = {"Peer": "east"}, {"Peer": "west"}


def group(*members: dict[str, str], name: str = "all", **more: Any) -> dict[str, Any]:
    return {"Kind": "sameness-group", "Name": name, "Members": list(members), **more}


def resolver(**settings: Any) -> dict[str, Any]:
    return {"Kind": "service-resolver", "Name": "web", **settings}


def intentions(*sources: dict[str, str]) -> dict[str, Any]:
    return {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", **item} for item in sources]}


FAILOVER = resolver(Failover={"*": {"SamenessGroup": "all"}})
REDIRECT = resolver(Redirect={"SamenessGroup": "all"})
INTENTIONS = intentions({"SamenessGroup": "all", "Action": "allow"})
EXPORTS = {"Kind": "exported-services", "Services": [{"Name": "web", "Consumers": [{"SamenessGroup": "all"}]}]}


@pytest.fixture
async def server() -> MeshServer:
    server = MeshServer()
    await server.ca.initialize()
    return server


@pytest.mark.parametrize(
    ("raw", "reason"),
    [
        (group(EAST, name="*"), 'Name: "*" must have'),
        (group(), "from 1 to 64 members"),
        (group({}), "Members[0]: must define exactly one"),
        (group({**EAST, **LOCAL}), "Members[0]: must define exactly one"),
        (group(EAST, {"Partition": "finance"}), 'Members[1].Partition: admin partitions are not supported: "finance"'),
        (group({"Peer": "*"}), 'Members[0].Peer: "*" must have'),
        (group(LOCAL, EAST, LOCAL), 'Members[2]: "default" is a member more than once'),
        (group(EAST, name="other", DefaultForFailover=True), 'sameness group "all" is the default already'),
        (group(EAST, Namespace="shop"), "default"),
        (resolver(Redirect={"SamenessGroup": "all", "Service": "a", **EAST}), "cannot be set with Redirect.Peer"),
        (resolver(Failover={"*": {"SamenessGroup": "all", "Targets": [EAST]}}), "cannot be set with Targets"),
        (resolver(Failover={"*": {"SamenessGroup": "all", "Datacenters": ["a"]}}), "cannot be set with Datacenters"),
        (intentions({"SamenessGroup": "all", "Action": "deny", **EAST}), "cannot set SamenessGroup and Peer"),
    ],
)
async def test_invalid_entries_are_refused_with_field_and_reason(raw: dict[str, Any], reason: str) -> None:
    server = FakeServer()
    await server.raft.propose(create_command("shop"))
    await put(server, **group(EAST, DefaultForFailover=True))
    assert reason in await refused(put(server, **raw))


@pytest.mark.parametrize("user", [FAILOVER, REDIRECT, INTENTIONS, EXPORTS])
async def test_a_group_exists_as_long_as_an_entry_names_it(user: dict[str, Any]) -> None:
    server = FakeServer()
    assert "nterprise" in await refused(put(server, **user))
    await put(server, **group(EAST, name="other"))
    assert (await refused(put(server, **user))).endswith(': sameness group "all" does not exist')
    await put(server, **group(EAST))
    await put(server, **user)
    name = user.get("Name", "default")
    assert f"{user['Kind']}/{name} refers to it" in await refused(delete(server, "sameness-group", "all"))
    await delete(server, user["Kind"], name)
    assert (await delete(server, "sameness-group", "all")).deleted


async def test_an_entry_in_a_namespace_keeps_a_group_and_is_named_to_its_readers() -> None:
    server = await acl_server()
    await server.raft.propose(create_command("shop"))
    await server.policy("mesh", 'mesh = "write"')
    operator = (await server.token("mesh")).secret_id
    for raw in (group(EAST), {**FAILOVER, "Namespace": "shop"}):
        await server.call("ConfigEntry.Apply", entry=entry(**raw), token=ROOT)
    doomed = entry(Kind="sameness-group", Name="all")
    assert 'in the namespace "shop" refers' in await refused(
        server.call("ConfigEntry.Delete", entry=doomed, token=ROOT)
    )
    assert "another namespace" in await refused(server.call("ConfigEntry.Delete", entry=doomed, token=operator))


async def test_groups_need_permission_for_the_mesh() -> None:
    server = await acl_server()
    secrets = {}
    for name, rules in (("services", 'service_prefix "" { policy = "write" }'), ("mesh", 'mesh = "write"')):
        await server.policy(name, rules)
        secrets[name] = (await server.token(name)).secret_id
    written = {"op": "upsert", "entry": entry(**group(EAST))}
    assert "mesh:write" in await refused(server.call("ConfigEntry.Apply", token=secrets["services"], **written))
    assert await server.call("ConfigEntry.Apply", token=secrets["mesh"], **written)
    for name, count in (("services", 0), ("mesh", 1)):
        assert len((await server.call("ConfigEntry.List", kind="sameness-group", token=secrets[name])).entries) == count


async def test_groups_wait_for_the_upgrade_of_all_servers() -> None:
    server = FakeServer()
    server.members.append(ServerMember("id-2", "old", "127.0.0.2:8300", "alive", log_format=LogFormat.RELEASE_0_5))
    assert "upgrade old first" in await refused(put(server, **group(EAST)))


def test_an_intention_for_a_group_counts_as_a_restriction_that_consul_lacks() -> None:
    assert find_unsupported(entry(**INTENTIONS)) == [("Sources[0].SamenessGroup", RESTRICTION, "all")]


def test_replication_deletes_a_group_after_the_entries_that_named_it() -> None:
    local = [entry(**group(EAST)), entry(**INTENTIONS)]
    changes = diff_entries(local, [entry(**intentions({**EAST, "Action": "allow"}))])
    assert [change.op for change in changes] == ["upsert", "delete"]


async def targets(server: FakeServer, name: str = "web") -> list[str]:
    """The targets of a service's chain in the order of failover, as SERVICE@PEER."""
    chain = (await server.call("DiscoveryChain.Get", name=name)).chain
    start = chain.nodes[chain.start_node].resolver
    keys = [start.target, *(start.failover.targets if start.failover is not None else ())]
    return [f"{chain.targets[key].service}@{chain.targets[key].peer}" for key in keys]


@pytest.mark.parametrize(
    ("members", "user", "expected"),
    [
        (group(WEST, LOCAL, EAST), FAILOVER, ["web@", "web@west", "web@east"]),
        (group(WEST, LOCAL, EAST), REDIRECT, ["web@west", "web@", "web@east"]),
        (group(WEST, IncludeLocal=True), REDIRECT, ["web@", "web@west"]),
        (group(EAST), REDIRECT, ["web@east"]),
        (group(LOCAL, EAST), resolver(Redirect={"SamenessGroup": "all", "Service": "b"}), ["b@", "b@east"]),
        (
            group(LOCAL, EAST),
            resolver(Failover={"*": {"SamenessGroup": "all", "Service": "b"}}),
            ["web@", "b@", "b@east"],
        ),
        (group(EAST, DefaultForFailover=True), resolver(ConnectTimeout="1s"), ["web@", "web@east"]),
        (group(EAST, DefaultForFailover=True), resolver(Failover={"*": {"Service": "b"}}), ["web@", "b@"]),
        (group(EAST, DefaultForFailover=True), resolver(Redirect={"Service": "b", **WEST}), ["b@west"]),
        (
            group(EAST, DefaultForFailover=True),
            {"Kind": "service-defaults", "Name": "web", "ExternalSNI": "a"},
            ["web@"],
        ),
    ],
)
async def test_chains_lead_to_the_members_in_order(
    server: MeshServer, members: dict[str, Any], user: dict[str, Any], expected: list[str]
) -> None:
    await put(server, **members)
    await put(server, **user)
    assert await targets(server) == expected


MATCH = IntentionQueryMatch(type="destination", entries=[IntentionMatchEntry(name="db")])


@pytest.mark.parametrize(
    ("method", "fields"),
    [
        ("DiscoveryChain.Get", {"name": "any"}),
        ("Intention.Match", {"match": MATCH}),
        ("Internal.ExportedServices", {}),
    ],
)
async def test_a_change_of_a_group_wakes_the_reads_that_use_it(
    server: MeshServer, method: str, fields: dict[str, Any]
) -> None:
    for raw in (group(EAST), INTENTIONS, EXPORTS):
        await put(server, **raw)
    before = await server.call(method, **fields)
    blocked = asyncio.ensure_future(server.call(method, min_query_index=before.index, **fields))
    await asyncio.sleep(0)
    await put(server, **group(WEST, DefaultForFailover=True))
    async with asyncio.timeout(60):
        assert "west" in repr(await blocked) and "west" not in repr(before)


async def test_a_source_beats_a_group_and_a_denying_group_an_allowing_one(server: MeshServer) -> None:
    await put(server, **group(EAST, WEST, {"Peer": "north"}, IncludeLocal=True))
    await put(server, **group(WEST, name="barred"))
    sources = [{"SamenessGroup": "all", "Action": "allow"}, {"SamenessGroup": "barred", "Action": "deny"}]
    await put(server, **intentions(*sources, {**EAST, "Action": "deny"}))
    (matches,) = (await server.call("Intention.Match", match=MATCH)).matches
    assert {row.source_peer: row.action for row in matches} == {
        "": "allow",
        "east": "deny",
        "north": "allow",
        "west": "deny",
    }
    listed = (await server.call("Intention.List")).intentions
    assert [(row.source_sameness_group, row.source_peer) for row in listed] == [
        ("all", ""),
        ("barred", ""),
        ("", "east"),
    ]


async def test_a_group_without_this_cluster_says_nothing_about_its_services(server: MeshServer) -> None:
    await put(server, **group(EAST))
    await put(server, **intentions({"SamenessGroup": "all", "Action": "deny"}))
    check = IntentionQueryCheck(source_name="web", destination_name="db")
    assert (await server.call("Intention.Check", check=check)).allowed
    local = Intention(source_name="web", destination_name="db", action="allow")
    for op in ("upsert", "delete", "delete"):
        await server.call("Intention.Apply", op=op, intention=local)
    assert [row.source_sameness_group for row in (await server.call("Intention.List")).intentions] == ["all"]
