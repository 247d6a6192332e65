"""The parts of an agent that only a server has. A client agent does not import this module, which saves 8 MB."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from agent.bootstrap_entries import set_feature_gates, write_entries
from agent.cluster.join import find_primary_gateways
from agent.config.settings import Config, RaftLimits
from agent.delegates import BUILD
from agent.dns.grpc import dns_calls
from agent.host.data_dir import DataDir
from agent.security.access import server_acl_settings
from agent.security.offers import auto_config_offer, join_offer, signing_offer
from agent.security.tokens import AgentTokens
from agent.server_gauges import update_server_gauges
from eventloop.tasks import Tasks
from model.metrics import Metrics
from model.scrapes import METRICS_PORT_TAG
from rpc.grpc.server import Method
from rpc.security import Security
from server.endpoints.acl.removals import REMOVED, wait_for_removal
from server.endpoints.grpc.dataplane import fair_share
from server.endpoints.grpc.public_calls import public_calls
from server.leader.autopilot_loop import AutopilotLoop
from server.query.call_metrics import CALL_METRICS
from server.query.context import Limits
from server.server import Server
from server.server_config import ServerConfig, SnapshotTiming

log = logging.getLogger("lictor.agent")

ENTRIES_TIMEOUT = 10.0
"""Seconds that a reload waits for the bootstrap entries; a leader that is deposed meanwhile may never write them."""


class ServerRole:
    """A server, and the agent's tasks around it."""

    def __init__(self, config: Config, data: DataDir, security: Security, tokens: AgentTokens, tasks: Tasks) -> None:
        self.server = _create_server(config, data, security, tokens)
        self._tokens = tokens
        self._tasks = tasks
        self._entry_writer: asyncio.Task[list[str]] | None = None

    def grpc_methods(self, config: Callable[[], Config]) -> dict[str, Method]:
        """Return the methods for dataplanes and peers, by name."""
        server = self.server
        dns = dns_calls(server, config, lambda: self._tokens.dns)
        return public_calls(server) | dns | server.peer_port.handlers

    def fair_share(self) -> float:
        """Return how many streams of proxies this server should have at most."""
        return fair_share(self.server)

    def update_gauges(self, metrics: Metrics) -> None:
        """Set the gauges of the server."""
        update_server_gauges(self.server, metrics)

    def apply_limits(self, config: Config, argv: list[str]) -> None:
        """Apply the request limits, the choice of metrics for calls, and the offers to new agents."""
        server, requests = self.server, config.request_limits
        server.auto_encrypt = signing_offer(config)
        server.auto_config = auto_config_offer(config, server.gossip_key)
        server.join_offer = join_offer(config, argv, server.gossip_key)
        server.request_limits.configure(requests.mode, requests.read_rate, requests.write_rate)
        CALL_METRICS.configure(config.telemetry.allowed)

    def reload(self, config: Config, previous: Config) -> None:
        """Apply the other settings that can change at run time."""
        self.server.set_snapshot_timing(_to_snapshot_timing(config.raft))
        if config.config_entries != previous.config_entries or self.server.raft.ready_for_reads:
            self._write_entries(config)

    async def wait_for_entries(self) -> str:
        """On the leader, wait until the bootstrap entries are written. Returns the first error, or ""."""
        writer = self._entry_writer
        if writer is None or not self.server.raft.ready_for_reads:
            return ""
        await asyncio.wait([writer], timeout=ENTRIES_TIMEOUT)
        if not writer.done() or writer.cancelled():
            return ""
        return next(iter(writer.result()), "")

    def start_tasks(self, config: Config) -> None:
        """Start polling the servers, finding the primary datacenter's gateways, and writing the bootstrap entries."""
        observe = partial(AutopilotLoop(self.server).observe_as_follower, self.server.config.node_id)
        self._tasks.keep("polling the health of the servers", observe)
        if (gateways := self.server.gateway_transport) is not None:
            self._tasks.run("finding gateways", find_primary_gateways(config.gossip, gateways.set_primary_gateways))
        if config.feature_gates:
            self._tasks.run("setting the feature gates", set_feature_gates(self.server, config.feature_gates))
        self._write_entries(config)

    async def stop_when_removed(self, stop: Callable[[], None]) -> None:
        """Call `stop` once this server turns out to be removed. It must not leave: a successor may have its name."""
        await wait_for_removal(self.server, self.server.config.node_id)
        log.error("stopping: %s", REMOVED)
        stop()

    def _write_entries(self, config: Config) -> None:
        """Write the missing bootstrap entries once this server leads, and again after each election or restore."""
        self.server.on_leadership_start = partial(self._write_entries, config)
        if self._entry_writer is not None:
            self._entry_writer.cancel()
            self._entry_writer = None
        if config.config_entries and config.primary_datacenter in ("", config.datacenter):
            task = write_entries(self.server, config.config_entries)
            self._entry_writer = self._tasks.run("writing the configuration entries from the configuration files", task)


