"""The default and the description of every configuration key, for docs/configuration.md and `lictor agent -h`.

A running agent does not import this module. Descriptions are Markdown, with links relative to docs/. Deprecated and
ignored keys need an entry only if there is more to say than `deprecations` and `warnings` know.
"""

from agent.config.deprecations import IGNORED, REPLACEMENTS
from agent.config.warnings import IGNORED_KEYS


class Varies(str):
    """A default that is described in words, because it is not one fixed value."""


_NO_LIMIT = Varies("no limit")
_CLIENT_ADDR = Varies("`client_addr`")
_BIND_ADDR = Varies("`bind_addr`")
_ENTERPRISE = None, "A feature of Consul Enterprise."
_NOT_YET = None, "Has no effect yet."
_INTERNAL = None, "Accepted and ignored, as in Consul."
_ONE_LOG_STORE = None, "lictor has only one kind of log store."
_NO_UPDATE_CHECK = False, "lictor never checks for updates."
_DNS_SANS: tuple[object, str] = [], "Additional DNS names for the agent's certificate."
_IP_SANS: tuple[object, str] = [], "Additional IP addresses for the agent's certificate."
_JWT = "auto_config.authorization.static"

_TLS: dict[str, tuple[object, str]] = {
    "ca_file": (None, "File with the CA certificates (PEM) that verify the other side."),
    "ca_path": (None, "Directory of CA certificates. It is ignored where `ca_file` is set."),
    "cert_file": (None, "File with the agent's certificate (PEM)."),
    "key_file": (None, "File with the certificate's private key (PEM)."),
    "tls_cipher_suites": (Varies("OpenSSL's"), "Cipher suites for TLS 1.2."),
    "tls_ecdh_curves": (Varies("OpenSSL's"), "[Groups for the key exchange](tls.md#post-quantum-key-exchange)."),
    "tls_min_version": ("TLSv1_2", "Minimum TLS version."),
    "verify_incoming": (False, "Requires callers to present a certificate."),
    "verify_outgoing": (False, "Uses TLS for calls to servers."),
}
_FROM_TLS_DEFAULTS = Varies("as in `tls.defaults`")
_GOSSIP = {
    "gossip_interval": ("200ms", "500ms", "Time between two rounds of gossip"),
    "gossip_nodes": (3, 3, "Number of members that each round of gossip reaches"),
    "probe_interval": ("1s", "5s", "Time between two probes"),
    "probe_timeout": ("500ms", "3s", "How long to wait for the acknowledgement of a probe"),
    "retransmit_mult": (4, 4, "Higher values retransmit messages more often"),
    "suspicion_mult": (4, 6, "Higher values give a suspected member more time before it is declared failed"),
}
"""The defaults of the LAN pool and of the WAN pool, and the description."""

