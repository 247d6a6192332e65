"""What datacenters learn about each other's mesh gateways."""

from __future__ import annotations

from model.store.watches import Watch
from model.structs.catalog import NodeService
from server.leader.federation_states import FederationStateReplication
from tests.server.endpoints.fake import FakeServer
from tests.server.leader.config_secondary import Secondary


async def _gateway(server: FakeServer, name: str) -> None:
    service = NodeService(id=name, service=name, kind="mesh-gateway", port=443)
    await server.call("Catalog.Register", node="n", address="10.0.0.1", service=service)


async def _copy(server: Secondary) -> None:
    long_poll = FederationStateReplication(server).long_poll()
    long_poll.start()
    assert await long_poll.wait(0, 60), long_poll.error
    long_poll.close()


async def test_gateways_are_known_in_all_datacenters() -> None:
    primary = FakeServer()
    secondary = Secondary(primary)
    for server in (primary, secondary):
        await _gateway(server, f"gw-{server.datacenter}")
        assert await FederationStateReplication(server).report(Watch())  # type: ignore[arg-type]
    await _copy(secondary)
    for server in (primary, secondary):
        found = (await server.call("FederationState.ListMeshGateways")).datacenter_nodes
        names = {name: [row.service.service for row in rows] for name, rows in found.items()}
        assert names == {"dc1": ["gw-dc1"], "dc2": ["gw-dc2"]}
        assert not await FederationStateReplication(server).report(Watch()), "it is known"  # type: ignore[arg-type]
    index = secondary.raft.index
    await _copy(secondary)
    assert secondary.raft.index == index


async def test_the_states_of_datacenters_that_have_left_are_deleted(monkeypatch) -> None:
    primary = FakeServer()
    for server in (primary, Secondary(primary)):
        await _gateway(server, "gw")
        await FederationStateReplication(server).report(Watch())  # type: ignore[arg-type]
    for datacenters in (["dc1", "dc2"], ["dc1"]):
        monkeypatch.setattr(primary, "datacenters", datacenters.copy)
        await FederationStateReplication(primary).prune()  # type: ignore[arg-type]
        assert [row.datacenter for row in primary.store.federation_states.list_all()[0]] == datacenters
