"""The requests of an Envoy, and the responses to it."""

import functools
from collections.abc import Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

from mesh.envoy.resource import Resource
from model.codec.protobuf import Message, begin_field


class Request(NamedTuple):
    """Envoy's request for one kind of resource: an acknowledgement, a change of the subscription, or both."""

    kind: str
    subscribe: tuple[str, ...] = ()
    unsubscribe: tuple[str, ...] = ()
    known: Mapping[str, str] = {}
    """Versions by name, in the first request after a reconnect."""
    nonce: str = ""
    problem: str | None = None
    """Envoy's reason for rejecting the response with this `nonce`."""


class Response(NamedTuple):
    """One message to Envoy."""

    kind: str
    resources: tuple[Resource, ...]
    removed: tuple[str, ...]
    nonce: str

    def encode(self) -> Sequence[bytes]:
        """Return the parts of a `DeltaDiscoveryResponse`. Its resources are encoded already, and are not copied."""
        head = _RESPONSE.encode(self)
        if len(self.resources) == 1:
            (resource,) = self.resources
            return head, _begin_resource(len(resource.encoded) + len(resource.tail)), resource.encoded, resource.tail
        encoded = list(map(_ENCODED, self.resources))
        return [head, *chain.from_iterable(zip(map(_begin_resource, map(len, encoded)), encoded, strict=True))]


_ENCODED = attrgetter("encoded")
_RESPONSE = Message(Response, kind=4, nonce=5, removed=6)


@functools.lru_cache(4096)
def _begin_resource(size: int) -> bytes:
    return begin_field(2, b"", size)
