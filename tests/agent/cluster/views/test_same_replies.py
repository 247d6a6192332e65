"""A view gives the reply that its endpoint gives, down to the bytes of its JSON, whatever has changed."""

import contextlib
import gzip
import os
import random
from typing import Any

import msgspec
import pytest

from agent.cluster.views import rows as view_rows
from agent.cluster.views.blocks import EncodedRows, Instances
from eventloop import fairness
from mesh.services.unproxied_pods import UNPROXIED
from model.catalog_rows import is_passing
from model.errors import RpcError
from model.go.json import encode_json
from model.structs.catalog import HealthCheck, NodeService, ServiceAddress
from model.structs.txn import TxnOp, TxnServiceOp
from server.endpoints.views import sources, streams
from tests.agent.cluster.views.pair import Pair, connected
from tests.server.endpoints.acl_server import ROOT
from tests.server.endpoints.mesh.entries import entry

ROUNDS = 40
NODES, IDS = ("a", "a\0", "B", "b", "c\u00e9"), ("1", "2", "\0")
RULES = (
    'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\nkey_prefix "" { policy = "read" }',
    'service "web" { policy = "read" }\nnode_prefix "" { policy = "read" }\nkey_prefix "app/" { policy = "read" }',
    'service_prefix "" { policy = "read" }\nnode_prefix "a" { policy = "read" }\nkey "app/1" { policy = "read" }',
    'service_prefix "w" { policy = "read" }\nnode "B" { policy = "read" }',
    "",
)
WEB = {"service_name": "web"}
READS = (
    ("Health.ServiceNodes", "nodes", WEB),
    ("Health.ServiceNodes", "nodes", {"service_name": "Web", "service_tags": ["V1"], "tag_filter": True}),
    ("Health.ServiceNodes", "nodes", {**WEB, "node_meta_filters": {"rack": "1"}, "filter": "Service.Port == 1"}),
    ("Health.ServiceNodes", "nodes", {**WEB, "connect": True, "service_tags": ["v1"], "tag_filter": True}),
    ("Health.ServiceNodes", "nodes", {**WEB, "connect": True, "with_unproxied": True}),
    ("Health.ServiceNodes", "nodes", {**WEB, "filter": "NoSuchField == 1"}),
    ("Catalog.ServiceNodes", "service_nodes", {**WEB, "filter": "ServicePort == 1"}),
    ("Catalog.ServiceNodes", "service_nodes", {**WEB, "connect": True}),
    ("Health.ChecksInState", "health_checks", {"state": "any"}),
    ("Health.ChecksInState", "health_checks", {"state": "Critical", "filter": 'ServiceName != "db"'}),
    ("KVS.List", "entries", {"key": "app/"}),
    ("KVS.List", "entries", {"key": ""}),
)


def instance(dice: random.Random) -> NodeService:
    service = NodeService(id=dice.choice(IDS), port=dice.choice((1, 2)), tags=[dice.choice(("v1", "v2", "<b>"))])
    proxy = msgspec.structs.replace(service.proxy, destination_service_name=dice.choice(("web", "db")))
    shapes = (
        *({"service": name} for name in ("web", "web", "Web", "db", "gate")),
        {"service": "web", "tagged_addresses": {UNPROXIED: ServiceAddress(address="192.0.2.9", port=1)}},
        {"service": "web-proxy", "kind": "connect-proxy", "proxy": proxy},
        {"service": "gate", "kind": "terminating-gateway"},
    )
    return msgspec.structs.replace(service, **dice.choice(shapes))


async def change(pair: Pair, dice: random.Random, policies: list[Any]) -> None:
    node, key = dice.choice(NODES), dice.choice(("app/1", "app/2", "app/2/x", "other"))
    status, service = dice.choice(("passing", "critical")), instance(dice)
    host = {"node": node, "address": "192.0.2.1", "node_meta": {"rack": dice.choice("1112")}}
    host["skip_node_update"] = dice.random() < 0.3
    check = HealthCheck(node=node, check_id=service.id, service_id=dice.choice(("", service.id)), status=status)
    steps = [TxnOp(service=TxnServiceOp(verb="set", node=node, service=instance(dice))) for _ in range(2)]
    gateway = entry(Kind="terminating-gateway", Name="gate", Services=[{"Name": dice.choice(("web", "db", "*"))}])
    policy = msgspec.structs.replace(dice.choice(policies), rules=dice.choice(RULES))

    def call(method: str, **fields: Any) -> Any:
        return lambda: pair.server.call(method, token=ROOT, **fields)

    changes = (
        *[call("Catalog.Register", **host, service=service, check=check)] * 6,
        call("Catalog.Deregister", node=node, **dice.choice(({}, {"service_id": "1"}, {"check_id": "2"}))),
        call("Txn.Apply", ops=steps),
        call("ConfigEntry.Apply", op="upsert", entry=gateway),
        call("ACL.PolicySet", policy=policy),
        *[lambda: pair.put(key, dice.randbytes(3))] * 2,
        lambda: pair.put(key, b"", dice.choice(("delete", "delete-tree"))),
    )
    with contextlib.suppress(RpcError):
        await dice.choice(changes)()


def as_json(rows: Any) -> bytes:
    if not isinstance(rows, EncodedRows):
        return encode_json(rows)
    body = b"".join(rows.json_parts())
    assert (gzip.decompress(b"".join(rows.gzip_parts())), rows.json_size) == (body, len(body))
    return body


async def outcome(reading: Any, field: str) -> Any:
    try:
        reply = await reading
    except RpcError as error:
        return type(error)
    rows = getattr(reply, field)
    passing = list(filter(is_passing, rows or ())) if field == "nodes" else []
    if isinstance(rows, Instances):
        passing = rows.passing()
    return reply, as_json(rows), as_json(passing)


@pytest.mark.parametrize("seed", range(int(os.environ.get("LICTOR_VIEW_SEEDS", "2"))))
async def test_views_agree_with_their_endpoints(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    dice = random.Random(seed)
    if seed % 2:  # As if the views were large.
        monkeypatch.setattr(fairness, "LONG_JOB_SLICE", -1.0)
        monkeypatch.setattr(streams, "MESSAGE_BYTES", 0)
        monkeypatch.setattr(view_rows, "MAX_RUN", 2)
        monkeypatch.setattr(sources, "MIN_BACKLOG", 2)
    async with connected() as pair:
        policies = [await pair.server.policy(f"p{number}", RULES[number]) for number in range(3)]
        tokens = [ROOT, "", *[(await pair.server.token(policy.name)).secret_id for policy in policies]]
        for _ in range(ROUNDS):
            for _ in range(dice.choice((1, 1, 4))):
                await change(pair, dice, policies)
            if pair.client.views._link is not None and dice.random() < 0.3:
                pair.client.views._link._refused.clear()
            for method, field, fields in dice.sample(READS, 6):
                asked = {**fields, "token": dice.choice(tokens)}
                direct = await outcome(pair.server.call(method, **asked), field)
                assert await outcome(pair.read(method, **asked, max_query_time=1), field) == direct, (method, asked)
        assert len(pair.calls) < 6 * ROUNDS * 0.7, "hardly any read has used a view"
