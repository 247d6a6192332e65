"""Builds typed settings from merged ones: defaults, types, and constraints between settings."""

import ipaddress
import os
import re
import socket

import msgspec

from agent.config.addresses import (
    ANY,
    choose_by_family,
    find_advertise_address,
    parse_address,
    parse_addresses,
    parse_join_addresses,
    parse_optional_address,
    render_template,
)
from agent.config.compat import locate_data_dir
from agent.config.settings import NO_DATA_DIR, Config, ConfigError, DnsConfig, HttpConfig, Ports, Soa
from agent.config.settings_reader import SettingsReader
from agent.config.stanzas import sections
from agent.config.stanzas.acl import read_acl_config
from agent.config.stanzas.auto_config import merge_certificate_settings, read_auto_config
from agent.config.stanzas.ca import read_ca_config, read_ca_provider, read_initial_trust
from agent.config.stanzas.gossip import read_gossip_config
from agent.config.stanzas.limits import read_limits as connection_limits
from agent.config.stanzas.limits import read_unix_sockets
from agent.config.stanzas.metrics_proxy import read_metrics_proxy
from agent.config.stanzas.segments import read_segments
from agent.config.stanzas.tls import locate_server_certificate, read_auto_encrypt, read_tls_settings
from agent.config.validation import check_config, find_port_conflicts
from model.feature_gates import FEATURES
from model.go.durations import SECOND
from model.structs.catalog import Locality
from model.structs.operator import DEFAULT_AUTOPILOT, AutopilotConfig
from model.suggestion import suggest

_UINT32 = (1 << 32) - 1


