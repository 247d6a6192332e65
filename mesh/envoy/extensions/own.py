"""Applies the extensions lictor/… to Envoy's resources."""

from typing import Any

from envoy.extensions.filters.http.cors.v3 import cors_pb2
from envoy.extensions.filters.http.local_ratelimit.v3 import local_rate_limit_pb2

from mesh.envoy.extensions.filters import ROUTER, add_http_filter, position_before
from mesh.envoy.http.route_filters import CORS, FAULT, RBAC, SESSION, fault_config, fraction, session_config
from mesh.envoy.messages import Message, duration, named_config, pack
from mesh.extensions import own
from mesh.snapshot.requests import Fault, Persistence
from model.go.durations import SECOND


def _add_http_filter(listener: Message, name: str, config: Message) -> None:
    """Insert an HTTP filter. Raises ValueError for a listener without HTTP."""
    if not add_http_filter(listener, named_config(name, config), position_before(ROUTER)):
        raise ValueError("the service does not speak HTTP")


def add_fault(listener: Message, arguments: own.Fault) -> None:
    """Delay or abort requests."""
    config = fault_config(Fault(arguments.delay / SECOND, arguments.percent, arguments.status, arguments.percent))
    if arguments.header is not None:
        condition: dict[str, Any] = {"present_match": True}
        if arguments.header.value:
            condition = {"string_match": {"exact": arguments.header.value}}
        config.headers.add(name=arguments.header.name, **condition)
    _add_http_filter(listener, FAULT, config)


def add_rate_limit(listener: Message, arguments: own.RateLimit) -> None:
    """Reject requests above a rate."""
    always = {"default_value": {"numerator": 100}}
    config = local_rate_limit_pb2.LocalRateLimit(
        stat_prefix="rate_limit",
        token_bucket={
            "max_tokens": arguments.burst or arguments.requests,
            "tokens_per_fill": {"value": arguments.requests},
            "fill_interval": duration(arguments.per / SECOND),
        },
        filter_enabled=always,
        filter_enforced=always,
    )
    _add_http_filter(listener, "envoy.filters.http.local_ratelimit", config)


def add_stickiness(listener: Message, arguments: own.Sticky) -> None:
    """Pin clients to their instances."""
    config = session_config(Persistence(arguments.cookie, lifetime=arguments.lifetime / SECOND))
    _add_http_filter(listener, SESSION, config)


def add_mirror(table: Message, arguments: own.Mirror, cluster: str) -> None:
    """Mirror requests to a second service. Raises ValueError when that is unknown."""
    if not cluster:
        raise ValueError(f'"{arguments.service}" cannot be reached')
    for host in table.virtual_hosts:
        for route in (route for route in host.routes if route.HasField("route")):  # Others respond themselves.
            share = {"default_value": fraction(arguments.percent)}
            route.route.request_mirror_policies.add(cluster=cluster, runtime_fraction=share)


def set_limits(cluster: Message, arguments: own.Limits) -> None:
    """Limit concurrent connections and requests."""
    thresholds = cluster.circuit_breakers.thresholds
    limits = thresholds[0] if thresholds else thresholds.add()
    bounds = {
        "max_connections": arguments.max_connections,
        "max_pending_requests": arguments.max_pending_requests,
        "max_requests": arguments.max_requests,
    }
    for field, value in bounds.items():
        if value:
            getattr(limits, field).value = value
        elif arguments.subset:
            limits.ClearField(field)


def set_outlier_detection(cluster: Message, arguments: own.Ejection) -> None:
    """Eject failing instances."""
    outliers = cluster.outlier_detection
    for field in ("max_ejection_percent", "interval", "base_ejection_time") if arguments.subset else ():
        outliers.ClearField(field)
    outliers.consecutive_5xx.value = arguments.failures
    outliers.enforcing_consecutive_5xx.value = 100
    if arguments.max_percent:
        outliers.max_ejection_percent.value = arguments.max_percent
    if arguments.interval:
        outliers.interval.CopyFrom(duration(arguments.interval / SECOND))
    if arguments.time:
        outliers.base_ejection_time.CopyFrom(duration(arguments.time / SECOND))


def add_cors_filter(listener: Message) -> None:
    """Respond to preflight requests of browsers, before access control."""
    if not add_http_filter(listener, named_config(CORS, cors_pb2.Cors()), position_before(RBAC)):
        raise ValueError("the service does not speak HTTP")


def set_cors_policy(table: Message, arguments: own.Cors) -> None:
    """Set the allowed origins, methods and headers."""
    origins = [
        {"exact": item} if (expression := own.parse_expression(item)) is None else {"safe_regex": {"regex": expression}}
        for item in arguments.origins or ()
    ]
    policy = cors_pb2.CorsPolicy(
        allow_origin_string_match=[
            {"safe_regex": {"regex": ".*"}} if item == {"exact": "*"} else item for item in origins
        ],
        allow_methods=",".join(arguments.methods or ()),
        allow_headers=",".join(arguments.headers or ()),
        expose_headers=",".join(arguments.expose_headers or ()),
        max_age=str(arguments.max_age // SECOND) if arguments.max_age else "",
        # Entries from before this was validated may have both.
        allow_credentials={"value": arguments.credentials and not arguments.allows_all_sites()},
    )
    for host in table.virtual_hosts:
        host.typed_per_filter_config[CORS].CopyFrom(pack(policy))


def set_retry_budget(cluster: Message, arguments: own.RetryBudget) -> None:
    """Limit retries by the number of concurrent requests."""
    thresholds = cluster.circuit_breakers.thresholds
    limits = thresholds[0] if thresholds else thresholds.add()
    limits.retry_budget.budget_percent.value = arguments.percent
    limits.retry_budget.min_retry_concurrency.value = arguments.at_least


def set_slow_start(cluster: Message, arguments: own.SlowStart) -> None:
    """Raise the share of new endpoints over time; not possible with hash-based balancing."""
    policy = cluster.lb_policy
    if policy == cluster.LEAST_REQUEST:
        config = cluster.least_request_lb_config
    elif policy == cluster.ROUND_ROBIN:
        config = cluster.round_robin_lb_config
    else:
        raise ValueError("only the load balancers round_robin and least_request support slow start")
    config.slow_start_config.slow_start_window.CopyFrom(duration(arguments.window / SECOND))
