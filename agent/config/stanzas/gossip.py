"""Settings of gossip: addresses, timing, keys, allowed networks, and the servers of other datacenters to join."""

import ipaddress
from pathlib import Path
from typing import Any

from agent.config.addresses import parse_join_addresses, parse_optional_address
from agent.config.compat import locate_data_dir
from agent.config.gossip_settings import GossipConfig
from agent.config.settings import ConfigError
from agent.config.settings_reader import SettingsReader
from agent.config.stanzas.segments import read_own_segment
from gossip import keyring_file
from gossip.core import LAN, LOCAL, WAN, Timing
from gossip.keyring import KEY_SIZES, KeyringError
from gossip.options import Network, PoolOptions, SegmentOptions
from gossip.serf.key_queries import decode_key

BY_GATEWAYS = "enable_mesh_gateway_wan_federation"
LAN_KEYRING, WAN_KEYRING = "serf/local.keyring", "serf/remote.keyring"


def read_gossip_config(
    read: SettingsReader, dev: bool, server: bool, advertise: str, segments: tuple[SegmentOptions, ...]
) -> GossipConfig:
    """Read the settings of gossip; `advertise` is the address for other datacenters. Raises ConfigError."""
    key = _parse_key(read.string("encrypt"))
    data_dir = None if dev or read.flag("disable_keyring_file") else locate_data_dir(read.string("data_dir"))
    shared: dict[str, Any] = {
        "key": key,
        "verify_incoming": read.flag("encrypt_verify_incoming", True),
        "verify_outgoing": read.flag("encrypt_verify_outgoing", True),
        "coordinates": not read.flag("disable_coordinates"),
        "rejoin_after_leave": read.flag("rejoin_after_leave"),
    }
    reconnect_timeout = (
        read.string("advertise_reconnect_timeout") if read.seconds("advertise_reconnect_timeout") else ""
    )
    if reconnect_timeout and server:
        raise ConfigError("advertise_reconnect_timeout can only be used on a client")
    wan_join_addresses = parse_join_addresses("retry_join_wan", read.strings("retry_join_wan"))
    return GossipConfig(
        lan=PoolOptions(
            bind=parse_optional_address("serf_lan", read.string("serf_lan")),
            timing=_read_timing(read, "gossip_lan", LOCAL if dev else LAN, "reconnect_timeout"),
            allowed=_read_networks(read, "serf_lan_allowed_cidrs"),
            keyring_file=Path(data_dir, LAN_KEYRING) if data_dir else None,
            **shared,
        ),
        wan=PoolOptions(
            bind=parse_optional_address("serf_wan", read.string("serf_wan")),
            advertise=advertise,
            timing=_read_timing(read, "gossip_wan", LOCAL if dev else WAN, "reconnect_timeout_wan"),
            allowed=_read_networks(read, "serf_wan_allowed_cidrs"),
            keyring_file=Path(data_dir, WAN_KEYRING) if data_dir else None,
            **shared,
        ),
        retry_join_wan=wan_join_addresses,
        retry_interval_wan=read.seconds("retry_interval_wan", 30.0),
        retry_max_wan=read.number("retry_max_wan"),
        advertise_reconnect=reconnect_timeout,
        by_gateways=_uses_gateways(read, server, wan_join_addresses),
        primary_gateways=_read_primary_gateways(read, server),
        primary_gateways_interval=read.seconds("primary_gateways_interval") or 30.0,
        is_enabled=read.flag("gossip", True),
        segment=read_own_segment(read, server),
        segments=segments,
    )


def _uses_gateways(read: SettingsReader, server: bool, wan_join_addresses: list[str]) -> bool:
    """Return whether servers reach those of other datacenters through mesh gateways. Raises ConfigError."""
    connect = read.section("connect")
    if not connect.flag(BY_GATEWAYS):
        return False
    if not server:
        raise ConfigError(f"'connect.{BY_GATEWAYS} = true' requires 'server = true'")
    if not (connect.flag("enabled", True) or read.section("auto_encrypt").flag("allow_tls")):
        raise ConfigError(f"'connect.{BY_GATEWAYS}=true' requires 'connect.enabled=true'")
    if wan_join_addresses:
        raise ConfigError(f"'retry_join_wan' is incompatible with 'connect.{BY_GATEWAYS} = true'")
    return True


