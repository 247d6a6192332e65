"""Cached DNS responses always equal fresh ones, after any writes; and which responses are cached."""

import asyncio
from collections import Counter
from typing import Any

import msgspec
import pytest
from dnslib import EDNS0, QTYPE, DNSRecord, EDNSOption
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.cluster.cache import Cache
from agent.config.settings import Config, DnsConfig
from agent.dns import packet_cache as module
from agent.dns.answer import Resolver
from agent.dns.packet_cache import PacketCache
from agent.dns.rotation import MIN_TURNS
from model.store import topics
from model.store.clock_cache import ClockCache
from model.structs.catalog import HealthCheck, NodeService
from server.query.dispatch import dispatch
from tests.server.endpoints.acl_server import ROOT, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.server.endpoints.random_writes import NODES, SERVICES, WRITE, write
from tests.support.sampling import sample_size

ROOM = EDNS0(udp_len=4096)
COOKIE = EDNS0(udp_len=4096, opts=[EDNSOption(10, b"12345678")])


class Direct:
    """Calls a server's endpoints directly; `calls` counts the calls."""

    def __init__(self, server: FakeServer) -> None:
        self.server = server
        self.calls: Counter[str] = Counter()

    async def call(self, method: str, args: Any) -> Any:
        self.calls[method] += 1
        return await dispatch(self.server, method, args)


class World:
    """A single server with a DNS layer that opens no port."""

    def __init__(self, server: FakeServer | None = None, **dns: Any) -> None:
        self.server = server or FakeServer()
        self.token = ""
        """The DNS token."""
        self.caller = Direct(self.server)
        self.config = Config("node1", dns=DnsConfig(**dns))
        self.kept = PacketCache(self.server.reader, self.caller, lambda: self.token, self.config)

    async def ask(self, packet: bytes) -> bytes:
        """Return a response, from the cache if possible."""
        found = self.kept.find(packet) or await self.kept.respond(packet, True, "127.0.0.1")
        assert found is not None
        return found

    async def ask_until_kept(self, packet: bytes) -> bytes:
        for _ in range(2 * MIN_TURNS):
            if self.kept.find(packet) is None:
                await self.ask(packet)
        found = self.kept.find(packet)
        assert found is not None, DNSRecord.parse(packet)
        return found

    async def fresh(self, packet: bytes) -> bytes:
        found = (await Resolver(self.caller, self.config).resolve(packet, True, "127.0.0.1")).packet
        assert found is not None
        return found

    async def register(self, node: str, service: str, address: str, status: str = "passing", token: str = "") -> None:
        check = HealthCheck(node=node, check_id="c", name="c", status=status)
        await self.server.call(
            "Catalog.Register",
            node=node,
            address=address,
            service=NodeService(service=service, id=service, port=80),
            check=check,
            token=token,
        )


def question(name: str, kind: str = "A", *more: Any, number: int = 1) -> bytes:
    record = DNSRecord.question(name, kind)
    record.header.id = number
    record.add_ar(*more)
    return bytes(record.pack())


def said(response: bytes) -> tuple[Any, ...]:
    """A response's content, ignoring record order and the current time."""
    record = DNSRecord.parse(response)
    for row in record.auth:
        if row.rtype == QTYPE.SOA:
            row.rdata.times = (0, *row.rdata.times[1:])
    sections = (sorted(str(row) for row in section) for section in (record.rr, record.auth, record.ar))
    return str(record.header), str(record.q), *sections


def addresses(response: bytes) -> list[str]:
    return [str(row.rdata) for row in DNSRecord.parse(response).rr]


