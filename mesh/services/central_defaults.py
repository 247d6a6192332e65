"""Central defaults of a proxy: proxy-defaults and service-defaults, merged into its registration. Pure.

This module reads the layers; `mesh.services.layers` says how they combine.
An upstream is in its proxy's namespace unless it names another; without `has_namespaces` that name has no effect.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from mesh.chains import common_protocol, declared_protocol, find_protocol_defaults
from mesh.extensions.rules import KINDS
from mesh.lookup import Lookup
from mesh.proxy_code import is_marked, mark_service
from mesh.services.layers import (
    PROXY_CONFIG,
    UPSTREAM_CONFIG,
    UPSTREAM_GATEWAY_MODE,
    Layer,
    merge_config,
    merge_fields,
    merge_value,
)
from mesh.services.upstream_settings import (
    ALL_UPSTREAMS,
    IS_OVERRIDE,
    MESH_GATEWAY,
    choose_gateway_mode,
    from_key,
    read_settings,
    to_key,
)
from model.go.json import to_json
from model.go.weak_decode import WeakError, decode_ignoring_unknown
from model.kinds import CONNECT_PROXY, EntryKind
from model.namespaces import DEFAULT_PARTITION, Stored, resolve, spelled
from model.structs.catalog import (
    ConnectProxyConfig,
    MeshGatewayConfig,
    NodeService,
    PeeredServiceName,
    ServiceID,
    ServiceRef,
    Upstream,
)
from model.structs.config_entries import ProxyConfigEntry, ServiceConfigEntry, UpstreamConfig, UpstreamConfiguration
from model.structs.config_rpc import OpaqueUpstreamConfig, ServiceConfigResponse

ENVOY_EXTENSIONS = "envoy_extensions"
"""The upstream setting that holds the extensions from the called service's defaults."""
PORT_PROTOCOLS = "port_protocols"
"""The proxy setting that holds the protocols of its service's named ports."""
DECLARED_PROTOCOLS = "declared_protocols"
"""The proxy setting that holds its service's declared protocols: by named port, and under `OTHER_PORTS`."""
OTHER_PORTS = "*"
UPSTREAM_ROUTERS = "upstream_routers"
"""The proxy setting that holds the `Routers` from its service's defaults."""
TRANSPARENT = "transparent"

_Layers = dict[Layer, dict[str, Any]]


def _settings_key(upstream: Upstream, service: NodeService, has_namespaces: bool) -> ServiceID:
    """Return the key by which the settings for an upstream of a proxy are requested."""
    namespace = resolve(upstream.destination_namespace, service.namespace) if has_namespaces else ""
    return to_key(PeeredServiceName(upstream.destination_peer, ServiceRef(upstream.destination_name, namespace)))


def find_router(routers: Any, upstream: str, namespace: Stored, own: Stored) -> str:
    """Return the router that a proxy in the namespace `own` has in its `UPSTREAM_ROUTERS` for an upstream, or ""."""
    key = upstream if namespace == own else f"{spelled(namespace)}/{upstream}"
    router = routers.get(key) if isinstance(routers, dict) else None
    return router if isinstance(router, str) else ""


def resolve_defaults(
    lookup: Lookup,
    service: str,
    upstreams: Sequence[ServiceID],
    mode: str = "",
    namespace: Stored = "",
    inherits_paths: bool = False,
) -> ServiceConfigResponse:
    """Return the central defaults for the proxies of a service and for each of their upstreams.

    A transparent proxy (`mode` is that of its registration) calls services that it does not list: it gets all
    upstreams that have settings, and under the name "*" the settings for the others. See `merge_fields` for
    `inherits_paths`.
    """
    common = lookup(EntryKind.PROXY_DEFAULTS, "global")
    common = common if isinstance(common, ProxyConfigEntry) else ProxyConfigEntry()
    service_defaults = lookup(EntryKind.SERVICE_DEFAULTS, service, namespace)
    service_defaults = service_defaults if isinstance(service_defaults, ServiceConfigEntry) else ServiceConfigEntry()
    fields = merge_fields({Layer.GLOBAL: common, Layer.SERVICE: service_defaults}, inherits_paths)
    section = service_defaults.upstream_config or UpstreamConfiguration()
    overrides = {  # Of two for the same upstream, the last one counts.
        to_key(PeeredServiceName(item.peer, ServiceRef(item.name, resolve(item.namespace, namespace)))): item
        for item in section.overrides or ()
    }
    is_transparent = (mode or fields["mode"]) == TRANSPARENT
    general = section.defaults or UpstreamConfig()
    if not general.mesh_gateway.mode and not fields["mesh_gateway"].mode:
        general = msgspec.structs.replace(general, mesh_gateway=_gateway_in_config(common))
    keys = dict.fromkeys((*upstreams, *overrides) if is_transparent else upstreams)
    configs = {key: _upstream_defaults(_callee_layers(lookup, key), general, overrides.get(key)) for key in keys}
    if is_transparent:  # The protocols of the services that this stands for come from their chains.
        configs[ServiceID(ALL_UPSTREAMS, namespace)] = {
            **({MESH_GATEWAY: {"Mode": fields["mesh_gateway"].mode}} if fields["mesh_gateway"].mode else {}),
            **_upstream_defaults({}, general, None),
        }
    return ServiceConfigResponse(
        **fields,
        inherits_paths=inherits_paths,
        proxy_config=merge_config(PROXY_CONFIG, _proxy_layers(lookup, service_defaults, common)) or None,
        destination=service_defaults.destination or ServiceConfigResponse().destination,
        meta=service_defaults.meta,
        upstream_id_configs=[
            OpaqueUpstreamConfig(upstream=key, config=config) for key, config in configs.items() if config
        ]
        or None,
    )


