"""Snapshots of proxies whose services have namesakes in other namespaces."""

import re
from typing import Any

import msgspec
import pytest

from mesh.envoy.resource import CLUSTER
from mesh.snapshot.compat import compose_document, parse_snapshot
from mesh.snapshot.compose import compose
from mesh.snapshot.dependencies import Chain, NamespacesEnabled
from mesh.snapshot.draft import PodServices, Registration, Unavailable
from mesh.snapshot.parts import HttpProxy, Snapshot, TcpProxy
from model.errors import RpcError
from model.scoped_ids import ScopedID
from model.structs.catalog import NodeService
from tests.mesh.snapshot.world import TRUST, World, cluster, listener, table

ADDRESSES = {"default": "10.0.0.1", "prod": "10.0.0.2", "staging": "10.0.0.3"}
"""Where each namespace has its `db`."""


@pytest.fixture
async def world() -> World:
    made = World()
    await made.create_namespaces("prod", "staging")
    await made.sidecar("db", ADDRESSES["default"])
    for namespace in ("prod", "staging"):
        await made.sidecar(f"{namespace}/db", ADDRESSES[namespace])
    return made


def sni(namespace: str, service: str = "db") -> str:
    return f"{service}.{namespace}.dc1.internal.{TRUST}"


def upstream(port: int, namespace: str = "") -> dict[str, Any]:
    return {"DestinationName": "db", "DestinationNamespace": namespace, "LocalBindPort": port}


def addresses(snapshot: Snapshot, name: str) -> list[str]:
    return [endpoint.address for endpoint in snapshot.endpoints[name]]


async def use_http(world: World) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})


async def gateway(world: World, kind: str, namespace: str) -> NodeService:
    return await world.register("edge", "10.0.0.8", Service="edge", Kind=kind, Port=8443, Namespace=namespace)


async def test_namesakes_get_their_own_listeners_routes_clusters_and_identities(world: World) -> None:
    await use_http(world)
    upstreams = [upstream(1), upstream(2, "staging"), upstream(3, "default")]
    snapshot = await world.compose(await world.sidecar("prod/web", Upstreams=upstreams))
    assert (snapshot.namespace, snapshot.problems) == ("prod", ())
    assert snapshot.leaf.certificate.startswith("certificate of prod/web ")
    labels = {"prod": "default/prod/db", "staging": "default/staging/db", "default": "db"}
    for port, (namespace, label) in enumerate(labels.items(), 1):
        (chain,) = listener(snapshot, f"{label}:127.0.0.1:{port}").chains
        assert chain.stat_prefix == f"upstream.db.{namespace}.default.dc1"
        (route,) = table(snapshot, label).hosts[0].routes
        assert [share.cluster for share in route.clusters] == [sni(namespace)]
        assert route.retry is not None and route.retry.undelivered == (label,)
        tls = cluster(snapshot, sni(namespace)).tls
        assert tls is not None and tls.identities == (f"spiffe://{TRUST}/ns/{namespace}/dc/dc1/svc/db",)
        assert addresses(snapshot, sni(namespace)) == [ADDRESSES[namespace]]
    inbound = listener(snapshot, "public_listener").chains[0].proxy
    assert isinstance(inbound, HttpProxy) and inbound.service == "default/prod/web"


async def test_the_namespace_of_an_upstream_has_no_effect_until_namespaces_are_enabled() -> None:
    world = World()
    proxy = await world.sidecar("web", Upstreams=[upstream(1, "prod")])
    before = await world.compose(proxy)
    assert listener(before, "db:") and cluster(before, sni("default"))
    assert b"namespace" not in msgspec.json.encode(compose_document(before, "1"))
    await world.create_namespaces("prod")
    assert [item.name for item in (await world.compose(proxy)).clusters] == ["local_app", sni("prod")]


async def test_an_upstream_is_not_taken_for_default_while_the_servers_fail_to_answer() -> None:
    proxy = await World().sidecar("web", Upstreams=[upstream(1, "prod")])
    results: Any = {NamespacesEnabled("dc1"): Unavailable("rejected")}
    dependencies = compose(Registration(proxy, "10.0.0.9", "dc1"), results).dependencies
    assert [item.namespace for item in dependencies if isinstance(item, Chain)] == ["prod"]


async def test_queries_name_default_only_once_there_are_namespaces() -> None:
    dependency = Chain("db", "dc1")
    assert (dependency.args(False).namespace, dependency.args(True).namespace) == ("", "default")


async def test_the_built_in_proxy_learns_its_namespace(world: World) -> None:
    snapshot = await world.compose(await world.sidecar("prod/web"))
    assert parse_snapshot(msgspec.json.encode(compose_document(snapshot, "1"))).namespace == "prod"


