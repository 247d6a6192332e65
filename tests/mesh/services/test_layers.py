"""The table of layers is complete, and drives the merge. `tests/system/drop_in/test_layers.py` has real agents."""

from typing import Any

import pytest

from mesh.services import layers
from mesh.services.central_defaults import resolve_defaults, upstreams_of, with_defaults
from mesh.services.layers import Layer
from model.go.json import to_json
from model.go.weak_decode import decode_ignoring_unknown
from model.structs.catalog import ConnectProxyConfig, NodeService, Upstream
from model.structs.config_entries import ProxyConfigEntry, ServiceConfigEntry, UpstreamConfig
from tests.support.layers import COMPUTED, ROWS, SAMPLES, Case, list_assignments

ENTRY_FIELDS = {"kind", "name", "namespace", "meta", "hash", "create_index", "modify_index"}


def merge(case: Case) -> dict[str, Any]:
    entries = {
        (body["Kind"], body["Name"]): decode_ignoring_unknown(
            ProxyConfigEntry if body["Kind"] == "proxy-defaults" else ServiceConfigEntry, body
        )
        for body in case.entries
    }
    service = NodeService(kind="connect-proxy", proxy=decode_ignoring_unknown(ConnectProxyConfig, case.proxy))
    defaults = resolve_defaults(
        lambda kind, name, namespace="": entries.get((kind, name)),
        case.name,
        upstreams_of(service),
        service.proxy.mode,
        inherits_paths=True,
    )
    proxy = with_defaults(service, defaults).proxy
    extensions = [{"Name": item.name, "Arguments": item.arguments} for item in proxy.envoy_extensions or ()]
    return {**to_json(proxy), "MutualTLSMode": proxy.mutual_tls_mode, "EnvoyExtensions": extensions}


def merge_layers(**bodies: dict[str, Any]) -> dict[str, Any]:
    case = Case("web")
    case.bodies |= {Layer[name]: body for name, body in bodies.items()}
    return merge(case)


def test_every_field_of_a_registration_has_a_row_or_is_its_own() -> None:
    def own(cls: Any) -> set[str]:
        return {name for name in cls.__struct_fields__ if name.startswith(("destination_", "local_"))}

    assert set(ConnectProxyConfig.__struct_fields__) - own(ConnectProxyConfig) == {
        *layers.PROXY_FIELDS,
        *("config", "upstreams"),
    }
    assert set(Upstream.__struct_fields__) - own(Upstream) == {
        *("config", "mesh_gateway"),
        *("datacenter", "centrally_configured", "ingress_hosts"),
    }


def test_every_field_of_the_entries_has_a_row_with_their_layer() -> None:
    def rows_with(layer: Layer, section: str) -> set[str]:
        return {key[1] for key, row in ROWS.items() if key[0].startswith(section) and layer in row.layers}

    for_chains = {"failover_policy", "prioritize_by_locality", "external_sni", "destination"}
    common = set(ProxyConfigEntry.__struct_fields__) - ENTRY_FIELDS - for_chains
    assert common - rows_with(Layer.GLOBAL, "proxy") == {"config"}
    own = set(ServiceConfigEntry.__struct_fields__) - ENTRY_FIELDS - for_chains
    assert own - rows_with(Layer.SERVICE, "proxy") == {"upstream_config", "ports", "declared"}
    for layer in (Layer.OVERRIDE, Layer.UPSTREAM_DEFAULTS):
        assert set(UpstreamConfig.__struct_fields__) - rows_with(layer, "upstream") == {"name", "namespace", "peer"}


def test_every_row_and_each_field_of_its_struct_has_a_sample() -> None:
    assert SAMPLES.keys() | COMPUTED == ROWS.keys()
    for name in layers.PROXY_FIELDS:
        fields = getattr(getattr(ConnectProxyConfig(), name), "__struct_fields__", (name,))
        assert len(SAMPLES["proxy", name]) == len(fields), name


@pytest.mark.parametrize("key", SAMPLES, ids=" ".join)
def test_the_highest_layer_with_a_value_decides(key: tuple[str, str]) -> None:
    for sample in SAMPLES[key]:
        for values in list_assignments(key, sample):
            case = Case("web")
            case.add(key, sample, values)
            assert case.read(merge(case)) == case.expected, values


@pytest.mark.parametrize(
    ("key", "central", "own"),
    [
        ("local_request_timeout_ms", 5, 0),
        ("local_idle_timeout_ms", 5, 0),
        ("traffic_stats", True, False),
        ("envoy_gateway_bind_tagged_addresses", True, False),
        ("envoy_prometheus_bind_addr", "0.0.0.0:9102", ""),
        ("bind_address", "0.0.0.0", ""),
    ],
)
def test_a_proxy_can_disable_what_is_central(key: str, central: Any, own: Any) -> None:
    assert merge_layers(GLOBAL={"Config": {key: central}}, PROXY={"Config": {key: own}})["Config"] == {key: own}


def test_own_limits_win_in_any_spelling_and_as_a_block() -> None:
    merged = merge_layers(
        UPSTREAM_DEFAULTS={"Limits": {"MaxConnections": 1, "MaxPendingRequests": 2}},
        UPSTREAM={"Config": {"limits": [{"max_connections": 0}]}},
    )
    assert merged["Upstreams"][0]["Config"] == {"limits": {"max_connections": 0, "MaxPendingRequests": 2}}


def test_an_own_log_format_replaces_the_central_one_of_either_kind() -> None:
    merged = merge_layers(
        GLOBAL={"AccessLogs": {"Enabled": True, "TextFormat": "a"}}, PROXY={"AccessLogs": {"JSONFormat": "{}"}}
    )
    assert merged["AccessLogs"] == {"Enabled": True, "JSONFormat": "{}"}
