"""The routes of documents are bound to their gateways, or their statuses say why not."""

import pytest

from kubernetes_controller.gateways.exposure import SERVICE_TYPE
from mesh.entries.plan import key_of
from mesh.gateways.binding import bind
from mesh.lookup import bind_lookup
from model.go.time import GoTime
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster

SERVER = "{port: {number: 80, protocol: HTTP}, hosts: ['*']}"


def add_route(cluster: SimulatedCluster, destination: str) -> None:
    foreign = f"{{match: [{{uri: {{prefix: /x}}}}], route: [{{destination: {{{destination}}}}}]}}"
    routes = f"[{foreign}, {{route: [{{destination: {{host: web}}}}]}}]"
    cluster.apply("VirtualService", "shop/edge", f"{{hosts: ['*'], gateways: [edge], http: {routes}}}")


@pytest.fixture
def cluster() -> SimulatedCluster:
    cluster = SimulatedCluster(is_mirrored=True, has_gateways=True)
    for path in ("shop/web", "team/api"):
        cluster.add_service(path)
        cluster.add_pod(path)
        cluster.join_mesh(path)
    gateway = f"{{selector: {{istio: ingressgateway}}, servers: [{SERVER}]}}"
    cluster.apply("networking.istio.io/Gateway", "shop/edge", gateway, **{SERVICE_TYPE: "LoadBalancer"})
    cluster.apply("DestinationRule", "team/api", "{host: api, subsets: [{name: v1, labels: {version: v1}}]}")
    return cluster


def bind_routes(cluster: SimulatedCluster, *hidden: str) -> None:
    """Bind as the leader does, without the entries of the `hidden` services."""
    entries = cluster.servers.entries
    lookup = bind_lookup(lambda key: None if key.name in hidden else entries.get(key))
    entries.update({key_of(entry): entry for entry in bind(entries.values(), lookup, GoTime()).written})


@pytest.mark.parametrize("subset", ["", ", subset: v1"])
async def test_requests_reach_a_tcp_port_of_another_namespace(cluster: SimulatedCluster, subset: str) -> None:
    add_route(cluster, f"host: api.team.svc.cluster.local{subset}")
    await cluster.sync()
    bind_routes(cluster)
    await cluster.sync()
    assert not cluster.events
    (route,) = (entry for key, entry in cluster.servers.entries.items() if key.kind == "http-route")
    assert [rule.services[0].as_http for rule in route.rules] == [True, False]
    assert {item.status for item in route.status.conditions} == {"True"}
    assert not any(key.kind == "service-defaults" and key.namespace == "team" for key in cluster.servers.entries)


async def test_a_route_that_is_not_bound_says_so_until_it_is(cluster: SimulatedCluster) -> None:
    add_route(cluster, "host: web")
    await cluster.sync()
    bind_routes(cluster, "web")
    await cluster.sync()
    (condition,) = cluster.get("VirtualService", "shop/edge").status["conditions"]
    assert condition["status"] == "False" and "protocol does not match" in condition["message"]
    bind_routes(cluster)
    await cluster.sync()
    assert not cluster.get("VirtualService", "shop/edge").status["conditions"]
