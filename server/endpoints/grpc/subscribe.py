"""Streams of a service's instances, for client agents of Consul: they keep a view of each service that they
query.

The stream begins with all instances, followed by their changes. The beginning is an ordinary read, so permissions,
datacenters and forwarding are those of every other query. The changes come from a view, as for lictor's own agents;
where there is none, as for another datacenter, they are the differences between the replies to blocking reads.
"""

import asyncio
from typing import NamedTuple

import msgspec

from eventloop.fairness import checkpoint
from model.codec.protobuf import OMIT_EMPTY, REJECT_UNKNOWN, UINT64, Inline, Message, ProtobufError, UnknownFieldError
from model.errors import AccessDenied, InvalidNamespace, NamespacesDisabled, RpcError
from model.go.durations import SECOND
from model.namespaces import ANY_NAMESPACE, partition_problem, stored
from model.structs.base import Query
from model.structs.catalog import CheckServiceNode, Node, NodeService
from model.structs.catalog_rpc import ServiceSpecificRequest
from model.structs.messages.catalog_messages import INSTANCE, NODE, SERVICE
from rpc.grpc.server import Call, Method, coroutine
from rpc.grpc.status import CallError, Code
from rpc.views import INSTANCES, subject_of
from server.endpoints.views.sources import Sources
from server.endpoints.views.subjects import Key
from server.endpoints.views.subscriber import Restored, Subscriber, ViewUpdate
from server.query.context import Context

METHOD = "/subscribe.StateChangeSubscription/Subscribe"
HEALTH, CONNECT = 1, 2
"""The topics that client agents subscribe to: instances of a service, and the proxies in front of them."""
MAX_CALLS = 10_000
"""Subscriptions on one connection: a client agent has one connection for all its services."""
BLOCKING_WAIT = 600 * SECOND
BATCH_SIZE = 100
"""Instances encoded per loop iteration, and sent per message of the initial snapshot."""
MAX_UPDATE = 2 << 20
"""Maximum size of one update in bytes; clients accept 4 MiB."""
_REGISTERED, _DEREGISTERED = 0, 1
_RESTORED = "the state was restored from a snapshot: subscribe again"
_Key = tuple[str, str, str]


class _Subject(NamedTuple):
    service: str = ""
    namespace: str = ""
    partition: str = ""
    peer: str = ""


class _Request(NamedTuple):
    """A request to subscribe. Before Consul 1.13, the fields of `subject` were those of the request itself."""

    topic: int = 0
    token: str = ""
    since: int = 0
    """The index of the client's current view, 0 for none."""
    datacenter: str = ""
    subject: _Subject | None = None
    is_wildcard: bool = False
    service: str = ""
    namespace: str = ""
    partition: str = ""
    peer: str = ""


class _Event(NamedTuple):
    """A message of the stream: the start or the end of a snapshot, or a batch of encoded changes."""

    raft_index: int
    ends_snapshot: bool = False
    starts_snapshot: bool = False
    batch: list[bytes] | None = None


class _Change(NamedTuple):
    """An event in a batch: the registration of an instance, or its removal."""

    raft_index: int
    op: int
    instance: CheckServiceNode


# Newer fields are refused: one that narrows the view must not be ignored, as agents that leave the health filter to the
# servers would then hand out instances that are critical.
_SUBJECT = Message(_Subject, REJECT_UNKNOWN, service=1, namespace=2, partition=3, peer=4)
_REQUEST = Message(
    _Request,
    REJECT_UNKNOWN,
    topic=1,
    service=2,
    token=3,
    since=(4, UINT64),
    datacenter=5,
    namespace=6,
    partition=7,
    peer=8,
    is_wildcard=9,
    subject=(10, _SUBJECT),
)
_EVENT = Message(_Event, raft_index=1, ends_snapshot=2, starts_snapshot=3, event_batch=(4, Inline(OMIT_EMPTY, batch=1)))
_INSTANCE_KEY = INSTANCE.select(node=NODE.select("node", "peer_name"), service=SERVICE.select("id", "peer_name"))
_CHANGES = {
    op: Message(_Change, raft_index=1, service_health=(10, Inline(op=1, instance=(2, instance))))
    for op, instance in ((_REGISTERED, INSTANCE), (_DEREGISTERED, _INSTANCE_KEY))
}


def _parse_request(data: bytes) -> _Request:
    """Return a valid request, with the fields of its subject. Raises CallError."""
    try:
        request = _REQUEST.decode(data)
    except UnknownFieldError as error:
        raise CallError(
            Code.INVALID_ARGUMENT,
            f"this server does not know field {error.number} of the subscription: set use_streaming_backend = false",
        ) from None
    except ProtobufError as error:
        raise CallError(Code.INVALID_ARGUMENT, f"the request cannot be read: {error}") from None
    if request.subject is not None:
        request = request._replace(**request.subject._asdict())
    if request.topic not in (HEALTH, CONNECT):
        raise CallError(Code.INVALID_ARGUMENT, f"topic {request.topic} is not served: only the health of services is")
    if not request.service:
        raise CallError(Code.INVALID_ARGUMENT, "either WildcardSubject or NamedSubject.Key is required")
    if problem := partition_problem(request.partition):
        raise CallError(Code.INVALID_ARGUMENT, problem)
    if request.namespace == ANY_NAMESPACE:
        raise CallError(Code.INVALID_ARGUMENT, "a subscription is for one namespace")
    return request


