"""Where a target leads, and what is reported about it."""

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.endpoint.v3.endpoint_pb2 import ClusterLoadAssignment

from agent.proxyless.listeners import parse_target
from mesh.envoy.resource import CLUSTER, ENDPOINTS
from mesh.snapshot.dependencies import Chain
from mesh.snapshot.draft import Unavailable
from tests.mesh.proxyless.world import register_program, translate_listener
from tests.mesh.snapshot.world import World

PORTS = [{"Name": "main", "Port": 8080, "Default": True}, {"Name": "admin", "Port": 8081}]


@pytest.fixture
async def world():
    world = World()
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "grpc"})
    return world


async def dial(world, name, **caller):
    return await translate_listener(world, await register_program(world, "web", **caller), name)


def list_localities(result):
    assignments = (
        ClusterLoadAssignment.FromString(x) for (kind, _), x in result.resources.items() if kind == ENDPOINTS
    )
    return [
        (group.load_balancing_weight.value, [x.endpoint.address.socket_address.port_value for x in group.lb_endpoints])
        for assignment in assignments
        for group in assignment.endpoints
    ]


def in_pod(namespace):
    return {"k8s-namespace": namespace, "k8s-workload": "app"}


@pytest.mark.parametrize("name", ["", "*", "a/b", "api:http", "api:70000", "www.example.com", "n1.node.consul", "ü"])
def test_other_names_are_refused(name):
    with pytest.raises(ValueError, match=r"dial NAME|not a port"):
        parse_target(name, ["consul"])


async def test_weights_become_localities_and_an_address_appears_once(world):
    for name, port, weight in (("a", 1, 1), ("b", 2, 1), ("c", 3, 5), ("twin", 3, 5)):
        address = "::ffff:10.0.0.1" if name == "twin" else ""
        await register_program(world, "api", ID=name, Address=address, Port=port, Weights={"Passing": weight})
    result = await dial(world, "api.service.consul")
    assert (list_localities(result), result.problems) == ([(2, [1, 2]), (5, [3])], ())


async def test_a_named_port_never_leads_to_the_default_port_of_a_sidecar(world):
    await register_program(world, "api", "10.0.0.2", Ports=PORTS)
    await world.sidecar("api", LocalServicePorts=PORTS)
    assert list_localities(await dial(world, "api:8080")) == [(2, [21000, 8080])]
    result = await dial(world, "api:8081")
    assert list_localities(result) == [(1, [8081])]
    assert result.problems == ("part of api gets no calls: gRPC cannot name a port to a proxy",)


async def test_a_name_in_another_namespace_does_not_lead_to_a_namesake(world):
    await register_program(world, "api", Meta=in_pod("shop"))
    assert list_localities(await dial(world, "api.shop.svc.cluster.local")) == [(1, [8080])]
    for name in ("api.staging.svc.cluster.local", "api.service.staging.ns.consul"):
        result = await dial(world, name)
        assert not list_localities(result) and result.problems[0].startswith("calls fail: ")


async def test_names_of_kubernetes_are_mirrored_as_the_caller_is(world):
    await world.create_namespaces("k8s-shop", "k8s-front")
    await register_program(world, "api", Namespace="k8s-shop", Meta=in_pod("shop"))
    assert list_localities(await dial(world, "api.shop", Namespace="k8s-front", Meta=in_pod("front"))) == [(1, [8080])]


async def test_every_cluster_of_a_failover_has_tls(world):
    await world.write(Kind="service-resolver", Name="api", Failover={"*": {"Service": "spare"}})
    clusters = [
        Cluster.FromString(x) for (kind, _), x in (await dial(world, "api")).resources.items() if kind == CLUSTER
    ]
    assert [cluster.HasField("transport_socket") for cluster in clusters] == [True] * 3


async def test_settings_without_an_effect_are_reported(world):
    await register_program(world, "api")
    central = {"Defaults": {"PassiveHealthCheck": {"MaxFailures": 3}, "Limits": {"MaxConcurrentRequests": 7}}}
    await world.write(Kind="service-defaults", Name="web", UpstreamConfig=central)
    await world.write(Kind="service-resolver", Name="api", LoadBalancer={"Policy": "least_request"})
    destination = {"PrefixRewrite": "/b", "NumRetries": 9, "RetryOn": ["5xx", "retriable-4xx"]}
    routes = [
        {"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": destination},
        {"Match": {"HTTP": {"Header": [{"Name": "key-bin", "Present": True}]}}},
    ]
    await world.write(Kind="service-router", Name="api", Routes=routes)

    result = await dial(world, "api")

    assert result.problems == (
        "a route's rewrite of the path has no effect",
        "retries on retriable-4xx have no effect",
        "gRPC retries a call at most 4 times",
        "gRPC cannot match the header key-bin, so its route is skipped",
        "the balancer least_request of api has no effect",
        "the ejection after consecutive failures of api has no effect",
    )
    (cluster,) = (Cluster.FromString(item) for (kind, _), item in result.resources.items() if kind == CLUSTER)
    assert cluster.circuit_breakers.thresholds[0].max_requests.value == 7


@pytest.mark.parametrize(("protocol", "alpn"), [("tcp", ()), ("http", ()), ("grpc", ("h2",))])
async def test_the_built_in_proxy_selects_h2_only_for_services_that_speak_it(protocol, alpn):
    world = World()
    world.reads_http = False
    snapshot = await world.compose(await world.sidecar("db", Config={"protocol": protocol}))
    assert snapshot.listeners[0].chains[0].tls.alpn == alpn


async def test_two_failovers_share_no_cluster(world):
    for name in ("api", "next"):
        await world.write(Kind="service-resolver", Name=name, Failover={"*": {"Service": "spare"}})
    await world.write(Kind="service-splitter", Name="api", Splits=[{"Weight": 50}, {"Weight": 50, "Service": "next"}])
    assert sum(kind == CLUSTER and "spare" in name for kind, name in (await dial(world, "api")).resources) == 2


async def test_a_typo_and_a_missing_permission_are_reported(world):
    class Refusing(World):
        async def answer(self, dependency):
            is_refused = isinstance(dependency, Chain)
            return Unavailable(f"{dependency}: Permission denied") if is_refused else await super().answer(dependency)

    assert (await dial(world, "apj")).problems == ("apj has no healthy instance in the mesh",)
    assert (await dial(Refusing(), "api")).problems == (
        "calls fail: the token of its command may not read default/api",
    )
