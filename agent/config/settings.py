"""The agent's typed configuration. Times are in seconds unless a name says otherwise."""

import math
from typing import Any

import msgspec

from agent.config.gossip_settings import GossipConfig
from model.structs.catalog import Locality
from model.structs.operator import DEFAULT_AUTOPILOT, AutopilotConfig
from model.structs.trust import TrustExport
from rpc.grpc.keepalive import Keepalive

NO_DATA_DIR = "data_dir cannot be empty"


class ConfigError(ValueError):
    """An invalid configuration; the text names the key and the reason.

    `exit_code` is the agent's: 1, or 2 for errors that Consul finds only after it has announced its start.
    """

    def __init__(self, text: str, exit_code: int = 1) -> None:
        super().__init__(text)
        self.exit_code = exit_code


class Ports(msgspec.Struct, frozen=True):
    """Ports by use; -1 disables one, and 0 becomes a free one when the agent starts."""

    dns: int = 8600
    http: int = 8500
    https: int = -1
    grpc: int = -1
    grpc_tls: int = 8503
    metrics: int = -1
    serf_lan: int = 8301
    serf_wan: int = 8302
    server: int = 8300
    sidecar_min_port: int = 21000
    sidecar_max_port: int = 21255
    expose_min_port: int = 21500
    expose_max_port: int = 21755


class Soa(msgspec.Struct, frozen=True):
    """Fields of the zone's SOA record, in seconds."""

    expire: int = 86400
    min_ttl: int = 0
    refresh: int = 3600
    retry: int = 600


class DnsConfig(msgspec.Struct, frozen=True):
    """Settings of the DNS interface."""

    allow_stale: bool = True
    max_stale: float = 87600 * 3600.0
    node_ttl: float = 0.0
    service_ttl: dict[str, float] = {}
    enable_truncate: bool = False
    only_passing: bool = False
    recursor_timeout: float = 2.0
    recursor_strategy: str = "sequential"
    disable_compression: bool = False
    udp_answer_limit: int = 3
    a_record_limit: int = 0
    enable_additional_node_meta_txt: bool = True
    soa: Soa = Soa()
    use_cache: bool = False
    cache_max_age: float = 0.0
    prefer_namespace: bool = False


class HttpConfig(msgspec.Struct, frozen=True):
    """Settings of the HTTP interface."""

    block_endpoints: list[str] = []
    response_headers: dict[str, str] = {}
    allow_write_http_from: list[str] = []
    max_header_bytes: int = 0
    use_cache: bool = True
    allowed_hosts: list[str] = []
    """Host names that browsers may use for the agent, in addition to its own."""


class LogFile(msgspec.Struct, frozen=True):
    """Log files and syslog, besides standard output, and the rotation of files. 0 bytes or files mean no limit."""

    path: str = ""
    rotate_bytes: int = 0
    rotate_seconds: float = 24 * 3600.0
    max_files: int = 0
    """Older files to keep; -1 for none."""
    syslog_facility: str = ""
    """Facility of syslog, in capitals; "" for no syslog."""


class TrafficStats(msgspec.Struct, frozen=True):
    """`traffic_stats`: whether proxies count their calls, and the memory in which a server keeps the counts."""

    enabled: bool = True
    max_memory_mb: int = 80


class AuditSink(msgspec.Struct, frozen=True):
    """A destination of audit events: its files, and their permissions."""

    name: str
    file: LogFile
    mode: int = 0o600
    is_enforced: bool = False
    """Whether a request is rejected when its event cannot be written."""


class RaftLimits(msgspec.Struct, frozen=True):
    """When a server takes snapshots, and how much of the log it keeps after one."""

    snapshot_interval: float = 30.0
    snapshot_threshold: int = 16384
    trailing_logs: int = 10_000


class RateLimit(msgspec.Struct, frozen=True):
    """A token bucket: the rate per second (0: unlimited), and the burst."""

    rate: float = 0.0
    burst: int = 0


class RequestLimits(msgspec.Struct, frozen=True):
    """The reads and writes that a server accepts per second (math.inf: unlimited), and whether it rejects more."""

    mode: str = "disabled"
    read_rate: float = math.inf
    write_rate: float = math.inf


class UiConfig(msgspec.Struct, frozen=True):
    """The UI's directory, and the settings passed to it."""

    folder: str = ""
    metrics_provider: str = ""
    metrics_provider_options_json: str = ""
    dashboard_url_templates: dict[str, str] = {}


class Telemetry(msgspec.Struct, frozen=True):
    """Settings of metrics. Addresses are "" or `host:port`."""

    metrics_prefix: str = "consul"
    disable_hostname: bool = False
    filter_default: bool = True
    allowed: tuple[str, ...] = ()
    blocked: tuple[str, ...] = ()
    """Prefixes of metrics' names; the longer match wins."""
    prometheus_retention: float = 0.0
    statsd_address: str = ""
    statsite_address: str = ""
    dogstatsd_address: str = ""
    dogstatsd_tags: tuple[str, ...] = ()
    retry_failed_connection: bool = True


