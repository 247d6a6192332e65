"""Typed settings of independent stanzas: logs, Raft, telemetry, the UI, watches, rate limits."""

import math
import re
from typing import Any

from agent.config.addresses import choose_by_family, parse_optional_address
from agent.config.definitions.watch_types import InvalidWatch
from agent.config.definitions.watches import parse_watch
from agent.config.settings import (
    AuditSink,
    ConfigError,
    LogFile,
    RaftLimits,
    RateLimit,
    RequestLimits,
    Telemetry,
    TlsSettings,
    TrafficStats,
    UiConfig,
)
from agent.config.settings_reader import SettingsReader
from agent.config.stanzas.metrics_proxy import is_http_url
from model.go.text import go_quote
from rpc.grpc.keepalive import Keepalive

FACILITIES = (
    *("KERN", "USER", "MAIL", "DAEMON", "AUTH", "SYSLOG", "LPR", "NEWS", "UUCP", "CRON", "AUTHPRIV", "FTP"),
    *(f"LOCAL{number}" for number in range(8)),
)
DEFAULT_DRAIN = 5.0
MIN_KEEPALIVE = 1.0
REQUEST_LIMIT_MODES = ("disabled", "permissive", "enforcing")


def read_log_file(read: SettingsReader) -> LogFile:
    """Read the settings of log files. Raises ConfigError."""
    facility = (read.string("syslog_facility") or "LOCAL0").upper()
    if facility not in FACILITIES and read.flag("enable_syslog"):
        raise ConfigError(f"syslog_facility: invalid value {facility!r}: it must be one of {', '.join(FACILITIES)}")
    seconds = read.seconds("log_rotate_duration", 24 * 3600.0)
    return LogFile(
        path=read.string("log_file"),
        rotate_bytes=max(0, read.number("log_rotate_bytes")),
        rotate_seconds=seconds if seconds > 0 else 24 * 3600.0,
        max_files=max(-1, read.number("log_rotate_max_files")),
        syslog_facility=facility if read.flag("enable_syslog") else "",
    )


def read_traffic_stats(read: SettingsReader) -> TrafficStats:
    """Read `traffic_stats`. Raises ConfigError."""
    return TrafficStats(
        read.flag("enabled", True), read.bounded_number("max_memory_mb", 1, TrafficStats().max_memory_mb)
    )


def read_workload_socket(read: SettingsReader) -> str:
    """Read `workload_api`. Raises ConfigError."""
    path = read.string("socket").removeprefix("unix://")
    if path and not (path.startswith("/") and path.isprintable() and len(path.encode()) <= 107):
        raise ConfigError("workload_api.socket: must be an absolute path of up to 107 bytes")
    return path


def read_audit_sinks(read: SettingsReader) -> list[AuditSink]:
    """Read the destinations of the audit log; none unless it is enabled. Raises ConfigError."""
    if not read.flag("enabled"):
        return []
    sinks = [_read_audit_sink(read.section("sink").section(name), name) for name in read.mapping("sink")]
    if not sinks:
        raise ConfigError("audit.enabled requires a sink")
    return sinks


def _read_audit_sink(read: SettingsReader, name: str) -> AuditSink:
    read.one_of("type", ("file",), "file")
    read.one_of("format", ("json",), "json")
    delivery = read.one_of("delivery_guarantee", ("best-effort", "enforced"), "best-effort")
    if not read.string("path"):
        raise ConfigError(f"audit.sink.{name}.path cannot be empty")
    mode = read.string("mode", "0600")
    if not re.fullmatch(r"0?[0-7]{3}", mode):
        raise ConfigError(f"audit.sink.{name}.mode: {mode!r} is not an octal file mode such as 0600")
    seconds = read.seconds("rotate_duration", 24 * 3600.0)
    file = LogFile(
        path=read.string("path"),
        rotate_bytes=read.bounded_number("rotate_bytes", 0, 0),
        rotate_seconds=seconds if seconds > 0 else 24 * 3600.0,
        max_files=read.bounded_number("rotate_max_files", -1, 0),
    )
    return AuditSink(name, file, int(mode, 8), delivery == "enforced")


