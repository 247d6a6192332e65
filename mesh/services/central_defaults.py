"""Central defaults of a proxy: proxy-defaults and service-defaults, merged into its registration. Pure.

A registration's own settings override its service's defaults, which override the defaults of all proxies.
An upstream is in its proxy's namespace unless it names another; without `has_namespaces` that name has no effect.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from mesh.chains import declared_protocol, find_protocol_defaults
from mesh.extensions.rules import KINDS
from mesh.lookup import Lookup
from mesh.proxy_code import is_marked, mark_service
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
from model.kinds import CONNECT_PROXY, EntryKind
from model.namespaces import DEFAULT_PARTITION, Stored, resolve, spelled
from model.structs.catalog import (
    AccessLogsConfig,
    ConnectProxyConfig,
    ExposeConfig,
    MeshGatewayConfig,
    NodeService,
    PeeredServiceName,
    ServiceID,
    ServiceRef,
    Upstream,
)
from model.structs.config_entries import ProxyConfigEntry, ServiceConfigEntry, UpstreamConfig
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
    lookup: Lookup, service: str, upstreams: Sequence[ServiceID], mode: str = "", namespace: Stored = ""
) -> ServiceConfigResponse:
    """Return the central defaults for the proxies of a service and for each of their upstreams.

    A transparent proxy (`mode` is that of its registration) calls services that it does not list: it gets all
    upstreams that have settings, and under the name "*" the settings for the others.
    """
    common = lookup(EntryKind.PROXY_DEFAULTS, "global")
    common = common if isinstance(common, ProxyConfigEntry) else ProxyConfigEntry()
    service_defaults = lookup(EntryKind.SERVICE_DEFAULTS, service, namespace)
    service_defaults = service_defaults if isinstance(service_defaults, ServiceConfigEntry) else ServiceConfigEntry()
    gateway = service_defaults.mesh_gateway if service_defaults.mesh_gateway.mode else common.mesh_gateway
    keys = [*upstreams]
    if (mode or service_defaults.mode or common.mode) == TRANSPARENT and service_defaults.upstream_config is not None:
        overrides = service_defaults.upstream_config.overrides or ()
        keys += [ServiceID(item.name, resolve(item.namespace, namespace)) for item in overrides if not item.peer]
    configs = {key: _upstream_defaults(lookup, common, service_defaults, key) for key in dict.fromkeys(keys)}
    if (mode or service_defaults.mode or common.mode) == TRANSPARENT:
        general = service_defaults.upstream_config.defaults if service_defaults.upstream_config is not None else None
        configs[ServiceID(ALL_UPSTREAMS, namespace)] = {
            **({MESH_GATEWAY: {"Mode": gateway.mode}} if gateway.mode else {}),
            **(_upstream_settings(general) if general is not None else {}),
        }
    return ServiceConfigResponse(
        access_logs=common.access_logs,
        proxy_config={**(common.config or {}), **_proxy_settings(service_defaults, common)} or None,
        mesh_gateway=gateway,
        expose=service_defaults.expose if service_defaults.expose != ExposeConfig() else common.expose,
        mode=service_defaults.mode or common.mode,
        mutual_tls_mode=service_defaults.mutual_tls_mode or common.mutual_tls_mode,
        envoy_extensions=[*(common.envoy_extensions or ()), *(service_defaults.envoy_extensions or ())] or None,
        transparent_proxy=msgspec.structs.replace(
            common.transparent_proxy,
            outbound_listener_port=service_defaults.transparent_proxy.outbound_listener_port
            or common.transparent_proxy.outbound_listener_port,
            dialed_directly=service_defaults.transparent_proxy.dialed_directly
            or common.transparent_proxy.dialed_directly,
        ),
        destination=service_defaults.destination or ServiceConfigResponse().destination,
        meta=service_defaults.meta,
        upstream_id_configs=[
            OpaqueUpstreamConfig(upstream=key, config=config) for key, config in configs.items() if config
        ]
        or None,
    )


def _proxy_settings(entry: ServiceConfigEntry, common: ProxyConfigEntry) -> dict[str, Any]:
    """Return the service's defaults as settings of its proxies."""
    declared, protocol, ports = entry.declared, entry.protocol, entry.ports or []
    if declared is not None and not protocol and not (common.config or {}).get("protocol"):
        protocol, ports = declared.protocol, [*(declared.ports or ()), *ports]
    settings = {
        "protocol": protocol,
        PORT_PROTOCOLS: {port.name: port.protocol for port in ports},
        DECLARED_PROTOCOLS: declared
        and {OTHER_PORTS: declared.protocol, **{port.name: port.protocol for port in declared.ports or ()}},
        UPSTREAM_ROUTERS: entry.upstream_config and entry.upstream_config.routers,
        "max_inbound_connections": entry.max_inbound_connections,
        "max_request_headers_kb": entry.max_request_headers_kb,
        "local_connect_timeout_ms": entry.local_connect_timeout_ms,
        "local_request_timeout_ms": entry.local_request_timeout_ms,
        "balance_inbound_connections": entry.balance_inbound_connections,
    }
    return {key: value for key, value in settings.items() if value}


