"""User events: fired here or received by gossip, kept for a while, with the index for blocking queries."""

import uuid
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any

import msgpack
import msgspec

from eventloop.change_counter import ChangeCounter
from gossip.core import UserEvent as GossipUserEvent
from model.go.regexp import RegexpError, compile_regexp
from model.namespaces import Stored, stored

PREFIX = "consul:event:"
KEEP = 256


class Event(msgspec.Struct, frozen=True):
    """A user event; the filters are regular expressions."""

    id: str
    name: str
    payload: bytes = b""
    node_filter: str = ""
    service_filter: str = ""
    tag_filter: str = ""
    version: int = 1
    ltime: int = 0
    namespace: Stored = ""
    """Where the filter looks for services. The event itself is for all namespaces."""

    def encode(self) -> bytes:
        """Return the payload for gossip (new-spec msgpack)."""
        body: dict[str, Any] = {"ID": self.id, "n": self.name, "v": self.version}
        optional = {"p": self.payload, "nf": self.node_filter, "sf": self.service_filter, "tf": self.tag_filter}
        body |= {key: value for key, value in (*optional.items(), ("ns", self.namespace)) if value}
        packed: bytes = msgpack.packb(
            {key: body[key] for key in sorted(body)}, use_bin_type=True, unicode_errors="surrogateescape"
        )
        return packed

    def to_api(self) -> dict[str, Any]:
        """Return the event in the form of the HTTP API."""
        return {
            "ID": self.id,
            "Name": self.name,
            "Payload": self.payload or None,
            "NodeFilter": self.node_filter,
            "ServiceFilter": self.service_filter,
            "TagFilter": self.tag_filter,
            "Version": self.version,
            "LTime": self.ltime,
            **({"Namespace": self.namespace} if self.namespace and self.service_filter else {}),
        }


def decode(gossiped: GossipUserEvent) -> Event | None:
    """Decode the event in a gossip message; None when it is of another kind or malformed."""
    if not gossiped.name.startswith(PREFIX):
        return None
    try:
        body = msgpack.unpackb(gossiped.payload, raw=False, unicode_errors="surrogateescape")
        payload = body.get("p") or b""
        if str(body["n"]) != gossiped.name.removeprefix(PREFIX):
            return None  # Permission to fire it was checked against the name in the gossip message.
        return Event(
            id=str(uuid.UUID(str(body["ID"]))),
            name=str(body["n"]),
            payload=payload.encode("utf-8", "surrogateescape") if isinstance(payload, str) else bytes(payload),
            node_filter=str(body.get("nf") or ""),
            service_filter=str(body.get("sf") or ""),
            tag_filter=str(body.get("tf") or ""),
            version=int(body.get("v") or 1),
            ltime=gossiped.ltime,
            namespace=stored(str(body.get("ns") or "")),
        )
    except (ValueError, KeyError, TypeError, AttributeError, msgpack.exceptions.UnpackException):
        return None


def _to_valid_utf8(given: str) -> str:
    """Return a string without the bytes that are not UTF-8: neither gossip nor JSON can carry them."""
    return given.encode("utf-8", "surrogateescape").decode("utf-8", "replace")


def _matches(pattern: str, text: str) -> bool:
    try:
        return compile_regexp(pattern).matches(text)
    except RegexpError:
        return False


class Events:
    """The newest events for this node.

    `services(namespace)` lists (id, tags) of the agent's services there. `internal` maps the names of internal
    (non-user) events to their handlers.
    """

    def __init__(
        self,
        node: str,
        services: Callable[[Stored], list[tuple[str, list[str]]]],
        internal: Mapping[str, Callable[[Event], None]] = MappingProxyType({}),
    ) -> None:
        self._node = node
        self._services = services
        self._recent: deque[Event] = deque(maxlen=KEEP)
        self._changes = ChangeCounter()
        self._internal = internal

    def make(self, name: str, payload: bytes, node: str, service: str, tag: str, namespace: Stored = "") -> Event:
        """Create an event. Raises ValueError for an invalid filter, or a tag filter without a service filter."""
        name, node, service, tag = (_to_valid_utf8(string) for string in (name, node, service, tag))
        if tag and not service:
            raise ValueError("Cannot provide tag filter without service filter")
        for filter_kind, pattern in (("node", node), ("service", service), ("tag", tag)):
            try:
                compile_regexp(pattern)
            except RegexpError as error:
                raise ValueError(f"Invalid {filter_kind} filter: {error}") from None
        return Event(str(uuid.uuid4()), name, payload, node, service, tag, namespace=namespace)

    def on_gossip(self, message: GossipUserEvent) -> None:
        """Handle a gossip event."""
        event = decode(message)
        if event is None or not self._is_for_this_node(event):
            return
        internal = self._internal.get(event.name)
        if internal is not None:
            internal(event)
            return
        self._recent.append(event)
        self._changes.advance()

    def _is_for_this_node(self, event: Event) -> bool:
        if event.node_filter and not _matches(event.node_filter, self._node):
            return False
        if not event.service_filter:
            return True
        return any(
            _matches(event.service_filter, service)
            and (not event.tag_filter or any(_matches(event.tag_filter, tag) for tag in tags))
            for service, tags in self._services(event.namespace)
        )

    def find(self, name: str) -> list[Event]:
        """Return the events with a name, or all; oldest first."""
        return [event for event in self._recent if not name or event.name == name]

    async def wait_for_event(self, seconds: float) -> None:
        """Return after the next event, or after `seconds`."""
        await self._changes.wait(seconds=seconds)


def index_of_events(events: Sequence[Event]) -> int:
    """Return the index for blocking queries: the two halves of the newest event's ID, combined."""
    if not events:
        return 1
    number = uuid.UUID(events[-1].id).int
    return (number >> 64) ^ (number & ((1 << 64) - 1))
