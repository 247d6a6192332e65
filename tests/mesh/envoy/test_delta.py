"""Delta subscriptions: single exchanges, and random ones with a fake Envoy that is as strict as the real one."""

import random
import tracemalloc
from collections.abc import Iterable, Mapping

import pytest
from envoy.extensions.filters.http.wasm.v3.wasm_pb2 import Wasm

from mesh.envoy.delta.messages import Request, Response
from mesh.envoy.delta.stream import DeltaStream
from mesh.envoy.extensions.plugins import _encode_with_module
from mesh.envoy.resource import (
    CLUSTER,
    ENDPOINTS,
    FILTER,
    LISTENER,
    ORDER,
    ROUTES,
    SECRET,
    Layers,
    Resource,
    Resources,
    SharedResources,
)
from mesh.wasm.references import Module
from tests.support.sampling import sample_size

discovery_pb2 = pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
SOURCE = tracemalloc.Filter(True, "*/mesh/envoy/delta/*")
SHORT = {kind: kind.rpartition(".")[2] for kind in ORDER}


def resource(name: str, version: str = "1") -> Resource:
    whole = discovery_pb2.Resource(name=name, version=version)
    return Resource(name, version, whole.SerializeToString())


def target(**kinds: Iterable[str]) -> Resources:
    """Resources as `web=1` or `web`, by short names of their kinds."""
    found: dict[str, dict[str, Resource]] = {kind: {} for kind in ORDER}
    by_name = {"clusters": CLUSTER, "endpoints": ENDPOINTS, "listeners": LISTENER, "routes": ROUTES, "secrets": SECRET}
    by_name["filters"] = FILTER
    for kind, ones in kinds.items():
        for one in ones:
            name, _, version = one.partition("=")
            found[by_name[kind]][name] = resource(name, version or "1")
    return found


def said(responses: list[Response]) -> list[str]:
    """Responses in words, such as `Cluster web=1 -db`."""
    return [
        " ".join((SHORT[one.kind], *(f"{r.name}={r.version}" for r in one.resources), *(f"-{n}" for n in one.removed)))
        for one in responses
    ]


def acknowledge(stream: DeltaStream, responses: list[Response]) -> list[Response]:
    """Acknowledge all responses, and return what is sent next."""
    for one in responses:
        stream.receive(Request(one.kind, nonce=one.nonce))
    return stream.responses()


def test_an_empty_target_gets_an_empty_response() -> None:
    made = DeltaStream("a")
    made.set_target(target())
    made.receive(Request(CLUSTER))
    nothing = made.responses()
    assert said(nothing) == ["Cluster"], "else it would wait for clusters and never begin"
    assert acknowledge(made, nothing) == []
    made.receive(Request(LISTENER))
    assert said(made.responses()) == ["Listener"]


PLACEHOLDER = resource("p", "0")._replace(is_placeholder=True, comes_alone=True)
MODULE = _encode_with_module("p", Wasm(), Module("digest", b"code"))._replace(version="1")


@pytest.mark.parametrize(
    ("known", "wanted", "expected"),
    [
        ({}, PLACEHOLDER, ["TypedExtensionConfig p=0"]),
        ({"p": "1"}, PLACEHOLDER, []),
        ({"p": "1"}, MODULE, []),
        ({"p": "0"}, MODULE, ["TypedExtensionConfig p=1"]),
    ],
)
def test_envoy_keeps_its_module_after_a_reconnect(known: dict[str, str], wanted: Resource, expected: list[str]) -> None:
    made = DeltaStream("a")
    made.set_target({**target(), FILTER: {"p": wanted}})
    made.receive(Request(FILTER, ("p",), known=known))
    assert said(sent := made.responses()) == expected
    assert acknowledge(made, sent) == []
    made.receive(Request(FILTER, ("p",)))
    assert said(made.responses()) == [f"TypedExtensionConfig p={wanted.version}"], "it has dropped what it asks for"


