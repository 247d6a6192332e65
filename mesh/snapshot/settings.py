"""Reads the free-form settings of proxies and upstreams (`Config`), which are not validated earlier.

Keys are found in any spelling (`max_connections`, `MaxConnections`), numbers may be strings. Invalid settings are left
out and reported, so that one wrong setting does not affect the others.
"""

import functools
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from mesh import telemetry_socket
from mesh.proxy_code import UNPRIVILEGED
from mesh.ranges import MAX_MILLISECONDS
from mesh.services.pod_addresses import POD_ADDRESS
from mesh.services.service_steering import STEERING
from model.go.booleans import parse_boolean
from model.go.durations import SECOND, DurationError, parse_duration
from model.go.ip import is_unspecified
from model.structs.catalog import NodeService

EXACT_BALANCE = "exact_balance"
"""The only mode for balancing connections across a proxy's threads."""
ACCEPT_PROXY_PROTOCOL = "gateway_accept_proxy_protocol"
CONNECT_FROM_LOCALHOST = "connect_from_localhost"
"""Makes the transparent proxy of a Pod connect to its program at and from 127.0.0.1, as other sidecars do."""

BOOTSTRAP_FLAGS = ("envoy_short_stats_tags", "envoy_load_on_first_call")
"""Only the command that starts an Envoy uses them."""

PROXY_KEYS = (
    *("protocol", "port_protocols", "bind_address", "bind_port", "local_service_address", "handshake_timeout_ms"),
    *("local_connect_timeout_ms", "local_request_timeout_ms", "local_idle_timeout_ms", "connect_timeout_ms"),
    *("max_inbound_connections", "balance_inbound_connections", "xds_fetch_timeout_ms", "envoy_dns_discovery_type"),
    *("max_request_headers_kb", "upstream_routers", "declared_protocols", ACCEPT_PROXY_PROTOCOL, UNPRIVILEGED),
    *("envoy_public_listener_json", "envoy_local_cluster_json", "envoy_listener_tracing_json", "envoy_tracing_json"),
    *("envoy_statsd_url", "envoy_dogstatsd_url", "envoy_prometheus_bind_addr", "envoy_stats_bind_addr"),
    *("envoy_ready_bind_addr", "envoy_stats_tags", "envoy_stats_flush_interval", "envoy_stats_config_json"),
    *("envoy_extra_static_clusters_json", "envoy_extra_static_listeners_json", "envoy_extra_stats_sinks_json"),
    *("envoy_bootstrap_json_tpl", "traffic_stats", telemetry_socket.SETTING, CONNECT_FROM_LOCALHOST, POD_ADDRESS),
    *(*BOOTSTRAP_FLAGS, STEERING),
    *("envoy_gateway_bind_tagged_addresses", "envoy_gateway_bind_addresses", "envoy_gateway_no_default_bind"),
    *("envoy_mesh_gateway_bind_tagged_addresses", "envoy_mesh_gateway_bind_addresses"),
    *("mesh_gateway", "envoy_mesh_gateway_no_default_bind", "envoy_gateway_remote_tcp_enable_keepalive"),
    *(f"envoy_gateway_remote_tcp_keepalive_{what}" for what in ("time", "interval", "probes")),
)
"""The settings of proxies and gateways, including bootstrap settings."""
UPSTREAM_KEYS = (
    *("protocol", "connect_timeout_ms", "limits", "passive_health_check", "balance_outbound_connections"),
    *("envoy_listener_json", "envoy_cluster_json", "mesh_gateway", "envoy_extensions", "udp_idle_timeout_ms"),
)
LIMIT_KEYS = ("max_connections", "max_pending_requests", "max_concurrent_requests")
HEALTH_CHECK_KEYS = (
    "interval",
    "max_failures",
    "enforcing_consecutive_5xx",
    "consecutive_5xx",
    "consecutive_gateway_failure",
    "enforcing_consecutive_gateway_failure",
    "max_ejection_percent",
    "base_ejection_time",
)
_HEXADECIMAL_PORT = re.compile(r"0[xX][0-9A-Fa-f]{1,4}")


@functools.lru_cache(4096)
def _normalize_key(name: str) -> str:
    return name.replace("_", "").lower()


