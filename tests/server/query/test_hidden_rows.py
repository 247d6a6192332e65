"""Two clusters that differ only in what a token may not see must answer all of its queries alike.

Repeated queries can reveal anything that affects a response's length, order, errors or `results_filtered_by_acls`.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec
import pytest

from model.errors import RpcError
from model.structs.base import Meta
from model.structs.catalog import HealthCheck, Node, NodeService
from model.structs.catalog_rpc import QuerySource
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.coordinate import Coordinate, CoordinateVector
from model.structs.intentions import SourceIntention
from model.structs.kv import DirEntry
from model.structs.queries import PreparedQuery, ServiceQuery
from model.structs.txn import TxnCheckOp, TxnKVOp, TxnNodeOp, TxnOp, TxnServiceOp
from server.query.registry import READS
from tests.server.endpoints.acl_server import ROOT, AclServer, acl_server, refusal

RULES = """
node "near" { policy = "read" } node "far" { policy = "read" } service "mine" { policy = "read" }
key "only" { policy = "read" } query_prefix "" { policy = "read" }
"""
SECRETS = ("hunter2", "letmein")


async def world(secret: str) -> tuple[AclServer, str]:
    """A server and a token; all hidden rows contain `secret`."""
    server = await acl_server()
    meta = {"k": secret}

    async def register(node: str, where: str, service: str, **fields: Any) -> None:
        shown = {"node": node, "address": where, "node_meta": meta if node.startswith("hidden") else None}
        row = NodeService(id=service, service=service, port=1, **fields)
        await server.call("Catalog.Register", **shown, service=row, token=ROOT)
        output = secret if fields else "fine"
        check = HealthCheck(node=node, check_id=f"c-{service}", status="passing", service_id=service, output=output)
        await server.call("Catalog.Register", **shown, check=check, token=ROOT)

    hidden: dict[str, Any] = {"meta": meta, "tags": [secret]}
    await register("near", "10.0.0.1", "mine")
    await register("far", "10.0.0.2", "mine")
    await register(f"hidden-{secret}", f"10.0.1.{len(set(secret))}", "mine")
    await register("near", "10.0.0.1", f"web-{secret}", **hidden)
    await register("hidden", "10.0.0.3", "web", address=f"10.0.2.{len(set(secret))}", **hidden)
    entry = ServiceIntentionsConfigEntry(
        kind="service-intentions",
        name="web",
        sources=[SourceIntention(name="api", action="allow", type="consul", description=secret)],
    )
    await server.call("ConfigEntry.Apply", entry=entry, op="upsert", token=ROOT)
    for key in ("only", f"{secret}/a", "x"):
        value = b"1" if key == "only" else secret.encode()
        await server.call("KVS.Apply", op="set", dir_ent=DirEntry(key=key, value=value), token=ROOT)
    # The hidden node is close to a different visible node in each world.
    places = {"near": 0.0, "far": 1.0, "hidden": 0.1 if secret == SECRETS[0] else 0.9}
    server.store.coordinates.put_all(
        server.raft.index,
        [
            Coordinate(node=node, coord=CoordinateVector(vec=[place, *(0.0,) * 7], error=0.1, height=0.0))
            for node, place in places.items()
        ],
    )
    query = PreparedQuery(name="q", service=ServiceQuery(service="web", tags=[SECRETS[0]]))
    await server.call("PreparedQuery.Apply", op="create", query=query, token=ROOT)
    await server.policy("some", RULES)
    made = await server.token("some", secret_id="20000000-0000-4000-8000-000000000001")
    return server, made.secret_id


class Question(NamedTuple):
    """A read with its arguments."""

    method: str
    fields: dict[str, Any]


def _questions() -> list[Question]:
    guess = SECRETS[0]
    found = []
    rows = {
        "Catalog.ListNodes": ({}, "Meta.k"),
        "Catalog.ListServices": ({}, "ServiceMeta.k"),
        "Catalog.ServiceNodes": ({"service_name": "mine"}, "NodeMeta.k"),
        "Catalog.NodeServices": ({"node": "near"}, "Meta.k"),
        "Catalog.NodeServiceList": ({"node": "near"}, "Meta.k"),
        "Health.ServiceNodes": ({"service_name": "mine"}, "Node.Meta.k"),
        "Health.ChecksInState": ({"state": "any"}, "Output"),
        "Health.NodeChecks": ({"node": "near"}, "Output"),
        "Health.ServiceChecks": ({"service_name": "mine"}, "Output"),
        "Internal.NodeDump": ({}, "Meta.k"),
        "Internal.ServiceDump": ({}, "Service.Meta.k"),
        "Intention.List": ({}, "Description"),
    }
    for method, (fields, selector) in rows.items():
        found.append(Question(method, fields))
        there = f'"k" in {selector.removesuffix(".k")} and ' if selector.endswith(".k") else ""
        found.append(Question(method, {**fields, "filter": f'{there}{selector} matches "^{guess[:3]}"'}))
    tagged = {"service_name": "web", "service_tags": [guess], "tag_filter": True}
    for method in ("Catalog.ServiceNodes", "Health.ServiceNodes", "Health.ServiceChecks"):
        found.append(Question(method, tagged))
        found.append(Question(method, {"service_name": "mine", "node_meta_filters": {"k": guess}}))
        found.append(Question(method, {"service_name": "mine", "source": QuerySource(node="hidden")}))
        found.append(Question(method, {"service_name": f"web-{guess}"}))
    found += [
        Question("Catalog.ListNodes", {"node_meta_filters": {"k": guess}}),
        Question("Catalog.ListNodes", {"source": QuerySource(node="hidden")}),
        Question("Catalog.ListServices", {"node_meta_filters": {"k": guess}}),
        Question("Catalog.ListServices", {"filter": f'Node matches "{guess}"'}),
        Question("Catalog.ServiceNodes", {"service_address": f"10.0.2.{len(set(guess))}"}),
        Question("Health.ChecksInState", {"state": "any", "node_meta_filters": {"k": guess}}),
        Question("PreparedQuery.Execute", {"query_id_or_name": "q"}),
        Question("PreparedQuery.Explain", {"query_id_or_name": "q"}),
        Question("ConfigEntry.ListAll", {}),
        Question("Coordinate.ListNodes", {}),
    ]
    for method in ("Catalog.NodeServices", "Catalog.NodeServiceList", "Health.NodeChecks", "Internal.NodeInfo"):
        found.append(Question(method, {"node": f"hidden-{guess}"}))
    found.append(Question("Session.NodeSessions", {"node": f"hidden-{guess}"}))
    for prefix in ("", guess[:1], guess, "o"):
        found.append(Question("KVS.List", {"key": prefix}))
        found.append(Question("KVS.ListKeys", {"prefix": prefix, "seperator": "/"}))
    found.append(Question("KVS.Get", {"key": f"{guess}/a"}))
    hidden = f"hidden-{guess}"
    for op in (
        TxnOp(kv=TxnKVOp(verb="get", dir_ent=DirEntry(key=f"{guess}/a"))),
        TxnOp(kv=TxnKVOp(verb="get-or-empty", dir_ent=DirEntry(key=f"{guess}/a"))),
        TxnOp(kv=TxnKVOp(verb="get-tree", dir_ent=DirEntry(key=guess[:1]))),
        TxnOp(node=TxnNodeOp(verb="get", node=Node(node=hidden))),
        TxnOp(service=TxnServiceOp(verb="get", node="near", service=NodeService(id=f"web-{guess}"))),
        TxnOp(check=TxnCheckOp(verb="get", check=HealthCheck(node="hidden", check_id=f"c-{guess}"))),
    ):
        found.append(Question("Txn.Read", {"ops": [op]}))
    return found


async def _answer(server: AclServer, question: Question, token: str) -> Any:
    try:
        reply = await server.call(question.method, **question.fields, token=token)
    except RpcError as error:
        return error.text
    return msgspec.structs.replace(reply, index=0) if isinstance(reply, Meta) else reply


async def test_hidden_rows_change_no_answer() -> None:
    one, token = await world(SECRETS[0])
    other, _ = await world(SECRETS[1])
    questions = _questions()
    assert {question.method for question in questions} <= set(READS)
    told = []
    for question in questions:
        mine, theirs = await _answer(one, question, token), await _answer(other, question, token)
        if mine != theirs:
            told.append(f"{question}\n  {mine}\n  {theirs}")
    assert not told, "\n".join(told)
    # The queries are meaningful: a token that may see everything gets different answers.
    assert await _answer(one, questions[1], ROOT) != await _answer(other, questions[1], ROOT)


async def test_the_index_of_a_prefix_covers_only_readable_keys() -> None:
    server, token = await world(SECRETS[0])
    before = await server.call("KVS.List", key="hu", token=token)
    missing = await server.call("KVS.List", key="zz", token=token)
    assert (before.index, before.entries, before.results_filtered_by_acls) == (missing.index, None, True)
    own = await server.call("KVS.List", key="o", token=token)
    await server.call("KVS.Apply", op="set", dir_ent=DirEntry(key="other"), token=ROOT)
    await server.call("KVS.Apply", op="delete", dir_ent=DirEntry(key="other"), token=ROOT)
    assert (await server.call("KVS.List", key="o", token=token)).index == own.index


@pytest.mark.parametrize("method", ["Catalog.ListNodes", "Health.ChecksInState"])
async def test_a_bad_filter_is_rejected_even_if_no_row_is_visible(method: str) -> None:
    server, _ = await world(SECRETS[0])
    fields = {"state": "any"} if method == "Health.ChecksInState" else {}
    with pytest.raises(RpcError, match="boolean expression"):
        await server.call(method, filter="nonsense ==", **fields)


@pytest.mark.parametrize("method", ["KVS.List", "KVS.ListKeys"])
async def test_listing_every_key_needs_the_right_to_list_every_key(method: str) -> None:
    server = await acl_server(key_list_policy=True)
    await server.policy("some", 'key_prefix "app/" { policy = "list" }')
    await server.policy("all", 'key_prefix "" { policy = "list" }')
    some, every = (await server.token("some")).secret_id, (await server.token("all")).secret_id
    for token in ("", some):
        assert "lacks permission 'key:list'" in await refusal(server.call(method, token=token))
    await server.call(method, token=every)
    await server.call(method, **{"key" if method == "KVS.List" else "prefix": "app/"}, token=some)