QUESTIONS = [
    *(
        question(f"{name}.{zone}.consul", kind, ROOM)
        for name in SERVICES
        for zone in ("service", "connect", "ingress")
        for kind in ("A", "SRV", "AAAA", "ANY")
    ),
    *(question(f"{prefix}{name}.service.dc1.consul", "A", ROOM) for name in SERVICES for prefix in ("x.", "X.")),
    *(question(f"{name}.node.consul", kind, ROOM) for name in NODES for kind in ("A", "TXT")),
    *(question(f"{name}.virtual.consul", "A") for name in SERVICES),
    *(question(f"{last}.0.0.10.in-addr.arpa", "PTR") for last in (1, 2, 3)),
    *(question(f"{name.upper()}.sERVice.Consul", kind, COOKIE) for name in SERVICES for kind in ("A", "SRV")),
    question("consul", "NS"),
]


@settings(max_examples=sample_size(30), deadline=None)
@given(st.lists(WRITE, min_size=1, max_size=12), st.booleans())
def test_a_cached_response_equals_a_fresh_one_after_any_writes(
    writes: list[tuple[Any, ...]], only_passing: bool
) -> None:
    async def run() -> None:
        world = World(only_passing=only_passing)
        for one in writes:
            for packet in QUESTIONS:
                await world.ask(packet)
            await write(world.server, *one)
            for packet in QUESTIONS:
                assert said(await world.ask(packet)) == said(await world.fresh(packet)), (DNSRecord.parse(packet), one)

    asyncio.run(run())


async def test_a_hot_query_is_answered_unparsed_until_something_changes() -> None:
    world = World()
    await world.register("n1", "web", "10.0.0.1")
    packet = question("Web.service.consul", number=7)
    await world.ask_until_kept(packet)
    made = world.kept.made
    for number in (8, 9):
        response = world.kept.find(question("Web.service.consul", number=number))
        assert response is not None
        assert response == await world.fresh(question("Web.service.consul", number=number))
    assert world.kept.made == made
    await world.register("n1", "web", "10.0.0.1", "critical")
    assert addresses(await world.ask(packet)) == []
    await world.register("n1", "web", "10.0.0.1")
    assert addresses(await world.ask(packet)) == ["10.0.0.1"]
    assert world.kept.made == made, "a change needs no task either"


@pytest.mark.parametrize("room", [1 << 20, 2000])
async def test_every_instance_gets_its_share(monkeypatch: pytest.MonkeyPatch, room: int) -> None:
    monkeypatch.setattr(module, "MAX_ENTRY_BYTES", room)
    world = World()
    for number in range(10):
        await world.register(f"n{number}", "web", f"10.0.0.{number}")
    packet = question("web.service.consul")
    for _ in range(5):
        await world.ask(packet)
    responses = [addresses_quickly(await world.ask(packet)) for _ in range(400)]
    for position in zip(*responses, strict=True):
        assert Counter(position) == {str(number): 40 for number in range(10)}
    assert all(len(set(found)) == 3 for found in responses)
    assert world.kept.made < 50 if room > 2000 else world.kept.packets.bytes < 2500


