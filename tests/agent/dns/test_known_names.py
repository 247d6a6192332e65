"""Responses that are joined without a task are byte for byte those of the resolver, for any query and instances."""

import random
import struct
from collections import Counter
from typing import Any

import pytest

from agent.cluster.cache import LASTING, FollowedReply
from agent.config.settings import Config, DnsConfig
from agent.dns import rotation, sections, wire
from agent.dns.answer import Resolver
from agent.dns.known_names import KnownNames
from agent.dns.packet_cache import PacketCache
from agent.dns.wire import AAAA, ANY, NS, SOA, SRV, TXT, A
from model.structs.catalog import CheckServiceNode, HealthCheck, Node, NodeService, NodeServices, ServiceAddress
from model.structs.catalog_rpc import IndexedCheckServiceNodes, IndexedNodeServices

NAMES = [
    "web.service",
    "web.service.dc1",
    "v1.web.service",
    "_web._tcp",
    "n0.node.web.service",
    "n1.node",
    "web.connect",
]


class Servers:
    """Has the same instances for every service, and their first node for every node."""

    def __init__(self, rows: list[CheckServiceNode]) -> None:
        self.lasting: dict[Any, Any] = {}
        self.replies: dict[str, FollowedReply] = {}
        self.change(rows)

    def change(self, rows: list[CheckServiceNode]) -> None:
        for reply in self.replies.values():
            reply.is_valid = False
        node = IndexedNodeServices(index=1, node_services=NodeServices(node=rows[0].node) if rows else None)
        self.replies["Catalog.NodeServices"] = FollowedReply(node, True)
        self.replies["Health.ServiceNodes"] = FollowedReply(IndexedCheckServiceNodes(index=1, nodes=rows), True)
        self.replies["Health.ServiceNodes"].encoded[LASTING] = self.lasting

    def is_current(self, max_stale: float) -> bool:
        return True

    def find(self, method: str, args: Any) -> FollowedReply:
        return self.replies[method]

    async def read(self, method: str, args: Any) -> FollowedReply:
        return self.replies[method]

    async def call(self, method: str, args: Any) -> Any:
        return self.replies[method].value


def query(rng: random.Random, name: str, kind: int, size: int = 1232) -> bytes:
    """Return a query as a resolver sends it: with random case, flags, and a new cookie."""
    if rng.random() < 0.7:
        name = "".join(rng.choice((letter, letter.upper())) for letter in name)
    options = b"\0\x0a\0\x08" + rng.randbytes(8) + rng.choice((b"", b"\0\x08\0\7\0\1\x18\0\xc0\0\2"))
    edns = struct.pack("!BHHIH", 0, wire.OPT, size, 0, len(options)) + options if size else b""
    header = struct.pack("!6H", rng.getrandbits(16), rng.choice((0, 0x100, 0x130)), 1, 0, 0, bool(size))
    return header + wire.pack_labels(wire.labels_of(name)) + struct.pack("!BHH", 0, kind, 1) + edns


def random_instance(rng: random.Random, nodes: int, own_addresses: float) -> CheckServiceNode:
    number = rng.randrange(nodes)
    meta = {f"key{key}": "x" * rng.choice((0, 5, 300)) for key in range(rng.choice((0, 1, 1, 3)))}
    node = Node(
        node=rng.choice(("", "", "", "a.", "N")) + f"n{number}",
        datacenter="dc1",
        address=rng.choice((f"10.0.0.{number}",) * 4 + (f"fd00::{number}",)),
        tagged_addresses=rng.choice((None, None, {"lan_ipv6": f"fd01::{number}"})),
        meta=meta,
    )
    service = NodeService(
        port=rng.randrange(3),
        address=f"10.1.0.{rng.randrange(nodes)}" if rng.random() < own_addresses else "",
        tagged_addresses={"lan_ipv4": ServiceAddress(address="n1.node.consul")} if rng.random() < 0.003 else None,
    )
    status = rng.choice(("passing",) * 4 + ("warning", "critical"))
    return CheckServiceNode(node=node, service=service, checks=[HealthCheck(status=status)])


