"""A server is ready when another one may be stopped."""

import pytest

from server.raft.node_config import Server
from tests.server.endpoints.fake import FakeServer

LEADER = Server("id-2", "127.0.0.2:8300")


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ({}, ""),
        ({"known_leader": None}, "No cluster leader"),
        ({"servers": [LEADER]}, "has not added"),
        ({"last_contact": 6.0}, "has not caught up"),
        ({"servers": [Server("id-1", "127.0.0.1:8300", voter=False), LEADER]}, "does not vote"),
    ],
)
async def test_a_server_says_why_it_is_not_ready(state, reason):
    server = FakeServer()
    vars(server.raft).update({"is_leader": False, "known_leader": LEADER, **state})
    found = await server.call("Status.Readiness")
    assert reason in found and bool(found) == bool(reason)
