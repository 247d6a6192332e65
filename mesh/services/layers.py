"""How the layers of a proxy's settings combine: one row for each setting, with its layers and its rule. Pure.

Servers merge the entries, and an agent merges its registrations with their reply; both use this table.
`docs/mesh-reference.md` summarizes it.
"""

import enum
import functools
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import asdict, astuple, replace

from model.structs.catalog import AccessLogsConfig, ExposeConfig


class Layer(enum.StrEnum):
    """A place where a setting can be made."""

    UPSTREAM = "an upstream in the proxy's registration"
    OVERRIDE = "UpstreamConfig.Overrides in the service-defaults of the proxy's service"
    PROXY = "the proxy's registration"
    UPSTREAM_DEFAULTS = "UpstreamConfig.Defaults in the service-defaults of the proxy's service"
    SERVICE = "the service-defaults of the proxy's service"
    CALLEE = "the service-defaults of the called service"
    GLOBAL = "the proxy-defaults"
    DECLARED = "what a platform such as Kubernetes declares"
    CENTRAL = "the servers' reply, in which the entries are already merged; the last layer of every row"


UPSTREAM, OVERRIDE, PROXY, UPSTREAM_DEFAULTS, SERVICE, CALLEE, GLOBAL, DECLARED, CENTRAL = Layer

Rule = Callable[[Any, Any], Any]
"""Combines the value of one layer with the result of the layers below it."""


def first_set(higher: Any, lower: Any) -> Any:
    """The higher value wins, unless it is empty, zero or false."""
    return higher or lower


def first_given(higher: Any, lower: Any) -> Any:
    """The higher value wins even if it is empty, zero or false, which disables the feature."""
    return lower if higher is None else higher


def concatenate(higher: list[Any] | None, lower: list[Any] | None) -> list[Any] | None:
    """All items apply, the lower layer's first."""
    return [*(lower or ()), *(higher or ())] or None


def by_field(higher: Struct, lower: Struct) -> Any:
    """Each field of a struct is merged by `first_set`."""
    if not any(astuple(higher)):
        return lower
    return replace(lower, **{name: value for name, value in asdict(higher).items() if value})


def by_key(higher: Any, lower: Any) -> Any:
    """Maps are merged at every depth, whatever the spelling of their keys. Only an empty value is inherited."""
    own, inherited = _unwrap_block(higher), _unwrap_block(lower)
    if not isinstance(own, dict) or not isinstance(inherited, dict):
        return lower if higher in (None, "", [], {}) else higher
    spellings = {_fold(key): key for key in own}
    merged = dict(own)
    for key, value in inherited.items():
        key = key if key in own else spellings.get(_fold(key), key)
        merged[key] = by_key(own.get(key), value)
    return merged


def _unwrap_block(value: Any) -> Any:
    """HCL represents a block as a list of one map."""
    return value[0] if isinstance(value, list) and len(value) == 1 else value


def _fold(key: str) -> str:
    return str(key).replace("_", "").lower()


def merge_access_logs(higher: AccessLogsConfig, lower: AccessLogsConfig) -> Any:
    """Like `by_field`, but a log has one format."""
    has_format = higher.json_format or higher.text_format
    return by_field(higher, replace(lower, json_format="", text_format="") if has_format else lower)


def first_exposing(higher: ExposeConfig, lower: ExposeConfig) -> Any:
    """A layer that exposes checks or paths inherits neither."""
    return higher if higher.checks or higher.paths else lower


def merge_bind_address(higher: Any, lower: Any) -> Any:
    """An empty address inherits a restriction to one address, but is not widened to all."""
    return first_given(higher, lower) if lower in ("0.0.0.0", "::") else first_set(higher, lower)


class Row(NamedTuple):
    """The layers that have a setting, the highest first, and the rule that combines them."""

    layers: tuple[Layer, ...]
    rule: Rule = first_set
    among_entries: Rule | None = None
    """The rule between entries, if only a registration is combined by `rule`."""


OTHER_KEYS = "*"
"""The row of all keys of a `Config` that have none of their own."""
_PROXY_LAYERS = (PROXY, SERVICE, GLOBAL)
_UPSTREAM_LAYERS = (UPSTREAM, OVERRIDE, UPSTREAM_DEFAULTS)

