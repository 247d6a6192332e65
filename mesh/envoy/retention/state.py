"""A listener as one Envoy has it, with its retired chains.

The state is also the listener's version. Envoy presents that when it reconnects, so a restarted agent or another
server continues where this one has stopped. An Envoy that forges it changes only what it gets itself.
The version is also signed: an Envoy whose token is refused could otherwise learn today's rules by making up earlier
ones, and seeing which of them cost it a listener.
"""

import base64
import hashlib
import zlib
from weakref import WeakKeyDictionary, WeakValueDictionary

import msgspec
from envoy.config.listener.v3 import listener_components_pb2, listener_pb2
from envoy.service.discovery.v3 import discovery_pb2
from google.protobuf.message import DecodeError

from mesh.envoy.chain_matcher import NO_CHAIN
from mesh.envoy.messages import Message, join_resource
from mesh.envoy.resource import LISTENER, Resource
from mesh.envoy.retention.admissions import Admission, ListenerLayout
from mesh.requests import Part
from mesh.signatures import SIGNATURE_LENGTH, Signer, sign
from model.codec.protobuf import begin_field, encode_other_fields, find_field, list_fields

MAX_BODY, MAX_BODIES = 256 << 10, 4 << 20
"""Maximum bytes of a listener that its version repeats, and of all. Others lose what changes during a reconnect."""
MAX_VERSIONS, MAX_DECOMPRESSED = 2 << 20, 16 << 20
"""Maximum bytes of all versions, which Envoy sends in one message."""
MAX_STATE, MAX_CHAINS = 4 << 20, 4096
"""Maximum bytes and chains of one state that is read, which happens without a pause."""
_SEPARATOR = "."
_VERSION, _RESOURCE, _VALUE, _FILTER_CHAINS, _CHAIN_NAME = 1, 2, 2, 3, 7
"""Fields of a resource, of the `Any` in it, of a listener and of a chain."""


class RetiredChain(Part, frozen=True):
    """A chain that gets no new connections. `is_temporary`: its successor has another port or protocol."""

    name: str
    admission: Admission
    encoded: bytes
    is_temporary: bool = False
    http_guards: tuple[tuple[str, str], ...] = ()
    """The names of its route table and of each HTTP filter that is a guard."""


class ListenerState(Part, frozen=True, weakref=True, gc=True):
    """A listener as it was translated, and what its Envoy gets beyond that."""

    layout: ListenerLayout
    body: bytes
    """`Resource.encoded` of the translation."""
    epochs: tuple[tuple[str, int], ...] = ()
    """By chain, unless 0. Another number makes it another chain for Envoy, which closes its connections."""
    retired: tuple[RetiredChain, ...] = ()
    successor: str = ""
    """The listener at another port that has replaced it. It then has only retired chains."""


def parse_listener(body: bytes) -> Message:
    """Return the listener in an encoded resource. Raises DecodeError."""
    return listener_pb2.Listener.FromString(discovery_pb2.Resource.FromString(body).resource.value)


def split_chains(body: bytes) -> list[tuple[str, memoryview]]:
    """Return the names and encodings of the chains in a resource. To parse a large listener would take too long.

    Raises ValueError.
    """
    chains = list_fields(unwrap(body), _FILTER_CHAINS)
    return [(str(find_field(chain, _CHAIN_NAME), "utf-8"), chain) for chain in chains]


def unwrap(body: bytes) -> memoryview:
    """Return the encoding of the message in a resource."""
    return find_field(find_field(body, _RESOURCE), _VALUE)


def has_state(version: str) -> bool:
    """Return whether a version is from `Room.encode`."""
    return _SEPARATOR in version


def is_signed(version: str, signer: Signer) -> bool:
    """Return whether the state in a version is one that an agent with the signer's key has sent."""
    head, _, described = version.partition(_SEPARATOR)
    return signer.is_genuine(described, head[-SIGNATURE_LENGTH:])


def flatten_layout(state: ListenerState) -> ListenerLayout:
    """Return the layout with all chains that may have connections."""
    if not state.retired:
        return state.layout
    retired = ((chain.name, chain.admission) for chain in state.retired)
    return msgspec.structs.replace(state.layout, chains=(*state.layout.chains, *retired))


_LAYOUTS = WeakValueDictionary[bytes, ListenerLayout]()
"""By the digests of versions. Thousands of refused Envoys may present the same large one every few seconds."""


