"""Proxies and the services of peers: trust, server names, and what gateways let through."""

from __future__ import annotations

from typing import Any

import pytest
from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions

from mesh.envoy.clusters import HTTP_OPTIONS, cluster_message
from mesh.snapshot.parts import Endpoint
from model.codec.wire import from_wire
from model.commands import CommandType, encode_command
from model.feature_gates import FULL_EXPORTS, LOCALIZED_DNS
from model.store.watches import Watch
from model.structs.catalog import ConnectProxyConfig, NodeService, ServiceRef
from model.structs.catalog_rpc import RegisterRequest
from model.structs.peering import Peering, PeeringTrustBundle, PeeringWrite
from server.leader.exports import exported_service
from server.leader.imports import diff_service
from server.leader.offers import OfferedPath, OfferHistory
from tests.mesh.snapshot.world import TAIL, TRUST, World, cluster, listener
from tests.support.namespaces import create_command

THEIRS = "99999999-2222-3333-4444-555555555555.consul"
PORTS = [{"Name": "http", "Port": 8080, "Default": True}, {"Name": "metrics", "Port": 9090}]
SNI = f"web.default.default.east.external.{TRUST}"


async def _with_peer(world: World) -> None:
    """East is a peer, with roots of its own."""
    bundle = PeeringTrustBundle(trust_domain=THEIRS, peer_name="east", root_pems=["their root"])
    peering = PeeringWrite(peering=Peering(id="1", name="east", state="ACTIVE"))
    await world.server.raft.propose(encode_command(CommandType.PEERING, peering))
    await world.server.raft.propose(encode_command(CommandType.PEERING_TRUST_BUNDLE, bundle))


async def _export(world: World) -> None:
    services = [{"Name": "web", "Consumers": [{"Peer": "east"}]}]
    await world.write(Kind="exported-services", Name="default", Services=services)


async def test_only_services_that_are_exported_trust_a_peers_callers() -> None:
    world = World()
    web, db = await world.sidecar("web"), await world.sidecar("db", "10.0.0.2")
    await _with_peer(world)
    await _export(world)
    sources = [{"Name": "client", "Peer": "east", "Action": "deny"}]
    await world.write(Kind="service-intentions", Name="web", Sources=sources)
    snapshot = await world.compose(web)
    (chain,) = listener(snapshot, "public_listener").chains
    assert chain.tls is not None and chain.tls.peers == ("east",)
    assert [(one.peer, one.trust_domain) for one in snapshot.trust] == [("", TRUST), ("east", THEIRS)]
    allowed = chain.proxy.authorization  # type: ignore[union-attr]
    assert allowed.peers == (("east", THEIRS),) and [rule.source_peer for rule in allowed.rules] == ["east"]
    other = await world.compose(db)
    assert [one.peer for one in other.trust] == [""]


async def test_a_mesh_gateway_lets_peers_reach_exported_services() -> None:
    world = World()
    await world.sidecar("web")
    await world.sidecar("db", "10.0.0.2")
    gateway = await world.register("gw", "10.0.0.3", Service="gw", Kind="mesh-gateway", Port=8443)
    await _export(world)
    snapshot = await world.compose(gateway)
    assert snapshot.endpoints[SNI] == snapshot.endpoints[f"web.default.dc1.internal.{TRUST}"]
    assert [one.name for one in snapshot.clusters if ".external." in one.name] == [SNI]


async def _in_namespace(world: World, name: str, namespace: str, **proxy: Any) -> NodeService:
    """Register a service with its sidecar in a namespace, which is created."""
    await world.server.raft.propose(create_command(namespace))
    config = from_wire(ConnectProxyConfig, {"DestinationServiceName": name, "LocalServicePort": 80, **proxy})
    service = NodeService(id="p", service="p", kind="connect-proxy", port=21000, proxy=config, namespace=namespace)
    for row in (NodeService(id=name, service=name, namespace=namespace), service):
        request = RegisterRequest(node=namespace, address="10.0.0.8", service=row)
        await world.server.raft.propose(encode_command(CommandType.REGISTER, request))
    return service


