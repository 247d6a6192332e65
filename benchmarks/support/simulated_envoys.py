"""Envoys that only speak delta xDS, thousands in one process. On the wire they behave like Envoy 1.40.

They subscribe to all that their clusters and listeners refer to, acknowledge clusters once those are warm, and resume
at another agent with the versions that they have. They do not send reports of traffic. Each resource, and each part of
one, is parsed once for all of them.
"""

import asyncio
import contextlib
import ctypes
import functools
import importlib
import random
import struct
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, cast

from envoy.service.discovery.v3.discovery_pb2 import DeltaDiscoveryRequest
from envoy.service.discovery.v3.discovery_pb2 import Resource as ResourceMessage
from google.protobuf import descriptor_pb2, descriptor_pool, empty_pb2, json_format, message_factory
from google.protobuf.unknown_fields import UnknownFieldSet
from h2.config import H2Configuration
from h2.connection import H2Connection

from agent.proxies.xds_server import METHOD
from mesh.envoy.resource import CLUSTER, ENDPOINTS, FILTER, LISTENER, ORDER, ROUTES, SECRET
from mesh.envoy.versions import WASM_RUNTIME

importlib.import_module("mesh.envoy.translate")  # Loads the types that resources contain.
# Reuse the memory of large messages (M_TRIM_THRESHOLD, M_MMAP_THRESHOLD): page faults would double their cost.
ctypes.CDLL(None).mallopt(-1, 256 << 20)
ctypes.CDLL(None).mallopt(-3, 32 << 20)

STREAM_WINDOW, CONNECTION_WINDOW = 16 << 20, 24 << 20
_DEFAULT_WINDOW, _MAX_FRAME, _PREFIX = 65_535, 16_384, 5
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_HEADER = struct.Struct("!IBI")
"""Of a frame: length and type, flags, stream."""
_EXTENSION = {"name": "envoy.filters.http.extension", "category": "envoy.filters.http", "type_urls": ["x" * 64]}
_EXTENSIONS = DeltaDiscoveryRequest(
    node={"extensions": [*[_EXTENSION] * 515, {"name": WASM_RUNTIME}]}
).SerializeToString()
"""Envoy's node lists its extensions, in 61 kB."""
References = frozenset[tuple[str, str]]
"""Types and names of resources."""


def _define_response() -> Any:
    """Return the class of a `DeltaDiscoveryResponse` whose resources stay encoded."""
    fields = [
        {"name": "resources", "number": 2, "type": "TYPE_BYTES", "label": "LABEL_REPEATED"},
        {"name": "kind", "number": 4, "type": "TYPE_STRING"},
        {"name": "nonce", "number": 5, "type": "TYPE_STRING"},
        {"name": "removed", "number": 6, "type": "TYPE_STRING", "label": "LABEL_REPEATED"},
    ]
    pool = descriptor_pool.DescriptorPool()
    pool.Add(descriptor_pb2.FileDescriptorProto(name="response", message_type=[{"name": "Response", "field": fields}]))
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Response"))


_Response = _define_response()


class ParsedResource(NamedTuple):
    """A resource; only endpoints, routes and filters keep their `body`."""

    name: str
    version: str
    references: References
    body: bytes


_resources: dict[int, ParsedResource] = {}
_references: dict[int, References] = {}
"""Both by the hash of the encoding, which is too large to keep."""


def _parse(kind: str, encoded: bytes) -> ParsedResource:
    message = ResourceMessage.FromString(encoded)
    references = _find_references(message.resource.DESCRIPTOR, message.resource.SerializeToString())
    body = message.resource.value if kind in (ENDPOINTS, ROUTES, FILTER) else b""
    resource = _resources[hash(encoded)] = ParsedResource(message.name, message.version, references, body)
    return resource


def _find_references(descriptor: Any, encoded: bytes) -> References:
    """Return what Envoy subscribes to because of a message."""
    key = hash((descriptor.full_name, encoded))
    if (known := _references.get(key)) is not None:
        return known
    values, found = {}, set()
    for item in UnknownFieldSet(empty_pb2.Empty.FromString(encoded)):
        if (field := descriptor.fields_by_number.get(item.field_number)) is not None:
            values[field.name] = item.data
            if field.message_type is not None and "envoy.config.endpoint" not in descriptor.full_name:
                found |= _find_references(field.message_type, values[field.name])
    if descriptor.name == "Any":
        with contextlib.suppress(KeyError):  # An unknown type, or an empty message.
            name = values["type_url"].decode().rpartition("/")[2]
            found |= _find_references(descriptor_pool.Default().FindMessageTypeByName(name), values["value"])
    for field, kind in (("eds_cluster_config", ENDPOINTS), ("sds_config", SECRET), ("config_discovery", FILTER)):
        if field in values:
            found.add((kind, values["name"].decode()))
    if descriptor.name == "Rds":
        found.add((ROUTES, values["route_config_name"].decode()))
    return _references.setdefault(key, _intern(frozenset(found)))


