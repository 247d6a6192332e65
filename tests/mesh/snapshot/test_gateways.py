"""Snapshots of ingress, terminating and mesh gateways."""

from pathlib import Path
from typing import Any

import pytest

from mesh.snapshot.dependencies import Datacenters, Dependency, Instances
from mesh.snapshot.mesh_gateways import Gateways
from mesh.snapshot.parts import Endpoint, HttpProxy, OutlierDetection, TcpProxy
from model.structs.catalog import CheckServiceNode, Node, NodeService
from model.structs.config_rpc import FederationState
from tests.agent.checks.counterparts import certificate_for_loopback
from tests.mesh.snapshot.world import TAIL, TRUST, World, cluster, listener, table


@pytest.fixture
def world() -> World:
    return World()


WEB = {"Name": "web"}


async def gateway(world: World, kind: str, **service: Any) -> NodeService:
    return await world.register("edge", "10.0.0.1", Service="gw", Kind=kind, Port=8443, **service)


async def test_an_ingress_gateway_routes_by_host(world: World) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await world.write(Kind="service-defaults", Name="db", Protocol="tcp")
    services = [
        {"Name": "web", "MaxConnections": -1},
        {"Name": "shop", "Hosts": ["shop.example"], "RequestHeaders": {"Set": {"x": "1"}}},
    ]
    http = {"Port": 80, "Protocol": "http", "Services": services}
    health = {"Interval": "2s", "MaxFailures": 9, "MaxEjectionPercent": 30}
    db = {"Name": "db", "MaxConnections": 7, "PassiveHealthCheck": {"MaxFailures": 3, "MaxEjectionPercent": 40}}
    tcp = {"Port": 81, "Protocol": "tcp", "Services": [db]}
    defaults = {"PassiveHealthCheck": health}
    await world.write(Kind="ingress-gateway", Name="gw", Listeners=[http, tcp], Defaults=defaults)
    found = await world.compose(await gateway(world, "ingress-gateway"))
    hosts = {host.name: host for host in table(found, "80").hosts}
    assert hosts["web"].domains == ("web.ingress.*", "web.ingress.*:80")
    assert hosts["shop"].domains == ("shop.example", "shop.example:80")
    assert hosts["shop"].request_headers.set == (("x", "1"),)
    assert listener(found, "http:0.0.0.0:80").chains[0].tls is None
    handler = listener(found, "db:0.0.0.0:81").chains[0].proxy
    assert isinstance(handler, TcpProxy) and handler.clusters[0].cluster == f"db.{TAIL}"
    assert [cluster(found, f"{name}.{TAIL}").limits.connections for name in ("db", "web")] == [7, None]
    outliers = [cluster(found, f"{name}.{TAIL}").outliers for name in ("web", "db")]
    assert outliers == [OutlierDetection(2.0, 9, None, 30), OutlierDetection(2.0, 3, None, 40)]


@pytest.mark.parametrize("kind", ["ingress-gateway", "api-gateway"])
async def test_ports_of_an_entry_are_open_at_the_addresses_of_the_registration(world: World, kind: str) -> None:
    """As consul-k8s registers gateways: a port-forward to one reaches its loopback address."""
    own = {"Services": [WEB]} if kind == "ingress-gateway" else {"Name": "l"}
    await world.write(Kind=kind, Name="gw", Listeners=[{"Port": 80, "Protocol": "tcp", **own}])
    await world.write(Kind="tcp-route", Name="r", Parents=[{"Name": "gw"}], Services=[WEB])
    await world.bind()
    everywhere = {"all-interfaces": {"address": "0.0.0.0"}, "more": {"address": "10.1.1.1", "port": 9}}
    config = {"envoy_gateway_no_default_bind": True, "envoy_gateway_bind_addresses": everywhere}
    found = await world.compose(await gateway(world, kind, Address="10.0.0.9", Proxy={"Config": config}))
    assert sorted((one.address, one.port) for one in found.listeners) == [("0.0.0.0", 80), ("10.1.1.1", 80)]
    found = await world.compose(await gateway(world, kind, Address="10.0.0.9"))
    assert [one.address for one in found.listeners] == ["10.0.0.9"]