async def test_failover_and_mirrors_lead_into_the_namespace_that_they_name(world: World) -> None:
    await use_http(world)
    failover = {"*": {"Targets": [{"Service": "db", "Namespace": "staging"}]}}
    await world.write(Kind="service-resolver", Name="db", Namespace="prod", Failover=failover)
    mirrors = [{"Name": "db", "Namespace": "default"}, {"Name": "audit"}]
    await world.write(
        Kind="service-router", Name="db", Namespace="prod", Routes=[{"Destination": {"Mirrors": mirrors}}]
    )
    snapshot = await world.compose(await world.sidecar("web", Upstreams=[upstream(1, "prod")]))
    members = cluster(snapshot, sni("prod")).failover
    assert [addresses(snapshot, name) for name in members] == [[ADDRESSES["prod"]], [ADDRESSES["staging"]]]
    copies = table(snapshot, "default/prod/db").hosts[0].routes[0].copies
    assert [copy.cluster for copy in copies] == [sni("default"), sni("prod", "audit")]


async def test_a_transparent_proxy_reaches_each_namesake_at_its_own_address(world: World) -> None:
    snapshot = await world.compose(await world.sidecar("prod/web", "10.0.0.5", Mode="transparent"))
    by_cluster = {
        chain.proxy.clusters[0].cluster: chain.addresses
        for chain in listener(snapshot, "outbound_listener").chains
        if isinstance(chain.proxy, TcpProxy) and chain.proxy.clusters
    }
    virtual = [by_cluster[sni(namespace)] for namespace in ADDRESSES]
    assert len(set(virtual)) == 3 and all(virtual)
    assert snapshot.problems == ()


async def test_another_namespace_cannot_take_an_address_from_the_proxys_own(world: World) -> None:
    for namespace in ("prod", "staging"):
        destination = {"Addresses": ["192.0.2.1"], "Port": 443}
        await world.write(Kind="service-defaults", Name="bank", Namespace=namespace, Destination=destination)
        await world.sidecar(f"{namespace}/cache", "10.0.0.4", TransparentProxy={"DialedDirectly": True})
    snapshot = await world.compose(await world.sidecar("staging/web", "10.0.0.5", Mode="transparent"))
    for address, service in (("192.0.2.1", "bank"), ("10.0.0.4", "cache")):
        chains = [chain for chain in listener(snapshot, "outbound_listener").chains if address in chain.addresses]
        assert {chain.stat_prefix for chain in chains} == {f"upstream.{service}.staging.default.dc1"}


async def test_namespaces_share_their_calls_unless_an_address_is_claimed_in_several(world: World) -> None:
    async def add_pod(path: str, address: str) -> None:
        proxy = await world.sidecar(path, address, TransparentProxy={"DialedDirectly": True})
        of_pod = msgspec.structs.replace(proxy, meta={"synthetic-node": "true"})
        await world.server.call(
            "Catalog.Register", node=f"node-{path}".replace("/", "-"), address=address, service=of_pod
        )

    async def find_owners(address: str) -> list[set[str]]:
        world.composed_calls.clear()
        listeners = [listener(await world.compose(proxy), "outbound_listener") for proxy in callers]
        return [
            {chain.stat_prefix.split(".")[2] for chain in x.chains if address in chain.addresses} for x in listeners
        ]

    callers = [
        await world.sidecar(f"{namespace}/web", "10.0.0.5", Mode="transparent") for namespace in ("prod", "staging")
    ]
    await add_pod("prod/cache", "10.0.0.4")
    assert await find_owners("10.0.0.4") == [{"prod"}, {"prod"}] and len(world.composed_calls) == 1
    await add_pod("staging/cache", "10.0.0.4")
    assert await find_owners("10.0.0.4") == [{"prod"}, {"staging"}] and len(world.composed_calls) == 3
    await add_pod("staging/cache", "10.0.0.6")
    assert await find_owners("10.0.0.4") == [{"prod"}, {"prod"}] and len(world.composed_calls) == 1


async def test_an_address_of_a_service_that_is_being_moved_leads_to_its_old_name(world: World) -> None:
    for path in ("cache", "prod/cache"):
        proxy = await world.sidecar(path, "10.0.0.4", TransparentProxy={"DialedDirectly": True})
        of_pod = msgspec.structs.replace(proxy, meta={"synthetic-node": "true"})
        await world.server.call("Catalog.Register", node="pods", address="10.0.0.4", service=of_pod)
    snapshot = await world.compose(await world.sidecar("staging/web", "10.0.0.5", Mode="transparent"))
    chains = [chain for chain in listener(snapshot, "outbound_listener").chains if "10.0.0.4" in chain.addresses]
    assert {chain.stat_prefix for chain in chains} == {"upstream.cache.default.default.dc1"}


