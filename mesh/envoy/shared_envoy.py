"""Several proxies in one Envoy: the resources of each get a prefix, so that their names do not collide.

Envoy finds clusters, route tables and secrets by name, and two proxies have many in common: both call their service
`local_app`, and both may call `web`, though each with its own certificate. So every such name, wherever it occurs in a
resource, is prefixed with the proxy's name: `shop-sidecar-proxy~local_app`. Listeners are told apart by their address.
The configurations that contain modules are large and reference nothing, so they keep their names and are shared.

Each Pod's proxy is in the Pod's network namespace: all their sockets are created there, so both sides
of a connection see the same addresses as if the proxy ran in the Pod.
"""

import functools
import logging
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

import msgspec
from envoy.config.cluster.v3 import cluster_pb2
from envoy.config.listener.v3.listener_components_pb2 import Filter, ListenerFilter
from envoy.config.route.v3 import route_components_pb2, route_pb2
from envoy.extensions.access_loggers.stats.v3 import stats_pb2
from envoy.extensions.filters.http.lua.v3 import lua_pb2
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import HttpFilter
from envoy.extensions.filters.network.tcp_proxy.v3 import tcp_proxy_pb2
from envoy.extensions.transport_sockets.tls.v3 import secret_pb2
from envoy.service.discovery.v3 import discovery_pb2
from google.protobuf import any_pb2

from mesh import naming
from mesh.envoy.extensions.filters import terminates_tunnels
from mesh.envoy.http.probes import prefix_clusters
from mesh.envoy.messages import Message, encode_resource, pack, unpack
from mesh.envoy.resource import CLUSTER, FILTER, LISTENER, ORDER, SECRET, Resource, Resources, flatten
from mesh.naming import AGENT_CLUSTER
from mesh.pod_proxies import Network

log = logging.getLogger("lictor.mesh.envoy")

CACHE_SIZE = 16_384
_NAMED_MESSAGES = frozenset(
    kind.DESCRIPTOR.full_name
    for kind in (
        cluster_pb2.Cluster,
        route_pb2.RouteConfiguration,
        route_components_pb2.WeightedCluster.ClusterWeight,
        tcp_proxy_pb2.TcpProxy.WeightedCluster.ClusterWeight,
        secret_pb2.Secret,
        secret_pb2.SdsSecretConfig,
    )
)
"""Messages whose `name` is referenced by others, or references them."""
_REFERENCE_FIELDS = frozenset(
    (
        *("cluster", "cluster_name", "clusters", "collector_cluster", "route_config_name"),
        *("stat_prefix", "log_name", "server_listener_name"),
    )
)
"""Fields that reference a resource of the proxy in any message."""


class ProxyResources(NamedTuple):
    """The resources of one proxy with prefixed names."""

    renamed: Resources
    places: Mapping[str, bytes]
    """The address of each of its listeners."""


class HostResources:
    """The resources of all proxies of one Envoy.

    After a change, only those of the changed proxies are translated again. `problem` is called once for each conflict.
    """

    def __init__(self, problem: Callable[[str], None] = log.warning) -> None:
        self._report = problem
        self._reported: set[str] = set()
        self._proxies: dict[str, ProxyResources] = {}

    def add(self, proxy_id: str, resources: ProxyResources) -> bool:
        """Add or update a proxy; returns whether that is a change."""
        is_new = self._proxies.get(proxy_id) is not resources
        self._proxies[proxy_id] = resources
        return is_new

    def retain(self, proxy_ids: Collection[str]) -> None:
        """Remove all proxies but these."""
        self._proxies = {proxy_id: proxy for proxy_id, proxy in self._proxies.items() if proxy_id in proxy_ids}

    def has_filter(self, owner: str, name: str) -> bool:
        """Return whether the proxy with a name from `naming.owner_name` uses a filter."""
        return any(
            name in item.renamed[FILTER] for key, item in self._proxies.items() if naming.owner_name(key) == owner
        )

    def resources(self) -> Resources:
        """Return the resources of all proxies, in the order of their IDs.

        If two would listen on the same address or have the same names, the first wins.
        """
        result: dict[str, dict[str, Resource]] = {kind: {} for kind in ORDER}
        owners: dict[str, str] = {}
        listening: dict[bytes, str] = {}
        problems: list[str] = []
        for proxy_id, proxy in sorted(self._proxies.items()):
            owner = naming.owner_name(proxy_id)
            if owners.setdefault(owner, proxy_id) != proxy_id:  # One would use the other's certificate.
                problems.append(f"{proxy_id} is left out: {owners[owner]} has the same names")
                continue
            for kind in ORDER:
                if kind not in (LISTENER, FILTER):
                    result[kind].update(proxy.renamed[kind])
            for name, item in proxy.renamed[FILTER].items():
                if not (item.is_placeholder and name in result[FILTER]):
                    result[FILTER][name] = item
            for name, address in proxy.places.items():
                if (other := listening.setdefault(address, proxy_id)) != proxy_id:
                    problems.append(f"{name} of {proxy_id} is left out: {other} listens there")
                else:
                    result[LISTENER][name] = proxy.renamed[LISTENER][name]
        for text in problems:
            if text not in self._reported:
                self._report(text)
        self._reported = set(problems)
        return result


