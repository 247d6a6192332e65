"""Which writes need which `LogFormat`: older servers would silently drop their new fields.

The leader refuses such a write while any server is older (`server.compat.newer_fields`). An older server cannot do
that, so every agent also checks the server to which it sends a write.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from model.codec.wire import Wire, fields_of
from model.compat.consul_support import find_dropped
from model.compat.log_formats import LogFormat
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
    HTTPPathMatch,
    HTTPRouteConfigEntry,
    HTTPService,
    RetryFilter,
    TCPRouteConfigEntry,
    TCPService,
    URLRewrite,
)
from model.structs.catalog import HealthCheck
from model.structs.catalog_rpc import RegisterRequest
from model.structs.config_entries import (
    ExternalPort,
    ExternalTLS,
    GlobalRateLimitConfigEntry,
    IngressGatewayConfigEntry,
    LinkedService,
    MeshConfigEntry,
    MeshDirectionalTLSConfig,
    MeshHTTPConfig,
    PassiveHealthCheck,
    PortConfig,
    SamenessGroupConfigEntry,
    ServiceConfigEntry,
    TrustDomainConfigEntry,
    UpstreamConfiguration,
)
from model.structs.config_rpc import ConfigEntry, ConfigEntryRequest, kind_of
from model.structs.intentions import Intention, IntentionHTTPHeaderPermission, IntentionRequest, SourceIntention
from model.structs.jwt import JWTProviderConfigEntry, RemoteJWKS
from model.structs.namespace import NamespaceQuotas, NamespaceRequest
from model.structs.routing import (
    BackendTLS,
    HTTPCors,
    HTTPFault,
    HTTPMirror,
    ServiceResolverConfigEntry,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
    ServiceRouteMatch,
    ServiceSplit,
)
from model.structs.txn import TxnRequest
from model.structs.workload_policy import PolicyMutualTLS, WorkloadPolicyConfigEntry

_FIELDS: dict[LogFormat, dict[type[Wire], tuple[str, ...]]] = {
    LogFormat.RELEASE_0_3: {
        MeshDirectionalTLSConfig: ("ecdh_curves",),
        MeshHTTPConfig: ("incoming",),
        PassiveHealthCheck: ("consecutive_5xx", "consecutive_gateway_failure", "enforcing_consecutive_gateway_failure"),
        APIGatewayConfigEntry: ("tls", "defaults"),
        APIGatewayListener: ("max_request_headers_kb",),
        HTTPHeaderMatch: ("invert",),
        ServiceRouteHTTPMatch: ("case_insensitive",),
        HTTPService: ("limits",),
        TCPService: ("limits",),
    },
    LogFormat.RELEASE_0_4: {
        HTTPFilters: ("cors",),
        IntentionHTTPHeaderPermission: ("contains", "ignore_case"),
        LinkedService: ("disable_auto_host_rewrite",),
        MeshConfigEntry: ("validate_clusters",),
        RemoteJWKS: ("use_sni",),
        ServiceConfigEntry: ("max_request_headers_kb",),
    },
    LogFormat.RELEASE_0_5: {
        APIGatewayConfigEntry: ("client_certificate",),
        APIGatewayListener: ("default", "override"),
        HTTPService: ("tls",),
        HTTPFilters: ("jwt", "fault", "session_persistence"),
        APIGatewayTLSConfiguration: ("client_validation",),
        HTTPMirror: ("tls",),
        HTTPRouteConfigEntry: ("ordered",),
        RetryFilter: ("backoff",),
        ServiceRouteDestination: ("fault", "port", "retry_backoff", "session_persistence"),
        ServiceRouteMatch: ("port", "dialed_port"),
        ServiceSplit: ("port",),
        TCPRouteConfigEntry: ("protocol",),
        UpstreamConfiguration: ("routers",),
    },
    LogFormat.RELEASE_0_7: {
        JWTProviderConfigEntry: ("claim_headers",),
        APIGatewayConfigEntry: ("client_address",),
        IngressGatewayConfigEntry: ("client_address",),
        Intention: ("audit",),
        SourceIntention: ("audit",),
        LinkedService: ("external",),
        ServiceConfigEntry: ("declared",),
        MeshConfigEntry: ("client_address",),
        HTTPCors: ("forward_preflights", "origin_patterns"),
        HTTPFault: ("grpc_status",),
        HTTPHeaderMatch: ("claim",),
        HTTPService: ("as_http",),
        ServiceResolverConfigEntry: ("tcp_routes",),
        ServiceRouteDestination: ("cors", "regex_rewrite"),
        ServiceRouteMatch: ("callers",),
        TCPRouteConfigEntry: ("ports",),
        URLRewrite: ("regex",),
    },
    LogFormat.RELEASE_0_8: {
        HTTPPathMatch: ("case_insensitive",),
        JWTProviderConfigEntry: ("forward_token",),
        PolicyMutualTLS: ("inherit",),
    },
    LogFormat.RELEASE_0_9: {
        BackendTLS: ("insecure_skip_verify", "http2"),
        ExternalPort: ("tls_port", "tls_subset"),
        ExternalTLS: ("export_to", "lent_to", "spares_services"),
    },
}
"""The fields that each format has added."""
_NEWER = {
    cls: {name: log_format for log_format, added in _FIELDS.items() for name in added.get(cls, ())}
    for cls in {cls for added in _FIELDS.values() for cls in added}
}
"""By type and field, the first format that has it."""
_NEWER_PROTOCOLS = {"http2": LogFormat.RELEASE_0_3, "grpc": LogFormat.RELEASE_0_3, "udp": LogFormat.RELEASE_0_5}
"""The same for the listeners of API gateways."""
_NEWER_KINDS: dict[type[Wire], LogFormat] = {
    FileSystemCertificateConfigEntry: LogFormat.RELEASE_0_2,
    GlobalRateLimitConfigEntry: LogFormat.RELEASE_0_4,
    SamenessGroupConfigEntry: LogFormat.RELEASE_0_7,
    WorkloadPolicyConfigEntry: LogFormat.RELEASE_0_7,
    TrustDomainConfigEntry: LogFormat.RELEASE_0_8,
}
_NEWER_OIDC_KEYS = (
    *("OIDCClientAssertion", "OIDCClientUsePKCE", "OIDCLogoutURL", "OIDCPostLogoutRedirectURIs", "JWKSURL"),
    *("JWKSCACert", "JWTValidationPubKeys", "BoundIssuer", "ExpirationLeeway", "NotBeforeLeeway", "ClockSkewLeeway"),
)
"""Settings of `oidc` auth methods that make servers before 0.5 refuse all logins."""
_WRITTEN_ROWS: dict[type[Wire], Callable[[Any], Iterable[Any]]] = {
    ACLAuthMethodSetRequest: lambda args: (args.auth_method,),
    ACLBindingRuleSetRequest: lambda args: (args.binding_rule,),
    ACLRoleSetRequest: lambda args: (args.role,),
    ACLTokenSetRequest: lambda args: (args.acl_token,),
    ConfigEntryRequest: lambda args: () if args.op.startswith("delete") else (args.entry,),
    IntentionRequest: lambda args: () if args.op == "delete" else (args.intention,),
    NamespaceRequest: lambda args: (args.row.quotas,),
    RegisterRequest: lambda args: (args.check, *(args.checks or ())),
    TxnRequest: lambda args: (op.check.check for op in args.ops or () if op and op.check),
}
"""For each type of write arguments, a function that returns the rows that may need a newer format."""


class Requirement(NamedTuple):
    """The first format that has a feature; `what` names the feature, in the plural."""

    what: str
    log_format: LogFormat


class NewerField(NamedTuple):
    """A field that is set, and the first format that has it."""

    name: str
    log_format: LogFormat


def find_requirement(row: Any) -> Requirement | None:
    """Return the format that a row needs; None if every release stores it intact."""
    if isinstance(row, HealthCheck):
        return Requirement("checks of the type session", LogFormat.RELEASE_0_4) if row.definition.session_name else None
    if isinstance(row, NamespaceQuotas):
        return Requirement("quotas with OtherBytes", LogFormat.RELEASE_0_8) if row.other_bytes else None
    if isinstance(row, ACLToken) and row.service_account:
        return Requirement("tokens with a service account", LogFormat.RELEASE_0_7)
    if isinstance(row, ACLToken | ACLRole):
        return Requirement("templated policies", LogFormat.RELEASE_0_2) if row.templated_policies else None
    if isinstance(row, ACLBindingRule):
        is_newer = row.bind_type in ("policy", "templated-policy")
        return Requirement(f'binding rules of type "{row.bind_type}"', LogFormat.RELEASE_0_2) if is_newer else None
    if isinstance(row, ACLAuthMethod):
        if any(key.lower().replace("_", "") == "accountidentities" for key in row.config or ()):
            return Requirement("auth methods with AccountIdentities", LogFormat.RELEASE_0_7)
        present = {key.lower() for key in row.config or ()} if row.type == "oidc" else set()
        keys = [key for key in _NEWER_OIDC_KEYS if key.lower() in present]
        return Requirement(f"auth methods with {', '.join(keys)}", LogFormat.RELEASE_0_5) if keys else None
    kind_format = _NEWER_KINDS.get(type(row), LogFormat.RELEASE_0_1)
    newer = list(newer_fields(row))
    if (log_format := max((field.log_format for field in newer), default=kind_format)) > kind_format:
        return Requirement(f"entries with {', '.join(dict.fromkeys(field.name for field in newer))}", log_format)
    return Requirement(f"entries of the kind {kind_of(row)}", kind_format) if type(row) in _NEWER_KINDS else None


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
            requirement = Requirement(f"entries with {dropped[0]}", LogFormat.RELEASE_0_2)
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
            yield NewerField("ports for udp", LogFormat.RELEASE_0_5)
        newer = _NEWER.get(type(value), {})
        for field in fields_of(type(value)):
            item = getattr(value, field.attribute)
            if field.attribute in newer and item:
                yield NewerField(field.name, newer[field.attribute])
            elif isinstance(item, list | Wire):
                yield from newer_fields(item)