async def test_a_moved_pod_with_an_upstream_still_serves_its_old_name(world: World) -> None:
    old, new = [await world.sidecar(path, Upstreams=[upstream(1, "prod")]) for path in ("web", "prod/web")]
    snapshot = await world.compose(new, PodServices(ScopedID(old.id, ""), new, (old,)))
    assert [(service.name, service.namespace) for service in snapshot.further_services] == [("web", "")]


async def test_an_extension_of_an_upstream_applies_only_to_that_namespace(world: World) -> None:
    await use_http(world)
    mirror = {"Name": "lictor/mirror", "Arguments": {"Service": "audit"}}
    await world.write(Kind="service-defaults", Name="db", Namespace="staging", EnvoyExtensions=[mirror])
    snapshot = await world.compose(await world.sidecar("prod/web", Upstreams=[upstream(1), upstream(2, "staging")]))
    routes = [(item.name, route) for item in snapshot.routes for route in item.hosts[0].routes]
    assert [(name, item.cluster) for name, route in routes for item in route.extensions] == [
        ("default/staging/db", sni("staging", "audit"))
    ]


async def test_an_authorization_service_is_that_of_the_proxys_namespace(world: World) -> None:
    arguments = {"Config": {"GrpcService": {"Target": {"Service": {"Name": "db"}}}}}
    extensions = [{"Name": "builtin/ext-authz", "Arguments": arguments}]
    proxy = await world.sidecar("prod/web", Upstreams=[upstream(2, "staging"), upstream(1)], EnvoyExtensions=extensions)
    assert [item.cluster for item in (await world.compose(proxy)).extensions] == [sni("prod")]


async def test_a_patch_applies_only_to_the_service_of_the_namespace_that_it_names(world: World) -> None:
    translate = pytest.importorskip("mesh.envoy.translate", reason="needs the extra `envoy`")
    patches = [
        {
            "ResourceFilter": {"ResourceType": "cluster", "TrafficDirection": "outbound", "Services": [service]},
            "Op": "add",
            "Path": "/alt_stat_name",
            "Value": mark,
        }
        for service, mark in (({"Name": "db"}, "own-mark"), ({"Name": "db", "Namespace": "default"}, "other-mark"))
    ]
    extensions = [{"Name": "builtin/property-override", "Arguments": {"Patches": patches}}]
    upstreams = [upstream(port, namespace) for port, namespace in enumerate(ADDRESSES, 1)]
    snapshot = await world.compose(await world.sidecar("prod/web", Upstreams=upstreams, EnvoyExtensions=extensions))
    clusters = translate.translate_snapshot(snapshot, pytest.fail)[CLUSTER]
    marks = {name: re.findall(rb"(?:own|other)-mark", clusters[sni(name)].encoded) for name in ADDRESSES}
    assert marks == {"default": [b"other-mark"], "prod": [b"own-mark"], "staging": []}


async def test_a_prepared_query_leads_to_the_identity_of_its_services_namespace(world: World) -> None:
    query = {"Name": "nearest", "Service": {"Service": "db", "Namespace": "staging"}}
    await world.server.call_wire("PreparedQuery.Apply", {"Datacenter": "dc1", "Op": "create", "Query": query})
    upstreams = [{"DestinationType": "prepared_query", "DestinationName": "nearest", "LocalBindPort": 1}]
    snapshot = await world.compose(await world.sidecar("prod/web", Upstreams=upstreams))
    tls = cluster(snapshot, "prepared_query~" + sni("default", "nearest")).tls
    assert tls is not None and tls.identities == (f"spiffe://{TRUST}/ns/staging/dc/dc1/svc/db",)


async def test_a_mesh_gateway_routes_the_services_of_all_namespaces(world: World) -> None:
    await world.write(Kind="service-resolver", Name="db", Namespace="prod", Subsets={"all": {}})
    snapshot = await world.compose(await gateway(world, "mesh-gateway", ""))
    routed = {name: addresses(snapshot, name) for name in snapshot.endpoints if ".db." in f".{name}"}
    assert routed == {
        **{sni(namespace): [address] for namespace, address in ADDRESSES.items()},
        f"all.{sni('prod')}": [ADDRESSES["prod"]],
    }


async def test_a_terminating_gateway_presents_the_certificate_of_each_namesake(world: World) -> None:
    for number, namespace in enumerate(("prod", "staging")):
        await world.register(f"old-{number}", f"10.0.1.{number}", Service="old", Port=80, Namespace=namespace)
    services = [{"Name": "old"}, {"Name": "old", "Namespace": "staging"}]
    await world.write(Kind="terminating-gateway", Name="edge", Namespace="prod", Services=services)
    snapshot = await world.compose(await gateway(world, "terminating-gateway", "prod"))
    pairs = {pair.name: pair.certificate for pair in snapshot.certificates}
    presented = {
        chain.server_names[0]: pairs[chain.tls.certificate] for chain in snapshot.listeners[0].chains if chain.tls
    }
    assert presented == {sni(name, "old"): f"certificate of {name}/old for ()" for name in ("prod", "staging")}
    assert addresses(snapshot, sni("staging", "old")) == ["10.0.1.1"]


