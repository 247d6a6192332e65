"""Intentions and the topology with equal names in several namespaces."""

from typing import Any

import pytest

from model.errors import IntentionNotFound, NamespaceNotFound, PermissionDenied, RpcError
from model.store.watches import Watch
from model.structs.acl import ACLLink, ACLPolicy, ACLToken
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import (
    Intention,
    IntentionMatchEntry,
    IntentionQueryCheck,
    IntentionQueryExact,
    IntentionQueryMatch,
    IntentionQueryRequest,
    SourceIntention,
)
from server.query.registry import READS
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.support.namespaces import create_command, mark_command

TEAM = 'service_prefix "" { policy = "write" intentions = "write" } node_prefix "" { policy = "read" }'


@pytest.fixture
async def server() -> AclServer:
    server = await acl_server()
    for namespace in ("prod", "staging"):
        await server.raft.propose(create_command(namespace))
    return server


async def team_token(server: AclServer, namespace: str, rules: str = TEAM) -> str:
    policy = await server.call(
        "ACL.PolicySet", policy=ACLPolicy(name="t", rules=rules, namespace=namespace), token=ROOT
    )
    row = ACLToken(policies=[ACLLink(id=policy.id)], namespace=namespace)
    return str((await server.call("ACL.TokenSet", acl_token=row, token=ROOT)).secret_id)


def sides(source: str, destination: str) -> dict[str, Any]:
    (source_ns, _, source_name), (destination_ns, _, name) = source.rpartition("/"), destination.rpartition("/")
    return {
        "source_ns": source_ns,
        "source_name": source_name,
        "destination_ns": destination_ns,
        "destination_name": name,
    }


async def write(
    server: FakeServer, source: str, destination: str, op: str = "upsert", token: str = ROOT, **more: Any
) -> Any:
    intention = Intention(**sides(source, destination), action="allow", id=more.pop("id", ""))
    return await server.call("Intention.Apply", op=op, intention=intention, token=token, **more)


def describe(rows: list[Intention] | None) -> list[str]:
    return [f"{row.source_ns}/{row.source_name} {row.destination_ns}/{row.destination_name}" for row in rows or ()]


async def listed(server: FakeServer, namespace: str = "*", token: str = ROOT) -> list[str]:
    return describe((await server.call("Intention.List", namespace=namespace, token=token)).intentions)


def match(kind: str, service: str, token: str = ROOT) -> IntentionQueryRequest:
    namespace, _, name = service.rpartition("/")
    query = IntentionQueryMatch(type=kind, entries=[IntentionMatchEntry(name=name, namespace=namespace)])
    return IntentionQueryRequest(match=query, token=token)


async def test_a_name_without_a_namespace_is_in_that_of_the_call_or_else_of_the_token(server: AclServer) -> None:
    await write(server, "web", "db", token=await team_token(server, "staging"))
    await write(server, "web", "db", namespace="prod")
    await write(server, "default/web", "db", namespace="prod")
    await write(server, "web", "db")
    assert await listed(server) == [
        "default/web default/db",
        "default/web prod/db",
        "prod/web prod/db",
        "staging/web staging/db",
    ]
    assert await listed(server, "") == ["default/web default/db"]
    await write(server, "prod/web", "prod/db", "delete")
    assert await listed(server, "prod") == ["default/web prod/db"]
    for source, allowed in (("default/web", True), ("web", False), ("staging/web", False)):
        query = IntentionQueryCheck(**sides(source, "db"))
        assert (await server.call("Intention.Check", check=query, namespace="prod", token=ROOT)).allowed == allowed


