"""The state-of-the-world variant of xDS, as gRPC speaks it. Sans-IO.

Each request names all resources of a type that the client wants. A response of listeners or clusters has all of them.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from envoy.service.discovery.v3 import discovery_pb2

from mesh.envoy.messages import Message
from mesh.envoy.resource import CLUSTER, LISTENER
from mesh.proxyless.bootstrap import RESOURCE_TYPES
from mesh.proxyless.resources import ListenerResources, ResourceKey, encode

MAX_REASON = 1000


def parse_revocations(text: str) -> int:
    """Return a count of revocations. Anything else counts as none, which can only cause a needless drain."""
    return int(text) if re.fullmatch(r"[0-9]{1,18}", text) else 0


@dataclass(slots=True)
class _Interest:
    """What a client wants of one type, and what it has got."""

    names: tuple[str, ...] = ()
    cached: frozenset[str] | None = None
    """The names that it may have from an earlier stream; None before its first request."""
    sent: dict[str, bytes] = field(default_factory=dict)
    versions: dict[str, str] = field(default_factory=dict)
    """By name, the response that has last carried it."""
    rejected: dict[str, tuple[bytes, str]] = field(default_factory=dict)
    """By name: a resource, and the reason."""


class WorldStream:
    """One stream of a gRPC client."""

    def __init__(self, version: int = 0) -> None:
        """Versions count up from `version`. A resumed stream may still get verdicts on its predecessor's."""
        self._interests = {kind: _Interest() for kind in RESOURCE_TYPES}
        self._version = self._acknowledged = version
        self._is_paced = False
        self._current: Mapping[str, ListenerResources | None] = {}
        self._probe = 0
        """The last response whose only purpose was its acknowledgement."""
        self._must_repeat = False
        self.revocations = 0
        """Those in the listeners of the client's servers. They follow a dot in the version, for its next stream."""
        self._cached_revocations = 0

    @property
    def listeners(self) -> tuple[str, ...]:
        """The names of the listeners that the client wants."""
        return self._interests[LISTENER].names

    def find_cached_revocations(self, name: str) -> int | None:
        """Return the `revocations` of a listener that the client may have from an earlier stream."""
        return self._cached_revocations if name in (self._interests[LISTENER].cached or ()) else None

    def repeat_listeners(self) -> None:
        """Send the listeners again, so that the client has something to acknowledge."""
        self._must_repeat = True

    @property
    def is_acknowledged(self) -> bool:
        """Whether the client has answered the last response."""
        return self._acknowledged == self._version and not self._must_repeat

    @property
    def rejections(self) -> dict[ResourceKey, str]:
        """The client's reasons for the current resources that it has rejected."""
        return {(kind, name): x[1] for kind, item in self._interests.items() for name, x in item.rejected.items()}

    def receive(self, request: Message) -> None:
        """Handle a `DiscoveryRequest`; those for other types get no response."""
        self._is_paced |= "Node" in request.node.user_agent_name
        if (interest := self._interests.get(request.type_url)) is None:
            return
        if request.response_nonce == str(self._version):
            self._acknowledged = self._version
        interest.names = tuple(dict.fromkeys(request.resource_names))
        if interest.cached is None:
            interest.cached = frozenset(interest.names if request.version_info else ())
            if request.type_url == LISTENER:
                self.revocations = self._cached_revocations = parse_revocations(request.version_info.partition(".")[2])
        for name in interest.sent.keys() - interest.names:
            del interest.sent[name], interest.versions[name]
            interest.rejected.pop(name, None)
        if request.HasField("error_detail"):
            text = request.error_detail.message
            reason = " ".join(text[:MAX_REASON].split()) or "no reason"
            names = [name for name, version in interest.versions.items() if version == request.response_nonce]
            named = [name for name in names if name in text] if len(text) <= 10 * MAX_REASON else []
            for name in named or names:
                interest.rejected.setdefault(name, (interest.sent[name], reason))

    def responses(self, listeners: Mapping[str, ListenerResources | None]) -> Iterator[bytes]:
        """Yield the `DiscoveryResponse`s that are due, given the resources of each listener, or None before those.

        If Node's library unsubscribes from a resource before it has got it, its timer runs on, and after 15 seconds
        breaks a new subscription for good. So it must have caught up before a resource is withdrawn. It subscribes
        only after acknowledging, so that takes one more round trip, in which it asks for nothing new.
        """
        if self._is_paced and self._withdraws(listeners):
            yield from self._list_changes(self._current)
            if self._acknowledged == self._version != self._probe:
                self._probe = self._version + 1
                yield self._respond(LISTENER, self._interests[LISTENER].sent)
            if self._acknowledged != self._version:
                return
        self._current = listeners
        yield from self._list_changes(listeners)

    def _withdraws(self, listeners: Mapping[str, ListenerResources | None]) -> bool:
        pairs = ((self._current.get(name), listeners.get(name)) for name in self._interests[LISTENER].sent)
        return any(old.resources.keys() - new.resources.keys() for old, new in pairs if old and new and old is not new)

    def _list_changes(self, listeners: Mapping[str, ListenerResources | None]) -> Iterator[bytes]:
        resources: dict[ResourceKey, bytes] = {}
        fallbacks: dict[ResourceKey, bytes] = {}
        for item in filter(None, listeners.values()):
            resources.update(item.resources)
            fallbacks.update(item.fallbacks)
        cached = self._interests[LISTENER].cached or ()
        is_starting = any(item is None and name in cached for name, item in listeners.items())
        for kind, interest in self._interests.items():
            if is_starting and kind in (LISTENER, CLUSTER):
                continue  # The client would take the missing ones for deleted.
            changed = {}
            for name in interest.names:
                wanted = _choose(interest, name, resources.get((kind, name)), fallbacks.get((kind, name)))
                if wanted is not None and wanted != interest.sent.get(name):
                    changed[name] = interest.sent[name] = wanted
            if kind not in (LISTENER, CLUSTER):  # One by one, so that a rejection or a size concerns no other.
                yield from (self._respond(kind, {name: wanted}) for name, wanted in changed.items())
            elif changed or (kind == LISTENER and self._must_repeat):
                # The client judges them all again, except those that a fallback replaces.
                interest.rejected = {name: x for name, x in interest.rejected.items() if x[0] != interest.sent[name]}
                yield self._respond(kind, interest.sent)

    def _respond(self, kind: str, resources: Mapping[str, bytes]) -> bytes:
        self._version += 1
        version = str(self._version)
        self._interests[kind].versions.update(dict.fromkeys(resources, version))
        label = version
        if kind == LISTENER:
            self._must_repeat = False
            label = f"{version}.{self.revocations}"
        packed = [{"type_url": kind, "value": value} for value in resources.values()]
        return encode(
            discovery_pb2.DiscoveryResponse(type_url=kind, version_info=label, nonce=version, resources=packed)
        )


def _choose(interest: _Interest, name: str, resource: bytes | None, fallback: bytes | None) -> bytes | None:
    """Return what a client is to have; None leaves it what it has, which calls in progress may still need."""
    if resource is None:
        return None if name in interest.sent or name in (interest.cached or ()) else fallback
    if name in interest.rejected and interest.rejected[name][0] == resource:
        return fallback  # It would keep its earlier rules.
    interest.rejected.pop(name, None)
    return resource