async def test_an_export_to_a_group_opens_the_gateway_and_the_trust_of_one_namespace() -> None:
    world = World()
    of_default, of_shop = await world.sidecar("web"), await _in_namespace(world, "web", "shop")
    gateway = await world.register("gw", "10.0.0.3", Service="gw", Kind="mesh-gateway", Port=8443)
    await _with_peer(world)
    await world.write(Kind="sameness-group", Name="all", IncludeLocal=True, Members=[{"Peer": "east"}])
    services = [{"Name": "web", "Namespace": "shop", "Consumers": [{"SamenessGroup": "all"}]}]
    await world.write(Kind="exported-services", Name="default", Services=services)
    exported = {name: rows for name, rows in (await world.compose(gateway)).endpoints.items() if ".external." in name}
    assert exported == {f"web.shop.default.east.external.{TRUST}": (Endpoint("10.0.0.8", 21000),)}
    assert [one.peer for one in (await world.compose(of_shop)).trust] == ["", "east"]
    assert [one.peer for one in (await world.compose(of_default)).trust] == [""]


@pytest.mark.parametrize("has_namespaces", [False, True])
async def test_a_proxy_in_a_namespace_calls_only_peers_that_have_namespaces(has_namespaces: bool) -> None:
    here = await _imported(has_namespaces=has_namespaces)
    upstream = {"DestinationName": "web", "DestinationNamespace": "default", "DestinationPeer": "east"}
    snapshot = await here.compose(
        await _in_namespace(here, "client", "shop", Upstreams=[{**upstream, "LocalBindPort": 1}])
    )
    assert bool(snapshot.endpoints[f"web.default.east.external.{TRUST}"]) == has_namespaces
    assert any("peer east has no namespaces" in problem for problem in snapshot.problems) != has_namespaces


async def test_peering_traffic_uses_gateways_if_the_mesh_entry_says_so() -> None:
    world = World()
    gateway = await world.register("gw", "10.0.0.3", Service="gw", Kind="mesh-gateway", Port=8443)
    await world.register("s1", "10.0.0.1", Service="consul", Port=8300, Meta={"grpc_tls_port": "8503"})
    name, theirs = f"server.dc1.peering.{TRUST}", f"server.dc2.peering.{THEIRS}"
    far = Peering(id="1", name="east", peer_server_name=theirs, peer_server_addresses=["[2001:db8::1]:443"])
    await world.server.raft.propose(encode_command(CommandType.PEERING, PeeringWrite(peering=far)))
    assert not (await world.compose(gateway)).clusters
    await world.write(Kind="mesh", Peering={"PeerThroughMeshGateways": True})
    found = (await world.compose(gateway)).endpoints
    assert found == {name: (Endpoint("10.0.0.1", 8503),), theirs: (Endpoint("2001:db8::1", 443),)}
    again = Peering(id="2", name="east2", peer_server_name=theirs, peer_server_addresses=["10.0.0.5:443"])
    await world.server.raft.propose(encode_command(CommandType.PEERING, PeeringWrite(peering=again)))
    assert (await world.compose(gateway)).endpoints[theirs] == (Endpoint("10.0.0.5", 443),), "the later peering counts"


@pytest.mark.parametrize("check_id", ["disk", "_node_maintenance", "serfHealth"])
async def test_a_gateway_leads_peers_to_a_critical_server_unless_it_has_failed(check_id: str) -> None:
    world = World()
    gateway = await world.register("gw", "10.0.0.3", Service="gw", Kind="mesh-gateway", Port=8443)
    await world.register("s1", "10.0.0.1", Service="consul", Port=8300, Meta={"grpc_tls_port": "8503"})
    await world.write(Kind="mesh", Peering={"PeerThroughMeshGateways": True})
    check = {"Node": "s1", "CheckID": check_id, "Status": "critical"}
    request = from_wire(RegisterRequest, {"Node": "s1", "Address": "10.0.0.1", "Checks": [check]})
    await world.server.raft.propose(encode_command(CommandType.REGISTER, request))
    servers = (await world.compose(gateway)).endpoints[f"server.dc1.peering.{TRUST}"]
    assert servers == (() if check_id == "serfHealth" else (Endpoint("10.0.0.1", 8503),))


async def _imported(
    trust_domain: str = THEIRS, has_namespaces: bool = False, protocol: str = "", **intentions: Any
) -> World:
    """A cluster that has imported east's `web`, which claims to be in that trust domain."""
    there, here = World(), World()
    await there.sidecar("web", LocalServicePorts=PORTS)
    ports = [{"Name": "Metrics", "Protocol": "http"}]
    await there.write(Kind="service-defaults", Name="web", Protocol=protocol, Ports=ports)
    await there.register("gw", "203.0.113.1", Service="gw", Kind="mesh-gateway", Port=8443)
    if intentions:
        await there.write(Kind="service-intentions", Name="web", **intentions)
    said = exported_service(there.server.store, ServiceRef("web"), "west", "dc9", trust_domain, Watch())
    await _with_peer(here)
    for name, rows in said.items():
        for change in filter(
            None, diff_service(here.server.store.catalog.for_peer("east"), "east", name, rows, has_namespaces)
        ):
            await here.server.raft.propose(encode_command(*change))
    return here