class TlsInterface(msgspec.Struct, frozen=True):
    """TLS settings of one interface: files, versions, and the verification of the other side."""

    ca_file: str = ""
    ca_path: str = ""
    cert_file: str = ""
    key_file: str = ""
    ca_key_file: str = ""
    """If set, `cert_file` and `key_file` are the file in the data directory that the server writes."""
    min_version: str = "TLSv1_2"
    cipher_suites: list[str] = []
    groups: list[str] = []
    """The groups for the key exchange, by Consul's names."""
    verify_incoming: bool = False
    verify_outgoing: bool = False
    use_auto_cert: bool = False


class TlsSettings(msgspec.Struct, frozen=True):
    """TLS settings of all interfaces. `server_name` is the name that checks expect in certificates."""

    internal_rpc: TlsInterface = TlsInterface()
    https: TlsInterface = TlsInterface()
    grpc: TlsInterface = TlsInterface()
    verify_server_hostname: bool = False
    server_name: str = ""


class AutoEncrypt(msgspec.Struct, frozen=True):
    """Certificates for client agents from servers: `tls` enables it on clients, `allow_tls` on servers."""

    tls: bool = False
    allow_tls: bool = False
    dns_san: list[str] = []
    ip_san: list[str] = []


class Authorization(msgspec.Struct, frozen=True):
    """How a server validates the tokens of agents that request their configuration.

    `settings` are those of a JWT auth method, `assertions` additional conditions for its claims.
    """

    settings: dict[str, Any] = {}
    assertions: list[str] = []


class AutoConfig(msgspec.Struct, frozen=True):
    """Configuration of client agents by servers.

    Clients have `enabled`, their intro token, and the servers' addresses; servers have `authorization`.
    """

    enabled: bool = False
    intro_token: str = ""
    intro_token_file: str = ""
    server_addresses: list[str] = []
    authorization: Authorization | None = None


class Limits(msgspec.Struct, frozen=True):
    """The connections per client, and timeouts of handshakes and calls; 0 means no limit."""

    http_max_conns_per_client: int = 200
    https_handshake_timeout: float = 5.0
    rpc_client_timeout: float = 60.0
    rpc_handshake_timeout: float = 5.0
    rpc_max_conns_per_client: int = 100


class UnixSockets(msgspec.Struct, frozen=True):
    """Owner, by number, and mode of Unix sockets; None keeps the system's defaults."""

    user: int | None = None
    group: int | None = None
    mode: int | None = None


class MetricsProxy(msgspec.Struct, frozen=True):
    """The backend for metrics queries (`base_url` "": none), the allowed paths (empty: all), and added headers."""

    base_url: str = ""
    path_allowlist: list[str] = []
    add_headers: list[tuple[str, str]] = []


class AclTokens(msgspec.Struct, frozen=True):
    """The secrets of the tokens that this agent uses, or accepts itself (`agent_recovery`); "" for none."""

    default: str = ""
    agent: str = ""
    agent_recovery: str = ""
    config_file_service_registration: str = ""
    dns: str = ""
    initial_management: str = ""
    replication: str = ""


class AclConfig(msgspec.Struct, frozen=True):
    """ACL settings: whether ACLs are enabled, the default policies, and the TTLs of caches."""

    enabled: bool = False
    default_policy: str = "allow"
    down_policy: str = "extend-cache"
    enable_key_list_policy: bool = False
    enable_token_persistence: bool = False
    enable_token_replication: bool = False
    token_ttl: float = 30.0
    policy_ttl: float = 30.0
    role_ttl: float = 0.0
    tokens: AclTokens = AclTokens()
    default_intention_policy: str = ""
    """The policy for connections that match no intention; "" falls back to `default_policy`."""

    @property
    def cache_ttl(self) -> float:
        """Seconds for which a token is cached with its policies and roles. A `role_ttl` of 0 does not count."""
        return min(self.token_ttl, self.policy_ttl, self.role_ttl or self.token_ttl)


