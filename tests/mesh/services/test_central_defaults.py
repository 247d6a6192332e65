"""Central defaults of proxies and their precedence."""

from typing import Any

import msgspec

from mesh.services.central_defaults import resolve_defaults, upstreams_of, with_defaults
from mesh.services.validation import service_problems
from model.structs.catalog import ConnectProxyConfig, MeshGatewayConfig, NodeService, Upstream
from model.structs.config_entries import (
    ProxyConfigEntry,
    ServiceConfigEntry,
    UpstreamConfig,
    UpstreamConfiguration,
    UpstreamLimits,
)

COMMON = ProxyConfigEntry(
    name="global",
    config={"protocol": "http", "local_connect_timeout_ms": 1000},
    mesh_gateway=MeshGatewayConfig(mode="remote"),
    mode="transparent",
)
WEB = ServiceConfigEntry(
    name="web",
    protocol="http2",
    max_inbound_connections=7,
    upstream_config=UpstreamConfiguration(
        defaults=UpstreamConfig(connect_timeout_ms=2000, limits=UpstreamLimits(max_connections=3)),
        overrides=[UpstreamConfig(name="db", mesh_gateway=MeshGatewayConfig(mode="none"), protocol="tcp")],
    ),
)


def proxy(**fields: Any) -> NodeService:
    fields.setdefault("destination_service_name", "web")
    return NodeService(kind="connect-proxy", id="p", service="p", proxy=ConnectProxyConfig(**fields))


def merged(service: NodeService, *entries: Any) -> ConnectProxyConfig:
    known = {
        (
            "proxy-defaults" if isinstance(entry, ProxyConfigEntry) else "service-defaults",
            entry.name,
            entry.namespace,
        ): entry
        for entry in entries
    }
    defaults = resolve_defaults(
        lambda kind, name, namespace="": known.get((kind, name, namespace)),
        "web",
        upstreams_of(service),
        namespace=service.namespace,
    )
    return with_defaults(service, defaults).proxy


def test_without_entries_a_registration_stays_as_it_is() -> None:
    service = proxy(upstreams=[Upstream(destination_name="db")])
    assert merged(service) == service.proxy


def test_registration_overrides_service_defaults_then_proxy_defaults() -> None:
    found = merged(proxy(config={"max_inbound_connections": 9}), COMMON, WEB)
    assert found.config == {"protocol": "http2", "local_connect_timeout_ms": 1000, "max_inbound_connections": 9}
    assert found.mesh_gateway.mode == "remote" and found.mode == "transparent"
    own = merged(proxy(mode="direct", mesh_gateway=MeshGatewayConfig(mode="local")), COMMON, WEB)
    assert own.mesh_gateway.mode == "local" and own.mode == "direct"


def test_upstreams_take_defaults_then_their_override() -> None:
    upstreams = [Upstream(destination_name="db"), Upstream(destination_name="cache", config={"protocol": "grpc"})]
    found = merged(proxy(upstreams=upstreams), COMMON, WEB)
    db, cache, everything_else = found.upstreams or ()
    limits = {"MaxConnections": 3}
    assert db.config == {"protocol": "tcp", "connect_timeout_ms": 2000, "limits": limits}
    assert cache.config == {"protocol": "grpc", "connect_timeout_ms": 2000, "limits": limits}
    assert (db.mesh_gateway.mode, cache.mesh_gateway.mode) == ("none", "remote")
    assert everything_else.destination_name == "*", "what a transparent proxy calls without listing it"
    gateway = {"mesh_gateway": {"Mode": "remote"}}
    assert everything_else.config == {"connect_timeout_ms": 2000, "limits": limits, **gateway}
    assert (everything_else.destination_namespace, everything_else.destination_partition) == ("default", "default")
    assert everything_else.mesh_gateway.mode == "remote"


def test_a_transparent_proxy_inherits_upstreams_named_only_in_entries() -> None:
    found = merged(proxy(), COMMON, WEB).upstreams or ()
    assert [one.destination_name for one in found] == ["db", "*"]
    assert found[0].config is not None
    assert found[0].config["protocol"] == "tcp"
    assert not merged(proxy(mode="direct"), COMMON, WEB).upstreams


