"""The state-of-the-world protocol."""

import pytest
from envoy.service.discovery.v3.discovery_pb2 import DiscoveryRequest, DiscoveryResponse

from mesh.envoy.resource import CLUSTER, ENDPOINTS, LISTENER, ROUTES
from mesh.proxyless.resources import ListenerResources
from mesh.proxyless.stream import WorldStream


def ask(stream, kind, *names, **fields):
    stream.receive(DiscoveryRequest(type_url=kind, resource_names=names, **fields))


def having(kind, name, value, fallback=None):
    return ListenerResources({(kind, name): value} if value else {}, {(kind, name): fallback} if fallback else {}, ())


def sent(stream, **listeners):
    return [[item.value for item in DiscoveryResponse.FromString(x).resources] for x in stream.responses(listeners)]


@pytest.mark.parametrize(("version", "first"), [("", [[b"A"]]), ("7", [])])
def test_a_response_waits_only_for_listeners_that_the_client_may_have(version, first):
    stream, a = WorldStream(), having(LISTENER, "a", b"A")
    ask(stream, LISTENER, "a", "b", version_info=version)
    assert sent(stream, a=a, b=None) == first
    assert sent(stream, a=a, b=having(LISTENER, "b", b"B")) == [[b"A", b"B"]]
    assert sent(stream, a=a, b=having(LISTENER, "b", b"B")) == []


def test_a_cluster_stays_until_the_client_lets_go_of_it():
    stream = WorldStream()
    ask(stream, CLUSTER, "old", "new")
    assert sent(stream, a=having(CLUSTER, "old", b"O")) == [[b"O"]]
    assert sent(stream, a=having(CLUSTER, "new", b"N")) == [[b"O", b"N"]]
    ask(stream, CLUSTER)
    ask(stream, CLUSTER, "new")
    assert sent(stream, a=having(CLUSTER, "new", b"N")) == [[b"N"]]


@pytest.mark.parametrize(("version", "expected"), [("", [[b"none"]]), ("7", [])])
def test_unknown_endpoints_replace_no_known_ones(version, expected):
    stream = WorldStream()
    ask(stream, ENDPOINTS, "c", version_info=version)
    assert sent(stream, a=having(ENDPOINTS, "c", None, b"none")) == expected


@pytest.mark.parametrize("kind", [ROUTES, LISTENER])
def test_rejected_rules_are_replaced_by_a_denial_until_they_change(kind):
    stream, rules = WorldStream(), having(kind, "s", b"odd", b"closed")
    ask(stream, kind, "s")
    assert sent(stream, s=rules) == [[b"odd"]]
    ask(stream, kind, "s", response_nonce="1", error_detail={"message": "bad\nregex"})
    assert (sent(stream, s=rules), sent(stream, s=rules)) == ([[b"closed"]], [])
    assert stream.rejections == {(kind, "s"): "bad regex"}
    assert sent(stream, s=having(kind, "s", b"good", b"closed")) == [[b"good"]]
    assert not stream.rejections


def test_a_rejected_target_does_not_close_the_server_in_the_same_response():
    stream = WorldStream()
    listeners = {"api": having(LISTENER, "api", b"A"), "server": having(LISTENER, "server", b"S", b"closed")}
    ask(stream, LISTENER, *listeners)
    sent(stream, **listeners)
    ask(stream, LISTENER, *listeners, response_nonce="1", error_detail={"message": "api: invalid"})
    assert (sent(stream, **listeners), list(stream.rejections)) == ([], [(LISTENER, "api")])


def leading_to(cluster):
    return ListenerResources({(LISTENER, "a"): f"to {cluster}".encode(), (CLUSTER, cluster): cluster.encode()}, {}, ())


@pytest.mark.parametrize("verdict", [{}, {"error_detail": {"message": "invalid"}}])
def test_nodes_library_gets_all_that_it_asks_for_before_that_is_withdrawn(verdict):
    stream, new = WorldStream(), leading_to("new")
    ask(stream, LISTENER, "a", node={"user_agent_name": "gRPC Node Pure JS"})
    assert (sent(stream, a=leading_to("old")), sent(stream, a=new)) == ([[b"to old"]], [])
    ask(stream, LISTENER, "a", response_nonce="1")
    assert sent(stream, a=new) == [[b"to old"]]
    ask(stream, CLUSTER, "old")
    ask(stream, LISTENER, "a", response_nonce="2")
    assert sent(stream, a=new) == [[b"old"]]
    ask(stream, CLUSTER, "old", response_nonce="3", **verdict)
    assert (sent(stream, a=new), sent(stream, a=new)) == ([[b"to old"]], [])
    ask(stream, LISTENER, "a", response_nonce="4")
    assert sent(stream, a=new) == [[b"to new"]]


@pytest.mark.parametrize(("library", "first"), [("gRPC Go", leading_to("old")), ("Node", having(LISTENER, "a", b"A"))])
def test_other_libraries_and_other_changes_wait_for_no_acknowledgement(library, first):
    stream = WorldStream()
    ask(stream, LISTENER, "a", node={"user_agent_name": library})
    sent(stream, a=first)
    assert sent(stream, a=leading_to("new")) == [[b"to new"]]