class Config(msgspec.Struct, frozen=True):
    """The complete configuration of an agent."""

    node_name: str
    node_id: str = ""
    datacenter: str = "dc1"
    domain: str = "consul."
    alt_domain: str = ""
    data_dir: str = ""
    dev: bool = False
    server: bool = False
    bootstrap: bool = False
    bootstrap_expect: int = 0
    read_replica: bool = False
    bind_addr: str = "0.0.0.0"
    advertise_addr: str = ""
    advertise_addr_wan: str = ""
    tagged_addresses: dict[str, str] = {}
    """The node's addresses by "lan", "wan", "lan_ipv4" and so on."""
    translate_wan_addrs: bool = False
    client_addrs: list[str] = msgspec.field(default_factory=lambda: ["127.0.0.1"])
    http_addrs: list[str] = msgspec.field(default_factory=lambda: ["127.0.0.1"])
    https_addrs: list[str] = msgspec.field(default_factory=lambda: ["127.0.0.1"])
    dns_addrs: list[str] = msgspec.field(default_factory=lambda: ["127.0.0.1"])
    grpc_addrs: list[str] = msgspec.field(default_factory=lambda: ["127.0.0.1"])
    grpc_tls_addrs: list[str] = msgspec.field(default_factory=lambda: ["127.0.0.1"])
    ports: Ports = Ports()
    retry_join: list[str] = []
    remember_servers: bool = False
    retry_interval: float = 30.0
    retry_max: int = 0
    recursors: list[str] = []
    node_meta: dict[str, str] = {}
    locality: Locality | None = None
    gossip: GossipConfig = GossipConfig()
    protocol: int = 2
    raft_protocol: int = 3
    ui: bool = False
    ui_path: str = "/ui/"
    metrics_proxy: MetricsProxy = MetricsProxy()
    log_level: str = "INFO"
    log_json: bool = False
    log_to: LogFile = LogFile()
    workload_socket: str = ""
    traffic_stats: TrafficStats = TrafficStats()
    audit_sinks: list[AuditSink] = []
    """Where each request of the HTTP API is recorded; empty without an audit log."""
    raft: RaftLimits = RaftLimits()
    raft_multiplier: int = 5
    lease_reads: bool = False
    autopilot: AutopilotConfig = DEFAULT_AUTOPILOT
    """Autopilot's initial settings in a new cluster."""
    leave_on_terminate: bool = False
    leave_drain_time: float = 5.0
    server_rejoin_age_max: float = 7 * 24 * 3600.0
    use_consul_data: bool = False
    pid_file: str = ""
    auto_reload_config: bool = False
    watches: list[dict[str, Any]] = []
    telemetry: Telemetry = Telemetry()
    ui_settings: UiConfig = UiConfig()
    rpc_limit: RateLimit = RateLimit()
    request_limits: RequestLimits = RequestLimits()
    """Limits of the calls that servers accept."""
    central_config: bool = True
    """Whether central defaults are merged into registered proxies."""
    cache_limit: RateLimit = RateLimit(burst=2)
    """The limit for refreshing an entry of the agent's cache."""
    use_streaming_backend: bool = True
    discovery_max_stale: float = 0.0
    host_node_id: bool = False
    """Whether the node's ID is derived from the machine's."""
    skip_leave_on_interrupt: bool = False
    enable_script_checks: bool = False
    enable_local_script_checks: bool = False
    check_update_interval: float = 300.0
    discard_check_output: bool = False
    check_output_max_size: int = 4096
    disable_remote_exec: bool = True
    report_enterprise: bool = False
    enable_debug: bool = False
    dns: DnsConfig = DnsConfig()
    http: HttpConfig = HttpConfig()
    tls: TlsSettings = TlsSettings()
    auto_encrypt: AutoEncrypt = AutoEncrypt()
    auto_config: AutoConfig = AutoConfig()
    enable_agent_tls_for_checks: bool = False
    limits: Limits = Limits()
    unix_sockets: UnixSockets = UnixSockets()
    default_query_time: float = 300.0
    max_query_time: float = 600.0
    kv_max_value_size: int = 512 * 1024
    txn_max_req_len: int = 512 * 1024
    rpc_hold_timeout: float = 7.0
    grpc_keepalive: Keepalive = Keepalive()
    session_ttl_min: float = 10.0
    disable_coordinates: bool = False
    acl: AclConfig = AclConfig()
    connect_enabled: bool = False
    peering_enabled: bool = True
    ca_provider: str = "consul"
    ca_config: dict[str, Any] = {}
    initial_trust: TrustExport | None = None
    config_entries: list[dict[str, Any]] = []
    services: list[dict[str, Any]] = []
    checks: list[dict[str, Any]] = []
    feature_gates: dict[str, bool] = {}
    """The initial state of feature gates, by name, in a new datacenter."""
    primary_datacenter: str = ""
    disable_http_unprintable_char_filter: bool = False
    disable_kv_key_validation: bool = True
    """Consul 1.22 and later validate by default. lictor does not, so programs that write such keys keep working."""

    @property
    def is_invited(self) -> bool:
        """Whether the settings are like those that `lictor cluster` writes."""
        return (
            bool(self.tls.internal_rpc.ca_key_file) if self.server else self.remember_servers and self.auto_encrypt.tls
        )

    @property
    def signs_client_certificates(self) -> bool:
        """Whether this server signs certificates for client agents, and accepts these certificates."""
        return self.auto_encrypt.allow_tls or self.auto_config.authorization is not None
