"""Receives the reports of Envoys, and finds the proxies that they are about."""

import asyncio
import contextlib
import importlib
import time
from typing import TYPE_CHECKING

import msgspec

from agent.cluster.delegate import Delegate
from agent.proxies.xds_server import XdsServer
from agent.proxies.xds_stream import DeltaXdsStream
from agent.traffic.collector import TrafficCollector
from eventloop.fairness import Slices
from gossip.consul import parse_server
from gossip.core import Status
from mesh import naming
from mesh.envoy.bootstrap.traffic_sink import KEY_HEADER
from mesh.snapshot.parts import Snapshot
from mesh.traffic.observations import Observation
from model.errors import RpcError
from model.scoped_ids import ScopedID
from model.structs.traffic import TrafficExport
from rpc.grpc.server import Call
from rpc.grpc.status import CallError, Code

if TYPE_CHECKING:
    from mesh.envoy.traffic_reports import EnvoyReport

UNKNOWN_ENVOY = "only an Envoy that this agent configures may report traffic"
FORWARD_TIMEOUT = 2.0
MAX_REMEMBERED = 10_000


class EnvoyReports:
    """The reports of Envoys. A Pod's Envoy calls all servers in turn, so a `server` passes them on to the others."""

    def __init__(self, collector: TrafficCollector, xds_server: XdsServer, server: Delegate | None) -> None:
        self._collector = collector
        self._streams: dict[str, DeltaXdsStream] = {}
        self._server = server
        self._servers_by_key: dict[str, str] = {}
        if collector.enabled:
            xds_server.traffic_streams = self._streams

    async def handle(self, message: bytes, call: Call) -> None:
        """Handle a call of `mesh.envoy.bootstrap.traffic_sink.METHOD`."""
        key = call.metadata.get(KEY_HEADER, "")
        if self._collector.enabled:
            # An Envoy that exits sends its last report and disconnects, which cancels the call.
            is_known = await asyncio.shield(self._take(key, message))
            if not is_known:
                raise CallError(Code.PERMISSION_DENIED, UNKNOWN_ENVOY)
        call.send(b"")

    async def _take(self, key: str, message: bytes) -> bool:
        return await self.accept(key, message) or await self._forward(key, message)

    async def _forward(self, key: str, message: bytes) -> bool:
        if self._server is None or not 0 < len(key) <= 64:
            return False
        servers = [info for member in self._server.gossip.servers() if (info := parse_server(member)) is not None]
        addresses = [
            info.address for info in servers if info.status is Status.ALIVE and info.name != self._collector.node
        ]
        last = self._servers_by_key.pop(key, "")
        for address in sorted(set(addresses) - self._server.pool.older_servers, key=lambda item: item != last):
            with contextlib.suppress(OSError, RpcError):
                async with asyncio.timeout(FORWARD_TIMEOUT):
                    is_accepted = await self._server.pool.call(address, "Traffic.Export", TrafficExport(key, message))
                if is_accepted:
                    self._servers_by_key[key] = address
                    if len(self._servers_by_key) > MAX_REMEMBERED:
                        del self._servers_by_key[next(iter(self._servers_by_key))]
                    return True
        return False

    async def accept(self, key: str, message: bytes) -> bool:
        """Record a report if it is readable, and that of an Envoy that this agent configures."""
        stream = self._streams.get(key)
        if stream is None:
            return False
        try:  # Its modules were imported to configure that Envoy.
            report: EnvoyReport = importlib.import_module("mesh.envoy.traffic_reports").EnvoyReport(message)
        except ValueError:
            return False
        slices = Slices()
        for _ in report.read():
            if slices.is_over:
                await slices.pause()
        by_owner: dict[str, list[Observation]] = {}
        for observation in report.observations:
            owner, _, cluster = (
                observation.cluster.partition("~") if stream.is_shared else ("", "", observation.cluster)
            )
            by_owner.setdefault(owner, []).append(msgspec.structs.replace(observation, cluster=cluster))
            if slices.is_over:
                await slices.pause()
        open_chains = None if report.has_overflown else report.open_chains
        stream.history.record_open(open_chains, bool(by_owner), report.ends_interval, time.monotonic())
        for label, snapshot in list(stream.snapshots.items()):
            owner = naming.owner_name(label) if stream.is_shared else ""
            observations = [*by_owner.get(owner, ()), *_count_bytes(report, snapshot, owner)]
            proxy = ScopedID(snapshot.proxy_id, snapshot.namespace)
            self._collector.record(
                proxy, snapshot, stream.token, observations, stream.node, report.interval, report.has_overflown
            )
            if slices.is_over:
                await slices.pause()
        return True


def _count_bytes(report: "EnvoyReport", snapshot: Snapshot, owner: str) -> list[Observation]:
    """Return the bytes that a proxy has sent to and received from its TCP upstreams."""
    observations, prefix = [], f"{owner}~" if owner else ""
    own = {cluster.name.replace(":", "_"): cluster for cluster in snapshot.clusters} if report.clusters else {}
    for name, counts in report.clusters.items():
        if name.startswith(prefix.replace(":", "_")) and counts:
            name = name[len(prefix) :]
            cluster = own.get(name) or snapshot.find_cluster(name) or snapshot.find_cluster(name.replace("_", ":"))
            if cluster is not None and cluster.protocol == "tcp":
                sent, received = counts["bytes_sent"], counts["bytes_received"]
                observations.append(Observation(cluster=cluster.name, bytes_sent=sent, bytes_received=received))
    return observations
