"""Configuration warnings, at startup and from `lictor validate`: settings that have no effect or are unwise."""

import re
import ssl
from typing import Any

from agent.config.addresses import ANY, is_ip_address, parse_addresses, parse_optional_address
from agent.config.definitions.files import parse_service
from agent.config.deprecations import value_at
from agent.config.keys import SUPPORTED
from agent.config.schema import CIRCONUS
from agent.config.settings import Config, TlsInterface
from mesh.entries.tls import HYBRID
from model.errors import RpcError
from rpc.contexts import can_choose_groups, find_skipped_authorities

_ENTERPRISE = "it belongs to Consul Enterprise"
_HTTP_TIMEOUT = "lictor's limits on slow clients are fixed"
_XDS_BALANCING = "servers always balance the streams of dataplanes"
IGNORED_KEYS: dict[str, str] = {
    "acl.disabled_ttl": "each agent's own configuration determines whether ACLs are enabled",
    "acl.msp_disable_bootstrap": _ENTERPRISE,
    "acl.tokens.managed_service_provider": _ENTERPRISE,
    "audit.rpc_enabled": "the audit log records requests of the HTTP API only",
    "auto_config.authorization.static.allow_reuse": "an intro token can always be used again, as in Consul",
    "telemetry.certificate": "metrics report when certificates expire; set thresholds in your alerts",
    "telemetry.enable_host_metrics": "use a host exporter instead",
    **{f"telemetry.{name}": "lictor sends no metrics to Circonus" for name in CIRCONUS},
    "connect.enable_serverless_plugin": "the extension builtin/aws/lambda calls AWS Lambda functions instead",
    "connect.test_ca_leaf_root_change_spread": "it is for Consul's own tests",
    "enable_xds_load_balancing": _XDS_BALANCING,
    **dict.fromkeys(
        (f"http_config.{name}_timeout" for name in ("idle", "read", "read_header", "write")), _HTTP_TIMEOUT
    ),
    "peering.test_allow_peer_registrations": "it is for Consul's own tests",
    "performance.enable_xds_load_balancing": _XDS_BALANCING,
    "ports.proxy_max_port": "Consul no longer manages proxies",
    "ports.proxy_min_port": "Consul no longer manages proxies",
    "rpc.enable_streaming": "lictor's servers always offer streams",
    "ui_config.metrics_provider_files": "lictor's UI loads no third-party scripts",
}
"""Known keys inside stanzas that have no effect, and why; the keys in `KNOWN - SUPPORTED` have none either."""


def find_ignored_keys(merged: dict[str, Any]) -> list[str]:
    """Return a warning for every setting without effect."""
    messages = [
        f"configuration key {key} is known but has no effect yet" for key in sorted(merged) if key not in SUPPORTED
    ]
    for key, reason in IGNORED_KEYS.items():
        if value_at(merged, key) not in (None, "", [], {}):
            messages.append(f"configuration key {key} has no effect: {reason}")
    return messages


def _name_interfaces(config: Config) -> dict[str, TlsInterface]:
    return {"grpc": config.tls.grpc, "https": config.tls.https, "internal_rpc": config.tls.internal_rpc}


def _find_overridden_tls(merged: dict[str, Any], config: Config) -> list[str]:
    """Return a warning for every TLS setting over which another one takes precedence."""
    messages = [
        f"ca_path has no effect on tls.{name}: only the certificates in its ca_file are trusted"
        for name, interface in _name_interfaces(config).items()
        if interface.ca_file and interface.ca_path
    ]
    if config.tls.verify_server_hostname and value_at(merged, "tls.internal_rpc.verify_outgoing") is False:
        messages.append("tls.internal_rpc.verify_outgoing = false has no effect: verify_server_hostname requires TLS")
    return messages


def _find_incomplete_tls(merged: dict[str, Any], config: Config) -> list[str]:
    """Return a warning for every certificate, key or CA that is configured but not used."""
    messages = []
    for name, interface in _name_interfaces(config).items():
        settings = {**(value_at(merged, "tls.defaults") or {}), **(value_at(merged, f"tls.{name}") or {})}
        if not interface.cert_file and (settings.get("cert_file") or settings.get("key_file")):
            messages.append(f"tls.{name} has only one of cert_file and key_file, which is ignored")
        if interface.ca_path and not interface.ca_file and (skipped := find_skipped_authorities(interface.ca_path)):
            messages.append(f"tls.{name} does not trust {skipped[0]}: ca_path has files beside its subdirectories")
    if (
        config.server
        and config.ports.grpc_tls > 0
        and config.tls.grpc.verify_incoming
        and not config.tls.grpc.cert_file
    ):
        messages.append("tls.grpc.verify_incoming has no effect without tls.grpc.cert_file and key_file")
    has_certificate = config.tls.grpc.cert_file or config.tls.grpc.use_auto_cert
    if has_certificate and config.ports.grpc > 0 and value_at(merged, "ports.grpc_tls") is None and not config.dev:
        messages.append(f"ports.grpc does not use TLS; that is served at ports.grpc_tls, {config.ports.grpc_tls}")
    if config.auto_encrypt.allow_tls and not config.tls.internal_rpc.verify_incoming:
        messages.append("if auto_encrypt.allow_tls is turned on, tls.internal_rpc.verify_incoming should be enabled")
    return messages


