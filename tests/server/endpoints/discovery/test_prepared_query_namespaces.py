"""Prepared queries are shared by all namespaces, and each looks into one."""

from typing import Any

import msgspec
import pytest

from model.errors import InvalidNamespace, NamespaceNotFound, NamespacesDisabled
from model.structs.acl import ACLToken
from model.structs.catalog import NodeService
from model.structs.queries import PreparedQuery, QueryFailoverOptions, QueryFailoverTarget, ServiceQuery
from model.structs.session import Session
from tests.server.endpoints.acl_server import ROOT, acl_server, refusal
from tests.server.endpoints.fake import FakeServer
from tests.support.namespaces import create_command


async def populate(server: FakeServer) -> FakeServer:
    """Give `default` and `shop` a service `web`; `empty` has none."""
    for name in ("shop", "empty"):
        await server.raft.propose(create_command(name))
    for port, namespace in enumerate(("", "shop"), 1):
        service = NodeService(id="web", service="web", port=port, namespace=namespace)
        await server.call("Catalog.Register", node="n", address="10.0.0.1", service=service, token=ROOT)
    return server


async def create(server: FakeServer, namespace: str = "", *targets: QueryFailoverTarget, **args: Any) -> str:
    service = ServiceQuery(service="web", namespace=namespace, failover=QueryFailoverOptions(targets=list(targets)))
    query = PreparedQuery(name=server.uuid()[:8], service=service, token=args.pop("own_token", ""))
    return str(await server.call("PreparedQuery.Apply", op="create", query=query, token=ROOT, **args))


async def execute(server: FakeServer, query_id: str, **args: Any) -> tuple[str, list[int]]:
    reply = await server.call("PreparedQuery.Execute", query_id_or_name=query_id, **args)
    return reply.namespace, [row.service.port for row in reply.nodes or ()]


async def test_the_namespace_is_fixed_when_a_query_is_written() -> None:
    server = await populate(FakeServer())
    assert await execute(server, await create(server), namespace="shop") == ("", [1])
    assert await execute(server, await create(server, "shop")) == ("shop", [2])
    for named, expected in (("", ("shop", [2])), ("default", ("", [1]))):
        query = PreparedQuery(name=f"q{named}", service=ServiceQuery(service="web", namespace=named))
        query_id = await server.call("PreparedQuery.Apply", op="create", query=query, namespace="shop")
        assert await execute(server, query_id) == expected


async def test_a_query_with_a_bad_namespace_is_not_written() -> None:
    server = FakeServer()
    with pytest.raises(NamespacesDisabled):
        await create(server, "shop")
    await populate(server)
    with pytest.raises(NamespaceNotFound):
        await create(server, "typo")
    with pytest.raises(InvalidNamespace, match=r"Targets\[0\].Namespace"):
        await create(server, "shop", QueryFailoverTarget(namespace="*"))
    assert not server.store.queries.rows.rows()


async def test_failover_goes_to_other_namespaces_and_datacenters(monkeypatch: pytest.MonkeyPatch) -> None:
    server, far = await populate(FakeServer()), await populate(FakeServer())
    assert await execute(server, await create(server, "empty", QueryFailoverTarget(namespace="default"))) == ("", [1])
    far.datacenter, server.elsewhere, server.forward_to = "dc2", {"dc2": ["far"]}, far
    targets = QueryFailoverTarget(datacenter="dc2"), QueryFailoverTarget(datacenter="dc2", namespace="shop")
    query_id = await create(server, "empty", *targets)
    assert await execute(server, query_id) == ("shop", [2])

    async def forward_to_older(method: str, args: Any, address: str) -> Any:
        query = msgspec.structs.replace(args.query, service=ServiceQuery(service="web"))
        return await far.call(method, query=query)

    monkeypatch.setattr(server, "forward", forward_to_older)
    assert await execute(server, query_id) == ("empty", [])


async def test_a_token_finds_only_what_it_may_read_in_the_namespace() -> None:
    server = await acl_server()
    await populate(server)
    reads = 'service "web" { policy = "read" }\nnode_prefix "" { policy = "read" }'
    await server.policy("in-default", reads)
    await server.policy("in-shop", f'namespace "shop" {{ {reads} }}')
    in_default, in_shop = [(await server.token(name)).secret_id for name in ("in-default", "in-shop")]
    query_id = await create(server, "shop")
    assert await execute(server, query_id, token=in_default) == ("shop", [])
    assert await execute(server, query_id, token=in_shop) == ("shop", [2])
    assert await execute(server, await create(server, "shop", own_token=in_shop)) == ("shop", [2])
    assert await execute(server, await create(server, "", own_token=in_shop)) == ("", [])


async def test_a_session_of_another_namespace_must_be_readable() -> None:
    server = await acl_server()
    await populate(server)
    session = Session(node="n", node_checks=[], namespace="shop")
    session_id = await server.call("Session.Apply", op="create", session=session, token=ROOT)
    query = PreparedQuery(session=session_id, service=ServiceQuery(service="web"))
    assert "invalid session" in await refusal(server.call("PreparedQuery.Apply", op="create", query=query))
    await server.call("PreparedQuery.Apply", op="create", query=query, token=ROOT)
    await server.call("Session.Apply", op="destroy", session=Session(id=session_id, namespace="shop"), token=ROOT)
    assert not server.store.queries.rows.rows()


async def test_the_id_of_an_unnamed_query_is_not_enough_in_another_namespace() -> None:
    server = await acl_server()
    await populate(server)
    tokens = {}
    for namespace in ("shop", "empty"):
        row = ACLToken(namespace=namespace)
        tokens[namespace] = (await server.call("ACL.TokenSet", acl_token=row, token=ROOT)).secret_id
    session = Session(node="n", node_checks=[], namespace="shop")
    session_id = await server.call("Session.Apply", op="create", session=session, token=ROOT)
    query = PreparedQuery(session=session_id, service=ServiceQuery(service="web"))
    query_id = await server.call("PreparedQuery.Apply", op="create", query=query, token=tokens["shop"])
    calls = {
        "PreparedQuery.Get": {"query_id": query_id},
        "PreparedQuery.Apply": {"op": "delete", "query": PreparedQuery(id=query_id)},
    }
    for method, fields in calls.items():
        assert "Permission denied" in await refusal(server.call(method, **fields, token=tokens["empty"]))
        await server.call(method, **fields, token=tokens["shop"])
    assert not server.store.queries.rows.rows()
