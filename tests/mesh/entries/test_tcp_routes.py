"""The TCP routes of a service-resolver."""

from typing import Any

import pytest

from model.errors import RpcError
from tests.mesh.snapshot.world import World, listener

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


async def test_only_envoy_routes_by_server_names() -> None:
    world = World()
    routes = [{"ServerNames": ["a.test"], "Splits": [{"Service": "other", "Weight": 100}]}]
    await world.write(Kind="service-resolver", Name="db", TCPRoutes=routes)
    shop = await world.sidecar("shop", Upstreams=[{"DestinationName": "db", "LocalBindPort": 1}])
    for is_envoy, names in ((True, [(), ("a.test",)]), (False, [()])):
        world.reads_http = is_envoy
        snapshot = await world.compose(shop)
        assert [chain.server_names for chain in listener(snapshot, "db").chains] == names
        assert bool(snapshot.problems) is not world.reads_http