async def test_an_ingress_gateway_has_a_certificate_for_its_hosts(world: World) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    own = {"Name": "own", "Hosts": ["own.example"], "TLS": {"SDS": {"ClusterName": "sds", "CertResource": "own"}}}
    services = [{"Name": "web", "Hosts": ["web.example"]}, own]
    http = {"Port": 443, "Protocol": "http", "Services": services, "TLS": {"Enabled": True, "TLSMinVersion": "TLSv1_3"}}
    await world.write(Kind="ingress-gateway", Name="gw", Listeners=[http])
    found = await world.compose(await gateway(world, "ingress-gateway"))
    assert "web.example" in found.leaf.certificate and "*.ingress.dc1.consul" in found.leaf.certificate
    special, common = listener(found, "http:").chains
    assert common.tls is not None and not common.tls.mutual and common.tls.versions.minimum == "TLSv1_3"
    assert special.tls is not None and (special.tls.certificate, special.tls.sds_cluster) == ("own", "sds")
    assert special.server_names == ("own.example",)


async def test_an_api_gateway_serves_what_is_bound_to_it(world: World) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    web = {"Name": "web", "Port": 80, "Protocol": "http", "Hostname": "*.example"}
    lost = {"Name": "lost", "Port": 443, "Protocol": "http", "TLS": {"Certificates": [{"Name": "missing"}]}}
    await world.write(Kind="api-gateway", Name="gw", Listeners=[web, lost])
    ignored = {"URLRewrite": {"Path": "/ignored"}}
    general = {"Services": [{"Name": "web", "Weight": 3}, {"Name": "new", "Weight": 1, "Filters": ignored}]}
    exact = {"Matches": [{"Path": {"Match": "exact", "Value": "/one"}}]}
    exact |= {"Filters": {"URLRewrite": {"Path": "/rule"}}}
    own = {"URLRewrite": {"Path": "/service"}, "TimeoutFilter": {"RequestTimeout": "40s"}}
    exact |= {"Services": [{"Name": "new", "Filters": {**own, "RetryFilter": {"NumRetries": 7}}}]}
    route = {"Hostnames": ["a.example", "b.other"], "Parents": [{"Name": "gw"}], "Rules": [general, exact]}
    await world.write(Kind="http-route", Name="r", **route)
    await world.bind()
    found = await world.compose(await gateway(world, "api-gateway"))
    (host,) = table(found, "80").hosts
    assert host.domains == ("a.example",), "the listener has no other hosts"
    first, rest = host.routes
    assert first.match.path_exact == "/one", "the more particular comes first"
    assert first.retry is not None and first.retry.attempts == 7
    assert (first.prefix_rewrite, first.timeout) == ("/service", 40), "what a service says counts before its rule"
    assert [one.weight for one in rest.clusters] == [7500, 2500]
    assert rest.prefix_rewrite == ""
    assert any("the URLRewrite of new is ignored" in one for one in found.problems)
    assert [one.port for one in found.listeners] == [80], "without its certificate a listener is closed, not open"


async def test_an_api_gateway_has_the_lowest_limits_of_its_routes(world: World) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    ports = [{"Name": name, "Port": port, "Protocol": "http"} for name, port in (("a", 80), ("b", 81))]
    defaults = {"MaxConnections": 5, "MaxPendingRequests": 6, "PassiveHealthCheck": {"MaxFailures": 3}}
    await world.write(Kind="api-gateway", Name="gw", Listeners=ports, Defaults=defaults)
    own_check = {"Interval": "7s", "Consecutive5xx": 2, "MaxFailures": 9}
    for name, limits in (("a", {"MaxConnections": 20}), ("b", {"MaxConnections": 10, "PassiveHealthCheck": own_check})):
        service = {"Name": "web", "Limits": limits}
        parents = [{"Name": "gw", "SectionName": name}]
        await world.write(
            Kind="http-route", Name=name, Parents=parents, Rules=[{"Services": [service, {"Name": "alt"}]}]
        )
    await world.bind()
    snapshot = await world.compose(await gateway(world, "api-gateway"))
    web, alt = cluster(snapshot, f"web.{TAIL}"), cluster(snapshot, f"alt.{TAIL}")
    assert (web.limits.connections, web.limits.pending_requests) == (10, 6)
    assert (web.outliers.interval, web.outliers.consecutive_failures) == (7, 2)  # type: ignore[union-attr]
    assert (alt.limits.connections, alt.outliers.consecutive_failures) == (5, 3)  # type: ignore[union-attr]


