"""Content hashes of services, as Consul makes them."""

from typing import Any

import pytest

from agent.services.content_hash import compute_content_hash

WEB = {
    "ID": "web1",
    "Service": "web",
    "Tags": [],
    "Meta": {},
    "Port": 80,
    "Address": "",
    "Weights": {"Passing": 1, "Warning": 1},
    "EnableTagOverride": False,
    "Datacenter": "dc1",
}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        # From recordings, except the third, which is from the tests of Consul's Go client.
        ({}, "ad5d7493864f0298"),
        ({"Port": 81}, "a6ceb052885f82bf"),
        ({"ID": "foo", "Service": "foo", "Tags": ["bar", "baz"], "Port": 8000}, "3e352f348d44f7eb"),
        (
            {
                "Kind": "connect-proxy",
                "ID": "web-1-sidecar-proxy",
                "Service": "web-sidecar-proxy",
                "Tags": ["v1"],
                "Meta": {"team": "a"},
                "Port": 21000,
                "Address": "10.0.0.1",
                "TaggedAddresses": {
                    "lan_ipv4": {"Address": "10.0.0.1", "Port": 21000},
                    "wan_ipv4": {"Address": "10.0.0.1", "Port": 21000},
                },
                "Proxy": {
                    "DestinationServiceName": "web",
                    "DestinationServiceID": "web-1",
                    "LocalServiceAddress": "127.0.0.1",
                    "LocalServicePort": 8080,
                    "Config": {"local_connect_timeout_ms": 1000, "protocol": "http"},
                    "Upstreams": [
                        {
                            "DestinationType": "service",
                            "DestinationName": "db",
                            "LocalBindPort": 9191,
                            "MeshGateway": {"Mode": "remote"},
                        },
                        {
                            "DestinationType": "prepared_query",
                            "DestinationName": "cache",
                            "Datacenter": "dc2",
                            "LocalBindAddress": "127.0.0.2",
                            "LocalBindPort": 9192,
                            "Config": {"connect_timeout_ms": 500},
                            "MeshGateway": {"Mode": "local"},
                        },
                    ],
                    "MeshGateway": {"Mode": "remote"},
                    "Expose": {
                        "Checks": True,
                        "Paths": [
                            {
                                "ListenerPort": 21500,
                                "Path": "/health",
                                "LocalPathPort": 8080,
                                "Protocol": "http",
                                "ParsedFromCheck": False,
                            }
                        ],
                    },
                },
            },
            "7ffb96ba97042031",
        ),
    ],
)
def test_hashes_match_consuls(changed: dict[str, Any], expected: str) -> None:
    assert compute_content_hash({**WEB, **changed}) == expected


def test_every_visible_field_affects_the_hash() -> None:
    base = compute_content_hash(WEB)
    for changed in (
        {"Tags": ["a"]},
        {"Tags": ["b", "a"]},
        {"Tags": ["a", "b"]},
        {"Meta": {"a": "b"}},
        {"TaggedAddresses": {"lan": {"Address": "127.0.0.1", "Port": 1}}},
        {"Proxy": {"Config": {"a": 1}}},
        {"Proxy": {"Config": {"a": [None, True, {"b": "c"}]}}},
        {"Connect": {"Native": True}},
    ):
        found = compute_content_hash({**WEB, **changed})
        assert found != base and found == compute_content_hash({**WEB, **changed}), changed
        base = found


def test_numbers_beyond_gos_range_can_be_hashed() -> None:
    assert compute_content_hash({**WEB, "Proxy": {"Config": {"a": 10**400}}}) != compute_content_hash(
        {**WEB, "Proxy": {"Config": {"a": 10**401}}}
    )
