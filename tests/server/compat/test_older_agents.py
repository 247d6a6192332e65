"""Agents before 0.7 ignore the namespaces of callers, so they admit none once there are namespaces."""

from typing import Any

import pytest

from model.errors import RpcError
from model.structs.intentions import Intention, IntentionMatchEntry, IntentionQueryMatch
from model.structs.namespace import Namespace
from tests.server.endpoints.acl_server import ROOT, acl_server
from tests.server.endpoints.fake import FakeServer


async def actions(server: FakeServer, namespace: str = "default", partition: str = "", **fields: Any) -> set[str]:
    query = IntentionQueryMatch(type="destination", entries=[IntentionMatchEntry("db", namespace, partition)])
    return {row.action for row in (await server.call("Intention.Match", match=query, token=ROOT, **fields)).matches[0]}


async def test_only_older_agents_get_denials() -> None:
    server, intention = await acl_server(), Intention(source_name="web", destination_name="db", action="allow")
    await server.call("Intention.Apply", op="upsert", intention=intention, token=ROOT)
    assert await actions(server) == {"allow"}
    await server.call("Namespace.Write", row=Namespace(name="shop"), token=ROOT)
    assert await actions(server) == {"deny"}
    for fields in ({"namespace": ""}, {"partition": "default"}, {"enforces_policies": True}, {"knows_audit": True}):
        assert await actions(server, **fields) == {"allow"}


async def test_older_agents_get_an_error_if_the_default_allows() -> None:
    server = FakeServer()
    await server.call("Namespace.Write", row=Namespace(name="shop"))
    with pytest.raises(RpcError, match="upgrade it"):
        await actions(server)