class Settings:
    """A set of settings. Problems, including keys not in `known_keys`, go to `report`, labelled with `context`."""

    def __init__(
        self,
        values: Mapping[str, Any] | None,
        context: str,
        report: Callable[[str], None],
        known_keys: Iterable[str] | None = None,
    ) -> None:
        if values and known_keys is not None:
            keys = {_normalize_key(name) for name in known_keys}
            for name in sorted(name for name in values if _normalize_key(name) not in keys):
                report(f"{context}: {name[:100]} is unknown and has no effect")
        self._values = {_normalize_key(name): value for name, value in (values or {}).items() if value is not None}
        self._context = context
        self._report = report

    def _report_invalid(self, name: str, expected: str) -> None:
        self._report(f"{self._context}: {name} is not {expected}, so it is ignored")

    def string(self, name: str) -> str:
        """Return a string, "" when it is not set."""
        value = self._values.get(_normalize_key(name), "")
        if isinstance(value, str):
            return value
        self._report_invalid(name, "a text")
        return ""

    @property
    def protocol(self) -> str:
        """The setting `protocol` in lower case, "" when it is not set."""
        return self.string("protocol").lower()

    def choice(self, name: str, choices: Sequence[str]) -> str:
        """Return one of `choices`, which may be set in any case, or "" when it is not set."""
        value = self.string(name)
        choice = next((item for item in choices if item.lower() == value.lower()), "")
        if value and not choice:
            self._report_invalid(name, f"one of {', '.join(choices)}")
        return choice

    def flag(self, name: str, default: bool = False) -> bool:
        """Return a boolean, `default` when it is not set."""
        value = self._values.get(_normalize_key(name), default)
        if isinstance(value, str) and (parsed := parse_boolean(value)) is not None:
            return parsed
        if isinstance(value, bool | int | float):
            return bool(value)
        self._report_invalid(name, "true or false")
        return default

    def number(self, name: str, minimum: float, maximum: float) -> float | None:
        """Return a number between two bounds, None when it is not set."""
        value = self._values.get(_normalize_key(name))
        if value is None:
            return None
        try:
            if (
                isinstance(value, int | float | str)
                and not isinstance(value, bool)
                and minimum <= float(value) <= maximum
            ):
                return float(value)
        except (ValueError, OverflowError):
            pass  # Not a number, or out of range.
        self._report_invalid(name, f"a number from {minimum:g} to {maximum:g}")
        return None

    def count(self, name: str, maximum: int = (1 << 32) - 1) -> int | None:
        """Return a non-negative integer, or None when it is not set."""
        number = self.number(name, 0, maximum)
        return None if number is None else int(number)

    def port(self, name: str) -> int:
        """Return a port, which may be hexadecimal text; 0 when it is not set."""
        value = self._values.get(_normalize_key(name))
        if isinstance(value, str) and _HEXADECIMAL_PORT.fullmatch(value):
            return int(value, 16)
        return self.count(name, 65535) or 0

    def milliseconds(self, name: str) -> float | None:
        """Return a setting in milliseconds as seconds, None when it is not set."""
        number = self.number(name, 0, MAX_MILLISECONDS)
        return None if number is None else number / 1000

    def duration(self, name: str) -> float | None:
        """Return a duration (`10s`, or a number of nanoseconds) as seconds, None when it is not set."""
        value = self._values.get(_normalize_key(name))
        if value is None:
            return None
        try:
            nanoseconds = parse_duration(value) if isinstance(value, str) else value
            if isinstance(nanoseconds, int | float) and not isinstance(nanoseconds, bool) and nanoseconds >= 0:
                return float(nanoseconds) / SECOND
        except DurationError:
            pass
        self._report_invalid(name, "a duration")
        return None

    def section(self, name: str, known_keys: Iterable[str] | None = None) -> "Settings":
        """Return a nested section of settings; empty if there is none."""
        values = self._as_map(name, self._values.get(_normalize_key(name), {}))
        return Settings(values, f"{self._context}: {name}", self._report, known_keys)

    def named_sections(self, name: str) -> list[tuple[str, "Settings"]]:
        """Return the sections in a map with free names. These are normalized like keys, so two may be equal."""
        items = self._as_map(name, self._values.get(_normalize_key(name), {})).items()
        context = f"{self._context}: {name}"
        return [(_normalize_key(key), Settings({key: item}, context, self._report).section(key)) for key, item in items]

    def _as_map(self, name: str, value: Any) -> Mapping[str, Any]:
        if isinstance(value, list) and all(isinstance(block, Mapping) for block in value):  # Consul stores HCL so.
            value = {key: item for block in value for key, item in block.items()}
        if not isinstance(value, Mapping):
            self._report_invalid(name, "a map")
            return {}
        return value

    def select(self, names: Iterable[str]) -> dict[str, Any]:
        """Return those of some settings that are set."""
        return {name: self._values[key] for name in names if (key := _normalize_key(name)) in self._values}

    def items(self) -> Mapping[str, Any]:
        """Return all settings, with keys lowercased and stripped of underscores."""
        return self._values


def find_bind_address(sidecar: NodeService) -> str:
    """Return the single address to which the setting `bind_address` confines a sidecar; "" if it does not."""
    address = Settings(sidecar.proxy.config, "", lambda _: None).string("bind_address")
    return "" if is_unspecified(address) else address
