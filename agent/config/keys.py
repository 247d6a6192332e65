"""The keys of Consul's agent configuration: known, supported and reloadable ones, and their flags.

`descriptions` has their defaults and descriptions.
"""

SUPPORTED = frozenset(
    (
        *("addresses", "advertise_addr", "alt_domain", "bind_addr", "bootstrap", "bootstrap_expect", "check", "checks"),
        *("check_output_max_size", "check_update_interval", "client_addr", "config_entries", "connect", "data_dir"),
        *("datacenter", "default_query_time", "disable_coordinates", "disable_http_unprintable_char_filter"),
        *("disable_kv_key_validation", "enable_xds_load_balancing", "feature_gates"),
        *("discard_check_output", "dns_config", "domain", "enable_debug", "enable_local_script_checks"),
        *("enable_script_checks", "http_config", "leave_on_terminate", "limits", "log_file", "log_json", "log_level"),
        *("max_query_time", "node_id", "node_meta", "node_name", "performance", "ports", "primary_datacenter"),
        *("raft_protocol", "recursors", "rejoin_after_leave", "retry_interval", "retry_join", "retry_max"),
        *("server", "service", "services", "session_ttl_min", "skip_leave_on_interrupt", "start_join", "ui"),
        *("locality", "report_enterprise", "ui_config"),
        *("disable_update_check", "disable_anonymous_signature", "disable_keyring_file", "disable_host_node_id"),
        *("autopilot", "disable_remote_exec", "protocol", "ui_content_path", "enable_central_service_config"),
        *("advertise_addr_ipv4", "advertise_addr_ipv6", "advertise_addr_wan", "advertise_addr_wan_ipv4"),
        *("advertise_addr_wan_ipv6", "allow_write_http_from", "auto_reload_config", "cache", "discovery_max_stale"),
        *("enable_syslog", "log_rotate_bytes", "log_rotate_duration", "log_rotate_max_files", "pid_file"),
        *("raft_snapshot_interval", "raft_snapshot_threshold", "raft_trailing_logs", "rpc", "server_rejoin_age_max"),
        *("syslog_facility", "tagged_addresses", "telemetry", "translate_wan_addrs", "ui_dir"),
        *("remember_servers", "traffic_stats", "use_consul_data", "use_streaming_backend", "watches", "workload_api"),
        *("ca_file", "ca_path", "cert_file", "key_file", "tls", "tls_cipher_suites", "tls_min_version"),
        *("tls_prefer_server_cipher_suites", "unix_sockets", "verify_incoming", "verify_incoming_https"),
        *("verify_incoming_rpc", "verify_outgoing", "verify_server_hostname"),
        *("auto_config", "auto_encrypt", "enable_agent_tls_for_checks", "server_name"),
        *("advertise_addr_wan", "advertise_reconnect_timeout", "encrypt", "encrypt_verify_incoming"),
        *("encrypt_verify_outgoing", "gossip_lan", "gossip_wan", "reconnect_timeout", "reconnect_timeout_wan"),
        *("retry_interval_wan", "retry_join_wan", "retry_max_wan", "serf_lan", "serf_lan_allowed_cidrs", "serf_wan"),
        *("primary_gateways", "primary_gateways_interval", "serf_wan_allowed_cidrs", "start_join_wan"),
        *("acl", "acl_agent_master_token", "acl_agent_token", "acl_datacenter", "acl_default_policy"),
        *("acl_down_policy", "acl_enable_key_list_policy", "acl_master_token", "acl_replication_token", "acl_token"),
        *("acl_ttl", "audit", "enable_acl_replication", "gossip", "segment", "segments", "snapshot_agent"),
        # Consul's internal settings, which files may contain but cannot change.
        *("ae_interval", "build_date", "check_deregister_interval_min", "check_reap_interval", "consul", "revision"),
        *("segment_limit", "segment_name_limit", "sync_coordinate_interval_min", "sync_coordinate_rate_target"),
        *("version", "version_metadata", "version_prerelease"),
        *("acl_enforce_version_8", "default_intention_policy", "non_voting_server", "peering", "read_replica"),
    )
)
"""Keys that have an effect, or that enable what lictor always does."""

KNOWN = SUPPORTED | frozenset(
    (
        *("acl_enable_token_replication", "cloud"),
        *("experiments", "license_path", "license_poll_base_time", "license_poll_max_time"),
        *("license_update_base_time", "license_update_max_time"),
        *("partition", "raft_boltdb", "raft_logstore", "reporting", "xds"),
    )
)
"""Every key of Consul 1.16's files, and some of later versions. Those without support cause a warning."""