async def test_dns_finds_the_api_gateways_of_a_service(world: World) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    ports = [{"Name": name, "Port": port, "Protocol": "http"} for name, port in (("a", 80), ("b", 81), ("c", 82))]
    await world.write(Kind="api-gateway", Name="gw", Listeners=ports)
    parents = [{"Name": "gw", "SectionName": name} for name in ("a", "c")]
    await world.write(Kind="http-route", Name="r", Parents=parents, Rules=[{"Services": [{"Name": "web"}]}])
    await world.bind()
    await gateway(world, "api-gateway")

    async def find_ports(service: str, kind: str = "api-gateway") -> list[int]:
        reply = await world.server.call("Health.ServiceNodes", service_name=service, ingress=True, service_kind=kind)
        return [row.service.port for row in reply.nodes or ()]

    assert await find_ports("web") == [80, 82]
    assert await find_ports("other") == [] and await find_ports("web", "") == []


async def test_a_terminating_gateway_represents_its_linked_services(world: World) -> None:
    await world.write(Kind="service-defaults", Name="legacy", Protocol="http")
    await world.write(Kind="service-intentions", Name="legacy", Sources=[{"Name": "client", "Action": "deny"}])
    linked = [{"Name": "legacy", "CAFile": "/ca.pem", "SNI": "legacy.example"}, {"Name": "db", "SNI": "db.example"}]
    await world.write(Kind="service-resolver", Name="legacy", RequestTimeout="61s")
    await world.write(Kind="mesh", HTTP={"SanitizeXForwardedClientCert": True})
    await world.write(Kind="terminating-gateway", Name="gw", Services=linked)
    await world.register("outside", "legacy.example", Service="legacy", Port=443)
    await world.register("outside", "legacy.example", Service="db", Port=5432, Address="10.9.9.9")
    found = await world.compose(await gateway(world, "terminating-gateway"))
    legacy = cluster(found, f"legacy.{TAIL}")
    assert (legacy.discovery, legacy.endpoints) == ("logical-dns", (Endpoint("legacy.example", 443),))
    assert legacy.tls is not None and (legacy.tls.mesh, legacy.tls.ca_file) == (False, "/ca.pem")
    assert found.endpoints == {f"db.{TAIL}": (Endpoint("10.9.9.9", 5432),)}
    assert cluster(found, f"db.{TAIL}").tls is None, "as in Consul"
    assert any("service db: its SNI has no effect" in one for one in found.problems)
    chains = {chain.server_names: chain for chain in listener(found, "default:").chains}
    chain = chains[f"legacy.{TAIL}",]
    assert chain.tls is not None and chain.tls.mutual and chain.tls.certificate == "legacy"
    assert isinstance(chain.proxy, HttpProxy) and chain.proxy.client_certificate == "drop"
    routes = table(found, chain.proxy.routes)
    assert routes.hosts[0].routes[0].timeout == 61, "the gateway must not give up before the caller"
    allowed = routes.authorization
    assert allowed is not None and allowed.rules[0].action == "deny"
    assert {pair.name for pair in found.certificates} == {"legacy", "db"}
    await world.write(Kind="service-resolver", Name="legacy", RequestTimeout="-1s")
    await world.write(Kind="service-defaults", Name="legacy", Protocol="http", LocalRequestTimeoutMs=5000)
    found = await world.compose(await gateway(world, "terminating-gateway"))
    assert table(found, chain.proxy.routes).hosts[0].routes[0].timeout == 0, "no limit"


