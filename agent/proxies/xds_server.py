"""The xDS server: each Envoy that this agent configures has one delta stream.

Streams with pending work are served one by one, for a few milliseconds at a time: a change that
touches thousands of proxies does not block other requests. The protobuf modules take a fifth of a second to
load, so a thread imports them when the first Envoy connects.
"""

import asyncio
import contextlib
import importlib
import logging
import math
import time
import uuid
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import cache, partial
from types import ModuleType
from typing import TYPE_CHECKING, Protocol

from agent.proxies.catalog_proxies import CatalogProxies
from agent.proxies.envoy_binary import ENVOY_SUPPORT_MISSING, advise_installation
from agent.proxies.snapshot_sources import HostSidecarsSource, SingleProxySource, SnapshotSource
from agent.proxies.snapshots import ProxySnapshots
from agent.proxies.taps import Taps
from agent.proxies.translator import Translator
from agent.proxies.xds_requests import DeltaRequest, Node, format_version, read_namespace
from agent.services.local_state import LocalState
from agent.services.namespace_tracker import NamespaceTracker
from agent.services.proxy_tokens import ProxyTokens
from eventloop import fairness
from eventloop.fairness import checkpoint, defer
from eventloop.memory import weakly
from eventloop.tasks import Tasks
from eventloop.timeouts import Timeouts
from mesh import naming
from mesh.envoy.bootstrap import traffic_sink
from mesh.envoy.bootstrap.config import ADMIN_ADDRESS, POD, WHOLE_HOST, parse_admin_address
from mesh.envoy.delta.messages import Request
from mesh.envoy.delta.stream import DeltaStream, is_never_undecided
from mesh.envoy.resource import ORDER, Resources
from mesh.envoy.versions import MIN_RELEASE, describe_requirement, parse_release
from mesh.snapshot.parts import Snapshot
from model.acl.authorizer import Authorizer
from model.errors import AccessDenied, ACLNotFound, PermissionDenied, RpcError
from model.kinds import PROXY_KINDS
from model.metrics import METRICS, Metrics
from model.names import NodeName
from model.namespaces import Stored, is_valid_name, partition_problem
from model.scoped_ids import ScopedID
from model.structs.catalog import ServiceRef
from rpc.grpc.server import Call
from rpc.grpc.status import CallError, Code

if TYPE_CHECKING:
    from mesh.envoy.retention.history import ChainHistory
    from mesh.envoy.shared_envoy import HostResources

log = logging.getLogger("lictor.agent.envoy")

METHOD = "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
ACK_TIMEOUT = 5.0
"""Seconds for which an Envoy may leave a response unacknowledged before the others are sent without it.

Also the unit of the delay before rejected resources are sent again."""
FINAL_ACK_TIMEOUT = 1.0
"""Timeout in seconds for the acknowledgement, once Envoy has read everything."""
TOKEN_CHECK_INTERVAL = 5.0
"""Seconds between two checks of the streams' tokens."""
WITHDRAWAL_TIME = 2 * ACK_TIMEOUT
"""Seconds for which the stream of a refused Envoy stays open to remove the resources of a deleted namespace."""
TIME_SLICE = 0.005
"""Seconds for which one stream's resources are built before other streams get their turn."""
_DRAINED = METRICS.counter("xds.server.streamDrained")
TOO_MANY = "this server configures more proxies than the others: connect to another one"
NOT_A_PROXY = "failed to watch proxy service: service must be a sidecar proxy or gateway"
_NO_RESOURCES: Resources = {kind: {} for kind in ORDER}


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
        snapshots: ProxySnapshots,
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
        self.snapshots = snapshots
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

    def _update_taps(self, service: ServiceRef) -> None:
        """Reconfigure the access logs of a service's proxies."""
        for stream in self.streams_of_service(service):
            stream.refresh()

    def streams_of_service(self, service: ServiceRef) -> "list[DeltaXdsStream]":
        """Return the streams of a service's proxies."""
        return [
            stream
            for stream in self.streams
            if any(service in snapshot.service_refs for snapshot in stream.snapshots.values())
        ]

    def forget_traffic_key(self, key: str, stream: "DeltaXdsStream") -> None:
        """Forget the key of a closed stream, after the report that its Envoy may send as it exits."""
        streams = self.traffic_streams or {}
        asyncio.get_running_loop().call_later(ACK_TIMEOUT, lambda: streams.get(key) is stream and streams.pop(key))

    def open_stream(self, call: Call, kind: "type[DeltaXdsStream] | None" = None) -> "DeltaXdsStream":
        """Handle a new call of `METHOD`, or of a variant with its own kind of stream."""
        stream = (kind or DeltaXdsStream)(self, call)
        self.streams.add(stream)
        return stream

    @property
    def problems(self) -> dict[ScopedID, dict[str, str]]:
        """By proxy ID, the resources that its Envoy rejects: the reason for each type URL."""
        return {key: stream.problems for stream in self.streams if stream.problems for key in stream.proxy_keys}

    def translation_problems(self, key: ScopedID) -> list[str]:
        """Return what is withheld from a proxy's Envoys, and why."""
        streams = (stream for stream in self.streams if key in stream.proxy_keys)
        return list(dict.fromkeys(problem for stream in streams for problem in stream.translation_problems(key)))

    def schedule(self, stream: "DeltaXdsStream") -> None:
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

    def add_remote(self, stream: "DeltaXdsStream") -> None:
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


