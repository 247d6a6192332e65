"""Numbers in entries, each at its extremes.

One that cannot be sent to Envoy must be rejected, since it would block all other updates to the proxies too.
"""

import contextlib
import copy
from collections.abc import Iterator
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.envoy.translate import translate_snapshot
from model.errors import RpcError
from model.go.durations import SECOND
from tests.mesh.snapshot.world import World

CHECK = {"Interval": SECOND, "MaxFailures": 1, "EnforcingConsecutive5xx": 1, "BaseEjectionTime": SECOND}
LIMITS = {"MaxConnections": 1, "MaxPendingRequests": 1, "MaxConcurrentRequests": 1}
BOUNDS: dict[str, Any] = {**LIMITS, "PassiveHealthCheck": CHECK}
TRIES = {"NumRetries": 1, "RetryOnStatusCodes": [503], "PerTryTimeout": SECOND}
KEYS = {
    "URI": "https://login.example/keys",
    "RequestTimeoutMs": 1,
    "CacheDuration": SECOND,
    "RetryPolicy": {"NumRetries": 1, "RetryPolicyBackOff": {"BaseInterval": SECOND, "MaxInterval": SECOND}},
    "JWKSCluster": {"ConnectTimeout": SECOND},
}
COOKIE = {"Field": "cookie", "FieldValue": "c", "CookieConfig": {"TTL": SECOND}}
ENTRIES: list[dict[str, Any]] = [
    {
        "Kind": "service-defaults",
        "Name": "web",
        "Protocol": "http",
        "UpstreamConfig": {"Defaults": {"ConnectTimeoutMs": 1, "Limits": LIMITS, "PassiveHealthCheck": CHECK}},
        "LocalConnectTimeoutMs": 1,
        "LocalRequestTimeoutMs": 1,
        "Expose": {"Paths": [{"Path": "/x", "ListenerPort": 1, "LocalPathPort": 1}]},
    },
    {
        "Kind": "service-router",
        "Name": "web",
        "Routes": [{"Destination": {"RequestTimeout": SECOND, "IdleTimeout": SECOND, **TRIES}}],
    },
    {
        "Kind": "service-resolver",
        "Name": "web",
        "ConnectTimeout": SECOND,
        "LoadBalancer": {"Policy": "ring_hash", "RingHashConfig": {"MinimumRingSize": 1}, "HashPolicies": [COOKIE]},
    },
    {
        "Kind": "service-resolver",
        "Name": "web",
        "LoadBalancer": {"Policy": "least_request", "LeastRequestConfig": {"ChoiceCount": 2}},
    },
    {
        "Kind": "ingress-gateway",
        "Name": "gate",
        "Defaults": BOUNDS,
        "Listeners": [{"Port": 80, "Protocol": "http", "Services": [{"Name": "web", "Hosts": ["a"], **BOUNDS}]}],
    },
    {"Kind": "jwt-provider", "Name": "okta", "ClockSkewSeconds": 1, "CacheConfig": {"Size": 1}}
    | {"JSONWebKeySet": {"Remote": KEYS}},
]


def numbers(found: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Where a document has numbers."""
    if isinstance(found, int):
        yield path
    elif isinstance(found, dict | list):
        for key, value in found.items() if isinstance(found, dict) else enumerate(found):
            yield from numbers(value, (*path, key))


async def told(entry: dict[str, Any]) -> list[str]:
    """Write an entry, and return the problems found after it was accepted."""
    world = World()
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await world.write(**entry)
    if entry["Kind"] == "jwt-provider":
        source = {"Name": "*", "Action": "allow"}
        await world.write(
            Kind="service-intentions", Name="web", JWT={"Providers": [{"Name": "okta"}]}, Sources=[source]
        )
    web = await world.sidecar("web", Upstreams=[{"DestinationName": "db", "LocalBindPort": 81}])
    client = await world.sidecar("client", "10.0.0.4", Upstreams=[{"DestinationName": "web", "LocalBindPort": 80}])
    gate = await world.register("edge", "10.0.0.5", Service="gate", Kind="ingress-gateway", Port=1)
    problems: list[str] = []
    for proxy in (web, client, gate):
        snapshot = await world.compose(proxy)
        problems += snapshot.problems
        translate_snapshot(snapshot, problems.append)
    return problems


@pytest.mark.parametrize("entry", ENTRIES, ids=lambda entry: entry["Kind"])
async def test_every_number_is_rejected_or_can_be_sent_to_envoy(entry: dict[str, Any]) -> None:
    assert await told(entry) == []
    for *path, last in numbers(entry):
        for extreme in (-1, 1 << 33):
            changed = copy.deepcopy(entry)
            place = changed
            for key in path:
                place = place[key]
            place[last] = extreme
            with contextlib.suppress(RpcError):
                assert await told(changed) == [], (*path, last, extreme)
