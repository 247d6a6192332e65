"""What a token may write when a write affects more than the name in the request."""

from __future__ import annotations

from typing import Any

import pytest

from model.errors import classify
from model.structs.catalog import ConnectProxyConfig, HealthCheck, Locality, Node, NodeService
from model.structs.config_entries import ServiceConfigEntry, ServiceIntentionsConfigEntry
from model.structs.intentions import Intention, SourceIntention
from model.structs.routing import HTTPMirror, ServiceRoute, ServiceRouteDestination, ServiceRouterConfigEntry
from model.structs.session import Session
from model.structs.txn import TxnCheckOp, TxnNodeOp, TxnOp, TxnServiceOp
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server, refusal

ALLOW_SHOP = SourceIntention(name="shop", action="allow")


@pytest.mark.parametrize("by", ["register", "transaction"])
async def test_a_proxy_for_a_service_needs_the_right_to_write_it(by: str) -> None:
    """Callers of the service find the proxy among its instances."""
    server = await acl_server()
    await server.policy("own", 'service "own" { policy = "write" } node "n" { policy = "write" }')
    token = (await server.token("own")).secret_id
    await server.call("Catalog.Register", node="n", address="10.0.0.1", token=ROOT)
    for served, allowed in (("own", True), ("web", False)):
        proxy = NodeService(
            id="own",
            service="own",
            kind="connect-proxy",
            port=1,
            proxy=ConnectProxyConfig(destination_service_name=served),
        )
        if by == "register":
            call = server.call("Catalog.Register", node="n", address="10.0.0.1", service=proxy, token=token)
            if allowed:
                await call
            else:
                assert "lacks permission 'service:write' on \"web\"" in await refusal(call)
        else:
            op = TxnOp(service=TxnServiceOp(verb="set", node="n", service=proxy))
            reply = await server.call("Txn.Apply", ops=[op], token=token)
            assert bool(reply.errors) is not allowed


async def test_mirroring_to_a_service_needs_the_right_to_read_it() -> None:
    """Callers' proxies send the copies, with the callers' certificates."""
    server = await acl_server()
    await server.policy("own", 'service "own" { policy = "write" }')
    token = (await server.token("own")).secret_id
    copying = ServiceRoute(destination=ServiceRouteDestination(mirrors=[HTTPMirror("db")]))
    entry = ServiceRouterConfigEntry(kind="service-router", name="own", routes=[copying])
    call = server.call("ConfigEntry.Apply", op="upsert", entry=entry, token=token)
    assert "lacks permission 'service:read' on \"db\"" in await refusal(call)


NODE_ID = "11111111-2222-3333-4444-555555555555"
MINE = 'node "mine" { policy = "write" }'
ALL_BUT_DB = """
node_prefix "" { policy = "write" } node "other" { policy = "deny" }
session_prefix "" { policy = "write" } session "other" { policy = "deny" }
service_prefix "" { policy = "write" intentions = "write" } service "db" { policy = "deny" }
service "mesh" { policy = "deny" }
"""
WEB = 'service "web" { policy = "write" intentions = "write" }'


async def server_with_db(rules: str, health: str = "") -> tuple[AclServer, str]:
    """A server with the service db on the node `other`, and a token with some rules."""
    server = await acl_server()
    await server.policy("own", rules)
    checks = [HealthCheck(check_id="serfHealth", status=health)] if health else None
    service = NodeService(service="db")
    await server.call(
        "Catalog.Register", node="other", id=NODE_ID, address="10.0.0.1", service=service, checks=checks, token=ROOT
    )
    return server, (await server.token("own")).secret_id


async def transact(server: AclServer, token: str, **op: Any) -> None:
    """Apply one operation. Raises RpcError with its error."""
    reply = await server.call("Txn.Apply", ops=[TxnOp(**op)], token=token)
    if reply.errors:
        raise classify(reply.errors[0].what)


async def write_node(server: AclServer, token: str, verb: str, name: str, node_id: str) -> None:
    if verb == "register":
        await server.call("Catalog.Register", node=name, id=node_id, address="10.0.0.2", token=token)
    elif verb == "deregister":
        await server.call("Catalog.Deregister", node=name, token=token)
    else:
        index = server.store.catalog.nodes.rows()[0].modify_index
        node = Node(node=name, id=node_id, address="10.0.0.2", modify_index=index)
        await transact(server, token, node=TxnNodeOp(verb=verb, node=node))


@pytest.mark.parametrize("health", ["", "passing"])
@pytest.mark.parametrize("verb", ["register", "set", "cas"])
async def test_the_id_of_a_live_node_needs_the_right_to_that_node(verb: str, health: str) -> None:
    server, token = await server_with_db(MINE, health)
    text = await refusal(write_node(server, token, verb, "mine", NODE_ID.upper()))
    assert "Permission denied" in text and "other" not in text
    assert server.store.catalog.instance("other", "db")