def rename_resources(proxy_id: str, resources: Resources, network: Network | None = None) -> ProxyResources:
    """Return a proxy's resources with prefixed names. Without a `network`, it uses Envoy's own."""
    owner = naming.owner_name(proxy_id)
    renamed: dict[str, dict[str, Resource]] = {}
    for kind in ORDER:
        # Keys are only held in their snapshot, not in a cache.
        rename = _rename_resource if kind == SECRET else _rename_cached
        prefixed = (
            item if item.tail else rename(owner, kind, item, network) for item in flatten(resources[kind]).values()
        )
        renamed[kind] = {item.name: item for item in prefixed}
    return ProxyResources(renamed, {name: _listener_address(item) for name, item in renamed[LISTENER].items()})


@functools.lru_cache(CACHE_SIZE)
def _listener_address(listener: Resource) -> bytes:
    message = unpack(discovery_pb2.Resource.FromString(listener.encoded).resource)
    return bytes(message.address.SerializeToString(deterministic=True)) or listener.name.encode()


def _rename_resource(owner: str, kind: str, resource: Resource, network: Network | None) -> Resource:
    body = discovery_pb2.Resource.FromString(resource.encoded).resource
    message = unpack(body)
    stat_prefix = message.stat_prefix if kind == LISTENER and message.HasField("internal_listener") else ""
    _prefix_names(message, owner)
    if stat_prefix:  # It stands for an address.
        message.stat_prefix = stat_prefix
    is_common = kind == FILTER and naming.is_module_filter(resource.name)
    name = resource.name if is_common else naming.owned_name(owner, resource.name)
    if kind == FILTER:
        message.name = name
    if network is not None:
        _set_network(message, kind, network)
        if kind == LISTENER:
            message.name = name
    elif kind == LISTENER:
        name = resource.name
    elif kind == CLUSTER and naming.is_inspection_cluster(name):  # Its listener keeps its name, too.
        target = message.load_assignment.endpoints[0].lb_endpoints[0].endpoint.address.envoy_internal_address
        target.server_listener_name = target.server_listener_name.removeprefix(naming.owned_name(owner, ""))
    layout = resource.layout and msgspec.structs.replace(
        resource.layout, owner=owner, settings=f"{resource.layout.settings} {owner} {network.path if network else ''}"
    )
    renamed = encode_resource(name, message)
    return resource._replace(name=renamed.name, version=renamed.version, encoded=renamed.encoded, layout=layout)


_rename_cached = functools.lru_cache(CACHE_SIZE)(_rename_resource)


def _set_network(message: Message, kind: str, network: Network) -> None:
    """Make a listener or cluster create its sockets in another network namespace."""
    if kind == LISTENER:
        # Envoy would send their datagrams from its own network, to the loopback address of the node.
        for chain in list(filter(terminates_tunnels, message.filter_chains)):
            message.filter_chains.remove(chain)
        for listener_address in (message.address, *(additional.address for additional in message.additional_addresses)):
            if listener_address.HasField("socket_address"):
                listener_address.socket_address.network_namespace_filepath = network.path
    elif kind == CLUSTER and not message.HasField("cluster_type"):  # Those only reference others.
        source = message.upstream_bind_config
        anywhere = {"port_value": 0, "network_namespace_filepath": network.path}
        address = source.source_address.address or "0.0.0.0"
        source.source_address.MergeFrom(type(source.source_address)(address=address, **anywhere))
        if network.ipv6:
            source.extra_source_addresses.add(address={"address": "::", **anywhere})


def _prefix_names(message: Message, owner: str) -> None:
    """Prefix the names in a message and its nested messages with the owner's name."""
    if isinstance(message, any_pb2.Any):
        if message.Is(stats_pb2.Config.DESCRIPTOR):  # It is large, and references nothing.
            return
        inner = unpack(message)
        _prefix_names(inner, owner)
        message.CopyFrom(pack(inner))
        return
    if isinstance(message, lua_pb2.Lua):
        prefix_clusters(message, owner)
    has_reference = message.DESCRIPTOR.full_name in _NAMED_MESSAGES
    if isinstance(message, HttpFilter | Filter | ListenerFilter):  # A filter finds its separate configuration by name.
        has_reference = message.HasField("config_discovery") and not naming.is_module_filter(message.name)
    for field, value in message.ListFields():
        kind = field.message_type
        if kind is not None and kind.GetOptions().map_entry:
            if kind.fields_by_name["value"].message_type is not None:
                for key in value:
                    _prefix_names(value[key], owner)
        elif kind is not None:
            for item in value if field.is_repeated else (value,):
                _prefix_names(item, owner)
        elif field.name in _REFERENCE_FIELDS or (has_reference and field.name == "name"):
            if field.is_repeated:
                value[:] = [naming.owned_name(owner, item) for item in value]
            elif isinstance(value, str) and value != AGENT_CLUSTER:
                setattr(message, field.name, naming.owned_name(owner, value))