async def test_a_service_of_a_peer_is_called_by_its_own_names_through_its_gateways() -> None:
    here = await _imported()
    upstreams = [{"DestinationName": "web", "DestinationPeer": "east", "LocalBindPort": 9000}]
    client = await here.sidecar("client", Upstreams=upstreams)
    snapshot = await here.compose(client)
    name = f"web.default.east.external.{TRUST}"
    tls = cluster(snapshot, name).tls
    assert tls is not None and (tls.peer, tls.server_name) == ("east", f"web.default.default.west.external.{THEIRS}")
    assert f"spiffe://{THEIRS}/ns/default/dc/dc9/svc/web" in tls.identities
    assert [(one.address, one.port) for one in snapshot.endpoints[name]] == [("203.0.113.1", 8443)]
    assert [one.peer for one in snapshot.trust] == ["", "east"]


@pytest.mark.parametrize(
    ("protocol", "limits", "seconds"), [("tcp", {}, 0), ("http", {}, 30), ("grpc", {"max_connections": 2}, 0)]
)
async def test_http_connections_to_a_peer_are_replaced(protocol, limits, seconds) -> None:
    here = await _imported(protocol=protocol)
    config = {"limits": limits}
    upstream = {"DestinationName": "web", "DestinationPeer": "east", "LocalBindPort": 9000, "Config": config}
    snapshot = await here.compose(await here.sidecar("client", Upstreams=[upstream]))
    (to_peer,) = (one for one in snapshot.clusters if one.service == "web")
    options = HttpProtocolOptions()
    cluster_message(to_peer).typed_extension_protocol_options[HTTP_OPTIONS].Unpack(options)
    assert options.common_http_protocol_options.max_connection_duration.seconds == seconds


async def test_peer_services_have_their_own_virtual_addresses() -> None:
    here = await _imported()
    await here.sidecar("web", "10.0.0.2")
    client = await here.sidecar("client", Mode="transparent")
    addresses = here.server.store.virtual_ips
    clusters = {
        chain.addresses: [one.cluster for one in chain.proxy.clusters]  # type: ignore[union-attr]
        for chain in listener(await here.compose(client), "outbound_listener").chains
        if not chain.port
    }
    assert clusters[(addresses.address("web", peer="east"),)] == [f"web.default.east.external.{TRUST}"]
    assert clusters[(addresses.address("web"),)] == [f"web.{TAIL}"]


async def test_virtual_names_shared_with_a_peer_are_left_to_the_servers() -> None:
    here = await _imported()
    await here.sidecar("web", "10.0.0.2")
    await here.sidecar("db", "10.0.0.3")
    here.recursors = (Endpoint("192.0.2.53", 53),)
    client = await here.sidecar("client", Mode="transparent")
    assert (await here.compose(client)).name_servers == ()
    await here.server.call("Operator.FeatureGateSet", name=LOCALIZED_DNS, enabled=True)
    virtual, egress = (await here.compose(client)).name_servers
    addresses = here.server.store.virtual_ips
    assert virtual.names == tuple(
        (f"{name}.virtual.default.ns.default.ap.dc1.dc.consul", (addresses.address(name),)) for name in ("client", "db")
    )
    assert (egress.names, egress.recursors) == ((), here.recursors)


async def test_transparent_proxies_route_only_to_what_a_peer_allows() -> None:
    deny = {"Name": "*", "Peer": "west", "Action": "deny"}
    for source, reached in (("client", 1), ("other", 0)):
        here = await _imported(Sources=[{"Name": source, "Peer": "west", "Action": "allow"}, deny])
        client = await here.sidecar("client", Mode="transparent")
        found = [one for one in (await here.compose(client)).clusters if one.name.startswith("web.default.east.")]
        assert len(found) == reached