KEYS: dict[str, tuple[object, str]] = {
    **{f"tls.defaults.{name}": row for name, row in _TLS.items()},
    **{
        f"tls.{interface}.{name}": (_FROM_TLS_DEFAULTS, f"Overrides `tls.defaults.{name}` for {title}.")
        for interface, title in (("grpc", "`ports.grpc_tls`"), ("https", "HTTPS"), ("internal_rpc", "RPC"))
        for name in _TLS
        if (interface, name) != ("grpc", "verify_outgoing")
    },
    **{f"gossip_lan.{name}": (lan, f"{text} in the LAN pool.") for name, (lan, _, text) in _GOSSIP.items()},
    **{f"gossip_wan.{name}": (wan, f"{text} in the WAN pool.") for name, (_, wan, text) in _GOSSIP.items()},
    **dict.fromkeys(
        (
            *("ae_interval", "build_date", "check_deregister_interval_min", "check_reap_interval", "consul"),
            *("revision", "segment_limit", "segment_name_limit", "sync_coordinate_interval_min"),
            *("sync_coordinate_rate_target", "version_metadata", "version_prerelease"),
        ),
        _INTERNAL,
    ),
    "acl.default_policy": (
        "allow",
        "`allow` or `deny`: the policy for requests that match no rule. Also the default for intentions.",
    ),
    "acl.down_policy": (
        "extend-cache",
        "How a client agent, or a server in another datacenter, treats a token while no server responds: "
        "`extend-cache` uses cached permissions, and `async-cache` also while it refreshes them; `deny` and `allow` "
        "apply to every request, "
        "except that with `allow` a client agent keeps the last result for a token that it has resolved before.",
    ),
    "acl.enable_key_list_policy": (False, "Requires the `list` permission to list the keys below a prefix."),
    "acl.enable_token_persistence": (
        False,
        "Stores tokens that are set with `/v1/agent/token` in the data directory, in `acl-tokens.json` (mode 0600).",
    ),
    "acl.enable_token_replication": (
        False,
        "In a secondary datacenter, also replicates tokens; see [Access "
        "control](acl.md#use-acls-in-several-datacenters).",
    ),
    "acl.enabled": (False, "Enables ACLs. Set it on all agents; see [Access control](acl.md)."),
    "acl.policy_ttl": ("30s", "Replaces `acl.token_ttl` if it is shorter: a token is cached with its policies."),
    "acl.role_ttl": ("0s", "Replaces `acl.token_ttl` if it is shorter, and not 0."),
    "acl.token_ttl": (
        "30s",
        "How long a client agent, or a server in another datacenter, caches a token's permissions.",
    ),
    "acl.tokens.agent": (
        Varies("`acl.tokens.default`"),
        "The agent's own token, for its node and its internal requests.",
    ),
    "acl.tokens.agent_recovery": (
        None,
        "A token that may manage this agent (`agent:write` on it, and `node:read`), even when no server responds.",
    ),
    "acl.tokens.config_file_service_registration": (
        Varies("`acl.tokens.default`"),
        "Token for registering the services and checks in configuration files that have no `token`.",
    ),
    "acl.tokens.default": (
        None,
        "Token for HTTP and DNS requests to this agent, and for services, that have no token of their own.",
    ),
    "acl.tokens.dns": (Varies("`acl.tokens.default`"), "Token for DNS queries to this agent."),
    "acl.tokens.initial_management": (None, "Secret of a management token that the first leader creates."),
    "acl.tokens.replication": (None, "Token with which a server in a secondary datacenter reads from the primary one."),
    "acl_datacenter": (None, "It also enables ACLs, regardless of `acl.enabled` in the same file."),
    "acl_enable_token_replication": (None, "Use `acl.enable_token_replication` instead."),
    "acl_replication_token": (None, "It also enables `acl.enable_token_replication`."),
    "addresses.dns": (_CLIENT_ADDR, "Addresses for DNS."),
    "addresses.grpc": (
        _CLIENT_ADDR,
        "Addresses for gRPC, or `unix:///path`, which `connect envoy` needs as `-grpc-addr`.",
    ),
    "addresses.grpc_tls": (_CLIENT_ADDR, "Addresses for gRPC with TLS, or `unix:///path`."),
    "addresses.http": (_CLIENT_ADDR, "Addresses for HTTP, or `unix:///path`."),
    "addresses.https": (_CLIENT_ADDR, "Addresses for HTTPS, or `unix:///path`."),
    "advertise_addr": (
        Varies("`bind_addr`, or the only private address"),
        "Address at which other agents in the datacenter reach this one. Accepts a template; one that yields no "
        "address is ignored with a warning.",
    ),
    "advertise_addr_ipv4": (
        None,
        "The tagged address `lan_ipv4`, and the default of `advertise_addr` if `bind_addr` serves that family.",
    ),
    "advertise_addr_ipv6": (
        None,
        "The tagged address `lan_ipv6`, and the default of `advertise_addr` if `bind_addr` serves that family.",
    ),
    "advertise_addr_wan": (
        Varies("`advertise_addr`"),
        "Address at which other datacenters reach this agent. Accepts a template.",
    ),
    "advertise_addr_wan_ipv4": (
        None,
        "The tagged address `wan_ipv4`, and the default of `advertise_addr_wan` if `bind_addr` serves that family.",
    ),
    "advertise_addr_wan_ipv6": (
        None,
        "The tagged address `wan_ipv6`, and the default of `advertise_addr_wan` if `bind_addr` serves that family.",
    ),
    "advertise_reconnect_timeout": (None, "How long other agents remember this client agent after it has failed."),
    "alt_domain": (None, "Second domain for DNS."),
    "audit.enabled": (False, "Records every request to the HTTP API; see [Audit log](audit.md)."),
    "audit.sink": (
        {},
        'The log files, by name. Each has `path`, `mode` ("0600"), `rotate_bytes`, `rotate_duration` ("24h") and '
        "`rotate_max_files`. `delivery_guarantee` is `best-effort` (the default) or `enforced`. `type` must be "
        "`file`, and `format` must be `json`.",
    ),
    "auto_config.authorization.enabled": (
        False,
        "Makes this server provide configuration to client agents that have a valid intro token.",
    ),
    f"{_JWT}.bound_audiences": ([], "Accepted audiences of an intro token."),
    f"{_JWT}.bound_issuer": ("", "Required issuer of an intro token."),
    f"{_JWT}.claim_assertions": (
        [],
        "Filter expressions that the mapped claims must match; `${node}` is the name of the requesting node.",
    ),
    f"{_JWT}.claim_mappings": ({}, "Maps claims to their names in assertions."),
    f"{_JWT}.clock_skew_leeway": ("60s", "Tolerated difference between clocks."),
    f"{_JWT}.expiration_leeway": ("150s", "How long a token without `exp` is valid after its `iat` or `nbf`."),
    f"{_JWT}.jwks_ca_cert": ("", "CA certificate (PEM) of the server at `jwks_url`."),
    f"{_JWT}.jwks_url": ("", "URL of the keys that sign tokens."),
    f"{_JWT}.jwt_supported_algs": (["RS256"], "Accepted signature algorithms."),
    f"{_JWT}.jwt_validation_pub_keys": ([], "Public keys (PEM) that verify the signatures of tokens."),
    f"{_JWT}.list_claim_mappings": ({}, "Like `claim_mappings`, for claims that are lists."),
    f"{_JWT}.not_before_leeway": ("150s", "How long a token without `nbf` and `iat` is valid before its `exp`."),
    f"{_JWT}.oidc_discovery_ca_cert": ("", "CA certificate (PEM) of the server at `oidc_discovery_url`."),
    f"{_JWT}.oidc_discovery_url": ("", "URL of an OpenID provider that signs the tokens."),
    "auto_config.dns_sans": _DNS_SANS,
    "auto_config.enabled": (
        False,
        "Makes this client agent get its configuration from the servers; see "
        "[TLS](tls.md#give-client-agents-their-configuration).",
    ),
    "auto_config.intro_token": ("", "Token that identifies the agent. `CONSUL_INTRO_TOKEN` takes precedence."),
    "auto_config.intro_token_file": ("", "File with the intro token; the agent waits until it exists."),
    "auto_config.ip_sans": _IP_SANS,
    "auto_config.server_addresses": (
        [],
        "Servers to request the configuration from, or a cloud provider that lists them.",
    ),
    "auto_encrypt.allow_tls": (
        False,
        "Makes this server issue certificates to client agents; see "
        "[TLS](tls.md#give-client-agents-their-certificates).",
    ),
    "auto_encrypt.dns_san": _DNS_SANS,
    "auto_encrypt.ip_san": _IP_SANS,
    "auto_encrypt.tls": (False, "Makes this client agent get its certificate from the servers."),
    "auto_reload_config": (
        False,
        "Reloads the configuration when one of its files, a `cert_file` or a `key_file` changes.",
    ),
    "autopilot.cleanup_dead_servers": (
        True,
        "Removes failed servers. Like all keys in `autopilot`, it only sets the initial value of a new cluster.",
    ),
    "autopilot.disable_upgrade_migration": (False, "Lets servers vote regardless of `upgrade_version_tag`."),
    "autopilot.last_contact_threshold": ("200ms", "Longest time without contact with the leader for a healthy server."),
    "autopilot.max_trailing_logs": (250, "Number of log entries by which a healthy server may trail the leader."),
    "autopilot.min_quorum": (0, "Dead servers are removed only while this many voters remain."),
    "autopilot.redundancy_zone_tag": (
        "",
        "Key in `node_meta` that holds a server's [redundancy zone](members.md#redundancy-zones).",
    ),
    "autopilot.server_stabilization_time": ("10s", "How long a new server must be healthy before it votes."),
    "autopilot.upgrade_version_tag": (
        "",
        "Key in `node_meta` that holds a server's version, for [automated upgrades](members.md#automated-upgrades).",
    ),
    "bind_addr": (
        "0.0.0.0",
        'Address for gossip and RPC. Accepts a template that yields one address, such as `{{ GetInterfaceIP "eth0" '
        "}}`. `::` includes IPv4; `0.0.0.0` includes IPv6 if an IPv6 address is advertised. Connections to servers "
        "come from it, unless gossip is off or has another address.",
    ),
    "bootstrap": (False, "Makes this server elect itself at its first start; for a single server only."),
    "bootstrap_expect": (0, "Number of servers to wait for before the first election."),
    "cache.entry_fetch_max_burst": (2, "Burst size for `cache.entry_fetch_rate`."),
    "cache.entry_fetch_rate": (
        _NO_LIMIT,
        "Maximum number of reads per second that refresh one entry of the agent's cache; not for streamed health.",
    ),
    "check": (None, "A [check](#checks) of the node."),
    "check_output_max_size": (4096, "Maximum size of a check's stored output, in bytes."),
    "check_update_interval": ("5m", "How long the sync of a check may be deferred if only its output has changed."),
    "checks": ([], "[Checks](#checks) of the node."),
    "client_addr": ("127.0.0.1", "Addresses for HTTP, DNS and gRPC, separated by spaces. Accepts a template."),
    "cloud": _NOT_YET,
    "config_entries.bootstrap": (
        [],
        "Configuration entries that the primary datacenter's leader writes, if missing, after each election, restore "
        "and reload.",
    ),
    "connect.ca_config": (
        {},
        "Settings of a new cluster's CA; change them later with `connect ca set-config`. For Vault, see [its "
        "settings](vault.md#settings). `jwt_issuer` is for [JWT-SVIDs](spiffe.md#log-in-to-vault-or-a-cloud).",
    ),
    "connect.ca_provider": ("consul", "`consul` or `vault`; `aws-pca` is rejected."),
    "connect.enable_mesh_gateway_wan_federation": (
        False,
        "Makes servers reach other datacenters only through mesh gateways; see "
        "[Datacenters](datacenters.md#servers-that-reach-each-other-only-through-mesh-gateways).",
    ),
    "connect.enable_serverless_plugin": (None, "See [extensions](mesh-extensions.md#extensions)."),
    "connect.enabled": (True, "Enables the service mesh."),
    "connect.initial_trust_file": (
        None,
        "File with the text that `/v1/connect/ca/export` has returned. A new primary datacenter continues that mesh, "
        "with its trust domain, roots and keys, in place of `ca_provider` and `ca_config`.",
    ),
    "data_dir": (None, "Directory for everything that must survive a restart. Required without `-dev`."),
    "datacenter": ("dc1", "Datacenter of this agent."),
    "default_intention_policy": (
        Varies("`acl.default_policy`"),
        "`allow` or `deny`: whether services may connect if no [intention](mesh.md) matches. Set it on all agents.",
    ),
    "default_query_time": ("300s", "How long a blocking query waits if it has no `?wait`."),
    "disable_anonymous_signature": _NO_UPDATE_CHECK,
    "disable_coordinates": (False, "Stops sending network coordinates, which `rtt` and `?near` need."),
    "disable_host_node_id": (
        True,
        "Generates a random node ID; if false, a new node's ID is derived from the machine's ID.",
    ),
    "disable_http_unprintable_char_filter": (
        False,
        "Accepts URLs with unprintable characters, for keys that contain them.",
    ),
    "disable_keyring_file": (False, "Keeps gossip keys in memory only."),
    "disable_kv_key_validation": (
        True,
        "If false, rejects writes of keys that begin or end with a space or have a `..` segment, as Consul does by "
        "default since 1.22. Existing keys can always be read and deleted.",
    ),
    "disable_remote_exec": (True, "If false, this agent runs the commands of `lictor exec`."),
    "disable_update_check": _NO_UPDATE_CHECK,
    "discard_check_output": (False, "Does not store the output of checks."),
    "discovery_max_stale": (
        "0s",
        "Lets any server answer catalog and health reads with data that is at most this old. While no server "
        "responds, a client agent serves its last responses for that long. Requests with `?leader` or `?consistent` "
        "are exempt.",
    ),
    "dns_config.a_record_limit": (0, "Maximum number of A or AAAA records in a response; 0 for no limit."),
    "dns_config.allow_stale": (True, "Lets any server answer, even while there is no leader."),
    "dns_config.cache_max_age": ("0s", "Maximum age of responses from the agent's cache, with `dns_config.use_cache`."),
    "dns_config.disable_compression": (False, "Disables the compression of names in responses."),
    "dns_config.enable_additional_node_meta_txt": (True, "Adds TXT records with the node's metadata."),
    "dns_config.enable_truncate": (
        False,
        "Sets the truncated flag on shortened UDP responses, so that clients retry over TCP.",
    ),
    "dns_config.max_stale": ("87600h", "Queries the leader if a response would be older than this."),
    "dns_config.node_ttl": ("0s", "TTL of responses for nodes and for `.virtual` names."),
    "dns_config.only_passing": (False, "Also omits instances whose checks have a warning."),
    "dns_config.prefer_namespace": (
        False,
        "Once namespaces are enabled, reads X in `web.service.X.consul` as a namespace, not as a datacenter.",
    ),
    "dns_config.recursor_strategy": ("sequential", "Order in which recursors are tried: `sequential` or `random`."),
    "dns_config.recursor_timeout": ("2s", "How long to wait for a recursor."),
    "dns_config.service_ttl": ({}, "TTL of responses, by service name; `web*` and `*` are allowed."),
    "dns_config.soa.expire": (86400, "The SOA record's expire time, in seconds."),
    "dns_config.soa.min_ttl": (
        0,
        "The SOA record's minimum TTL, in seconds: how long clients cache that a name does not exist.",
    ),
    "dns_config.soa.refresh": (3600, "The SOA record's refresh interval, in seconds."),
    "dns_config.soa.retry": (600, "The SOA record's retry interval, in seconds."),
    "dns_config.udp_answer_limit": (3, "Maximum number of records in a plain UDP response."),
    "dns_config.use_cache": (False, "Answers from the agent's cache."),
    "domain": ("consul.", "Domain for DNS."),
    "enable_agent_tls_for_checks": (False, "Makes checks present the agent's certificate."),
    "enable_central_service_config": (True, "Applies `service-defaults` and `proxy-defaults` to registered services."),
    "enable_debug": (
        False,
        "`/debug/pprof` is specific to Go, and always responds with 404. Use `lictor debug` instead.",
    ),
    "enable_local_script_checks": (
        None,
        "Allows script checks in configuration files. The default is the value of `enable_script_checks`.",
    ),
    "enable_script_checks": (
        False,
        "Allows script checks, including those registered through the API. After a reload without it the latter are "
        "critical; a start removes them, so that their services may count as healthy.",
    ),
    "enable_syslog": (False, "Also logs to syslog (`/dev/log`)."),
    "encrypt": (None, "Key for [gossip encryption](members.md#gossip-keys)."),
    "encrypt_verify_incoming": (True, "If false, accepts unencrypted gossip; for use while you enable encryption."),
    "encrypt_verify_outgoing": (True, "If false, sends unencrypted gossip; for use while you enable encryption."),
    "experiments": _NOT_YET,
    "feature_gates.bootstrap": (
        None,
        "Initial state of the [feature gates](operations.md#feature-gates) in a new datacenter, such as "
        '`{"peering-multiport-upstreams" = false}`. Servers only.',
    ),
    "http_config.allow_write_http_from": (
        [],
        "Networks (such as `10.0.0.0/8`) from which HTTP clients may write; if empty, all.",
    ),
    "http_config.allowed_hosts": (
        [],
        "lictor only: host names by which browsers may address the agent over plain HTTP; see [The web "
        "UI](ui.md#pages-of-other-sites).",
    ),
    "http_config.block_endpoints": (
        [],
        "Prefixes of API paths that are refused with 403, [with their equivalents](tls.md#blocked-endpoints).",
    ),
    "http_config.max_header_bytes": (Varies("1 MiB"), "Maximum size of a request's line and headers."),
    "http_config.response_headers": (
        {},
        "Headers to add to every response. They replace those of the UI, such as its `Content-Security-Policy`.",
    ),
    "http_config.use_cache": (True, "If false, `?cached` is ignored."),
    "leave_on_terminate": (Varies("true on clients"), "Leaves the cluster on SIGTERM."),
    "license_path": _ENTERPRISE,
    "license_poll_base_time": _ENTERPRISE,
    "license_poll_max_time": _ENTERPRISE,
    "license_update_base_time": _ENTERPRISE,
    "license_update_max_time": _ENTERPRISE,
    "limits.http_max_conns_per_client": (
        200,
        "Maximum number of HTTP and HTTPS connections from one address; 0 or -1 for no limit.",
    ),
    "limits.https_handshake_timeout": ("5s", "Timeout for a TLS handshake with the HTTP API; 0 for the default."),
    "limits.kv_max_value_size": (524288, "Maximum size of a key's value, in bytes."),
    "limits.request_limits.mode": (
        "disabled",
        "With `enforcing`, a server rejects calls above the two rates: reads with 429, and writes with 503. With "
        "`permissive`, it only logs and counts them.",
    ),
    "limits.request_limits.read_rate": (_NO_LIMIT, "Reads per second, with bursts of ten times as many."),
    "limits.request_limits.write_rate": (_NO_LIMIT, "Writes per second, with bursts of ten times as many."),
    "limits.rpc_client_timeout": (
        "60s",
        "Timeout for the reply to an RPC call, in addition to the wait of a blocking query; 0 for none.",
    ),
    "limits.rpc_handshake_timeout": (
        "5s",
        "Timeout for the first byte on the RPC port, and again for the TLS handshake; 0 for none.",
    ),
    "limits.rpc_max_burst": (1000, "Burst size for `limits.rpc_rate`."),
    "limits.rpc_max_conns_per_client": (
        100,
        "Maximum number of connections from one address to a server's RPC port; 0 or -1 for no limit.",
    ),
    "limits.rpc_rate": (_NO_LIMIT, "RPC calls per second that a client agent may make; further requests get 429."),
    "limits.txn_max_req_len": (524288, "Maximum size of a transaction's body, in bytes."),
    "locality.region": (
        None,
        "Region of the node; services can prefer [nearby instances](mesh-routing.md#localities).",
    ),
    "locality.zone": (None, "Zone of the node within its region."),
    "log_file": (
        None,
        "Log file, created with mode 0640. For a directory such as `/var/log/`, it is `/var/log/consul.log`. Rotation "
        "renames it to `consul-TIME.log`.",
    ),
    "log_json": (False, "Logs as JSON."),
    "log_level": ("info", "Lowest level to log: `trace`, `debug`, `info`, `warn` or `error`."),
    "log_rotate_bytes": (0, "Size in bytes at which the log file is rotated; 0 for no limit."),
    "log_rotate_duration": ("24h", "Time after which the log file is rotated."),
    "log_rotate_max_files": (0, "Number of rotated log files to keep; 0 keeps all, -1 none."),
    "max_query_time": ("600s", "Longest time that a blocking query may wait."),
    "node_id": (
        Varies("random, stored in `data_dir`"),
        "ID of this node, a UUID. It replaces the stored one, except on a server that has Raft state.",
    ),
    "node_meta": ({}, "Metadata of this node."),
    "node_name": (Varies("the host's name"), "Name of this node, unique in the datacenter."),
    "non_voting_server": (False, ""),
    "partition": _ENTERPRISE,
    "peering.enabled": (True, "Enables [cluster peering](peering.md); requires `connect.enabled`."),
    "performance.grpc_keepalive_interval": ("30s", "How long a gRPC client may be silent before it is pinged."),
    "performance.grpc_keepalive_timeout": (
        "20s",
        "How long it may then take to answer before it is dropped; see [silence](streams.md#silent-connections).",
    ),
    "performance.lease_reads": (
        False,
        "lictor only: serves consistent reads without a round trip to other servers; see "
        "[leases](decisions/consensus.md#read-index-by-default-leases-on-request).",
    ),
    "performance.leave_drain_time": ("5s", "How long a leaving server continues to answer; 0 with `-dev`."),
    "performance.raft_multiplier": (
        5,
        "From 1 to 10: higher values tolerate slower networks, but take longer to notice a lost leader.",
    ),
    "performance.rpc_hold_timeout": ("7s", "How long a call waits for a leader."),
    "pid_file": (None, "File for the agent's process ID."),
    "ports.dns": (8600, "Port for DNS; -1 disables it."),
    "ports.expose_max_port": (21755, "Last port for checks that are exposed through a proxy (`expose.checks`)."),
    "ports.expose_min_port": (21500, "First port for checks that are exposed through a proxy (`expose.checks`)."),
    "ports.grpc": (-1, "Port for gRPC without TLS, which serves Envoys (xDS); 8502 with `-dev`."),
    "ports.grpc_tls": (
        -1,
        "Port for gRPC with TLS, which serves Envoys and peers; 8503 on servers, and on client agents that have a "
        "certificate for gRPC.",
    ),
    "ports.http": (8500, "Port for HTTP; -1 disables it."),
    "ports.https": (-1, "Port for HTTPS; -1 disables it."),
    "ports.metrics": (
        -1,
        "Port at `bind_addr` that serves only [metrics for Prometheus](monitoring.md), without TLS; usually 8504.",
    ),
    "ports.serf_lan": (8301, "Port for gossip in the datacenter."),
    "ports.serf_wan": (8302, "Port for gossip between datacenters."),
    "ports.server": (
        8300,
        "Port for RPC between agents and servers. With `-dev`, 0 picks a free port, for this and for every "
        "other port that is 0; the agent prints them, and `/v1/agent/self` has them.",
    ),
    "ports.sidecar_max_port": (21255, "Last port that is assigned to sidecars automatically."),
    "ports.sidecar_min_port": (21000, "First port that is assigned to sidecars automatically."),
    "primary_datacenter": (
        None,
        "The datacenter that owns the ACLs, mesh certificates, configuration entries and intentions of all "
        "datacenters; see [Datacenters](datacenters.md#one-mesh-over-all-datacenters).",
    ),
    "primary_gateways": (
        [],
        "Mesh gateways through which the servers of a secondary datacenter first reach the primary one: `host:port` "
        "(by default port 8443), or a cloud provider that lists them.",
    ),
    "primary_gateways_interval": (
        "30s",
        "Time between attempts to reach the primary datacenter through `primary_gateways`.",
    ),
    "protocol": (2, "Consul protocol version."),
    "raft_boltdb.NoFreelistSync": (None, "lictor's log is not a BoltDB file."),
    "raft_logstore.backend": _ONE_LOG_STORE,
    "raft_logstore.boltdb.no_freelist_sync": _ONE_LOG_STORE,
    "raft_logstore.disable_log_cache": _ONE_LOG_STORE,
    "raft_logstore.verification.enabled": _ONE_LOG_STORE,
    "raft_logstore.verification.interval": _ONE_LOG_STORE,
    "raft_logstore.wal.segment_size_mb": _ONE_LOG_STORE,
    "raft_protocol": (3, "Raft protocol version; only 3 is supported."),
    "raft_snapshot_interval": ("30s", "Minimum time between two snapshots, unless the log grows quickly."),
    "raft_snapshot_threshold": (16384, "Number of log entries after which a snapshot is taken."),
    "raft_trailing_logs": (
        10000,
        "Number of log entries to keep after a snapshot, for followers that are slightly behind.",
    ),
    "read_replica": (
        False,
        "Makes this server a [read replica](members.md#read-replicas), which serves reads and never votes.",
    ),
    "reconnect_timeout": ("72h", "How long failed members are remembered."),
    "reconnect_timeout_wan": ("72h", "How long failed servers of other datacenters are remembered."),
    "recursors": (
        [],
        "DNS servers for other domains: addresses or names with an optional port, or templates. Names are resolved at "
        "each start and reload. At most 2,048 queries of one address wait for them; further ones fail at once.",
    ),
    "rejoin_after_leave": (False, "Rejoins the cluster at start, even after leaving it."),
    "reporting": _NOT_YET,
    "report_enterprise": (
        False,
        "Makes `/v1/agent/self` report a version with `+ent` and the feature `Namespaces`. Nomad and consul-esm use "
        "namespaces only then.",
    ),
    "retry_interval": ("30s", "Time between attempts to join."),
    "retry_interval_wan": ("30s", "Time between attempts to join the WAN pool."),
    "gossip": (
        True,
        "lictor only: if false, a client [opens no port](networks.md#agents-without-gossip), and keeps one connection "
        "to a server of `retry_join`, at `ports.server`.",
    ),
    "remember_servers": (
        False,
        "lictor only: stores the servers' addresses in `data_dir`, and joins them as it does `retry_join`.",
    ),
    "retry_join": (
        [],
        "Agents to join, with retries: addresses, host names, templates, or a [cloud "
        "provider](configuration.md#joining-through-cloud-apis) (`provider=…`).",
    ),
    "retry_join_wan": ([], "Servers in other datacenters to join, with retries."),
    "retry_max": (
        0,
        "The agent exits if it has not joined after this many times `retry_interval`; 0 for never. There are several "
        "attempts within the first interval.",
    ),
    "retry_max_wan": (0, "Like `retry_max`, for the WAN pool."),
    "rpc.enable_streaming": (None, "`use_streaming_backend` decides, at each client agent."),
    "segment": ("", "The [network segment](networks.md#network-segments) of a client."),
    "segments.advertise": (None, "A server's address in a segment. Default: its own `bind`, else `advertise_addr`."),
    "segments.bind": (None, "The address at which a server listens for a segment. Default: `bind_addr`."),
    "segments.name": (None, "The name of one of a server's segments. There can be 64, with 64 characters each."),
    "segments.port": (None, "The gossip port of a segment on a server, for TCP and UDP. Required."),
    "segments.rpc_listener": (False, "Also listens on `ports.server` at the segment's `bind`."),
    "serf_lan": (_BIND_ADDR, "Address for gossip in the datacenter."),
    "serf_lan_allowed_cidrs": ([], "Networks from which agents of the datacenter may join."),
    "serf_wan": (_BIND_ADDR, "Address for gossip between datacenters."),
    "serf_wan_allowed_cidrs": ([], "Networks from which servers of other datacenters may join."),
    "server": (False, "Runs this agent as a server."),
    "server_name": (None, "Name that checks expect in certificates, with `enable_agent_tls_for_checks`."),
    "server_rejoin_age_max": ("168h", "A server that was offline for longer refuses to start; at least 6h."),
    "service": (None, "A [service](#services) to register."),
    "services": ([], "[Services](#services) to register."),
    "session_ttl_min": ("10s", "Minimum TTL of a session."),
    "skip_leave_on_interrupt": (Varies("true on servers"), "Does not leave the cluster on Ctrl-C."),
    "snapshot_agent": (
        None,
        "Settings of [`lictor snapshot agent`](backup.md#regular-snapshots), which agents ignore.",
    ),
    "start_join": ([], ""),
    "start_join_wan": ([], ""),
    "syslog_facility": ("LOCAL0", "Syslog facility."),
    "tagged_addresses": (
        {},
        "Additional addresses of the node, by name. `lan`, `wan`, `lan_ipv4` and so on are always the advertised "
        "addresses.",
    ),
    "telemetry.certificate": (None, "See [Metrics](configuration.md#metrics)."),
    "telemetry.disable_hostname": (False, "Omits the host name from gauges."),
    "telemetry.dogstatsd_addr": (None, "`host:port` or `unix:///path` of a DogStatsD server."),
    "telemetry.dogstatsd_tags": ([], "Tags for all metrics that are sent to DogStatsD."),
    "telemetry.filter_default": (True, "Whether to keep metrics that match no `prefix_filter`."),
    "telemetry.metrics_prefix": ("consul", "Prefix of all metric names."),
    "telemetry.prefix_filter": ([], "`+prefix` keeps metrics, and `-prefix` drops them."),
    "telemetry.prometheus_retention_time": ("0s", "A value above zero enables `/v1/agent/metrics?format=prometheus`."),
    "telemetry.retry_failed_connection": (True, "If false, the agent does not start when statsite is unreachable."),
    "telemetry.statsd_address": (None, "`host:port` of a statsd server."),
    "telemetry.statsite_address": (None, "`host:port` of a statsite server."),
    "tls.defaults.verify_server_hostname": (False, "Default for `tls.internal_rpc.verify_server_hostname`."),
    "tls.grpc.use_auto_cert": (
        False,
        "Presents the certificate from `auto_encrypt`. True by default with `ports.grpc_tls` and no `cert_file`.",
    ),
    "tls.grpc.verify_incoming": (
        _FROM_TLS_DEFAULTS,
        "Requires callers to present a certificate, which `ca_file` or `ca_path` verifies. Envoys, `consul-dataplane` "
        "and peers have none, so set it to `false` if `tls.defaults.verify_incoming` is true.",
    ),
    "tls.internal_rpc.ca_key_file": (
        None,
        "lictor only: the key of the first certificate in `ca_file`. The server then [issues and renews its own "
        "certificate](cluster.md#certificates) for RPC, and uses it instead of `cert_file` and `key_file`.",
    ),
    "tls.internal_rpc.verify_server_hostname": (
        False,
        "Requires servers to present a certificate for `server.<dc>.<domain>`.",
    ),
    "traffic_stats.enabled": (
        True,
        "Lets this agent's proxies count their calls; a server also keeps the counts and the history of changes. "
        "See [See the traffic](traffic.md).",
    ),
    "traffic_stats.max_memory_mb": (
        80,
        "Memory in which a server keeps the counts; then the oldest are dropped.",
    ),
    "translate_wan_addrs": (False, "Reports nodes and services of other datacenters with their WAN addresses."),
    "ui_config.content_path": ("/ui/", "Path of the web UI."),
    "ui_config.dashboard_url_templates": (
        {},
        "Under the key `service`, the URL of a dashboard that the pages of services link to.",
    ),
    "ui_config.dir": (None, "Directory with a custom web UI."),
    "ui_config.enabled": (Varies("true with `-dev`"), "Serves [the web UI](ui.md)."),
    "ui_config.metrics_provider": (
        None,
        "`prometheus` allows the two paths that the UI needs. Custom UIs can read it from `/v1/agent/self`.",
    ),
    "ui_config.metrics_provider_options_json": (None, "Options that custom UIs can read from `/v1/agent/self`."),
    "ui_config.metrics_proxy.add_headers.name": (None, "Name of a header to add to requests to the metrics server."),
    "ui_config.metrics_proxy.add_headers.value": (None, "Value of that header."),
    "ui_config.metrics_proxy.base_url": (None, "URL of the metrics server behind `/v1/internal/ui/metrics-proxy/`."),
    "ui_config.metrics_proxy.path_allowlist": ([], "Paths that may be requested from the metrics server."),
    "unix_sockets.group": (None, "Group of Unix sockets, by name or ID."),
    "unix_sockets.mode": (None, 'Permissions of Unix sockets, such as `"0660"`.'),
    "unix_sockets.user": (None, "Owner of Unix sockets, by name or ID."),
    "use_consul_data": (
        False,
        "Continues from the state of the Consul server that this data directory belongs to; see [Moving from "
        "Consul](migration.md). Consul rejects files with this key, so use the flag.",
    ),
    "use_streaming_backend": (
        True,
        "Lets a client agent answer blocking queries from [views](load.md#many-blocking-queries), which the servers "
        "feed with changes.",
    ),
    "verify_incoming": (
        None,
        "Unlike that key, it does not apply to gRPC, as Envoys and peers have no certificate to present.",
    ),
    "version": (None, "Accepted and ignored, as in Consul; test harnesses write it."),
    "watches.args": (
        None,
        "The handler, as a command and its arguments. It gets the result on standard input, and the index in "
        "`CONSUL_INDEX`.",
    ),
    "watches.datacenter": (Varies("the agent's own"), "Datacenter to watch."),
    "watches.filter": (
        None,
        "Expression that results must match, for the types `services`, `nodes`, `service` and `checks`.",
    ),
    "watches.handler": (None, "The handler, as a command line for `$SHELL`; for `/bin/sh` if the user has no shell."),
    "watches.handler_type": ("script", "`script` or `http`."),
    "watches.http_handler_config.header": ({}, "Headers of the request."),
    "watches.http_handler_config.method": ("POST", "Method of the request."),
    "watches.http_handler_config.path": (None, "URL that receives the result."),
    "watches.http_handler_config.timeout": ("10s", "Timeout for the response."),
    "watches.http_handler_config.tls_skip_verify": (False, "Does not verify the server's certificate."),
    "watches.key": (None, "Key to watch, for the type `key`."),
    "watches.name": (None, "Event to watch, for the type `event`."),
    "watches.namespace": (Varies("that of the token"), "Namespace to watch, once namespaces are enabled."),
    "watches.partition": ("default", "Admin partition; only `default` exists."),
    "watches.passingonly": (False, "Only healthy instances, for the type `service`."),
    "watches.prefix": (None, "Prefix to watch, for the type `keyprefix`."),
    "watches.service": (None, "Service to watch, for the types `service` and `checks`."),
    "watches.service_id": (None, "Service of this agent to watch, for the type `agent_service`."),
    "watches.stale": (False, "Lets any server respond. Not for the types `event` and `agent_service`."),
    "watches.state": ("any", "Status to watch, for the type `checks`."),
    "watches.tag": ([], "Tags that instances must have, for the type `service`."),
    "watches.token": (
        None,
        "Token for the query; by default that of `CONSUL_HTTP_TOKEN_FILE` or `CONSUL_HTTP_TOKEN`, "
        "or else `acl.tokens.default`.",
    ),
    "watches.type": (None, "`key`, `keyprefix`, `services`, `nodes`, `service`, `checks`, `event` or `agent_service`."),
    "workload_api.socket": (None, "Path of a socket for [SPIFFE's Workload API](spiffe.md), open to all local users."),
    "xds.update_max_per_second": (None, "Envoys receive every change immediately."),
}
"""Each key's default (None if it has none) and its description."""


def default_of(key: str) -> object:
    """Return a value as in a configuration file, `Varies`, or None."""
    return KEYS.get(key, (None, ""))[0]


def describe(key: str) -> str:
    """Return the description of a key, beginning with its replacement or with why it is ignored."""
    if key in REPLACEMENTS:
        status = f"Deprecated alias of `{REPLACEMENTS[key]}`."
    elif key in IGNORED:
        status = "Consul 1.16 ignores it, too."
    elif key in IGNORED_KEYS:
        status = f"Has no effect: {IGNORED_KEYS[key]}."
    else:
        return KEYS[key][1]
    return f"{status} {KEYS[key][1]}".rstrip() if key in KEYS else status