async def test_a_terminating_gateway_listens_before_a_service_is_linked(world: World) -> None:
    """Otherwise its check would be critical, and callers would wait for the next check."""
    found = await world.compose(await gateway(world, "terminating-gateway"))
    assert listener(found, "default:").default is not None


async def test_addresses_outside_the_mesh_are_reached_through_a_terminating_gateway(world: World) -> None:
    await world.write(
        Kind="service-defaults", Name="api", Destination={"Addresses": ["a.example", "192.0.2.1"], "Port": 443}
    )
    await world.write(
        Kind="service-defaults", Name="old", Protocol="http", Destination={"Addresses": ["b.example"], "Port": 80}
    )
    await world.write(Kind="terminating-gateway", Name="gw", Services=[{"Name": "api"}, {"Name": "old"}])
    exit_ = await gateway(world, "terminating-gateway")
    found = await world.compose(exit_)
    name = f"a-example.api.{TAIL}"
    assert cluster(found, name).endpoints == (Endpoint("a.example", 443),)
    assert {chain.server_names[0] for chain in listener(found, "default:").chains} == {
        name,
        f"192-0-2-1.api.{TAIL}",
        f"b-example.old.{TAIL}",
    }
    sent_by_consul = f"destination.a-example.api.{TAIL}"
    assert any(sent_by_consul in chain.server_names for chain in listener(found, "default:").chains)
    await world.sidecar("web", "10.0.0.3")
    client = await world.sidecar("client", "10.0.0.2", Mode="transparent")
    found = await world.compose(client)
    assert found.endpoints[f"destination.{name}"] == (Endpoint("10.0.0.1", 8443),)
    chains = listener(found, "outbound_listener").chains
    outside = [one for one in chains if one.port == 443 and one.addresses[:1] < ("240.",)]
    assert [(one.server_names, one.addresses) for one in outside] == [(("a.example",), ()), ((), ("192.0.2.1",))]
    virtual = [one.port for one in chains if one.addresses and one.addresses[0].startswith("240.")]
    assert sorted(virtual) == [0, 0]
    assert [host.domains for host in table(found, "destinations:80").hosts] == [("b.example", "b.example:80"), ("*",)]
    await world.write(Kind="service-intentions", Name="api", Sources=[{"Name": "client", "Action": "deny"}])
    found = await world.compose(client)
    assert f"destination.{name}" not in found.endpoints


@pytest.mark.parametrize(("subset", "addresses"), [("old", ["10.0.0.1"]), ("new", ["10.0.0.4"]), ("empty", [])])
async def test_a_subset_outside_the_mesh_is_called_at_its_terminating_gateway(
    world: World, subset: str, addresses: list[str]
) -> None:
    subsets = {subset: {"Filter": f"Service.Meta.v == {subset}"}}
    await world.write(Kind="service-resolver", Name="web", DefaultSubset=subset, Subsets=subsets)
    await world.write(Kind="terminating-gateway", Name="gw", Services=[{"Name": "web"}])
    await gateway(world, "terminating-gateway")
    await world.register("old", "10.0.0.3", Service="web", Port=1, Meta={"v": "old"})
    await world.register("new", "10.0.0.4", Service="web", Port=1, Meta={"v": "new"}, Connect={"Native": True})
    client = await world.sidecar("client", "10.0.0.2", Upstreams=[{"DestinationName": "web", "LocalBindPort": 9000}])
    relay = await world.register("relay", "10.0.0.5", Service="relay", Kind="mesh-gateway", Port=8443)
    for proxy in (client, relay):
        endpoints = (await world.compose(proxy)).endpoints[f"{subset}.web.{TAIL}"]
        assert [endpoint.address for endpoint in endpoints] == addresses