@pytest.fixture
def stream() -> DeltaStream:
    """An Envoy that has `web` with its endpoints, one listener and its routes."""
    made = DeltaStream("a")
    made.set_target(target(clusters=["web"], endpoints=["web"], listeners=["in"], routes=["r"]))
    made.receive(Request(CLUSTER))
    first = made.responses()
    assert said(first) == ["Cluster web=1"]
    made.receive(Request(ENDPOINTS, ("web",)))
    second = made.responses()
    assert said(second) == ["ClusterLoadAssignment web=1"]
    assert acknowledge(made, second + first) == []
    made.receive(Request(LISTENER))
    third = made.responses()
    assert said(third) == ["Listener in=1"]
    made.receive(Request(ROUTES, ("r",)))
    fourth = made.responses()
    assert said(fourth) == ["RouteConfiguration r=1"]
    assert acknowledge(made, third + fourth) == []
    assert not made.is_waiting
    return made


def test_endpoints_are_answered_while_the_clusters_are_not_acknowledged(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web", "db"], endpoints=["web", "db"], listeners=["in"], routes=["r=2"]))
    clusters = stream.responses()
    assert said(clusters) == ["Cluster db=1"]
    stream.receive(Request(ENDPOINTS, ("db",)))
    assert said(stream.responses()) == ["ClusterLoadAssignment db=1"]
    assert said(acknowledge(stream, clusters)) == ["RouteConfiguration r=2"]


def test_clusters_that_lead_to_others_come_after_them(stream: DeltaStream) -> None:
    members = ["first", "second"]
    wanted = target(clusters=["web=2", *members], endpoints=members, listeners=["in"], routes=["r"])
    leading = wanted[CLUSTER]["web"]._replace(comes_last=True)
    stream.set_target({**wanted, CLUSTER: {**wanted[CLUSTER], "web": leading}})
    first = stream.responses()
    assert said(first) == ["Cluster first=1 second=1"]
    stream.receive(Request(ENDPOINTS, ("first", "second")))
    assert said(stream.responses()) == ["ClusterLoadAssignment first=1 second=1"]
    assert said(acknowledge(stream, first))[0] == "Cluster web=2"


def test_an_internal_listener_exists_for_as_long_as_a_chain_leads_to_it(stream: DeltaStream) -> None:
    internal, common = "pod~detection_destinations:80", {"clusters": ["web"], "endpoints": ["web"]}
    stream.set_target(target(**common, listeners=["in=2", internal], routes=["r", "hosts"]))
    first = stream.responses()
    assert said(first) == [f"Listener {internal}=1"]
    stream.receive(Request(ROUTES, ("hosts",)))
    then = acknowledge(stream, first)
    assert said(then) == ["RouteConfiguration hosts=1", "Listener in=2"]
    acknowledge(stream, then)
    stream.set_target(target(**common, listeners=["in=3"], routes=["r"]))
    first = stream.responses()
    assert said(first) == ["Listener in=3"]
    assert said(acknowledge(stream, first)) == [f"Listener -{internal}"]


def test_a_cluster_waits_for_endpoints_that_changed_while_unreferenced(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["all"], endpoints=["all"], listeners=["in"], routes=["r=2"]))
    clusters = stream.responses()
    stream.receive(Request(ENDPOINTS, ("all",)))
    assert said(acknowledge(stream, clusters + stream.responses())) == ["RouteConfiguration r=2"]
    members = target(clusters=["all=2", "web"], endpoints=["web=2"], listeners=["in"], routes=["r=2"])
    leading = members[CLUSTER]["all"]._replace(comes_last=True)
    stream.set_target({**members, CLUSTER: {**members[CLUSTER], "all": leading}})
    endpoints = stream.responses()
    assert said(endpoints) == ["ClusterLoadAssignment web=2"]
    assert said(acknowledge(stream, endpoints))[0] == "Cluster all=2"