def build_config(read: SettingsReader, dev: bool) -> Config:
    """Build typed settings from merged ones. Raises ConfigError."""
    server = read.flag("server", dev)
    data_dir = locate_data_dir(read.string("data_dir"))
    tls = locate_server_certificate(read_tls_settings(read.values), server, "" if dev else data_dir)
    ports = _read_ports(read.section("ports"), dev, server, bool(tls.grpc.cert_file) or tls.grpc.use_auto_cert)
    bind = read.string("bind_addr", "127.0.0.1" if dev else "0.0.0.0")
    bind = parse_address("bind_addr", bind)
    advertise = _find_advertise_address(read, bind)
    tagged = sections.read_node_addresses(read, advertise, bind)
    clients = parse_addresses("client_addr", read.string("client_addr"), ["127.0.0.1"])
    addresses = read.section("addresses")
    if server:
        sections.check_log_store(read.section("raft_logstore"))
    performance, limits, ui = read.section("performance"), read.section("limits"), read.section("ui_config")
    sections.check_grpc_ports(read, tls, ports.https >= 0)
    connect = read.section("connect")
    node_name = (read.string("node_name") or socket.gethostname()).strip()
    auto_config_settings = read_auto_config(read.section("auto_config"), server)
    config = Config(
        node_name=node_name,
        node_id=read.string("node_id").lower(),
        datacenter=read.string("datacenter", "dc1").lower(),
        primary_datacenter=read.string("primary_datacenter").lower(),
        domain=_normalize_domain(read.string("domain", "consul.")),
        alt_domain=_normalize_domain(read.string("alt_domain")),
        data_dir=data_dir,
        dev=dev,
        server=server,
        bootstrap=read.flag("bootstrap") or (dev and server and not read.number("bootstrap_expect")),
        bootstrap_expect=read.number("bootstrap_expect"),
        read_replica=read.flag("read_replica"),
        bind_addr=bind,
        advertise_addr=advertise,
        advertise_addr_wan=tagged["wan"],
        tagged_addresses=tagged,
        translate_wan_addrs=read.flag("translate_wan_addrs"),
        client_addrs=clients,
        http_addrs=parse_addresses("addresses.http", addresses.string("http"), clients),
        https_addrs=parse_addresses("addresses.https", addresses.string("https"), clients),
        dns_addrs=parse_addresses("addresses.dns", addresses.string("dns"), clients),
        grpc_addrs=parse_addresses("addresses.grpc", addresses.string("grpc"), clients),
        grpc_tls_addrs=parse_addresses("addresses.grpc_tls", addresses.string("grpc_tls"), clients),
        ports=ports,
        retry_join=parse_join_addresses("retry_join", read.strings("retry_join")),
        remember_servers=read.flag("remember_servers"),
        retry_interval=read.seconds("retry_interval", 30.0),
        retry_max=read.number("retry_max"),
        recursors=_parse_recursors(read.strings("recursors")),
        node_meta=read.string_map("node_meta"),
        locality=_read_locality(read.section("locality")),
        gossip=read_gossip_config(
            read, dev, server, tagged["wan"], read_segments(read, server, bind, advertise, ports)
        ),
        protocol=max(0, read.number("protocol")) or 2,
        raft_protocol=read.number("raft_protocol", 3),
        ui=ui.flag("enabled", dev or bool(ui.string("dir"))),
        ui_path=_validate_ui_path(ui.string("content_path") or "/ui/"),
        ui_settings=sections.read_ui_settings(ui, dev),
        metrics_proxy=read_metrics_proxy(ui),
        log_level=read.string("log_level", "DEBUG" if dev else "INFO").upper(),
        log_json=read.flag("log_json"),
        log_to=sections.read_log_file(read),
        workload_socket=sections.read_workload_socket(read.section("workload_api")),
        traffic_stats=sections.read_traffic_stats(read.section("traffic_stats")),
        audit_sinks=sections.read_audit_sinks(read.section("audit")),
        raft=sections.read_raft_limits(read),
        raft_multiplier=performance.number("raft_multiplier", 5),
        lease_reads=performance.flag("lease_reads"),
        autopilot=_read_autopilot(read.section("autopilot")),
        leave_on_terminate=read.flag("leave_on_terminate", not server),
        leave_drain_time=performance.seconds("leave_drain_time", 0.0 if dev else sections.DEFAULT_DRAIN),
        server_rejoin_age_max=_read_rejoin_age(read),
        use_consul_data=read.flag("use_consul_data"),
        pid_file=read.string("pid_file"),
        auto_reload_config=read.flag("auto_reload_config"),
        watches=sections.read_watches(read),
        telemetry=sections.read_telemetry(read.section("telemetry")),
        rpc_limit=sections.read_rpc_limit(limits),
        request_limits=sections.read_request_limits(limits.section("request_limits")),
        central_config=read.flag("enable_central_service_config", True),
        cache_limit=sections.read_cache_limit(read.section("cache")),
        use_streaming_backend=read.flag("use_streaming_backend", True),
        discovery_max_stale=max(0.0, read.seconds("discovery_max_stale")),
        host_node_id=not read.flag("disable_host_node_id", True),
        skip_leave_on_interrupt=read.flag("skip_leave_on_interrupt", server),
        enable_script_checks=read.flag("enable_script_checks"),
        enable_local_script_checks=read.flag("enable_local_script_checks", read.flag("enable_script_checks")),
        check_update_interval=read.seconds("check_update_interval", 300.0),
        discard_check_output=read.flag("discard_check_output"),
        check_output_max_size=read.number("check_output_max_size", 4096),
        enable_debug=read.flag("enable_debug", dev),
        disable_remote_exec=read.flag("disable_remote_exec", True),
        report_enterprise=read.flag("report_enterprise"),
        dns=_read_dns(read.section("dns_config")),
        http=_read_http(read.section("http_config")),
        tls=tls,
        auto_encrypt=merge_certificate_settings(
            read.section("auto_config"), auto_config_settings, read_auto_encrypt(read.section("auto_encrypt"), server)
        ),
        auto_config=auto_config_settings,
        enable_agent_tls_for_checks=read.flag("enable_agent_tls_for_checks"),
        limits=connection_limits(limits),
        unix_sockets=read_unix_sockets(read.section("unix_sockets")),
        default_query_time=read.seconds("default_query_time", 300.0),
        max_query_time=read.seconds("max_query_time", 600.0),
        kv_max_value_size=limits.number("kv_max_value_size", 512 * 1024),
        txn_max_req_len=limits.number("txn_max_req_len", 512 * 1024),
        session_ttl_min=read.seconds("session_ttl_min", 10.0),
        grpc_keepalive=sections.read_keepalive(performance),
        rpc_hold_timeout=performance.seconds("rpc_hold_timeout", 7.0),
        disable_coordinates=read.flag("disable_coordinates"),
        acl=read_acl_config(read.section("acl"), read.string("default_intention_policy")),
        connect_enabled=connect.flag("enabled", True) or read.section("auto_encrypt").flag("allow_tls"),
        peering_enabled=read.section("peering").flag("enabled", True),
        ca_provider=read_ca_provider(connect),
        ca_config=read_ca_config(connect),
        initial_trust=read_initial_trust(connect),
        config_entries=read.stanzas("config_entries"),
        feature_gates=_read_feature_gates(read.section("feature_gates").section("bootstrap"), server),
        services=read.stanzas("services"),
        checks=read.stanzas("checks"),
        disable_http_unprintable_char_filter=read.flag("disable_http_unprintable_char_filter"),
        disable_kv_key_validation=read.flag("disable_kv_key_validation", True),
    )
    if not server and not read.section("ports").has("grpc_tls"):
        config = _yield_default_port(config)
    _validate(config)
    check_config(config)
    return config


