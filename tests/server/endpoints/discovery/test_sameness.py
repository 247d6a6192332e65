"""Health and prepared queries in a sameness group."""

import asyncio
from typing import Any

from model.commands import CommandType, encode_command
from model.structs.catalog import HealthCheck, NodeService
from model.structs.catalog_rpc import DEFAULT_GROUP, RegisterRequest
from model.structs.queries import PreparedQuery, QueryFailoverOptions, ServiceQuery
from tests.server.endpoints.fake import FakeServer
from tests.server.endpoints.mesh.entries import delete, put, refused

LOCAL = {"Partition": "default"}
EAST, WEST = {"Peer": "east"}, {"Peer": "west"}


def group(*members: dict[str, str], **more: Any) -> dict[str, Any]:
    return {"Kind": "sameness-group", "Name": "all", "Members": list(members), **more}


async def register(server: FakeServer, peer: str, status: str = "passing") -> None:
    check = HealthCheck(node="n", check_id="c", service_id="web", status=status, peer_name=peer)
    service = NodeService(id="web", service="web", peer_name=peer)
    request = RegisterRequest(node="n", address="10.0.0.1", service=service, checks=[check], peer_name=peer)
    await server.raft.propose(encode_command(CommandType.REGISTER, request))


async def test_health_comes_from_the_first_member_with_a_healthy_instance() -> None:
    server = FakeServer()

    async def find(**fields: Any) -> list[str]:
        reply = await server.call("Health.ServiceNodes", service_name="web", **{"sameness_group": "all", **fields})
        return [row.service.peer_name for row in reply.nodes]

    assert await refused(find()) == 'Sameness group not found: "all"'
    await put(server, **group(WEST, EAST, IncludeLocal=True))
    await register(server, "", "critical")
    assert await find() == [""]
    await register(server, "east")
    await register(server, "west", "warning")
    assert (await find(), await find(only_passing=True)) == (["west"], ["east"])
    assert await find(sameness_group=DEFAULT_GROUP) == []
    await register(server, "")
    assert await find() == [""]


async def test_a_new_default_group_wakes_a_read_that_found_none() -> None:
    server = FakeServer()
    await register(server, "west")
    fields = {"service_name": "web", "sameness_group": DEFAULT_GROUP}
    before = await server.call("Health.ServiceNodes", **fields)
    blocked = asyncio.ensure_future(server.call("Health.ServiceNodes", min_query_index=before.index, **fields))
    await asyncio.sleep(0)
    await put(server, **group(WEST, DefaultForFailover=True))
    assert (await asyncio.wait_for(blocked, 60)).nodes and not before.nodes


async def test_a_prepared_query_tries_the_members_in_order() -> None:
    server = FakeServer()

    async def create(**fields: Any) -> None:
        query = PreparedQuery(name="q", service=ServiceQuery(service="web", **{"sameness_group": "all", **fields}))
        await server.call("PreparedQuery.Apply", op="create", query=query)

    async def execute() -> tuple[str, str, int]:
        reply = await server.call("PreparedQuery.Execute", query_id_or_name="q")
        assert [row.service.peer_name for row in reply.nodes] == [reply.peer_name]
        return reply.peer_name, reply.datacenter, reply.failovers

    await put(server, **group(WEST, LOCAL, EAST))
    assert "not found" in await refused(create(sameness_group="other"))
    assert "cannot be set with" in await refused(create(failover=QueryFailoverOptions(nearest_n=1)))
    await create()
    for peer, expected in (("east", ("east", "", 2)), ("", ("", "dc1", 1)), ("west", ("west", "", 0))):
        await register(server, peer)
        assert await execute() == expected
    await delete(server, "sameness-group", "all")
    assert await refused(execute()) == 'Sameness group not found: "all"'