def _find_skipped_items(merged: dict[str, Any]) -> list[str]:
    """Return a warning for every invalid item that is left out of its list."""
    messages = []
    for key in ("auto_encrypt.ip_san", "auto_config.ip_sans"):
        if isinstance(items := value_at(merged, key), list):
            messages += [f'Cannot parse ip "{text}" from {key}' for text in items if text and not is_ip_address(text)]
    for rule in value_at(merged, "telemetry.prefix_filter") or ():
        if rule and rule[0] not in "+-":
            messages.append(f"Filter rule must begin with either '+' or '-': \"{rule}\"")
    return messages


def find_ignored_groups(config: Config) -> list[str]:
    """Return a warning for every interface whose key exchange this Python cannot limit."""
    return [
        f"tls_ecdh_curves has no effect on tls.{name}: before Python 3.15 it can only be one group, and not "
        f"{HYBRID if can_choose_groups(['X25519']) else f'{HYBRID} or X25519'}; "
        f"{ssl.OPENSSL_VERSION} uses its defaults"
        for name, interface in _name_interfaces(config).items()
        if interface.groups and not can_choose_groups(interface.groups)
    ]


def find_unwise_settings(config: Config) -> list[str]:
    """Return Consul's warnings about valid but unwise settings."""
    messages = []
    if (config.bootstrap or config.bootstrap_expect == 1) and not config.dev:
        messages.append("bootstrap = true: do not enable unless necessary")
    if config.bootstrap_expect == 1:
        messages.append("BootstrapExpect is set to 1; this is the same as Bootstrap mode.")
    elif config.bootstrap_expect > 1:
        messages.append(f"bootstrap_expect > 0: expecting {config.bootstrap_expect} servers")
        if config.bootstrap_expect == 2:
            messages.append("bootstrap_expect = 2: A cluster with 2 servers will provide no failure tolerance.")
        if config.bootstrap_expect % 2 == 0:
            messages.append(
                f"bootstrap_expect is even number: A cluster with an even number of servers does not achieve optimum "
                f"fault tolerance ({config.bootstrap_expect})."
            )
    if not re.fullmatch(r"[A-Za-z0-9-]+", config.node_name):
        messages.append(
            f'Node name "{config.node_name}" will not be discoverable via DNS due to invalid characters. '
            "Valid characters include all alpha-numerics and dashes."
        )
    elif len(config.node_name) > 63:
        messages.append(
            f'Node name "{config.node_name}" will not be discoverable via DNS due to it being too long. '
            "Valid lengths are between 1 and 63 bytes."
        )
    if config.server and config.rpc_limit.rate:
        messages.append("limits.rpc_rate has no effect on a server; use limits.request_limits")
    if not re.fullmatch(r"[a-z0-9_-]*", config.primary_datacenter):
        messages.append(f'primary_datacenter: no datacenter can have the name "{config.primary_datacenter}"')
    if not config.domain:
        messages.append("domain is empty or the root, for which lictor answers no DNS queries")
    if config.alt_domain.partition(".")[0] in ("service", "connect", "node", "query", "addr", config.datacenter):
        messages.append("alt_domain starts with a kind of lookup or with the datacenter, which makes names ambiguous")
    if config.enable_script_checks and not config.acl.enabled and not config.http.allow_write_http_from:
        messages.append(
            "using enable-script-checks without ACLs and without allow_write_http_from is DANGEROUS, "
            "use enable-local-script-checks instead"
        )
    if (config.metrics_proxy.base_url or config.ui_settings.metrics_provider) and not config.ui:
        messages.append("ui_config.metrics_proxy has no effect: the UI is not enabled")
    return messages


