"""Rewrites resources for Envoys that predate some of their fields.

An Envoy ignores an unknown field, which may leave a rule without effect, or rejects the whole resource for it. So the
other modules write the current API, and `_CHANGES` lists everything in it that is newer than `MIN_RELEASE`: each is
replaced by an equivalent, or dropped if that does not widen access, or else makes its resource unusable.

`tests/mesh/envoy/fields.txt` has the first release of every field that lictor sends.
"""

from collections.abc import Callable
from typing import NamedTuple

from mesh.envoy import detection, pod_addresses, pod_directory
from mesh.envoy.extensions.filters import terminates_tunnels
from mesh.envoy.http.route_filters import CORS
from mesh.envoy.messages import Message, change_messages, unpack
from mesh.envoy.versions import ADDRESS_TABLES, Release, describe_requirement


class _Change(NamedTuple):
    """A feature of one type of message that was introduced in some release.

    `is_used` finds it in a message. `rewrite` removes it; without one the resource cannot be used. Unless the result
    `is_equivalent`, the proxy has a problem.
    """

    release: Release
    feature: str
    is_used: Callable[[Message], object]
    rewrite: Callable[[Message], None] | None = None
    is_equivalent: bool = True


def downgrade(message: Message, release: Release) -> tuple[str, ...]:
    """Change a resource for a release of Envoy; returns the features that it loses.

    Raises ValueError if the resource must not be used without one of them.
    """
    if release >= _NEWEST_CHANGE:
        return ()
    lost: list[str] = []

    def rewrite(item: Message) -> bool:
        is_changed = False
        for change in _CHANGES.get(item.DESCRIPTOR.full_name, ()):
            if release < change.release and change.is_used(item):
                problem = describe_requirement(change.feature, change.release)
                if change.rewrite is None:
                    raise ValueError(problem)
                change.rewrite(item)
                is_changed = True
                if not change.is_equivalent:
                    lost.append(problem)
        return is_changed

    change_messages(message, rewrite, is_outermost_first=True)
    return tuple(dict.fromkeys(lost))


def _has(field: str) -> Callable[[Message], object]:
    return lambda message: message.HasField(field)


def _clear(field: str) -> Callable[[Message], None]:
    return lambda message: message.ClearField(field)


def _use_plain_metadata(condition: Message) -> None:
    if condition.sourced_metadata.metadata_source:
        raise ValueError(describe_requirement("a rule about a route's metadata", (1, 33)))
    matcher = condition.sourced_metadata.metadata_matcher.SerializeToString()
    condition.metadata.ParseFromString(matcher)


def _move_settings_to_hosts(table: Message) -> None:
    for name, settings in table.typed_per_filter_config.items():
        for host in table.virtual_hosts:
            if name not in host.typed_per_filter_config:
                host.typed_per_filter_config[name].CopyFrom(settings)
    table.ClearField("typed_per_filter_config")


def _use_append_flag(option: Message) -> None:
    if option.append_action != option.OVERWRITE_IF_EXISTS_OR_ADD:
        raise ValueError(describe_requirement("a conditional header", (1, 24)))
    option.ClearField("append_action")
    option.append.value = False


def _move_allowed_headers(config: Message) -> None:
    if not config.HasField("http_service"):
        raise ValueError(describe_requirement("a choice of headers for gRPC authorization", (1, 25)))
    config.http_service.authorization_request.allowed_headers.CopyFrom(config.allowed_headers)
    config.ClearField("allowed_headers")


def _blocks_other_preflights(route: Message) -> bool:
    if CORS not in route.typed_per_filter_config:
        return False
    policy = unpack(route.typed_per_filter_config[CORS])
    return bool(policy.HasField("forward_not_matching_preflights") and not policy.forward_not_matching_preflights.value)


def _add_preflight_routes(host: Message) -> None:
    """Before each CORS route, insert one that answers preflight requests from disallowed origins."""
    routes = list(host.routes)
    del host.routes[:]
    for route in routes:
        if _blocks_other_preflights(route):
            headers = host.routes.add(match=route.match, direct_response={"status": 200}).match.headers
            headers.add(name=":method", string_match={"exact": "OPTIONS"})
            for name in ("origin", "access-control-request-method"):
                headers.add(name=name, present_match=True)
            for origin in unpack(route.typed_per_filter_config[CORS]).allow_origin_string_match:
                headers.add(name="origin", string_match=origin, invert_match=True)
        host.routes.append(route)


def _remove_tunnel_chains(listener: Message) -> None:
    for chain in list(filter(terminates_tunnels, listener.filter_chains)):
        listener.filter_chains.remove(chain)


def _find_caller_filters(chain: Message) -> list[Message]:
    return [item for item in chain.filters if item.name == detection.CALLER]


def _remove_caller_filters(chain: Message) -> None:
    for item in _find_caller_filters(chain):
        chain.filters.remove(item)


def _find_pod_filters(listener: Message) -> list[Message]:
    return [item for item in listener.listener_filters if item.name.startswith(pod_directory.SERVICE)]


def _remove_pod_filters(listener: Message) -> None:
    for item in _find_pod_filters(listener):
        listener.listener_filters.remove(item)
    matcher = listener.filter_chain_matcher
    if matcher.matcher_tree.input.name == pod_directory.SERVICE:  # The choice among the other chains remains.
        others = matcher.on_no_match
        rest = others.matcher if others.HasField("matcher") else type(matcher)(on_no_match=others)
        matcher.ParseFromString(rest.SerializeToString(deterministic=True))