_GOSSIP = frozenset(
    ("gossip_nodes", "gossip_interval", "probe_interval", "probe_timeout", "suspicion_mult", "retransmit_mult")
)
NESTED = {
    "ports": frozenset(
        (
            *("dns", "http", "https", "grpc", "grpc_tls", "serf_lan", "serf_wan", "server", "sidecar_min_port"),
            *("sidecar_max_port", "expose_min_port", "expose_max_port", "proxy_min_port", "proxy_max_port"),
            "metrics",
        )
    ),
    "autopilot": frozenset(
        (
            *("cleanup_dead_servers", "disable_upgrade_migration", "last_contact_threshold", "max_trailing_logs"),
            *("min_quorum", "redundancy_zone_tag", "server_stabilization_time", "upgrade_version_tag"),
        )
    ),
    "gossip_lan": _GOSSIP,
    "gossip_wan": _GOSSIP,
    "addresses": frozenset(("dns", "http", "https", "grpc", "grpc_tls")),
    "dns_config": frozenset(
        (
            *("allow_stale", "max_stale", "node_ttl", "service_ttl", "enable_truncate", "only_passing"),
            *("recursor_timeout", "recursor_strategy", "disable_compression", "udp_answer_limit", "a_record_limit"),
            *("enable_additional_node_meta_txt", "soa", "use_cache", "cache_max_age", "prefer_namespace"),
        )
    ),
    "http_config": frozenset(
        (
            *("block_endpoints", "response_headers", "allow_write_http_from", "use_cache", "max_header_bytes"),
            *("idle_timeout", "read_header_timeout", "read_timeout", "write_timeout"),
            "allowed_hosts",
        )
    ),
    "performance": frozenset(
        (
            *("raft_multiplier", "lease_reads", "leave_drain_time", "rpc_hold_timeout"),
            *("enable_xds_load_balancing", "grpc_keepalive_interval", "grpc_keepalive_timeout"),
        )
    ),
    "ui_config": frozenset(
        (
            *("enabled", "dir", "content_path", "metrics_provider", "metrics_provider_files", "metrics_proxy"),
            *("metrics_provider_options_json", "dashboard_url_templates"),
        )
    ),
    "limits": frozenset(
        (
            *("http_max_conns_per_client", "https_handshake_timeout", "rpc_client_timeout", "rpc_handshake_timeout"),
            *("rpc_max_burst", "rpc_max_conns_per_client", "rpc_rate", "kv_max_value_size", "txn_max_req_len"),
            *("request_limits",),
        )
    ),
    "tls": frozenset(("defaults", "grpc", "https", "internal_rpc")),
    "unix_sockets": frozenset(("group", "mode", "user")),
    "connect": frozenset(
        (
            *("enabled", "ca_provider", "ca_config", "initial_trust_file", "mesh_gateway_wan_federation_enabled"),
            *("enable_mesh_gateway_wan_federation", "test_ca_leaf_root_change_spread", "enable_serverless_plugin"),
        )
    ),
}
"""The keys in stanzas."""

RELOADABLE: dict[str, tuple[str, ...]] = {
    "acl": (
        *("acl.tokens.agent", "acl.tokens.agent_recovery", "acl.tokens.config_file_service_registration"),
        *("acl.tokens.default", "acl.tokens.dns", "acl.tokens.replication", "acl.enable_token_persistence"),
    ),
    "cache_limit": ("cache",),
    "check_output_max_size": ("check_output_max_size",),
    "check_update_interval": ("check_update_interval",),
    "checks": ("check", "checks"),
    "config_entries": ("config_entries",),
    "disable_remote_exec": ("disable_remote_exec",),
    "discard_check_output": ("discard_check_output",),
    "discovery_max_stale": ("discovery_max_stale",),
    "dns": ("dns_config",),
    "enable_agent_tls_for_checks": ("enable_agent_tls_for_checks",),
    "enable_debug": ("enable_debug",),
    "enable_local_script_checks": ("enable_local_script_checks",),
    "enable_script_checks": ("enable_script_checks",),
    "http": (
        *("http_config.allow_write_http_from", "http_config.allowed_hosts"),
        *("http_config.response_headers", "http_config.use_cache"),
    ),
    "kv_max_value_size": ("limits.kv_max_value_size",),
    "leave_on_terminate": ("leave_on_terminate",),
    "limits": (
        *("limits.http_max_conns_per_client", "limits.https_handshake_timeout", "limits.rpc_client_timeout"),
        *("limits.rpc_handshake_timeout", "limits.rpc_max_conns_per_client"),
    ),
    "log_level": ("log_level",),
    "metrics_proxy": ("ui_config.metrics_proxy",),
    "node_meta": ("node_meta",),
    "raft": ("raft_snapshot_interval", "raft_snapshot_threshold", "raft_trailing_logs"),
    "recursors": ("recursors",),
    "request_limits": ("limits.request_limits",),
    "rpc_limit": ("limits.rpc_rate", "limits.rpc_max_burst"),
    "services": ("service", "services"),
    "skip_leave_on_interrupt": ("skip_leave_on_interrupt",),
    "telemetry": ("telemetry.filter_default", "telemetry.prefix_filter"),
    "tls": ("tls", "server_name"),
    "translate_wan_addrs": ("translate_wan_addrs",),
    "txn_max_req_len": ("limits.txn_max_req_len",),
    "ui_settings": (
        *("ui_config.dashboard_url_templates", "ui_config.metrics_provider", "ui_config.metrics_provider_options_json"),
    ),
    "watches": ("watches",),
}
"""The fields of `Config` that a running agent can change, each with its keys or stanzas; all others need a restart."""