def _find_empty_addresses(merged: dict[str, Any], config: Config) -> list[str]:
    """Return a warning for each address that is configured but empty, with its replacement."""
    messages = []
    if merged.get("client_addr") == "":
        messages.append(f"client_addr is empty: clients are served at {' '.join(config.client_addrs)}")
    for key, replacement in (
        ("advertise_addr", config.advertise_addr),
        ("advertise_addr_wan", config.advertise_addr_wan),
    ):
        text = str(merged.get(key) or "")
        if text and not parse_optional_address(key, text):
            messages.append(f"{key}: {text!r} yields no address; advertising {replacement}")
    for name, text in (merged.get("addresses") or {}).items():
        if text and not parse_addresses(f"addresses.{name}", text, []):
            messages.append(f"addresses.{name}: {text!r} yields no address; using client_addr")
    return messages


def _find_implied_addresses(merged: dict[str, Any], config: Config) -> list[str]:
    """Return a warning for each address of one family that is advertised, although Consul would only tag it."""
    messages = []
    defaults = (("lan", "advertise_addr", config.bind_addr), ("wan", "advertise_addr_wan", config.advertise_addr))
    for scope, key, default in defaults:
        advertised = config.tagged_addresses[scope]
        family_key = f"{key}_ipv6" if ":" in advertised else f"{key}_ipv4"
        if merged.get(family_key) and not merged.get(key) and advertised != default:
            messages.append(f"agents use {advertised} from {family_key}; to only tag it, as in Consul, also set {key}")
    return messages


def _find_empty_ranges(config: Config) -> list[str]:
    return [
        f"ports.{name}_min_port is greater than {name}_max_port: no port can be assigned"
        for name in ("sidecar", "expose")
        if getattr(config.ports, f"{name}_min_port") > getattr(config.ports, f"{name}_max_port")
    ]


def _find_loopback_fallback(merged: dict[str, Any], config: Config) -> list[str]:
    """Return a warning if the agent advertises the loopback address only because it has found no other."""
    is_configured = any(merged.get(key) for key in ("advertise_addr", "advertise_addr_ipv4", "advertise_addr_ipv6"))
    if is_configured or config.bind_addr not in ANY or config.advertise_addr not in ("127.0.0.1", "::1"):
        return []
    return [
        f"No IPv{6 if ':' in config.bind_addr else 4} address found: advertising {config.advertise_addr}, which other "
        "hosts cannot reach. Please configure one with 'bind' and/or 'advertise'"
    ]


def _find_unknown_modes(config: Config) -> list[str]:
    """Return a warning for each misspelled mode in the definition of a proxy."""
    messages = []
    for service in map(parse_service, config.services):
        sidecar = service.connect.sidecar_service if service.connect else None
        for proxy in filter(None, (service.proxy, sidecar.proxy if sidecar else None)):
            if proxy.mode not in ("", "direct", "transparent"):
                messages.append(f'service "{service.name}": proxy.mode must be direct or transparent')
            gateways = [proxy.mesh_gateway, *(upstream.mesh_gateway for upstream in proxy.upstreams or ())]
            if any(gateway.mode not in ("", "none", "local", "remote") for gateway in gateways):
                messages.append(f'service "{service.name}": mesh_gateway.mode must be none, local or remote')
    return messages


def _find_invalid_ca(config: Config) -> list[str]:
    """Return a warning for invalid settings of the CA. They are no error, as a cluster with a CA ignores them."""
    if not (config.server and config.ca_config):
        return []
    from server.certificate_authority.settings import parse_config  # Few agents need it.

    try:
        parse_config(config.ca_config)
    except RpcError as error:
        return [f"the CA of a new cluster cannot start with this connect.ca_config: {error}"]
    return []


def collect_warnings(merged: dict[str, Any], config: Config) -> list[str]:
    """Return all warnings about a configuration."""
    return [
        *find_ignored_keys(merged),
        *find_ignored_groups(config),
        *_find_overridden_tls(merged, config),
        *_find_incomplete_tls(merged, config),
        *_find_skipped_items(merged),
        *_find_empty_addresses(merged, config),
        *_find_implied_addresses(merged, config),
        *_find_empty_ranges(config),
        *_find_unknown_modes(config),
        *_find_invalid_ca(config),
        *_find_loopback_fallback(merged, config),
        *_find_disabled_http(merged, config),
        *find_unwise_settings(config),
    ]


def _find_disabled_http(merged: dict[str, Any], config: Config) -> list[str]:
    """Warn a developer who expects a free port from `-dev -http-port=0`."""
    if config.dev and config.ports.http < 0 and (merged.get("ports") or {}).get("http") in (0, "0"):
        return ["ports.http = 0 disables HTTP, as in Consul. For free ports, also set ports.server (-server-port) to 0"]
    return []