async def test_a_team_can_neither_change_nor_read_the_intentions_of_another(server: AclServer) -> None:
    token, identifier = await team_token(server, "staging"), await write(server, "prod/web", "prod/db", "create")
    await write(server, "*/*", "prod/secret")
    await write(server, "staging/web", "prod/api")
    before = await listed(server)
    for source, destination, op, more in (
        ("web", "prod/db", "upsert", {}),
        ("web", "default/*", "upsert", {}),
        ("*/*", "*/*", "upsert", {}),
        ("web", "unknown/db", "upsert", {}),
        ("prod/web", "prod/db", "delete", {}),
        ("web", "db", "update", {"id": identifier}),
        ("", "", "delete", {"id": identifier}),
    ):
        with pytest.raises(PermissionDenied):
            await write(server, source, destination, op, token, **more)
    assert await listed(server) == before
    assert await listed(server, "*", token) == ["staging/web prod/api"]
    assert describe(READS["Intention.Match"](server, match("source", "web", token), None).matches[0]) == [
        "staging/web prod/api"
    ]
    for method, fields in (
        ("Get", {"intention_id": identifier}),
        ("Get", {"exact": IntentionQueryExact(**sides("prod/web", "prod/db"))}),
        ("Get", {"exact": IntentionQueryExact(**sides("prod/web", "prod/missing"))}),
        ("Check", {"check": IntentionQueryCheck(**sides("web", "prod/db"))}),
        ("Match", {"match": match("destination", "prod/db").match}),
    ):
        with pytest.raises(PermissionDenied):
            await server.call(f"Intention.{method}", token=token, **fields)


async def test_intentions_to_every_service_need_rights_in_every_namespace(server: AclServer) -> None:
    with pytest.raises(PermissionDenied):
        await write(server, "*/*", "*/*", token=await team_token(server, "default"))
    await server.policy("everywhere", f'namespace_prefix "" {{ {TEAM} }}')
    await write(server, "*/*", "*/*", token=(await server.token("everywhere")).secret_id)
    await write(server, "prod/*", "*/*")
    (rows,) = READS["Intention.Match"](
        server, match("destination", "db", await team_token(server, "staging")), None
    ).matches
    assert [row.precedence for row in rows] == [2, 1]


async def test_a_missing_or_invalid_destination_is_refused_and_nothing_is_written(server: AclServer) -> None:
    await server.raft.propose(mark_command("staging"))
    for destination in ("unknown/db", "staging/db"):
        with pytest.raises(NamespaceNotFound):
            await write(server, "web", destination)
    for source, destination in (("*/web", "db"), ("web", "*/db"), ("Prod/web", "db")):
        with pytest.raises(RpcError, match="amespace"):
            await write(server, source, destination)
    assert await listed(server) == []
    with pytest.raises(IntentionNotFound):
        await server.call("Intention.Get", exact=IntentionQueryExact(**sides("web", "unknown/db")), token=ROOT)


async def test_an_intention_cannot_be_moved_to_another_namespace_by_its_id(server: AclServer) -> None:
    identifier = await write(server, "prod/web", "prod/db", "create")
    with pytest.raises(RpcError, match="Cannot modify Destination"):
        await write(server, "prod/web", "staging/db", "update", id=identifier)
    await write(server, "default/web", "prod/db", "update", id=identifier)
    assert await listed(server) == ["default/web prod/db"]


@pytest.mark.parametrize(
    ("destination", "wakes"), [("prod/db", True), ("*/*", True), ("staging/db", False), ("*", False)]
)
async def test_a_proxy_is_woken_only_by_intentions_that_can_apply_to_it(
    server: AclServer, destination: str, wakes: bool
) -> None:
    watch, touched = Watch(), set[Any]()
    READS["Intention.Match"](server, match("destination", "prod/db"), watch)
    server.store.watches.records.append(touched)
    await write(server, "web", destination)
    assert bool(watch.topics & touched) == wakes


async def test_a_proxy_learns_at_once_that_namespaces_are_enabled() -> None:
    server, watch, touched = FakeServer(), Watch(), set[Any]()
    before = READS["Intention.Match"](server, match("destination", "db"), watch)
    server.store.watches.records.append(touched)
    await server.raft.propose(create_command("prod"))
    after = READS["Intention.Match"](server, match("destination", "db"), None)
    assert watch.topics & touched and after.index > before.index
    assert (before.has_namespaces, after.has_namespaces) == (False, True)


