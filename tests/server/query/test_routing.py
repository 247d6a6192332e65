"""Where a read is answered, for every consistency mode and status of a server."""

import math
from typing import NamedTuple

import pytest

from model.structs.base import Query
from server.endpoints.loader import load_endpoints
from server.query.registry import FOLLOW_UPS
from server.query.routing import (
    AFTER_BARRIER,
    AT_FOLLOWER,
    CONFIRMED,
    FOLLOWER_SERVICES,
    FORWARD,
    HERE,
    PROXY_METHODS,
    STALE,
    ReadRoute,
    route_read,
)


class Status(NamedTuple):
    """A server whose state is `age` seconds old; None if it has not caught up since it started."""

    is_leading: bool
    age: float | None
    reaches_leader: bool

    def is_fresh(self, max_stale: float) -> bool:
        return self.age is not None and self.age <= max_stale

    def can_compare(self, max_lag: float) -> bool:
        return self.reaches_leader and self.is_fresh(max_lag)


SERVERS = {
    "leader": Status(True, 0.0, False),
    "follower": Status(False, 0.1, True),
    "lagging": Status(False, 4.0, True),
    "cut off": Status(False, 1.0, False),
    "restarted": Status(False, None, True),
}


class Read(NamedTuple):
    args: Query
    method: str = "KVS.Get"
    is_forwarded: bool = False
    max_stale: float = math.inf


BLOCKING = Query(min_query_index=7)
READS = {
    "default": Read(Query()),
    "blocking": Read(BLOCKING),
    "blocking, forwarded": Read(BLOCKING, is_forwarded=True),
    "blocking, leader's data": Read(BLOCKING, "Session.List"),
    "consistent": Read(Query(require_consistent=True)),
    "consistent, blocking": Read(Query(require_consistent=True, min_query_index=7)),
    "consistent, stale": Read(Query(require_consistent=True, allow_stale=True)),
    "of a proxy": Read(Query(require_consistent=True), "Intention.Match"),
    "of a proxy, blocking": Read(Query(require_consistent=True, min_query_index=7), "Intention.Match"),
    "of a proxy, forwarded": Read(Query(require_consistent=True), "Intention.Match", is_forwarded=True),
    "stale": Read(Query(allow_stale=True)),
    "stale, blocking": Read(Query(allow_stale=True, min_query_index=7)),
    "stale, forwarded": Read(Query(allow_stale=True), is_forwarded=True),
    "stale by 2 s": Read(Query(allow_stale=True), max_stale=2.0),
}

# fmt: off
ROUTES = {
    #                           leader         follower     lagging  cut off  restarted
    "default":                 (HERE,          FORWARD,     FORWARD, FORWARD, FORWARD),
    "blocking":                (HERE,          AT_FOLLOWER, FORWARD, FORWARD, FORWARD),
    "blocking, forwarded":     (HERE,          FORWARD,     FORWARD, FORWARD, FORWARD),
    "blocking, leader's data": (HERE,          FORWARD,     FORWARD, FORWARD, FORWARD),
    "consistent":              (AFTER_BARRIER, FORWARD,     FORWARD, FORWARD, FORWARD),
    "consistent, blocking":    (AFTER_BARRIER, FORWARD,     FORWARD, FORWARD, FORWARD),
    "consistent, stale":       (AFTER_BARRIER, FORWARD,     FORWARD, FORWARD, FORWARD),
    "of a proxy":              (AFTER_BARRIER, CONFIRMED,   FORWARD, FORWARD, FORWARD),
    "of a proxy, blocking":    (AFTER_BARRIER, FORWARD,     FORWARD, FORWARD, FORWARD),
    "of a proxy, forwarded":   (AFTER_BARRIER, FORWARD,     FORWARD, FORWARD, FORWARD),
    "stale":                   (HERE,          STALE,       STALE,   STALE,   FORWARD),
    "stale, blocking":         (HERE,          STALE,       STALE,   STALE,   FORWARD),
    "stale, forwarded":        (HERE,          STALE,       STALE,   STALE,   FORWARD),
    "stale by 2 s":            (HERE,          STALE,       FORWARD, STALE,   FORWARD),
}
# fmt: on


@pytest.mark.parametrize("name", READS)
def test_a_read_is_routed_by_its_mode_and_the_status_of_the_server(name: str) -> None:
    args, method, is_forwarded, max_stale = READS[name]
    routes: dict[str, ReadRoute] = {
        server: route_read(method, args, status.is_leading, status, is_forwarded, max_stale)
        for server, status in SERVERS.items()
    }
    assert routes == dict(zip(SERVERS, ROUTES[name], strict=True))


def test_reads_that_wait_at_a_follower_have_no_follow_up_which_it_would_skip() -> None:
    load_endpoints()
    assert FOLLOW_UPS and not [method for method in FOLLOW_UPS if method.startswith(FOLLOWER_SERVICES)]
    assert PROXY_METHODS.isdisjoint(FOLLOW_UPS)