@functools.lru_cache(4096)
def _intern(references: References) -> References:
    return references


@functools.lru_cache(256)
def _change_subscriptions(before: References, after: References) -> list[bytes]:
    """Return the requests that lead from some subscriptions to others."""
    requests = []
    for kind in ORDER:
        added, removed = ([name for of, name in names if of == kind] for names in (after - before, before - after))
        if added or removed:
            requests.append(_request(kind, resource_names_subscribe=added, resource_names_unsubscribe=removed))
    return requests


def _request(kind: str, **fields: Any) -> bytes:
    return bytes(DeltaDiscoveryRequest(type_url=kind, **fields).SerializeToString())


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return _HEADER.pack(len(payload) << 8 | kind, flags, stream) + payload


def open_call(token: str) -> bytes:
    """Return the preface of a connection, and the headers of its call."""
    client = H2Connection(H2Configuration())
    client.initiate_connection()
    client.update_settings({4: STREAM_WINDOW})
    client.increment_flow_control_window(CONNECTION_WINDOW - _DEFAULT_WINDOW)
    headers = {":method": "POST", ":path": METHOD, ":authority": "local_agent", ":scheme": "http", "te": "trailers"}
    headers |= {"content-type": "application/grpc", "x-consul-token": token}
    client.send_headers(1, list(headers.items()))
    return bytes(client.data_to_send())


class _Connection(asyncio.Protocol):
    """HTTP/2 with one gRPC call."""

    def __init__(self, token: str, on_message: Callable[[bytes], None]) -> None:
        self._token, self._on_message = token, on_message
        self._partial_frame, self._unsent = b"", bytearray()
        self._parts: list[memoryview] = []
        self._needed, self._has_prefix = _PREFIX, False
        self._initial_window = _DEFAULT_WINDOW
        self._send_windows, self._consumed = [_DEFAULT_WINDOW] * 2, [0, 0]  # Of the connection and the stream.
        self.closed = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.write(open_call(self._token))

    def connection_lost(self, error: Exception | None) -> None:
        self.closed.set()

    def send(self, *parts: bytes) -> None:
        """Send a message."""
        self._unsent += b"".join((struct.pack("!BI", 0, sum(map(len, parts))), *parts))
        self._flush()

    def _flush(self) -> None:
        size = min(len(self._unsent), *self._send_windows)
        if size > 0 and not self.transport.is_closing():
            pieces = (self._unsent[start : min(size, start + _MAX_FRAME)] for start in range(0, size, _MAX_FRAME))
            self.transport.write(b"".join(_frame(_DATA, 0, 1, piece) for piece in pieces))
            self._send_windows = [window - size for window in self._send_windows]
            del self._unsent[:size]

    def data_received(self, data: bytes) -> None:
        view, start = memoryview(self._partial_frame + data), 0
        while len(view) - start >= _HEADER.size:
            word, flags, stream = _HEADER.unpack_from(view, start)
            if (end := start + _HEADER.size + (word >> 8)) > len(view):
                break
            self._on_frame(word & 255, flags, stream, view[start + _HEADER.size : end])
            start = end
        self._partial_frame = bytes(view[start:])
        self._flush()

    def _on_data(self, data: memoryview) -> None:
        while len(data) >= self._needed:
            whole, data = b"".join((*self._parts, data[: self._needed])), data[self._needed :]
            self._parts, self._has_prefix = [], not self._has_prefix
            self._needed = int.from_bytes(whole[1:]) if self._has_prefix else _PREFIX
            if not self._has_prefix:
                self._on_message(whole)
        if data:
            self._parts.append(data)
            self._needed -= len(data)

    def _on_frame(self, kind: int, flags: int, stream: int, payload: memoryview) -> None:
        if kind == _DATA:
            self._on_data(payload)
            for number, window in enumerate((CONNECTION_WINDOW, STREAM_WINDOW)):
                self._consumed[number] += len(payload)
                if self._consumed[number] >= window // 2:
                    self.transport.write(_frame(_WINDOW_UPDATE, 0, number, self._consumed[number].to_bytes(4)))
                    self._consumed[number] = 0
        elif kind == _WINDOW_UPDATE:
            self._send_windows[stream] += int.from_bytes(payload)
        elif kind == _SETTINGS and not flags:
            window = dict(struct.iter_unpack("!HI", payload)).get(4, self._initial_window)
            self._send_windows[1] += window - self._initial_window
            self._initial_window = window
            self.transport.write(_frame(_SETTINGS, 1, 0))
        elif kind == _PING and not flags:
            self.transport.write(_frame(_PING, 1, 0, bytes(payload)))
        elif kind in (_RESET, _GOAWAY) or (kind == _HEADERS and flags & 1):
            self.transport.close()