async def register(server: FakeServer, namespace: str, name: str, *upstreams: str) -> None:
    called = [
        {
            "DestinationNamespace": text.rpartition("/")[0],
            "DestinationName": text.rpartition("/")[2],
            "LocalBindPort": port,
        }
        for port, text in enumerate(upstreams, 9000)
    ]
    proxy = {
        "Kind": "connect-proxy",
        "Service": f"{name}-proxy",
        "Proxy": {"DestinationServiceName": name, "Upstreams": called},
    }
    for service in ({"Service": name}, proxy):
        body = {"Node": "n", "Address": "10.0.0.1", "Service": {**service, "Port": 80, "Namespace": namespace}}
        await server.call_wire("Catalog.Register", {**body, "Datacenter": "dc1", "Token": ROOT})


async def test_the_topology_keeps_namesakes_apart_and_shows_only_readable_namespaces(server: AclServer) -> None:
    for namespace in ("prod", "staging"):
        await register(server, namespace, "web", "api", "default/db")
        await register(server, namespace, "api")
    await register(server, "default", "db")
    for source, destination in (("prod/web", "db"), ("staging/web", "prod/api"), ("staging/*", "staging/*")):
        await write(server, source, destination)
    token = await team_token(server, "staging")

    async def calls(namespace: str, token: str) -> list[tuple[str, str, bool]]:
        reply = await server.call("Internal.MeshCalls", namespace=namespace, token=token)
        return [(call.source_ns, f"{call.destination_ns}/{call.destination}", call.allowed) for call in reply.calls]

    assert await calls("", ROOT) == [("prod", "default/db", True), ("staging", "default/db", False)]
    assert await calls("*", token) == [("staging", "staging/api", True)]
    assert await calls("prod", token) == []
    for caller, readable in (
        (ROOT, ["prod/api", "staging/api", "staging/web"]),
        (token, ["staging/api", "staging/web"]),
    ):
        reply = await server.call("Internal.IntentionUpstreams", service_name="web", namespace="staging", token=caller)
        assert list(map(str, reply.services)) == readable and reply.services[-1] == ServiceRef("web", "staging")
    callers = (await server.call("Internal.ServiceTopology", service_name="db", token=ROOT)).service_topology
    assert {name: row.allowed for name, row in callers.downstream_decisions.items()} == {
        "prod/web": True,
        "staging/web": False,
    }
    own = (await server.call("Internal.ServiceTopology", service_name="web", token=token)).service_topology
    assert list(own.upstream_sources) == ["staging/api"]
    assert {row.service.namespace for row in own.upstreams} == {"staging"}
    with pytest.raises(PermissionDenied):
        await server.call("Internal.ServiceTopology", service_name="web", namespace="prod", token=token)


async def test_a_source_spelled_as_in_commands_is_refused_unless_it_has_a_namespace(server: AclServer) -> None:
    async def deny(namespace: str) -> None:
        sources = [SourceIntention(name="prod/web", namespace=namespace, action="deny")]
        await server.call(
            "ConfigEntry.Apply", entry=ServiceIntentionsConfigEntry(name="db", sources=sources), token=ROOT
        )

    with pytest.raises(RpcError, match=r'Sources\[0\].Name: "/" does not name a namespace'):
        await deny("")
    intention = Intention(source_name="prod/web", destination_name="db", action="deny")
    with pytest.raises(RpcError, match='SourceName: "/" does not name a namespace'):
        await server.call("Intention.Apply", op="create", intention=intention, token=ROOT)
    await deny("default")
    assert await listed(server) == ["default/prod/web default/db"]


async def test_a_refusal_names_the_permission_and_the_namespace(server: AclServer) -> None:
    with pytest.raises(PermissionDenied, match='\'intention:write\' on "db" in namespace "staging"'):
        await write(server, "prod/web", "staging/db", token=await team_token(server, "prod"))