def test_an_upstream_takes_the_protocol_of_its_service() -> None:
    found = merged(
        proxy(upstreams=[Upstream(destination_name="db")]), COMMON, ServiceConfigEntry(name="db", protocol="grpc")
    )
    assert (found.upstreams or ())[0].config == {"protocol": "grpc"}


def test_peer_upstreams_have_central_settings_and_prepared_queries_none() -> None:
    overrides = [UpstreamConfig(name="db", connect_timeout_ms=1), UpstreamConfig(name="db", peer="p", protocol="tcp")]
    defaults = UpstreamConfig(connect_timeout_ms=2, mesh_gateway=MeshGatewayConfig(mode="remote"))
    web = ServiceConfigEntry(name="web", upstream_config=UpstreamConfiguration(defaults, overrides))
    query = Upstream(destination_name="db", destination_type="prepared_query")
    upstreams = [query, *(Upstream(destination_name="db", destination_peer=peer) for peer in ("p", "q", ""))]
    found = merged(proxy(upstreams=upstreams), ProxyConfigEntry(name="global", config={"protocol": "http"}), web)
    first, p, q, own = found.upstreams or ()
    assert first == query
    assert p.config == {"connect_timeout_ms": 2} and p.mesh_gateway.mode == "remote"
    assert q.config == {"connect_timeout_ms": 2}, "its protocol is the peer's business"
    assert own.config == {"connect_timeout_ms": 1, "protocol": "http"}


def test_gateways_get_no_upstreams_from_transparent_defaults() -> None:
    common = msgspec.structs.replace(COMMON, mesh_gateway=MeshGatewayConfig(mode="local"))
    for kind in ("mesh-gateway", "ingress-gateway", "terminating-gateway", "api-gateway"):
        gateway = NodeService(kind=kind, id="gw", service="gw", port=8443)
        found = merged(gateway, common)
        assert found.upstreams is None
        assert service_problems(msgspec.structs.replace(gateway, proxy=found)) == []
    assert merged(proxy(), common).upstreams, "what a transparent proxy does not list has settings, too"


def test_central_upstreams_show_the_gateway_mode_that_applies() -> None:
    common = msgspec.structs.replace(COMMON, mesh_gateway=MeshGatewayConfig(mode="remote"))
    (others,) = merged(proxy(mesh_gateway=MeshGatewayConfig(mode="local")), common).upstreams or ()
    assert (others.mesh_gateway.mode, others.config) == ("local", {"mesh_gateway": {"Mode": "local"}})


def test_upstreams_and_overrides_without_a_namespace_are_in_that_of_the_proxy() -> None:
    upstreams = [Upstream(destination_name="db", destination_namespace=named) for named in ("", "default", "lab")]
    overrides = [
        UpstreamConfig(name="db", connect_timeout_ms=1),
        UpstreamConfig(name="db", connect_timeout_ms=2, namespace="lab"),
    ]
    result = merged(
        msgspec.structs.replace(proxy(upstreams=upstreams), namespace="shop"),
        ServiceConfigEntry(name="web", protocol="http"),
        ServiceConfigEntry(name="web", namespace="shop", upstream_config=UpstreamConfiguration(overrides=overrides)),
        ServiceConfigEntry(name="db", protocol="grpc"),
        ServiceConfigEntry(name="db", namespace="shop", protocol="http2"),
    )
    assert result.config is None
    assert [upstream.config for upstream in result.upstreams or ()] == [
        {"protocol": "http2", "connect_timeout_ms": 1},
        {"protocol": "grpc"},
        {"connect_timeout_ms": 2},
    ]


def test_the_namespace_of_an_upstream_has_no_effect_until_namespaces_are_enabled() -> None:
    service = proxy(upstreams=[Upstream(destination_name="db", destination_namespace="lab")])
    assert [key.namespace for key in upstreams_of(service, has_namespaces=False)] == [""]
