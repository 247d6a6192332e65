"""yamux and calls: recorded frames, windows, hostile peers, real sockets."""

import asyncio
import json
import tracemalloc
from collections.abc import Callable
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from eventloop import child
from model.errors import RpcError
from model.structs.base import Empty
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.config_entries import ServiceConfigEntry
from model.structs.config_rpc import ConfigEntryQuery, IndexedConfigEntries
from model.structs.kv import DirEntry, IndexedDirEntries, KeyRequest, KVSRequest
from rpc import pool as pool_module
from rpc import session as session_module
from rpc import yamux
from rpc.listener import Listener
from rpc.messages import encode_request
from rpc.pool import Pool
from rpc.yamux import Yamux, YamuxError
from tests.support.sampling import sample_size
from tests.support.tools import VECTORS


def test_requests_have_the_recorded_bytes() -> None:
    calls = json.loads((VECTORS / "rpc.json").read_text())["calls"]
    ping = next(call for call in calls if call["method"] == "Status.Ping")
    sequence = ping["request_header"]["Seq"]
    unpack = msgpack.Unpacker(raw=False)
    unpack.feed(bytes.fromhex(ping["request_hex"]))
    assert list(unpack) == [{"Seq": sequence, "ServiceMethod": "Status.Ping"}, {}]
    mine = msgpack.Unpacker(raw=False)
    mine.feed(encode_request(sequence, "Status.Ping", Empty()))
    assert list(mine) == [{"Seq": sequence, "ServiceMethod": "Status.Ping"}, {}]


def test_a_stream_opens_carries_data_and_closes() -> None:
    client, server = Yamux(True), Yamux(False)
    number = client.open()
    assert client.send(number, b"hello") == 5
    client.close(number)
    assert server.receive(bytes(client.out)) == [
        yamux.Opened(1),
        yamux.Received(1, b"hello"),
        yamux.HalfClosed(1),
    ]
    server.send(1, b"bye")
    server.close(1)
    assert client.receive(bytes(server.out)) == [
        yamux.Accepted(1),
        yamux.Received(1, b"bye"),
        yamux.HalfClosed(1),
    ]


@settings(deadline=None)
@given(st.lists(st.integers(1, 100_000), min_size=1, max_size=20), st.integers(1, 70_000))
def test_no_byte_is_lost_and_no_window_is_overrun(sizes: list[int], reads: int) -> None:
    client, server = Yamux(True), Yamux(False)
    number = client.open()
    wanted = b"".join(bytes([index % 251]) * size for index, size in enumerate(sizes))
    sent = 0
    got = bytearray()
    for _ in range(10_000):
        if sent < len(wanted):
            sent += client.send(number, wanted[sent:])
        for event in server.receive(bytes(client.out)):
            if isinstance(event, yamux.Received):
                got += event.data
                for start in range(0, len(event.data), reads):
                    server.acknowledge(event.stream, min(reads, len(event.data) - start))
        client.out.clear()
        client.receive(bytes(server.out))
        server.out.clear()
        if len(got) == len(wanted):
            break
    assert bytes(got) == wanted


@settings(deadline=None, max_examples=sample_size(50))
@given(
    st.lists(st.tuples(st.sampled_from((1, 3, 5)), st.sampled_from((1, yamux.LARGE, 20_000))), max_size=10),
    st.lists(st.sampled_from((1, 5, 12, 13, yamux.LARGE, yamux.LARGE + 12, 50_000)), max_size=20),
)
def test_frames_in_pieces_carry_the_same_data(frames: list[tuple[int, int]], reads: list[int]) -> None:
    """Stream 5 is reset as soon as it has some data, perhaps in the middle of a frame."""
    client, server = Yamux(True), Yamux(False, in_pieces=True)
    sent, got = {client.open(): b"" for _ in range(3)}, dict.fromkeys((1, 3, 5), b"")
    for index, (stream, size) in enumerate(frames):
        sent[stream] += (data := bytes([index]) * size)
        client.send(stream, data)
    for size in (*reads, len(client.out)):
        was_reset = bool(got[5])
        for event in server.receive(memoryview(client.out[:size])):
            if isinstance(event, yamux.Received):
                assert event.data and not (event.stream == 5 and was_reset)
                got[event.stream] += event.data
        del client.out[:size]
        if got[5]:
            server.reset(5)
    assert (got[1], got[3], server.awaited) == (sent[1], sent[3], 0) and sent[5].startswith(got[5])


def test_a_frame_in_pieces_must_fit_the_window() -> None:
    client, server = Yamux(True), Yamux(False, in_pieces=True)
    client.send(client.open(), bytes(yamux.WINDOW))
    with pytest.raises(YamuxError, match="more data than the window allows"):
        server.receive(bytes(client.out + client.out[12:]))


