"""The way from a listener that holds calls to the listener of a callee; see `mesh.envoy.first_calls`.

The *holding chain* names a cluster, the *gate*, by the key that the tables have for the dialed address. If Envoy lacks
that cluster, it requests it on its stream. The gate leads to the callee's listener. Until that is ready, connecting
fails and is repeated, without reading from the caller. A gate never changes.

Connecting also fails if the callee closes the connection at once, as for a TCP service without a healthy instance. That
must not be repeated, or the caller would hang, and its data arrive after it has given up. So the chains that may do so
begin with a short delay, after which the holding chain is connected. `accept_delay.wat` is the source of that filter.
"""

import functools
from pathlib import Path

from envoy.config.accesslog.v3 import accesslog_pb2
from envoy.config.listener.v3 import listener_components_pb2
from envoy.config.metrics.v3 import stats_pb2
from envoy.extensions.filters.network.set_filter_state.v3 import set_filter_state_pb2
from envoy.extensions.filters.network.tcp_proxy.v3 import tcp_proxy_pb2
from envoy.extensions.filters.network.wasm.v3 import wasm_pb2 as network_wasm_pb2
from envoy.extensions.wasm.v3 import wasm_pb2
from msgspec.structs import replace

from mesh import naming
from mesh.envoy import detection, pod_directory
from mesh.envoy.clusters import cluster_message
from mesh.envoy.extensions.filters import TCP_PROXY
from mesh.envoy.extensions.upstreams import extend_cluster
from mesh.envoy.logs import access_logs
from mesh.envoy.messages import ADS, Message, duration, encode_resource, named_config, pack, unpack
from mesh.envoy.resource import Resource
from mesh.envoy.versions import WASM_RUNTIME
from mesh.snapshot.parts import AccessLog, Cluster, FilterChain, Listener, TcpProxy

DELAY_FILTER = "lictor.accept_delay"
DELAY_MODULE = Path(__file__).with_name("accept_delay.wasm")
GATE_TIMEOUT = 15.0
"""Seconds for which a connection waits for its gate. Envoy gives up then, whatever is set."""
_FIRST_PAUSE, _LONGEST_PAUSE, _ATTEMPTS = 0.002, 1.0, 130
"""Envoy doubles the pause, and waits for a random part of it. So a connection waits a minute for the listener."""
_GATE_STATS = stats_pb2.StatsMatcher(inclusion_list={"patterns": [{"suffix": "upstream_cx_connect_attempts_exceeded"}]})
"""The only metric of gates, which they share. Their failed attempts are no failures."""
_GAVE_UP = {"response_flag_filter": {"flags": ["NC", "URX"]}}
"""Selects the connections that got no gate, or no listener."""
_NEVER_CLOSING = (".HttpConnectionManager", ".set_filter_state.v3.Config")
"""The types of the filters that close no connection before it has sent something."""


def add_holding_chain(message: Message, listener: Listener, log: AccessLog | None) -> Listener:
    """Put the holding chain before those of a translated listener; returns its part.

    It gets no extensions, and logs only its own failures: all else is in the chains that it leads to.
    """
    for chain, translated in zip(listener.chains, message.filter_chains, strict=True):
        if chain.stat_prefix == naming.FORBIDDEN_ROUTES:
            _close_after_response(translated.filters[-1].typed_config)
    message.filter_chains.insert(0, _holding_chain(log))
    return replace(listener, chains=(FilterChain(TcpProxy(), naming.HOLDING_STATS), *listener.chains))


def _close_after_response(packed: Message) -> None:
    """A chain whose addresses are in the tables stays when one of them is allowed again, and so would its callers."""
    manager = unpack(packed)
    manager.common_http_protocol_options.max_requests_per_connection.value = 1
    packed.CopyFrom(pack(manager))


@functools.lru_cache(16)
def _holding_chain(log: AccessLog | None) -> Message:
    gate = naming.callee_name(f"%FILTER_STATE({pod_directory.SERVICE}:PLAIN)%")
    choice = {"object_key": "envoy.tcp_proxy.cluster", "format_string": {"text_format_source": {"inline_string": gate}}}
    proxy = tcp_proxy_pb2.TcpProxy(
        stat_prefix=naming.HOLDING_STATS,
        cluster=naming.CALLEE_STATS,
        on_demand={"odcds_config": ADS, "timeout": duration(GATE_TIMEOUT)},
        max_connect_attempts={"value": _ATTEMPTS},
        backoff_options={"base_interval": duration(_FIRST_PAUSE), "max_interval": duration(_LONGEST_PAUSE)},
        idle_timeout=duration(0),
        access_log=access_logs(log),
    )
    for item in proxy.access_log:
        item.filter.CopyFrom(accesslog_pb2.AccessLogFilter(**_GAVE_UP))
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
    cluster = Cluster(name, discovery="internal", has_default_limits=False)
    message = cluster_message(cluster)
    extend_cluster(message, cluster, "")
    message.alt_stat_name = naming.HOLDING_STATS
    message.metadata.typed_filter_metadata["envoy.stats_matcher"].CopyFrom(pack(_GATE_STATS))
    return encode_resource(name, message)


def make_internal(message: Message) -> None:
    """Make a translated listener take the connections of the gate with its name."""
    message.ClearField("address")
    message.internal_listener.SetInParent()
    message.stat_prefix = naming.CALLEE_STATS


def delay_closing_chains(message: Message) -> None:
    """Put the delay before those chains of a callee's listener that may close a new connection at once."""
    for chain in (*message.filter_chains, message.default_filter_chain):
        if not all(item.typed_config.type_url.endswith(_NEVER_CLOSING) for item in chain.filters):
            chain.filters.insert(0, _delay_filter())


def delay_unmatched(message: Message) -> None:
    """Do the same for the connections that match no chain, once the default chain is among the others."""
    filters = message.default_filter_chain.filters
    if not filters:
        filters.add(**named_config(TCP_PROXY, tcp_proxy_pb2.TcpProxy(stat_prefix="no_filter_chain", cluster="")))
    filters.insert(0, _delay_filter())


@functools.cache
def _delay_filter() -> Message:
    config = wasm_pb2.PluginConfig(
        name="accept_delay",
        vm_config={"runtime": WASM_RUNTIME, "code": {"local": {"inline_bytes": DELAY_MODULE.read_bytes()}}},
        failure_policy=wasm_pb2.FAIL_OPEN,  # It decides about no access.
    )
    return listener_components_pb2.Filter(**named_config(DELAY_FILTER, network_wasm_pb2.Wasm(config=config)))
