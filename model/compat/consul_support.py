"""What Consul 1.16 supports of lictor's state: the kinds that it can restore, and the settings that it ignores.

Consul fails permanently on an unknown kind of record or entry, and silently skips unknown fields.
Kinds and values are listed as Consul has them, so that a new one counts as unsupported. A new field of a stored struct
needs a line in `UNSUPPORTED_FIELDS`; a test fails without it.

Sources: recorded snapshots, and Consul's `api` module at the version of 1.16.
"""

import functools
import typing
from collections.abc import Iterator
from enum import Enum, auto
from typing import Any, NamedTuple

import msgspec

from model.codec.wire import Field, Wire, fields_of
from model.kinds import EntryKind
from model.structs import (
    acl,
    api_gateway,
    catalog,
    config_entries,
    connect,
    intentions,
    jwt,
    kv,
    operator,
    peering,
    queries,
    routing,
)
from model.structs.workload_policy import WorkloadPolicyConfigEntry

RECORD_TYPES = frozenset(
    (0, 2, 3, 4, 5, 6, 7, 9, 11, 12, 13, 14, 15, 16, 17, 19, 22, 23, 25, 27, 29, 30, 31, 32, 33, 35, 38, 40)
)
"""The types of records that Consul restores."""
ENTRY_KINDS = frozenset(
    (
        EntryKind.API_GATEWAY,
        EntryKind.BOUND_API_GATEWAY,
        EntryKind.EXPORTED_SERVICES,
        EntryKind.HTTP_ROUTE,
        EntryKind.INGRESS_GATEWAY,
        EntryKind.INLINE_CERTIFICATE,
        EntryKind.JWT_PROVIDER,
        EntryKind.MESH,
        EntryKind.PROXY_DEFAULTS,
        EntryKind.SERVICE_DEFAULTS,
        EntryKind.SERVICE_INTENTIONS,
        EntryKind.SERVICE_RESOLVER,
        EntryKind.SERVICE_ROUTER,
        EntryKind.SERVICE_SPLITTER,
        EntryKind.TCP_ROUTE,
        EntryKind.TERMINATING_GATEWAY,
    )
)
"""The kinds of configuration entries that Consul restores."""


class Loss(Enum):
    """What it means that Consul lacks a setting."""

    RESTRICTION = auto()
    """It may allow what lictor refuses: authentication, encryption, and the conditions for reaching a service."""
    OUTAGE = auto()
    """Calls or queries that work in lictor fail there, or are denied."""
    FEATURE = auto()


RESTRICTION, OUTAGE, FEATURE = Loss.RESTRICTION, Loss.OUTAGE, Loss.FEATURE

