"""Quotas are enforced when a command is applied, by its net effect."""

import io
import random
from typing import Any

import pytest

from model.commands import CommandType
from model.errors import QuotaExceeded
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import RegisterRequest
from model.structs.kv import DirEntry, KVSRequest
from model.structs.namespace import Namespace, NamespaceQuotas, NamespaceUsage
from model.structs.session import Session, SessionRequest
from model.structs.txn import TxnKVOp, TxnOp, TxnRequest, TxnServiceOp
from server.query.writes import propose
from server.state.quotas import measure
from tests.server.endpoints.fake import FakeServer


async def limited(name: str = "shop", server: FakeServer | None = None, **quotas: int) -> FakeServer:
    server = server or FakeServer()
    await server.call("Namespace.Write", row=Namespace(name=name, quotas=NamespaceQuotas(**quotas)))
    return server


def change(server: FakeServer, op: str, key: str, size: int = 0, namespace: str = "shop") -> Any:
    entry = DirEntry(key=key, value=b"x" * size, namespace=namespace)
    return propose(server, CommandType.KVS, KVSRequest(op=op, dir_ent=entry))


def transact(server: FakeServer, *steps: tuple[str, str, int]) -> Any:
    entries = [(verb, DirEntry(key=key, value=b"x" * size, namespace="shop")) for verb, key, size in steps]
    operations = [TxnOp(kv=TxnKVOp(verb=verb, dir_ent=entry)) for verb, entry in entries]
    return propose(server, CommandType.TXN, TxnRequest(ops=operations))


def register(server: FakeServer, name: str, namespace: str = "shop", port: int = 1) -> Any:
    service = NodeService(id=name, service=name, port=port, namespace=namespace)
    return propose(server, CommandType.REGISTER, RegisterRequest(node="n", address="10.0.0.1", service=service))


async def test_keys_may_fill_the_quota_exactly() -> None:
    server = await limited(key_bytes=10)
    await change(server, "set", "é", 8)
    with pytest.raises(QuotaExceeded, match='KeyBytes of the namespace "shop" is 10, and 11 are needed'):
        await change(server, "set", "b")
    await change(server, "set", "b", 100, namespace="")
    assert len(server.store.kv.within("shop").entries) == 1 and measure(server.store, "shop").key_bytes == 10


async def test_a_namespace_above_a_lowered_quota_can_only_shrink() -> None:
    server = await limited(key_bytes=100)
    await transact(server, ("set", "a", 49), ("set", "b", 49))
    await limited(server=server, key_bytes=10)
    await change(server, "set", "a", 40)
    await change(server, "delete", "b")
    with pytest.raises(QuotaExceeded):
        await change(server, "set", "a", 41)


async def test_a_transaction_counts_by_its_net_effect_and_fails_as_a_whole() -> None:
    server = await limited(key_bytes=10)
    await change(server, "set", "a", 9)
    await transact(server, ("set", "b", 9), ("delete", "a", 0))
    with pytest.raises(QuotaExceeded):
        await transact(server, ("delete", "b", 0), ("set", "c", 5), ("set", "d", 5))
    assert [row.key for row in server.store.kv.within("shop").entries] == ["b"]


async def test_instances_and_sessions_are_limited_and_can_still_be_updated() -> None:
    server = await limited(instances=1, sessions=1)
    await register(server, "web")
    await register(server, "web", port=2)
    operation = TxnServiceOp(verb="set", node="n", service=NodeService(id="db", service="db", namespace="shop"))
    for attempt in (
        register(server, "db"),
        propose(server, CommandType.TXN, TxnRequest(ops=[TxnOp(service=operation)])),
    ):
        with pytest.raises(QuotaExceeded, match="Instances"):
            await attempt
    first, second = (SessionRequest(op="create", session=Session(id=name, node="n", namespace="shop")) for name in "ab")
    await propose(server, CommandType.SESSION, first)
    with pytest.raises(QuotaExceeded, match="Sessions"):
        await propose(server, CommandType.SESSION, second)
    [row] = (await server.call("Namespace.Read", name="shop", with_usage=True)).namespaces
    assert row.usage == NamespaceUsage(key_bytes=0, instances=1, sessions=1, other_bytes=row.usage.other_bytes)


async def test_a_full_default_still_takes_the_servers_own_service() -> None:
    server = await limited("default", instances=1)
    for name in ("web", "consul"):
        await register(server, name, namespace="")
    with pytest.raises(QuotaExceeded, match='"default"'):
        await register(server, "db", namespace="")


async def test_the_count_of_bytes_follows_every_change_and_survives_a_snapshot() -> None:
    server, chance = await limited(key_bytes=10**6), random.Random(1)
    for _ in range(300):
        key, size = "".join(chance.choices("aü", k=chance.randint(1, 4))), chance.randrange(9)
        op = chance.choice(("set", "set", "set", "cas", "delete", "delete-tree"))
        failing = [("check-index", "missing", 0)] * (chance.random() < 0.2)
        await transact(server, (op, key, size), *failing)
        entries = server.store.kv.within("shop").entries
        assert measure(server.store, "shop").key_bytes == sum(len(e.key.encode() + (e.value or b"")) for e in entries)
    await change(server, "set", "last", 5)
    state, restored = io.BytesIO(), FakeServer()
    server.fsm.snapshot()(state)
    restored.fsm.restore(io.BytesIO(state.getvalue()))
    assert measure(restored.store, "shop") == measure(server.store, "shop")