def _upstream_defaults(
    lookup: Lookup, common: ProxyConfigEntry, service_defaults: ServiceConfigEntry, key: ServiceID
) -> dict[str, Any]:
    """Return the settings for calls to an upstream.

    Those are its protocol, the caller's defaults for all upstreams, and those for this one. The protocol of a peer's
    service comes from the peer.
    """
    settings_found: dict[str, Any] = {}
    upstream = from_key(key)
    name, peer = upstream.service_name.name, upstream.peer
    protocol = (common.config or {}).get("protocol") if not peer else ""
    target = lookup(EntryKind.SERVICE_DEFAULTS, name, key.namespace) if not peer else None
    protocol_entry = find_protocol_defaults(lookup, name, key.namespace) if not peer else None
    if protocol_entry is not None and protocol_entry.protocol:
        protocol = protocol_entry.protocol
    if protocol := protocol or declared_protocol(protocol_entry):
        settings_found["protocol"] = protocol
    if isinstance(target, ServiceConfigEntry) and (extensions := _list_caller_extensions(target)):
        settings_found[ENVOY_EXTENSIONS] = extensions
    settings = service_defaults.upstream_config
    if settings is not None:
        overrides = [
            item
            for item in settings.overrides or ()
            if (item.name, item.peer) == (name, peer)
            and resolve(item.namespace, service_defaults.namespace) == key.namespace
        ]
        if settings.defaults is not None:
            settings_found.update(_upstream_settings(settings.defaults))
        for item in overrides:
            settings_found.update(_upstream_settings(item))
            if item.mesh_gateway.mode:
                settings_found[MESH_GATEWAY] = {"Mode": item.mesh_gateway.mode, IS_OVERRIDE: True}
    return settings_found


def _list_caller_extensions(target: ServiceConfigEntry) -> list[Any]:
    """Return the extensions that a service's callers apply. Those for its own proxies may hold secrets."""
    return [to_json(item) for item in target.envoy_extensions or () if item.name in KINDS and KINDS[item.name].upstream]