UNSUPPORTED_FIELDS: dict[type[Wire], dict[str, Loss]] = {
    acl.ACLBindingRule: {"bind_vars": FEATURE},
    acl.ACLRole: {"templated_policies": FEATURE},
    acl.ACLToken: {"service_account": FEATURE, "templated_policies": FEATURE},
    api_gateway.APIGatewayConfigEntry: {
        "tls": RESTRICTION,
        "defaults": FEATURE,
        "client_certificate": FEATURE,
        "client_address": FEATURE,
    },
    api_gateway.APIGatewayListener: {
        "default": RESTRICTION,
        "override": RESTRICTION,
        "max_request_headers_kb": FEATURE,
    },
    api_gateway.APIGatewayTLSConfiguration: {"client_validation": RESTRICTION},
    api_gateway.BoundAPIGatewayConfigEntry: {"services_by_namespace": FEATURE},
    api_gateway.HTTPFilters: {
        **dict.fromkeys(("jwt", "direct_response", "redirect", "cors"), RESTRICTION),
        **dict.fromkeys(("fault", "mirrors", "retry_filter", "session_persistence", "timeout_filter"), FEATURE),
    },
    api_gateway.HTTPHeaderMatch: {"claim": FEATURE, "invert": RESTRICTION},
    api_gateway.HTTPPathMatch: {"case_insensitive": RESTRICTION},
    api_gateway.HTTPRouteConfigEntry: {"ordered": RESTRICTION, "subdomains": RESTRICTION},
    api_gateway.HTTPRouteRule: {"response_filters": FEATURE},
    api_gateway.HTTPService: {
        **dict.fromkeys(("refuse", "tls"), RESTRICTION),
        **dict.fromkeys(("as_http", "limits", "port", "response_filters"), FEATURE),
        "outside": OUTAGE,
    },
    api_gateway.TCPRouteConfigEntry: {"ports": RESTRICTION, "server_names": RESTRICTION, "protocol": FEATURE},
    api_gateway.TCPService: {
        "refuse": RESTRICTION,
        "outside": OUTAGE,
        **dict.fromkeys(("limits", "port", "weight"), FEATURE),
    },
    api_gateway.URLRewrite: {"host": FEATURE, "regex": FEATURE, "whole": FEATURE},
    catalog.ConnectProxyConfig: {"local_service_ports": FEATURE},
    catalog.HealthCheckDefinition: {"session_name": FEATURE},
    catalog.NodeService: {"ports": FEATURE},
    catalog.PeeringServiceMeta: dict.fromkeys(
        ("callers", "decisions", "has_namespaces", "namespace_decisions", "ports"), FEATURE
    ),
    catalog.ServiceDefinition: {"identity": FEATURE, "ports": FEATURE},
    catalog.Upstream: {"destination_port": OUTAGE},
    config_entries.IngressGatewayConfigEntry: {"client_address": FEATURE},
    config_entries.IngressService: {"port": FEATURE},
    config_entries.LinkedService: {"disable_auto_host_rewrite": FEATURE, "external": OUTAGE},
    config_entries.MeshConfigEntry: {"client_address": FEATURE, "validate_clusters": FEATURE},
    config_entries.MeshDirectionalTLSConfig: {"ecdh_curves": RESTRICTION},
    config_entries.MeshHTTPConfig: {"incoming": RESTRICTION},
    config_entries.PassiveHealthCheck: dict.fromkeys(
        ("consecutive_5xx", "consecutive_gateway_failure", "enforcing_consecutive_gateway_failure"), FEATURE
    ),
    config_entries.ServiceConfigEntry: {"declared": FEATURE, "max_request_headers_kb": FEATURE, "ports": FEATURE},
    config_entries.UpstreamConfiguration: {"routers": FEATURE},
    connect.CARoot: {"revocations": FEATURE},
    intentions.IntentionHTTPHeaderPermission: {"contains": RESTRICTION, "ignore_case": RESTRICTION},
    jwt.JWTProviderConfigEntry: {"claim_headers": RESTRICTION, "forward_token": FEATURE},
    intentions.SourceIntention: {"audit": OUTAGE},
    jwt.RemoteJWKS: {"use_sni": FEATURE},
    kv.DirEntry: {"expiration_time": FEATURE},
    peering.PeeringTrustBundle: {"revocations": FEATURE},
    peering.StreamStatus: {"refused_services": FEATURE, "withheld_services": FEATURE},
    routing.ServiceResolverConfigEntry: {"tcp_routes": FEATURE},
    routing.ServiceResolverSubset: {"connect_timeout": FEATURE, "load_balancer": FEATURE},
    routing.ServiceRouteDestination: {
        **dict.fromkeys(("cors", "direct_response", "redirect"), RESTRICTION),
        **dict.fromkeys(("fault", "host_rewrite", "mirrors", "path_rewrite", "per_try_timeout"), FEATURE),
        **dict.fromkeys(("port", "regex_rewrite", "retry_backoff", "session_persistence"), FEATURE),
    },
    routing.ServiceRouteHTTPMatch: {"case_insensitive": FEATURE},
    routing.ServiceRouteMatch: {"callers": RESTRICTION, "dialed_port": FEATURE, "port": FEATURE},
    routing.ServiceSplit: {"port": FEATURE},
}
"""By struct and attribute, the fields that Consul drops, and what that means."""

_SUPPORTED_VALUES: dict[tuple[type[Wire], str], tuple[str, ...]] = {
    (acl.ACLAuthMethod, "type"): ("aws-iam", "jwt", "kubernetes"),
    (acl.ACLBindingRule, "bind_type"): ("node", "role", "service"),
    (api_gateway.APIGatewayListener, "protocol"): ("http", "tcp"),
    (api_gateway.ResourceReference, "kind"): tuple(ENTRY_KINDS),
    (catalog.EnvoyExtension, "name"): tuple(
        f"builtin/{name}" for name in ("aws/lambda", "ext-authz", "lua", "property-override", "wasm")
    ),
    # These need Consul Enterprise.
    (config_entries.ServiceConsumer, "sameness_group"): (),
    (intentions.SourceIntention, "sameness_group"): (),
    (operator.AutopilotConfig, "redundancy_zone_tag"): (),
    (operator.AutopilotConfig, "upgrade_version_tag"): (),
    (queries.ServiceQuery, "sameness_group"): (),
    (routing.PrioritizeByLocality, "mode"): ("none",),
    (routing.ServiceResolverFailover, "sameness_group"): (),
    (routing.ServiceResolverFailoverPolicy, "mode"): ("sequential",),
    (routing.ServiceResolverRedirect, "sameness_group"): (),
}
"""Fields that Consul keeps, but acts on only if they are empty or have one of these values."""
_RESTRICTING_VALUES = frozenset(
    (
        "lictor/cors",
        "lictor/jwt",
        "lictor/linkerd-identity",
        "lictor/plain-callers",
        "lictor/plugin",
        "lictor/rate-limit",
    )
)


class UnsupportedSetting(NamedTuple):
    """A setting that Consul does not support, by its path such as `Listeners[0].Default`.

    `value` is set if Consul keeps the field, but does not support that value.
    """

    path: str
    loss: Loss
    value: str = ""