@pytest.mark.parametrize("verb", ["register", "set"])
async def test_a_failed_node_can_be_renamed_but_not_deleted_by_its_id(verb: str) -> None:
    server, token = await server_with_db(MINE, "critical")
    await write_node(server, token, "delete", "mine", NODE_ID)
    assert server.store.catalog.instance("other", "db")
    await write_node(server, token, verb, "mine", NODE_ID)
    assert [node.node for node in server.store.catalog.nodes] == ["mine"]


@pytest.mark.parametrize("verb", ["register", "deregister", "set", "delete"])
async def test_another_case_of_a_nodes_name_needs_the_right_to_that_node(verb: str) -> None:
    server, token = await server_with_db(ALL_BUT_DB)
    assert "Permission denied" in await refusal(write_node(server, token, verb, "OTHER", ""))


@pytest.mark.parametrize(
    ("method", "fields"),
    [
        ("Catalog.Register", {"node": "OTHER", "skip_node_update": True, "check": HealthCheck(check_id="down")}),
        ("Catalog.Register", {"node": "n", "address": "10.0.0.2", "service": NodeService(service="DB")}),
        ("Catalog.Deregister", {"node": "OTHER", "service_id": "db"}),
        ("Coordinate.Update", {"node": "OTHER"}),
        ("Session.Apply", {"op": "create", "session": Session(node="OTHER")}),
        ("Intention.Apply", {"op": "upsert", "intention": Intention(source_name="a", destination_name="DB")}),
        ("ConfigEntry.Apply", {"entry": ServiceIntentionsConfigEntry(name="DB", sources=[ALLOW_SHOP])}),
        ("ConfigEntry.Delete", {"entry": ServiceConfigEntry(kind="service-defaults")}),  # It is stored as "mesh".
    ],
)
async def test_a_denied_name_cannot_be_written_in_another_spelling(method: str, fields: dict[str, Any]) -> None:
    server, token = await server_with_db(ALL_BUT_DB)
    assert "Permission denied" in await refusal(server.call(method, token=token, **fields))


@pytest.mark.parametrize("check_id", ["serfHealth", "_node_maintenance", "_service_maintenance:db"])
async def test_a_service_cannot_take_a_reserved_check_id(check_id: str) -> None:
    server, token = await server_with_db(WEB)
    fields = {"node": "other", "skip_node_update": True, "service": NodeService(service="web"), "token": token}
    await server.call(
        "Catalog.Register", check=HealthCheck(check_id="_service_maintenance:web", service_id="web"), **fields
    )
    check = HealthCheck(node="other", check_id=check_id, service_id="web")
    assert "Permission denied" in await refusal(server.call("Catalog.Register", check=check, **fields))
    assert "Permission denied" in await refusal(transact(server, token, check=TxnCheckOp(verb="set", check=check)))


async def test_a_service_cannot_move_its_node_to_another_zone() -> None:
    server, token = await server_with_db(WEB)
    fields = {"node": "other", "id": NODE_ID, "address": "10.0.0.1", "service": NodeService(service="web")}
    await server.call("Catalog.Register", token=token, **fields)
    assert "node:write" in await refusal(
        server.call("Catalog.Register", token=token, locality=Locality("eu"), **fields)
    )


async def test_imported_rows_cannot_be_written_or_removed() -> None:
    server, _ = await server_with_db(WEB)
    service, check = NodeService(service="web", peer_name="p"), HealthCheck(node="other", name="c", peer_name="p")
    for call in (
        server.call("Catalog.Deregister", node="other", peer_name="p", token=ROOT),
        server.call("Catalog.Register", node="other", skip_node_update=True, service=service, token=ROOT),
        server.call("Catalog.Register", node="other", skip_node_update=True, check=check, token=ROOT),
        transact(server, ROOT, node=TxnNodeOp(verb="set", node=Node(node="n", peer_name="p"))),
        transact(server, ROOT, service=TxnServiceOp(verb="set", node="other", service=service)),
        transact(server, ROOT, check=TxnCheckOp(verb="set", check=check)),
    ):
        assert "PeerName" in await refusal(call)


async def test_deleting_what_does_not_exist_needs_a_right_too() -> None:
    """It may exist by the time that the command is applied."""
    server, _ = await server_with_db(WEB)
    op = TxnServiceOp(verb="delete", node="other", service=NodeService(service="next"))
    assert "Permission denied" in await refusal(transact(server, "", service=op))
    assert "Permission denied" in await refusal(server.call("Intention.Apply", op="delete", intention=Intention()))


async def test_an_entry_cannot_take_the_id_of_an_intention_to_another_service() -> None:
    server, token = await server_with_db(WEB)
    intention = Intention(source_name="shop", destination_name="zoo", action="allow")
    taken = await server.call("Intention.Apply", op="create", intention=intention, token=ROOT)
    entry = ServiceIntentionsConfigEntry(
        name="web", sources=[SourceIntention(name="a", action="deny", legacy_id=taken)]
    )
    assert "Permission denied" in await refusal(server.call("ConfigEntry.Apply", entry=entry, token=token))