async def test_calls_to_a_peer_use_the_local_gateway_if_configured() -> None:
    here = await _imported()
    gateway = await here.register("gw", "10.0.0.3", Service="gw", Kind="mesh-gateway", Port=8443)
    away = {"DestinationName": "web", "DestinationPeer": "east", "LocalBindPort": 9000}
    client = await here.sidecar("client", Upstreams=[away])
    name, asked = f"web.default.east.external.{TRUST}", f"web.default.default.west.external.{THEIRS}"
    theirs, ours = (Endpoint("203.0.113.1", 8443),), (Endpoint("10.0.0.3", 8443),)
    for mode, reached in (("", theirs), ("remote", theirs), ("local", ours)):
        await here.write(Kind="proxy-defaults", Name="global", MeshGateway={"Mode": mode})
        snapshot = await here.compose(client)
        tls = cluster(snapshot, name).tls
        assert (snapshot.endpoints[name], tls and tls.server_name) == (reached, asked), mode
    assert (await here.compose(gateway)).endpoints[asked] == theirs


async def test_our_gateway_is_ready_for_the_server_name_that_a_peer_announces() -> None:
    there, here = World(), await _imported()
    await there.sidecar("web")
    await there.register("gw", "203.0.113.1", Service="gw", Kind="mesh-gateway", Port=8443)
    (row,) = exported_service(there.server.store, ServiceRef("web"), "west", "dc9", THEIRS, Watch())[
        "web-sidecar-proxy"
    ]
    catalog = here.server.store.catalog.for_peer("east")
    history, upcoming = OfferHistory(), f"next.default.default.west.external.{THEIRS}"
    history.choose(OfferedPath(False, "web"), [row], 0)
    rows = history.choose(OfferedPath(False, upcoming), [], 0)
    for change in filter(None, diff_service(catalog, "east", "web-sidecar-proxy", rows, False)):
        await here.server.raft.propose(encode_command(*change))
    gateway = await here.register("gw", "10.0.0.3", Service="gw", Kind="mesh-gateway", Port=8443)
    assert (await here.compose(gateway)).endpoints[upcoming] == (Endpoint("203.0.113.1", 8443),)


async def test_a_peer_cannot_claim_our_names_at_our_gateway() -> None:
    here = await _imported(trust_domain=TRUST)
    gateway = await here.register("gw", "10.0.0.3", Service="gw", Kind="mesh-gateway", Port=8443)
    assert not (await here.compose(gateway)).clusters


async def test_a_named_port_of_a_peers_service_keeps_its_protocol() -> None:
    here = await _imported()
    upstreams = [
        {"DestinationName": "web", "DestinationPeer": "east", "DestinationPort": port, "LocalBindPort": number}
        for number, port in ((9000, "metrics"), (9001, "nosuch"))
    ]
    client = await here.sidecar("client", Upstreams=upstreams)
    snapshot = await here.compose(client)
    known, unknown = (cluster(snapshot, f"{port}~web.default.east.external.{TRUST}") for port in ("metrics", "nosuch"))
    assert known.tls is not None and known.tls.alpn == ("lictor-port/metrics", "http/1.1")
    assert (snapshot.endpoints[known.name], snapshot.endpoints[unknown.name]) == ((Endpoint("203.0.113.1", 8443),), ())
    free = await here.sidecar("free", "10.0.0.2", Mode="transparent")
    (address,) = {here.server.store.virtual_ips.address("web", peer="east")}
    chains = listener(await here.compose(free), "outbound_listener").chains
    assert {one.port for one in chains if one.addresses == (address,)} == {0, 9090}


async def test_a_peers_exports_and_local_ports_do_not_multiply() -> None:
    here = await _imported()
    await here.sidecar("db", "10.0.0.2", LocalServicePorts=[PORTS[0], {"Name": "admin", "Port": 9999}])
    client, addresses = await here.sidecar("client", Mode="transparent"), here.server.store.virtual_ips
    chains = listener(await here.compose(client), "outbound_listener").chains
    assert {one.port for one in chains if one.addresses == (addresses.address("db"),)} == {0, 9999}
    assert 9999 not in {one.port for one in chains if one.addresses == (addresses.address("web", peer="east"),)}


async def test_a_port_that_some_instance_lacks_is_not_exported() -> None:
    there = World()
    await there.register("gw", "203.0.113.1", Service="gw", Kind="mesh-gateway", Port=8443)

    def told() -> list[str]:
        rows = exported_service(there.server.store, ServiceRef("web"), "west", "dc9", THEIRS, Watch())[
            "web-sidecar-proxy"
        ]
        (meta,) = [row.service.connect.peer_meta for row in rows if row.service is not None]
        return [one.name for one in (meta.ports if meta is not None else None) or ()]

    proxy = {"Kind": "connect-proxy", "Service": "web-sidecar-proxy", "Port": 21000}
    new = {"DestinationServiceName": "web", "LocalServicePorts": PORTS}
    await there.register("new", "10.0.0.1", **proxy, Proxy=new)
    assert told() == ["http", "metrics"]
    await there.write(Kind="proxy-defaults", Name="global", Config={"port_protocols": "nonsense", "protocol": 7})
    assert told() == ["http", "metrics"], "or the streams with all peers would end"
    await there.register("old", "10.0.0.2", **proxy, Proxy={"DestinationServiceName": "web"})
    assert told() == []
    await there.register("old", "10.0.0.2", "critical", **proxy, Proxy={"DestinationServiceName": "web"})
    assert told() == ["http", "metrics"]