class Room:
    """Converts the states of all listeners of one Envoy, within limits on their sum. `key` signs the versions."""

    def __init__(self, key: bytes | None = None) -> None:
        self._key = key
        self._bodies, self._versions, self._decompressed = MAX_BODIES, MAX_VERSIONS, MAX_DECOMPRESSED

    def encode(self, name: str, state: ListenerState, known: Resource | None = None) -> Resource:
        """Return the resource for Envoy; `known` is an earlier result for the same state."""
        has_body = len(state.body) <= min(MAX_BODY, self._bodies)
        resource = known or _encode(name, state, has_body, self._key)
        if len(resource.version) > self._versions and not resource.version.endswith(_SEPARATOR):
            resource = _encode(name, state, None, self._key)
        self._bodies -= len(state.body) * has_body
        self._versions -= len(resource.version)
        return resource

    def decode(self, version: str) -> ListenerState | None:
        """Return the state in a version; None if it has no valid one."""
        try:
            compressed = base64.b64decode(version.partition(_SEPARATOR)[2])
            packed = zlib.decompressobj().decompress(compressed, max(1, min(MAX_STATE, self._decompressed)))
            self._decompressed -= len(packed)
            state = msgspec.msgpack.decode(packed, type=ListenerState)
            if len(state.layout.chains) + len(state.retired) > MAX_CHAINS or len(state.body) > MAX_BODY:
                return None
            split_chains(state.body)
            listener_pb2.Listener.FromString(b"".join(_assemble(state)))
        except (ValueError, zlib.error, msgspec.DecodeError, DecodeError):
            return None
        return state

    def decode_layout(self, version: str) -> ListenerLayout | None:
        """Return the `flatten_layout` of the state in a version; None if it has no valid one."""
        digest = hashlib.blake2b(version.encode(), digest_size=16).digest()
        layout = _LAYOUTS.get(digest)
        if layout is None and (state := self.decode(version)) is not None:
            layout = _LAYOUTS[digest] = flatten_layout(state)
        return layout


def _describe(state: ListenerState, has_body: bool) -> str:
    if not has_body:
        chains = tuple(item for item in state.layout.chains if not item[1].is_delegated)
        state = msgspec.structs.replace(state, body=b"", layout=msgspec.structs.replace(state.layout, chains=chains))
    return base64.b64encode(zlib.compress(msgspec.msgpack.encode(state), 1)).decode()


_ENCODED = WeakKeyDictionary[ListenerState, dict[tuple[str, bool | None, bytes | None], Resource]]()
"""Many Envoys have equal states, which may take megabytes."""


def _encode(name: str, state: ListenerState, has_body: bool | None, key: bytes | None) -> Resource:
    """Return a resource whose version has the state with or without its body; with None, no state at all."""
    known = _ENCODED.setdefault(state, {})
    if (name, has_body, key) not in known:
        epochs = dict(state.epochs)
        # The rules for requests come with the routes. Before those, the new chain would admit what the old one has.
        follows_routes = bool(epochs) and any(item.is_http and chain in epochs for chain, item in state.layout.chains)
        described = "" if has_body is None else _describe(state, has_body)
        version = _digest(state) + sign(key, described) + _SEPARATOR + described
        resource = join_resource(name, version, LISTENER, _assemble(state))
        known[name, has_body, key] = resource._replace(
            comes_last=follows_routes, decides_access=state.layout.decides_access
        )
    return known[name, has_body, key]


def _digest(state: ListenerState) -> str:
    """The version of the body stands for its content."""
    version = bytes(find_field(state.body, _VERSION))
    described = version, state.epochs, bool(state.successor), [chain.encoded for chain in state.retired]
    return hashlib.blake2b(msgspec.msgpack.encode(described), digest_size=8).hexdigest()


def _assemble(state: ListenerState) -> list[bytes | memoryview]:
    """Return the parts of the listener for Envoy, whose parser joins lists and merges messages."""
    chains: list[tuple[str, bytes | memoryview]] = [(chain.name, chain.encoded) for chain in state.retired]
    parts: list[bytes | memoryview] = [unwrap(state.body)]
    if state.successor:
        message = parse_listener(state.body)
        del message.filter_chains[:]
        message.filter_chain_matcher.CopyFrom(NO_CHAIN)
        parts = [message.SerializeToString(deterministic=True)]
    elif state.epochs:
        chains[:0] = split_chains(state.body)
        parts = [encode_other_fields(parts[0], _FILTER_CHAINS)]
    epochs = dict(state.epochs)
    for name, encoded in chains:
        mark = _encode_epoch(epochs[name]) if name in epochs else b""
        parts += begin_field(_FILTER_CHAINS, b"", len(encoded) + len(mark)), encoded, mark
    return parts


def _encode_epoch(epoch: int) -> bytes:
    chain = listener_components_pb2.FilterChain()
    chain.metadata.filter_metadata["lictor"]["epoch"] = epoch
    return bytes(chain.SerializeToString())
