"""The xDS server: each Envoy that this agent configures has one delta stream.

Streams with pending work are served one by one, for a few milliseconds at a time: a change that
touches thousands of proxies does not block other requests.
"""

import asyncio
import logging
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from typing import Protocol

from agent.proxies.catalog_proxies import CatalogProxies
from agent.proxies.monitoring.envoy_metrics import EnvoyAddresses
from agent.proxies.monitoring.monitor import ProxyMonitor
from agent.proxies.taps import Taps
from agent.proxies.xds_stream import ACK_TIMEOUT, DeltaXdsStream
from agent.services.local_state import LocalState
from agent.services.namespace_tracker import NamespaceTracker
from agent.services.proxy_tokens import ProxyTokens
from eventloop import fairness
from eventloop.fairness import checkpoint, defer
from eventloop.timeouts import Timeouts
from mesh import naming
from mesh.envoy.resource import LISTENER
from mesh.snapshot.calls.shared_parts import TransparentSnapshot
from model.acl.authorizer import Authorizer
from model.errors import ACLNotFound, RpcError
from model.metrics import METRICS, Metrics
from model.scoped_ids import ScopedID
from model.structs.catalog import ServiceRef
from rpc.grpc.server import Call
from rpc.grpc.status import CallError, Code

log = logging.getLogger("lictor.agent.envoy")

METHOD = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
TOKEN_CHECK_INTERVAL = 5.0
"""Seconds between two checks of the streams' tokens."""
_DRAINED = METRICS.counter("xds.server.streamDrained")
TOO_MANY = "this server configures more proxies than the others: connect to another one"


class TokenResolver(Protocol):
    """Resolves tokens to their permissions."""

    async def authorizer(self, secret: str) -> Authorizer:
        """Raises RpcError when no token has this secret, or no server can be reached."""


async def _has_no_namespaces() -> bool:
    return False


