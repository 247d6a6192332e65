"""A table gives each instance its exact share."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.balancer.tables import IPV4, MAPPED_PREFIX, VALUE_SIZE, Backend
from tests.agent.balancer.shares import compose_table, list_shares


@given(st.lists(st.integers(1, 65535), min_size=1, max_size=50))
def test_shares_are_proportional_to_weights(weights: list[int]) -> None:
    address = MAPPED_PREFIX + bytes(4)
    backends = [Backend(address, b"", port, weight) for port, weight in enumerate(weights, 1)]
    rows = compose_table({79: backends[:1], 80: backends}).rows
    shares, expected = list_shares(rows), [weight / sum(weights) for weight in weights]
    assert [shares[IPV4, 80, address, backend.port] for backend in backends] == pytest.approx(expected, abs=1e-9)
    assert set(map(len, rows.values())) == {VALUE_SIZE}


def test_a_port_without_instances_has_no_rows() -> None:
    assert compose_table({80: []}).rows == {}
