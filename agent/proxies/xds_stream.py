"""The delta xDS stream of one Envoy.

The protobuf modules take a fifth of a second to load, so a thread imports them when the first Envoy connects.
"""

import asyncio
import contextlib
import importlib
import logging
import time
import uuid
import weakref
from collections.abc import Callable, Collection, Mapping, Set
from functools import cache, partial
from types import ModuleType
from typing import TYPE_CHECKING

from agent.proxies.envoy_binary import ENVOY_SUPPORT_MISSING, advise_installation
from agent.proxies.envoy_links import EnvoyLinks
from agent.proxies.monitoring.envoy_metrics import EnvoyAddresses
from agent.proxies.monitoring.subjects import DataPlane, PlaneKind, identify_client
from agent.proxies.snapshot_sources import HostSidecarsSource, ServedProxy, SingleProxySource, SnapshotSource
from agent.proxies.states import Access
from agent.proxies.translator import Translator
from agent.proxies.xds_requests import DeltaRequest, Node, format_version, read_namespace
from eventloop.fairness import checkpoint, defer
from eventloop.memory import weakly
from eventloop.tasks import Tasks
from mesh import naming
from mesh.envoy.bootstrap import traffic_sink
from mesh.envoy.bootstrap.config import (
    ADMIN_ADDRESS,
    ADMIN_PORT,
    METRICS_LISTENER,
    POD,
    WHOLE_HOST,
    parse_admin_address,
)
from mesh.envoy.delta.callees import Callees
from mesh.envoy.delta.messages import Request
from mesh.envoy.delta.stream import DeltaStream, is_never_undecided
from mesh.envoy.resource import FILTER, LISTENER, ORDER, SECRET, Resources
from mesh.envoy.versions import MIN_RELEASE, describe_requirement, parse_release, wants_first_calls
from mesh.snapshot.parts import Snapshot
from model.acl.authorizer import Authorizer
from model.errors import AccessDenied, ACLNotFound, PermissionDenied, RpcError
from model.kinds import PROXY_KINDS
from model.names import NodeName
from model.namespaces import Stored, is_valid_name, partition_problem
from model.scoped_ids import ScopedID
from rpc.grpc.server import Call
from rpc.grpc.status import CallError, Code

if TYPE_CHECKING:
    from agent.proxies.xds_server import XdsServer
    from mesh.envoy.retention.history import ChainHistory
    from mesh.envoy.shared_envoy import HostResources

log = logging.getLogger("lictor.agent.envoy")

ACK_TIMEOUT = 5.0
"""Seconds for which an Envoy may leave a response unacknowledged before the others are sent without it.

Also the unit of the delay before rejected resources are sent again."""
FINAL_ACK_TIMEOUT = 1.0
"""Timeout in seconds for the acknowledgement, once Envoy has read everything."""
DENIAL_DELAY = 2.0
"""Seconds for which a change that takes a right away may wait for others, such as clusters that are not ready."""
REFUSAL_STEP = 1.0
"""Seconds for which a refused Envoy is given to say what it has, and again to acknowledge a removal."""
WITHDRAWAL_TIME = 2 * ACK_TIMEOUT
"""Seconds for which the stream of a refused Envoy stays open to remove the resources of a deleted namespace."""
TIME_SLICE = 0.005
"""Seconds for which one stream's resources are built before other streams get their turn."""
NOT_A_PROXY = "failed to watch proxy service: service must be a sidecar proxy or gateway"
_NO_NAMES: Set[str] = frozenset()
_NO_RESOURCES: Resources = {kind: {} for kind in ORDER}