async def test_a_mesh_gateway_forwards_by_server_name(world: World) -> None:
    await world.write(Kind="service-resolver", Name="web", Subsets={"v1": {"Filter": "Service.Meta.v == 1"}})
    await world.sidecar("web", "10.0.0.2")
    await world.register("node-plain", "10.0.0.3", Service="plain", Port=1)
    original = world.answer

    async def answer(dependency: Dependency[object]) -> object:
        if isinstance(dependency, Datacenters):
            return ("dc1", "dc2")
        return (
            Instances((Endpoint("192.0.2.1", 443),)) if isinstance(dependency, Gateways) else await original(dependency)
        )

    world.answer = answer  # type: ignore[method-assign]
    tagged = {"lan": {"Address": "10.0.0.1", "Port": 8443}, "wan": {"Address": "192.0.2.9", "Port": 443}}
    config = {"envoy_gateway_no_default_bind": True, "envoy_gateway_bind_tagged_addresses": True}
    config |= {"envoy_gateway_remote_tcp_enable_keepalive": True, "envoy_gateway_remote_tcp_keepalive_time": 9}
    found = await world.compose(await gateway(world, "mesh-gateway", Proxy={"Config": config}, TaggedAddresses=tagged))
    assert [(one.name, one.port) for one in found.listeners] == [
        ("lan:10.0.0.1:8443", 8443),
        ("wan:192.0.2.9:443", 443),
    ]
    assert {one.keepalive for one in found.clusters} == {(0, 9, 0), None}, "to places far away only"
    away, here = found.listeners[0].chains
    assert away.server_names == (f"*.dc2.internal.{TRUST}",) and away.tls is None
    assert isinstance(here.proxy, TcpProxy) and here.proxy.by_server_name
    assert found.endpoints == {
        f"dc2.internal.{TRUST}": (Endpoint("192.0.2.1", 443),),
        f"web.{TAIL}": (Endpoint("10.0.0.2", 21000),),
        f"v1.web.{TAIL}": (),
    }


async def test_a_mesh_gateway_can_route_to_the_servers_of_all_datacenters(world: World) -> None:
    """It learns of the other datacenter from the local servers: the remote ones are reachable only through it."""
    for number, name in ((7, "s1"), (8, "S2")):
        await world.register(name, f"10.0.0.{number}", Service="consul", Port=8300)
    far = []
    for number, meta in ((1, {"consul-wan-federation": "1"}), (2, {})):
        service = NodeService(id="gw", service="gw", kind="mesh-gateway", port=443, meta=meta)
        far.append(CheckServiceNode(node=Node(node=f"far{number}", address=f"192.0.2.{number}"), service=service))
    await world.server.call("FederationState.Apply", state=FederationState(datacenter="dc2", mesh_gateways=far))
    found = await world.compose(await gateway(world, "mesh-gateway", Meta={"consul-wan-federation": "1"}))
    assert not any(isinstance(dependency, Gateways) for dependency in world.asked)
    s1, s2, exposing, other = (
        Endpoint(*place) for place in (("10.0.0.7", 8300), ("10.0.0.8", 8300), ("192.0.2.1", 443), ("192.0.2.2", 443))
    )
    assert found.endpoints == {
        "s1.server.dc1.consul": (s1,),
        "s2.server.dc1.consul": (s2,),
        "server.dc1.consul": (s2, s1),
        "server.dc2.consul": (exposing,),
        f"dc2.internal.{TRUST}": (exposing, other),
    }
    to_servers, to_services, here = found.listeners[0].chains
    assert to_servers.server_names == ("*.server.dc2.consul",)
    assert to_services.server_names == (f"*.dc2.internal.{TRUST}",)
    assert isinstance(here.proxy, TcpProxy) and here.proxy.by_server_name


