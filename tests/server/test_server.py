"""Servers in one process, on real sockets."""

from dataclasses import replace
from pathlib import Path

import pytest

from model.errors import RpcError
from model.structs.base import Empty
from server.query.context import Limits
from server.raft.engine_host import EmbeddedEngine
from server.raft.protocol.confchange import MembershipChange
from server.server import Server
from tests.server.single_server import config, put
from tests.support.waiting import until_async


async def test_a_call_to_a_server_that_does_not_come_up_fails_in_time(tmp_path: Path) -> None:
    server = Server(replace(config(0, tmp_path), limits=Limits(hold_timeout=0.05)))
    with pytest.raises(RpcError, match="No cluster leader"):
        await server._handle_remote_call("Status.RaftStats", Empty())


async def test_a_server_accepts_a_leader_whose_removal_was_never_committed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise an uncommitted removal in its log would make it reject the new leader forever."""
    monkeypatch.setattr("server.server.SubprocessEngine", EmbeddedEngine)  # To get at the core.
    servers = [Server(config(number, tmp_path)) for number in range(3)]
    for server in servers:
        await server.start()
    try:
        first = servers[0].gossip.local
        for server in servers[1:]:
            await server.join([f"{first.address}:{first.port}"])
        await until_async(lambda: any(server.raft.is_leader and server.raft.ready_for_reads for server in servers))
        old = next(server for server in servers if server.raft.is_leader)
        new, third = (server for server in servers if server is not old)
        assert isinstance(old.raft._engine_host, EmbeddedEngine)
        engine = old.raft._engine_host.engine
        core, transport = engine.core, engine._transport
        await until_async(lambda: core.configuration_index <= core.commit)
        for server in (new, third):
            await until_async(lambda server=server: server.raft.applied_index >= core.configuration_index)
        enqueue, transport.enqueue = transport.enqueue, lambda message: None  # type: ignore[method-assign]
        core.propose_change([MembershipChange("remove", new.config.node_id)])
        assert new.config.node_id not in core.configuration.members()
        await until_async(lambda: new.raft.is_leader or third.raft.is_leader)
        if third.raft.is_leader:
            await third.call("KVS.Apply", put("before", b"1"))
            await third.raft.transfer_leadership(new.config.node_id)
        await until_async(lambda: new.raft.is_leader and new.raft.ready_for_reads)
        await new.call("KVS.Apply", put("after", b"2"))
        transport.enqueue = enqueue  # type: ignore[method-assign]
        await until_async(lambda: old.fsm.store.kv.entries.get("after"), 10)
        assert new.config.node_id in core.configuration.members()
    finally:
        for server in servers:
            await server.stop()
