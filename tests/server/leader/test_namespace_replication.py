"""A secondary datacenter follows the primary one's namespaces."""

import pytest

from model.commands import CommandType
from model.errors import RpcError
from model.structs.namespace import Namespace, NamespaceRequest
from server.leader.namespace_replication import NamespaceReplication
from server.query.context import ServerMember
from server.query.writes import propose
from tests.server.endpoints.acl_server import ROOT, acl_server, refusal
from tests.server.endpoints.fake import FakeServer


def federate() -> tuple[FakeServer, FakeServer]:
    primary, secondary = FakeServer(), FakeServer()
    secondary.datacenter, secondary.forward_to, secondary.elsewhere = "dc2", primary, {"dc1": ["10.0.0.1:8300"]}
    return primary, secondary


async def replicate(primary: FakeServer, secondary: FakeServer) -> None:
    await NamespaceReplication(secondary).replicate(await primary.call("Namespace.List", for_replication=True))


async def purge(server: FakeServer, name: str) -> None:
    while await propose(server, CommandType.NAMESPACE, NamespaceRequest(op="purge", row=Namespace(name=name))):
        pass


def states(server: FakeServer) -> dict[str, str]:
    return {row.name: "deleted" if row.deleted_at else row.description for row in server.store.namespaces.rows}


async def test_writes_go_to_the_primary_datacenter_and_come_back() -> None:
    primary, secondary = federate()
    await secondary.call("Namespace.Write", row=Namespace(name="shop", description="first"))
    assert not secondary.store.namespaces.enabled
    await replicate(primary, secondary)
    await secondary.call("Namespace.Write", row=Namespace(name="shop", description="second"))
    await replicate(primary, secondary)
    assert states(secondary) == states(primary) and states(secondary)["shop"] == "second"
    written = len(secondary.raft.commands)
    await replicate(primary, secondary)
    assert len(secondary.raft.commands) == written
    await secondary.call("Namespace.Delete", row=Namespace(name="shop"))
    await replicate(primary, secondary)
    assert states(secondary)["shop"] == "deleted"


async def test_a_namespace_that_was_created_again_is_first_deleted() -> None:
    primary, secondary = federate()
    await primary.call("Namespace.Write", row=Namespace(name="shop"))
    await replicate(primary, secondary)
    await primary.call("Namespace.Delete", row=Namespace(name="shop"))
    await purge(primary, "shop")
    for name in ("shop", "zoo"):
        await primary.call("Namespace.Write", row=Namespace(name=name))
    with pytest.raises(RpcError, match="shop are still being deleted"):
        await replicate(primary, secondary)
    assert (states(secondary)["shop"], states(secondary)["zoo"]) == ("deleted", "")
    await purge(secondary, "shop")
    await replicate(primary, secondary)
    assert states(secondary) == states(primary)


async def test_a_primary_datacenter_without_state_deletes_nothing() -> None:
    primary, secondary = federate()
    await primary.call("Namespace.Write", row=Namespace(name="shop"))
    await replicate(primary, secondary)
    await replicate(FakeServer(), secondary)
    assert states(secondary) == states(primary)


async def test_a_datacenter_that_becomes_a_secondary_one_keeps_the_contents_of_its_namespaces() -> None:
    primary, joining = FakeServer(), FakeServer()
    for name in ("own", "shop"):
        await joining.call("Namespace.Write", row=Namespace(name=name))
    await primary.call("Namespace.Write", row=Namespace(name="shop", description="shared"))
    await replicate(primary, joining)
    assert (states(joining)["own"], states(joining)["shop"]) == ("", "shared")
    await primary.call("Namespace.Delete", row=Namespace(name="shop"))
    await replicate(primary, joining)
    assert states(joining)["shop"] == "deleted"


async def test_replication_waits_for_older_servers() -> None:
    primary, secondary = federate()
    secondary.members.append(ServerMember("id-2", "old", "10.0.0.2:8300", "alive", log_format=5))
    await primary.call("Namespace.Write", row=Namespace(name="shop"))
    assert "upgrade old first" in await refusal(replicate(primary, secondary))
    assert not secondary.raft.commands


async def test_replication_gets_an_error_instead_of_a_filtered_list() -> None:
    server = await acl_server()
    await server.call("Namespace.Write", row=Namespace(name="shop"), token=ROOT)
    assert not (await server.call("Namespace.List")).namespaces
    assert "operator:read" in await refusal(server.call("Namespace.List", for_replication=True))