async def test_an_ingress_gateway_has_a_host_and_dns_names_for_each_namespace(world: World) -> None:
    await use_http(world)
    services = [{"Name": "db"}, {"Name": "db", "Namespace": "prod", "MaxConnections": 7}]
    listeners = [{"Port": 8080, "Protocol": "http", "Services": services}]
    await world.write(Kind="ingress-gateway", Name="edge", TLS={"Enabled": True}, Listeners=listeners)
    snapshot = await world.compose(await gateway(world, "ingress-gateway", ""))
    hosts = {host.domains[0]: host.routes[0].clusters[0].cluster for host in table(snapshot, "8080").hosts}
    assert hosts == {"db.ingress.*": sni("default"), "db.ingress.prod.*": sni("prod")}
    assert [cluster(snapshot, sni(name)).limits.connections for name in ("default", "prod")] == [None, 7]
    assert "'*.ingress.prod.ns.consul'" in snapshot.leaf.certificate and "staging" not in snapshot.leaf.certificate


async def test_the_services_of_an_api_gateways_route_are_in_the_routes_namespace(world: World) -> None:
    await use_http(world)
    listeners = [{"Name": "web", "Port": 8080, "Protocol": "http"}]
    await world.write(Kind="api-gateway", Name="edge", Listeners=listeners)
    for namespace in ("prod", "staging"):
        await world.write(
            Kind="http-route",
            Name="db",
            Namespace=namespace,
            Parents=[{"Name": "edge", "Namespace": "default"}],
            Hostnames=[f"{namespace}.example"],
            Rules=[{"Services": [{"Name": "db"}]}],
        )
    await world.bind()
    snapshot = await world.compose(await gateway(world, "api-gateway", ""))
    hosts = {host.name: host.routes[0].clusters[0].cluster for host in table(snapshot, "8080").hosts}
    assert hosts == {"prod.example": sni("prod"), "staging.example": sni("staging")}


async def test_an_upstream_in_another_partition_does_not_lead_to_its_namesake(world: World) -> None:
    with pytest.raises(RpcError, match=r"Upstreams\[0\].DestinationPartition: admin partitions are not"):
        await world.sidecar("web", Upstreams=[{**upstream(1), "DestinationPartition": "east"}])
    proxy = await world.sidecar("web", Upstreams=[upstream(1), {**upstream(2), "DestinationPartition": "default"}])
    proxy.proxy.upstreams[0] = msgspec.structs.replace(proxy.proxy.upstreams[0], destination_partition="east")
    snapshot = await world.compose(proxy)  # As from an agent's configuration.
    assert [item.port for item in snapshot.listeners if item.upstream] == [2]
    assert snapshot.problems == ('upstream db: admin partitions are not supported: "east" must be "default"',)


async def test_requests_to_a_declared_protocol_have_no_default_timeouts_and_keep_their_version(world: World) -> None:
    caller, callee = await world.sidecar("prod/web", Upstreams=[upstream(1)]), await world.sidecar("prod/db")
    expected = {"": (0, 0, "downstream"), "http": (0, 0, "downstream"), "grpc": (None, None, "grpc")}
    for protocol, (timeout, idle_timeout, version) in expected.items():
        await world.write(
            Kind="service-defaults", Name="db", Namespace="prod", Protocol=protocol, Declared={"Protocol": "http"}
        )
        for proxy, name in ((caller, "default/prod/db"), (callee, "public_listener")):
            snapshot = await world.compose(proxy)
            (route,) = table(snapshot, name).hosts[0].routes
            assert (route.timeout, route.idle_timeout) == (timeout, idle_timeout)
            assert cluster(snapshot, route.clusters[0].cluster).protocol == version


async def test_a_caller_has_its_own_router_for_a_service_of_another_namespace(world: World) -> None:
    await use_http(world)
    routes = [{"Destination": {"Service": "db", "Namespace": "default"}}]
    await world.write(Kind="service-router", Name="own", Namespace="prod", Routes=routes)
    await world.write(
        Kind="service-defaults", Name="web", Namespace="prod", UpstreamConfig={"Routers": {"staging/db": "own"}}
    )
    snapshot = await world.compose(await world.sidecar("prod/web", Upstreams=[upstream(1), upstream(2, "staging")]))
    first = [
        table(snapshot, f"default/{name}/db").hosts[0].routes[0].clusters[0].cluster for name in ("prod", "staging")
    ]
    assert first == [sni("prod"), sni("default")]
