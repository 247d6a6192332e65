"""Keys that expire, and the history of keys: against a model that remembers every state."""

import asyncio
import io
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kv.history import ROW_BYTES
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.go.time import GoTime
from model.structs.kv import Author, DirEntry
from model.structs.operator import Retention
from model.structs.txn import TxnKVOp, TxnOp
from server.fsm import restore_command
from server.leader import housekeeping
from server.leader.housekeeping import Housekeeping
from tests.server.endpoints.fake import FakeServer
from tests.support.sampling import sample_size

SECOND = 10**9


async def with_history(size: int = 1 << 20, *prefixes: str) -> FakeServer:
    server = FakeServer()
    await configure(server, size, *prefixes)
    return server


async def configure(server: FakeServer, size: int, *prefixes: str) -> None:
    retention = Retention(key_history_bytes=size, key_history_prefixes=list(prefixes))
    assert await server.call("Operator.RetentionSet", retention=retention)


async def write(server: FakeServer, key: str, value: bytes = b"", op: str = "set", **fields: Any) -> int:
    await server.call("KVS.Apply", op=op, dir_ent=DirEntry(key=key, value=value), **fields)
    return server.raft.index


async def changes(server: FakeServer, key: str = "") -> list[tuple[str, str, bytes | None]]:
    reply = await server.call("KVS.History", key=key, recurse=not key)
    return [(change.operation, change.key, change.value) for change in reply.changes]


def restart(server: FakeServer) -> None:
    snapshot = io.BytesIO()
    server.fsm.snapshot()(snapshot)
    server.fsm.restore(io.BytesIO(snapshot.getvalue()))


def keys(server: FakeServer) -> list[str]:
    return [entry.key for entry in server.store.kv.entries]


OPERATIONS = st.tuples(
    st.sampled_from(["set", "set", "set", "delete", "delete-tree", "get", "expiring", "restart"]),
    st.sampled_from(["a", "a/1", "a/2", "ab", "b"]),
    st.sampled_from([b"1", b"2", b"x" * 900]),
)


@settings(max_examples=sample_size(150))
@given(st.lists(st.lists(OPERATIONS, min_size=1, max_size=3), max_size=25), st.integers(500, 8000))
def test_reads_at_any_retained_index_return_that_state(steps: list[list[Any]], size: int) -> None:
    async def play() -> None:
        server = FakeServer()
        await write(server, "a/1", b"from before")
        await configure(server, size)
        states = {server.raft.index: server.store.kv.entries.rows()}
        for step in steps:
            verb, key, value = step[0]
            if verb == "restart":
                restart(server)
            elif verb == "expiring":
                await write(server, key, value, ttl=2 * SECOND)
            else:  # It fails, and is undone, if it gets a missing key or has an unknown verb.
                ops = [TxnOp(kv=TxnKVOp(verb=op[0], dir_ent=DirEntry(key=op[1], value=op[2]))) for op in step]
                await server.call("Txn.Apply", ops=ops)
            states[server.raft.index] = server.store.kv.entries.rows()
            server.now += 1
            await Housekeeping(server).expire_keys()
            states[server.raft.index] = server.store.kv.entries.rows()
            assert all((row.expiration_time or GoTime(1 << 40)).seconds > server.now for row in server.store.kv.entries)
            assert 0 <= server.store.kv.history.size <= size
        oldest = (await server.call("KVS.History", recurse=True)).oldest_index
        assert oldest in states
        for index, rows in states.items():
            for key, recurse in (("", True), ("a/", True), ("a", False)):
                call = server.call("KVS.ListAt", key=key, recurse=recurse, since=index)
                if index < oldest:
                    with pytest.raises(RpcError, match="where it begins"):
                        await call
                else:
                    expected = [row for row in rows if (row.key.startswith(key) if recurse else row.key == key)]
                    assert ((await call).entries or []) == expected

    asyncio.run(play())


async def test_changes_are_listed_with_their_resulting_values() -> None:
    server = await with_history()
    await write(server, "a", b"1")
    await write(server, "a", b"1")
    since = await write(server, "b", b"2", ttl=SECOND)
    await write(server, "a", b"3", author=Author(accessor_id="somebody else"))
    server.now += 1
    await Housekeeping(server).expire_keys()
    await write(server, "", op="delete-tree")
    assert await changes(server) == [
        *(("delete", "a", None), ("expire", "b", None), ("set", "a", b"3"), ("set", "b", b"2"), ("set", "a", b"1"))
    ]
    reply = await server.call("KVS.History", key="a", since=since)
    assert [(change.time.seconds, change.accessor_id) for change in reply.changes] == [(1001, ""), (1000, "")]
    assert len((await server.call("KVS.History", key="a", limit=1)).changes) == 1