def _gateway_in_config(common: ProxyConfigEntry) -> MeshGatewayConfig:
    """Return the gateway mode for upstreams that proxy-defaults has as a key of its `Config`."""
    value = (common.config or {}).get(MESH_GATEWAY)
    try:
        return decode_ignoring_unknown(MeshGatewayConfig, value) if value else MeshGatewayConfig()
    except WeakError:
        return MeshGatewayConfig()


def _proxy_layers(lookup: Lookup, entry: ServiceConfigEntry, common: ProxyConfigEntry) -> _Layers:
    """Return the central layers of the `Config` of a service's proxies."""
    layers: _Layers = {}
    declared, ports = entry.declared, entry.ports or []
    if declared is not None and not entry.protocol and not common_protocol(lookup, ""):
        layers[Layer.DECLARED], ports = {"protocol": declared.protocol}, [*(declared.ports or ()), *ports]
    settings = {
        "protocol": entry.protocol,
        PORT_PROTOCOLS: {port.name: port.protocol for port in ports},
        DECLARED_PROTOCOLS: declared
        and {OTHER_PORTS: declared.protocol, **{port.name: port.protocol for port in declared.ports or ()}},
        UPSTREAM_ROUTERS: entry.upstream_config and entry.upstream_config.routers,
        "max_inbound_connections": max(entry.max_inbound_connections, 0),
        "max_request_headers_kb": entry.max_request_headers_kb,
        "local_connect_timeout_ms": max(entry.local_connect_timeout_ms, 0),
        "local_request_timeout_ms": max(entry.local_request_timeout_ms, 0),
        "balance_inbound_connections": entry.balance_inbound_connections,
    }
    return {**layers, Layer.GLOBAL: common.config or {}, Layer.SERVICE: _without_empty(**settings)}


def _callee_layers(lookup: Lookup, key: ServiceID) -> _Layers:
    """Return the layers of an upstream's `Config` that are the same for all callers. A peer says its own protocol."""
    if from_key(key).peer:
        return {}
    target = lookup(EntryKind.SERVICE_DEFAULTS, key.id, key.namespace)
    extensions = _list_caller_extensions(target) if isinstance(target, ServiceConfigEntry) else None
    protocol_entry = find_protocol_defaults(lookup, key.id, key.namespace)
    return {
        Layer.DECLARED: _without_empty(protocol=declared_protocol(protocol_entry)),
        Layer.GLOBAL: _without_empty(protocol=common_protocol(lookup, "")),
        Layer.CALLEE: _without_empty(protocol=protocol_entry and protocol_entry.protocol, envoy_extensions=extensions),
    }


def _upstream_defaults(callee: _Layers, general: UpstreamConfig, override: UpstreamConfig | None) -> dict[str, Any]:
    """Return the central settings for calls to an upstream, with the gateway mode that `UpstreamConfig` gives it."""
    own = {Layer.UPSTREAM_DEFAULTS: general, **({Layer.OVERRIDE: override} if override is not None else {})}
    settings = merge_config(UPSTREAM_CONFIG, callee | {layer: _upstream_settings(item) for layer, item in own.items()})
    if mode := merge_value(UPSTREAM_GATEWAY_MODE, {layer: item.mesh_gateway.mode for layer, item in own.items()}):
        is_override = override is not None and override.mesh_gateway.mode
        settings[MESH_GATEWAY] = {"Mode": mode, IS_OVERRIDE: True} if is_override else {"Mode": mode}
    return settings


def _list_caller_extensions(target: ServiceConfigEntry) -> list[Any]:
    """Return the extensions that a service's callers apply. Those for its own proxies may hold secrets."""
    return [to_json(item) for item in target.envoy_extensions or () if item.name in KINDS and KINDS[item.name].upstream]


def _upstream_settings(config: UpstreamConfig) -> dict[str, Any]:
    sections = {"limits": config.limits, "passive_health_check": config.passive_health_check}
    return _without_empty(
        envoy_listener_json=config.envoy_listener_json,
        envoy_cluster_json=config.envoy_cluster_json,
        protocol=config.protocol.lower(),
        connect_timeout_ms=config.connect_timeout_ms,
        balance_outbound_connections=config.balance_outbound_connections,
    ) | {key: to_json(section) for key, section in sections.items() if section is not None}