async def test_an_api_gateway_selects_chains_by_sni(world: World) -> None:
    own = {"Name": "own", "Port": 443, "Protocol": "tls", "Hostname": "*.example"}
    await world.write(Kind="api-gateway", Name="gw", Listeners=[own])
    shares = [{"Name": "db", "Weight": 3}, {"Refuse": True, "Weight": 1}]
    parents = [{"Name": "gw"}]
    await world.write(Kind="tcp-route", Name="a", Parents=parents, ServerNames=["a.example", "b.org"], Services=shares)
    await world.write(Kind="tcp-route", Name="b", Parents=parents, Services=[{"Name": "legacy", "Outside": True}])
    await world.bind()
    found = await world.compose(await gateway(world, "api-gateway"))
    named, others = listener(found, "tls:").chains
    assert (named.server_names, others.server_names) == (("a.example",), ("*.example",))
    assert named.tls is None and isinstance(named.proxy, TcpProxy) and isinstance(others.proxy, TcpProxy)
    assert [(one.cluster, one.weight) for one in named.proxy.clusters] == [(f"db.{TAIL}", 7500), ("nowhere", 2500)]
    assert cluster(found, others.proxy.clusters[0].cluster).tls is None, "what is not in the mesh is called as it is"


async def test_an_api_gateway_sends_requests_to_a_tcp_port_where_its_route_says_so(world: World) -> None:
    await world.write(Kind="api-gateway", Name="gw", Listeners=[{"Name": "web", "Port": 80, "Protocol": "http"}])
    rules = [{"Services": [{"Name": "db", "AsHTTP": True}]}]
    await world.write(Kind="http-route", Name="a", Parents=[{"Name": "gw"}], Rules=rules)
    await world.bind()
    found = await world.compose(await gateway(world, "api-gateway"))
    (share,) = found.routes[0].hosts[0].routes[0].clusters
    assert (cluster(found, share.cluster).service, cluster(found, share.cluster).protocol) == ("db", "http")


async def test_chains_of_a_port_have_distinct_server_names(world: World, tmp_path: Path) -> None:
    """Envoy would reject the whole port, including all other listeners on it."""
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await world.write(Kind="service-defaults", Name="db", Protocol="tcp")
    for entry, host in (("old", "a.example"), ("new", "a.example"), ("b", "b.example"), ("c", "c.example")):
        files = certificate_for_loopback(tmp_path, host)
        pair = {"Certificate": files.certificate.read_text(), "PrivateKey": files.key.read_text()}
        await world.write(Kind="inline-certificate", Name=entry, **pair)

    def https(name: str, *certificates: str) -> dict[str, Any]:
        tls = {"Certificates": [{"Name": one} for one in certificates]}
        return {"Name": name, "Port": 443, "Protocol": "http", "Hostname": f"{name}.example", "TLS": tls}

    general = {"Name": "general", "Port": 443, "Protocol": "tls"}
    await world.write(
        Kind="api-gateway", Name="gw", Listeners=[general, https("a", "b", "old", "new", "c"), https("b", "b")]
    )
    await world.write(Kind="http-route", Name="r", Parents=[{"Name": "gw"}], Rules=[{"Services": [{"Name": "web"}]}])
    parents, names = [{"Name": "gw", "SectionName": "general"}], ["a.example", "d.example"]
    await world.write(Kind="tcp-route", Name="t", Parents=parents, ServerNames=names, Services=[{"Name": "db"}])
    await world.bind()
    chains = listener(await world.compose(await gateway(world, "api-gateway")), "tls:").chains
    found = [(name, one.tls.certificate if one.tls is not None else "") for one in chains for name in one.server_names]
    assert found == [
        ("d.example", ""),
        ("a.example", "old"),
        ("b.example", "b"),
        ("localhost", "old"),
        ("c.example", "c"),
    ], "a listener's own name comes before others' routes, and has the certificate that is valid for it"


