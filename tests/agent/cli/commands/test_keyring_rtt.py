"""Keyring operations across pools, and distances between nodes."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.serf.key_queries import KeyReport
from model.errors import RpcError
from model.structs.coordinate import CoordinateVector, estimate_round_trip
from tests.server.endpoints.fake import FakeServer

KEY = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="


KEYS = {KEY: 3}


def report(failed: int = 0, **messages: str) -> KeyReport:
    return KeyReport(3, 3, failed, dict(messages), dict(KEYS), dict(KEYS))


async def test_both_pools_and_all_datacenters_are_queried_wan_first() -> None:
    here, there = FakeServer(), FakeServer()
    there.datacenter = "dc2"
    here.forward_to, here.elsewhere = there, {"dc2": ["127.0.0.1:8300"]}
    for server in (here, there):
        server.key_reports = {False: report(), True: report()}
    reply = await here.call("Internal.KeyringOperation", operation="list")
    assert [(row.wan, row.datacenter) for row in reply.responses] == [(True, "dc1"), (False, "dc1"), (False, "dc2")]
    assert {row.num_nodes for row in reply.responses} == {3} and reply.responses[0].keys == KEYS
    assert [wide for _, _, wide in there.key_operations] == [False]  # The shared WAN pool is queried once.
    reply = await here.call("Internal.KeyringOperation", operation="list", local_only=True)
    assert [(row.wan, row.datacenter) for row in reply.responses] == [(False, "dc1")]
    with pytest.raises(RpcError, match="LocalOnly"):
        await here.call("Internal.KeyringOperation", operation="use", key=KEY, local_only=True)
    here.forward_to = None
    reply = await here.call("Internal.KeyringOperation", operation="install", key=KEY)
    assert reply.responses[2].error == "connection refused"
    assert here.key_operations[-1][0] == "_serf_install-key" and len(here.key_operations[-1][1]) == 32


async def test_errors_are_reported_per_member() -> None:
    server = FakeServer()
    server.key_reports = {False: report(1, node2="disk full")}
    reply = await server.call("Internal.KeyringOperation", operation="remove", key=KEY)
    assert [(row.wan, row.error) for row in reply.responses] == [(False, "1/3 nodes reported failure")]
    assert reply.responses[0].messages == {"node2": "disk full"}
    reply = await server.call("Internal.KeyringOperation", operation="install", key="short")
    assert reply.responses[0].error == "illegal base64 data at input byte 4"


VECTORS = st.builds(
    CoordinateVector,
    adjustment=st.floats(-0.001, 0.001),
    height=st.floats(1e-5, 1),
    vec=st.lists(st.floats(-5, 5), min_size=8, max_size=8),
)


@given(VECTORS, VECTORS)
def test_distances_are_positive_and_symmetric(a: CoordinateVector, b: CoordinateVector) -> None:
    assert estimate_round_trip(a, b) > 0 and math.isclose(estimate_round_trip(a, b), estimate_round_trip(b, a))