async def test_instances_are_chosen_once_for_each_change(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    await world.register("n1", "web", "10.0.0.1")
    await world.ask_until_kept(question("web.service.consul"))
    monkeypatch.delattr("agent.dns.rotation.Endpoint.__init__")
    assert addresses(await world.ask(question("WEB.service.consul", "A", ROOM))) == ["10.0.0.1"]


def addresses_quickly(response: bytes) -> list[str]:
    """The last bytes of the A records at the end of a response."""
    count = response[7]
    return [str(response[len(response) - 16 * number - 1]) for number in range(count)]


async def test_a_cached_response_echoes_the_querys_own_fields() -> None:
    world = World()
    await world.register("n1", "web", "10.0.0.1")
    subnet = EDNS0(udp_len=1232, opts=[EDNSOption(8, b"\0\1\x18\0\xc0\0\2")])
    for packet in (question("web.service.consul"), question("WEB.service.consul", "A", ROOM, number=3)):
        assert said(await world.ask_until_kept(packet)) == said(await world.fresh(packet))
    packet = question("web.service.consul", "A", subnet)
    response = DNSRecord.parse(await world.ask_until_kept(packet))
    assert response.ar[0].rclass == 1232 and response.ar[0].rdata[0].data == b"\0\1\x18\0\xc0\0\2"


async def test_the_serial_is_the_current_time_in_seconds(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 1_700_000_000.5
    monkeypatch.setattr("time.time", lambda: now)
    world = World()
    packet = question("none.service.consul")
    for _ in range(3):
        serial = DNSRecord.parse(await world.ask_until_kept(packet)).auth[0].rdata.times[0]
        assert serial == int(now)
        now += 1


async def test_changed_settings_and_permissions_take_effect() -> None:
    world = World()
    await world.register("n1", "web", "10.0.0.1")
    packet = question("web.service.consul")
    assert DNSRecord.parse(await world.ask_until_kept(packet)).rr[0].ttl == 0
    world.config = msgspec.structs.replace(world.config, dns=DnsConfig(service_ttl={"*": 9}))
    world.kept.reload(world.config)
    assert DNSRecord.parse(await world.ask_until_kept(packet)).rr[0].ttl == 9
    reads = world.server.reader.cache.reads
    world.server.store.watches.fire({topics.RIGHTS})
    await world.ask(packet)
    assert world.server.reader.cache.reads == reads + 1


async def test_changed_permissions_apply_to_the_next_response() -> None:
    server = await acl_server()
    world = World(server)
    await world.register("n1", "web", "10.0.0.1", token=ROOT)
    packet = question("web.service.consul")
    assert addresses(await world.ask_until_kept(packet)) == [], "the anonymous token has no permissions"
    policy = await server.policy("dns", 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }')
    world.token = (await server.token("dns")).secret_id
    world.kept.reload(world.config)  # As the agent does when its tokens change.
    assert addresses(await world.ask_until_kept(packet)) == ["10.0.0.1"]
    await server.policy("dns", 'service_prefix "" { policy = "read" }', id=policy.id)
    assert addresses(await world.ask(packet)) == []


async def test_reads_through_the_agents_cache_have_the_dns_token() -> None:
    world = World(await acl_server(), use_cache=True)
    await world.register("n1", "web", "10.0.0.1", token=ROOT)
    cache = Cache(world.caller, float)
    world.kept = PacketCache(world.server.reader, world.caller, lambda: ROOT, world.config, cache)
    assert addresses(await world.ask(question("web.service.consul"))) == ["10.0.0.1"]
    assert addresses(world.kept.find(question("WEB.service.consul"))) == ["10.0.0.1"]
    cache.close()


async def test_a_follower_uses_its_cache_only_within_the_allowed_staleness() -> None:
    world = World(max_stale=5.0)
    await world.register("n1", "web", "10.0.0.1")
    packet = question("web.service.consul")
    await world.ask_until_kept(packet)
    world.server.raft.is_leader = False
    world.server.raft.last_contact = 4.0
    assert world.kept.find(packet) is not None
    world.server.raft.last_contact = 6.0
    assert world.kept.find(packet) is None
    world.server.raft.is_leader = True
    assert world.kept.find(packet) is not None
    strict = World(allow_stale=False)
    await strict.register("n1", "web", "10.0.0.1")
    await strict.ask_until_kept(packet)
    strict.server.raft.is_leader = False
    assert strict.kept.find(packet) is None


async def test_one_off_queries_do_not_evict_hot_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_BYTES", 40_000)
    world = World()
    replies = world.server.reader.cache.kept = ClockCache(100_000)
    await world.register("n1", "web", "10.0.0.1")
    packet = question("web.service.consul")
    await world.ask_until_kept(packet)
    for number in range(600):
        stranger = question(f"x{number}.service.consul")
        for _ in range(1 + number % 3):
            await world.ask(stranger)
        assert world.kept.find(packet) is not None
        assert world.kept.packets.bytes <= 40_000 and replies.bytes <= 100_000
    assert len(world.server.store.watches._by_topic) < 400
    watched = len(replies.entries)
    for number in range(50):
        await world.ask(question(f"y{number}.service.consul"))
    assert len(replies.entries) == watched, "names that come once are not worth it"
