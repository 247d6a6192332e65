"""Streams of a service's instances, for client agents of Consul: they keep a view of each service that they
query.

The stream begins with all instances, followed by their changes. It is built on the ordinary blocking read, so
permissions, datacenters and forwarding are those of every other query.
"""

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from model.codec.catalog_messages import INSTANCE
from model.codec.protobuf import ProtobufError, bytes_field, decode_fields, int_field, string_field
from model.errors import RpcError
from model.go.durations import SECOND
from model.structs.catalog import CheckServiceNode
from model.structs.catalog_rpc import ServiceSpecificRequest
from rpc.grpc.server import Call, Method, coroutine
from rpc.grpc.status import CallError, Code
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
_REQUEST_FIELDS, _SUBJECT_FIELDS = frozenset(range(1, 11)), frozenset(range(1, 5))
"""The fields of a request and of its subject. Newer ones are refused: one that narrows the view must not be ignored,
as agents that leave the health filter to the servers would then hand out instances that are critical.
"""
_Key = tuple[str, str, str]


class SubscribeRequest(NamedTuple):
    """A parsed `SubscribeRequest`. `since` is the index of the client's current view, 0 for none."""

    topic: int
    service: str
    token: str
    since: int
    datacenter: str
    peer: str


def parse_request(message: bytes) -> SubscribeRequest:
    """Parse a `SubscribeRequest`. Raises CallError."""
    try:
        request_fields = dict(decode_fields(message))
        # Before 1.13 the service was a field of the request itself, since then of its subject.
        subject = request_fields.get(10)
        subject_fields = (
            dict(decode_fields(subject))
            if isinstance(subject, bytes)
            else {1: request_fields.get(2, b""), 4: request_fields.get(8, b"")}
        )
        newer = [*(request_fields.keys() - _REQUEST_FIELDS), *(subject_fields.keys() - _SUBJECT_FIELDS)]
        if newer:
            raise CallError(
                Code.INVALID_ARGUMENT,
                f"this server does not know field {newer[0]} of the subscription: set use_streaming_backend = false",
            )
        service, peer, token, datacenter = (
            value.decode() if isinstance(value, bytes) else ""
            for value in (subject_fields.get(1), subject_fields.get(4), request_fields.get(3), request_fields.get(5))
        )
    except (ProtobufError, UnicodeDecodeError) as error:
        raise CallError(Code.INVALID_ARGUMENT, f"the request cannot be read: {error}") from None
    topic, since = request_fields.get(1, 0), request_fields.get(4, 0)
    if not isinstance(topic, int) or topic not in (HEALTH, CONNECT):
        raise CallError(Code.INVALID_ARGUMENT, f"topic {topic!r} is not served: only the health of services is")
    if not service:
        raise CallError(Code.INVALID_ARGUMENT, "either WildcardSubject or NamedSubject.Key is required")
    return SubscribeRequest(topic, service, token, since if isinstance(since, int) else 0, datacenter, peer)


def subscription_methods(context: Context) -> dict[str, Method]:
    """Return the handler of subscriptions, by its method."""

    async def subscribe(message: bytes, call: Call) -> None:
        try:
            await _Subscription(context, parse_request(message), call).run()
        except RpcError as error:
            raise CallError(Code.UNKNOWN if error.is_denied else Code.UNAVAILABLE, error.text) from None

    return {METHOD: coroutine(subscribe)}


class _Subscription:
    def __init__(self, context: Context, request: SubscribeRequest, call: Call) -> None:
        self._context = context
        self._call = call
        self._has_view = request.since > 0
        self._args = ServiceSpecificRequest(
            service_name=request.service,
            connect=request.topic == CONNECT,
            datacenter=request.datacenter or context.datacenter,
            peer_name=request.peer,
            token=request.token,
            allow_stale=True,
            max_query_time=BLOCKING_WAIT,
        )
        self._instances: dict[_Key, CheckServiceNode] = {}

    async def run(self) -> None:
        """Send all instances, and then their changes, forever. Raises RpcError, CallError."""
        index, instances = await self._read(0)
        if self._has_view:
            self._call.send(int_field(1, index) + int_field(3, True))
        rows = list(instances.values())
        for start in range(0, len(rows), BATCH_SIZE):
            await self._send(index, [_event(index, _REGISTERED, row) for row in rows[start : start + BATCH_SIZE]])
        self._call.send(int_field(1, index) + int_field(2, True))
        self._instances = instances
        while True:
            last_index = index
            index, instances = await self._read(last_index)
            if index < last_index:
                raise CallError(Code.ABORTED, "the state was restored from a snapshot: begin anew")
            await self._send_changes(index, instances)

    async def _read(self, index: int) -> tuple[int, dict[_Key, CheckServiceNode]]:
        args = msgspec.structs.replace(self._args, min_query_index=index)
        reply = await self._context.call("Health.ServiceNodes", args)
        return reply.index, {_key(row): row for row in reply.nodes or ()}

    async def _send_changes(self, index: int, current: dict[_Key, CheckServiceNode]) -> None:
        previous, self._instances = self._instances, current
        removed = [row for key, row in previous.items() if key not in current]
        changed = [row for key, row in current.items() if previous.get(key) != row]
        events: list[bytes] = []
        size = 0
        for op, rows in ((_DEREGISTERED, removed), (_REGISTERED, changed)):
            for row in rows:
                events.append(_event(index, op, row))
                size += len(events[-1])
                if size > MAX_UPDATE:  # All changes of an index must arrive in one message, or the client starts over.
                    raise CallError(Code.ABORTED, "too much has changed at once: begin anew")
                if len(events) % BATCH_SIZE == 0:
                    await asyncio.sleep(0)
        if events:
            await self._send(index, events)

    async def _send(self, index: int, events: Iterable[bytes]) -> None:
        self._call.send(int_field(1, index) + bytes_field(4, b"".join(bytes_field(1, event) for event in events)))
        await self._call.drain()


def _key(row: CheckServiceNode) -> _Key:
    node, service = row.node, row.service
    return (node.peer_name if node else "", node.node if node else "", service.id if service else "")


def _event(index: int, op: int, row: CheckServiceNode) -> bytes:
    """Encode the registration of an instance, or its removal."""
    if op == _DEREGISTERED:
        peer, node, service = _key(row)
        instance = bytes_field(1, string_field(2, node) + string_field(9, peer)) + bytes_field(
            2, string_field(2, service) + string_field(18, peer)
        )
    else:
        instance = INSTANCE.encode(row)
    return int_field(1, index) + bytes_field(10, int_field(1, op) + bytes_field(2, instance))
