"""The keys of each stanza of a configuration file, at any depth; and merging of files.

A stanza is a dict from each key to its content: another stanza, `LEAF` (a single value), `FREE` (a map with arbitrary
keys) or `MapOf` (a map of arbitrary keys to stanzas). Stanzas of services and checks are derived from their structs, so
that files accept the same fields as the agent's API.
"""

import types
import typing
from typing import Any

from agent.config.keys import KNOWN, NESTED
from agent.config.settings import ConfigError
from model.codec.wire import Wire, fields_of
from model.structs.catalog import CheckType, ServiceDefinition
from model.suggestion import suggest

LEAF = "leaf"
FREE = "free"
MAX_PROBLEMS = 20
"""Maximum number of unknown keys listed in one error."""
MAX_KEY = 100
"""Maximum characters of an unknown key shown in an error."""


class MapOf:
    """A map of arbitrary keys to stanzas of one kind."""

    def __init__(self, stanza: "Stanza") -> None:
        self.stanza = stanza


KeyContent = str | MapOf | dict[str, Any]
Stanza = dict[str, Any]


def fold_key(key: str) -> str:
    """Normalize the spelling of a key: `NodeName` and `node_name` are equal."""
    return key.lower().replace("_", "")


def _derive_from_type(kind: Any, seen: tuple[type, ...]) -> KeyContent:
    """Return the content of a struct's field."""
    origin = typing.get_origin(kind)
    arguments = [argument for argument in typing.get_args(kind) if argument is not type(None)]
    if origin is typing.Annotated or origin in (types.UnionType, typing.Union):
        return _derive_from_type(arguments[0], seen)
    if origin is list:
        return _derive_from_type(arguments[0], seen)
    if origin is dict:
        content = _derive_from_type(arguments[1], seen)
        return MapOf(content) if isinstance(content, dict) else FREE
    if isinstance(kind, type) and issubclass(kind, Wire):
        return FREE if kind in seen else _derive_from_struct(kind, seen)
    return LEAF if kind is not Any else FREE


def _derive_from_struct(cls: type[Wire], seen: tuple[type, ...] = ()) -> Stanza:
    return {
        field.attribute: _derive_from_type(field.kind, (*seen, cls)) for field in fields_of(cls) if not field.hidden
    }