class DeltaXdsStream:
    """The delta xDS stream of one Envoy."""

    __slots__ = (
        *("_authorizer", "_call", "_close_callbacks", "delta", "_discovery_pb2", "_hosted", "_known_as"),
        *("_open_task", "_ack_timer", "_retry_timer", "_source", "_tasks", "_translator", "_unread", "_version"),
        *("_label", "_xds_server", "declared_namespace", "due", "problems", "proxy_id", "snapshots"),
        *("__weakref__", "_is_host", "_access", "history", "node", "_client", "_links", "_denial_timer"),
        *("answers", "_has_secrets", "_closed", "addresses", "_callees", "wants_first_calls"),
    )

    def __init__(self, xds_server: "XdsServer", call: Call) -> None:
        self._xds_server = xds_server
        self._call = call
        self._unread: list[bytes] = []
        self._tasks = Tasks(log)
        self._open_task: asyncio.Task[None] | None = None
        self._discovery_pb2: ModuleType
        self._translator: Translator
        self._authorizer: Authorizer | None = None
        self.delta = DeltaStream(f"{uuid.uuid4().hex[:8]}.")
        self.history: ChainHistory
        self._callees = Callees()
        self.wants_first_calls = False
        """Whether its Envoy has asked to load services when they are first dialed."""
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
        self._is_host = self._has_secrets = False
        self._access = Access.GRANTED
        """That of its token. Once that is refused, it gets nothing but the removal of resources, and ends."""
        self._client = ""
        self._links: EnvoyLinks | None = None
        self._closed: Set[str] | None = _NO_NAMES
        """The listeners that its last target leaves out on the monitor's word; None after a namespace's removal."""
        self._denial_timer: asyncio.TimerHandle | None = None
        self.addresses: EnvoyAddresses | None = None
        """Where its metrics are, once it is accepted."""
        self.answers = 0
        """How many responses Envoy has acknowledged or rejected."""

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

    @property
    def is_delivered(self) -> bool:
        """Whether Envoy has answered everything that was composed for it."""
        return self._source is not None and self._version == self._source.version and self.delta.is_delivered

    def finish(self, code: Code, reason: str) -> None:
        """End the stream."""
        self._call.finish(code, reason)

    @property
    def proxy_keys(self) -> Collection[ScopedID]:
        """The keys of its proxies in the agent's registry: their IDs, except for one on another node."""
        if self._known_as and self.snapshots:
            return (self._known_as,)
        return [ScopedID(snapshot.proxy_id, snapshot.namespace) for snapshot in self.snapshots.values()]

    def find_label(self, key: ScopedID) -> str | None:
        """Return the label of its proxy with a key of the agent's registry; None if it has no such proxy."""
        if key not in self.proxy_keys:
            return None
        return self._label if self._known_as else naming.service_label(*key)

    def translation_problems(self, label: str) -> tuple[str, ...]:
        """Return what is withheld from this Envoy for one of its proxies, and why."""
        return self._translator.problems_of(label)

    def list_failed_plugins(self, owner: str) -> list[str]:
        """Return the problems of the plugins that do not run; in a shared Envoy, of those of one `owner`."""
        failures = self.delta.list_failed_plugins().items()
        return [text for name, text in failures if self._hosted is None or self._hosted.has_filter(owner, name)]

    def refresh(self) -> None:
        """Rebuild the resources even though the snapshot's version is unchanged."""
        self._version = -1
        self._xds_server.schedule(self)

    def on_message(self, message: bytes) -> None:
        """Handle a request. Those that arrive before the stream is open are queued."""
        if self._source is not None or (self._access is Access.REFUSED and self._links is not None):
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
        for timer in filter(None, (self._retry_timer, self._denial_timer)):
            timer.cancel()
        if self._links is not None:
            self._links.close()
            self._links = None
        for close in reversed(self._close_callbacks):
            close()
        self._close_callbacks.clear()
        self._xds_server.streams.discard(self)
        self._xds_server.remote_streams.discard(self)

    async def _open(self) -> None:
        try:
            is_loaded = _import_protobuf.cache_info().currsize
            self._discovery_pb2 = _import_protobuf() if is_loaded else await asyncio.to_thread(_import_protobuf)
            await checkpoint()  # The first Envoys have all waited for the same import.
            signer = self._xds_server.monitor.signer
            self.history = importlib.import_module("mesh.envoy.retention.history").ChainHistory(self.delta, signer)
            token = self.token
            try:
                self._authorizer = await self._xds_server.tokens.authorizer(token)
            except AccessDenied:
                with contextlib.suppress(CallError):
                    self._note_subject(self._decode(self._unread[0]).node)
                raise
            await checkpoint()  # Many may have waited for the same reply of the servers.
            first = self._decode(self._unread[0])
            node = first.node
            if not node.id:
                raise CallError(Code.INVALID_ARGUMENT, "node.id: must be the ID of a proxy service")
            namespace = await self._find_namespace(node)
            self.proxy_id = node.id
            self._note_subject(node)
            self._label = naming.service_label(node.id, namespace)
            number = format_version(node)
            if parse_release(number) < MIN_RELEASE:
                problem = f"Envoy {number} is too old: {describe_requirement('lictor', MIN_RELEASE)} or newer"
                log.warning("refused an Envoy: proxy=%s address=%s error=%s", self._label, self._call.client, problem)
                raise CallError(Code.INVALID_ARGUMENT, problem)
            self.wants_first_calls = wants_first_calls(number)
            source = await self._choose_source(node, namespace, token, self._authorizer)
            is_shared = not isinstance(source, SingleProxySource)
            counts_traffic = self._expect_traffic(node.metadata.fields[traffic_sink.KEY].string_value)
            plane = _describe_plane(node, is_shared, counts_traffic)
            self._translator = Translator(weakly(self._on_change), number, is_shared, plane.admin, counts_traffic)
            self._links = EnvoyLinks(self._xds_server.monitor, self, plane)
            self._source, self.addresses = source, _read_addresses(node, self._label, self.host)
            self._close_callbacks.append(self._source.close)
            log.debug("Envoy connected: proxy=%s address=%s", self._label, self._call.client)
            del self._unread[0]
            self._handle_request(first)
            self._handle_unread()
            self._open_task = None
            self.update_links()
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
        fields = node.metadata.fields
        self._is_host = bool(fields[WHOLE_HOST].string_value)
        self._client = identify_client(
            self.token, self._label, fields["node_name"].string_value, fields[POD].string_value
        )

    def update_links(self) -> None:
        """Tell the monitor which proxies this Envoy has."""
        if self._links is None or self._source is None or self._authorizer is None or self._access is Access.REFUSED:
            return
        if self._links.update(self._source.list_proxies(self._client, self._authorizer)) and self._version > 0:
            self.refresh()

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
            is_running = bool(self._decode(self._unread[0]).initial_resource_versions)
            return HostSidecarsSource(snapshots, self._xds_server.registered, weakly(self._on_change), is_running)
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
        if self._callees.receive(request):
            self.refresh()
        self._note_request(request)
        if is_rejection or self.problems:
            problems = self.delta.problems
            reason = problems.get(request.kind)
            if reason and reason != self.problems.get(request.kind):  # Envoy repeats it.
                log.warning(
                    "Envoy rejected its configuration: proxy=%s type=%s error=%s", self._label, request.kind, reason
                )
            self.problems = problems
        if not self.delta.is_settled or self._callees.needs_round:
            self._xds_server.schedule(self)
        else:
            self._stop_awaiting_ack()

    def _note_request(self, request: Request) -> None:
        """Tell the monitor what a request shows."""
        if request.nonce:
            self.answers += 1
        if self._links is None:
            return
        if request.kind == SECRET and not self._has_secrets:
            self._has_secrets = True
            self._links.note_secrets(request.known)
            self.update_links()
        elif request.problem is not None or (request.kind == FILTER and self.delta.list_failed_plugins()):
            self._links.note_rejection()
        elif request.kind == LISTENER:
            self._links.note_answer()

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
        if self._may_begin_round():
            self._callees.begin_round()
            self._version = -1
        try:
            if not self._update_target():
                return
            for response in self.delta.responses():
                self._call.send(*response.encode())
        except RpcError as error:
            self._reject(error)
            return
        except Exception:
            log.exception("cannot create the resources of a proxy: proxy=%s", self._label)
        if self._may_begin_round():  # Envoy may have nothing left to answer.
            self._xds_server.schedule(self)
        self._stop_awaiting_ack()
        if self.delta.is_waiting:
            self._xds_server.ack_timeouts.start(self)
        if self._denial_timer is None and self.delta.has_waiting_denial:
            self._denial_timer = asyncio.get_running_loop().call_later(DENIAL_DELAY, self._hurry_denials)
        if self.delta.has_rejections and self._retry_timer is None:  # Even under constant updates.
            self._retry_timer = asyncio.get_running_loop().call_later(ACK_TIMEOUT, self._retry)

    def _may_begin_round(self) -> bool:
        """Return whether Envoy waits for services that it has dialed, and has got those of the last round."""
        return self._callees.needs_round and self._version > 0 and self.delta.has_sent_listeners

    def _update_target(self) -> bool:
        """Set the resources that Envoy is to have; returns whether they are known. Raises RpcError."""
        source, authorizer, links = self._source, self._authorizer, self._links
        if self._closed is None:
            return True
        if source is None or authorizer is None or self._access is Access.REFUSED:
            return self._keep_all_but_closed()
        snapshots = source.snapshots(authorizer)
        if snapshots is None:
            return self._keep_all_but_closed()
        if self._version != source.version:
            resources = self._translate_snapshots(snapshots, source)
            if resources is None:
                return False
            if links is not None:
                if not links or self._hosted is not None:
                    links.update(source.list_proxies(self._client, authorizer))
                resources = links.add_tickets(resources)
                self._closed = links.list_closed(has_snapshots=True) or _NO_NAMES
            undecided = source.undecided
            is_undecided = _match_owners(undecided, self.history) if undecided else is_never_undecided
            if closed := self._closed:
                listeners = {name: item for name, item in resources[LISTENER].items() if name not in closed}
                resources, is_undecided = {**resources, LISTENER: listeners}, _except(closed, is_undecided)
            now = time.monotonic()
            resources = self.history.extend(resources, is_undecided, now, lambda: time.monotonic() > now + TIME_SLICE)
            if resources is None:
                self._xds_server.schedule(self)
                return False
            self.snapshots = snapshots
            self.delta.set_target(resources, is_undecided)
            self._version = source.version
            self.problems = self.problems and self.delta.problems
        return True

    def _keep_all_but_closed(self) -> bool:
        """Leave Envoy what it has, except the listeners that the monitor has closed; returns whether there are any."""
        closed = self._links.list_closed(has_snapshots=False) if self._links is not None else _NO_NAMES
        if closed and not self._closed and closed.isdisjoint(self.delta.list_held_listeners()):
            return False  # They are gone already. After any response, a refused Envoy would reconnect without a pause.
        if closed and (closed != self._closed or self._version):
            self._closed, self._version = closed, 0
            self.delta.set_target(_NO_RESOURCES, _except(closed, lambda name: True))
        return bool(closed)

    def _hurry_denials(self) -> None:
        self._denial_timer = None
        self.delta.hurry_denials()
        self._xds_server.schedule(self)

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
            taps = self._xds_server.taps.filters_of_proxy(single)
            translated = self._translator.translate(label, single, taps, dialed=self._callees.dialed)
            if translated is not None and translated.combined is not None:
                self._callees.keep(translated.combined.loaded.preloaded)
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
        self._translator.prepare(self._label, snapshot, self._callees.dialed)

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
            self.delta.handle_idle()
            self._xds_server.schedule(self)

    def _retry(self) -> None:
        self._retry_timer = None
        self.delta.retry()
        self._xds_server.schedule(self)

    async def recheck_token(self) -> None:
        """Resolve the token again: its permissions may have changed, or it may be deleted."""
        if self._authorizer is None or self._access is Access.REFUSED:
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
            self.update_links()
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
        """End the stream. Envoy then keeps its configuration, so what it must not keep is removed first."""
        if self._access is Access.REFUSED:
            return
        self._access = Access.REFUSED
        if isinstance(error, AccessDenied):
            self._tasks.run("refusing an Envoy", self._remove_and_finish(error))
        else:
            self._finish_with(error)

    async def _remove_and_finish(self, error: RpcError) -> None:
        try:
            with contextlib.suppress(CallError):
                await self._link_as_refused(error)
                if await self._withdraw_deleted_namespaces():
                    await asyncio.sleep(WITHDRAWAL_TIME)
                elif self._links is not None and self._links.list_closed(has_snapshots=False):
                    self.refresh()
                    await _wait_until(lambda: not self.due and self.delta.is_delivered, REFUSAL_STEP)
        finally:
            if self in self._xds_server.streams:
                self._finish_with(error)

    async def _link_as_refused(self, error: RpcError) -> None:
        """Tell the monitor about the refusal, if it knows this Envoy, or the Envoy has a ticket."""
        monitor = self._xds_server.monitor
        if self._links is None:
            first = self._decode(self._unread[0])
            counts_traffic = bool(first.node.metadata.fields[traffic_sink.KEY].string_value)
            plane = _describe_plane(first.node, self._is_host, counts_traffic and self._xds_server.counts_traffic)
            self._links = EnvoyLinks(monitor, self, plane)
            self._handle_unread()
            if not first.initial_resource_versions:
                return
        links = self._links
        links.refuse(error.text)
        if not (links and self.snapshots):  # After a reconnect, Envoy says at once what it has.
            await _wait_until(lambda: self._has_secrets and self.delta.wants_listeners, REFUSAL_STEP)
        if not links:
            labels = list(monitor.find_records(self._client)) or ([] if self._is_host else [self._label])
            links.update(dict.fromkeys(labels, ServedProxy(self._client, refusal=error.text)))

    async def _withdraw_deleted_namespaces(self) -> bool:
        """Remove the resources of the proxies whose namespaces are deleted; returns whether there are such."""
        if (tracker := self._xds_server.namespaces) is None:
            return False
        namespaces = list(tracker.deleted) if self._is_host else [self.declared_namespace]
        deleted = [item for item in namespaces if tracker.has_seen(item) and await tracker.confirm_deletion(item)]
        if deleted:
            prefixes = tuple(naming.service_label("", namespace) for namespace in deleted)
            self.delta.set_target(_NO_RESOURCES, partial(self._belongs_to_others, prefixes))
            self._closed = None
            self._xds_server.schedule(self)
        return bool(deleted)

    def _belongs_to_others(self, prefixes: tuple[str, ...], name: str) -> bool:
        """Return whether a resource may be that of a host's sidecar whose label has none of the prefixes."""
        if not self._is_host:
            return False
        owned = (name,) if naming.owner_of(name) != name else self.delta.cluster_names  # Listeners name no owner.
        return not owned or not all(item.startswith(prefixes) for item in owned)

    def _finish_with(self, error: RpcError) -> None:
        log.warning("refused an Envoy: proxy=%s address=%s error=%s", self._label, self._call.client, error.text)
        self._call.finish(refusal_code(error), error.text)


