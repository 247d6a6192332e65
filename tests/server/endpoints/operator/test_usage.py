"""Operator.Usage by namespace."""

from model.commands import CommandType, encode_command
from model.go.json import to_json
from model.store.watches import Watch
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import RegisterRequest
from model.structs.operator import OperatorUsageRequest
from server.endpoints.operator.usage import usage
from tests.server.endpoints.fake import FakeServer
from tests.support.namespaces import create_command


async def register(server: FakeServer, namespace: str, service_id: str) -> None:
    service = NodeService(id=service_id, service="web", namespace=namespace)
    request = RegisterRequest(node="n1", address="10.0.0.1", service=service)
    await server.raft.propose(encode_command(CommandType.REGISTER, request))


async def test_the_totals_cover_all_namespaces_and_each_is_listed() -> None:
    server = FakeServer()
    await register(server, "", "web-1")
    assert "PartitionNamespaceServices" not in to_json((await server.call("Operator.Usage")).usage["dc1"])
    await server.raft.propose(create_command("shop"))
    before = usage(server, OperatorUsageRequest(), Watch())
    for service_id in ("web-1", "web-2"):
        await register(server, "shop", service_id)
    reply = await server.call("Operator.Usage")
    counts = to_json(reply.usage["dc1"])
    assert reply.index > before.index
    assert (counts["Services"], counts["ServiceInstances"], counts["Nodes"]) == (2, 3, 1)
    assert counts["PartitionNamespaceBillableServiceInstances"] == {"default": {"default": 1, "shop": 2}}