_CHECK: Stanza = {
    **_derive_from_struct(CheckType),
    **dict.fromkeys(("args", "enterprise_meta", "id", "namespace", "partition", "script", "service_id", "token"), LEAF),
}
_PLAIN_SERVICE: Stanza = {
    **_derive_from_struct(ServiceDefinition),
    **dict.fromkeys(("namespace", "partition"), LEAF),
    "check": _CHECK,
    "checks": _CHECK,
}
_PLAIN_SERVICE["proxy"]["expose"]["port"] = LEAF  # Consul accepts and ignores it.
_CONNECT = _PLAIN_SERVICE["connect"]
_SERVICE: Stanza = {
    **_PLAIN_SERVICE,
    "on_demand": dict.fromkeys(("idle_after", "start", "stop", "unit", "wake_timeout"), LEAF),
    "connect": {**_CONNECT, "proxy": FREE, "sidecar_service": {**_PLAIN_SERVICE, "connect": _CONNECT}},
}
_WATCH: Stanza = {
    **dict.fromkeys(
        (
            *("args", "datacenter", "handler", "handler_type", "key", "name", "passingonly", "prefix", "service"),
            *("filter", "namespace", "partition", "service_id", "stale", "state", "tag", "token", "type"),
        ),
        LEAF,
    ),
    "http_handler_config": {**dict.fromkeys(("path", "method", "timeout", "tls_skip_verify"), LEAF), "header": FREE},
}
_TLS = (
    *("ca_file", "ca_path", "cert_file", "key_file"),
    *("tls_min_version", "tls_cipher_suites", "tls_ecdh_curves", "verify_incoming"),
)
_TLS_INTERFACES = {
    "defaults": (*_TLS, "verify_outgoing", "verify_server_hostname"),
    "grpc": (*_TLS, "use_auto_cert"),
    "https": (*_TLS, "verify_outgoing"),
    "internal_rpc": (*_TLS, "ca_key_file", "verify_outgoing", "verify_server_hostname"),
}
SEGMENT: Stanza = dict.fromkeys(("name", "bind", "port", "advertise", "rpc_listener"), LEAF)
_GOSSIP = (
    *("gossip_nodes", "gossip_interval", "probe_interval", "probe_timeout", "retransmit_mult", "suspicion_mult"),
)
_TELEMETRY = (
    *("disable_compat_1.9", "disable_hostname", "dogstatsd_addr", "dogstatsd_tags", "enable_host_metrics"),
    "filter_default",
    *("metrics_prefix", "prefix_filter", "prometheus_retention_time", "retry_failed_connection", "statsd_address"),
    "statsite_address",
)
CIRCONUS = (
    *("circonus_api_app", "circonus_api_token", "circonus_api_url", "circonus_broker_id"),
    *("circonus_broker_select_tag", "circonus_check_display_name", "circonus_check_force_metric_activation"),
    *("circonus_check_id", "circonus_check_instance_id", "circonus_check_search_tag", "circonus_check_tags"),
    *("circonus_submission_interval", "circonus_submission_url"),
)
_ACL_TOKENS = (
    *("agent", "agent_master", "agent_recovery", "config_file_service_registration", "default"),
    *("dns", "initial_management", "managed_service_provider", "master", "replication"),
)
_JWT = (
    *("bound_audiences", "bound_issuer", "claim_assertions", "clock_skew_leeway", "expiration_leeway"),
    *("jwks_ca_cert", "jwks_url", "jwt_supported_algs", "jwt_validation_pub_keys", "not_before_leeway"),
    *("oidc_discovery_ca_cert", "oidc_discovery_url", "allow_reuse"),
)
_AUDIT_SINK = (
    *("type", "format", "path", "delivery_guarantee", "mode", "name"),
    *("rotate_bytes", "rotate_duration", "rotate_max_files"),
)
_NESTED_STANZAS: dict[str, KeyContent] = {
    "acl": {
        **dict.fromkeys(
            (
                *("default_policy", "disabled_ttl", "down_policy", "enable_key_list_policy", "enabled"),
                *("enable_token_persistence", "enable_token_replication", "policy_ttl", "role_ttl", "token_ttl"),
                *("msp_disable_bootstrap",),
            ),
            LEAF,
        ),
        "tokens": dict.fromkeys(_ACL_TOKENS, LEAF),
    },
    "auto_config": {
        **dict.fromkeys(
            ("dns_sans", "enabled", "intro_token", "intro_token_file", "ip_sans", "server_addresses"), LEAF
        ),
        "authorization": {
            "enabled": LEAF,
            "static": {**dict.fromkeys(_JWT, LEAF), "claim_mappings": FREE, "list_claim_mappings": FREE},
        },
    },
    "workload_api": {"socket": LEAF},
    "traffic_stats": {"enabled": LEAF, "max_memory_mb": LEAF},
    "audit": {"enabled": LEAF, "rpc_enabled": LEAF, "sink": MapOf(dict.fromkeys(_AUDIT_SINK, LEAF))},
    "auto_encrypt": dict.fromkeys(("allow_tls", "dns_san", "ip_san", "tls"), LEAF),
    "cache": dict.fromkeys(("entry_fetch_max_burst", "entry_fetch_rate"), LEAF),
    "check": _CHECK,
    "checks": _CHECK,
    "cloud": FREE,
    "config_entries": {"bootstrap": FREE},
    "connect": {"ca_config": FREE},
    "dns_config": {"service_ttl": FREE, "soa": dict.fromkeys(("expire", "min_ttl", "refresh", "retry"), LEAF)},
    "feature_gates": {"bootstrap": FREE},
    "gossip_lan": dict.fromkeys(_GOSSIP, LEAF),
    "gossip_wan": dict.fromkeys(_GOSSIP, LEAF),
    "http_config": {"response_headers": FREE},
    "limits": {"request_limits": dict.fromkeys(("mode", "read_rate", "write_rate"), LEAF)},
    "locality": dict.fromkeys(("region", "zone"), LEAF),
    "node_meta": FREE,
    "peering": dict.fromkeys(("enabled", "test_allow_peer_registrations"), LEAF),
    "raft_boltdb": {"NoFreelistSync": LEAF},
    "raft_logstore": {
        "backend": LEAF,
        "boltdb": {"no_freelist_sync": LEAF},
        "disable_log_cache": LEAF,
        "verification": dict.fromkeys(("enabled", "interval"), LEAF),
        "wal": {"segment_size_mb": LEAF},
    },
    "reporting": FREE,
    "rpc": {"enable_streaming": LEAF},
    "snapshot_agent": FREE,
    "segments": SEGMENT,
    "service": _SERVICE,
    "services": _SERVICE,
    "tagged_addresses": FREE,
    "telemetry": {**dict.fromkeys((*_TELEMETRY, *CIRCONUS), LEAF), "certificate": FREE},
    "tls": {name: dict.fromkeys(keys, LEAF) for name, keys in _TLS_INTERFACES.items()},
    "ui_config": {
        "dashboard_url_templates": FREE,
        "metrics_proxy": {
            **dict.fromkeys(("base_url", "path_allowlist"), LEAF),
            "add_headers": dict.fromkeys(("name", "value"), LEAF),
        },
    },
    "unix_sockets": dict.fromkeys(("group", "mode", "user"), LEAF),
    "watches": _WATCH,
    "xds": {"update_max_per_second": LEAF},
}


def _build_schema() -> Stanza:
    schema: Stanza = dict.fromkeys(KNOWN, LEAF)
    for name, keys in NESTED.items():
        schema[name] = dict.fromkeys(keys, LEAF)
    for name, nested in _NESTED_STANZAS.items():
        existing = schema.get(name)
        schema[name] = {**existing, **nested} if isinstance(existing, dict) and isinstance(nested, dict) else nested
    return schema