class SimulatedEnvoy:
    """The Envoy of a bootstrap configuration, from which it takes its node and its token."""

    def __init__(self, bootstrap: dict[str, Any]) -> None:
        ads = bootstrap["dynamic_resources"]["ads_config"]
        self._token = ads["grpc_services"]["initial_metadata"][0]["value"]
        self._repeats_node = not ads.get("set_node_on_first_message_only")
        build = {"version": {"major_number": 1, "minor_number": 40}}
        node = {**bootstrap["node"], "user_agent_name": "envoy", "user_agent_build_version": build}
        self._node = json_format.ParseDict({"node": node}, DeltaDiscoveryRequest()).SerializeToString()
        self.resources: dict[str, dict[str, ParsedResource]] = {kind: {} for kind in ORDER}
        self.port = 0
        """That of its agent; 0 while it is not connected."""
        self.received_bytes, self.last_response = 0, 0.0
        self._needs: dict[str, References] = {}
        """What the clusters and the listeners refer to, once there are some."""
        self._subscriptions: References = frozenset()
        self._missing: set[tuple[str, str]] = set()
        self._cluster_acks: list[bytes] = []
        self._wants_listeners = self._is_served = False
        self.dialed: list[str] = []
        """The clusters that it has requested by name."""

    @property
    def is_ready(self) -> bool:
        """Whether it has listeners and all that they need, and a response from its present agent."""
        return self._is_served and LISTENER in self._needs and not self._missing

    def dial(self, gate: str) -> None:
        """Request a cluster by name, as for the first call to a service."""
        self.dialed.append(gate)
        self._send([_request(CLUSTER, resource_names_subscribe=[gate])])

    async def run(self, ports: Sequence[int], number: int) -> None:
        """Stay connected to one of some agents until cancelled. `number` chooses the first, and the source address."""
        loop, backoff, source = asyncio.get_running_loop(), 0.5, f"127.3.{number // 250}.{1 + number % 250}"
        while True:
            self._connection = connection = _Connection(self._token, self._on_response)
            with contextlib.suppress(ConnectionError):
                port = ports[number % len(ports)]
                await loop.create_connection(lambda: self._connection, "127.0.0.1", port, local_addr=(source, 0))
                with contextlib.closing(connection.transport):
                    self.port = port
                    self._resume()
                    await connection.closed.wait()
            backoff = 0.5 if self._is_served else min(3.0, 2 * backoff)
            self.port, self._is_served, number = 0, False, number + 1
            await asyncio.sleep(random.uniform(0, backoff))

    def _resume(self) -> None:
        self._cluster_acks.clear()
        for kind, resources in self.resources.items():
            names = [name for of, name in self._subscriptions if of == kind]
            if kind == CLUSTER and self.dialed:
                names = ["*", *self.dialed]
            if names or kind == CLUSTER or (kind == LISTENER and self._wants_listeners):
                versions = {name: resource.version for name, resource in resources.items()}
                request = _request(kind, resource_names_subscribe=names, initial_resource_versions=versions)
                self._send([request], is_first=kind == CLUSTER)

    def _send(self, requests: Iterable[bytes], is_first: bool = False) -> None:
        for request in requests:
            self._connection.send(*((self._node, _EXTENSIONS) if is_first or self._repeats_node else ()), request)

    def _on_response(self, message: bytes) -> None:
        self.received_bytes += len(message)
        self.last_response, self._is_served = time.monotonic(), True
        response = _Response.FromString(message)
        kind, removed = response.kind, list(response.removed)
        added = [_resources.get(hash(encoded)) or _parse(kind, encoded) for encoded in response.resources]
        resources = self.resources[kind]
        count = len(resources)
        resources.update({resource.name: resource for resource in added})
        for name in removed:
            resources.pop(name, None)
        if kind in (CLUSTER, LISTENER):
            only_adds = not removed and len(resources) == count + len(added)
            needs = self._needs.get(kind, frozenset()) if only_adds else frozenset()
            self._needs[kind] = _intern(
                needs.union(*(x.references for x in (added if only_adds else resources.values())))
            )
            self._subscribe(_intern(frozenset().union(*self._needs.values())))
        elif self._missing:
            self._missing.difference_update([(kind, name) for name in (*(item.name for item in added), *removed)])
        ack = _request(kind, response_nonce=response.nonce)
        (self._cluster_acks.extend if kind == CLUSTER else self._send)([ack])
        if self._cluster_acks and self._missing.isdisjoint(self._needs[CLUSTER]):
            self._send([*self._cluster_acks, *(() if self._wants_listeners else (_request(LISTENER),))])
            self._cluster_acks, self._wants_listeners = [], True

    def _subscribe(self, wanted: References) -> None:
        before, self._subscriptions = self._subscriptions, wanted
        self._missing = (self._missing & wanted) | (wanted - before)
        for kind, name in before - wanted:
            self.resources[kind].pop(name, None)
        self._send(_change_subscriptions(before, wanted))


async def until_all(
    envoys: Iterable[SimulatedEnvoy], condition: Callable[[SimulatedEnvoy], object], timeout: float = 600
) -> None:
    """Wait until a condition has been true of each Envoy. Raises TimeoutError."""
    async with asyncio.timeout(timeout):
        for envoy in envoys:
            while not condition(envoy):
                await asyncio.sleep(0.01)