async def test_gateways_learn_client_addresses_from_their_entry_or_the_mesh() -> None:
    world = World()
    listeners = [{"Port": 80, "Protocol": "tcp", "Services": [{"Name": "web"}]}]
    await world.write(Kind="ingress-gateway", Name="in", Listeners=listeners)
    ingress = await world.register("n", "10.0.0.8", Service="in", Kind="ingress-gateway", Port=1)

    async def settings(gateway: NodeService) -> tuple[str, int | None]:
        (found,) = (await world.compose(gateway)).listeners
        return found.proxy_protocol, found.trusted_hops

    assert await settings(ingress) == ("", None)
    await world.write(Kind="workload-policy", Name="p", Selector={"Gateways": ["in"]}, Authorization={"Action": "deny"})
    assert await settings(ingress) == ("", 0)
    await world.write(Kind="mesh", ClientAddress={"ProxyProtocol": True})
    assert await settings(ingress) == ("required", 0)
    await world.write(Kind="ingress-gateway", Name="in", Listeners=listeners, ClientAddress={"TrustedHops": 2})
    assert await settings(ingress) == ("", 2)
    proxy = {"Config": {"gateway_accept_proxy_protocol": True}}
    for kind in ("mesh-gateway", "terminating-gateway"):
        gateway = await world.register("n", "10.0.0.8", Service=kind, Kind=kind, Port=2, Proxy=proxy)
        assert await settings(gateway) == ("optional", None)


async def test_a_terminating_gateway_serves_both_the_instances_and_the_destination_of_a_service(world: World) -> None:
    await world.register("outside", "10.0.0.7", Service="db", Port=5432)
    await world.write(Kind="service-defaults", Name="db", Destination={"Addresses": ["a.example"], "Port": 443})
    await world.write(Kind="terminating-gateway", Name="gw", Services=[{"Name": "db"}])
    found = await world.compose(await gateway(world, "terminating-gateway"))
    assert cluster(found, f"a-example.db.{TAIL}").endpoints == (Endpoint("a.example", 443),)
    assert found.endpoints[f"db.{TAIL}"] == (Endpoint("10.0.0.7", 5432),)


async def test_bind_addresses_may_be_several_blocks_as_consul_stores_them(world: World) -> None:
    blocks = [{"lan": [{"address": "10.0.0.2", "port": 1}]}, {"wan": [{"address": "10.0.0.3", "port": 2}]}]
    proxy = {"Config": {"envoy_gateway_no_default_bind": True, "envoy_gateway_bind_addresses": blocks}}
    service = await world.register("n", "10.0.0.8", Service="gw", Kind="terminating-gateway", Port=3, Proxy=proxy)
    found = await world.compose(service)
    assert [(item.address, item.port) for item in found.listeners] == [("10.0.0.2", 1), ("10.0.0.3", 2)]


async def test_binds_may_have_similar_names_and_hexadecimal_ports(world: World) -> None:
    ports = {"eth1_1": 1, "eth11": 2, "LAN": 3, "lan": "0x10"}
    binds = {name: {"address": "10.0.0.2", "port": port} for name, port in ports.items()}
    proxy = {"Config": {"envoy_gateway_no_default_bind": True, "envoy_gateway_bind_addresses": binds}}
    service = await world.register("n", "10.0.0.8", Service="gw", Kind="terminating-gateway", Port=9, Proxy=proxy)
    assert sorted(item.port for item in (await world.compose(service)).listeners) == [1, 2, 3, 16]


async def test_a_terminating_gateway_applies_the_default_subset_to_the_plain_name(world: World) -> None:
    for address, tag in (("10.0.1.1", "old"), ("10.0.1.2", "new")):
        await world.register(f"legacy-{tag}", address, Service="legacy", Port=80, Tags=[tag])
    subsets = {"new": {"Filter": '"new" in Service.Tags'}}
    await world.write(Kind="service-resolver", Name="legacy", Subsets=subsets, DefaultSubset="new")
    await world.write(Kind="terminating-gateway", Name="gw", Services=[{"Name": "legacy"}])
    found = await world.compose(await gateway(world, "terminating-gateway"))
    (plain,) = (endpoints for name, endpoints in dict(found.endpoints).items() if name.startswith("legacy."))
    assert [endpoint.address for endpoint in plain] == ["10.0.1.2"]