def read_raft_limits(read: SettingsReader) -> RaftLimits:
    """Read the settings of Raft's snapshots; 0 selects the default, as in Consul. Raises ConfigError."""
    default = RaftLimits()
    interval = read.seconds("raft_snapshot_interval") or default.snapshot_interval
    if interval < 0:
        raise ConfigError("raft_snapshot_interval cannot be negative")
    return RaftLimits(
        snapshot_interval=interval,
        snapshot_threshold=read.bounded_number("raft_snapshot_threshold", 0, 0) or default.snapshot_threshold,
        trailing_logs=read.bounded_number("raft_trailing_logs", 0, 0) or default.trailing_logs,
    )


def read_telemetry(read: SettingsReader) -> Telemetry:
    """Read the settings of metrics. Raises ConfigError."""
    rules = read.nonempty_strings("prefix_filter")
    return Telemetry(
        metrics_prefix=read.string("metrics_prefix", "consul"),
        disable_hostname=read.flag("disable_hostname"),
        filter_default=read.flag("filter_default", True),
        allowed=tuple(rule[1:] for rule in rules if rule[0] == "+"),
        blocked=tuple(rule[1:] for rule in rules if rule[0] == "-"),
        prometheus_retention=max(0.0, read.seconds("prometheus_retention_time")),
        statsd_address=_read_host_port(read, "statsd_address"),
        statsite_address=_read_host_port(read, "statsite_address"),
        dogstatsd_address=_read_host_port(read, "dogstatsd_addr", may_be_socket=True),
        dogstatsd_tags=tuple(read.strings("dogstatsd_tags")),
        retry_failed_connection=read.flag("retry_failed_connection", True),
    )


def _read_host_port(read: SettingsReader, key: str, may_be_socket: bool = False) -> str:
    text = read.string(key)
    if may_be_socket and text.startswith("unix:///"):
        return text
    if text and not re.fullmatch(r"(\[[0-9A-Fa-f:.%]+\]|[^\s:\[\]/]*):[0-9]{1,5}", text):
        raise ConfigError(f"telemetry.{key}: {text!r} is not of the form host:port")
    if text and not 0 < int(text.rpartition(":")[2]) < 65536:
        raise ConfigError(f"telemetry.{key}: {text!r} has no valid port")
    return text


def read_ui_settings(read: SettingsReader, dev: bool) -> UiConfig:
    """Read the settings of the UI. Raises ConfigError."""
    directory = read.string("dir")
    if directory and read.flag("enabled") and not dev:
        raise ConfigError(
            "Both the ui_config.enabled and ui_config.dir (or -ui and -ui-dir) were specified, please provide only one"
        )
    provider = read.string("metrics_provider")
    if not re.fullmatch(r"[a-z0-9_-]*", provider):
        raise ConfigError(
            f"ui_config.metrics_provider can only contain lowercase alphanumeric, - or _ characters, not {provider!r}"
        )
    options = read.string("metrics_provider_options_json")
    if options.strip() == "null":  # What a template makes of no options.
        options = ""
    if options:
        _check_json_object("ui_config.metrics_provider_options_json", options)
    templates = read.string_map("dashboard_url_templates")
    for name, url in templates.items():
        if not re.fullmatch(r"[A-Za-z0-9_-]+", name):
            raise ConfigError(f"ui_config.dashboard_url_templates: {name!r} may contain only letters, digits, - and _")
        if not is_http_url(url):
            raise ConfigError(f"ui_config.dashboard_url_templates: {name!r} is not an http or https URL: {url!r}")
    return UiConfig(
        folder=directory,
        metrics_provider=provider,
        metrics_provider_options_json=options,
        dashboard_url_templates=templates,
    )


def _check_json_object(key: str, text: str) -> None:
    import json

    try:
        value = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{key} must be empty or a JSON object: {error}") from None
    if not isinstance(value, dict):
        raise ConfigError(f"{key} must be empty or a JSON object")


def read_rpc_limit(read: SettingsReader) -> RateLimit:
    """Read the rate limit of a client's calls. Raises ConfigError."""
    rate = read.fraction("rpc_rate", -1.0)
    burst = max(0, read.number("rpc_max_burst")) or 1000
    return RateLimit(rate=rate if rate > 0 else 0.0, burst=burst)


def read_request_limits(read: SettingsReader) -> RequestLimits:
    """Read the rate limits of a server's requests. Raises ConfigError."""
    mode = read.string("mode") or REQUEST_LIMIT_MODES[0]
    if mode not in REQUEST_LIMIT_MODES:
        raise ConfigError(f"limits.request_limits.mode: invalid mode: {go_quote(mode)}")
    rates = (read.fraction(name, -1.0) for name in ("read_rate", "write_rate"))
    return RequestLimits(mode, *(rate if rate >= 0 else math.inf for rate in rates))


