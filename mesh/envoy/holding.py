"""The way from a listener that holds calls to the listener of a callee; see `mesh.envoy.first_calls`.

The *holding chain* names a cluster, the *gate*, by the key that the tables have for the dialed address. If Envoy lacks
that cluster, it requests it on its stream. The gate leads to the callee's listener. Until that is ready, connecting
fails and is repeated, without reading from the caller. Neither the chain nor a gate ever changes.
"""

import functools

from envoy.config.listener.v3 import listener_components_pb2
from envoy.config.metrics.v3 import stats_pb2
from envoy.extensions.filters.network.set_filter_state.v3 import set_filter_state_pb2
from envoy.extensions.filters.network.tcp_proxy.v3 import tcp_proxy_pb2
from msgspec.structs import replace

from mesh import naming
from mesh.envoy import detection, pod_directory
from mesh.envoy.clusters import cluster_message
from mesh.envoy.extensions.filters import TCP_PROXY
from mesh.envoy.messages import ADS, Message, duration, encode_resource, named_config, pack, unpack
from mesh.envoy.resource import Resource
from mesh.snapshot.parts import Cluster, FilterChain, Listener, TcpProxy

GATE_TIMEOUT = 15.0
"""Seconds for which a connection waits for its gate. Envoy gives up then, whatever is set."""
_FIRST_PAUSE, _LONGEST_PAUSE, _ATTEMPTS = 0.002, 1.0, 130
"""Envoy doubles the pause, and waits for a random part of it. So a connection waits a minute for the listener."""
_GATE_STATS = stats_pb2.StatsMatcher(inclusion_list={"patterns": [{"suffix": "upstream_cx_connect_attempts_exceeded"}]})
"""The only metric of gates, which they share. Their failed attempts are no failures."""


def add_holding_chain(message: Message, listener: Listener) -> Listener:
    """Put the holding chain before those of a translated listener; returns its part.

    It gets no extensions and no logs: those are in the chains that it leads to.
    """
    for chain, translated in zip(listener.chains, message.filter_chains, strict=True):
        if chain.stat_prefix == naming.FORBIDDEN_ROUTES:
            _close_after_response(translated.filters[-1].typed_config)
    message.filter_chains.insert(0, _holding_chain())
    return replace(listener, chains=(FilterChain(TcpProxy(), naming.HOLDING_STATS), *listener.chains))


def _close_after_response(packed: Message) -> None:
    """A chain whose addresses are in the tables stays when one of them is allowed again, and so would its callers."""
    manager = unpack(packed)
    manager.common_http_protocol_options.max_requests_per_connection.value = 1
    packed.CopyFrom(pack(manager))


@functools.cache
def _holding_chain() -> Message:
    gate = naming.callee_name(f"%FILTER_STATE({pod_directory.SERVICE}:PLAIN)%")
    choice = {"object_key": "envoy.tcp_proxy.cluster", "format_string": {"text_format_source": {"inline_string": gate}}}
    proxy = tcp_proxy_pb2.TcpProxy(
        stat_prefix=naming.HOLDING_STATS,
        cluster=naming.CALLEE_STATS,
        on_demand={"odcds_config": ADS, "timeout": duration(GATE_TIMEOUT)},
        max_connect_attempts={"value": _ATTEMPTS},
        backoff_options={"base_interval": duration(_FIRST_PAUSE), "max_interval": duration(_LONGEST_PAUSE)},
        idle_timeout=duration(0),
    )
    filters = [
        detection.addresses_filter(),
        named_config("lictor.gate", set_filter_state_pb2.Config(on_new_connection=[choice])),
        named_config(TCP_PROXY, proxy),
    ]
    return listener_components_pb2.FilterChain(filters=filters)


@functools.lru_cache(16_384)
def translate_gate(key: str) -> Resource:
    """Return the cluster that leads to the listener of a callee."""
    name = naming.callee_name(key)
    message = cluster_message(Cluster(name, discovery="internal", has_default_limits=False))
    message.alt_stat_name = naming.HOLDING_STATS
    message.metadata.typed_filter_metadata["envoy.stats_matcher"].CopyFrom(pack(_GATE_STATS))
    return encode_resource(name, message)


def make_internal(message: Message) -> None:
    """Make a translated listener take the connections of the gate with its name."""
    message.ClearField("address")
    message.internal_listener.SetInParent()
    message.stat_prefix = naming.CALLEE_STATS
