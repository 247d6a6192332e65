"""The central settings of upstreams on the wire, in the three forms of `ConfigEntry.ResolveServiceConfig`.

lictor, like Consul until 1.14, names upstreams by `ServiceID`. Later versions name them with their peers, and the
oldest by their names alone. Agents and servers of all of them meet during a migration.
"""

from collections.abc import Iterator
from typing import Any

import msgspec

from mesh.services.layers import UPSTREAM_GATEWAY_MODE, Layer, merge_value
from model.codec.wire import from_wire, to_wire
from model.namespaces import Stored
from model.structs.catalog import PeeredServiceName, ServiceID, ServiceRef
from model.structs.config_rpc import PeeredUpstreamConfig, ServiceConfigRequest, ServiceConfigResponse

ALL_UPSTREAMS = "*"
"""The wildcard upstream, for all services that a transparent proxy calls without listing them; it has the
proxy's own namespace, and stands for the services of all.
"""
MESH_GATEWAY = "mesh_gateway"
IS_OVERRIDE = "IsOverride"
"""Set beside the `Mode` of `MESH_GATEWAY` if that takes precedence over the mode in the proxy's registration."""
_PEER_SEPARATOR = "?peer="
"""Separates a service and its peer in a `ServiceID`. It cannot occur in a service name."""


def to_key(upstream: PeeredServiceName) -> ServiceID:
    """Return the key of an upstream's settings."""
    service, peer = upstream.service_name, upstream.peer
    return ServiceID(f"{service.name}{_PEER_SEPARATOR}{peer}" if peer else service.name, service.namespace)


def from_key(key: ServiceID) -> PeeredServiceName:
    """Return the upstream that a key stands for."""
    name, _, peer = key.id.partition(_PEER_SEPARATOR)
    return PeeredServiceName(peer, ServiceRef(name, key.namespace))


def with_upstreams(request: ServiceConfigRequest, keys: list[ServiceID]) -> ServiceConfigRequest:
    """Return a request that asks servers of any version for the settings of some upstreams."""
    names = [from_key(key) for key in keys]
    return msgspec.structs.replace(request, upstream_ids=keys or None, upstream_service_names=names or None)


def list_requested(request: ServiceConfigRequest, namespace: Stored) -> list[ServiceID]:
    """Return the upstreams of a request from a proxy in a namespace."""
    if request.upstream_ids:
        return request.upstream_ids
    if request.upstream_service_names:
        return [to_key(upstream) for upstream in request.upstream_service_names]
    return [ServiceID(name, namespace) for name in request.upstreams or ()]


def to_requested_form(request: ServiceConfigRequest, reply: ServiceConfigResponse) -> ServiceConfigResponse:
    """Return a reply in the form that the sender of a request reads."""
    if request.upstream_ids:
        return reply
    if request.knows_service_names:
        configs = [to_wire(config) for config in _list_peered(request, reply)]
        return msgspec.structs.replace(reply, upstream_configs=configs, upstream_id_configs=None)
    if request.upstreams:
        by_name = {key.id: config for key, config in read_settings(reply).items()}
        return msgspec.structs.replace(reply, upstream_configs=by_name, upstream_id_configs=None)
    return reply


def _list_peered(request: ServiceConfigRequest, reply: ServiceConfigResponse) -> Iterator[PeeredUpstreamConfig]:
    """Yield the settings for an agent of Consul 1.15 or later, which leaves the choice of gateways to the servers."""
    settings = read_settings(reply)
    for key in dict.fromkeys((*settings, *list_requested(request, ""), ServiceID(ALL_UPSTREAMS))):
        config = settings.get(key, {})
        if mode := choose_gateway_mode(config, request.mesh_gateway.mode, reply.mesh_gateway.mode):
            config = {**config, MESH_GATEWAY: {"Mode": mode}}
        if config:
            yield PeeredUpstreamConfig(config, from_key(key))


def read_settings(reply: ServiceConfigResponse) -> dict[ServiceID, dict[str, Any]]:
    """Return the settings of each upstream in a reply. Raises WireError."""
    settings = {item.upstream: item.config or {} for item in reply.upstream_id_configs or ()}
    for value in reply.upstream_configs if isinstance(reply.upstream_configs, list) else ():
        item = from_wire(PeeredUpstreamConfig, value)
        config = settings[to_key(item.upstream)] = dict(item.config or {})
        if isinstance(gateway := config.pop(MESH_GATEWAY, None), dict):  # The server has weighed the proxy's mode.
            config[MESH_GATEWAY] = {**gateway, IS_OVERRIDE: True}
    return settings


def choose_gateway_mode(settings: dict[str, Any], proxy_mode: str, common: str = "", own: str = "") -> str:
    """Return an upstream's gateway mode, from its central settings, its proxy's own and central mode, and its own."""
    central = settings.get(MESH_GATEWAY) or {}
    layer = Layer.OVERRIDE if central.get(IS_OVERRIDE) else Layer.UPSTREAM_DEFAULTS
    modes = {Layer.UPSTREAM: own, layer: central.get("Mode"), Layer.PROXY: proxy_mode, Layer.CENTRAL: common}
    return str(merge_value(UPSTREAM_GATEWAY_MODE, modes))
