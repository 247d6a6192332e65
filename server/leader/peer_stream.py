"""The replication stream between two peers, whichever of them has dialled: both send what they export.

Each resource is acknowledged once it is in our catalog. Consul peers send everything without waiting for
acknowledgements, so reading pauses while enough messages are queued, and neither side can fill the other's memory.

Services outside `default` pass only between clusters that both have namespaces: one without them might register
such instances under their bare names.
"""

import asyncio
import hashlib
import itertools
import logging
import re
import time
from collections.abc import Iterable
from typing import Any, NamedTuple, Protocol, TypeVar

import msgspec

from eventloop.fairness import checkpoint
from eventloop.offload import Unanswered, run_or_offload
from eventloop.task_group import StaggeredTaskGroup
from mesh.exports import stream_name
from mesh.identity import certificates
from mesh.identity.certificates import CertificateError
from model.codec.protobuf import ProtobufError
from model.codec.wire import Wire
from model.commands import CommandType
from model.errors import RpcError
from model.feature_gates import FULL_EXPORTS
from model.go.time import GoTime
from model.store.topics import Topic
from model.store.watches import ChangesDuringRead, Watch
from model.structs.catalog import CheckServiceNode, ServiceRef
from model.structs.connect import CARoot, count_revocations
from model.structs.peer_stream import (
    ADDRESSES,
    BUNDLE,
    SERVICE,
    SERVICES,
    Content,
    Instances,
    Nothing,
    PeerMessage,
    Problem,
    Request,
    Response,
    ServerAddresses,
    ServiceNames,
    decode,
    encode,
)
from model.structs.peering import Peering, PeeringTrustBundle, PeeringWrite, StreamStatus
from rpc.grpc.connection import MAX_MESSAGE
from rpc.grpc.status import CallError, Code
from server.endpoints.peering.exports import PROXY_SUFFIX, list_exports
from server.endpoints.peering.peers import check_address, server_addresses
from server.leader.exports import exported_service, find_path, find_redundant_spellings, without_details
from server.leader.imports import (
    MAX_SERVICES,
    Change,
    InvalidExport,
    diff_service,
    identify_service,
    is_exported,
    lacks_node_ids,
    remove_all_but,
    remove_empty_nodes,
)
from server.leader.offers import OfferedPath, OfferHistory
from server.leader.peer_generations import find_own_number
from server.query.context import Context
from server.query.writes import propose
from server.raft.errors import RaftError
from server.state.feature_gates import is_enabled

W = TypeVar("W", bound=Wire)
log = logging.getLogger("lictor.peering")

HEARTBEAT = 15.0
SILENCE_TIMEOUT = 3 * HEARTBEAT
"""Seconds between heartbeats, and seconds of silence after which a peer counts as dead."""
MAX_UNACKNOWLEDGED = 32
"""Maximum resources that are sent without an acknowledgement."""
MAX_QUEUED = 8
"""Reading pauses once this many messages are queued."""
DEBOUNCE = 0.05
"""Seconds between two exports of a service: frequent changes are sent together."""
MAX_WATCH = 600.0
BATCH_SIZE = 64
MAX_ROOTS = 32
MAX_RESOURCE = MAX_MESSAGE - 4096
"""Maximum size in bytes that the peer accepts: a larger resource would end the stream for all others too."""
MAX_IMPORTED_BYTES = 64 << 20
"""Maximum total bytes of the services imported from a peer: they are in every server's memory."""
SERVICE_OVERHEAD = 200
"""Bytes charged per service in addition to its resources."""
THREAD_THRESHOLD = 16 << 10
"""From this many bytes, a resource is decoded in a thread: a service may have thousands of instances."""
_TRUST_DOMAIN = re.compile(r"[A-Za-z0-9._-]{1,255}", re.ASCII)


async def change_peering(context: Context, row: Peering, **changed: Any) -> None:
    """Write a peering with changed fields."""
    await propose(context, CommandType.PEERING, PeeringWrite(peering=msgspec.structs.replace(row, **changed)))


