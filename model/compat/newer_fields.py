"""Which writes need which `gossip.consul.LOG_FORMAT`: older servers would silently drop their new fields.

The leader refuses such a write while any server is older (`server.compat.newer_fields`). An older server cannot do
that, so every agent also checks the server to which it sends a write.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from model.codec.wire import Wire, fields_of
from model.compat.consul_support import find_dropped
from model.errors import RpcError
from model.structs.acl import (
    ACLAuthMethod,
    ACLAuthMethodSetRequest,
    ACLBindingRule,
    ACLBindingRuleSetRequest,
    ACLRole,
    ACLRoleSetRequest,
    ACLToken,
    ACLTokenSetRequest,
)
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    APIGatewayTLSConfiguration,
    FileSystemCertificateConfigEntry,
    HTTPFilters,
    HTTPHeaderMatch,
    HTTPRouteConfigEntry,
    HTTPService,
    RetryFilter,
    TCPRouteConfigEntry,
    TCPService,
)
from model.structs.catalog import HealthCheck
from model.structs.catalog_rpc import RegisterRequest
from model.structs.config_entries import (
    GlobalRateLimitConfigEntry,
    LinkedService,
    MeshConfigEntry,
    MeshDirectionalTLSConfig,
    MeshHTTPConfig,
    PassiveHealthCheck,
    PortConfig,
    ServiceConfigEntry,
    UpstreamConfiguration,
)
from model.structs.config_rpc import ConfigEntry, ConfigEntryRequest, kind_of
from model.structs.intentions import Intention, IntentionHTTPHeaderPermission, IntentionRequest
from model.structs.jwt import RemoteJWKS
from model.structs.routing import (
    HTTPMirror,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
    ServiceRouteMatch,
    ServiceSplit,
)
from model.structs.txn import TxnRequest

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
_NEWER_KINDS: dict[type[Wire], int] = {FileSystemCertificateConfigEntry: 2, GlobalRateLimitConfigEntry: 4}
_NEWER_OIDC_KEYS = (
    *("OIDCClientAssertion", "OIDCClientUsePKCE", "OIDCLogoutURL", "OIDCPostLogoutRedirectURIs", "JWKSURL"),
    *("JWKSCACert", "JWTValidationPubKeys", "BoundIssuer", "ExpirationLeeway", "NotBeforeLeeway", "ClockSkewLeeway"),
)
"""Settings of `oidc` auth methods that make servers before `LOG_FORMAT` 5 refuse all logins."""
_WRITTEN_ROWS: dict[type[Wire], Callable[[Any], Iterable[Any]]] = {
    ACLAuthMethodSetRequest: lambda args: (args.auth_method,),
    ACLBindingRuleSetRequest: lambda args: (args.binding_rule,),
    ACLRoleSetRequest: lambda args: (args.role,),
    ACLTokenSetRequest: lambda args: (args.acl_token,),
    ConfigEntryRequest: lambda args: () if args.op.startswith("delete") else (args.entry,),
    IntentionRequest: lambda args: () if args.op == "delete" else (args.intention,),
    RegisterRequest: lambda args: (args.check, *(args.checks or ())),
    TxnRequest: lambda args: (op.check.check for op in args.ops or () if op and op.check),
}
"""For each type of write arguments, a function that returns the rows that may need a newer format."""


class Requirement(NamedTuple):
    """The first `LOG_FORMAT` that has a feature; `what` names the feature, in the plural."""

    what: str
    log_format: int


class NewerField(NamedTuple):
    """A field that is set, and the first `LOG_FORMAT` that has it."""

    name: str
    log_format: int


def find_requirement(row: Any) -> Requirement | None:
    """Return the format that a row needs; None if every release stores it intact."""
    if isinstance(row, HealthCheck):
        return Requirement("checks of the type session", 4) if row.definition.session_name else None
    if isinstance(row, ACLToken | ACLRole):
        return Requirement("templated policies", 2) if row.templated_policies else None
    if isinstance(row, ACLBindingRule):
        is_newer = row.bind_type in ("policy", "templated-policy")
        return Requirement(f'binding rules of type "{row.bind_type}"', 2) if is_newer else None
    if isinstance(row, ACLAuthMethod):
        present = {key.lower() for key in row.config or ()} if row.type == "oidc" else set()
        keys = [key for key in _NEWER_OIDC_KEYS if key.lower() in present]
        return Requirement(f"auth methods with {', '.join(keys)}", 5) if keys else None
    kind_format = _NEWER_KINDS.get(type(row), 0)
    newer = list(newer_fields(row))
    if (log_format := max((field.log_format for field in newer), default=0)) > kind_format:
        return Requirement(f"entries with {', '.join(dict.fromkeys(field.name for field in newer))}", log_format)
    return Requirement(f"entries of the kind {kind_of(row)}", kind_format) if kind_format else None


def check_receiver(args: Wire, find_format: Callable[[], int | None]) -> None:
    """Raise RpcError if the server that is about to receive a call would drop a part of it.

    `find_format` returns that server's format, or None if it is unknown; it is only called for the few writes that
    depend on it. The error names no server, because the caller's token has not been checked yet.
    """
    find_rows = _WRITTEN_ROWS.get(type(args))
    for row in find_rows(args) if find_rows is not None else ():
        requirement = find_requirement(row)
        # Tags do not distinguish Consul's servers from those of the first format.
        if requirement is None and isinstance(row, ConfigEntry | Intention) and (dropped := find_dropped(row)):
            requirement = Requirement(f"entries with {dropped[0]}", 2)
        if requirement is not None and (find_format() or requirement.log_format) < requirement.log_format:
            raise RpcError(f"{requirement.what} need newer servers: upgrade all servers first")


def newer_fields(value: Any) -> Iterator[NewerField]:
    """Yield the newer fields that are set in an entry, or in a part of one."""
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
