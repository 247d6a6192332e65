"""The TCP routes of a service-resolver."""

from typing import Any

import pytest

from model.errors import RpcError
from tests.mesh.snapshot.world import World

ALL = [{"Weight": 100}]


@pytest.mark.parametrize(
    ("route", "reason"),
    [
        ({}, "no splits"),
        ({"Splits": [{"Weight": 50}]}, "must be 100"),
        ({"Splits": [{"Weight": 100, "RequestHeaders": {"Remove": ["a"]}}]}, "no headers"),
        ({"Splits": [{"Weight": 100, "ServiceSubset": "v9"}], "Ports": ["admin"]}, "does not have a subset"),
        ({"Splits": ALL, "Ports": ["no name"]}, "not the name of a port"),
        ({"Splits": ALL, "ServerNames": ["a.*.test"]}, "DNS hostname"),
        ({"Splits": ALL, "DialedPort": 443}, "needs ServerNames"),
    ],
)
async def test_invalid_routes_are_rejected(route: dict[str, Any], reason: str) -> None:
    with pytest.raises(RpcError, match=reason):
        await World().write(Kind="service-resolver", Name="db", TCPRoutes=[route])