def exported_roots(roots: Iterable[CARoot]) -> list[str]:
    """Return the root certificates that a peer receives: a limited number, including the active ones."""
    newest = sorted(roots, key=lambda root: (root.active, root.create_index))[-MAX_ROOTS:]
    return sorted(root.root_cert for root in newest)


class Terminated(Exception):
    """The peer has ended the peering."""


class PeerCall(Protocol):
    """The gRPC call between two peers, whichever of them made it."""

    def send(self, message: bytes) -> None:
        """Send a message."""

    async def drain(self) -> None:
        """Wait while too much is queued for sending."""

    def pause_reading(self) -> None:
        """Stop reading from the peer until `resume_reading`; a few small messages may still come."""

    def resume_reading(self) -> None:
        """Resume reading from the peer."""


class _EncodedService(NamedTuple):
    """What a peer may see of a service, the path of its calls, and the topics that those depend on."""

    instances: bytes
    gateways: list[CheckServiceNode]
    path: OfferedPath
    topics: frozenset[Topic]


class PeerStream:
    """One stream with a peer."""

    def __init__(self, context: Context, peering: Peering, call: PeerCall, dialed_address: str = "") -> None:
        self._dialed_address = dialed_address
        self._context = context
        self._peering = peering
        self._call = call
        self._received: asyncio.Queue[PeerMessage] = asyncio.Queue()
        self.is_terminated = False
        """Whether the peer has ended the peering; the call may close before `run` gets to that message."""
        self._is_paused = False
        self._has_namespaces = context.fsm.store.namespaces.enabled
        self._bundle: PeeringTrustBundle | None = None
        """The last valid roots that the peer has sent, whether or not they are trusted."""
        self._trusting = asyncio.Lock()
        self._peer_has_namespaces = bool(peering.remote.partition)
        """Only Consul Enterprise reports a partition; lictor says so when it subscribes."""
        self._refused: set[str] = set()
        """The services that are not imported, because they are in a namespace and this cluster has none."""
        self._exported: set[str] = set()
        """The services that the peer exports to us."""
        self._unlisted: dict[str, bytes] = {}
        """Resources of services that are not in the list yet: it may come later."""
        self._sizes: dict[str, int] = {}
        """Bytes of the imported resources by their names."""
        self._size = 0
        self._subscribed = {url: asyncio.Event() for url in (SERVICES, SERVICE, BUNDLE, ADDRESSES)}
        """The kinds of resources that the peer has subscribed to."""
        self._send_slots = asyncio.Semaphore(MAX_UNACKNOWLEDGED)
        self._unacknowledged: dict[str, str] = {}
        """The names of resources that were sent and not acknowledged yet, by nonce."""
        self._nonces = itertools.count(1)
        self._last_received = asyncio.get_running_loop().time()
        self._export_tasks = StaggeredTaskGroup()
        self._exporting: dict[str, asyncio.Task[None]] = {}
        """The tasks that export services, by their names."""
        self._update_status(imported_services=[], exported_services=[], withheld_services=None, refused_services=None)

    @property
    def _shares_namespaces(self) -> bool:
        return self._has_namespaces and self._peer_has_namespaces

    def _update_status(self, **changed: object) -> None:
        streams = self._context.peer_streams
        status = streams.get(self._peering.id) or StreamStatus()
        streams[self._peering.id] = msgspec.structs.replace(status, **changed)

    def send(self, message: PeerMessage) -> None:
        """Send a message at once."""
        self._call.send(encode(message))
        self._update_status(last_send=GoTime.from_unix(time.time()))

    def receive(self, data: bytes) -> None:
        """Handle a received message. Raises CallError for an invalid one."""
        try:
            message = decode(PeerMessage, data)
        except ProtobufError as error:
            raise CallError(Code.INVALID_ARGUMENT, f"not a message between peers: {error}") from None
        self._last_received = asyncio.get_running_loop().time()
        now = GoTime.from_unix(time.time())
        self._update_status(last_receive=now, last_heartbeat=now)
        if message.request is not None:
            self._handle_request(message.request)
        if message.response is None and message.terminated is None:
            return
        self.is_terminated |= message.terminated is not None
        self._received.put_nowait(message)
        if self._received.qsize() >= MAX_QUEUED and not self._is_paused:
            self._is_paused = True
            self._call.pause_reading()

    async def _next_message(self) -> PeerMessage:
        """Return the next message to process."""
        message = await self._received.get()
        if self._is_paused and self._received.qsize() < MAX_QUEUED:
            self._is_paused = False
            self._last_received = asyncio.get_running_loop().time()  # While reading paused, nothing could arrive.
            self._call.resume_reading()
        return message

    def _handle_request(self, request: Request) -> None:
        resource_name = self._unacknowledged.pop(request.response_nonce, None)
        if resource_name is not None:
            self._send_slots.release()
            if request.error is not None:
                log.warning(
                    "a peer rejected an exported service: peer=%s service=%s error=%s",
                    self._peering.name,
                    resource_name,
                    request.error.message[:1000],
                )
        self._peer_has_namespaces |= request.has_namespaces
        if request.resource_url in self._subscribed:
            self._subscribed[request.resource_url].set()

    async def run(self) -> None:
        """Export and import until an error. Raises CallError, Terminated and the errors of lost leadership."""
        # The dialling side needs the other side's addresses.
        for url in (SERVICE, SERVICES, BUNDLE, *((ADDRESSES,) if self._peering.peer_id else ())):
            request = Request(
                peer_id=self._peering.peer_id,
                resource_url=url,
                has_namespaces=self._has_namespaces,
                generation=find_own_number(self._context),
            )
            self.send(PeerMessage(request=request))
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._keep_alive())
                tasks.create_task(self._follow_features())
                tasks.create_task(self._import())
                tasks.create_task(self._export_roots())
                tasks.create_task(self._export_addresses())
                tasks.create_task(self._export_services())
                tasks.create_task(self._export_tasks.failure())
        except ExceptionGroup as group:  # Before Python 3.11.4, `except*` wraps what it raises in another group.
            if group.split((CallError, Terminated, RpcError, RaftError))[1] is not None:
                raise
            raise _first_exception(group) from None
        finally:
            self._exporting.clear()
            await self._export_tasks.cancel()

    async def _keep_alive(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(HEARTBEAT)
            if not self._is_paused and loop.time() - self._last_received > SILENCE_TIMEOUT:
                raise CallError(Code.DEADLINE_EXCEEDED, "the peer is silent")
            self.send(PeerMessage(heartbeat=Nothing()))

    async def _follow_features(self) -> None:
        """Judge the peer's roots again when full exports are switched; end the stream when namespaces are."""
        has_full_exports = is_enabled(self._context.fsm.store, FULL_EXPORTS)
        while True:
            store, watch = self._context.fsm.store, Watch()
            store.namespaces.get("", watch)
            if store.namespaces.enabled != self._has_namespaces:
                raise CallError(Code.ABORTED, "the stream starts again, because namespaces have been switched")
            if is_enabled(store, FULL_EXPORTS, watch) != has_full_exports:
                has_full_exports = not has_full_exports
                await self._trust_roots()
                continue  # Time has passed since the read.
            await watch.wait(store.watches, MAX_WATCH)

    # Exports

    async def _send_resource(self, url: str, name: str, value: bytes) -> None:
        """Send an encoded resource, once the peer has subscribed to its kind and acknowledged enough others."""
        await self._subscribed[url].wait()
        await self._send_slots.acquire()
        try:
            await self._call.drain()
        except BaseException:  # Also when the service is no longer exported.
            self._send_slots.release()
            raise
        if len(value) > MAX_RESOURCE:
            log.error(
                "cannot export a service to a peer, its instances are too large: peer=%s service=%s bytes=%d",
                self._peering.name,
                name,
                len(value),
            )
            self._send_slots.release()
            return
        nonce = f"{next(self._nonces):08x}"
        self._unacknowledged[nonce] = name
        content = Content(type_url=url, value=value)
        self.send(PeerMessage(response=Response(nonce=nonce, resource=content, resource_id=name, resource_url=url)))

    async def _export_roots(self) -> None:
        """Export our trust domain and roots."""
        sent: PeeringTrustBundle | None = None
        while True:
            context, watch = self._context, Watch()
            roots, _ = context.fsm.store.connect_ca.list_roots(watch)
            bundle = PeeringTrustBundle(
                trust_domain=context.ca.trust_domain,
                root_pems=exported_roots(roots),
                revocations=count_revocations(roots),
            )
            if sent != bundle:
                sent = bundle
                await self._send_resource(BUNDLE, "roots", encode(bundle))
                continue  # Time has passed since the read.
            await watch.wait(context.fsm.store.watches, MAX_WATCH)

    async def _export_addresses(self) -> None:
        """Export the addresses of our servers."""
        sent: list[str] | None = None
        await self._subscribed[ADDRESSES].wait()
        while True:
            addresses = server_addresses(self._context)
            if addresses and sent != addresses:
                sent = addresses
                await self._send_resource(ADDRESSES, "server-addrs", encode(ServerAddresses(addresses=addresses)))
            await asyncio.sleep(HEARTBEAT)

    async def _export_services(self) -> None:
        """Export the names of all exported services; a task of its own exports each."""
        await self._subscribed[SERVICES].wait()  # From then on it is known whether the peer has namespaces.
        sent: tuple[list[ServiceRef], set[ServiceRef]] | None = None
        while True:
            store, watch = self._context.fsm.store, Watch()
            exported = list(list_exports(store, watch, self._peering.name)[0])
            redundant = find_redundant_spellings(store, exported, watch)
            if (exported, redundant) == sent:
                await watch.wait(store.watches, MAX_WATCH)
                await asyncio.sleep(DEBOUNCE)
                continue
            sent = exported, redundant
            services = self._select_exports(exported)
            names = list(services)  # In all spellings: Consul removes a service if one of its spellings is missing.
            services = {name: service for name, service in services.items() if service not in redundant}
            await self._send_resource(SERVICES, "exported-service-list", encode(ServiceNames(services=names)))
            await self._export_tasks.cancel([self._exporting.pop(name) for name in self._exporting.keys() - services])
            await self._subscribed[SERVICE].wait()  # Once for all of them.
            for name, service in services.items():
                if name not in self._exporting:
                    self._exporting[name] = await self._export_tasks.start(self._export_service(name, service))

    def _select_exports(self, exported: list[ServiceRef]) -> dict[str, ServiceRef]:
        """Return the services that the peer can tell apart, by their names on the stream; report the others."""
        shares_namespaces = self._shares_namespaces
        services = {
            stream_name(item, shares_namespaces): item for item in exported if shares_namespaces or not item.namespace
        }
        # Under such a name, the peer gets our gateways. A wildcard also covers the sidecars, which would replace them.
        for name in services.keys() & {name + PROXY_SUFFIX for name in services}:
            del services[name]
        withheld = [stream_name(item, True) for item in exported if item.namespace and not shares_namespaces]
        if withheld:
            log.warning(
                "services outside the default namespace are not exported to a peer that has no namespaces: "
                "peer=%s count=%d first=%s",
                *(self._peering.name, len(withheld), withheld[0]),
            )
        self._update_status(exported_services=list(services), withheld_services=withheld or None)
        return services

    async def _export_service(self, name: str, service: ServiceRef) -> None:
        sent: dict[str, bytes] = {}  # Empty resources are sent too: the peer may have rows from an earlier stream.
        offers = OfferHistory()
        while True:
            await checkpoint()  # There are thousands of these, and a change may concern all of them.
            store, watch = self._context.fsm.store, Watch()
            concurrent_changes = ChangesDuringRead(store.watches)
            concurrent_changes.begin()
            try:
                instances, gateways, path, topics = await run_or_offload(lambda: self._encode_service(service))
            except Unanswered as error:
                log.warning(
                    "cannot export a service to a peer yet: peer=%s service=%s error=%s",
                    self._peering.name,
                    name,
                    error,
                )
                await asyncio.sleep(HEARTBEAT)
                continue
            finally:
                concurrent_changes.end()
            now = asyncio.get_running_loop().time()
            resources = {name: instances, name + PROXY_SUFFIX: _encode_instances(offers.choose(path, gateways, now))}
            digests = {resource_name: _digest(value) for resource_name, value in resources.items()}
            if digests == sent:
                watch.track(*topics)
                if not concurrent_changes.affects(watch):
                    await watch.wait(store.watches, min(offers.next_deadline - now, MAX_WATCH))
                await asyncio.sleep(DEBOUNCE)
                continue
            for resource_name, value in resources.items():
                if digests[resource_name] != sent.get(resource_name):
                    await self._send_resource(SERVICE, resource_name, value)
            sent = digests

    def _encode_service(self, service: ServiceRef) -> _EncodedService:
        context, watch = self._context, Watch()
        peer, datacenter, trust_domain = self._peering.name, context.datacenter, context.ca.trust_domain
        default_allow = context.acl.settings.allows_connections
        exported = exported_service(context.fsm.store, service, peer, datacenter, trust_domain, watch, default_allow)
        instances, gateways = _encode_instances(exported[service.name]), exported[service.name + PROXY_SUFFIX]
        path = find_path(context.fsm.store, service, peer, datacenter, trust_domain, watch)
        return _EncodedService(instances, gateways, path, frozenset(watch.topics))

    # Imports

    async def _import(self) -> None:
        while True:
            message = await self._next_message()
            if message.terminated is not None:
                raise Terminated
            response = message.response
            assert response is not None
            content = response.resource.value if response.resource is not None else b""
            acknowledgement = Request(
                error=await self._import_or_problem(response.resource_url, response.resource_id, content),
                peer_id=self._peering.peer_id,
                resource_url=response.resource_url,
                response_nonce=response.nonce,
            )
            self.send(PeerMessage(request=acknowledgement))

    async def _import_or_problem(self, url: str, name: str, content: bytes) -> Problem | None:
        """Import a resource, or return the reason why it is invalid."""
        try:
            await self._import_resource(url, name, content)
        except (ProtobufError, InvalidExport) as error:
            log.warning(
                "ignored invalid data from a peer: peer=%s service=%s error=%s", self._peering.name, name[:256], error
            )
            return Problem(code=int(Code.INVALID_ARGUMENT), message=str(error))
        return None

    async def _import_resource(self, url: str, name: str, content: bytes) -> None:
        if url == SERVICES:
            await self._import_names((await _decode_resource(ServiceNames, content)).services or [])
        elif url == SERVICE:
            self._account_size(name, len(name) + len(content) + SERVICE_OVERHEAD)
            if is_exported(name, self._exported):
                await self._import_service(name, (await _decode_resource(Instances, content)).nodes or [])
            else:
                self._unlisted[name] = content
        elif url == BUNDLE:
            await self._import_roots(await _decode_resource(PeeringTrustBundle, content))
        elif url == ADDRESSES:
            await self._import_addresses((await _decode_resource(ServerAddresses, content)).addresses or [])

    def _account_size(self, name: str, size: int) -> None:
        """Account for the size of a service's resources. Raises InvalidExport when there is no room for them."""
        size_of_all = self._size + size - self._sizes.get(name, 0)
        if size_of_all > MAX_IMPORTED_BYTES:
            raise InvalidExport(f"all services of a peer together may have {MAX_IMPORTED_BYTES} bytes")
        self._size, self._sizes[name] = size_of_all, size

    async def _import_names(self, names: list[str]) -> None:
        """Remove the services that are no longer exported, and import resources that came before their names."""
        if len(names) > MAX_SERVICES:
            raise CallError(Code.RESOURCE_EXHAUSTED, f"more than {MAX_SERVICES} services are exported")
        peer = self._peering.name
        self._exported = set(names)
        self._refused &= self._exported
        self._report_imports()
        catalog = self._context.fsm.store.catalog.for_peer(peer)
        await apply_changes(self._context, remove_all_but(catalog, peer, names))
        await apply_changes(self._context, remove_empty_nodes(catalog, peer))
        unlisted, self._unlisted = self._unlisted, {}
        self._sizes = {
            name: size for name, size in self._sizes.items() if name in unlisted or is_exported(name, self._exported)
        }
        self._size = sum(self._sizes.values())
        for name, content in unlisted.items():
            await self._import_or_problem(SERVICE, name, content)

    def _report_imports(self) -> None:
        imported, refused = sorted(self._exported - self._refused), sorted(self._refused)
        self._update_status(imported_services=imported, refused_services=refused or None)

    async def _import_service(self, name: str, rows: list[CheckServiceNode]) -> None:
        peer = self._peering.name
        service = identify_service(name, rows)
        if service is not None and service.namespace and not self._has_namespaces:
            self._refused.add(name if name in self._exported else name.removesuffix(PROXY_SUFFIX))
            self._report_imports()
            raise InvalidExport(f"{name} is in a namespace, and the importing cluster has not enabled namespaces")
        catalog = self._context.fsm.store.catalog.for_peer(peer)
        invalid: list[InvalidExport] = []
        changes = diff_service(catalog, peer, name, rows, self._shares_namespaces, invalid.append)
        await apply_changes(self._context, changes)
        await apply_changes(self._context, remove_empty_nodes(catalog, peer))
        if lacks_node_ids(catalog, rows):  # A renamed or replaced node can get its ID now that the old one is gone.
            await apply_changes(self._context, diff_service(catalog, peer, name, rows, self._shares_namespaces))
        if invalid:
            raise InvalidExport(f"{len(invalid)} of {len(rows)} instances are left out: {invalid[0]}")

    async def _import_roots(self, bundle: PeeringTrustBundle) -> None:
        """Validate and store a peer's CAs. Raises InvalidExport."""
        if len(bundle.root_pems or ()) > MAX_ROOTS:
            raise InvalidExport(f"a peer has more than {MAX_ROOTS} roots")
        if not _TRUST_DOMAIN.fullmatch(bundle.trust_domain):
            raise InvalidExport(f"{bundle.trust_domain[:256]!r} is not a trust domain")
        try:
            # Envoy rejects a listener if one root is unreadable, so it only gets the roots that were parsed here.
            roots = [certificates.to_pem(certificates.load_certificate(pem)) for pem in bundle.root_pems or ()]
        except CertificateError as error:
            raise InvalidExport(f"a root cannot be read: {error}") from None
        row = self._context.fsm.store.peerings.rows.get(self._peering.id)
        if row is not None and row.peer_id and roots and set(roots) != set(row.peer_ca_pems or ()):
            await change_peering(self._context, row, peer_ca_pems=roots)  # Those of its token may have been retired.
        self._bundle = PeeringTrustBundle(
            trust_domain=bundle.trust_domain,
            peer_name=self._peering.name,
            root_pems=roots,
            revocations=bundle.revocations,
        )
        await self._trust_roots()

    async def _trust_roots(self) -> None:
        """Trust the peer's CAs for its own trust domain.

        The datacenters of a federation share their domain and their roots. If the domain is ours or another peer's and
        the roots are not, the peering shows services, but none of the peer's certificates is trusted: they could
        impersonate any service of the other cluster.
        """
        async with self._trusting:
            if (bundle := self._bundle) is None:
                return
            stored = self._context.fsm.store.peerings.bundles.get(self._peering.name)
            if owner := self._find_other_owner(bundle.trust_domain, bundle.root_pems or []):
                log.warning(
                    "peer %s has the trust domain of %s (%s): its services are listed, but the mesh cannot call them "
                    "or be called by them; give one cluster another connect.ca_config.cluster_id",
                    *(self._peering.name, owner, bundle.trust_domain),
                )
                if stored is not None and stored.root_pems:  # They are of the cluster that had this name.
                    emptied = PeeringTrustBundle(trust_domain=stored.trust_domain, peer_name=self._peering.name)
                    await propose(self._context, CommandType.PEERING_TRUST_BUNDLE, emptied)
            elif stored is None or _describe_trust(stored) != _describe_trust(bundle):
                # Each stream sends it again, and a write wakes all proxies.
                await propose(self._context, CommandType.PEERING_TRUST_BUNDLE, bundle)

    def _find_other_owner(self, trust_domain: str, roots: list[str]) -> str:
        """Describe a cluster that has this trust domain and cannot share it with the peer; "" if there is none."""
        store = self._context.fsm.store
        earlier = store.peerings.bundles.get(self._peering.name)
        if earlier is not None and earlier.trust_domain == trust_domain:
            return ""  # Readers of the bundles decide whom to trust.
        # The oldest bundle of a domain takes precedence, so a peer must not move its own into another's domain.
        may_share = is_enabled(store, FULL_EXPORTS) and earlier is None
        own_roots = [root.root_cert for root in store.connect_ca.list_roots()[0]]
        own = PeeringTrustBundle(trust_domain=self._context.ca.trust_domain, root_pems=own_roots)
        for other in (own, *store.peerings.all_bundles()[0]):
            is_related = bool({pem.strip() for pem in roots} & {pem.strip() for pem in other.root_pems or ()})
            is_same_domain = other.trust_domain.lower() == trust_domain.lower()
            if other.peer_name != self._peering.name and is_same_domain and not (is_related and may_share):
                return f"peer {other.peer_name}" if other.peer_name else "this cluster"
        return ""

    async def _import_addresses(self, addresses: list[str]) -> None:
        """Store the addresses of the peer's servers, if we dial and its token had no external addresses.

        The old ones stay unless the stream shows that a new one works: earlier releases did not mark external ones.
        """
        if len(addresses) > MAX_ROOTS:
            raise InvalidExport(f"a peer has more than {MAX_ROOTS} servers")
        for address in addresses:
            try:
                check_address(address)
            except RpcError as error:
                raise InvalidExport(error.text) from None
        row = self._context.fsm.store.peerings.rows.get(self._peering.id)
        if row is not None and row.peer_id and not row.manual_server_addresses:
            old_addresses = row.peer_server_addresses or []
            kept = () if self._dialed_address in addresses else old_addresses
            merged = list(dict.fromkeys((*addresses, *kept)))[:MAX_ROOTS]
            if set(merged) != set(old_addresses):
                await change_peering(self._context, row, peer_server_addresses=merged)


def _encode_instances(rows: list[CheckServiceNode]) -> bytes:
    """Encode the instances of a service; if they are too large for one message, without the details of their nodes."""
    value = encode(Instances(nodes=rows))
    if len(value) <= MAX_RESOURCE:
        return value
    return encode(Instances(nodes=list(map(without_details, rows))))


def _digest(value: bytes) -> bytes:
    """Return a digest of a sent resource: a service may have thousands of instances, which need not be kept."""
    return hashlib.blake2b(value, digest_size=16).digest()


async def _decode_resource(cls: type[W], content: bytes) -> W:
    """Decode a resource; a long one is decoded by a thread. Raises ProtobufError."""
    return await asyncio.to_thread(decode, cls, content) if len(content) > THREAD_THRESHOLD else decode(cls, content)


async def apply_changes(context: Context, pending: Iterable[Change | None]) -> None:
    """Write changes of a peer's catalog, many concurrently. Raises RpcError and RaftError."""
    batch: list[Change] = []
    for change in pending:
        if change is None:
            await asyncio.sleep(0)
            continue
        batch.append(change)
        if len(batch) >= BATCH_SIZE:
            await asyncio.gather(*(propose(context, *item) for item in batch))
            batch.clear()
    await asyncio.gather(*(propose(context, *item) for item in batch))


def _first_exception(group: BaseExceptionGroup[BaseException]) -> BaseException:
    first = group.exceptions[0]
    return _first_exception(first) if isinstance(first, BaseExceptionGroup) else first


def _describe_trust(bundle: PeeringTrustBundle) -> tuple[object, ...]:
    return bundle.trust_domain, bundle.root_pems, bundle.revocations
