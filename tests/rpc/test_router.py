"""Which server the agents of a datacenter call."""

from collections import Counter
from random import Random

import pytest

from rpc.router import REBALANCE_AFTER, Router

SERVERS = ["10.0.0.1:8300", "10.0.0.2:8300", "10.0.0.3:8300"]
LATER = 2 * REBALANCE_AFTER


@pytest.fixture
def routers() -> list[Router]:
    random = Random(1)
    return [create_router(random) for _ in range(1200)]


def create_router(random, silent=()) -> Router:
    def probe(address):
        if address not in silent:
            router.prefer(address)

    router = Router(random, probe)
    return router


def tell(routers: list[Router], servers: list[str], now: float) -> Counter[str | None]:
    """Give all routers these servers, and count where their next calls go."""
    for router in routers:
        router.update(servers)
    return Counter(router.pick(now) for router in routers)


def is_even(calls: Counter[str | None], servers: list[str]) -> bool:
    return all(calls[server] == pytest.approx(calls.total() / len(servers), rel=0.15) for server in servers)


def test_the_first_calls_are_spread_over_servers_that_are_known_together(routers: list[Router]) -> None:
    assert is_even(tell(routers, SERVERS, 1.0), SERVERS)


def test_calls_are_spread_over_servers_that_become_known_one_by_one(routers: list[Router]) -> None:
    for known in (1, 2, 3):
        assert is_even(tell(routers, SERVERS[:known], known), SERVERS[:known])


def test_calls_are_spread_over_servers_that_return_one_by_one_after_an_outage(routers: list[Router]) -> None:
    tell(routers, SERVERS, 1.0)
    tell(routers, SERVERS, LATER)
    assert tell(routers, [], 2 * LATER) == {None: len(routers)}
    for known in (1, 2, 3):
        assert is_even(tell(routers, SERVERS[:known], 3 * LATER + known), SERVERS[:known])


def test_the_agents_of_a_failed_server_are_spread_over_the_others(routers: list[Router]) -> None:
    tell(routers, SERVERS, 1.0)
    for router in routers:
        router.mark_failed(SERVERS[0])
    assert is_even(tell(routers, SERVERS, 2.0), SERVERS[1:])


def test_a_server_that_is_added_later_gets_its_share_with_the_next_reshuffle(routers: list[Router]) -> None:
    tell(routers, SERVERS[:2], 1.0)
    before = tell(routers, SERVERS[:2], LATER)
    assert tell(routers, SERVERS, LATER + 1) == before
    assert is_even(tell(routers, SERVERS, 2 * LATER), SERVERS)


def test_a_reshuffle_never_leads_to_a_server_that_does_not_respond() -> None:
    router = create_router(Random(1), silent=SERVERS[:1])
    router.update(SERVERS)
    router.mark_failed(SERVERS[0])
    assert {router.pick(number * LATER) for number in range(50)} == set(SERVERS[1:])
