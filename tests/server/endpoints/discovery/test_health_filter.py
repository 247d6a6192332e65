"""The health filter that client agents of Consul 1.19 and later leave to the servers."""

from typing import Any

import pytest

from model.structs.catalog import HealthCheck, NodeService
from tests.server.endpoints.fake import FakeServer
from tests.server.query.blocking import blocked

OVER_HTTP = {"Datacenter": "dc1", "Ip": "127.0.0.1"}
"""The source of a request that a client agent passes on from its HTTP API, as recorded."""


async def register(server: FakeServer, name: str, status: str) -> None:
    check = HealthCheck(node=name, check_id="c", status=status, service_id=name)
    service = NodeService(id=name, service="web", port=1)
    await server.call("Catalog.Register", node=name, address="10.0.0.1", service=service, check=check)


@pytest.fixture
async def server() -> FakeServer:
    server = FakeServer()
    for status in ("passing", "warning", "critical"):
        await register(server, status, status)
    return server


def names(reply: Any) -> list[str]:
    return sorted(row.node.node for row in reply.nodes or ())


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        ({}, ["critical", "passing", "warning"]),
        ({"HealthFilterType": 0, "Source": OVER_HTTP}, ["critical", "passing", "warning"]),
        ({"HealthFilterType": 1, "Source": OVER_HTTP}, ["passing"]),
        ({"HealthFilterType": 2, "Source": OVER_HTTP}, ["passing"]),
        ({"HealthFilterType": 1}, ["passing", "warning"]),
        ({"HealthFilterType": 2}, ["passing", "warning"]),
    ],
)
async def test_only_healthy_instances_are_sent_if_the_agent_requests_it(
    server: FakeServer, sent: dict[str, Any], expected: list[str]
) -> None:
    reply = await server.call_wire("Health.ServiceNodes", {"ServiceName": "web", **sent})
    assert names(reply) == expected


async def test_a_blocking_query_leaves_out_what_became_critical(server: FakeServer) -> None:
    fields: dict[str, Any] = {"service_name": "web", "health_filter_type": 1}
    before = await server.call("Health.ServiceNodes", **fields)
    task = await blocked(server, "Health.ServiceNodes", min_query_index=before.index, **fields)
    await register(server, "passing", "critical")
    assert names(await task) == ["warning"]