class XdsServer:
    """All xDS streams of an agent."""

    def __init__(
        self,
        monitor: ProxyMonitor,
        tokens: TokenResolver,
        catalogued: CatalogProxies,
        registered: LocalState,
        fair_share: Callable[[], float] = lambda: math.inf,
        has_namespaces: Callable[[], Awaitable[bool]] = _has_no_namespaces,
        namespaces: NamespaceTracker | None = None,
        proxy_tokens: ProxyTokens | None = None,
    ) -> None:
        """`registered` are the proxies that an Envoy for the whole host represents.

        `fair_share()` returns how many streams of proxies on other nodes this agent should have at most.
        `has_namespaces()` returns whether namespaces are enabled, and may raise RpcError.
        """
        self.monitor, self.snapshots = monitor, monitor.snapshots
        monitor.on_new_key.append(self._refresh_all)
        self.registered = registered
        self.catalogued = catalogued
        self.tokens = tokens
        self.streams: set[DeltaXdsStream] = set()
        self._due = deque[DeltaXdsStream]()
        self.ack_timeouts = Timeouts(ACK_TIMEOUT, DeltaXdsStream.on_ack_timeout)
        self.taps = Taps(self._update_taps)
        self.remote_streams: set[DeltaXdsStream] = set()
        """Streams of proxies that run on other nodes, and can be configured by any server."""
        self.traffic_streams: dict[str, DeltaXdsStream] | None = None
        """The streams of the Envoys that count traffic, by their keys; None while that is switched off."""
        self._fair_share = fair_share
        self.has_namespaces = has_namespaces
        self.namespaces = namespaces
        self.proxy_tokens = proxy_tokens
        self._limit = math.inf

    @property
    def counts_traffic(self) -> bool:
        """Whether Envoys that can count their traffic are to do so."""
        return self.traffic_streams is not None

    def _refresh_all(self) -> None:
        for stream in self.streams:
            stream.refresh()

    def _update_taps(self, service: ServiceRef) -> None:
        """Reconfigure the access logs of a service's proxies."""
        for stream in self.streams_of_service(service):
            stream.refresh()

    def streams_of_service(self, service: ServiceRef) -> list[DeltaXdsStream]:
        """Return the streams of a service's proxies."""
        return [
            stream
            for stream in self.streams
            if any(service in snapshot.service_refs for snapshot in stream.snapshots.values())
        ]

    def count_loaded_services(self) -> list[int]:
        """Return the number of services of each transparent sidecar's own Envoy, unless it loads only some."""
        eager = (stream for stream in self.streams if not (stream.is_shared or stream.wants_first_calls))
        snapshots = (snapshot for stream in eager for snapshot in stream.snapshots.values())
        return [len(item.calls.outline.services) for item in snapshots if isinstance(item, TransparentSnapshot)]

    def list_remote_envoys(self) -> Iterator[tuple[str, EnvoyAddresses]]:
        """Yield the Envoys of other nodes, each with its node's name.

        Their hosts are the registered ones: a Pod's connection may come from the address of its node.
        """
        for stream in self.streams:
            if stream.node and stream.addresses is not None:
                registered = (self.catalogued.services.get(key) for key in stream.proxy_keys)
                host = next((proxy.address for proxy in registered if proxy is not None), "")
                yield stream.node, stream.addresses._replace(host=host or stream.addresses.host)

    def forget_traffic_key(self, key: str, stream: DeltaXdsStream) -> None:
        """Forget the key of a closed stream, after the report that its Envoy may send as it exits."""
        streams = self.traffic_streams or {}
        asyncio.get_running_loop().call_later(ACK_TIMEOUT, lambda: streams.get(key) is stream and streams.pop(key))

    def open_stream(self, call: Call, kind: type[DeltaXdsStream] | None = None) -> DeltaXdsStream:
        """Handle a new call of `METHOD`, or of a variant with its own kind of stream."""
        stream = (kind or DeltaXdsStream)(self, call)
        self.streams.add(stream)
        return stream

    @property
    def problems(self) -> dict[ScopedID, dict[str, str]]:
        """By proxy ID, the resources that its Envoy rejects: the reason for each type URL."""
        return {key: stream.problems for stream in self.streams if stream.problems for key in stream.proxy_keys}

    def has_earlier_listeners(self, key: ScopedID) -> bool:
        """Return whether a proxy's Envoys reject listeners, but go on with earlier versions of them all."""
        rejecting = [stream for stream in self.streams if LISTENER in stream.problems and key in stream.proxy_keys]
        return bool(rejecting) and all(stream.history.has_earlier_listeners() for stream in rejecting)

    def may_lack_additions(self, key: ScopedID) -> bool:
        """Return whether a proxy's Envoys reject listeners, and may lack an upstream or a right for that reason."""
        rejecting = (stream for stream in self.streams if LISTENER in stream.problems and key in stream.proxy_keys)
        return any(stream.history.may_lack_additions() for stream in rejecting)

    def translation_problems(self, key: ScopedID) -> list[str]:
        """Return what is withheld from a proxy's Envoys, and why."""
        problems: list[str] = []
        for stream in self.streams:
            if (label := stream.find_label(key)) is not None:
                problems += (*stream.list_failed_plugins(naming.owner_name(label)), *stream.translation_problems(label))
        return list(dict.fromkeys(problems))

    def schedule(self, stream: DeltaXdsStream) -> None:
        """Schedule a stream's `serve`, unless that is already pending."""
        if not stream.due:
            stream.due = True
            if not self._due:
                defer(self._serve_due)
            self._due.append(stream)

    def _serve_due(self) -> None:
        end = time.perf_counter() + fairness.TIME_SLICE
        try:
            while self._due:
                try:
                    self._due[0].serve()
                finally:
                    self._due.popleft()
                if time.perf_counter() >= end:
                    break
        finally:
            if self._due:
                defer(self._serve_due)

    async def recheck_tokens_forever(self) -> None:
        """End streams whose tokens lose their permissions, or are deleted; also prune the others' listeners."""
        while True:
            await asyncio.sleep(TOKEN_CHECK_INTERVAL)
            self.shed()
            await self.catalogued.forget_logged_out(self._is_gone)
            for stream in list(self.streams):
                await checkpoint()  # On a server, the check does not await anything.
                stream.prune_chains()
                await stream.recheck_token()
            if self.proxy_tokens is not None:
                await self.proxy_tokens.replace_useless()

    def update_gauges(self, metrics: Metrics) -> None:
        """Set the gauges of the streams."""
        metrics.set_gauge("xds.server.streams", float(len(self.streams)), version="v3")
        if math.isfinite(self._limit):
            metrics.set_gauge("xds.server.idealStreamsMax", float(self._limit))

    def shed(self) -> None:
        """End some of the streams beyond this server's fair share; not all at once, since they reconnect elsewhere."""
        self._limit = self._fair_share()
        excess = len(self.remote_streams) - self._limit
        for stream in list(self.remote_streams)[: math.ceil(max(0.0, excess) / 10)]:
            _DRAINED.add()
            stream.finish(Code.RESOURCE_EXHAUSTED, TOO_MANY)

    def add_remote(self, stream: DeltaXdsStream) -> None:
        """Count a stream of a proxy on another node. Raises CallError if this agent already has its share."""
        if len(self.remote_streams) >= self._limit:
            raise CallError(Code.RESOURCE_EXHAUSTED, TOO_MANY)
        self.remote_streams.add(stream)

    async def _is_gone(self, token: str) -> bool:
        await checkpoint()
        try:
            await self.tokens.authorizer(token)
        except RpcError as error:
            return isinstance(error, ACLNotFound)
        return False
