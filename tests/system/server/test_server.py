"""Three servers and a client in one process, on real sockets."""

import asyncio
from dataclasses import replace
from pathlib import Path

from agent.cluster.client import Client, ClientConfig
from model.errors import RpcError
from model.structs.base import Empty
from model.structs.catalog_rpc import DCSpecificRequest, IndexedNodes
from model.structs.kv import IndexedDirEntries, KeyRequest
from model.structs.operator import RaftStats
from server.server import Server
from tests.server.single_server import config, put
from tests.support.waiting import until_async


async def get(caller: Server | Client, key: str, **options: bool) -> bytes | None:
    reply = await caller.call("KVS.Get", KeyRequest(key=key, **options))
    assert isinstance(reply, IndexedDirEntries)
    return reply.entries[0].value if reply.entries else None


async def test_a_cluster_elects_replicates_and_outlives_its_leader(tmp_path: Path) -> None:
    servers = [Server(config(number, tmp_path)) for number in range(3)]
    for server in servers:
        await server.start()
    first = servers[0].gossip.local
    for server in servers[1:]:
        await server.join([f"{first.address}:{first.port}"])
    await until_async(lambda: any(server.raft.is_leader for server in servers))
    identity = "c0000000-0000-0000-0000-000000000000"
    client = Client(ClientConfig("c1", identity, bind="127.0.0.30", advertise="127.0.0.30", gossip_port=0, fast=True))
    await client.start()
    await client.join([f"{first.address}:{first.port}"])
    await until_async(lambda: len(client.router.servers) == 3)
    follower = next(server for server in servers if not server.raft.is_leader)
    await follower.call("KVS.Apply", put("a", b"1"))
    assert await get(client, "a") == b"1"
    assert await get(follower, "a", require_consistent=True) == b"1"
    await until_async(lambda: follower.fsm.store.kv.entries.get("a"))
    assert await get(follower, "a", allow_stale=True) == b"1"

    async def nodes() -> set[str]:
        reply = await client.call("Catalog.ListNodes", DCSpecificRequest())
        assert isinstance(reply, IndexedNodes)
        return {node.node for node in reply.nodes or ()}

    async with asyncio.timeout(60):
        while await nodes() != {"s0", "s1", "s2", "c1"}:
            await asyncio.sleep(0.05)

    present = await client.call("KVS.Get", KeyRequest(key="a"))
    waiting = KeyRequest(key="a", min_query_index=present.index, max_query_time=10**9)
    blocked = asyncio.create_task(client.call("KVS.Get", waiting))
    leader = next(server for server in servers if server.raft.is_leader)
    await leader.stop()
    rest = [server for server in servers if server is not leader]
    async with asyncio.timeout(60):
        while True:
            try:
                await client.call("KVS.Apply", put("b", b"2"))
                break
            except RpcError:
                await asyncio.sleep(0.05)
    assert await get(client, "b") == b"2"
    await asyncio.gather(blocked, return_exceptions=True)
    for server in rest:
        await server.stop()
    await client.stop()

    again = Server(config(servers.index(rest[0]), tmp_path))
    await again.start()
    await until_async(
        lambda: again.raft.last_index > 0
    )  # All data is still there, although there is no quorum to serve it.
    await again.stop()


async def test_a_call_that_arrives_while_the_disk_is_read_is_held(tmp_path: Path) -> None:
    """A restarted server must not answer its first calls with an internal error."""
    server = Server(replace(config(0, tmp_path), bootstrap_expect=0, bootstrap=True))
    early = [
        asyncio.create_task(server._handle_remote_call("Status.RaftStats", Empty())),
        asyncio.create_task(server._handle_remote_call("KVS.Apply", put("a", b"1"))),
    ]
    await asyncio.sleep(0)
    await server.start()
    try:
        async with asyncio.timeout(60):
            stats, _ = await asyncio.gather(*early)
        assert isinstance(stats, RaftStats)
        assert await get(server, "a") == b"1"
    finally:
        await server.stop()


async def test_no_write_fails_while_leadership_is_handed_over(tmp_path: Path) -> None:
    servers = [Server(config(number, tmp_path)) for number in range(3)]
    written: list[str] = []

    async def keep_writing(server: Server, name: int) -> None:
        while True:
            key = f"{name}/{len(written)}"
            await server.call("KVS.Apply", put(key, b""))
            written.append(key)

    for server in servers:
        await server.start()
    try:
        first = servers[0].gossip.local
        for server in servers[1:]:
            await server.join([f"{first.address}:{first.port}"])
        async with asyncio.TaskGroup() as group:
            await until_async(lambda: all(server.raft.leader for server in servers))
            writers = [group.create_task(keep_writing(server, name)) for name, server in enumerate(3 * servers)]
            for _ in range(5):
                await until_async(lambda before=len(written): len(written) > before + 20)
                await next(server for server in servers if server.raft.is_leader).raft.transfer_leadership()
            for writer in writers:
                writer.cancel()
        await until_async(lambda: all(server.fsm.store.kv.entries.get(key) for server in servers for key in written))
    finally:
        for server in servers:
            await server.stop()
