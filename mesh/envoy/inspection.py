"""Reads the first bytes of connections in an internal listener, so that a caller that closes at once loses no data.

Envoy drops a connection that is closed while a listener filter waits for data, and nothing can precede such a filter.
Its own correction after 1.40 (envoyproxy/envoy#48677) does not cover messages that are too short to be recognized.

So a listener at risk is split in two. The *front* has the socket, and no filter that reads. Its *relays* pass
connections on through `mesh.envoy.close_delay`. The *inspecting* listener behind them has those filters, and the chains
that depend on them.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Literal, NamedTuple

from envoy.config.listener.v3 import listener_components_pb2, listener_pb2
from envoy.extensions.filters.listener.original_dst.v3 import original_dst_pb2
from envoy.extensions.filters.network.tcp_proxy.v3 import tcp_proxy_pb2
from msgspec.structs import replace

from mesh import naming
from mesh.envoy import close_delay, detection
from mesh.envoy.extensions.filters import TCP_PROXY
from mesh.envoy.listeners import HTTPS_PORT, ORIGINAL_DST, PROXY_PROTOCOL, TLS_INSPECTOR, may_wait_for_silent_callers
from mesh.envoy.messages import Message, change_messages, duration, named_config
from mesh.envoy.traffic import report_open_connections
from mesh.envoy.versions import has_internal_listeners
from mesh.requests import WeightedCluster
from mesh.snapshot.parts import PLAIN_TIMEOUT, Cluster, Endpoint, FilterChain, Listener, TcpProxy

_UNANNOUNCED = (
    "keeping connections that are closed at once needs a restart, "
    "and `-envoy-version` with `-bootstrap` or `-ignore-envoy-compatibility`"
)
_INTERNAL_FIELDS = frozenset(
    (
        *("name", "traffic_direction", "stat_prefix", "access_log", "metadata", "per_connection_buffer_limit_bytes"),
        *("listener_filters", "listener_filters_timeout", "continue_on_listener_filters_timeout"),
        *("filter_chains", "default_filter_chain"),
    )
)
"""The fields of a listener that do not concern its socket."""
_Chains = tuple[FilterChain, ...]


class Half(NamedTuple):
    """One of the two listeners; a front also has `relays`."""

    role: Literal["front", "inspecting"]
    relays: tuple[FilterChain, ...] = ()
    has_timeout: bool = False
    """Whether the inspecting listener chooses a chain after `PLAIN_TIMEOUT`, even without data."""


def is_used(envoy_version: str) -> bool:
    """Return whether the listeners of an Envoy are split."""
    return close_delay.is_supported(envoy_version) and has_internal_listeners(envoy_version)


def split_listeners(
    listeners: Iterable[Listener], envoy_version: str, logs_server_names: bool, problem: Callable[[str], None]
) -> tuple[list[tuple[Listener, Half | None]], list[Cluster]]:
    """Return the listeners for an Envoy, and the clusters that lead from the fronts to the inspecting ones."""
    result, clusters = list[tuple[Listener, Half | None]](), []
    for listener in listeners:
        is_affected = bool(envoy_version) and _is_at_risk(listener)
        if is_affected and is_used(envoy_version):
            result += _split(listener, logs_server_names)
            clusters.append(_relay_cluster(listener))
            continue
        result.append((listener, None))
        # A transparent proxy reads only at ports that are meant for TLS.
        if is_affected and not listener.is_transparent and any(map(_takes_any_bytes, listener.chains)):
            reason = _UNANNOUNCED if close_delay.is_supported(envoy_version) else close_delay.UNSUPPORTED
            problem(f"{reason}: listener {listener.name} is configured without it")
    return result, clusters


def _is_at_risk(listener: Listener) -> bool:
    """Return whether a listener may read the first bytes of callers that use neither TLS nor HTTP.

    The result changes only together with the listener's filters, since Envoy then closes all connections anyway.
    """
    if listener.custom or naming.is_detection(listener.name) or naming.find_callee_key(listener.name):
        return False
    if may_wait_for_silent_callers(listener):
        return True
    plain = [chain for chain in listener.chains if _takes_any_bytes(chain)]
    if listener.upstream:
        return bool(plain) and any(chain.server_names for chain in listener.chains)
    is_gateway = not listener.name.startswith(naming.PUBLIC_LISTENER)
    if is_gateway and len(plain) < len(listener.chains):  # It is a port for TLS, which some chain passes through.
        return False
    return any(chain.needs_server_name or listener.proxy_protocol for chain in plain)


def _takes_any_bytes(chain: FilterChain) -> bool:
    proxy = chain.proxy
    return isinstance(proxy, TcpProxy) and not (chain.tls or chain.server_names or proxy.by_server_name)


def _split(listener: Listener, logs_server_names: bool) -> Iterator[tuple[Listener, Half]]:
    """Yield the inspecting listener, which must exist first, and the front."""
    relay = FilterChain(TcpProxy((WeightedCluster(naming.inspection_cluster(listener.name)),)), naming.INSPECTION_STATS)
    if listener.is_transparent:
        front, inspected, relays = _split_calls(listener, relay, logs_server_names)
    else:
        front, inspected, relays = (), listener.chains, (relay,)
    name = naming.inspecting_listener(listener.name)
    has_timeout = may_wait_for_silent_callers(listener) or bool(listener.upstream)
    inspecting = replace(listener, name=name, chains=inspected, finds_pods=False, holds_calls=False)
    yield inspecting, Half("inspecting", (), has_timeout)
    yield replace(listener, chains=front), Half("front", relays, has_timeout)


def _split_calls(listener: Listener, relay: FilterChain, logs_server_names: bool) -> tuple[_Chains, _Chains, _Chains]:
    """Return the chains of a transparent proxy's front and inspecting listener, and a `relay` for each destination.

    Only calls whose server name is needed are relayed. The other chains of their ports are in both listeners, and so
    keep their connections when relays come and go.
    """
    named = [chain for chain in listener.chains if chain.server_names]
    relays = [replace(relay, addresses=chain.addresses, port=chain.port, pods=chain.callee) for chain in named]
    if logs_server_names:
        relays.append(replace(relay, port=HTTPS_PORT))
    ports = {HTTPS_PORT, *(chain.port for chain in named)}
    services = {chain.addresses for chain in listener.chains if not chain.port and chain.addresses}
    routed = {chain.addresses for chain in named} & services

    def is_inspected(chain: FilterChain) -> bool:
        return chain.addresses in routed if chain.addresses in services else chain.port in ports

    front = tuple(chain for chain in listener.chains if not (chain.server_names or chain.callee))
    return front, tuple(filter(is_inspected, listener.chains)), tuple(dict.fromkeys(relays))


def _relay_cluster(listener: Listener) -> Cluster:
    """Return the cluster that leads from the front of a listener to the inspecting one."""
    target = Endpoint(naming.inspecting_listener(listener.name), 0)
    return Cluster(naming.inspection_cluster(listener.name), "", "internal", (target,), has_default_limits=False)


def make_front(message: Message, listener: Listener, half: Half, is_counted: bool) -> Listener:
    """Put the relays before the chains of a translated listener, and remove its filters that read; returns its part."""
    for item in [item for item in message.listener_filters if item.name in (PROXY_PROTOCOL, TLS_INSPECTOR)]:
        message.listener_filters.remove(item)
    for relay in reversed(half.relays):
        message.filter_chains.insert(0, _relay_message(relay, listener.port != 0, is_counted))
    if not listener.is_transparent:
        message.stat_prefix = f"front_{_stat_prefix(message, listener)}"
    if not half.has_timeout:
        # Data that arrives with the close would be delayed with it, and in vain. A full buffer ends a read before that.
        message.per_connection_buffer_limit_bytes.value = 1
    return replace(listener, chains=(*half.relays, *listener.chains))


def _relay_message(relay: FilterChain, has_addresses: bool, is_counted: bool) -> Message:
    assert isinstance(relay.proxy, TcpProxy)
    cluster = relay.proxy.clusters[0].cluster
    proxy = tcp_proxy_pb2.TcpProxy(stat_prefix=relay.stat_prefix, cluster=cluster, idle_timeout=duration(0))
    if is_counted:
        report_open_connections(proxy)
    filters = [close_delay.make_filter(PLAIN_TIMEOUT, keeps_empty=False), named_config(TCP_PROXY, proxy)]
    if has_addresses:
        filters.insert(0, detection.addresses_filter())
    message = listener_components_pb2.FilterChain(filters=filters)
    if relay.port:  # Envoy rejects equal chains.
        message.metadata.filter_metadata["lictor.relay"]["destination"] = " ".join((*relay.addresses, str(relay.port)))
    return message


def make_inspecting(message: Message, listener: Listener, half: Half) -> None:
    """Make a translated listener take the connections of its front, as if they came from their callers."""
    if not listener.is_transparent:  # It has all chains, and so keeps the names of the metrics.
        message.stat_prefix = _stat_prefix(message, listener)
    for field, _ in message.ListFields():
        if field.name not in _INTERNAL_FIELDS:
            message.ClearField(field.name)
    message.internal_listener.SetInParent()
    reading = [item for item in message.listener_filters if item.name != ORIGINAL_DST]
    addresses = named_config(ORIGINAL_DST, original_dst_pb2.OriginalDst())
    ordered = listener_pb2.Listener(listener_filters=[addresses, *reading])
    message.ClearField("listener_filters")
    message.MergeFrom(ordered)
    if listener.is_transparent:  # The relays choose the ports.
        message.listener_filters[-1].ClearField("filter_disabled")
    if half.has_timeout:
        message.listener_filters_timeout.CopyFrom(duration(PLAIN_TIMEOUT))
        message.continue_on_listener_filters_timeout = True
    if not message.filter_chains:  # Envoy requires some chain. One without filters closes its connections.
        message.default_filter_chain.SetInParent()
    if not listener.is_transparent:  # That one may be large, and has no rules about callers.
        match_relayed_sources(message)


def _stat_prefix(message: Message, listener: Listener) -> str:
    """Return the name of a listener in Envoy's statistics."""
    host = f"[{listener.address}]" if ":" in listener.address else listener.address
    return str(message.stat_prefix) or (f"{host}_{listener.port}" if listener.port else listener.address)


def match_relayed_sources(message: Message) -> None:
    """Let the rules in a resource find the address of a relayed connection's caller, which Envoy calls direct."""

    def extend(condition: Message) -> bool:
        if condition.DESCRIPTOR.full_name != "envoy.config.rbac.v3.Principal":
            return False
        if not condition.HasField("direct_remote_ip"):
            return False
        block = condition.direct_remote_ip
        ranges = [{"address_prefix": block.address_prefix, "prefix_len": {"value": block.prefix_len.value}}]
        relayed = {"filter_state": {"key": detection.SOURCE, "address_match": {"ranges": ranges}}}
        condition.CopyFrom(type(condition)(or_ids={"ids": [{"direct_remote_ip": block}, relayed]}))
        return True

    change_messages(message, extend, is_outermost_first=False)