def check_log_store(read: SettingsReader) -> None:
    """Validate the settings of Consul's log stores, which have no effect here. Raises ConfigError."""
    backend = read.string("backend")
    if backend not in ("", "boltdb", "wal"):
        raise ConfigError(f'raft_logstore.backend must be one of "boltdb" or "wal", not {go_quote(backend)}')
    size = read.section("wal").number("segment_size_mb", 64)
    if not 1 <= size <= 1024:
        raise ConfigError(f"raft_logstore.wal.segment_size_mb must be from 1 to 1024, not {size}")


def check_grpc_ports(read: SettingsReader, tls: TlsSettings, https: bool) -> None:
    """Reject a gRPC port that would be plaintext where TLS was intended. Raises ConfigError.

    Up to Consul 1.13, `ports.grpc` used TLS if gRPC had a certificate, or if all interfaces had one and an HTTPS port
    was set.
    """
    ports, grpc_tls = read.section("ports"), read.section("tls").section("grpc")
    expects_tls = grpc_tls.string("cert_file") or (tls.grpc.cert_file and (https or grpc_tls.string("key_file")))
    if expects_tls and ports.number("grpc") > 0 and not ports.has("grpc_tls"):
        raise ConfigError(
            "ports.grpc no longer speaks TLS, and there is a certificate for gRPC: set ports.grpc_tls to the port that "
            "speaks TLS, and leave ports.grpc out unless you also want a plaintext port"
        )


def read_keepalive(read: SettingsReader) -> Keepalive:
    """Read the keepalive settings of gRPC. Raises ConfigError."""
    values = {name: read.seconds(f"grpc_keepalive_{name}", default) for name, default in Keepalive()._asdict().items()}
    for name, seconds in values.items():
        if seconds < MIN_KEEPALIVE:
            raise ConfigError(f"performance.grpc_keepalive_{name} cannot be less than {MIN_KEEPALIVE:g}s")
    return Keepalive(**values)


def read_cache_limit(read: SettingsReader) -> RateLimit:
    """Read the limit for refreshing a cache entry. Raises ConfigError."""
    rate = read.fraction("entry_fetch_rate", 0.0)
    if read.has("entry_fetch_rate") and rate == 0:
        raise ConfigError(f"cache.entry_fetch_rate must be strictly positive, was: {rate:g}")
    burst = read.bounded_number("entry_fetch_max_burst", 1, 2)
    return RateLimit(max(0.0, rate), burst)


def read_watches(read: SettingsReader) -> list[dict[str, Any]]:
    """Return the validated definitions of watches. Raises ConfigError."""
    definitions = read.stanzas("watches")
    for number, raw in enumerate(definitions):
        try:
            parse_watch(raw)
        except InvalidWatch as error:
            raise ConfigError(f"watches[{number}]: {error}") from None
    return definitions


def read_node_addresses(read: SettingsReader, lan: str, bind: str) -> dict[str, str]:
    """Return the node's addresses by "lan", "wan", "lan_ipv4", "lan_ipv6", "wan_ipv4", "wan_ipv6".

    Raises ConfigError.
    """
    by_family = {}
    for scope, key in (("lan", "advertise_addr"), ("wan", "advertise_addr_wan")):
        for version in (4, 6):
            name = f"{key}_ipv{version}"
            address = parse_optional_address(name, read.string(name))
            if not address:
                continue
            if (":" in address) != (version == 6):
                raise ConfigError(f"{name}: {address} is not an IPv{version} address")
            by_family[f"{scope}_ipv{version}"] = address
    wan = parse_optional_address("advertise_addr_wan", read.string("advertise_addr_wan"))
    if wan in ("0.0.0.0", "::"):
        raise ConfigError("advertise_addr_wan cannot be 0.0.0.0, :: or [::]")
    wan = wan or choose_by_family(bind, by_family.get("wan_ipv4", ""), by_family.get("wan_ipv6", ""))
    advertised = {"lan": lan, "wan": wan or lan}
    for scope in ("lan", "wan"):
        advertised[f"{scope}_{'ipv6' if ':' in advertised[scope] else 'ipv4'}"] = advertised[scope]
    configured = read.string_map("tagged_addresses")
    return {**configured, **advertised, **by_family}
