"""Members on real sockets: join, user events, failure, refutation, leave, rejoin."""

import asyncio
import contextlib
import socket
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import uvloop

from gossip import driver
from gossip.consul import check_admission, client_tags, parse_server, server_tags
from gossip.core import LOCAL, Settings, Status, UserEvent
from gossip.driver import Gossip, JoinError
from gossip.serf import key_queries
from gossip.transport import Transport
from rpc.addresses import has_ipv6
from tests.support.process import free_ports
from tests.support.waiting import until_async

FAST = replace(LOCAL, probe_interval=0.05, probe_timeout=0.05, gossip_interval=0.03, propagate_delay=0.1)
PATIENT = replace(FAST, stream_timeout=600.0)


async def member(name: str, host: int = 1, snapshot: Path | None = None, dc: str = "dc1", timing=FAST) -> Gossip:
    address = f"127.0.0.{host}"
    tags = server_tags(f"id-{name}", dc, "1.16.4", 8300, 8302, False, 3)
    settings = Settings(
        name, address, free_ports(1)[0], tags, timing, lambda other: check_admission(name, f"id-{name}", dc, other)
    )
    gossip = Gossip(settings, address, snapshot)
    await gossip.start()
    return gossip


def at(gossip: Gossip) -> str:
    return f"{gossip.local.address}:{gossip.local.port}"


def status(gossip: Gossip, name: str) -> Status:
    found = gossip.core.member(name)
    return found.status if found else Status.NONE


async def test_a_member_that_gossip_has_missed_is_asked_for_its_keys_directly(monkeypatch) -> None:
    a, b = await member("a", 1), await member("b", 2)
    try:
        await b.join([at(a)])
        await until_async(lambda: a.is_alive("b"))
        monkeypatch.setattr(a.core.queries, "default_timeout", lambda: 2.0)
        monkeypatch.setattr(type(a.core.pool.queries), "add", lambda *args, **kwargs: None)
        assert (await a.keys(key_queries.LIST)).messages == dict.fromkeys("ab", key_queries.NO_KEYS)
    finally:
        await a.stop(), await b.stop()


async def test_the_response_of_an_unknown_member_does_not_count_for_a_missed_one(monkeypatch) -> None:
    a, b = await member("a", 1), await member("b", 2)
    start_query = a.core.start_query

    def start_with_a_stranger(*args, **kwargs):
        query = start_query(*args, **kwargs)
        if "members" not in kwargs:
            query.responses["new"] = b""
        return query

    try:
        await b.join([at(a)])
        await until_async(lambda: a.is_alive("b"))
        monkeypatch.setattr(a.core.queries, "default_timeout", lambda: 2.0)
        monkeypatch.setattr(type(a.core.pool.queries), "add", lambda *args, **kwargs: None)
        monkeypatch.setattr(a.core, "start_query", start_with_a_stranger)
        report = await a.keys(key_queries.LIST)
        assert (report.members, report.messages["b"]) == (3, key_queries.NO_KEYS)
    finally:
        await a.stop(), await b.stop()


async def test_a_successor_with_the_same_name_and_address_introduces_itself() -> None:
    def create(name, address, port, tags, **more):
        return Gossip(Settings(name, address, port, tags, replace(FAST, probe_interval=600.0), **more), address)

    tags, (port, other_port) = server_tags("id", "dc1", "1.16.4", 8300, 8302, False, 3), free_ports(2)
    old, client = create("a", "127.0.0.1", port, tags | {"gen": "1"}), create("b", "127.0.0.2", other_port, {})
    new = create("a", "127.0.0.1", port, tags | {"gen": "2"}, find_outsider=lambda row: "old" * (row.tags["gen"] < "2"))
    await old.start(), await client.start()
    await client.join([at(old)])
    await old.stop(), await new.start()
    try:
        with pytest.raises(JoinError):
            await new.join([at(client)])
        await until_async(lambda: client.core.member("a").tags["gen"] == "2")
        assert await new.join([at(client)]) == 1
    finally:
        await new.stop(), await client.stop()