def test_no_frame_is_larger_than_the_first_window() -> None:
    """The other side would end the session, however much its window has grown."""
    client, server = Yamux(True), Yamux(False)
    stream = client.open()
    server.receive(bytes(client.out))
    server.acknowledge(stream, yamux.WINDOW + 5)
    client.receive(bytes(server.out))
    assert [client.send_header(stream, 1 << 20) for _ in range(4)] == [yamux.WINDOW, yamux.WINDOW, 5, 0]


@pytest.mark.parametrize(
    "frame",
    [
        b"\x01" + b"\0" * 11,
        b"\x00\x09" + b"\0" * 10,
        b"\x00\x00\x00\x01\x00\x00\x00\x01\xff\xff\xff\xff",
        b"\x00\x01\x00\x01\x00\x00\x00\x02\x00\x00\x00\x00",
        b"\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00",
    ],
)
def test_protocol_violations_end_the_session(frame: bytes) -> None:
    server = Yamux(False)
    with pytest.raises(YamuxError):
        server.receive(frame)
    assert server.out[-12:-8] == b"\x00\x03\x00\x00"


async def _nothing(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """No Raft here."""


async def _dispatch(method: str, args: Any, finish: Any, passed: Any) -> Any:
    if method == "KVS.Get":
        if args.key == "boom":
            raise ZeroDivisionError
        return finish(IndexedDirEntries(entries=[DirEntry(key=args.key, value=b"x" * 500_000)], index=7))
    if method == "KVS.Apply":
        raise RpcError("raft apply failed: no")
    await asyncio.sleep(0.2)
    return finish(Empty())


async def test_calls_work_over_a_real_socket() -> None:
    listener = Listener(_dispatch, _nothing, _nothing)
    address = f"127.0.0.1:{await listener.start('127.0.0.1', 0)}"
    pool = Pool()
    replies = await asyncio.gather(*(pool.call(address, "KVS.Get", KeyRequest(key=f"k{n}")) for n in range(20)))
    assert [reply.entries[0].key for reply in replies] == [f"k{n}" for n in range(20)]
    with pytest.raises(RpcError, match="raft apply failed: no"):
        await pool.call(address, "KVS.Apply", KVSRequest())
    with pytest.raises(RpcError, match="internal error"):
        await pool.call(address, "KVS.Get", KeyRequest(key="boom"))
    await listener.stop()
    with pytest.raises(ConnectionError):
        await pool.call(address, "KVS.Get", KeyRequest(key="a"))
    await pool.close()


async def test_idle_streams_do_not_keep_their_last_replies() -> None:
    listener, pool = Listener(_dispatch, _nothing, _nothing), Pool()
    address = f"127.0.0.1:{await listener.start('127.0.0.1', 0)}"
    tracemalloc.start()
    try:
        await asyncio.gather(*(pool.call(address, "KVS.Get", KeyRequest(key="k"), bool) for _ in range(20)))
        kept = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    await pool.close()
    await listener.stop()
    assert kept < 10 * 500_000


async def test_a_large_list_of_entries_is_not_decoded_here(monkeypatch: pytest.MonkeyPatch) -> None:
    async def dispatch(method: str, args: Any, finish: Any, passed: Any) -> Any:
        entries = [ServiceConfigEntry(kind="service-defaults", name="x" * 1000) for _ in range(args.max_query_time)]
        return finish(IndexedConfigEntries(kind="service-defaults", entries=entries))

    asked = list[None]()

    async def answer(question: Callable[[], Any]) -> Any:
        asked.append(None)
        return question()

    monkeypatch.setattr(child, "answer", answer)
    listener, pool = Listener(dispatch, _nothing, _nothing), Pool()
    address = f"127.0.0.1:{await listener.start('127.0.0.1', 0)}"
    for count, children in ((1, 0), (300, 1)):
        reply = await pool.call(address, "ConfigEntry.List", ConfigEntryQuery(max_query_time=count))
        assert len(reply.entries) == count and len(asked) == children
    await pool.close()
    await listener.stop()


async def test_garbage_closes_one_connection_and_no_other() -> None:
    listener = Listener(_dispatch, _nothing, _nothing)
    port = await listener.start("127.0.0.1", 0)
    pool = Pool()
    await pool.call(f"127.0.0.1:{port}", "Status.Ping", Empty())
    unknown = encode_request(1, "Status.Ping", Empty()).replace(b"Status.Ping", b"Status.Pong")
    lists = b"\x00\x93\x01\x02\x03\x80"
    map_as_key = b"\x00\x81\x81\x01\x02\x03"
    for junk in (b"\x02", b"\x09hello", b"\x04" + b"\xff" * 40, b"\x00\xc1\xc1", b"\x00" + unknown, lists, map_as_key):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(junk)
        answer = await asyncio.wait_for(reader.read(), 60)
        if b"Status.Pong" in junk:
            assert b"can't find method Status.Pong" in answer
        writer.close()
    await pool.call(f"127.0.0.1:{port}", "Status.Ping", Empty())
    await pool.close()
    await listener.stop()


async def test_calls_time_out_and_blocking_calls_get_their_wait_in_addition() -> None:
    async def late(method: str, args: Any, finish: Any, passed: Any) -> Any:
        await asyncio.sleep(0.5)
        return finish(IndexedDirEntries(index=7))

    listener = Listener(late, _nothing, _nothing)
    address = f"127.0.0.1:{await listener.start('127.0.0.1', 0)}"
    pool = Pool()
    pool.call_timeout = 0.1
    with pytest.raises(ConnectionError, match=r"did not respond to KVS\.Get in time"):
        await pool.call(address, "KVS.Get", KeyRequest(key="a"))
    blocking = KeyRequest(key="a", min_query_index=1, max_query_time=60_000_000_000)
    assert (await pool.call(address, "KVS.Get", blocking)).index == 7
    pool.default_query_time = 0.1
    with pytest.raises(ConnectionError, match="in time"):
        await pool.call(address, "KVS.Get", KeyRequest(key="a", min_query_index=1))
    await pool.close()
    await listener.stop()


async def test_more_calls_can_block_than_one_connection_carries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(yamux, "MAX_STREAMS", 3)
    calls = asyncio.Barrier(10)

    async def wait_for_all(method: str, args: Any, finish: Any, passed: Any) -> Any:
        await calls.wait()
        return finish(Empty())

    listener = Listener(wait_for_all, _nothing, _nothing)
    address = f"127.0.0.1:{await listener.start('127.0.0.1', 0)}"
    pool = Pool()
    for _ in range(2):
        async with asyncio.timeout(60):
            await asyncio.gather(*(pool.call(address, "Status.Ping", Empty()) for _ in range(10)))
    await pool.close()
    await listener.stop()


async def test_writes_finish_before_the_port_closes() -> None:
    released = asyncio.Event()

    async def dispatch(method: str, args: Any, finish: Any, passed: Any) -> Any:
        await released.wait()
        return finish(True)

    listener = Listener(dispatch, _nothing, _nothing)
    address = f"127.0.0.1:{await listener.start('127.0.0.1', 0)}"
    pool = Pool()
    request = KVSRequest(op="set", dir_ent=DirEntry(key="a"))
    begun = asyncio.create_task(pool.call(address, "KVS.Apply", request))
    reading = asyncio.create_task(pool.call(address, "KVS.Get", KeyRequest(key="a")))
    while listener._pending_writes < 1:
        await asyncio.sleep(0)
    ending = asyncio.create_task(listener.finish_writes())
    await asyncio.sleep(0)
    with pytest.raises(RpcError, match="No cluster leader"):
        await pool.call(address, "KVS.Apply", request)
    assert not ending.done()
    released.set()
    assert await begun is True
    await ending
    await listener.stop()
    await asyncio.gather(reading, return_exceptions=True)
    await pool.close()


async def test_a_read_is_cancelled_when_its_caller_disconnects() -> None:
    """A read may block for ten minutes. A write still completes."""
    begun, ended, released = set[str](), set[str](), asyncio.Event()

    async def dispatch(method: str, args: Any, finish: Any, passed: Any) -> Any:
        begun.add(method)
        try:
            await released.wait()
        except asyncio.CancelledError:
            ended.add(method)
            raise
        begun.discard(method)
        return finish(True)

    listener = Listener(dispatch, _nothing, _nothing)
    address = f"127.0.0.1:{await listener.start('127.0.0.1', 0)}"
    pool = Pool()
    write = asyncio.create_task(pool.call(address, "KVS.Apply", KVSRequest(op="set", dir_ent=DirEntry(key="a"))))
    read = asyncio.create_task(pool.call(address, "KVS.Get", KeyRequest(key="a")))
    async with asyncio.timeout(60):
        while len(begun) < 2:
            await asyncio.sleep(0)
        for call in (write, read):
            call.cancel()
        while not ended:
            await asyncio.sleep(0.01)
        released.set()
        while "KVS.Apply" in begun:
            await asyncio.sleep(0)
    assert ended == {"KVS.Get"}
    await pool.close()
    await listener.stop()


async def test_a_call_to_a_hung_server_fails_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool_module, "LIVENESS_DELAY", 0.05)
    monkeypatch.setattr(session_module, "LIVENESS_TIMEOUT", 0.05)
    hanging = asyncio.Event()

    async def silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await hanging.wait()
        writer.close()

    server = await asyncio.start_server(silent, "127.0.0.1", 0)
    pool = Pool()
    try:
        host, port = server.sockets[0].getsockname()
        with pytest.raises(ConnectionError):
            await asyncio.wait_for(pool.call(f"{host}:{port}", "Status.Leader", DCSpecificRequest()), 30)
    finally:
        hanging.set()
        await pool.close()
        server.close()