class DeltaXdsStream:
    """The delta xDS stream of one Envoy."""

    __slots__ = (
        *("_authorizer", "_call", "_close_callbacks", "_delta", "_discovery_pb2", "_hosted", "_known_as"),
        *("_open_task", "_ack_timer", "_retry_timer", "_source", "_tasks", "_translator", "_unread", "_version"),
        *("_label", "_xds_server", "declared_namespace", "due", "problems", "proxy_id", "snapshots"),
        *("__weakref__", "_is_host", "_is_refused", "_is_withdrawn", "history", "node"),
    )

    def __init__(self, xds_server: XdsServer, call: Call) -> None:
        self._xds_server = xds_server
        self._call = call
        self._unread: list[bytes] = []
        self._tasks = Tasks(log)
        self._open_task: asyncio.Task[None] | None = None
        self._discovery_pb2: ModuleType
        self._translator: Translator
        self._authorizer: Authorizer | None = None
        self._delta = DeltaStream(f"{uuid.uuid4().hex[:8]}.")
        self.history: ChainHistory
        self._source: SnapshotSource | None = None
        self._version = 0
        self._close_callbacks: list[Callable[[], None]] = []
        self._ack_timer: asyncio.TimerHandle | None = None
        self._retry_timer: asyncio.TimerHandle | None = None
        self.proxy_id = ""
        self.declared_namespace: Stored = ""
        """With `proxy_id`, what the Envoy calls itself."""
        self.node = ""
        """The node of its proxies in the catalog, unless that is the agent's."""
        self._label = ""
        self._known_as: ScopedID | None = None
        self._hosted: HostResources | None = None
        self.snapshots: Mapping[str, Snapshot] = {}
        """The snapshots sent last, by the labels of the proxies that this Envoy represents."""
        self.problems: dict[str, str] = {}
        self.due = False
        self._is_host = self._is_refused = False
        self._is_withdrawn = False
        """Whether it is refused, and gets nothing but the removal of resources."""

    @property
    def host(self) -> str:
        """The address that it connects from."""
        return strip_port(self._call.client)

    @property
    def token(self) -> str:
        """The token that it presents."""
        return self._call.token

    @property
    def is_shared(self) -> bool:
        """Whether its Envoy represents several proxies, whose resources have their names as prefixes."""
        return not isinstance(self._source, SingleProxySource)

    def finish(self, code: Code, reason: str) -> None:
        """End the stream."""
        self._call.finish(code, reason)

    @property
    def proxy_keys(self) -> Collection[ScopedID]:
        """The keys of its proxies in the agent's registry: their IDs, except for one on another node."""
        if self._known_as and self.snapshots:
            return (self._known_as,)
        return [ScopedID(snapshot.proxy_id, snapshot.namespace) for snapshot in self.snapshots.values()]

    def translation_problems(self, key: ScopedID) -> tuple[str, ...]:
        """Return what is withheld from this Envoy for one of its `proxy_keys`, and why."""
        return self._translator.problems_of(self._label if self._known_as else naming.service_label(*key))

    def refresh(self) -> None:
        """Rebuild the resources even though the snapshot's version is unchanged."""
        self._version = -1
        self._xds_server.schedule(self)

    def on_message(self, message: bytes) -> None:
        """Handle a request. Those that arrive before the stream is open are queued."""
        if self._source is not None or self._is_withdrawn:
            self._handle_request(self._decode(message))
            return
        if len(self._unread) == 100:
            raise CallError(Code.RESOURCE_EXHAUSTED, "too many requests before the first response")
        self._unread.append(message)
        if self._open_task is None:
            self._open_task = self._tasks.run("opening an xDS stream", self._open())

    def on_half_close(self) -> None:
        """Finish the call when Envoy has closed its side."""
        self._call.finish()

    def on_close(self) -> None:
        """Release the stream's resources."""
        self._tasks.cancel()
        self._stop_awaiting_ack()
        if self._retry_timer is not None:
            self._retry_timer.cancel()
        for close in reversed(self._close_callbacks):
            close()
        self._close_callbacks.clear()
        self._xds_server.streams.discard(self)
        self._xds_server.remote_streams.discard(self)

    async def _open(self) -> None:
        try:
            is_loaded = _import_protobuf.cache_info().currsize
            self._discovery_pb2 = _import_protobuf() if is_loaded else await asyncio.to_thread(_import_protobuf)
            self.history = importlib.import_module("mesh.envoy.retention.history").ChainHistory(self._delta)
            token = self.token
            try:
                self._authorizer = await self._xds_server.tokens.authorizer(token)
            except AccessDenied:
                with contextlib.suppress(CallError):
                    self._note_subject(self._decode(self._unread[0]).node)
                raise
            await checkpoint()  # The first Envoys have all waited for the same import.
            first = self._decode(self._unread[0])
            node = first.node
            if not node.id:
                raise CallError(Code.INVALID_ARGUMENT, "node.id: must be the ID of a proxy service")
            namespace = await self._find_namespace(node)
            self.proxy_id = node.id
            self._note_subject(node)
            self._label = naming.service_label(node.id, namespace)
            number = format_version(node.user_agent_build_version)
            if parse_release(number) < MIN_RELEASE:
                problem = f"Envoy {number} is too old: {describe_requirement('lictor', MIN_RELEASE)} or newer"
                log.warning("refused an Envoy: proxy=%s address=%s error=%s", self._label, self._call.client, problem)
                raise CallError(Code.INVALID_ARGUMENT, problem)
            source = await self._choose_source(node, namespace, token, self._authorizer)
            admin = parse_admin_address(node.metadata.fields[ADMIN_ADDRESS].string_value)
            is_shared = not isinstance(source, SingleProxySource)
            counts_traffic = self._expect_traffic(node.metadata.fields[traffic_sink.KEY].string_value)
            self._translator = Translator(weakly(self._on_change), number, is_shared, admin, counts_traffic)
            self._source = source
            self._close_callbacks.append(self._source.close)
            log.debug("Envoy connected: proxy=%s address=%s", self._label, self._call.client)
            del self._unread[0]
            self._handle_request(first)
            self._handle_unread()
            self._open_task = None
        except CallError as error:
            self._call.finish(error.code, error.text)
        except RpcError as error:
            self._reject(error)
        except ImportError:
            problem = ENVOY_SUPPORT_MISSING + advise_installation()
            log.error("cannot configure an Envoy: address=%s error=%s", self._call.client, problem)
            self._call.finish(Code.UNAVAILABLE, problem)
        except Exception:
            log.exception("cannot open the stream of an Envoy: address=%s", self._call.client)
            self._call.finish(Code.INTERNAL, "internal error")

    def _expect_traffic(self, key: str) -> bool:
        """Return whether the Envoy is to count traffic; if so, reports with its key are taken for its own."""
        streams = self._xds_server.traffic_streams
        if not key or streams is None:
            return False
        streams[key] = self
        self._close_callbacks.append(lambda: self._xds_server.forget_traffic_key(key, self))
        return True

    def _note_subject(self, node: Node) -> None:
        self.declared_namespace = read_namespace(node)
        self._label = naming.service_label(node.id, self.declared_namespace)[:256]  # For the log, if it is refused.
        self._is_host = bool(node.metadata.fields[WHOLE_HOST].string_value)

    def _handle_unread(self) -> None:
        for message in self._unread:
            self._handle_request(self._decode(message))
        self._unread.clear()

    async def _find_namespace(self, node: Node) -> Stored:
        """Return the stored form of the namespace in an Envoy's metadata. Raises CallError, RpcError.

        Until namespaces are enabled it is ignored, as in Consul.
        """
        namespace = read_namespace(node)
        problem = partition_problem(node.metadata.fields["partition"].string_value)
        if not (namespace or problem) or not await self._xds_server.has_namespaces():
            return ""
        if problem:
            raise CallError(Code.INVALID_ARGUMENT, f"node.metadata.partition: {problem}")
        if not is_valid_name(namespace):
            raise CallError(Code.INVALID_ARGUMENT, "node.metadata.namespace: must be the name of a namespace")
        return namespace

    async def _choose_source(self, node: Node, namespace: Stored, token: str, authorizer: Authorizer) -> SnapshotSource:
        """Return the source of the proxies that the Envoy represents. Raises RpcError."""
        snapshots, fields = self._xds_server.snapshots, node.metadata.fields
        if self._is_host:
            return HostSidecarsSource(snapshots, self._xds_server.registered, weakly(self._on_change))
        key, host = ScopedID(node.id, namespace), fields["node_name"].string_value
        pod, catalogued = fields[POD].string_value, self._xds_server.catalogued
        is_remote = bool(host) and not snapshots.is_registered(key)
        if host and not is_remote and NodeName(host) != NodeName(self._xds_server.registered.node.node):
            is_remote = await catalogued.is_listed(host, key)  # IDs are unique only within a node.
        is_foreign = namespace != authorizer.home
        # In another namespace than the token's, the refusal must not depend on which proxies exist.
        if (is_remote or is_foreign) and not authorizer.within(namespace).allowed_some("service", "write"):
            may_have_moved = is_remote and (pod or not is_foreign)
            if not (may_have_moved and authorizer.allowed_some_anywhere("service", "write")):
                raise PermissionDenied("the token may not write any service")
        if is_remote:
            self._xds_server.add_remote(self)
            stack = contextlib.ExitStack()
            key = stack.enter_context(catalogued.track(host, key, token, authorizer, pod))
            self._close_callbacks.append(stack.close)
            self._known_as, self.node = key, host
        return SingleProxySource(
            snapshots, key, node.id, weakly(self._on_change), weakly(self._prepare), partial(catalogued.is_granted, key)
        )

    def _decode(self, message: bytes) -> DeltaRequest:
        try:
            request: DeltaRequest = self._discovery_pb2.DeltaDiscoveryRequest.FromString(message)
        except importlib.import_module("google.protobuf.message").DecodeError:
            raise CallError(Code.INVALID_ARGUMENT, "not a DeltaDiscoveryRequest") from None
        return request

    def _handle_request(self, discovery: DeltaRequest) -> None:
        is_rejection, known = discovery.HasField("error_detail"), discovery.initial_resource_versions
        request = Request(
            discovery.type_url,
            tuple(discovery.resource_names_subscribe[:]),
            tuple(discovery.resource_names_unsubscribe[:]),
            {name: known[name] for name in known} if known else {},
            discovery.response_nonce,
            discovery.error_detail.message if is_rejection else None,
        )
        if self.history.receive(request):
            self.refresh()
        if is_rejection or self.problems:
            problems = self._delta.problems
            reason = problems.get(request.kind)
            if reason and reason != self.problems.get(request.kind):  # Envoy repeats it.
                log.warning(
                    "Envoy rejected its configuration: proxy=%s type=%s error=%s", self._label, request.kind, reason
                )
            self.problems = problems
        if not self._delta.is_settled:
            self._xds_server.schedule(self)
        else:
            self._stop_awaiting_ack()

    def _stop_awaiting_ack(self) -> None:
        self._xds_server.ack_timeouts.cancel(self)
        if self._ack_timer is not None:
            self._ack_timer.cancel()
            self._ack_timer = None

    def _on_change(self) -> None:
        self._xds_server.schedule(self)

    def serve(self) -> None:
        """Send all pending responses."""
        self.due = False
        if self not in self._xds_server.streams:
            return
        try:
            if not self._is_withdrawn and not self._update_target():
                return
            for response in self._delta.responses():
                self._call.send(*response.encode())
        except RpcError as error:
            self._reject(error)
            return
        except Exception:
            log.exception("cannot create the resources of a proxy: proxy=%s", self._label)
        self._stop_awaiting_ack()
        if self._delta.is_waiting:
            self._xds_server.ack_timeouts.start(self)
        if self._delta.has_rejections and self._retry_timer is None:  # Even under constant updates.
            self._retry_timer = asyncio.get_running_loop().call_later(ACK_TIMEOUT, self._retry)

    def _update_target(self) -> bool:
        """Set the resources that Envoy is to have; returns whether they are known. Raises RpcError."""
        source, authorizer = self._source, self._authorizer
        if source is None or authorizer is None or self._is_refused:
            return False
        snapshots = source.snapshots(authorizer)
        if snapshots is None:
            return False
        if self._version != source.version:
            resources = self._translate_snapshots(snapshots, source)
            if resources is None:
                return False
            is_undecided = _match_owners(undecided) if (undecided := source.undecided) else is_never_undecided
            now = time.monotonic()
            resources = self.history.extend(resources, is_undecided, now, lambda: time.monotonic() > now + TIME_SLICE)
            if resources is None:
                self._xds_server.schedule(self)
                return False
            self.snapshots = snapshots
            self._delta.set_target(resources, is_undecided)
            self._version = source.version
            self.problems = self.problems and self._delta.problems
        return True

    def prune_chains(self) -> None:
        """Remove the retired filter chains that are no longer needed."""
        if self._source is not None and self.history.has_expired(time.monotonic()):
            self.refresh()

    def _translate_snapshots(self, snapshots: Mapping[str, Snapshot], source: SnapshotSource) -> Resources | None:
        """Return the resources of all proxies; None while a thread is building some, after which `serve` runs again."""
        if isinstance(source, SingleProxySource):
            if not snapshots:
                return _NO_RESOURCES
            ((label, single),) = snapshots.items()
            translated = self._translator.translate(label, single, self._xds_server.taps.filters_of_proxy(single))
            return translated.resources if translated is not None else None
        if self._hosted is None:
            self._hosted = importlib.import_module("mesh.envoy.shared_envoy").HostResources()
        networks, end = source.networks, time.thread_time() + TIME_SLICE
        for label, snapshot in snapshots.items():
            taps = self._xds_server.taps.filters_of_proxy(snapshot)
            translated = self._translator.translate(label, snapshot, taps, networks.get(label))
            if translated is None:
                return None
            if translated.own is not None and self._hosted.add(label, translated.own) and time.thread_time() >= end:
                self._xds_server.schedule(self)
                return None
        self._hosted.retain(snapshots.keys())
        self._translator.retain(snapshots.keys())
        return self._hosted.resources()

    def _prepare(self, snapshot: Snapshot) -> None:
        """Build resources in a thread, before the event loop needs them."""
        self._translator.prepare(self._label, snapshot)

    def on_ack_timeout(self) -> None:
        """Wait until Envoy has read everything: hundreds of new clusters may still keep it busy."""
        self._call.call_when_read(self._await_final_ack)

    def _await_final_ack(self) -> None:
        if self._ack_timer is None and self not in self._xds_server.ack_timeouts:  # Otherwise more was sent since.
            self._ack_timer = asyncio.get_running_loop().call_later(FINAL_ACK_TIMEOUT, self._on_final_timeout)

    def _on_final_timeout(self) -> None:
        defer(partial(self._give_up_on_ack, self._ack_timer))  # After what has arrived, if this agent is busy.

    def _give_up_on_ack(self, timer: asyncio.TimerHandle | None) -> None:
        if timer is not self._ack_timer or self not in self._xds_server.streams:
            return
        self._ack_timer = None
        if self._call.is_receiving:
            self._await_final_ack()
        else:
            self._delta.handle_idle()
            self._xds_server.schedule(self)

    def _retry(self) -> None:
        self._retry_timer = None
        self._delta.retry()
        self._xds_server.schedule(self)

    async def recheck_token(self) -> None:
        """Resolve the token again: its permissions may have changed, or it may be deleted."""
        if self._authorizer is None or self._is_refused:
            return
        try:
            self._authorizer = await self._xds_server.tokens.authorizer(self.token)
            if self._known_as is not None:
                self._xds_server.catalogued.authorize(self._known_as, self._authorizer)
            elif self._source is not None and (tokens := self._xds_server.proxy_tokens) is not None:
                for key in self._source.registered_ids:
                    tokens.offer(key, self.token, self._authorizer)
            snapshots = self._source.snapshots(self._authorizer) if self._source is not None else None
            if snapshots is not None and snapshots != self.snapshots:
                self.refresh()
            elif snapshots is None and self._version <= 0:
                self._withdraw_unregistered()
            if self._known_as is not None:
                self._refuse_unserved(self._known_as, self._authorizer)
        except AccessDenied as error:
            self._reject(error)
        except RpcError:
            pass

    def _refuse_unserved(self, key: ScopedID, authorizer: Authorizer) -> None:
        """End the stream if its registration exists, but is not for this Envoy. Raises RpcError."""
        service = self._xds_server.catalogued.find_unserved(key)
        if service is None or not authorizer.within(service.namespace).service_read(service.service):
            return
        if service.kind in PROXY_KINDS:
            authorizer.within(service.namespace).require("service", "write", service.proxy.destination_service_name)
        else:
            self.finish(Code.INTERNAL, NOT_A_PROXY)

    def _withdraw_unregistered(self) -> None:
        """Stop an Envoy that was not connected when its registration was deleted with its namespace."""
        server, namespace = self._xds_server, self.declared_namespace
        if server.namespaces is None or namespace not in server.namespaces.deleted:
            return
        key = self._known_as or ScopedID(self.proxy_id, namespace)
        is_known = self._known_as is None or server.catalogued.has_synced(key)
        if isinstance(self._source, SingleProxySource) and is_known and not server.snapshots.is_registered(key):
            self._source.withdraw()

    def _reject(self, error: RpcError) -> None:
        """End the stream. Envoy then keeps its configuration, so that of a deleted namespace is removed first."""
        if self._is_refused:
            return
        self._is_refused, tracker = True, self._xds_server.namespaces
        if tracker is not None and isinstance(error, AccessDenied):
            namespaces = list(tracker.deleted) if self._is_host else [self.declared_namespace]
            if any(map(tracker.has_seen, namespaces)):
                self._tasks.run("stopping an Envoy", self._withdraw_and_finish(tracker, namespaces, error))
                return
        self._finish_with(error)

    async def _withdraw_and_finish(self, tracker: NamespaceTracker, namespaces: list[Stored], error: RpcError) -> None:
        try:
            if deleted := [namespace for namespace in namespaces if await tracker.confirm_deletion(namespace)]:
                prefixes = tuple(naming.service_label("", namespace) for namespace in deleted)
                self._delta.set_target(_NO_RESOURCES, partial(self._belongs_to_others, prefixes))
                self._is_withdrawn = True
                with contextlib.suppress(CallError):
                    self._handle_unread()
                    self._xds_server.schedule(self)
                    await asyncio.sleep(WITHDRAWAL_TIME)
        finally:
            if self in self._xds_server.streams:
                self._finish_with(error)

    def _belongs_to_others(self, prefixes: tuple[str, ...], name: str) -> bool:
        """Return whether a resource may be that of a host's sidecar whose label has none of the prefixes."""
        if not self._is_host:
            return False
        owned = (name,) if naming.owner_of(name) != name else self._delta.cluster_names  # Listeners name no owner.
        return not owned or not all(item.startswith(prefixes) for item in owned)

    def _finish_with(self, error: RpcError) -> None:
        log.warning("refused an Envoy: proxy=%s address=%s error=%s", self._label, self._call.client, error.text)
        self._call.finish(refusal_code(error), error.text)


def refusal_code(error: RpcError) -> Code:
    """Return the status that ends a stream whose token is refused, or cannot be checked."""
    if isinstance(error, ACLNotFound):
        return Code.UNAUTHENTICATED
    return Code.PERMISSION_DENIED if isinstance(error, PermissionDenied) else Code.UNAVAILABLE


def _match_owners(proxies: Collection[str]) -> Callable[[str], bool]:
    """Return a function that tells whether the resource with a name may belong to one of some proxies."""
    owners = frozenset(map(naming.owner_name, proxies))
    return lambda name: naming.owner_of(name) in owners or naming.is_module_filter(name)


def strip_port(client: str) -> str:
    """Return the address in `ADDRESS:PORT`."""
    return client.rpartition(":")[0]


@cache
def _import_protobuf() -> ModuleType:
    """Import the modules that need protobuf; returns the one with the discovery messages. Raises ImportError."""
    importlib.import_module("mesh.envoy.shared_calls")
    importlib.import_module("mesh.envoy.retention.history")
    return importlib.import_module("envoy.service.discovery.v3.discovery_pb2")