def _create_server(config: Config, data: DataDir, security: Security, tokens: AgentTokens) -> Server:
    return Server(
        ServerConfig(
            node_name=config.node_name,
            node_id=data.node_id,
            datacenter=config.datacenter,
            domain=config.domain,
            alt_domain=config.alt_domain,
            build=BUILD,
            bind=config.bind_addr,
            advertise=config.advertise_addr,
            rpc_port=config.ports.server,
            gossip_port=config.ports.serf_lan,
            wan_port=config.ports.serf_wan,
            lan=config.gossip.lan,
            wan=config.gossip.wan,
            segments=config.gossip.segments,
            data_dir=data.path,
            use_consul_data=config.use_consul_data,
            is_invited=config.is_invited,
            bootstrap=config.bootstrap,
            bootstrap_expect=config.bootstrap_expect,
            raft_multiplier=config.raft_multiplier,
            lease_reads=config.lease_reads,
            grpc_keepalive=config.grpc_keepalive,
            snapshots=_to_snapshot_timing(config.raft),
            fast=config.dev,
            limits=Limits(
                config.default_query_time, config.max_query_time, config.rpc_hold_timeout, config.session_ttl_min
            ),
            connect_enabled=config.connect_enabled,
            peering_enabled=config.peering_enabled,
            traffic_bytes=config.traffic_stats.max_memory_mb * 1_000_000 if config.traffic_stats.enabled else 0,
            wan_by_gateways=config.gossip.by_gateways,
            ca_provider=config.ca_provider,
            ca_config=config.ca_config,
            initial_trust=config.initial_trust,
            autopilot=config.autopilot,
            extra_tags=_extra_tags(config, security),
            security=security,
            acl=server_acl_settings(config.acl, config.primary_datacenter, data.path),
            replication_secret=lambda: tokens.replication,
        )
    )


def _to_snapshot_timing(limits: RaftLimits) -> SnapshotTiming:
    """Convert the limits of Raft's snapshots to a server's settings."""
    return SnapshotTiming(limits.snapshot_interval, limits.snapshot_threshold, limits.trailing_logs)


def _extra_tags(config: Config, security: Security) -> dict[str, str]:
    """Return a server's additional gossip tags, mainly its gRPC ports."""
    ports = config.ports
    tags = {}
    if ports.grpc > 0:
        tags["grpc_port"] = str(ports.grpc)
    if ports.grpc_tls > 0:
        tags["grpc_tls_port"] = str(ports.grpc_tls)
    if ports.metrics > 0:
        tags[METRICS_PORT_TAG] = str(ports.metrics)
    if security.rules.accept is not None:
        tags["use_tls"] = "1"
    if config.acl.enabled:
        tags["acls"] = "1"
    if config.read_replica:
        tags["read_replica"] = tags["nonvoter"] = "1"
    return tags
