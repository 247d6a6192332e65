"""A limit that is raised is raised at both proxies."""

import pytest

from tests.mesh.snapshot.world import World


async def both_ends(config, **defaults):
    world = World()
    await world.write(Kind="proxy-defaults", Name="global", Config=config)
    await world.write(Kind="service-defaults", Name="db", **defaults)
    caller = await world.compose(await world.sidecar("web", Upstreams=[{"DestinationName": "db", "LocalBindPort": 1}]))
    called = await world.compose(await world.sidecar("db"))
    return caller.listeners[1].chains[0].proxy, called.listeners[0].chains[0].proxy


@pytest.mark.parametrize(
    ("common", "own", "expected"), [(96, None, [96, 96]), (None, 96, [96, 96]), (None, 8, [0, 8]), (None, None, [0, 0])]
)
async def test_the_size_of_headers(common, own, expected):
    proxies = await both_ends({"max_request_headers_kb": common}, Protocol="http", MaxRequestHeadersKB=own)
    assert [proxy.max_headers_kb for proxy in proxies] == expected


@pytest.mark.parametrize(
    ("common", "own", "expected"),
    [
        (None, "2h", [7200, 7200]),
        (None, "-1s", [0, 0]),
        (None, "5s", [5, None]),
        (0, "0s", [0, 0]),
        (9000, "0s", [None] * 2),
    ],
)
async def test_the_idle_timeout_of_tcp(common, own, expected):
    extension = {"Name": "lictor/connections", "Arguments": {"TCPIdleTimeout": own}}
    proxies = await both_ends({"local_idle_timeout_ms": common}, EnvoyExtensions=[extension])
    assert [proxy.idle_timeout for proxy in proxies] == expected