def subscription_methods(context: Context, sources: Sources) -> dict[str, Method]:
    """Return the handler of subscriptions, by its method."""

    async def subscribe(message: bytes, call: Call) -> None:
        try:
            await _Subscription(context, _parse_request(message), call).run(sources)
        except RpcError as error:
            if isinstance(error, InvalidNamespace | NamespacesDisabled):
                raise CallError(Code.INVALID_ARGUMENT, error.text) from None
            raise CallError(Code.UNKNOWN if isinstance(error, AccessDenied) else Code.UNAVAILABLE, error.text) from None

    return {METHOD: coroutine(subscribe)}


class _Subscription:
    def __init__(self, context: Context, request: _Request, call: Call) -> None:
        self._context = context
        self._call = call
        self._has_view = request.since > 0
        self._args = ServiceSpecificRequest(
            service_name=request.service,
            connect=request.topic == CONNECT,
            datacenter=request.datacenter or context.datacenter,
            peer_name=request.peer,
            token=request.token,
            namespace=request.namespace if context.fsm.store.namespaces.enabled else stored(request.namespace),
            allow_stale=True,
            max_query_time=BLOCKING_WAIT,
        )
        self._instances: dict[_Key, CheckServiceNode] = {}

    async def run(self, sources: Sources) -> None:
        """Send all instances, and then their changes, forever. Raises RpcError, CallError."""
        index, instances = await self._read(0)
        if self._has_view:
            self._call.send(_EVENT.encode(_Event(index, starts_snapshot=True)))
        rows = list(instances.values())
        for start in range(0, len(rows), BATCH_SIZE):
            await self._send(
                index, [_encode_change(index, _REGISTERED, row) for row in rows[start : start + BATCH_SIZE]]
            )
        self._call.send(_EVENT.encode(_Event(index, ends_snapshot=True)))
        self._instances = instances
        subject = subject_of(self._args, self._context.datacenter)
        if subject is not None and self._context.raft.has_caught_up:
            index = await self._follow_view(sources, subject, index)
        while True:
            last_index = index
            index, instances = await self._read(last_index)
            if index < last_index:
                raise CallError(Code.ABORTED, _RESTORED)
            await self._send_differences(index, instances)

    async def _follow_view(self, sources: Sources, subject: Query, index: int) -> int:
        """Send the changes of a view until it ends; return the last index. Raises CallError."""
        is_due = asyncio.Event()
        subscriber = Subscriber(self._context, sources, is_due.set)
        keys: dict[Key, _Key] = {}
        try:
            await subscriber.subscribe(1, INSTANCES, subject)
            while not (collected := await subscriber.collect()).ended:
                for update in collected.updates:
                    if update.index < index:
                        raise CallError(Code.ABORTED, _RESTORED)
                    if update.index == index and not update.is_new_start and update.changes:
                        raise CallError(Code.ABORTED, "the permissions of the token have changed: subscribe again")
                    index = update.index
                    await self._send_update(update, keys)
                await is_due.wait()
                await checkpoint()  # One change may wake thousands.
                is_due.clear()
        except Restored:
            raise CallError(Code.ABORTED, _RESTORED) from None
        finally:
            subscriber.close()
        return index

    async def _send_update(self, update: ViewUpdate, keys: dict[Key, _Key]) -> None:
        """`keys` has the keys by which the client knows the rows of the view."""
        if update.is_new_start:
            keys.clear()
        gone = [keys.pop(key) for key, row in update.changes if row is None and key in keys]
        present = {}
        for key, row in update.changes:
            if row is not None:
                keys[key] = _key(row.value)
                present[keys[key]] = row.value
        if update.is_new_start:
            await self._send_differences(update.index, present)
        else:
            removed = [self._instances.pop(key) for key in gone if key in self._instances and key not in present]
            self._instances.update(present)
            await self._send_changes(update.index, removed, list(present.values()))

    async def _read(self, index: int) -> tuple[int, dict[_Key, CheckServiceNode]]:
        args = msgspec.structs.replace(self._args, min_query_index=index)
        reply = await self._context.call("Health.ServiceNodes", args)
        return reply.index, {_key(row): row for row in reply.nodes or ()}

    async def _send_differences(self, index: int, current: dict[_Key, CheckServiceNode]) -> None:
        previous, self._instances = self._instances, current
        removed = [row for key, row in previous.items() if key not in current]
        changed = [row for key, row in current.items() if previous.get(key) != row]
        await self._send_changes(index, removed, changed)

    async def _send_changes(self, index: int, removed: list[CheckServiceNode], changed: list[CheckServiceNode]) -> None:
        events: list[bytes] = []
        size = 0
        for op, rows in ((_DEREGISTERED, removed), (_REGISTERED, changed)):
            for row in rows:
                events.append(_encode_change(index, op, row))
                size += len(events[-1])
                if size > MAX_UPDATE:  # All changes of an index must arrive in one message, or the client starts over.
                    raise CallError(Code.ABORTED, "too much has changed at once: subscribe again")
                if len(events) % BATCH_SIZE == 0:
                    await asyncio.sleep(0)
        if events:
            await self._send(index, events)

    async def _send(self, index: int, events: list[bytes]) -> None:
        self._call.send(_EVENT.encode(_Event(index, batch=events)))
        await self._call.drain()


def _key(row: CheckServiceNode) -> _Key:
    node, service = row.node, row.service
    return (node.peer_name if node else "", node.node if node else "", service.id if service else "")


def _encode_change(index: int, op: int, row: CheckServiceNode) -> bytes:
    if op == _DEREGISTERED:
        peer, node, service = _key(row)
        instance = NodeService(id=service, peer_name=peer, namespace=row.service.namespace if row.service else "")
        row = CheckServiceNode(node=Node(node=node, peer_name=peer), service=instance)
    return _CHANGES[op].encode(_Change(index, op, row))