async def test_history_survives_a_raised_size_limit_but_not_a_lowered_one() -> None:
    server = await with_history(3 * ROW_BYTES, "a/")
    await write(server, "a/1")
    await write(server, "b")
    await configure(server, 4 * ROW_BYTES, "a/")
    assert await changes(server) == [("set", "a/1", None)]
    with pytest.raises(RpcError, match="not below one of KeyHistoryPrefixes"):
        await server.call("KVS.ListAt", key="a", recurse=True, since=server.raft.index)
    await configure(server, 3 * ROW_BYTES, "a/")
    assert await changes(server) == []
    await configure(server, 0)
    with pytest.raises(RpcError, match="enable it with"):
        await changes(server)


async def test_archives_have_the_settings_and_the_times_but_no_history() -> None:
    server = await with_history()
    await write(server, "a", b"forgotten")
    await write(server, "a", b"kept", ttl=60 * SECOND)
    archive = io.BytesIO()
    server.fsm.export()(archive)
    assert b"forgotten" not in archive.getvalue()
    await server.raft.propose(restore_command(server.raft.index, archive.getvalue()))
    server.now += 60
    await Housekeeping(server).expire_keys()
    assert await changes(server) == [("expire", "a", None)]


async def test_a_write_replaces_the_time_to_live(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(housekeeping, "EXPIRY_BATCH", 2)
    server = FakeServer()
    server.now += 0.5
    for key in ("a", "b", "c", "kept", "later", "tree/1"):
        await write(server, key, ttl=10 * SECOND)
    await write(server, "kept")
    await write(server, "later", ttl=20 * SECOND)
    await write(server, "tree/", op="delete-tree")
    for server.now, expected in ((1010.9, "a b c kept later"), (1011, "kept later"), (1021, "kept")):
        await Housekeeping(server).expire_keys()
        assert keys(server) == expected.split()
    assert server.store.kv.next_expiry is None


async def test_history_and_ttls_are_rejected_while_an_older_server_is_present() -> None:
    server = FakeServer()
    server.members[0] = server.members[0]._replace(log_format=LogFormat.RELEASE_0_4)
    for call in (configure(server, 1000), write(server, "a", ttl=SECOND)):
        with pytest.raises(RpcError, match="upgrade node1 first"):
            await call
    entry = DirEntry(key="a", expiration_time=GoTime(1))
    with pytest.raises(RpcError, match="needs a TTL"):
        await server.call("KVS.Apply", op="set", dir_ent=entry)
    assert (await server.call("Txn.Apply", ops=[TxnOp(kv=TxnKVOp(verb="set", dir_ent=entry))])).errors
    assert server.raft.commands == []


async def test_the_history_omits_the_time_between_a_snapshot_and_its_restore() -> None:
    server = await with_history()
    await write(server, "a", b"saved")
    archive = io.BytesIO()
    server.fsm.export()(archive)
    undone = await write(server, "a", b"undone")
    await server.raft.propose(restore_command(undone - 1, archive.getvalue()))
    assert (await server.call("KVS.History", key="a")).oldest_index == server.raft.index
    with pytest.raises(RpcError, match="where it begins"):
        await server.call("KVS.ListAt", key="a", since=undone)


@pytest.mark.parametrize("cause", ["restore", "settings"])
async def test_the_index_of_the_history_rises_when_it_is_emptied(cause: str) -> None:
    server = await with_history()
    written = await write(server, "a")
    if cause == "restore":
        archive = io.BytesIO()
        server.fsm.export()(archive)
        await server.raft.propose(restore_command(written, archive.getvalue()))
    else:
        await configure(server, 1 << 20, "a")
    reply = await server.call("KVS.History", key="a")
    assert not reply.changes and reply.index > written


async def test_the_history_of_a_prefix_says_which_parts_are_recorded() -> None:
    server = await with_history(1 << 20, "app/", "db/")
    with pytest.raises(RpcError, match='"billing/" is not below one of KeyHistoryPrefixes'):
        await server.call("KVS.History", key="billing/", recurse=True)
    for prefix, parts in (("", ["app/", "db/"]), ("ap", ["app/"]), ("app/", None), ("app/a", None)):
        assert (await server.call("KVS.History", key=prefix, recurse=True)).only_prefixes == parts


async def test_an_index_in_the_future_is_refused() -> None:
    server = await with_history()
    with pytest.raises(RpcError, match="is in the future"):
        await server.call("KVS.ListAt", key="a", since=await write(server, "a") + 1)
