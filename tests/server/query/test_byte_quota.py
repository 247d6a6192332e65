"""The quota OtherBytes bounds all that a namespace stores beside its keys."""

import io
from typing import Any

import pytest

from model.errors import QuotaExceeded, RpcError
from model.parsers.config_entry_input import parse_entry
from model.structs.acl import ACLPolicy, ACLRole, ACLToken
from model.structs.catalog import HealthCheck, NodeService
from model.structs.intentions import Intention
from model.structs.kv import DirEntry
from model.structs.namespace import Namespace, NamespaceQuotas
from model.structs.queries import PreparedQuery, ServiceQuery
from model.structs.session import Session
from model.structs.txn import TxnCheckOp, TxnKVOp, TxnOp
from server.query.byte_quota import reserve_bytes
from server.state.quotas import find_byte_limit, measure
from tests.server.endpoints.acl_server import ROOT, acl_server
from tests.server.endpoints.fake import FakeServer

LIMIT, SHOP = 30_000, {"namespace": "shop"}


def limit(server: FakeServer, **quotas: int) -> Any:
    return server.call("Namespace.Write", row=Namespace(name="shop", quotas=NamespaceQuotas(**quotas)), token=ROOT)


def register(server: FakeServer, **fields: Any) -> Any:
    return server.call("Catalog.Register", node="n", address="10.0.0.1", token=ROOT, **fields)


def web(name: str = "web", **fields: Any) -> NodeService:
    return NodeService(id="web", service=name, **fields, **SHOP)


def check(name: str, **fields: Any) -> HealthCheck:
    return HealthCheck(node="n", check_id=name, name=name, service_id="web", **fields, **SHOP)


async def read_usage(server: FakeServer) -> int:
    reply = await server.call("Namespace.Read", name="shop", with_usage=True, token=ROOT)
    return reply.namespaces[0].usage.other_bytes


@pytest.fixture
async def server() -> FakeServer:
    server = await acl_server()
    await limit(server, other_bytes=LIMIT)
    await register(server, service=web(), check=check("first"))
    return server


def writes(name: str = "", session: str = "") -> dict[str, dict[str, Any]]:
    sides = {"source_name": name, "destination_name": "db", "destination_ns": "shop"}
    query = PreparedQuery(session=session, service=ServiceQuery(service=name))
    return {
        "ACL.PolicySet": {"policy": ACLPolicy(name=name, **SHOP)},
        "ACL.RoleSet": {"role": ACLRole(name=name, **SHOP)},
        "ACL.TokenSet": {"acl_token": ACLToken(**SHOP), "create": True},
        "Catalog.Register": {"node": "n", "address": "10.0.0.1", "service": NodeService(service=name, **SHOP)},
        "ConfigEntry.Apply": {"entry": parse_entry({"Kind": "service-defaults", "Name": name}), **SHOP},
        "Intention.Apply": {"op": "upsert", "intention": Intention(**sides, action="deny", description="x" * 500)},
        "PreparedQuery.Apply": {"op": "create", "query": query},
        "Session.Apply": {"op": "create", "session": Session(node="n", **SHOP)},
        "Txn.Apply": {"ops": [TxnOp(check=TxnCheckOp(verb="set", check=check(name)))]},
    }


@pytest.mark.parametrize("method", writes())
async def test_every_kind_of_row_fills_the_quota(server: FakeServer, method: str) -> None:
    session = await server.call("Session.Apply", token=ROOT, **writes()["Session.Apply"])
    assert await read_usage(server) < LIMIT / 2
    with pytest.raises(QuotaExceeded, match="OtherBytes"):
        for number in range(100):
            await server.call(method, token=ROOT, **writes(f"row{number}", session)[method])
    assert LIMIT / 2 < await read_usage(server) <= LIMIT
    state, restored = io.BytesIO(), FakeServer()
    server.fsm.snapshot()(state)
    restored.fsm.restore(io.BytesIO(state.getvalue()))
    assert measure(restored.store, "shop").other_bytes == await read_usage(server)


async def test_a_full_namespace_takes_health_updates_but_does_not_grow(server: FakeServer) -> None:
    await limit(server, other_bytes=1)
    await register(server, service=web(), check=check("first", status="warning", output="x" * 4200))
    with pytest.raises(QuotaExceeded):
        await register(server, service=web(address="a"))


async def test_tags_count_in_each_check_that_copies_them(server: FakeServer) -> None:
    tags = ["x" * (LIMIT // 2)]
    await register(server, service=web(tags=tags))
    for fields in ({"check": check("second")}, {"service": web("new", tags=tags)}):
        with pytest.raises(QuotaExceeded):
            await register(server, **fields)


async def test_writes_in_flight_count(server: FakeServer) -> None:
    first, second = (check(name, output="x" * (LIMIT // 2)) for name in "ab")
    with reserve_bytes(server.store, [first]), pytest.raises(QuotaExceeded):
        await register(server, check=second)
    await register(server, check=second)


async def test_deleted_rows_and_failed_writes_leave_nothing(server: FakeServer) -> None:
    before = await read_usage(server)
    await register(server, check=check("second"))
    await server.call("Catalog.Deregister", node="n", check_id="second", token=ROOT, **SHOP)
    for fields in ({"checks": [check("third"), check("")]}, {"service": web(kind="unknown")}):
        with pytest.raises(RpcError):
            await register(server, **fields)
    assert await read_usage(server) == before


async def test_only_a_quota_of_instances_implies_a_limit(server: FakeServer) -> None:
    await limit(server, key_bytes=1)
    assert not find_byte_limit(server.store, "shop")
    await limit(server, instances=16)
    assert find_byte_limit(server.store, "shop") == 5 << 20


async def test_long_names_of_deleted_keys_count(server: FakeServer) -> None:
    first, second = (DirEntry(key=letter * (LIMIT // 2), **SHOP) for letter in "ab")
    for op in ("set", "delete"):
        await server.call("KVS.Apply", op=op, dir_ent=first, token=ROOT)
    with pytest.raises(QuotaExceeded):
        await server.call("KVS.Apply", op="set", dir_ent=second, token=ROOT)
    with pytest.raises(QuotaExceeded):
        await server.call("Txn.Apply", ops=[TxnOp(kv=TxnKVOp(verb="set", dir_ent=second))], token=ROOT)
