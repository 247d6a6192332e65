"""The calls that Envoy makes for extensions."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.envoy.extensions.external_services import retry_policy
from mesh.extensions.base import BackOff, RetryPolicy
from model.go.durations import SECOND


@pytest.mark.parametrize(
    ("base", "longest", "expected"),
    [(0, 0, (1, 10)), (15, 0, (15, 150)), (2, 3, (2, 3)), (10, 5, (10, 10)), (-1, -1, (0.001, 0.001))],
)
def test_pauses_are_within_the_bounds_that_envoy_accepts(base, longest, expected):
    """Envoy wants a millisecond or more, and a maximum no less than that; its own default is ten times the base."""
    back_off = retry_policy(RetryPolicy(3, BackOff(base * SECOND, longest * SECOND)))["retry_back_off"]
    seconds = [item.seconds + item.nanos / SECOND for item in (back_off["base_interval"], back_off["max_interval"])]
    assert tuple(seconds) == expected
