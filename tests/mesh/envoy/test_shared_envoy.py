"""Resources of several proxies in one Envoy."""

from collections.abc import Callable, Mapping
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from envoy.config.cluster.v3 import cluster_pb2
from envoy.config.listener.v3 import listener_pb2
from envoy.service.discovery.v3 import discovery_pb2

from mesh.envoy.messages import encode_resource
from mesh.envoy.resource import CLUSTER, LISTENER, ORDER, Resource, Resources
from mesh.envoy.shared_envoy import HostResources, rename_resources
from mesh.pod_proxies import Network
from mesh.snapshot.parts import tunnel_protocol


def proxy(upstream: str, port: int) -> Resources:
    """A proxy that listens for calls to an upstream."""
    address = {"socket_address": {"address": "127.0.0.1", "port_value": port}}
    name = f"{upstream}:127.0.0.1:{port}"
    listener = encode_resource(name, listener_pb2.Listener(name=name, address=address))
    cluster = encode_resource("local_app", cluster_pb2.Cluster(name="local_app"))
    return {**{kind: {} for kind in ORDER}, CLUSTER: {"local_app": cluster}, LISTENER: {name: listener}}


def in_one(proxies: Mapping[str, Resources], problem: Callable[[str], None]) -> Resources:
    """The resources of some proxies for one Envoy."""
    hosted = HostResources(problem)
    for proxy_id, one in proxies.items():
        hosted.add(proxy_id, rename_resources(proxy_id, one))
    return hosted.resources()


def test_the_first_proxy_wins_a_contested_address() -> None:
    problems: list[str] = []
    found = in_one({"blog": proxy("web", 5000), "shop": proxy("db", 5000), "till": proxy("db", 5001)}, problems.append)
    assert list(found[LISTENER]) == ["web:127.0.0.1:5000", "db:127.0.0.1:5001"]
    assert list(found[CLUSTER]) == ["blog~local_app", "shop~local_app", "till~local_app"]
    assert problems == ["db:127.0.0.1:5000 of shop is left out: blog listens there"]


def test_no_proxy_gets_what_belongs_to_another_with_a_similar_id() -> None:
    problems: list[str] = []
    found = in_one({"web.1": proxy("db", 5000), "web_1": proxy("db", 5001)}, problems.append)
    assert list(found[LISTENER]) == ["db:127.0.0.1:5000"]
    assert problems == ["web_1 is left out: web.1 has the same names"]


def test_proxies_in_networks_of_their_own_may_have_the_same_addresses() -> None:
    problems: list[str] = []
    hosted = HostResources(problems.append)
    for name in ("shop-1", "shop-2"):
        network = Network(f"/run/netns/{name}", ipv6=name == "shop-2")
        hosted.add(name, rename_resources(name, proxy("web", 5000), network))
    found = hosted.resources()
    assert list(found[LISTENER]) == ["shop-1~web:127.0.0.1:5000", "shop-2~web:127.0.0.1:5000"] and not problems
    listener = listener_pb2.Listener()
    assert body(found[LISTENER]["shop-2~web:127.0.0.1:5000"]).Unpack(listener)
    assert listener.name == "shop-2~web:127.0.0.1:5000"
    assert listener.address.socket_address.network_namespace_filepath == "/run/netns/shop-2"
    cluster = cluster_pb2.Cluster()
    assert body(found[CLUSTER]["shop-2~local_app"]).Unpack(cluster)
    sources = cluster.upstream_bind_config
    places = [sources.source_address, *(one.address for one in sources.extra_source_addresses)]
    assert [(one.address, one.network_namespace_filepath) for one in places] == [
        ("0.0.0.0", "/run/netns/shop-2"),
        ("::", "/run/netns/shop-2"),
    ]
    # A restarted Pod has a different network.
    hosted.add("shop-2", rename_resources("shop-2", proxy("web", 5000), Network("/run/netns/shop-3")))
    assert body(hosted.resources()[CLUSTER]["shop-2~local_app"]).Unpack(cluster)
    assert cluster.upstream_bind_config.source_address.network_namespace_filepath == "/run/netns/shop-3"


def test_no_datagrams_for_a_pod_reach_its_node() -> None:
    chains = [{"name": "tcp"}, {"name": "udp", "filter_chain_match": {"application_protocols": [tunnel_protocol("")]}}]
    public = encode_resource("public", listener_pb2.Listener(name="public", filter_chains=chains))
    resources = {**proxy("web", 5000), LISTENER: {"public": public}}
    for network, names in ((None, ["tcp", "udp"]), (Network("/run/netns/dns"), ["tcp"])):
        (renamed,) = rename_resources("dns", resources, network).renamed[LISTENER].values()
        assert [chain.name for chain in listener_pb2.Listener.FromString(body(renamed).value).filter_chains] == names


def body(resource: Resource) -> Any:
    return discovery_pb2.Resource.FromString(resource.encoded).resource


def test_a_change_leaves_other_proxies_alone_and_is_reported_once() -> None:
    problems: list[str] = []
    hosted = HostResources(problems.append)
    for name in ("blog", "shop"):
        hosted.add(name, rename_resources(name, proxy("web", 5000)))
    before = hosted.resources()
    till = rename_resources("till", proxy("db", 5001))
    assert [hosted.add("till", till) for _ in range(3)] == [True, False, False]
    for _ in range(3):
        after = hosted.resources()
    assert problems == ["web:127.0.0.1:5000 of shop is left out: blog listens there"]
    assert after[LISTENER]["web:127.0.0.1:5000"] is before[LISTENER]["web:127.0.0.1:5000"]
    hosted.retain(("shop", "till"))
    assert list(hosted.resources()[CLUSTER]) == ["shop~local_app", "till~local_app"]
    hosted.add("blog", rename_resources("blog", proxy("web", 5000)))
    hosted.resources()
    assert len(problems) == 2, "it was well in between"
