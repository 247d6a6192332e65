"""User events received from other members."""

import uuid

import msgpack
import pytest

from agent.cluster.events import Event, Events, decode, index_of_events
from gossip.core import UserEvent


def gossiped(payload: bytes, name: str = "consul:event:deploy") -> UserEvent:
    return UserEvent(name, payload, 7, False)


@pytest.mark.parametrize(
    "body",
    [
        {"ID": "x", "n": "deploy"},
        {"ID": "", "n": "deploy"},
        {"ID": 7, "n": "deploy"},
        {"n": "deploy"},
        {"ID": str(uuid.uuid4())},
        ["ID"],
        {"ID": str(uuid.uuid4()), "n": "deploy", "v": "x"},
    ],
)
async def test_invalid_events_are_dropped(body: object) -> None:
    events = Events("node1", list)
    events.on_gossip(gossiped(msgpack.packb(body)))
    assert events.find("") == []


async def test_an_event_arrives_unchanged() -> None:
    sent = Event(str(uuid.uuid4()), "deploy", b"\xff\x00")
    assert decode(gossiped(b"\xc1")) is None
    events = Events("node1", list)
    events.on_gossip(gossiped(sent.encode()))
    found = events.find("deploy")
    assert [(one.id, one.payload, one.ltime) for one in found] == [(sent.id, b"\xff\x00", 7)]
    assert index_of_events(found) > index_of_events([]) == 1


def test_a_service_filter_looks_in_the_namespace_of_its_event() -> None:
    events = Events("node1", lambda namespace: [("web", [])] if namespace == "shop" else [])
    for namespace in ("", "blog", "shop"):
        events.on_gossip(gossiped(events.make("deploy", b"", "", "web", "", namespace).encode()))
    assert [event.to_api()["Namespace"] for event in events.find("deploy")] == ["shop"]