def _read_primary_gateways(read: SettingsReader, server: bool) -> list[str]:
    """Return the addresses of the primary datacenter's mesh gateways. Raises ConfigError."""
    gateways = parse_join_addresses("primary_gateways", read.strings("primary_gateways"))
    datacenter = read.string("datacenter", "dc1").lower()
    if gateways and (read.string("primary_datacenter").lower() or datacenter) == datacenter:
        raise ConfigError("'primary_gateways' should only be configured in a secondary datacenter")
    if gateways and not server:
        raise ConfigError("'primary_gateways' requires 'server = true'")
    return gateways


def find_gossip_warnings(gossip: GossipConfig, server: bool) -> list[str]:
    """Return warnings about a keyring on disk that overrides the configured key."""
    if not gossip.is_enabled:
        advice = "remove `encrypt` and data_dir/serf"
        return [f"this agent has a gossip key, which gossip = false does not need: {advice}"] * gossip.is_encrypted
    warnings = []
    for name, options, is_used in (("LAN", gossip.lan, True), ("WAN", gossip.wan, server)):
        if is_used and _is_key_ignored(options):
            warnings.append(f"WARNING: {name} keyring exists but -encrypt given, using keyring")
    return warnings


def _is_key_ignored(options: PoolOptions) -> bool:
    """Return whether a keyring on disk lacks the configured key."""
    if not options.key or options.keyring_file is None:
        return False
    try:
        return options.key not in keyring_file.load(options.keyring_file)
    except (KeyringError, OSError):
        return False  # There is none yet, or the start reports its error.


def _parse_key(text: str) -> bytes:
    if not text:
        return b""
    try:
        key = decode_key(text)
    except KeyringError as error:
        raise ConfigError(f"encrypt has invalid key: {error}") from None
    if len(key) not in KEY_SIZES:
        raise ConfigError(f"encrypt has invalid key: it has {len(key)} bytes, not 16, 24 or 32")
    return key


def _read_networks(read: SettingsReader, key: str) -> tuple[Network, ...]:
    networks = []
    for text in read.strings(key):
        try:
            networks.append(ipaddress.ip_network(text.strip(), strict=False))
        except ValueError:
            raise ConfigError(f"{key}: invalid cidr: {text}") from None
    return tuple(networks)


def _read_timing(read: SettingsReader, key: str, base: Timing, reconnect: str) -> Timing:
    section = read.section(key)
    timing = Timing(
        **{
            **{field: getattr(base, field) for field in Timing.__dataclass_fields__},
            "gossip_nodes": section.number("gossip_nodes") or base.gossip_nodes,
            "gossip_interval": section.seconds("gossip_interval") or base.gossip_interval,
            "probe_interval": section.seconds("probe_interval") or base.probe_interval,
            "probe_timeout": section.seconds("probe_timeout") or base.probe_timeout,
            "suspicion": section.number("suspicion_mult") or base.suspicion,
            "retransmit": section.number("retransmit_mult") or base.retransmit,
            "reap_failed": read.seconds(reconnect) or base.reap_failed,
        }
    )
    for name, value in (
        ("gossip_nodes", timing.gossip_nodes),
        ("gossip_interval", timing.gossip_interval),
        ("probe_interval", timing.probe_interval),
        ("probe_timeout", timing.probe_timeout),
        ("suspicion_mult", timing.suspicion),
        ("retransmit_mult", timing.retransmit),
    ):
        if value <= 0:
            raise ConfigError(f"{key}.{name} must be greater than zero")
    if timing.reap_failed < 0:
        raise ConfigError(f"{reconnect} cannot be negative")
    return timing