def _upstream_settings(config: UpstreamConfig) -> dict[str, Any]:
    settings = {
        "envoy_listener_json": config.envoy_listener_json,
        "envoy_cluster_json": config.envoy_cluster_json,
        "protocol": config.protocol,
        "connect_timeout_ms": config.connect_timeout_ms,
        "limits": to_json(config.limits) if config.limits is not None else None,
        "passive_health_check": to_json(config.passive_health_check) if config.passive_health_check else None,
        "balance_outbound_connections": config.balance_outbound_connections,
        MESH_GATEWAY: {"Mode": config.mesh_gateway.mode} if config.mesh_gateway.mode else None,
    }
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
    configs = read_settings(defaults)
    common = defaults.mesh_gateway.mode
    upstreams = [
        _apply_upstream_defaults(item, configs.get(_settings_key(item, service, has_namespaces), {}), proxy, common)
        for item in proxy.upstreams or ()
    ]
    # Consul's agents also do this for gateways, which must not have upstreams, so their registrations are rejected.
    if (proxy.mode or defaults.mode) == TRANSPARENT and service.kind == CONNECT_PROXY:
        if proxy.mesh_gateway.mode:
            configs.setdefault(ServiceID(ALL_UPSTREAMS, service.namespace), {})
        listed = {_settings_key(item, service, has_namespaces) for item in upstreams}
        upstreams += [
            _create_central_upstream(key, config, proxy, common)
            for key, config in configs.items()
            if key not in listed and not from_key(key).peer
        ]
    transparent = msgspec.structs.replace(
        proxy.transparent_proxy,
        outbound_listener_port=proxy.transparent_proxy.outbound_listener_port
        or defaults.transparent_proxy.outbound_listener_port,
        dialed_directly=proxy.transparent_proxy.dialed_directly or defaults.transparent_proxy.dialed_directly,
    )
    merged: ConnectProxyConfig = msgspec.structs.replace(
        proxy,
        access_logs=proxy.access_logs if proxy.access_logs != AccessLogsConfig() else defaults.access_logs,
        config=_merge_config(defaults.proxy_config or {}, proxy.config or {}) or None,
        mesh_gateway=proxy.mesh_gateway if proxy.mesh_gateway.mode else defaults.mesh_gateway,
        expose=proxy.expose if proxy.expose != ExposeConfig() else defaults.expose,
        mode=proxy.mode or defaults.mode,
        mutual_tls_mode=proxy.mutual_tls_mode or defaults.mutual_tls_mode,
        envoy_extensions=[*(defaults.envoy_extensions or ()), *(proxy.envoy_extensions or ())] or None,
        transparent_proxy=transparent,
        upstreams=upstreams or proxy.upstreams,
    )
    service = msgspec.structs.replace(service, proxy=merged)
    return mark_service(service) if is_marked(defaults.meta) else service


def _merge_config(central: dict[str, Any], own: dict[str, Any]) -> dict[str, Any]:
    """Return a proxy's settings. An empty `bind_address` does not lift a central restriction."""
    merged = {**central, **own}
    if not merged.get("bind_address") and central.get("bind_address") not in (None, "0.0.0.0", "::"):
        merged["bind_address"] = central["bind_address"]
    return merged


def _create_central_upstream(
    key: ServiceID, config: dict[str, Any], proxy: ConnectProxyConfig, common: str
) -> Upstream:
    """Create an upstream that no registration lists, with all its settings, including those for gateways."""
    upstream = Upstream(
        destination_name=key.id,
        destination_namespace=spelled(key.namespace),
        destination_partition=DEFAULT_PARTITION,
        centrally_configured=True,
    )
    upstream = _apply_upstream_defaults(upstream, config, proxy, common)
    if MESH_GATEWAY in config:
        config = {**config, MESH_GATEWAY: {"Mode": upstream.mesh_gateway.mode}}
    return msgspec.structs.replace(upstream, config=config or None)


def _apply_upstream_defaults(
    upstream: Upstream, defaults: dict[str, Any], proxy: ConnectProxyConfig, common: str
) -> Upstream:
    """Return an upstream with the central settings applied.

    The gateway mode, in order of precedence: the upstream's own, that of `choose_gateway_mode`, and the
    central one for the proxy (`common`).
    """
    if upstream.destination_type not in ("", "service"):
        return upstream
    settings = {key: value for key, value in defaults.items() if key != MESH_GATEWAY}
    if upstream.destination_port or upstream.destination_peer:
        settings.pop("protocol", None)  # A named port's comes from the chain, and a peer says its own.
    mode = upstream.mesh_gateway.mode or choose_gateway_mode(defaults, proxy.mesh_gateway.mode) or common
    return msgspec.structs.replace(
        upstream,
        config={**settings, **(upstream.config or {})} or None,
        mesh_gateway=MeshGatewayConfig(mode=mode),
    )