def test_routes_wait_for_changed_endpoints_that_others_hold_up(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web"], endpoints=["web=2"], listeners=["in"], routes=["r"]))
    endpoints = stream.responses()
    stream.set_target(target(clusters=["web"], endpoints=["web=3"], listeners=["in"], routes=["r=2"]))
    assert stream.responses() == []
    assert said(acknowledge(stream, endpoints)) == ["ClusterLoadAssignment web=3", "RouteConfiguration r=2"]


def test_after_a_reconnect_clusters_get_endpoints_before_they_are_used() -> None:
    stream = DeltaStream("b")
    wanted = target(clusters=["web", "first"], endpoints=["first"], listeners=["in=2"])
    leading = wanted[CLUSTER]["web"]._replace(comes_last=True)
    stream.set_target({**wanted, CLUSTER: {**wanted[CLUSTER], "web": leading}})
    stream.receive(Request(CLUSTER, known={"first": "1"}))
    stream.receive(Request(LISTENER, known={"in": "1"}))
    assert stream.responses() == []
    assert stream.is_waiting
    stream.receive(Request(ENDPOINTS, ("first",), known={"first": "1"}))
    endpoints = stream.responses()
    assert said(endpoints) == ["ClusterLoadAssignment first=1"]
    clusters = acknowledge(stream, endpoints)
    assert said(clusters) == ["Cluster web=1"]
    assert said(acknowledge(stream, clusters)) == ["Listener in=2"]


def test_a_reconnecting_envoy_keeps_resources_that_are_still_undecided() -> None:
    stream = DeltaStream("b")
    some = target(clusters=["web"], endpoints=["web"], listeners=["web"])
    stream.set_target(some, lambda name: name == "db")
    both = {"web": "1", "db": "1"}
    stream.receive(Request(CLUSTER, known=both))
    stream.receive(Request(ENDPOINTS, ("db", "web"), known=both))
    stream.receive(Request(LISTENER, known=both))
    endpoints = stream.responses()
    assert said(endpoints) == ["ClusterLoadAssignment web=1"]
    assert acknowledge(stream, endpoints) == [] and not stream.is_waiting
    stream.handle_idle()
    assert stream.responses() == []
    stream.set_target(target(clusters=["web", "db"], endpoints=["web", "db"], listeners=["web", "db=2"]))
    now = stream.responses()
    assert said(now) == ["ClusterLoadAssignment db=1", "Listener db=2"], "it has asked for the endpoints"
    assert acknowledge(stream, now) == []
    stream.set_target(some)
    assert said(stream.responses()) == ["Listener -db"] and stream.is_waiting


def test_a_cluster_keeps_its_endpoints_until_it_is_removed(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web=2"], endpoints=["web"], listeners=["in"], routes=["r"]))
    assert said(stream.responses()) == ["Cluster web=2", "ClusterLoadAssignment web=1"]
    stream.set_target(target(clusters=["v1"], endpoints=["v1"], listeners=["in"], routes=["r=2"]))
    stream.receive(Request(ENDPOINTS, ("web",)))
    assert said(stream.responses()) == ["ClusterLoadAssignment web=1"], "requests still go to it"


def test_a_cluster_keeps_its_endpoints_until_it_no_longer_needs_any(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web=2"], endpoints=["web"], listeners=["in"], routes=["r"]))
    changed = stream.responses()
    members = target(clusters=["web=3", "first"], endpoints=["first"], listeners=["in"], routes=["r"])
    leading = members[CLUSTER]["web"]._replace(comes_last=True)
    stream.set_target({**members, CLUSTER: {**members[CLUSTER], "web": leading}})
    stream.receive(Request(ENDPOINTS, ("web",)))
    again = stream.responses()
    assert said(again) == ["ClusterLoadAssignment web=1"], "requests still go to it"
    first = acknowledge(stream, changed + again)
    assert said(first) == ["Cluster first=1"]
    stream.receive(Request(ENDPOINTS, ("first",)))
    assert said(acknowledge(stream, first + stream.responses()))[0] == "Cluster web=3"


def test_clusters_are_removed_once_nothing_references_them(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["api"], endpoints=["api"], listeners=["in"], routes=["r=2"]))
    clusters = stream.responses()
    stream.receive(Request(ENDPOINTS, ("api",)))
    endpoints = stream.responses()
    routes = acknowledge(stream, clusters + endpoints)
    assert said(routes) == ["RouteConfiguration r=2"]
    assert acknowledge(stream, routes) == []
    assert stream.is_waiting
    stream.handle_idle()
    assert said(stream.responses()) == ["Cluster -web"]


def test_endpoints_follow_each_change_of_their_cluster(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web=2"], endpoints=["web"], listeners=["in"], routes=["r"]))
    assert said(stream.responses()) == ["Cluster web=2", "ClusterLoadAssignment web=1"]


def test_resubscribing_gets_a_new_response(stream: DeltaStream) -> None:
    stream.receive(Request(ENDPOINTS, ("web", "gone")))
    assert said(stream.responses()) == ["ClusterLoadAssignment web=1 -gone"]


def test_after_a_reconnect_only_what_differs_is_sent() -> None:
    stream = DeltaStream("b")
    stream.set_target(target(clusters=["web", "db=2"], endpoints=["web", "db"], listeners=["in"]))
    stream.receive(Request(CLUSTER, known={"web": "1", "db": "1", "old": "1"}, nonce="a7"))
    clusters = stream.responses()
    assert said(clusters) == ["Cluster db=2"]
    stream.receive(Request(ENDPOINTS, ("web", "db", "old"), known={"web": "1"}))
    endpoints = stream.responses()
    assert said(endpoints) == ["ClusterLoadAssignment db=1 web=1 -old"]
    stream.receive(Request(LISTENER, known={"in": "1", "out": "1"}))
    listeners = acknowledge(stream, clusters + endpoints)
    assert said(listeners) == ["Listener -out"]
    assert acknowledge(stream, listeners) == []
    stream.handle_idle()
    assert said(stream.responses()) == ["Cluster -old"]


def test_an_envoy_that_forgets_to_ask_for_clusters_gets_them() -> None:
    stream = DeltaStream("b")
    stream.set_target(target(clusters=["web"], endpoints=["web"], listeners=["in"]))
    stream.receive(Request(ENDPOINTS, ("web",)))
    assert said(stream.responses()) == ["ClusterLoadAssignment web=1"]
    assert stream.is_waiting
    stream.handle_idle()
    assert said(stream.responses())[:1] == ["Cluster web=1"]


def test_a_cluster_whose_endpoints_are_never_requested_is_resent(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web", "db"], endpoints=["web", "db"], listeners=["in"], routes=["r=2"]))
    assert said(stream.responses()) == ["Cluster db=1"]
    stream.handle_idle()
    again = stream.responses()
    assert said(again) == ["Cluster -db"]
    assert said(acknowledge(stream, again)) == ["Cluster db=1"]


def test_routes_never_require_what_a_filter_does_not_verify(stream: DeltaStream) -> None:
    def offer(version: int) -> Resources:
        filters, routes = [f"jwt={version}"], [f"r={version}"]
        wanted = target(clusters=["web"], endpoints=["web"], listeners=["in"], filters=filters, routes=routes)
        stream.set_target(wanted)
        return wanted

    offer(1)
    stream.receive(Request(FILTER, ("jwt",)))
    assert acknowledge(stream, stream.responses()) == []
    offer(2)
    verifying, routes = both = stream.responses()
    assert said(both) == ["TypedExtensionConfig jwt=2", "RouteConfiguration r=2"]
    offer(3)
    assert acknowledge(stream, [routes]) == []
    both = acknowledge(stream, [verifying])
    assert said(both) == ["TypedExtensionConfig jwt=3", "RouteConfiguration r=3"]
    assert acknowledge(stream, both) == []
    wanted = offer(4)
    empty = wanted[FILTER]["jwt"]._replace(comes_last=True)
    stream.set_target({**wanted, FILTER: {"jwt": empty}})
    first = stream.responses()
    assert said(first) == ["RouteConfiguration r=4"]
    assert said(acknowledge(stream, first)) == ["TypedExtensionConfig jwt=4"]


def test_a_refusal_is_shown_and_not_repeated(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web"], endpoints=["web"], listeners=["in=2"], routes=["r"]))
    [response] = stream.responses()
    stream.receive(Request(LISTENER, nonce="z99", problem="of another time"))
    assert stream.problems == {}
    stream.receive(Request(LISTENER, nonce=response.nonce, problem="port taken"))
    assert stream.problems == {LISTENER: "port taken"}
    assert stream.responses() == []
    stream.set_target(target(clusters=["web"], endpoints=["web"], listeners=["in=3"], routes=["r"]))
    following = stream.responses()
    assert said(following) == ["Listener in=3"]
    acknowledge(stream, following)
    assert stream.problems == {}


def refuse(stream: DeltaStream, responses: list[Response], problem: str = "no") -> list[Response]:
    """Reject all responses, and return what is sent next."""
    for one in responses:
        stream.receive(Request(one.kind, nonce=one.nonce, problem=problem))
    return stream.responses()


def test_a_rejected_resource_is_retried_when_something_else_changes(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web"], endpoints=["web"], listeners=["in=2"], routes=["r"]))
    assert refuse(stream, stream.responses(), "it names a secret that is invalid") == []
    stream.set_target(target(clusters=["web"], endpoints=["web=2"], listeners=["in=2"], routes=["r"]))
    endpoints = stream.responses()
    assert said(endpoints) == ["ClusterLoadAssignment web=2"], "instances come and go, and are no reason"
    assert acknowledge(stream, endpoints) == []
    stream.set_target(
        target(clusters=["web"], endpoints=["web=2"], listeners=["in=2"], routes=["r"], secrets=["leaf=2"])
    )
    again = stream.responses()
    assert said(again) == ["Listener in=2"]
    acknowledge(stream, again)
    assert not stream.problems and not stream.has_rejections and not stream.is_waiting


def test_a_rejected_resource_is_retried_with_backoff(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web"], endpoints=["web"], listeners=["in=2"], routes=["r"]))
    assert refuse(stream, stream.responses()) == []
    tries = []
    for tick in range(1, 32):
        assert stream.has_rejections
        stream.retry()
        if found := stream.responses():
            tries.append(tick)
            assert said(found) == ["Listener in=2"] and refuse(stream, found) == []
    assert tries == [2, 6, 14, 30]
    stream.set_target(target(clusters=["web"], endpoints=["web"], routes=["r"]))
    gone = stream.responses()
    assert said(gone) == ["Listener -in"]  # An earlier one may still be there.
    acknowledge(stream, gone)
    assert not stream.problems and not stream.has_rejections and not stream.is_waiting


def test_a_rejection_is_shown_until_that_resource_is_accepted(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web"], endpoints=["web"], listeners=["in=2"], routes=["r"]))
    assert refuse(stream, stream.responses()) == []
    stream.receive(Request(ROUTES, ("other",)))
    acknowledge(stream, stream.responses())
    assert stream.problems == {LISTENER: "no"}


def test_a_refusal_counts_when_more_was_sent_before_it_came(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web"], endpoints=["web"], listeners=["in"], routes=["r=2", "s"]))
    first = stream.responses()
    stream.receive(Request(ROUTES, ("s",)))
    second = stream.responses()
    assert (said(first), said(second)) == (["RouteConfiguration r=2"], ["RouteConfiguration s=1"])
    refuse(stream, first)
    assert acknowledge(stream, second) == [] and stream.problems == {ROUTES: "no"}
    stream.retry()
    stream.retry()
    assert said(stream.responses()) == ["RouteConfiguration r=2"]


def test_a_rejected_resource_can_be_removed_and_added_back_unchanged(stream: DeltaStream) -> None:
    refused = target(clusters=["web"], endpoints=["web"], listeners=["in=2"], routes=["r"])
    stream.set_target(refused)
    assert refuse(stream, stream.responses()) == []
    stream.set_target(target(clusters=["web"], endpoints=["web"], routes=["r"]))
    stream.set_target(refused)
    assert said(stream.responses()) == ["Listener in=2"]


def test_rejecting_an_obsolete_resource_is_not_a_problem(stream: DeltaStream) -> None:
    stream.set_target(target(clusters=["web"], endpoints=["web"], listeners=["in"], routes=["r=2"]))
    late = stream.responses()
    stream.receive(Request(ROUTES, unsubscribe=("r",)))
    assert refuse(stream, late) == [] and not stream.has_rejections and not stream.problems


def test_after_a_reconnect_envoy_gets_what_it_refused() -> None:
    stream = DeltaStream("b")
    stream.set_target(target(clusters=["web"], endpoints=["web"], listeners=["in=2"]))
    stream.receive(Request(CLUSTER, known={"web": "1"}))
    stream.receive(Request(ENDPOINTS, ("web",), known={"web": "1"}))
    stream.receive(Request(LISTENER, known={"in": "1"}))
    assert said(acknowledge(stream, stream.responses())) == ["Listener in=2"]


def test_a_response_matches_protobufs_encoding() -> None:
    long = resource("x" * 300)
    ours = Response(CLUSTER, (long, resource("b")), ("c", "d"), "n1").encode()
    theirs = discovery_pb2.DeltaDiscoveryResponse.FromString(b"".join(ours))
    assert [one.name for one in theirs.resources] == ["x" * 300, "b"]
    assert (theirs.type_url, theirs.nonce, list(theirs.removed_resources)) == (CLUSTER, "n1", ["c", "d"])


class ParticularEnvoy:
    """Acknowledges clusters only once they have endpoints, and knows when a request would fail."""

    def __init__(self) -> None:
        self.has: dict[str, dict[str, str]] = {kind: {} for kind in ORDER}
        self.warming: set[str] = set()
        self.held: Response | None = None
        self.requests: list[Request] = []

    def connect(self) -> None:
        self.held = None
        self.requests = [Request(CLUSTER, known=dict(self.has[CLUSTER]))]
        self.requests.append(Request(ENDPOINTS, tuple(self.has[CLUSTER]), known=dict(self.has[ENDPOINTS])))
        self.requests.append(Request(LISTENER, known=dict(self.has[LISTENER])))
        self.requests.append(Request(ROUTES, tuple(self.has[LISTENER]), known=dict(self.has[ROUTES])))

    def take(self, response: Response) -> None:
        kind, mine = response.kind, self.has[response.kind]
        new = {one.name: one.version for one in response.resources}
        if kind == ROUTES:  # It ignores routes that it no longer subscribes to.
            new = {name: version for name, version in new.items() if name in self.has[LISTENER]}
        if kind == CLUSTER:
            for name in response.removed:
                used = [route for route, version in self.has[ROUTES].items() if name in version.split(",")]
                assert not used, f"{name} is taken away while {used} name it"
                mine.pop(name, None)
                self.warming.discard(name)
            asked = [name for name, version in new.items() if mine.get(name) != version]
            mine.update(new)
            self.warming |= set(asked)
            if asked:
                self.requests.append(Request(ENDPOINTS, tuple(asked)))
            self.held = response
        else:
            mine.update(new)
            for name in response.removed:
                mine.pop(name, None)
            if kind == ENDPOINTS:
                self.warming -= set(new)
            elif kind == ROUTES:
                for version in new.values():
                    missing = [one for one in version.split(",") if one not in self.has[CLUSTER] or one in self.warming]
                    assert not missing, f"routes lead to {missing}, which cannot answer yet"
            elif kind == LISTENER:
                self.requests.append(Request(ROUTES, tuple(new), response.removed))
                for name in response.removed:
                    self.has[ROUTES].pop(name, None)
            self.requests.append(Request(kind, nonce=response.nonce))
        if self.held is not None and not self.warming:
            self.requests.append(Request(CLUSTER, nonce=self.held.nonce))
            self.held = None


@pytest.mark.parametrize("seed", range(sample_size(300)))
def test_no_request_fails_while_everything_changes(seed: int) -> None:
    """Each route's version names its clusters, so that Envoy's stand-in can tell whether they are ready."""
    dice = random.Random(seed)

    def some() -> Resources:
        clusters = dice.sample("abcdef", dice.randint(1, 6))
        listeners = dice.sample(["l1", "l2", "l3"], dice.randint(1, 3))
        routes = [f"{one}={','.join(dice.sample(clusters, dice.randint(1, len(clusters))))}" for one in listeners]
        versions = [f"{one}={dice.randint(1, 2)}" for one in clusters]
        whole = target(clusters=versions, endpoints=clusters, listeners=listeners, routes=routes)
        return {kind: in_layers(items) for kind, items in whole.items()} if seed % 2 else whole

    def in_layers(items: Mapping[str, Resource]) -> Layers:
        own = {name: item for name, item in items.items() if dice.random() < 0.3}
        hidden = {name: resource(name, "hidden") for name in own if dice.random() < 0.5}
        return Layers(own, SharedResources({name: item for name, item in items.items() if name not in own} | hidden))

    envoy, stream, wanted = ParticularEnvoy(), DeltaStream("0."), some()
    stream.set_target(wanted)
    envoy.connect()
    on_the_way: list[Response] = []
    changes = 30
    for step in range(5000):
        if changes and dice.random() < 0.1:
            changes -= 1
            wanted = some()
            stream.set_target(wanted)
            on_the_way += stream.responses()
        elif changes and dice.random() < 0.02:
            stream, on_the_way = DeltaStream(f"{step}."), []
            stream.set_target(wanted)
            envoy.connect()
        elif envoy.requests and dice.random() < 0.5:
            stream.receive(envoy.requests.pop(0))
            on_the_way += stream.responses()
        elif on_the_way:
            envoy.take(on_the_way.pop(0))
        elif not envoy.requests and stream.is_waiting:
            stream.handle_idle()
            on_the_way += stream.responses()
        elif not changes and not envoy.requests:
            break
    assert not stream.is_waiting
    for kind in (CLUSTER, LISTENER, ROUTES):
        assert envoy.has[kind] == {name: one.version for name, one in wanted[kind].items()}, SHORT[kind]


def test_a_plugin_has_a_response_to_itself(stream: DeltaStream) -> None:
    wanted = target(clusters=["web"], endpoints=["web"], listeners=["in"], filters=["jwt"], routes=["r"])
    plugins = {name: resource(name)._replace(comes_alone=True) for name in "ab"}
    stream.set_target({**wanted, FILTER: {**wanted[FILTER], **plugins}})
    stream.receive(Request(FILTER, ("a", "b", "jwt")))
    responses = stream.responses()
    for name in ("jwt", "a", "b"):
        assert said(responses) == [f"TypedExtensionConfig {name}=1"]
        responses = acknowledge(stream, responses)
    assert responses == []


def test_a_download_begins_before_a_rejection_can_end_the_wait_of_its_listener(stream: DeltaStream) -> None:
    broken, download = resource("a")._replace(comes_alone=True), resource("z")._replace(comes_alone=True)
    download = download._replace(comes_first=True)
    stream.set_target({**target(), FILTER: {"a": broken, "z": download}})
    stream.receive(Request(CLUSTER))
    stream.receive(Request(LISTENER))
    while acknowledge(stream, stream.responses()):
        pass
    stream.receive(Request(FILTER, ("a", "z")))
    responses = stream.responses()
    assert said(responses) == ["TypedExtensionConfig z=1"]
    (response,) = acknowledge(stream, responses)
    stream.receive(Request(FILTER, nonce=response.nonce, problem="no such file"))

    stream.set_target({**target(listeners=["in"]), FILTER: {"a": broken, "y": download._replace(name="y")}})
    responses = stream.responses()
    assert said(responses) == ["Listener in=1"]
    stream.receive(Request(FILTER, ("y",)))
    responses = acknowledge(stream, responses)
    assert said(responses) == ["TypedExtensionConfig y=1"]
    assert said(acknowledge(stream, responses)) == ["TypedExtensionConfig a=1"]


def test_a_stream_that_is_up_to_date_holds_nothing_for_shared_resources() -> None:
    def measure(count: int) -> int:
        names = tuple(f"s{number}" for number in range(count))
        wanted = target(clusters=names, endpoints=names)
        wanted = {kind: Layers({}, SharedResources(items)) for kind, items in wanted.items()}
        tracemalloc.start()
        made = DeltaStream("a")
        made.receive(Request(CLUSTER))
        made.set_target(wanted)
        sent = made.responses()
        made.receive(Request(ENDPOINTS, names))
        assert acknowledge(made, sent + made.responses()) == [] and not made.is_waiting
        del sent
        size = sum(item.size for item in tracemalloc.take_snapshot().filter_traces([SOURCE]).traces)
        tracemalloc.stop()
        return size

    assert measure(2000) < measure(20) + 2000 * 4  # Less than a pointer for each name.


@pytest.mark.parametrize(("kind", "awaited"), [(CLUSTER, ENDPOINTS), (LISTENER, ROUTES), (LISTENER, FILTER)])
def test_a_slow_envoy_completes_each_change_of_a_series_before_it_gets_the_next(kind: str, awaited: str) -> None:
    def with_services(names: str) -> Resources:
        return {**target(), **{item: {name: resource(name) for name in names} for item in (kind, awaited)}}

    made = DeltaStream("a")
    made.set_target(with_services("a"))
    made.receive(Request(kind))
    first = made.responses()
    made.set_target(with_services("ab"))
    made.receive(Request(awaited, ("a",)))
    assert said(acknowledge(made, first)) == [f"{SHORT[awaited]} a=1", f"{SHORT[kind]} b=1"]