def find_unsupported(row: Wire) -> list[UnsupportedSetting]:
    """Return the settings of a row or a request that Consul does not support."""
    return list(_find_in(row, ""))


def find_dropped(row: Wire) -> list[str]:
    """Return the paths of the fields that Consul drops from a row."""
    return [setting.path for setting in _find_in(row, "") if not setting.value]


def _find_in(value: Any, path: str) -> Iterator[UnsupportedSetting]:
    if isinstance(value, list):
        for number, item in enumerate(value):
            yield from _find_in(item, f"{path}[{number}]")
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from _find_in(item, f"{path}[{key}]")
    elif isinstance(value, Wire):
        cls = type(value)
        for field in _fields_to_visit(cls):
            item = getattr(value, field.attribute)
            if not _is_set(field, item):
                continue
            inner = f"{path}.{field.name}" if path else field.name
            if (loss := UNSUPPORTED_FIELDS.get(cls, {}).get(field.attribute)) is not None:
                is_allowance = isinstance(value, intentions.SourceIntention) and value.action == "allow"
                yield UnsupportedSetting(inner, RESTRICTION if is_allowance else loss)
            elif (supported := _SUPPORTED_VALUES.get((cls, field.attribute))) is None:
                yield from _find_in(item, inner)
            elif item not in supported:
                yield UnsupportedSetting(inner, _rate_value(value, field.attribute), item)


def _rate_value(row: Wire, attribute: str) -> Loss:
    """Return what it means that Consul does not support the value of a field."""
    if isinstance(row, intentions.SourceIntention):
        return RESTRICTION  # Consul takes a source in a sameness group for a service of its own.
    if isinstance(row, catalog.EnvoyExtension):
        return RESTRICTION if row.name in _RESTRICTING_VALUES else OUTAGE if row.required else FEATURE
    is_of_listener = isinstance(row, api_gateway.APIGatewayListener | api_gateway.ResourceReference)
    return OUTAGE if is_of_listener or attribute == "sameness_group" else FEATURE


def find_policy_losses(policy: WorkloadPolicyConfigEntry) -> Iterator[UnsupportedSetting]:
    """Yield the settings of a workload policy that decide which calls work. Consul lacks the whole entry."""
    rules, tls, egress = policy.authorization, policy.mutual_tls, policy.egress
    action = rules.action if rules and not rules.dry_run else ""
    modes = {tls.mode, *(tls.ports or {}).values()} if tls else set()
    outbound = egress.outbound_policy if egress else ""
    has_hosts = egress and (egress.hosts is not None or egress.external_hosts is not None)
    guards = _RESTRICTING_VALUES | {f"builtin/{name}" for name in ("ext-authz", "lua", "property-override", "wasm")}
    extensions = {extension.name for extension in policy.envoy_extensions or ()}
    for path, restricts, permits in (
        ("Authorization", action not in ("", "audit"), action == "allow" and rules and rules.rules),
        ("DefaultAction", policy.default_action == "deny", policy.default_action == "allow"),
        ("Egress", has_hosts or outbound == "registry-only", outbound == "allow-any"),
        ("EnvoyExtensions", extensions & guards, "builtin/aws/lambda" in extensions),
        ("JWTProviders", policy.jwt_providers, False),
        ("MutualTLS", "strict" in modes, "permissive" in modes),
    ):
        if restricts:
            yield UnsupportedSetting(path, RESTRICTION)
        if permits:
            yield UnsupportedSetting(path, OUTAGE)


def _is_set(field: Field, value: Any) -> bool:
    return bool(value) or (value == 0 and field.optional)


def without_dropped(value: Any) -> Any:
    """Return a row as Consul keeps it."""
    if isinstance(value, list):
        return [without_dropped(item) for item in value]
    if isinstance(value, dict):
        return {key: without_dropped(item) for key, item in value.items()}
    if not isinstance(value, Wire):
        return value
    cls = type(value)
    dropped, empty = UNSUPPORTED_FIELDS.get(cls, {}), cls()
    names = [field.attribute for field in _fields_to_visit(cls)]
    changes = {name: without_dropped(getattr(empty if name in dropped else value, name)) for name in names}
    return msgspec.structs.replace(value, **changes)


@functools.cache
def _fields_to_visit(cls: type[Wire]) -> tuple[Field, ...]:
    """Return the fields that are unsupported, may have an unsupported value, or hold further structs."""
    return tuple(
        field
        for field in fields_of(cls)
        if field.attribute in UNSUPPORTED_FIELDS.get(cls, {})
        or (cls, field.attribute) in _SUPPORTED_VALUES
        or _holds_structs(field.kind)
    )


def _holds_structs(kind: Any) -> bool:
    return (isinstance(kind, type) and issubclass(kind, Wire)) or any(map(_holds_structs, typing.get_args(kind)))
