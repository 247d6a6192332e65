"""The settings of a server."""

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from gossip.options import PoolOptions, SegmentOptions
from model.structs.operator import DEFAULT_AUTOPILOT, AutopilotConfig
from model.structs.trust import TrustExport
from rpc.grpc.keepalive import Keepalive
from rpc.security import Security
from server.acl.settings import AclSettings
from server.query.context import Limits
from server.raft.node_config import RaftConfig

MAX_HEARTBEAT = 0.1
"""Maximum seconds between heartbeats: autopilot considers a server unhealthy after 200 ms without any."""


class SnapshotTiming(NamedTuple):
    """When a server snapshots its state; see `RaftConfig`. `interval` in seconds."""

    interval: float = 30.0
    threshold: int = 16384
    trailing_logs: int = 10_000


@dataclass
class ServerConfig:
    """A server's settings. A port of 0 picks any free port; with `data_dir` None nothing is kept on disk.

    With a negative `wan_port` the server joins no WAN pool. If `lan` or `wan` is None, the pool's defaults apply.
    """

    node_name: str
    node_id: str
    datacenter: str = "dc1"
    domain: str = "consul."
    alt_domain: str = ""
    build: str = "1.16.4"
    bind: str = "127.0.0.1"
    advertise: str = "127.0.0.1"
    rpc_port: int = 8300
    gossip_port: int = 8301
    wan_port: int = -1
    lan: PoolOptions | None = None
    wan: PoolOptions | None = None
    segments: tuple[SegmentOptions, ...] = ()
    data_dir: Path | None = None
    use_consul_data: bool = False
    is_invited: bool = False
    """True for a server that `lictor cluster` has set up: it does not start if it was removed."""
    bootstrap: bool = False
    bootstrap_expect: int = 0
    raft_multiplier: int = 5
    grpc_keepalive: Keepalive = field(default_factory=Keepalive)
    lease_reads: bool = False
    fast: bool = False
    snapshots: SnapshotTiming = field(default_factory=SnapshotTiming)
    limits: Limits = field(default_factory=Limits)
    connect_enabled: bool = True
    peering_enabled: bool = True
    traffic_bytes: int = 80_000_000
    """Memory for traffic statistics; 0 switches them off."""
    wan_by_gateways: bool = False
    """True to reach servers of other datacenters through mesh gateways."""
    ca_provider: str = "consul"
    ca_config: dict[str, Any] = field(default_factory=dict)
    initial_trust: TrustExport | None = None
    autopilot: AutopilotConfig = DEFAULT_AUTOPILOT
    extra_tags: dict[str, str] = field(default_factory=dict)
    security: Security = field(default_factory=Security)
    acl: AclSettings = field(default_factory=AclSettings)
    replication_secret: Callable[[], str] = lambda: ""
    """Returns the secret with which this server replicates from the primary datacenter."""


def raft_timing(multiplier: int, fast: bool, lease_reads: bool = False) -> RaftConfig:
    """Return Raft's times for Consul's `raft_multiplier`: 1 is the fastest, 5 the default."""
    if fast:
        return RaftConfig(heartbeat=0.04, election=0.2, lease_reads=lease_reads)
    heartbeat = min(0.03 * multiplier, MAX_HEARTBEAT)
    return RaftConfig(heartbeat=heartbeat, election=0.12 * multiplier, lease_reads=lease_reads)