def _without_empty(**settings: Any) -> dict[str, Any]:
    return {key: value for key, value in settings.items() if value}


def upstreams_of(service: NodeService, has_namespaces: bool = True) -> list[ServiceID]:
    """Return the services whose central settings a proxy needs."""
    return [
        _settings_key(upstream, service, has_namespaces)
        for upstream in service.proxy.upstreams or ()
        if upstream.destination_type in ("", "service")
    ]


def defaults_name(service: NodeService) -> str:
    """Return the service whose defaults a proxy or gateway inherits."""
    return service.proxy.destination_service_name if service.kind == CONNECT_PROXY else service.service


class EffectiveProxy(NamedTuple):
    """A registration with all central defaults that apply to it. Only from that may a proxy be configured."""

    service: NodeService


def with_defaults(service: NodeService, defaults: ServiceConfigResponse, has_namespaces: bool = True) -> NodeService:
    """Return a registration with the central defaults for the settings that it does not have itself."""
    proxy = service.proxy
    fields = merge_fields({Layer.CENTRAL: defaults, Layer.PROXY: proxy}, defaults.inherits_paths)
    configs = read_settings(defaults)
    common = defaults.mesh_gateway.mode
    upstreams = [
        _apply_upstream_defaults(item, configs.get(_settings_key(item, service, has_namespaces), {}), proxy, common)
        for item in proxy.upstreams or ()
    ]
    # Consul's agents also do this for gateways, which must not have upstreams, so their registrations are rejected.
    if fields["mode"] == TRANSPARENT and service.kind == CONNECT_PROXY:
        if proxy.mesh_gateway.mode:
            configs.setdefault(ServiceID(ALL_UPSTREAMS, service.namespace), {})
        listed = set(upstreams_of(service, has_namespaces))
        upstreams += [
            _create_central_upstream(key, config, proxy, common) for key, config in configs.items() if key not in listed
        ]
    own = dict(proxy.config or {})
    central = _with_declared(defaults.proxy_config or {}, own.pop(DECLARED_PROTOCOLS, None))
    config = merge_config(PROXY_CONFIG, {Layer.CENTRAL: central, Layer.PROXY: own})
    merged = msgspec.structs.replace(proxy, **fields, config=config or None, upstreams=upstreams or proxy.upstreams)
    service = msgspec.structs.replace(service, proxy=merged)
    return mark_service(service) if is_marked(defaults.meta) else service


def _with_declared(central: Mapping[str, Any], declared: object) -> Mapping[str, Any]:
    """Return a proxy's central `Config` with the protocols that its registration declares, unless an entry does.

    The entry for a Kubernetes Service is not written and deleted together with the registrations of its Pods. A port
    must not carry TCP in between: its requests would get past plugins, and keep a forged `x-forwarded-client-cert`.
    """
    if DECLARED_PROTOCOLS in central or not isinstance(declared, dict):
        return central
    if central.get("protocol"):
        return {**central, DECLARED_PROTOCOLS: declared}
    ports = {name: protocol for name, protocol in declared.items() if name != OTHER_PORTS}
    settings = {"protocol": declared.get(OTHER_PORTS), PORT_PROTOCOLS: ports | (central.get(PORT_PROTOCOLS) or {})}
    return {**central, **_without_empty(**settings), DECLARED_PROTOCOLS: declared}


def _create_central_upstream(
    key: ServiceID, config: dict[str, Any], proxy: ConnectProxyConfig, common: str
) -> Upstream:
    """Create an upstream that no registration lists, with all its settings, including those for gateways."""
    name = from_key(key)
    upstream = Upstream(
        destination_name=name.service_name.name,
        destination_peer=name.peer,
        destination_namespace=spelled(key.namespace),
        destination_partition=DEFAULT_PARTITION,
        centrally_configured=True,
    )
    upstream = _apply_upstream_defaults(upstream, config, proxy, common)
    if upstream.mesh_gateway.mode:
        config = {**config, MESH_GATEWAY: {"Mode": upstream.mesh_gateway.mode}}
    return msgspec.structs.replace(upstream, config=config or None)


def _apply_upstream_defaults(
    upstream: Upstream, defaults: dict[str, Any], proxy: ConnectProxyConfig, common: str
) -> Upstream:
    """Return an upstream with its central settings applied; `common` is the central gateway mode of its proxy."""
    if upstream.destination_type not in ("", "service"):
        return upstream
    settings = {key: value for key, value in defaults.items() if key != MESH_GATEWAY}
    if upstream.destination_port or upstream.destination_peer:
        settings.pop("protocol", None)  # A named port's comes from the chain, and a peer says its own.
    mode = choose_gateway_mode(defaults, proxy.mesh_gateway.mode, common, upstream.mesh_gateway.mode)
    config = merge_config(UPSTREAM_CONFIG, {Layer.CENTRAL: settings, Layer.UPSTREAM: upstream.config})
    return msgspec.structs.replace(upstream, config=config or None, mesh_gateway=MeshGatewayConfig(mode=mode))
