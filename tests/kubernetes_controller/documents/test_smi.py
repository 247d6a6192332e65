"""SMI's access rules on Kubernetes, where a controller submits old documents together with new ones."""

import pytest

from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster

GROUP = "specs.smi-spec.io/HTTPRouteGroup"
READ = "{kind: HTTPRouteGroup, name: api}"


def allow(cluster: SimulatedCluster, *rules: str) -> None:
    accounts = "destination: {kind: ServiceAccount, name: backend}, sources: [{kind: ServiceAccount, name: cart}]"
    cluster.apply("TrafficTarget", "shop/web", f"{{{accounts}, rules: [{', '.join(rules)}]}}")


async def start(*rules: str) -> SimulatedCluster:
    cluster = SimulatedCluster(is_mirrored=True)
    for name, account in (("web", "backend"), ("cart", "cart")):
        cluster.add_service(f"shop/{name}")
        cluster.add_pod(f"shop/{name}", account)
    cluster.apply(GROUP, "shop/api", "{matches: [{name: read, pathRegex: /api, methods: [GET]}]}")
    allow(cluster, *rules)
    await cluster.sync()
    return cluster


def protocol(cluster: SimulatedCluster) -> str:
    return getattr(cluster.servers.entries.get(("service-defaults", "web", "shop")), "protocol", "")


async def test_a_target_makes_the_services_of_its_account_speak_http() -> None:
    cluster = await start(READ)
    assert protocol(cluster) == "http"
    requests = ("GET /api", "GET /api/users", "GET /v2/api", "PUT /api")
    assert [cluster.may("shop/cart", "shop/web", request) for request in requests] == [True, True, False, False]


@pytest.mark.parametrize(("rules", "is_allowed"), [((), False), ((READ,), True)])
async def test_a_rule_for_udp_neither_adds_a_right_nor_takes_one(rules: tuple[str, ...], is_allowed: bool) -> None:
    cluster = await start("{kind: UDPRoute, name: dns}", *rules)
    assert cluster.may("shop/cart", "shop/web", "GET /api") == is_allowed
    assert not cluster.may("shop/cart", "shop/web", "GET /admin")
    assert "do not see UDP" in cluster.events["shop/web"]


async def test_documents_of_an_earlier_release_allow_more_only_once_they_are_changed() -> None:
    cluster = await start(READ)
    servers = cluster.servers
    servers.documents = {key: item._replace(is_corrected=False) for key, item in servers.documents.items()}
    servers.entries, servers.records, servers.is_complete = {}, {}, False
    await cluster.sync()
    assert not protocol(cluster)
    assert all("as before lictor 0.9" in cluster.events[name] for name in ("shop/api", "shop/web"))
    allow(cluster, "{kind: HTTPRouteGroup, name: api, matches: [read]}")
    await cluster.sync()
    assert protocol(cluster) == "http"
    assert cluster.may("shop/cart", "shop/web", "GET /api") and not cluster.may("shop/cart", "shop/web", "GET /api/a")
    cluster.apply(GROUP, "shop/api", "{matches: [{name: read, pathRegex: /api, methods: [GET, HEAD]}]}")
    await cluster.sync()
    assert cluster.may("shop/cart", "shop/web", "GET /api/a")
