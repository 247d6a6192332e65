"""Routes that an earlier release has translated keep their meaning."""

import json

import msgspec
import pytest

from mesh.dialects import has_kubernetes_dialect
from mesh.documents import translation
from tests.server.certificate_authority.mesh_server import MeshServer
from tests.server.leader.config_secondary import Secondary

ROUTE = {"match": [{"withoutHeaders": {"x-env": {"exact": "live"}}}], "route": [{"destination": {"host": "staging"}}]}
SERVER = {"port": {"number": 8080, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}
SPECS = {
    "Gateway": {"selector": {"istio": "ingressgateway"}, "servers": [SERVER]},
    "VirtualService": {"hosts": ["web"], "gateways": ["mesh", "edge"], "http": [ROUTE]},
}
ENTRIES = [("service-router", "web"), ("http-route", "edge")]


async def write_documents(server):
    common = {"apiVersion": "networking.istio.io/v1", "metadata": {"name": "edge"}}
    body = {"Documents": [{"Document": {**common, "kind": kind, "spec": spec}} for kind, spec in SPECS.items()]}
    reply = await server.call("ConfigEntry.ApplyDocuments", body=json.dumps(body).encode())
    assert json.loads(reply.body)["Written"], reply.body


@pytest.fixture
async def server():
    server = MeshServer()
    await server.ca.initialize()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(translation, "with_kubernetes_dialect", lambda entry: entry)
        await write_documents(server)
    assert not any(has_kubernetes_dialect(server.store.config_entries.get(*key)[0]) for key in ENTRIES)
    return server


@pytest.mark.parametrize(("kind", "name"), ENTRIES)
async def test_reads_replication_and_the_next_write_add_the_mark(server, kind, name):
    assert has_kubernetes_dialect((await server.call("ConfigEntry.Get", kind=kind, name=name)).entry)
    secondary = Secondary(server)
    await secondary.copy()
    assert has_kubernetes_dialect(secondary.store.config_entries.get(kind, name)[0])
    await write_documents(server)
    assert has_kubernetes_dialect(server.store.config_entries.get(kind, name)[0])


async def test_a_chain_has_the_mark_until_its_router_is_replaced_by_hand(server):
    async def is_marked():
        chain = (await server.call("DiscoveryChain.Get", name="web")).chain
        return chain.nodes[chain.start_node].routes[0].has_kubernetes_dialect

    assert await is_marked()
    router, _ = server.store.config_entries.get("service-router", "web")
    await server.call("ConfigEntry.Apply", entry=msgspec.structs.replace(router, meta={"by": "hand"}))
    assert not await is_marked()