def _find_advertise_address(read: SettingsReader, bind: str) -> str:
    """Return the address at which other agents in the datacenter reach this one."""
    keys = ("advertise_addr", "advertise_addr_ipv4", "advertise_addr_ipv6")
    configured, ipv4, ipv6 = (parse_optional_address(key, read.string(key)) for key in keys)
    address = (
        configured or choose_by_family(bind, ipv4, ipv6) or (find_advertise_address(bind) if bind in ANY else bind)
    )
    if address in ANY:
        raise ConfigError("advertise_addr cannot be 0.0.0.0, :: or [::]")
    return address


def _parse_recursors(texts: list[str]) -> list[str]:
    """Return the DNS servers with resolved templates, without duplicates."""
    servers: list[str] = []
    for text in texts:
        words = render_template("recursors", text).split()
        if any(word in (*ANY, "[::]") for word in words):
            raise ConfigError("DNS recursor address cannot be 0.0.0.0, :: or [::]")
        servers.extend(words)
    return list(dict.fromkeys(servers))


def _read_feature_gates(read: SettingsReader, server: bool) -> dict[str, bool]:
    """Return the initial state of feature gates; only servers can have any."""
    if read.values and not server:
        raise ConfigError("feature_gates.bootstrap requires server = true")
    for name in read.values:
        if name not in FEATURES:
            raise ConfigError(f'feature_gates.bootstrap contains unknown feature "{name}"{suggest(name, FEATURES)}')
    return {name: read.flag(name) for name in read.values}


def _read_locality(read: SettingsReader) -> Locality | None:
    """Return the agent's region and zone; None without a setting."""
    locality = Locality(region=read.string("region"), zone=read.string("zone"))
    return locality if locality != Locality() else None


def _validate_ui_path(text: str) -> str:
    """Return the normalized path of the UI."""
    path = "/" + text.strip("/") + "/" if text.strip("/") else "/"
    if not re.fullmatch(r"/([A-Za-z0-9_-]+/)*", path) or path.startswith("/v1/"):
        raise ConfigError(
            f"ui_config.content_path can only contain alphanumeric, - and _ characters, and cannot be /v1/: {text!r}"
        )
    return path


def _read_rejoin_age(read: SettingsReader) -> float:
    seconds = read.seconds("server_rejoin_age_max", 7 * 24 * 3600.0)
    if seconds < 6 * 3600:
        raise ConfigError("server_rejoin_age_max cannot be less than 6h")
    return seconds


def _normalize_domain(text: str) -> str:
    return text.lower().strip(".") + "." if text.strip(".") else ""


def _read_ports(read: SettingsReader, dev: bool, server: bool, has_certificate: bool) -> Ports:
    """Read the ports; -1 in the result disables one, and 0 stands for a free one.

    As in Consul, 0 in a file disables a port, except together with `server = 0`, which Consul rejects.
    Plain gRPC is on by default with `dev`, and gRPC with TLS on servers, and on agents with a certificate for Envoys.
    """
    default = Ports(grpc=8502 if dev else -1, grpc_tls=8503 if server or has_certificate else -1)
    configured = {name: read.number(name, getattr(default, name)) for name in Ports.__struct_fields__}
    listeners = ("dns", "http", "https", "server", "serf_lan", "serf_wan", "grpc", "grpc_tls")
    free = listeners if configured["server"] == 0 else ("serf_lan",)  # `check_start` rejects the latter alone.
    ports = {name: port if port > 0 or (port == 0 and name in free) else -1 for name, port in configured.items()}
    for name, port in ports.items():
        if port > 65535:
            raise ConfigError(f"ports.{name}: invalid port {port}")
    return Ports(**ports)


def _yield_default_port(config: Config) -> Config:
    """Close a client's default port for gRPC with TLS if another protocol needs it: in Consul, it is free."""
    if any("grpc_tls" in pair and "grpc" not in pair for pair in find_port_conflicts(config)):
        return msgspec.structs.replace(config, ports=msgspec.structs.replace(config.ports, grpc_tls=-1))
    return config


def _read_autopilot(read: SettingsReader) -> AutopilotConfig:
    default = DEFAULT_AUTOPILOT
    trailing, quorum = read.number("max_trailing_logs", default.max_trailing_logs), read.number("min_quorum")
    for name, value in (("max_trailing_logs", trailing), ("min_quorum", quorum)):
        if value < 0:
            raise ConfigError(f"autopilot.{name} cannot be {value}. Must be greater than or equal to zero")
    return AutopilotConfig(
        cleanup_dead_servers=read.flag("cleanup_dead_servers", default.cleanup_dead_servers),
        disable_upgrade_migration=read.flag("disable_upgrade_migration"),
        last_contact_threshold=_read_nanoseconds(read, "last_contact_threshold", default.last_contact_threshold),
        max_trailing_logs=trailing,
        min_quorum=quorum,
        redundancy_zone_tag=read.string("redundancy_zone_tag"),
        server_stabilization_time=_read_nanoseconds(
            read, "server_stabilization_time", default.server_stabilization_time
        ),
        upgrade_version_tag=read.string("upgrade_version_tag"),
    )