async def test_members_find_each_other_fail_and_leave(tmp_path: Path) -> None:
    a, b = await member("a", 1), await member("b", 2, tmp_path / "local.snapshot")
    c, d = await member("c", 3), await member("d", 4)
    pool = [a, b, c, d]
    assert await b.join([at(a)]) == 1
    assert await c.join([at(b)]) == 1
    assert await d.join([at(a), "127.0.0.9:1"]) == 1
    await until_async(lambda: all(len(one.members()) == 4 for one in pool))
    assert {parse_server(one).name for one in a.members()} == {"a", "b", "c", "d"}  # type: ignore[union-attr]

    seen: list[UserEvent] = []
    d.on_event(lambda event: seen.append(event) if isinstance(event, UserEvent) else None)
    a.fire("deploy", b"v2")
    await until_async(lambda: seen)
    assert (seen[0].name, seen[0].payload) == ("deploy", b"v2")

    b.set_tags({**b.local.tags, "bootstrap": "1"})
    await until_async(lambda: all(one.core.member("b").tags.get("bootstrap") for one in pool))  # type: ignore[union-attr]

    await d.stop()  # No leave message: it has failed.
    await until_async(lambda: all(status(one, "d") is Status.FAILED for one in (a, b, c)))
    assert a.force_leave("d")
    await until_async(lambda: all(status(one, "d") is Status.LEFT for one in (a, b, c)))

    await c.leave()
    await c.stop()
    await until_async(lambda: all(status(one, "c") is Status.LEFT for one in (a, b)))

    port = b.local.port
    await b.stop()
    await until_async(lambda: status(a, "b") is Status.FAILED)
    settings = Settings("b", "127.0.0.2", port, b._settings.tags, FAST)
    again = Gossip(settings, "127.0.0.2", tmp_path / "local.snapshot")
    await again.start()
    assert await again.rejoin() == 1
    await until_async(lambda: status(a, "b") is Status.ALIVE and len(again.members()) >= 2)
    await again.stop()
    await a.stop()


async def test_an_accusation_is_refuted() -> None:
    a, b = await member("a", 1), await member("b", 2)
    await b.join([at(a)])
    await until_async(lambda: len(a.members()) == 2)
    node = a.core.pool.nodes["b"]
    before = node.incarnation
    a.core.table.on_suspect({"Node": "b", "From": "a", "Incarnation": node.incarnation})
    await until_async(lambda: a.core.pool.nodes["b"].incarnation > before)
    assert status(a, "b") is Status.ALIVE
    await a.stop()
    await b.stop()


async def test_a_member_of_another_datacenter_stays_out() -> None:
    a, b = await member("a", 1), await member("b", 2, dc="dc2")
    with pytest.raises(JoinError, match="wrong datacenter"):
        await b.join([at(a)])
    assert len(a.members()) == 1
    await a.stop()
    await b.stop()


async def test_garbage_on_either_socket_is_harmless() -> None:
    a, b = await member("a", 1), await member("b", 2)
    loop = asyncio.get_running_loop()
    udp, _ = await loop.create_datagram_endpoint(asyncio.DatagramProtocol, local_addr=("127.0.0.5", 0))
    for junk in (b"", b"\xff" * 50, b"\x07\xff", b"\x04\x81\xa4Addr\xa1x", b"\x09\x82\xa4Algo\x00\xa3Buf\xa3abc"):
        udp.sendto(junk, (a.local.address, a.local.port))
        _, writer = await asyncio.open_connection(a.local.address, a.local.port)
        writer.write(junk + b"\x06\x83")
        writer.close()
    assert await b.join([at(a)]) == 1
    await until_async(lambda: len(a.members()) == 2)
    assert a.core.counters.malformed > 0
    udp.close()
    await a.stop()
    await b.stop()


async def test_a_port_in_use_is_an_error() -> None:
    a = await member("a", 1)
    settings = Settings("x", "127.0.0.1", a.local.port, client_tags("id", "dc1", "1.16.4"), FAST)
    with pytest.raises(OSError):
        await Gossip(settings, "127.0.0.1").start()
    await a.stop()