async def test_a_joined_response_is_byte_for_byte_the_uncached_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("time.time", lambda: 1_700_000_000.0)
    monkeypatch.setattr(rotation, "_shuffled", lambda found: sorted(found, key=lambda one: one.identity[::-1]))
    joined: Counter[int] = Counter()
    for seed in range(40):
        rng = random.Random(seed)
        dns = DnsConfig(
            enable_truncate=rng.random() < 0.5,
            only_passing=rng.random() < 0.3,
            udp_answer_limit=rng.choice((3, 3, 8, 1, 0)),
            a_record_limit=rng.choice((0, 0, 2, 5)),
            enable_additional_node_meta_txt=rng.random() < 0.8,
            service_ttl={"w*": rng.randrange(3)},
        )
        config = Config("n0", dns=dns, alt_domain="dc1.example", recursors=["192.0.2.1"] * (seed % 2))
        shape = rng.choice((2, 10, 90)), rng.choice((0, 0.5, 1))
        rows = [random_instance(rng, *shape) for _ in range(rng.choice((1, 2, 4, 9, 60)))]
        servers, known = Servers(rows), KnownNames(config)
        names = [f"{name}.{rng.choice(('consul', 'dc1.example'))}" for name in rng.sample(NAMES, 2)]
        for turn in range(30):
            if rng.random() < 0.2:
                rows = [*rows[1:], *(random_instance(rng, *shape) for _ in range(rng.randrange(3)))]
                servers.change(rows)
            kind = rng.choice((A, A, AAAA, SRV, SRV, SRV, ANY, TXT, NS, SOA, 65))
            packet = query(rng, rng.choice(names), kind, rng.choice((0, 0, 1232, 4096, rng.randrange(1, 900))))
            answer = known.answer(packet, turn)
            if answer is not None:
                joined[kind] += 1
                fresh = await Resolver(servers, config, turn=turn).resolve(packet, True, "")
                assert answer[0] == fresh.packet, (seed, turn)
                continue
            cacheability = (await Resolver(servers, config, None, servers).resolve(packet, True, "")).cacheability
            if cacheability is not None and cacheability.read is not None:
                known.learn(packet, cacheability.read)
    assert min(joined[A], joined[AAAA], joined[SRV]) > 50


async def test_a_change_of_one_instance_encodes_one_instance_and_needs_no_task(monkeypatch: pytest.MonkeyPatch) -> None:
    def instance(number: int) -> CheckServiceNode:
        node = Node(node=f"n{number}", address=f"10.0.0.{number}", datacenter="dc1")
        return CheckServiceNode(node=node, service=NodeService())

    rng, rows = random.Random(1), list(map(instance, range(10)))
    servers, encoded, encode = Servers(rows), [], sections._encode_srv
    monkeypatch.setattr(sections, "_encode_srv", lambda row, form: encoded.append(row) or encode(row, form))
    packets = PacketCache(servers, servers, str, Config("n0"))
    await packets.respond(query(rng, "web.service.consul", A), True, "")
    for number in range(10, 13):
        for kind in (A, AAAA, SRV, SRV):
            response = packets.find(query(rng, "web.service.consul", kind))
            assert response is not None and response[7] == (0 if kind == AAAA else 10)
        assert len(encoded) == number
        servers.change(rows := [*rows[1:], instance(number)])


async def test_damaged_queries_for_a_known_name_get_the_resolvers_response(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("time.time", lambda: 1_700_000_000.0)
    rng, config = random.Random(1), Config("n0")
    servers = Servers([CheckServiceNode(node=Node(node="n0", address="10.0.0.1"), service=NodeService())])
    packets = PacketCache(servers, servers, str, config)
    whole = query(rng, "web.service.consul", SRV)
    await packets.respond(whole, True, "")
    for at in range(len(whole)):
        flipped = (whole[:at] + bytes((whole[at] ^ bit,)) + whole[at + 1 :] for bit in (1, 2, 8, 0x20, 0x80))
        for packet in (whole[:at], whole + bytes(at), *flipped):
            if (response := packets.find(packet)) is not None:
                assert response == (await Resolver(servers, config).resolve(packet, True, "")).packet, packet