def _read_nanoseconds(read: SettingsReader, key: str, default: int) -> int:
    return round(read.seconds(key, default / SECOND) * SECOND)


def _read_dns(read: SettingsReader) -> DnsConfig:
    soa = read.section("soa")
    service_ttl = read.mapping("service_ttl")
    return DnsConfig(
        allow_stale=read.flag("allow_stale", True),
        max_stale=read.seconds("max_stale", 87600 * 3600.0),
        node_ttl=read.seconds("node_ttl"),
        service_ttl={
            str(key): SettingsReader(service_ttl, "dns_config.service_ttl.").seconds(key) for key in service_ttl
        },
        enable_truncate=read.flag("enable_truncate"),
        only_passing=read.flag("only_passing"),
        recursor_timeout=read.seconds("recursor_timeout", 2.0),
        recursor_strategy=read.string("recursor_strategy") or "sequential",
        disable_compression=read.flag("disable_compression"),
        udp_answer_limit=read.number("udp_answer_limit", 3),
        a_record_limit=read.number("a_record_limit"),
        enable_additional_node_meta_txt=read.flag("enable_additional_node_meta_txt", True),
        soa=Soa(
            expire=soa.bounded_number("expire", 0, 86400, _UINT32),
            min_ttl=soa.bounded_number("min_ttl", 0, 0, _UINT32),
            refresh=soa.bounded_number("refresh", 0, 3600, _UINT32),
            retry=soa.bounded_number("retry", 0, 600, _UINT32),
        ),
        use_cache=read.flag("use_cache"),
        cache_max_age=read.seconds("cache_max_age"),
        prefer_namespace=read.flag("prefer_namespace"),
    )


def _read_http(read: SettingsReader) -> HttpConfig:
    networks = [text.strip() for text in read.strings("allow_write_http_from")]
    for network in networks:
        try:
            ipaddress.ip_network(network, strict=False)
        except ValueError:
            raise ConfigError(f"http_config.allow_write_http_from: invalid CIDR address: {network}") from None
    return HttpConfig(
        block_endpoints=read.strings("block_endpoints"),
        response_headers=read.string_map("response_headers"),
        allow_write_http_from=networks,
        max_header_bytes=read.number("max_header_bytes"),
        use_cache=read.flag("use_cache", True),
        allowed_hosts=read.strings("allowed_hosts"),
    )


def _validate(config: Config) -> None:
    if not config.dev and not config.data_dir:
        raise ConfigError(NO_DATA_DIR)
    if not re.fullmatch(r"[a-z0-9_-]+", config.datacenter):
        raise ConfigError(
            f'datacenter can only contain lowercase alphanumeric, - or _ characters, not "{config.datacenter}"'
        )
    if config.bootstrap_expect < 0:
        expect = config.bootstrap_expect
        raise ConfigError(f"bootstrap_expect cannot be {expect}. Must be greater than or equal to zero")
    if config.bootstrap_expect and not config.server:
        raise ConfigError("'bootstrap_expect > 0' requires 'server = true'")
    if config.bootstrap and not config.server:
        raise ConfigError("'bootstrap = true' requires 'server = true'")
    if config.bootstrap and config.bootstrap_expect > 1:
        raise ConfigError("'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive")
    if config.server and config.read_replica and (config.bootstrap or config.bootstrap_expect == 1):
        raise ConfigError("'read_replica = true' cannot start a cluster, as it does not vote: join it to one")
    if not config.node_name:
        raise ConfigError("node_name cannot be empty")
    if not 1 <= config.raft_multiplier <= 10:
        raise ConfigError(f"performance.raft_multiplier cannot be {config.raft_multiplier}. Must be between 1 and 10")
    if config.dns.recursor_strategy not in ("sequential", "random"):
        raise ConfigError(
            f"dns_config.recursor_strategy: invalid strategy: {config.dns.recursor_strategy!r}, "
            "must be 'sequential' or 'random'"
        )
    dns = config.dns
    for name, value in (("udp_answer_limit", dns.udp_answer_limit), ("a_record_limit", dns.a_record_limit)):
        if value < 0:
            raise ConfigError(f"dns_config.{name} cannot be {value}. Must be greater than or equal to zero")
    if config.data_dir and os.path.exists(config.data_dir) and not os.path.isdir(config.data_dir):
        raise ConfigError(f"data_dir {config.data_dir!r} is not a directory")
