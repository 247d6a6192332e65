"""The requests of an Envoy, and the responses to it."""

import functools
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from operator import attrgetter

from msgspec import Struct

from mesh.envoy.resource import LISTENER, SECRET, Resource
from model.codec.protobuf import begin_field


class Request(Struct, frozen=True, gc=False):
    """Envoy's request for one kind of resource: an acknowledgement, a change of the subscription, or both."""

    kind: str
    subscribe: tuple[str, ...] = ()
    unsubscribe: tuple[str, ...] = ()
    known: Mapping[str, str] = {}
    """Versions by name, in the first request after a reconnect."""
    nonce: str = ""
    problem: str | None = None
    """Envoy's reason for rejecting the response with this `nonce`."""


class Response(Struct, frozen=True, gc=False):
    """One message to Envoy."""

    kind: str
    resources: tuple[Resource, ...]
    removed: tuple[str, ...]
    nonce: str

    def encode(self) -> Sequence[bytes]:
        """Return the parts of a `DeltaDiscoveryResponse`. Its resources are encoded already, and are not copied."""
        head = _encode_field(4, self.kind) + begin_field(5, self.nonce.encode(), 0)
        if self.removed:
            head += b"".join([begin_field(6, name.encode(), 0) for name in self.removed])
        if len(self.resources) == 1:
            (resource,) = self.resources
            return head, _begin_resource(len(resource.encoded) + len(resource.tail)), resource.encoded, resource.tail
        encoded = tuple(map(_ENCODED, self.resources))
        if len(encoded) < _BLOCK or self.kind in (SECRET, LISTENER):
            return head, *_list_fields(encoded)
        return head, *(_join_block(encoded[start : start + _BLOCK]) for start in range(0, len(encoded), _BLOCK))


_ENCODED = attrgetter("encoded")
_BLOCK = 32


@functools.lru_cache(16)
def _encode_field(number: int, text: str) -> bytes:
    return begin_field(number, text.encode(), 0)


@functools.lru_cache(4096)
def _begin_resource(size: int) -> bytes:
    return begin_field(2, b"", size)


def _list_fields(encoded: tuple[bytes, ...]) -> Iterator[bytes]:
    return chain.from_iterable(zip(map(_begin_resource, map(len, encoded)), encoded, strict=True))


@functools.lru_cache(512)
def _join_block(encoded: tuple[bytes, ...]) -> bytes:
    """Envoys that start at the same time get mostly the same blocks of resources."""
    return b"".join(_list_fields(encoded))