SCHEMA: Stanza = _build_schema()
"""Every key of a configuration file."""


def to_stanza(value: Any) -> dict[str, Any]:
    """Return a stanza; several blocks are merged, and null is an empty one. Raises ConfigError."""
    if value is None:
        return {}
    if isinstance(value, list):
        merged: dict[str, Any] = {}
        for item in value:
            merged = merge_values(merged, to_stanza(item))
        return merged
    if not isinstance(value, dict):
        raise ConfigError(f"expected a section, got {value!r}")
    return value


def to_scalar(value: Any) -> Any:
    """Return a single value; a list with one element stands for that element, and an empty list for None.

    That is how programs convert HCL to JSON.
    """
    if isinstance(value, list) and len(value) < 2:
        return value[0] if value else None
    return value


def find_unknown_keys(source: dict[str, Any]) -> list[str]:
    """Return an error for each unknown key of a file, with a suggestion if there is a similar key."""
    problems: list[str] = []
    _collect_unknown_keys(source, SCHEMA, "", problems)
    return problems


def _collect_unknown_keys(value: Any, content: KeyContent, path: str, problems: list[str]) -> None:
    if isinstance(value, list):
        for number, item in enumerate(value):
            if isinstance(item, dict):
                _collect_unknown_keys(item, content, f"{path}[{number}]" if len(value) > 1 else path, problems)
        return
    if not isinstance(value, dict) or isinstance(content, str):
        return
    if isinstance(content, MapOf):
        for key, item in value.items():
            _collect_unknown_keys(item, content.stanza, f"{path}.{key}", problems)
        return
    names_by_folded = {fold_key(key): key for key in content}
    for key, item in value.items():
        if len(problems) >= MAX_PROBLEMS:
            return
        key = key[:MAX_KEY]
        key_path = f"{path}.{key}" if path else key
        name = names_by_folded.get(fold_key(key))
        if name is None:
            problems.append(f"invalid config key {key_path}{suggest(to_snake_case(key), content)}")
        else:
            _collect_unknown_keys(item, content[name], key_path, problems)


def to_snake_case(key: str) -> str:
    """Convert a key to the spelling of files: `NodeName` to `node_name`."""
    result = ""
    for previous, character in zip(" " + key, key, strict=False):
        if character.isupper() and previous.isalnum() and not previous.isupper():
            result += "_"
        result += character.lower()
    return result


def normalize_keys(source: dict[str, Any], schema: Stanza) -> dict[str, Any]:
    """Return a file's settings with the names of `schema`, including in nested stanzas.

    Services, checks and watches keep their spelling. Null values are dropped.
    """
    names_by_folded = {fold_key(key): key for key in schema}
    result: dict[str, Any] = {}
    for key, value in source.items():
        name = names_by_folded[fold_key(key)]
        stanza = schema[name]
        if stanza == LEAF and name not in _LISTS:
            value = to_scalar(value)
        if value is None:
            continue
        if isinstance(stanza, dict) and name not in _NOT_NORMALIZED:
            converted: Any = _normalize_stanza(value, stanza)
        elif isinstance(stanza, MapOf):
            converted = {key: _normalize_stanza(item, stanza.stanza) for key, item in to_stanza(value).items()}
        elif stanza == FREE and isinstance(value, list) and value and all(isinstance(item, dict) for item in value):
            converted = to_stanza(value) if name not in _LISTS_OF_MAPS else value
        else:
            converted = value
        result[name] = merge_values(result[name], converted) if name in result else converted
    return result


_NOT_NORMALIZED = frozenset(("service", "services", "check", "checks", "watches", "segments", "add_headers"))
_LISTS_OF_MAPS = frozenset(("bootstrap",))
_LISTS = frozenset(
    (
        *("allow_write_http_from", "allowed_hosts", "block_endpoints", "bound_audiences", "claim_assertions"),
        *("dns_san", "dns_sans", "dogstatsd_tags", "experiments", "ip_san", "ip_sans", "jwt_supported_algs"),
        *("jwt_validation_pub_keys", "managed_service_provider", "metrics_provider_files", "path_allowlist"),
        *("prefix_filter", "primary_gateways", "recursors", "retry_join", "retry_join_wan", "serf_lan_allowed_cidrs"),
        *("serf_wan_allowed_cidrs", "server_addresses", "start_join", "start_join_wan"),
    )
)
"""The leaves that are lists, in any stanza."""


def _normalize_stanza(value: Any, stanza: Stanza) -> dict[str, Any]:
    merged: dict[str, Any] = {}
    for block in value if isinstance(value, list) else [value]:
        merged = merge_values(merged, normalize_keys(to_stanza(block), stanza))
    return merged


def merge_values(lower: Any, upper: Any) -> Any:
    """Merge two values: maps are merged by key, lists are concatenated, other values are replaced."""
    if isinstance(lower, dict) and isinstance(upper, dict):
        result = dict(lower)
        for key, value in upper.items():
            result[key] = merge_values(result[key], value) if key in result else value
        return result
    if isinstance(lower, list) and isinstance(upper, list):
        return [*lower, *upper]
    return upper