def _sends_spans_by_http(tracing: Message) -> bool:
    config = tracing.provider.typed_config
    return bool(config.TypeName().endswith(".OpenTelemetryConfig") and unpack(config).HasField("http_service"))


def _hashes_by_own_policies(cluster: Message) -> bool:
    configs = (policy.typed_extension_config.typed_config for policy in cluster.load_balancing_policy.policies)
    return any(
        unpack(config).consistent_hashing_lb_config.hash_policy
        for config in configs
        if config.TypeName().endswith((".RingHash", ".Maglev"))
    )


_SOURCED_METADATA = _Change((1, 33), "sourced_metadata", _has("sourced_metadata"), _use_plain_metadata)
_UDP = "UDP between sidecars"
_FILTERS = "envoy.extensions.filters."
_CHANGES: dict[str, tuple[_Change, ...]] = {
    "envoy.config.cluster.v3.CircuitBreakers.Thresholds.RetryBudget": (
        _Change(
            (1, 39),
            "the interval of a retry budget",
            # `HasField` raises with xds-protos 1.85, which lacks the field.
            lambda budget: any(field.name == "budget_interval" for field, _ in budget.ListFields()),
            _clear("budget_interval"),
            is_equivalent=False,
        ),
    ),
    "envoy.config.cluster.v3.Cluster": (
        _Change(
            (1, 35),
            "a subset's own hash policy",
            _hashes_by_own_policies,
            _clear("load_balancing_policy"),
            is_equivalent=False,
        ),
    ),
    "envoy.config.cluster.v3.Cluster.OriginalDstLbConfig": (
        _Change((1, 25), "a target port without a resolution", _has("upstream_port_override")),
    ),
    "envoy.config.core.v3.HeaderValueOption": (
        _Change((1, 24), "append_action", lambda option: option.append_action, _use_append_flag),
    ),
    "envoy.config.core.v3.Http1ProtocolOptions": (
        _Change(
            (1, 34), "ignoring upgrades", lambda item: item.ignore_http_11_upgrade, _clear("ignore_http_11_upgrade")
        ),
    ),
    "envoy.config.endpoint.v3.Endpoint": (
        _Change(
            (1, 28),
            "reaching a program that listens only on its Pod's address",
            lambda endpoint: endpoint.additional_addresses,
            _clear("additional_addresses"),
            is_equivalent=False,
        ),
    ),
    "envoy.config.listener.v3.FilterChain": (
        _Change((1, 40), "counting recognized requests", _find_caller_filters, _remove_caller_filters),
        _Change(
            (1, 28),
            "calling a port at which another namespace asks for TLS",
            lambda chain: any(item.name == detection.DESTINATION_FILTER for item in chain.filters),
            _clear("filters"),
            is_equivalent=False,
        ),
        _Change(
            (1, 28),
            "calling a Pod's own address",
            lambda chain: any(item.name == pod_addresses.FILTER for item in chain.filters),
            _clear("filters"),
            is_equivalent=False,
        ),
    ),
    "envoy.config.listener.v3.Listener": (
        _Change(
            ADDRESS_TABLES, "calling a Pod's own address", _find_pod_filters, _remove_pod_filters, is_equivalent=False
        ),
        _Change(
            (1, 28),
            _UDP,
            lambda listener: any(map(terminates_tunnels, listener.filter_chains)),
            _remove_tunnel_chains,
            is_equivalent=False,
        ),
    ),
    "envoy.config.rbac.v3.Permission": (_SOURCED_METADATA,),
    "envoy.config.rbac.v3.Principal": (_SOURCED_METADATA,),
    "envoy.config.route.v3.RouteConfiguration": (
        _Change((1, 24), "settings of a table", lambda table: table.typed_per_filter_config, _move_settings_to_hosts),
    ),
    "envoy.config.route.v3.VirtualHost": (
        _Change((1, 30), "CORS", lambda host: any(map(_blocks_other_preflights, host.routes)), _add_preflight_routes),
    ),
    f"{_FILTERS}http.cors.v3.CorsPolicy": (
        _Change((1, 24), "CORS", lambda _: True),
        _Change((1, 30), "CORS", _has("forward_not_matching_preflights"), _clear("forward_not_matching_preflights")),
    ),
    f"{_FILTERS}http.ext_authz.v3.ExtAuthz": (
        _Change((1, 25), "allowed_headers", _has("allowed_headers"), _move_allowed_headers),
    ),
    f"{_FILTERS}network.http_connection_manager.v3.HttpConnectionManager.Tracing": (
        _Change((1, 28), "tracing with OpenTelemetry", _sends_spans_by_http, _clear("provider"), is_equivalent=False),
    ),
    f"{_FILTERS}network.tcp_proxy.v3.TcpProxy": (
        _Change(
            (1, 37), "upstream_connect_mode", lambda proxy: proxy.upstream_connect_mode, _clear("upstream_connect_mode")
        ),
        _Change((1, 37), "max_early_data_bytes", _has("max_early_data_bytes"), _clear("max_early_data_bytes")),
    ),
    f"{_FILTERS}udp.udp_proxy.v3.UdpProxyConfig": (_Change((1, 28), _UDP, _has("tunneling_config")),),
    "envoy.extensions.http.stateful_session.header.v3.HeaderBasedSessionState": (
        _Change((1, 24), "session persistence by a header", lambda _: True),
    ),
    "envoy.type.matcher.v3.ValueMatcher": (_Change((1, 29), "a choice of values (or_match)", _has("or_match")),),
}
"""By the type of message."""
_NEWEST_CHANGE = max(change.release for changes in _CHANGES.values() for change in changes)