async def test_a_gateway_weights_endpoints_by_the_splitter_and_reports_a_router() -> None:
    world = World()
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    for address in ("10.0.0.1", "10.0.0.2", "10.0.0.3"):
        proxy = {"DestinationServiceName": "web"}
        await world.register(address, address, Service="web-proxy", Kind="connect-proxy", Port=1, Proxy=proxy)
    gateway = await world.register("gw", "10.0.0.9", Service="gw", Kind="mesh-gateway", Port=8443)
    await _export(world)
    subsets = {"new": {"Filter": 'Node.Address == "10.0.0.1"'}, "old": {"Filter": 'Node.Address != "10.0.0.1"'}}
    await world.write(Kind="service-resolver", Name="web", Subsets=subsets, LoadBalancer={"Policy": "random"})
    splits = [{"ServiceSubset": "new", "Weight": 10}, {"ServiceSubset": "old", "Weight": 90}]
    await world.write(Kind="service-splitter", Name="web", Splits=splits)
    await world.write(Kind="service-router", Name="web", Routes=[{"Match": {"HTTP": {"PathPrefix": "/admin"}}}])
    snapshot = await world.compose(gateway)
    total = sum(endpoint.weight for endpoint in snapshot.endpoints[SNI])
    shares = {endpoint.address: round(100 * endpoint.weight / total) for endpoint in snapshot.endpoints[SNI]}
    assert shares == {"10.0.0.1": 10, "10.0.0.2": 45, "10.0.0.3": 45}
    assert snapshot.find_cluster(SNI).balancing.policy == ""
    assert snapshot.problems == (f"service web: its service-router applies to peers only with {FULL_EXPORTS}",)


@pytest.mark.parametrize(("policy", "applied"), [("least_request", "least_request"), ("maglev", "")])
async def test_a_gateway_balances_by_the_resolver_and_skips_failing_endpoints(policy, applied) -> None:
    world = World()
    await world.sidecar("web")
    gateway = await world.register("gw", "10.0.0.9", Service="gw", Kind="mesh-gateway", Port=8443)
    await world.write(Kind="service-resolver", Name="web", LoadBalancer={"Policy": policy})
    found = (await world.compose(gateway)).find_cluster(f"web.default.dc1.internal.{TRUST}")
    assert found.balancing.policy == applied
    assert cluster_message(found).outlier_detection.max_ejection_percent.value == 50


async def test_a_terminating_gateway_trusts_a_peer_only_for_exported_services() -> None:
    world = World()
    for name in ("web", "db"):
        await world.register(name, "10.0.0.1", Service=name, Port=80)
    gateway = await world.register("exit", "10.0.0.9", Service="exit", Kind="terminating-gateway", Port=8443)
    await world.write(Kind="terminating-gateway", Name="exit", Services=[{"Name": "web"}, {"Name": "db"}])
    await _with_peer(world)
    await _export(world)
    (found,) = (await world.compose(gateway)).listeners
    assert not any(chain.tls.peers for chain in found.chains)
    await world.server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=True)
    (found,) = (await world.compose(gateway)).listeners
    assert {chain.server_names[-1]: chain.tls.peers for chain in found.chains} == {
        SNI: ("east",),
        f"db.default.dc1.internal.{TRUST}": (),
    }


async def test_an_override_applies_to_the_calls_of_a_transparent_proxy_to_a_peer() -> None:
    here = await _imported()
    overrides = [{"Name": "web", "Peer": peer, "ConnectTimeoutMs": 7000} for peer in ("east", "unknown")]
    await here.write(
        Kind="service-defaults", Name="client", Mode="transparent", UpstreamConfig={"Overrides": overrides}
    )
    snapshot = await here.compose(await here.sidecar("client"))
    assert cluster(snapshot, f"web.default.east.external.{TRUST}").connect_timeout == 7
