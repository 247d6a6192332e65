"""Filters for live requests."""

import pytest

from mesh.taps import TapError, TapFilter, parse_filter


def test_a_filter_is_parsed_from_strings() -> None:
    parts = {"method": "get", "path": "/orders", "source": "shop", "status": "5XX"}
    assert parse_filter(parts, 0.1) == TapFilter("GET", "/orders", "shop", "5xx", 0.1)


@pytest.mark.parametrize(
    ("part", "text", "reason"),
    [
        ("path", "/\udc80", "must have printable characters only"),
        ("source", "a\x00", "must have printable characters only"),
        ("source", "a" * 257, "must have at most 256 characters"),
        ("path", "orders", "must begin with /"),
        ("status", "6xx", "must be a number such as 503, or 5xx, not '6xx'"),
    ],
)
def test_filters_that_envoy_cannot_apply_are_rejected(part: str, text: str, reason: str) -> None:
    with pytest.raises(TapError) as refused:
        parse_filter({part: text})
    assert str(refused.value) == f"{part}: {reason}"
