"""Large pools: no member is wrongly declared dead, all learn of each change, and work does not grow with the pool."""

from random import Random

import pytest

from gossip import exchange, wire
from gossip.broadcasts import Broadcasts
from gossip.consul import client_tags, server_tags
from gossip.core import Core, EventKind, MemberEvent, Settings, Status, encode_tags
from gossip.members import AliveClaim
from gossip.streams import StreamReader
from tests.gossip.network import Network


def claim(number: int, tags: dict[str, str] | None = None, incarnation: int = 1) -> AliveClaim:
    meta = encode_tags(tags or client_tags(str(number), "dc1", "1.16.4"))
    return AliveClaim(f"n{number}", bytes((10, 1, *divmod(number, 256))), 8301, meta, wire.VERSIONS, incarnation)


def member_of(size: int) -> Core:
    core = Core(Settings("me", "10.0.0.1", 8301, {}), Random(1), 0.0)
    for number in range(size):
        core.table.on_alive(claim(number), is_news=False)
    core.outbox.clear()
    return core


def leave(core: Core, number: int) -> None:
    core.table.on_dead({"Node": f"n{number}", "From": f"n{number}", "Incarnation": 1})


def test_a_newcomer_does_not_rebroadcast_the_members_it_learned() -> None:
    network, old = Network(), member_of(1000)
    new = network.member("new")
    network.exchange(new, old)
    assert (new.live_members, len(new.pool.claims), len(old.pool.claims)) == (1002, 0, 1)


def test_merging_pools_broadcast_each_others_members() -> None:
    network, small = Network(), member_of(100)
    large = network.member("other")
    for number in range(100, 600):
        large.table.on_alive(claim(number), is_news=False)
    network.exchange(small, large)
    assert (len(small.pool.claims), len(large.pool.claims)) == (501, 101)


def test_departed_members_are_evicted_and_not_passed_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wire, "MAX_NODES", 101)
    monkeypatch.setattr(exchange, "MAX_GONE", 5)
    core = member_of(100)
    for number in range(50):
        leave(core, number)
    core.outbox.clear()
    core.table.on_alive(claim(100))
    events = [(event.kind, event.member.name) for event in core.outbox if isinstance(event, MemberEvent)]
    assert events == [(EventKind.REAP, "n0"), (EventKind.JOIN, "n100")]
    state = StreamReader(core.settings.envelope, True).feed(core.local_state(False))
    assert state is not None
    assert {node["Name"] for node in state.nodes} == {"me", *(f"n{number}" for number in range(45, 101))}


def test_gossip_finds_the_few_remaining_live_members() -> None:
    core = member_of(5000)
    for number in range(4990):
        leave(core, number)
    core.tick(20.0)
    assert len(core.pool.random_nodes(3, core.pool.is_reachable)) == 3


def test_servers_are_identified_by_their_current_tags() -> None:
    core = member_of(100)
    core.table.on_alive(claim(7, server_tags("7", "dc1", "1.16.4", 8300, 8302, False, 3), 2))
    core.table.on_dead({"Node": "n7", "From": "n1", "Incarnation": 2})
    assert [(server.name, server.status) for server in core.servers()] == [("n7", Status.FAILED)]
    core.table.on_alive(claim(7, incarnation=3))
    assert core.servers() == []


def test_a_queue_drops_superseded_messages() -> None:
    queue = Broadcasts(1)
    for number in range(10_000):
        queue.add(b"%d" % number, f"n{number % 3}")
    assert len(queue._heap) < 50
    assert (len(queue), queue.get_broadcasts(100, 0, 1), len(queue)) == (3, [b"9999", b"9998", b"9997"], 0)
