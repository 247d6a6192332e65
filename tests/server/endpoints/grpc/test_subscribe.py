"""Instance subscriptions as Consul's client agents make them: gRPC's own client, after byte 8 on the server port."""

import asyncio
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import pytest

from server.endpoints.grpc.peering import SERVICE as PEERING
from server.endpoints.grpc.subscribe import METHOD
from tests.server.endpoints.grpc.channel import rpc_port_channel
from tests.support.process import Agent, dev_agent, free_ports
from tests.support.protobuf import field, fields


class Heard(NamedTuple):
    """An event: its index, what it is, and the instances by ID with whether they are there."""

    index: int
    kind: int
    instances: dict[str, bool]


def heard(message: bytes) -> Heard:
    event: dict[int, Any] = dict(fields(message))
    instances = {}
    for _, one in fields(event.get(4, b"")):
        assert isinstance(one, bytes)
        update: dict[int, Any] = dict(fields(dict(fields(one))[10]))
        instance: dict[int, Any] = dict(fields(update[2]))
        instances[dict(fields(instance[2]))[2].decode()] = update.get(1, 0) == 0
    return Heard(event[1], next(kind for kind in event if kind != 1), instances)


def request(service: str, topic: int = 1, since: int = 0, datacenter: str = "") -> bytes:
    subject = field(10, field(1, service))
    return field(1, topic) + field(4, since) + field(5, datacenter) + subject


async def register(agent: Agent, node: str, **service: Any) -> None:
    body = {"Node": node, "Address": "10.0.0.1", "Service": {"ID": f"web-{node}", "Service": "web", **service}}
    await asyncio.to_thread(agent.json, "PUT", "/v1/catalog/register", body)


async def test_a_view_follows_a_service(tmp_path: Path) -> None:
    with dev_agent(tmp_path) as agent:
        await register(agent, "a", Port=80, Meta={"a": "b"}, Proxy={"Config": {"x": [1, None, True, {"y": "z"}]}})
        async with rpc_port_channel(agent.ports["server"]) as made, asyncio.timeout(120):
            call = made.unary_stream(METHOD)(request("web"))
            first = heard(await call.read())
            assert first.instances == {"web-a": True}
            end = heard(await call.read())
            assert (end.index, end.kind) == (first.index, 2)
            await register(agent, "b")
            added = heard(await call.read())
            assert added.instances == {"web-b": True} and added.index > end.index
            await asyncio.to_thread(agent.json, "PUT", "/v1/catalog/deregister", {"Node": "a"})
            assert heard(await call.read()).instances == {"web-a": False}

            await register(agent, "b", Port=81)
            assert heard(await call.read()).instances == {"web-b": True}
            state = (await asyncio.to_thread(agent.request, "GET", "/v1/snapshot"))[1]
            await asyncio.to_thread(agent.request, "PUT", "/v1/snapshot", state)
            assert await call.code() is grpc.StatusCode.ABORTED

            again = made.unary_stream(METHOD)(request("web", since=added.index, datacenter="dc1"))
            assert [heard(await again.read()).kind for _ in range(3)] == [3, 4, 2]
            nobody = made.unary_stream(METHOD)(request("web", topic=2))
            assert heard(await nobody.read()).kind == 2


async def test_one_connection_has_all_subscriptions_of_an_agent(server_port: int) -> None:
    async with rpc_port_channel(server_port) as made, asyncio.timeout(120):
        calls = [made.unary_stream(METHOD)(request(f"service-{number}")) for number in range(300)]
        for call in calls:
            assert heard(await call.read()).kind == 2


@pytest.mark.parametrize(
    ("method", "message", "code"),
    [
        (METHOD, request("web", topic=7), grpc.StatusCode.INVALID_ARGUMENT),
        (METHOD, request(""), grpc.StatusCode.INVALID_ARGUMENT),
        (METHOD, b"\xff\xff", grpc.StatusCode.INVALID_ARGUMENT),
        (METHOD, request("web") + field(11, 1), grpc.StatusCode.INVALID_ARGUMENT),
        (
            METHOD,
            field(1, 1) + field(10, field(1, "web") + field(5, 1)),
            grpc.StatusCode.INVALID_ARGUMENT,
        ),
        (METHOD, request("web", datacenter="dc9"), grpc.StatusCode.UNAVAILABLE),
        (PEERING + "TrustBundleListByService", b"", grpc.StatusCode.UNKNOWN),
        (PEERING + "PeeringList", b"\xff\xff", grpc.StatusCode.INVALID_ARGUMENT),
    ],
)
async def test_invalid_subscriptions_are_rejected(
    server_port: int, method: str, message: bytes, code: grpc.StatusCode
) -> None:
    async with rpc_port_channel(server_port) as made, asyncio.timeout(120):
        assert await made.unary_stream(method)(message).code() is code


async def test_client_agents_read_peerings_and_wait_for_changes(tmp_path: Path) -> None:
    with dev_agent(tmp_path, ports={"grpc_tls": free_ports(1)[0]}) as agent:
        async with rpc_port_channel(agent.ports["server"]) as made, asyncio.timeout(120):

            async def ask(name: str, message: bytes = b"", since: int = 0) -> dict[int, Any]:
                options = (("min-query-index", str(since)), ("max-query-time", "1m0s"), ("allow-stale", "true"))
                return dict(fields(await made.unary_unary(PEERING + name)(message, metadata=options)))

            assert set(await ask("TrustBundleListByService", field(1, "web"))) == {1}
            assert set(await ask("TrustBundleRead", field(1, "west"))) == {1}
            none = await ask("PeeringList")
            assert set(none) == {2}
            waiting = asyncio.create_task(ask("PeeringList", since=none[2]))
            await asyncio.to_thread(agent.json, "POST", "/v1/peering/token", {"PeerName": "west"})
            changed = await waiting
            assert changed[2] > none[2]
            assert dict(fields(changed[1]))[2] == b"west"
            assert dict(fields((await ask("PeeringRead", field(1, "west")))[1]))[2] == b"west"


@pytest.fixture(scope="module")
def server_port(tmp_path_factory: pytest.TempPathFactory) -> Any:
    with dev_agent(tmp_path_factory.mktemp("agent")) as agent:
        yield agent.ports["server"]