PROXY_FIELDS = {
    "mode": Row(_PROXY_LAYERS),
    "mutual_tls_mode": Row(_PROXY_LAYERS),
    "mesh_gateway": Row(_PROXY_LAYERS, by_field),
    "transparent_proxy": Row(_PROXY_LAYERS, by_field),
    "expose": Row(_PROXY_LAYERS, by_field),
    "envoy_extensions": Row(_PROXY_LAYERS, concatenate),
    "access_logs": Row((PROXY, GLOBAL), merge_access_logs),
}
_FIELDS_WITH_OWN_PATHS = PROXY_FIELDS | {"expose": Row(_PROXY_LAYERS, first_exposing)}
PROXY_CONFIG = {
    "protocol": Row((*_PROXY_LAYERS, DECLARED)),
    "max_inbound_connections": Row(_PROXY_LAYERS),
    "balance_inbound_connections": Row(_PROXY_LAYERS),
    "max_request_headers_kb": Row(_PROXY_LAYERS),
    "local_connect_timeout_ms": Row(_PROXY_LAYERS),
    "local_request_timeout_ms": Row(_PROXY_LAYERS, by_key),  # Zero means no timeout.
    "port_protocols": Row(_PROXY_LAYERS, first_given),
    "declared_protocols": Row(_PROXY_LAYERS, first_given),
    "upstream_routers": Row(_PROXY_LAYERS, first_given),
    "bind_address": Row((PROXY, GLOBAL), merge_bind_address),
    "bind_port": Row((PROXY, GLOBAL)),
    "connect_timeout_ms": Row((PROXY, GLOBAL)),
    "envoy_gateway_no_default_bind": Row((PROXY, GLOBAL)),
    "envoy_mesh_gateway_no_default_bind": Row((PROXY, GLOBAL)),
    # A gateway that names its addresses listens at no others.
    "envoy_gateway_bind_addresses": Row((PROXY, GLOBAL), first_given),
    "envoy_mesh_gateway_bind_addresses": Row((PROXY, GLOBAL), first_given),
    # An empty address keeps one proxy from opening these listeners, which have no authentication.
    "envoy_prometheus_bind_addr": Row((PROXY, GLOBAL), first_given),
    "envoy_stats_bind_addr": Row((PROXY, GLOBAL), first_given),
    "envoy_ready_bind_addr": Row((PROXY, GLOBAL), first_given),
    OTHER_KEYS: Row((PROXY, GLOBAL), by_key),
}
UPSTREAM_GATEWAY_MODE = Row((UPSTREAM, OVERRIDE, PROXY, UPSTREAM_DEFAULTS, SERVICE, GLOBAL))
UPSTREAM_CONFIG = {
    "protocol": Row((*_UPSTREAM_LAYERS, CALLEE, GLOBAL, DECLARED)),
    "connect_timeout_ms": Row(_UPSTREAM_LAYERS),
    "balance_outbound_connections": Row(_UPSTREAM_LAYERS),
    "envoy_listener_json": Row(_UPSTREAM_LAYERS),
    "envoy_cluster_json": Row(_UPSTREAM_LAYERS),
    "limits": Row(_UPSTREAM_LAYERS, by_key, among_entries=first_given),
    "passive_health_check": Row(_UPSTREAM_LAYERS, by_key, among_entries=first_given),
    "envoy_extensions": Row((UPSTREAM, CALLEE), first_given),
    OTHER_KEYS: Row((UPSTREAM,), by_key),
}


def merge_value(row: Row, values: Mapping[Layer, Any]) -> Any:
    """Return a setting from its values in some layers; None if no layer of its row has one."""
    merged = values.get(CENTRAL)
    for layer in reversed(row.layers):
        if (value := values.get(layer)) is not None:
            merged = value if merged is None else _rule_at(row, layer)(value, merged)
    return merged


def merge_fields(structs: Mapping[Layer, Struct], inherits_paths: bool) -> dict[str, Any]:
    """Return the `PROXY_FIELDS`, from structs that have them under these names.

    Without `inherits_paths`, a layer that exposes anything gets no paths from below, not even those of checks.
    Releases before 0.9 did that, and exposed paths bypass intentions, so an upgrade must not add any.
    """
    fields = {}
    for name, steps in _plan_fields(tuple(structs), inherits_paths):
        merged = None
        for layer, rule in steps:
            if (value := getattr(structs[layer], name, None)) is not None:
                merged = value if merged is None else rule(value, merged)
        fields[name] = merged
    return fields


@functools.cache
def _plan_fields(layers: tuple[Layer, ...], inherits_paths: bool) -> list[tuple[str, list[tuple[Layer, Rule]]]]:
    """Return for each field those of some layers that have it, the lowest first, each with its rule."""
    rows = PROXY_FIELDS if inherits_paths else _FIELDS_WITH_OWN_PATHS
    return [
        (name, [(layer, _rule_at(row, layer)) for layer in (CENTRAL, *reversed(row.layers)) if layer in layers])
        for name, row in rows.items()
    ]


def _rule_at(row: Row, layer: Layer) -> Rule:
    return row.rule if layer in (UPSTREAM, PROXY) else row.among_entries or row.rule


def merge_config(rows: Mapping[str, Row], configs: Mapping[Layer, Mapping[str, Any] | None]) -> dict[str, Any]:
    """Return a `Config`. List the lowest layer first: of two spellings of a key, proxies read the later one."""
    merged: dict[str, Any] = {}
    for config in configs.values():
        if config and merged.keys().isdisjoint(config):  # As most do, the layer only adds keys.
            merged.update(config)
        elif config:
            for key in config:
                values = {other: item.get(key) for other, item in configs.items() if item}
                merged[key] = merge_value(rows.get(key) or rows[OTHER_KEYS], values)
    return merged
