"""Creates an agent's delegate, the server or client that connects it to the cluster, from its configuration."""

import msgspec

from agent.cluster.client import Client, ClientConfig
from agent.config.settings import Config, RaftLimits
from agent.config.version import CONSUL_VERSION, VERSION
from agent.data_dir import DataDir
from agent.security.access import server_acl_settings
from agent.security.tokens import AgentTokens
from gossip.consul import RELEASE_PREFIX
from rpc.security import Security
from server.endpoints.context import Limits
from server.server import Server
from server.server_config import ServerConfig, SnapshotTiming

BUILD = f"{CONSUL_VERSION}:{RELEASE_PREFIX}{VERSION}"
"""The version of the compatible Consul, and as its revision lictor's own."""


def create_delegate(config: Config, data: DataDir, security: Security, tokens: AgentTokens) -> Server | Client:
    """Create the server or client of an agent, without starting it."""
    return create_server(config, data, security, tokens) if config.server else create_client(config, data, security)


def create_server(config: Config, data: DataDir, security: Security, tokens: AgentTokens) -> Server:
    """Create a server."""
    return Server(
        ServerConfig(
            node_name=config.node_name,
            node_id=data.node_id,
            datacenter=config.datacenter,
            domain=config.domain,
            build=BUILD,
            bind=config.bind_addr,
            advertise=config.advertise_addr,
            rpc_port=config.ports.server,
            gossip_port=config.ports.serf_lan,
            wan_port=config.ports.serf_wan,
            lan=config.gossip.lan,
            wan=config.gossip.wan,
            data_dir=data.path,
            use_consul_data=config.use_consul_data,
            bootstrap=config.bootstrap,
            bootstrap_expect=config.bootstrap_expect,
            raft_multiplier=config.raft_multiplier,
            lease_reads=config.lease_reads,
            snapshots=to_snapshot_timing(config.raft),
            fast=config.dev,
            limits=Limits(
                config.default_query_time, config.max_query_time, config.rpc_hold_timeout, config.session_ttl_min
            ),
            connect_enabled=config.connect_enabled,
            peering_enabled=config.peering_enabled,
            wan_by_gateways=config.gossip.by_gateways,
            ca_provider=config.ca_provider,
            ca_config=config.ca_config,
            autopilot=config.autopilot,
            extra_tags=_extra_tags(config, security),
            security=security,
            acl=server_acl_settings(config.acl, config.primary_datacenter, data.path),
            replication_secret=lambda: tokens.replication,
        )
    )


def create_client(config: Config, data: DataDir, security: Security) -> Client:
    """Create a client."""
    return Client(
        ClientConfig(
            node_name=config.node_name,
            node_id=data.node_id,
            datacenter=config.datacenter,
            build=BUILD,
            bind=config.bind_addr,
            advertise=config.advertise_addr,
            gossip_port=config.ports.serf_lan,
            lan=config.gossip.lan,
            reconnect=config.gossip.advertise_reconnect,
            data_dir=data.path,
            fast=config.dev,
            hold_timeout=config.rpc_hold_timeout,
            rate=config.rpc_limit.rate,
            burst=config.rpc_limit.burst,
            remember=not config.acl.enabled or config.acl.down_policy != "deny",
            security=security,
        )
    )


def to_snapshot_timing(limits: RaftLimits) -> SnapshotTiming:
    """Convert the limits of Raft's snapshots to a server's settings."""
    return SnapshotTiming(*msgspec.structs.astuple(limits))


def _extra_tags(config: Config, security: Security) -> dict[str, str]:
    """Return a server's additional gossip tags, mainly its gRPC ports."""
    ports = config.ports
    tags = {}
    if ports.grpc > 0:
        tags["grpc_port"] = str(ports.grpc)
    if ports.grpc_tls > 0:
        tags["grpc_tls_port"] = str(ports.grpc_tls)
    if security.rules.accept is not None:
        tags["use_tls"] = "1"
    if config.acl.enabled:
        tags["acls"] = "1"
    if config.read_replica:
        tags["read_replica"] = tags["nonvoter"] = "1"
    return tags