FLAGS: dict[str, tuple[str, str]] = {
    "advertise": ("advertise_addr", "text"),
    "advertise-wan": ("advertise_addr_wan", "text"),
    "allow-write-http-from": ("allow_write_http_from", "list"),
    "alt-domain": ("alt_domain", "text"),
    "auto-reload-config": ("auto_reload_config", "bool"),
    "bind": ("bind_addr", "text"),
    "bootstrap": ("bootstrap", "bool"),
    "bootstrap-expect": ("bootstrap_expect", "int"),
    "check_output_max_size": ("check_output_max_size", "int"),
    "client": ("client_addr", "text"),
    "data-dir": ("data_dir", "text"),
    "datacenter": ("datacenter", "text"),
    "default-query-time": ("default_query_time", "text"),
    "disable-host-node-id": ("disable_host_node_id", "bool"),
    "disable-keyring-file": ("disable_keyring_file", "bool"),
    "dns-port": ("ports.dns", "int"),
    "domain": ("domain", "text"),
    "enable-local-script-checks": ("enable_local_script_checks", "bool"),
    "enable-script-checks": ("enable_script_checks", "bool"),
    "encrypt": ("encrypt", "text"),
    "grpc-port": ("ports.grpc", "int"),
    "grpc-tls-port": ("ports.grpc_tls", "int"),
    "http-port": ("ports.http", "int"),
    "https-port": ("ports.https", "int"),
    "hcl": ("", "hcl"),
    "join": ("start_join", "list"),
    "join-wan": ("start_join_wan", "list"),
    "log-file": ("log_file", "text"),
    "log-json": ("log_json", "bool"),
    "log-level": ("log_level", "text"),
    "log-rotate-bytes": ("log_rotate_bytes", "int"),
    "log-rotate-duration": ("log_rotate_duration", "text"),
    "log-rotate-max-files": ("log_rotate_max_files", "int"),
    "max-query-time": ("max_query_time", "text"),
    "node": ("node_name", "text"),
    "node-id": ("node_id", "text"),
    "node-meta": ("node_meta", "map"),
    "non-voting-server": ("non_voting_server", "bool"),
    "partition": ("partition", "text"),
    "pid-file": ("pid_file", "text"),
    "primary-gateway": ("primary_gateways", "list"),
    "protocol": ("protocol", "int"),
    "raft-protocol": ("raft_protocol", "int"),
    "read-replica": ("read_replica", "bool"),
    "recursor": ("recursors", "list"),
    "rejoin": ("rejoin_after_leave", "bool"),
    "retry-interval": ("retry_interval", "text"),
    "retry-interval-wan": ("retry_interval_wan", "text"),
    "retry-join": ("retry_join", "list"),
    "retry-join-wan": ("retry_join_wan", "list"),
    "retry-max": ("retry_max", "int"),
    "retry-max-wan": ("retry_max_wan", "int"),
    "segment": ("segment", "text"),
    "serf-lan-allowed-cidrs": ("serf_lan_allowed_cidrs", "list"),
    "serf-lan-bind": ("serf_lan", "text"),
    "serf-lan-port": ("ports.serf_lan", "int"),
    "serf-wan-allowed-cidrs": ("serf_wan_allowed_cidrs", "list"),
    "serf-wan-bind": ("serf_wan", "text"),
    "serf-wan-port": ("ports.serf_wan", "int"),
    "server": ("server", "bool"),
    "server-port": ("ports.server", "int"),
    "syslog": ("enable_syslog", "bool"),
    "ui": ("ui_config.enabled", "bool"),
    "ui-content-path": ("ui_config.content_path", "text"),
    "ui-dir": ("ui_config.dir", "text"),
    "use-consul-data": ("use_consul_data", "bool"),
    "use-streaming": ("use_streaming_backend", "bool"),
}
"""Flags of `lictor agent` except -dev, -config-file, -config-dir and -config-format: their key and their kind."""