def refusal_code(error: RpcError) -> Code:
    """Return the status that ends a stream whose token is refused, or cannot be checked."""
    if isinstance(error, ACLNotFound):
        return Code.UNAUTHENTICATED
    return Code.PERMISSION_DENIED if isinstance(error, PermissionDenied) else Code.UNAVAILABLE


async def _wait_until(condition: Callable[[], bool], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        await asyncio.sleep(0.05)


def _describe_plane(node: Node, is_shared: bool, counts_traffic: bool) -> DataPlane:
    admin = parse_admin_address(node.metadata.fields[ADMIN_ADDRESS].string_value)
    return DataPlane(PlaneKind.ENVOY, format_version(node), is_shared, admin, counts_traffic)


def _read_addresses(node: Node, label: str, host: str) -> EnvoyAddresses:
    fields = node.metadata.fields
    admin = parse_admin_address(f"localhost:{fields[ADMIN_PORT].string_value}")
    return EnvoyAddresses(node.id, label, host.strip("[]"), admin.port, fields[METRICS_LISTENER].string_value[:256])


def _except(names: Set[str], is_undecided: Callable[[str], bool]) -> Callable[[str], bool]:
    return lambda name: name not in names and is_undecided(name)


def _match_owners(proxies: Collection[str], history: "ChainHistory") -> Callable[[str], bool]:
    """Return a function that tells whether the resource with a name may belong to one of some proxies."""
    owners = frozenset(map(naming.owner_name, proxies))
    history = weakref.proxy(history)  # Its stream holds the result.

    def is_undecided(name: str) -> bool:
        owner = naming.owner_of(name)
        if owner != name:
            return owner in owners
        return naming.is_module_filter(name) or history.may_own(owners, name)  # A host's listeners name no owner.

    return is_undecided


def strip_port(client: str) -> str:
    """Return the address in `ADDRESS:PORT`."""
    return client.rpartition(":")[0]


@cache
def _import_protobuf() -> ModuleType:
    """Import the modules that need protobuf; returns the one with the discovery messages. Raises ImportError."""
    importlib.import_module("mesh.envoy.shared_calls")
    importlib.import_module("mesh.envoy.retention.history")
    return importlib.import_module("envoy.service.discovery.v3.discovery_pb2")
