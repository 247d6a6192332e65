"""What sidecars do with the controller's registrations of Pods and Services without a proxy."""

from typing import Any

import pytest

from mesh.naming import PASSTHROUGH_CLUSTER
from mesh.services.labels import DEFAULTS, metadata_key
from mesh.services.unproxied_pods import REGISTRY
from mesh.snapshot.parts import Snapshot, TcpProxy
from tests.mesh.snapshot.world import TAIL, World, cluster, listener

REPLACED = {"k8s-namespace": "default", metadata_key(DEFAULTS): "kubernetes-defaults"}
VIRTUAL = {"virtual": {"Address": "10.96.0.5", "Port": 80}}


async def client(world: World, meta: dict[str, str] = REPLACED) -> Snapshot:
    proxy = {"DestinationServiceName": "client", "Mode": "transparent"}
    fields: dict[str, Any] = {"Service": "client-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    return await world.compose(await world.register("n", "10.0.0.1", Meta=meta, **fields))


async def add_pod(world: World, address: str, is_marked: bool = True) -> None:
    tagged = VIRTUAL | ({"unproxied": {"Address": address, "Port": 8080}} if is_marked else {})
    await world.register(
        "k8s", "10.0.0.2", ID=address, Service="web", Address=address, Port=8080, TaggedAddresses=tagged
    )


def called(snapshot: Snapshot) -> dict[tuple[str, int], bool]:
    return {(item.address, item.port): item.is_unproxied for item in snapshot.endpoints.get(f"web.{TAIL}", ())}


def passing(snapshot: Snapshot) -> set[str]:
    return {
        address
        for chain in listener(snapshot, "outbound").chains
        if isinstance(chain.proxy, TcpProxy)
        and [item.cluster for item in chain.proxy.clusters] == [PASSTHROUGH_CLUSTER]
        for address in chain.addresses
    }


async def test_only_marked_remote_instances_are_called_in_plain_text() -> None:
    world = World()
    await world.sidecar("web", "10.1.0.1")
    await add_pod(world, "10.1.0.2")
    await add_pod(world, "10.1.0.3", is_marked=False)
    await add_pod(world, "127.0.0.1")
    snapshot = await client(world)
    assert called(snapshot) == {("10.1.0.1", 21000): False, ("10.1.0.2", 8080): True}
    assert cluster(snapshot, f"web.{TAIL}").tls is not None
    assert called(await client(world, {"k8s-namespace": "default"})) == {("10.1.0.1", 21000): False}
    await world.write(Kind="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    assert called(await client(world)) == {("10.1.0.1", 21000): False}


async def test_envoy_uses_plain_text_for_those_endpoints_only() -> None:
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    from mesh.envoy.clusters import assignment_message, cluster_message

    world = World()
    await world.sidecar("web", "10.1.0.1")
    before = cluster(await client(world), f"web.{TAIL}")
    await add_pod(world, "10.1.0.2")
    snapshot = await client(world)
    assert cluster(snapshot, before.name) == before, "a rollout replaces no cluster"
    message = cluster_message(before)
    (match,) = message.transport_socket_matches
    assert "tls" in message.transport_socket.name and "raw_buffer" in match.transport_socket.name
    members = assignment_message(before.name, snapshot.endpoints[before.name]).endpoints[0].lb_endpoints
    assert [item.metadata.filter_metadata.get("envoy.transport_socket_match") for item in members] == [
        None,
        match.match,
    ]


async def test_a_service_without_proxies_needs_no_intention() -> None:
    world = World()
    await world.write(Kind="service-intentions", Name="*", Sources=[{"Name": "*", "Action": "deny"}])
    await add_pod(world, "10.1.0.2")
    assert called(await client(world)) == {("10.1.0.2", 8080): True}
    await world.sidecar("web", "10.1.0.1")
    assert not called(await client(world))


async def test_registry_only_lets_calls_pass_to_the_services_in_scope() -> None:
    world = World()
    await world.register("n", "10.0.0.1", Service="client")
    for namespace, name, address in (("default", "kubernetes", "10.96.0.1"), ("old", "db", "10.96.0.2")):
        meta = {"k8s-namespace": namespace, "k8s-service-name": name}
        await world.register("k8s", "10.0.0.2", ID=name, Service=REGISTRY, Address=address, Meta=meta)
    assert not passing(await client(world))
    policy = {"Kind": "workload-policy", "Name": "egress"}
    await world.write(**policy, Egress={"OutboundPolicy": "registry-only"})
    assert passing(await client(world)) == {"10.96.0.1", "10.96.0.2"}
    assert not passing(await client(world, {}))
    await world.write(**policy, Egress={"OutboundPolicy": "registry-only", "ExternalHosts": ["./*"]})
    assert passing(await client(world)) == {"10.96.0.1"}
    await world.write(Kind="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    assert not passing(await client(world))