def test_an_unsendable_member_address_does_not_affect_others() -> None:
    async def scenario() -> None:
        a, b = await member("a", 1), await member("b", 2)
        odd = Gossip(
            Settings("odd", "::1", free_ports(1)[0], client_tags("id-odd", "dc1", "1.16.4"), FAST), "127.0.0.3"
        )
        await odd.start()
        try:
            assert await odd.join([at(a)]) == 1
            assert await b.join([at(a)]) == 1
            await until_async(lambda: all(len(one.members()) == 3 for one in (a, b)))
            await until_async(lambda: status(a, "odd") is Status.FAILED and status(b, "odd") is Status.FAILED)
            seen: list[UserEvent] = []
            b.on_event(lambda event: seen.append(event) if isinstance(event, UserEvent) else None)
            a.fire("deploy", b"")
            await until_async(lambda: seen)
            assert status(a, "b") is status(b, "a") is Status.ALIVE
            assert failures == []
        finally:
            for one in (a, b, odd):
                await one.stop()

    failures: list[str] = []  # Any exception that reaches the event loop was not handled.
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.get_loop().set_exception_handler(lambda _, context: failures.append(str(context)))
        runner.run(scenario())


@pytest.mark.skipif(not has_ipv6(), reason="this host has no IPv6")
@pytest.mark.parametrize(
    ("first", "second"),
    [
        (("::", "127.0.0.1"), ("127.0.0.1", "127.0.0.1")),
        (("0.0.0.0", "::1"), ("::1", "::1")),
        (("::", "::1"), ("0.0.0.0", "127.0.0.1")),
    ],
)
def test_members_on_the_wildcard_address_use_ipv4_and_ipv6(first: tuple[str, str], second: tuple[str, str]) -> None:
    async def run() -> None:
        a, b = (
            Gossip(Settings(bind, advertised, free_ports(1)[0], {}, FAST), bind) for bind, advertised in (first, second)
        )
        try:
            for gossip in (a, b):
                await gossip.start()
            assert await b.join([f"[{a.local.address}]:{a.local.port}"]) == 1
            await until_async(lambda: len(a.members()) == 2)
            for gossip in (a, b):  # Only replies over UDP update the coordinate.
                await until_async(partial(gossip.core.coordinate, second[0] if gossip is a else first[0]))
        finally:
            await asyncio.gather(a.stop(), b.stop())

    uvloop.run(run())


async def test_blocked_udp_is_reported(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(Transport, "send", lambda *_: None)
    timing = replace(FAST, probe_interval=0.3)
    a, b = (Gossip(Settings(name, "127.0.0.1", free_ports(1)[0], {}, timing), "127.0.0.1") for name in "ab")
    try:
        await asyncio.gather(a.start(), b.start())
        await b.join([at(a)])
        await until_async(lambda: "Was able to connect to b over TCP but UDP probes failed" in caplog.text)
    finally:
        await asyncio.gather(a.stop(), b.stop())


async def test_a_silent_member_does_not_delay_joining_the_next() -> None:
    first, second = await member("a", 1), await member("b", 2)
    second.core.timing = replace(FAST, stream_timeout=3600)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        joining = asyncio.create_task(second.join([f"127.0.0.1:{silent.getsockname()[1]}", at(first)]))
        await until_async(lambda: status(second, "a") is Status.ALIVE)
        assert not joining.done()
    assert await joining == 1
    await first.stop()
    await second.stop()


@pytest.mark.parametrize("sent", [b"", b"\x06"], ids=["silent", "unfinished"])
async def test_a_host_that_holds_all_streams_does_not_keep_another_from_joining(monkeypatch, sent: bytes) -> None:
    monkeypatch.setattr(driver, "MAX_STREAMS", 4)
    a, b = await member("a", 1, timing=PATIENT), await member("b", 2)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(a.stop), stack.push_async_callback(b.stop)
        for _ in range(8):
            _, writer = await asyncio.open_connection("127.0.0.1", a.local.port, local_addr=("127.0.0.9", 0))
            stack.callback(writer.close)
            writer.write(sent)
        assert await b.join([at(a)]) == 1


async def test_a_host_that_sends_large_states_slowly_leaves_room_for_that_of_another(monkeypatch, caplog) -> None:
    monkeypatch.setattr(driver, "LARGE_STREAM", 0)
    a, b = await member("a", 1, timing=PATIENT), await member("b", 2)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(a.stop), stack.push_async_callback(b.stop)
        for _ in range(driver.MAX_LARGE_STREAMS + 1):
            _, writer = await asyncio.open_connection("127.0.0.1", a.local.port, local_addr=("127.0.0.9", 0))
            stack.callback(writer.close)
            writer.write(b"\x06")
        await until_async(lambda: "too many large states at once from=127.0.0.9" in caplog.text)
        assert await b.join([at(a)]) == 1
