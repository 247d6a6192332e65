"""Applies the extensions lictor/… to Envoy's resources."""

from typing import Any

from envoy.extensions.filters.http.cors.v3 import cors_pb2
from envoy.extensions.filters.http.local_ratelimit.v3 import local_rate_limit_pb2

from mesh.envoy.extensions.filters import ROUTER, add_http_filter, position_before
from mesh.envoy.http.route_filters import CORS, FAULT, RBAC, fault_config
from mesh.envoy.messages import Message, duration, named_config, pack
from mesh.extensions import own
from mesh.requests import Fault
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
