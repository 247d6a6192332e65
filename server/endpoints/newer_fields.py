"""Fields of configuration entries that the servers of earlier releases drop from the log.

While there is such a server, an entry must not have them: it would be another entry there, and also here after that
server has led or sent its snapshot.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from model.codec import Wire, fields_of
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    APIGatewayTLSConfiguration,
    HTTPFilters,
    HTTPHeaderMatch,
    HTTPRouteConfigEntry,
    HTTPService,
    RetryFilter,
    TCPRouteConfigEntry,
    TCPService,
)
from model.structs.config_entries import (
    LinkedService,
    MeshConfigEntry,
    MeshDirectionalTLSConfig,
    MeshHTTPConfig,
    PassiveHealthCheck,
    PortConfig,
    ServiceConfigEntry,
    UpstreamConfiguration,
)
from model.structs.intentions import IntentionHTTPHeaderPermission
from model.structs.jwt import RemoteJWKS
from model.structs.routing import (
    HTTPMirror,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
    ServiceRouteMatch,
    ServiceSplit,
)
from server.endpoints.context import Context, require_current_servers

_NEWER: dict[type[Wire], dict[str, int]] = {
    MeshDirectionalTLSConfig: {"ecdh_curves": 3},
    MeshHTTPConfig: {"incoming": 3},
    PassiveHealthCheck: dict.fromkeys(
        ("consecutive_5xx", "consecutive_gateway_failure", "enforcing_consecutive_gateway_failure"), 3
    ),
    APIGatewayConfigEntry: {"tls": 3, "defaults": 3, "client_certificate": 5},
    APIGatewayListener: {"max_request_headers_kb": 3, "default": 5, "override": 5},
    HTTPHeaderMatch: {"invert": 3},
    ServiceRouteHTTPMatch: {"case_insensitive": 3},
    HTTPService: {"limits": 3, "tls": 5},
    TCPService: {"limits": 3},
    HTTPFilters: {"cors": 4, "jwt": 5, "fault": 5, "session_persistence": 5},
    IntentionHTTPHeaderPermission: {"contains": 4, "ignore_case": 4},
    LinkedService: {"disable_auto_host_rewrite": 4},
    MeshConfigEntry: {"validate_clusters": 4},
    RemoteJWKS: {"use_sni": 4},
    ServiceConfigEntry: {"max_request_headers_kb": 4},
    APIGatewayTLSConfiguration: {"client_validation": 5},
    HTTPMirror: {"tls": 5},
    HTTPRouteConfigEntry: {"ordered": 5},
    RetryFilter: {"backoff": 5},
    ServiceRouteDestination: dict.fromkeys(("fault", "port", "retry_backoff", "session_persistence"), 5),
    ServiceRouteMatch: {"port": 5, "dialed_port": 5},
    ServiceSplit: {"port": 5},
    TCPRouteConfigEntry: {"protocol": 5},
    UpstreamConfiguration: {"routers": 5},
}
"""By type and field, the first `gossip.consul.LOG_FORMAT` that has it."""
_NEWER_PROTOCOLS = {"http2": 3, "grpc": 3, "udp": 5}
"""The same for the listeners of API gateways."""


class NewerField(NamedTuple):
    """A field that is set, and the first `LOG_FORMAT` that has it."""

    name: str
    log_format: int


def require_known_fields(context: Context, value: Any) -> None:
    """Raise RpcError if a server here would drop a field of an entry, or of a part of one."""
    if newer := list(newer_fields(value)):
        names = ", ".join(dict.fromkeys(field.name for field in newer))
        require_current_servers(context, f"entries with {names}", max(field.log_format for field in newer))


def newer_fields(value: Any) -> Iterator[NewerField]:
    """Yield such fields that are set in an entry, or in a part of one."""
    if isinstance(value, list):
        for item in value:
            yield from newer_fields(item)
    elif isinstance(value, Wire):
        if isinstance(value, APIGatewayListener) and value.protocol in _NEWER_PROTOCOLS:
            yield NewerField(f"listeners for {value.protocol}", _NEWER_PROTOCOLS[value.protocol])
        if isinstance(value, PortConfig) and value.protocol == "udp":
            yield NewerField("ports for udp", 5)
        newer = _NEWER.get(type(value), {})
        for field in fields_of(type(value)):
            item = getattr(value, field.attribute)
            if field.attribute in newer and item:
                yield NewerField(field.name, newer[field.attribute])
            elif isinstance(item, list | Wire):
                yield from newer_fields(item)
