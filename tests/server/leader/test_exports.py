"""What peers send each other about a service, and how much of it is trusted."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from eventloop import offload
from mesh.services.stopped_agents import stopping_check
from model.codec.wire import Wire
from model.commands import CommandType
from model.feature_gates import FULL_EXPORTS, PEERED_PORTS
from model.store.watches import Watch
from model.structs.catalog import (
    CheckServiceNode,
    ConnectProxyConfig,
    HealthCheck,
    Node,
    NodeService,
    PeeredDecisions,
    PeeringServiceMeta,
    ServiceAddress,
    ServiceConnect,
    ServiceRef,
    Weights,
)
from model.structs.catalog_rpc import RegisterRequest
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from model.structs.peer_stream import (
    ADDRESSES,
    BUNDLE,
    SERVICE,
    SERVICES,
    Content,
    Instances,
    PeerMessage,
    Request,
    Response,
    ServerAddresses,
    ServiceNames,
    decode,
    encode,
)
from model.structs.peering import PeeringTrustBundle
from rpc.grpc.status import CallError
from server.endpoints.peering.exports import PROXY_SUFFIX
from server.leader import peer_stream
from server.leader.exports import exported_service
from server.leader.imports import InvalidExport, diff_service, remove_all_but, remove_empty_nodes
from server.leader.peer_stream import MAX_QUEUED, PeerStream, apply_changes
from tests.server.certificate_authority.mesh_server import MeshServer
from tests.server.endpoints.fake import FakeServer
from tests.server.endpoints.mesh.entries import put
from tests.server.state.peering_rows import EAST

TRUST = "11111111-2222-3333-4444-555555555555.consul"


async def exporter() -> FakeServer:
    """A cluster with a service in the mesh, its proxy, and a mesh gateway."""
    server = FakeServer()
    proxy = ConnectProxyConfig(destination_service_name="web")
    wan = {"wan": ServiceAddress(address="203.0.113.1", port=443)}
    for service in (
        NodeService(id="web", service="web", port=80, address="10.0.0.1"),
        NodeService(id="web-proxy", service="web-proxy", kind="connect-proxy", port=81, proxy=proxy),
        NodeService(id="gw", service="gw", kind="mesh-gateway", port=8443, tagged_addresses=wan),
    ):
        check = HealthCheck(
            node="n", check_id=service.id, service_id=service.id, status="passing", output="a secret", notes="another"
        )
        await server.call("Catalog.Register", node="n", address="10.0.0.9", service=service, checks=[check])
    return server


Said = dict[str, list[CheckServiceNode]]


def exported(server: FakeServer) -> Said:
    return exported_service(server.store, ServiceRef("web"), "west", "dc1", TRUST, Watch())


async def hear(server: FakeServer, said: Said) -> None:
    for name, rows in said.items():
        await apply_changes(server, diff_service(server.store.catalog.for_peer("east"), "east", name, rows))  # type: ignore[arg-type]


async def test_a_peer_learns_only_where_a_service_is() -> None:
    said = exported(await exporter())
    assert "secret" not in repr(said) and "another" not in repr(said)
    plain, gateway = (row.service for rows in said.values() for row in rows)
    assert plain is not None and (plain.address, plain.port) == ("10.0.0.1", 80)
    assert gateway is not None and (gateway.address, gateway.port) == ("203.0.113.1", 443)
    meta = gateway.connect.peer_meta
    assert meta is not None and meta.sni == [f"web.default.default.west.external.{TRUST}"]
    assert meta.spiffe_id == [f"spiffe://{TRUST}/ns/default/dc/dc1/svc/web", f"spiffe://{TRUST}/gateway/mesh/dc/dc1"]


async def test_a_peer_learns_which_of_its_services_may_call() -> None:
    server = await exporter()
    await put(server, Kind="service-defaults", Name="web", Protocol="http")

    decisions = []

    async def callers(*sources: dict[str, Any], to: str = "web", default_allow: bool = False) -> list[str] | None:
        await put(server, Kind="service-intentions", Name=to, Sources=list(sources))
        said = exported_service(server.store, ServiceRef("web"), "west", "dc1", TRUST, Watch(), default_allow)
        (row,) = decode(Instances, encode(Instances(nodes=said["web-sidecar-proxy"]))).nodes or ()
        assert row.service is not None and row.service.connect.peer_meta is not None
        decisions.append(row.service.connect.peer_meta.decisions)
        found = row.service.connect.peer_meta.callers
        return None if found is None else found.names or []

    api, shop, everybody = ({"Name": name, "Peer": "west", "Action": "allow"} for name in ("api", "shop", "*"))
    some = {"Name": "shop", "Peer": "west", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]}
    near = {"Name": "near", "Action": "allow"}
    assert await callers(near) == []
    assert await callers(near, default_allow=True) is None
    assert await callers(near, api, some) == ["api", "shop"]
    assert await callers({**api, "Action": "deny"}, shop) == ["shop"]
    assert await callers(everybody, to="*") is None
    await callers({**api, "Action": "deny"}, some, default_allow=True)
    assert decisions[-1] == PeeredDecisions(allowed=["*"], by_request=["shop"], denied=["api"])


async def test_named_ports_are_exported_while_their_feature_gate_is_on() -> None:
    server = await exporter()
    proxy = {"DestinationServiceName": "web", "LocalServicePorts": [{"Name": "metrics", "Port": 9090, "Default": True}]}
    service = {"ID": "web-proxy", "Service": "web-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": proxy}
    await server.call_wire("Catalog.Register", {"Node": "n", "Address": "10.0.0.9", "Service": service})

    def ports() -> list[str]:
        (gateway,) = (row.service for row in exported(server)["web" + PROXY_SUFFIX])
        assert gateway is not None and gateway.connect.peer_meta is not None
        return [port.name for port in gateway.connect.peer_meta.ports or ()]

    assert ports() == ["metrics"]
    await server.call("Operator.FeatureGateSet", name=PEERED_PORTS, enabled=False)
    assert ports() == []


async def test_a_first_router_changes_the_identities_of_a_service_with_further_ports() -> None:
    """Callers then replace their pooled connections, which lead past the router and are refused."""
    server = await exporter()
    await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=True)
    await put(server, Kind="service-defaults", Name="web", Protocol="http")
    ports = [{"Name": "main", "Port": 80, "Default": True}, {"Name": "metrics", "Port": 9090}]
    proxy = {"DestinationServiceName": "web", "LocalServicePorts": ports}
    service = {"ID": "web-proxy", "Service": "web-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": proxy}
    await server.call_wire("Catalog.Register", {"Node": "n", "Address": "10.0.0.9", "Service": service})

    def list_identities() -> set[str]:
        return set(exported(server)["web" + PROXY_SUFFIX][0].service.connect.peer_meta.spiffe_id)

    direct = list_identities()
    await put(server, Kind="service-router", Name="web", Routes=[{"Match": {"HTTP": {"PathPrefix": "/a"}}}])
    assert list_identities() > direct


async def test_gateways_are_as_healthy_as_the_best_proxy_behind_them() -> None:
    server = await exporter()
    failing = HealthCheck(node="n", check_id="web-proxy", service_id="web-proxy", status="critical")
    await server.call("Catalog.Register", node="n", address="10.0.0.9", checks=[failing])
    statuses = [check.status for rows in exported(server).values() for row in rows for check in row.checks or ()]
    assert statuses == ["passing", "critical"]


async def test_proxies_at_restarting_agents_serve_peers_if_there_are_no_others() -> None:
    server = await exporter()
    for node in list(server.store.catalog.nodes):
        await server.call("Catalog.Register", node=node.node, skip_node_update=True, checks=[stopping_check(node.node)])
    statuses = [check.status for rows in exported(server).values() for row in rows for check in row.checks or ()]
    assert statuses == ["critical", "passing"]


async def test_repeated_exports_change_nothing_and_omitted_ones_are_removed() -> None:
    said = exported(await exporter())
    server = FakeServer()
    await hear(server, said)
    known = server.store.catalog.for_peer("east")
    assert len(known.instances) == 2 and not len(server.store.catalog.instances)
    assert not [change for name, rows in said.items() for change in diff_service(known, "east", name, rows)]
    await hear(server, {"web-sidecar-proxy": []})
    assert [one.service.id for one in known.instances] == ["web"]
    await apply_changes(server, remove_all_but(known, "east", ["other"]))  # type: ignore[arg-type]
    await apply_changes(server, remove_empty_nodes(known, "east"))  # type: ignore[arg-type]
    assert not len(known.instances) and not len(known.nodes)


async def test_what_was_imported_without_a_virtual_address_gets_one() -> None:
    said = exported(await exporter())
    server = FakeServer()
    await hear(server, said)
    assert server.store.virtual_ips.address("web", peer="east") == ""
    marker = SystemMetadataRequest(op="upsert", entry=SystemMetadataEntry(key="virtual-ips", value="true"))
    server.store.metadata.apply(9, marker)
    await hear(server, said)
    assert server.store.virtual_ips.address("web", peer="east") == "240.0.0.1"
    known = server.store.catalog.for_peer("east")
    assert not [change for name, rows in said.items() for change in diff_service(known, "east", name, rows)]


def row(**service: Any) -> CheckServiceNode:
    return CheckServiceNode(
        node=Node(node="n", address="10.0.0.1"), service=NodeService(**{"id": "web", "service": "web", **service})
    )


@pytest.mark.parametrize(
    "said",
    [
        CheckServiceNode(),
        row(service="db"),
        row(kind="mesh-gateway"),
        row(kind="connect-proxy", service="web-sidecar-proxy", proxy=ConnectProxyConfig(destination_service_name="db")),
        msgspec.structs.replace(row(), node=Node(node="", address="10.0.0.1")),
        msgspec.structs.replace(row(), checks=[HealthCheck(check_id="x", service_id="other")]),
        msgspec.structs.replace(row(), checks=[HealthCheck(check_id="serfHealth")]),
        row(port=70_000),
        row(port=-1),
        row(weights=Weights(passing=1 << 40)),
        row(address="/run/own.sock"),
        row(address="@own"),
        msgspec.structs.replace(row(), node=Node(node="n", address="/run/own.sock")),
        row(connect=ServiceConnect(peer_meta=PeeringServiceMeta(sni=["a" * 256]))),
        row(connect=ServiceConnect(peer_meta=PeeringServiceMeta(sni=["a\0"]))),
    ],
)
async def test_an_invalid_instance_is_left_out_and_the_others_change(said: CheckServiceNode) -> None:
    server, invalid = FakeServer(), list[InvalidExport]()
    await hear(server, {"web": [row(), row(id="gone")]})
    known = server.store.catalog.for_peer("east")
    await apply_changes(server, diff_service(known, "east", "web", [row(id="new"), said], False, invalid.append))
    assert ([one.service.id for one in known.instances], len(invalid)) == (["new"], 1)


def test_an_export_of_another_service_is_rejected() -> None:
    with pytest.raises(InvalidExport):
        list(diff_service(FakeServer().store.catalog, "east", "web", [row(service="db")]))


@pytest.mark.parametrize("unusable", [ServiceAddress("/run/own.sock", 1), ServiceAddress("10.0.0.1", 1 << 40)])
def test_an_instance_is_imported_without_its_unusable_tagged_addresses(unusable: ServiceAddress) -> None:
    lan = {"lan": ServiceAddress("10.0.0.1", 80)}
    node = Node(node="n", address="10.0.0.1", tagged_addresses={"wan": "/run/own.sock"})
    said = msgspec.structs.replace(row(tagged_addresses={"wan": unusable, **lan}), node=node)
    ((_, request),) = filter(None, diff_service(FakeServer().store.catalog, "east", "web", [said]))
    assert (request.service.tagged_addresses, request.tagged_addresses) == (lan, None)


@pytest.mark.parametrize("is_full", [True, False])
async def test_a_locality_is_one_of_the_details_of_full_exports(is_full: bool) -> None:
    server = await exporter()
    await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=is_full)
    service = {"ID": "web", "Service": "web", "Port": 80, "Locality": {"Region": "eu"}}
    await server.call_wire("Catalog.Register", {"Node": "n", "Address": "10.0.0.9", "Service": service})
    (found,) = decode(Instances, encode(Instances(nodes=exported(server)["web"]))).nodes
    assert (found.service.locality is not None) is is_full


async def test_imports_stay_in_the_peers_own_catalog() -> None:
    node = Node(node="n", address="10.0.0.1", peer_name="", datacenter="dc1")
    addresses = {"consul-virtual": ServiceAddress(address="10.0.0.9"), "lan": ServiceAddress(address="10.0.0.1")}
    lying = msgspec.structs.replace(row(socket_path="/run/docker.sock", tagged_addresses=addresses), node=node)
    ((kind, request),) = filter(None, diff_service(FakeServer().store.catalog, "east", "web", [lying]))
    assert isinstance(request, RegisterRequest) and request.service is not None
    assert (kind, request.peer_name, request.service.socket_path) == (CommandType.REGISTER, "east", "")
    assert list(request.service.tagged_addresses or ()) == ["lan"]


class Line:
    """A fake call to a peer that only records the messages sent."""

    def __init__(self) -> None:
        self.said: list[bytes] = []
        self.held = False

    def send(self, message: bytes) -> None:
        self.said.append(message)

    async def drain(self) -> None: ...

    def pause_reading(self) -> None:
        self.held = True

    def resume_reading(self) -> None:
        self.held = False


def tell(stream: PeerStream, url: str, name: str, resource: Wire) -> None:
    """Have the peer send a resource; its name is also the nonce."""
    content = Content(type_url=url, value=encode(resource))
    response = Response(nonce=name, resource=content, resource_id=name, resource_url=url)
    stream.receive(encode(PeerMessage(response=response)))


async def test_a_peer_that_sends_too_much_is_throttled_and_keeps_its_stream() -> None:
    server, line = MeshServer(), Line()
    await server.ca.initialize()
    stream = PeerStream(server, EAST, line)  # type: ignore[arg-type]
    message = encode(PeerMessage(response=Response(nonce="1", resource_url="of no kind")))
    for _ in range(MAX_QUEUED - 1):
        stream.receive(message)
    assert not line.held
    for _ in range(100):
        stream.receive(message)
    stream.receive(encode(PeerMessage(request=Request(response_nonce="never told", resource_url="of no kind"))))
    assert line.held
    with pytest.raises(CallError, match="not a message"):
        stream.receive(b"\xc1")
    running = asyncio.ensure_future(stream.run())
    async with asyncio.timeout(60):
        while line.held:
            await asyncio.sleep(0.01)
    running.cancel()


async def test_instances_sent_before_their_names_apply_once_the_names_arrive() -> None:
    server, line = MeshServer(), Line()
    await server.ca.initialize()
    stream = PeerStream(server, EAST, line)  # type: ignore[arg-type]

    running = asyncio.ensure_future(stream.run())
    tell(stream, SERVICE, "web", Instances(nodes=[row()]))
    tell(stream, SERVICE, "db", Instances(nodes=[row()]))
    tell(stream, SERVICE, "api", Instances(nodes=[row()]))
    tell(stream, SERVICES, "list", ServiceNames(services=["api", "web"]))
    tell(stream, SERVICE, "web-sidecar-proxy", Instances(nodes=[row()]))

    def answers() -> dict[str, str]:
        heard = [decode(PeerMessage, data).request for data in line.said]
        answered = [one for one in heard if one is not None and one.response_nonce]
        return {one.response_nonce: one.error.message if one.error is not None else "" for one in answered}

    async with asyncio.timeout(60):
        while len(answers()) < 5:
            await asyncio.sleep(0.01)
    running.cancel()
    assert [one.service.id for one in server.store.catalog.for_peer(EAST.name).instances] == ["web"]
    assert {nonce for nonce, problem in answers().items() if problem} == {"web-sidecar-proxy"}


@pytest.mark.parametrize(
    ("url", "resource", "problem"),
    [
        (BUNDLE, PeeringTrustBundle(trust_domain="east", root_pems=["not a certificate"]), "a root cannot be read"),
        (BUNDLE, PeeringTrustBundle(root_pems=[]), "is not a trust domain"),
        (ADDRESSES, ServerAddresses(addresses=["10.0.0.1:99999"]), "is not a valid peering server address"),
    ],
)
async def test_what_would_break_proxies_or_the_leader_is_refused(url: str, resource: Wire, problem: str) -> None:
    server, line = MeshServer(), Line()
    await server.ca.initialize()
    stream = PeerStream(server, EAST, line)  # type: ignore[arg-type]
    tell(stream, url, "1", resource)
    running = asyncio.ensure_future(stream.run())
    async with asyncio.timeout(60):
        while not any(problem.encode() in message for message in line.said):
            await asyncio.sleep(0.01)
    running.cancel()


async def test_a_peer_cannot_fill_the_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_stream, "MAX_IMPORTED_BYTES", 1000)
    server, line = MeshServer(), Line()
    await server.ca.initialize()
    stream = PeerStream(server, EAST, line)  # type: ignore[arg-type]

    tell(stream, SERVICES, "list", ServiceNames(services=["web"]))
    tell(stream, SERVICE, "web", Instances(nodes=[row(meta={"a": "x" * 1000})]))
    tell(stream, SERVICE, "web", Instances(nodes=[row()]))
    tell(stream, SERVICE, "not exported", Instances(nodes=[row(meta={"a": "x" * 1000})]))
    running = asyncio.ensure_future(stream.run())
    async with asyncio.timeout(60):
        while sum(b"together may have" in message for message in line.said) < 2:
            await asyncio.sleep(0.01)
    running.cancel()
    assert [one.service.meta for one in server.store.catalog.for_peer(EAST.name).instances] == [None]


async def test_a_service_too_large_for_one_message_does_not_end_the_stream(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_stream, "MAX_RESOURCE", 1000)
    server, line = MeshServer(), Line()
    await server.ca.initialize()
    for name, tags in (("a", ["x" * 1000]), ("b", [])):
        service = NodeService(id=name, service=name, tags=tags)
        await server.call("Catalog.Register", node="n", address="10.0.0.9", service=service)
    everything = {"Name": "*", "Consumers": [{"Peer": EAST.name}]}
    await put(server, Kind="exported-services", Name="default", Services=[everything])
    stream = PeerStream(server, EAST, line)  # type: ignore[arg-type]
    for url in (SERVICES, SERVICE):
        stream.receive(encode(PeerMessage(request=Request(resource_url=url))))
    running = asyncio.ensure_future(stream.run())

    def told() -> set[str]:
        responses = [decode(PeerMessage, message).response for message in line.said]
        return {one.resource_id for one in responses if one is not None and one.resource_url == SERVICE}

    async with asyncio.timeout(60):
        while "b-sidecar-proxy" not in told():
            await asyncio.sleep(0.01)
    assert not running.done()
    running.cancel()
    assert told() == {"a-sidecar-proxy", "b", "b-sidecar-proxy"}


def test_a_large_service_is_sent_without_the_details_of_its_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_stream, "MAX_RESOURCE", 100)
    for size, is_kept in ((10, True), (100, False)):
        sent = msgspec.structs.replace(row(), node=Node(node="n", meta={"key": "x" * size}))
        (received,) = decode(Instances, peer_stream._encode_instances([sent])).nodes
        assert (received.node.node, bool(received.node.meta)) == ("n", is_kept)


async def test_a_service_too_large_for_the_loop_is_still_exported(monkeypatch: pytest.MonkeyPatch) -> None:
    def too_long(*_: object) -> None:
        raise offload.BudgetExceeded

    server, line = MeshServer(), Line()
    await server.ca.initialize()
    await server.call("Catalog.Register", node="n", address="10.0.0.9", service=NodeService(id="a", service="a"))
    await put(
        server, Kind="exported-services", Name="default", Services=[{"Name": "a", "Consumers": [{"Peer": "east"}]}]
    )
    monkeypatch.setattr(offload, "run_within_budget", too_long)
    stream = PeerStream(server, EAST, line)  # type: ignore[arg-type]
    for url in (SERVICES, SERVICE):
        stream.receive(encode(PeerMessage(request=Request(resource_url=url))))
    running = asyncio.ensure_future(stream.run())

    async def told(address: str) -> None:
        async with asyncio.timeout(60):
            while not any(address.encode() in message for message in line.said):
                await asyncio.sleep(0.01)

    await told("10.0.0.9")
    await server.call("Catalog.Register", node="n", address="10.0.0.8")
    await told("10.0.0.8")
    running.cancel()


async def test_the_identities_of_an_http_service_change_with_its_subset() -> None:
    server = await exporter()
    await put(server, Kind="service-defaults", Name="web", Protocol="http")
    subsets = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
    identities = []
    for name in ("v1", "v2", "v1"):
        await put(server, Kind="service-resolver", Name="web", Subsets=subsets, DefaultSubset=name)
        (gateway,) = exported(server)["web" + PROXY_SUFFIX]
        identities.append(gateway.service.connect.peer_meta.spiffe_id)
    assert identities[0] == identities[2] != identities[1]
