"""What this cluster exports and imports, as the API lists it."""

import pytest

from model.commands import CommandType, encode_command
from model.errors import RpcError
from model.structs.catalog import NodeService, ServiceRef
from model.structs.catalog_rpc import RegisterRequest
from model.structs.config_entries import ExportedService, ExportedServicesConfigEntry, ServiceConsumer
from model.structs.peering import Peering, PeeringWrite
from server.endpoints.peering.exports import PROXY_SUFFIX
from tests.server.certificate_authority.mesh_server import MeshServer
from tests.server.endpoints.acl_server import ROOT, acl_server
from tests.support.namespaces import create_command


def export(name: str, *consumers: ServiceConsumer) -> ExportedService:
    return ExportedService(name=name, consumers=list(consumers))


async def exporting_server(*services: ExportedService) -> MeshServer:
    server = MeshServer()
    await server.ca.initialize()
    entry = ExportedServicesConfigEntry(name="default", services=list(services))
    await server.call("ConfigEntry.Apply", op="upsert", entry=entry)
    return server


async def register(server: MeshServer, *names: str, peer: str = "") -> None:
    for name in names:
        service = NodeService(service=name, id=name, port=80)
        request = RegisterRequest(node="n", address="10.0.0.1", service=service, peer_name=peer)
        await server.raft.propose(encode_command(CommandType.REGISTER, request))


async def exports(server: MeshServer, expression: str = "") -> dict[str, tuple[list[str] | None, list[str] | None]]:
    reply = await server.call("Internal.ExportedServices", filter=expression)
    return {row.service: (row.consumers.peers, row.consumers.partitions) for row in reply.services}


async def test_exports_are_listed_by_service_with_wildcards_resolved() -> None:
    east, west, part = ServiceConsumer(peer="east"), ServiceConsumer(peer="west"), ServiceConsumer(partition="part")
    server = await exporting_server(export("web", west, part), export("*", east, west), export("planned", east))
    await register(server, "web", "db", "consul")
    expected = {"db": (["east", "west"], None), "planned": (["east"], None), "web": (["east", "west"], ["part"])}
    assert await exports(server) == expected
    assert await exports(server, "part in Consumers.Partitions") == {"web": expected["web"]}
    assert list(await exports(server, "west in Consumers.Peers")) == ["db", "web"]
    with pytest.raises(RpcError, match="Failed to create boolean expression evaluator"):
        await exports(server, "Bogus == x")


async def test_without_an_entry_nothing_is_exported() -> None:
    server = MeshServer()
    await register(server, "web")
    assert await exports(server) == {}


async def test_imports_are_listed_with_their_peer_and_without_proxies() -> None:
    server = MeshServer()
    server.members = []
    await server.ca.initialize()
    for peer in ("east", "west"):
        await server.call("Peering.GenerateToken", peer_name=peer, server_external_addresses=["10.0.0.1:8503"])
    await register(server, "local")
    await register(server, "web", "web" + PROXY_SUFFIX, "db", peer="west")
    await register(server, "web", peer="east")
    reply = await server.call("Internal.ImportedServices")
    assert [(row.service, row.source_peer) for row in reply.services] == [
        *(("db", "west"), ("web", "east"), ("web", "west"))
    ]
    reply = await server.call("Internal.ImportedServices", filter="SourcePeer == east")
    assert [(row.service, row.source_peer) for row in reply.services] == [("web", "east")]


async def test_a_blocking_query_returns_when_a_service_is_imported() -> None:
    server = MeshServer()
    server.members = []
    await server.ca.initialize()
    await server.call("Peering.GenerateToken", peer_name="east", server_external_addresses=["10.0.0.1:8503"])
    index = (await server.call("Internal.ImportedServices")).index
    await register(server, "web", peer="east")
    reply = await server.call("Internal.ImportedServices", min_query_index=index, max_query_time=60 * 10**9)
    assert reply.index > index and [row.service for row in reply.services] == ["web"]


async def test_rows_of_a_namespace_need_permission_there() -> None:
    server = await acl_server()
    await server.raft.propose(encode_command(CommandType.PEERING, PeeringWrite(peering=Peering(id="1", name="east"))))
    for namespace in ("shop", "billing"):
        await server.raft.propose(create_command(namespace))
        for peer in ("", "east"):
            service = NodeService(service="web", id="web", namespace=namespace)
            request = RegisterRequest(node="n", address="10.0.0.1", service=service, peer_name=peer)
            await server.raft.propose(encode_command(CommandType.REGISTER, request))
    everything = ExportedService([ServiceConsumer(peer="east")], "*", "*")
    await server.call("ConfigEntry.Apply", entry=ExportedServicesConfigEntry(services=[everything]), token=ROOT)
    await server.policy("shop", 'mesh = "read"\nnamespace "shop" { service_prefix "" { policy = "read" } }')
    token = (await server.token("shop")).secret_id
    for method, fields in (
        ("Internal.ExportedServices", {}),
        ("Internal.ImportedServices", {}),
        ("Internal.ExportedServicesForPeer", {"peer_name": "east", "namespace": "*"}),
    ):
        for secret, expected in ((token, ["shop"]), (ROOT, ["billing", "shop"])):
            reply = await server.call(method, token=secret, **fields)
            assert [row.namespace for row in reply.services] == expected
            assert reply.results_filtered_by_acls == (secret == token)
    for namespace, expected in (("", {}), ("billing", {}), ("*", {"east": [ServiceRef("web", "shop")]})):
        assert (
            await server.call("Internal.ExportedPeeredServices", token=token, namespace=namespace)
        ).services == expected
