"""`expose.checks`: the agent's checks of a service go through ports of its Envoy."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

from tests.support.mesh import Mesh, ask
from tests.support.process import Agent, dev_agent, free_ports
from tests.support.waiting import until


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    lowest, grpc_port = free_ports(2)
    ports = {"grpc": grpc_port, "expose_min_port": lowest, "expose_max_port": lowest + 20}
    with dev_agent(tmp_path_factory.mktemp("exposed"), ports=ports) as made:
        yield made


@pytest.fixture(scope="module")
def mesh(agent: Agent) -> Iterator[Mesh]:
    with Mesh(agent, agent.folder) as made:
        yield made


def check(agent: Agent, name: str) -> dict[str, Any]:
    return dict(agent.json("GET", "/v1/agent/checks")[name])


def register(agent: Agent, name: str, **definition: Any) -> None:
    row = {"Name": name, "CheckID": name, "Interval": "1s", **definition}
    agent.json("PUT", "/v1/agent/check/register", row)


def test_http_checks_go_through_the_proxy(agent: Agent, mesh: Mesh) -> None:
    web = mesh.service("web", proxy={"Expose": {"Checks": True}})
    register(agent, "alive", ServiceID="web", HTTP=f"http://127.0.0.1:{web.server_port}/alive?full")
    port = check(agent, "alive")["ExposedPort"]
    assert port == agent.ports["expose_min_port"]
    until(lambda: check(agent, "alive")["Status"] == "passing" and "x-request-id" in web.headers)
    assert f"http://127.0.0.1:{port}/alive?full" in check(agent, "alive")["Output"]
    assert ask(port, "/alive")[0] == 200
    assert ask(port, "/admin")[0] == 404
    agent.until(lambda: agent.json("GET", "/v1/health/checks/web")[0]["ExposedPort"] == port)

    register(agent, "broken", ServiceID="web", HTTP=f"http://127.0.0.1:{web.server_port}/broken")
    assert check(agent, "broken")["ExposedPort"] == port + 1
    until(lambda: "500 Internal Server Error" in check(agent, "broken")["Output"])
    agent.json("PUT", "/v1/agent/check/deregister/broken")
    register(agent, "tcp", ServiceID="web", TCP=f"127.0.0.1:{web.server_port}")
    assert check(agent, "tcp")["ExposedPort"] == 0


def test_grpc_checks_go_through_the_proxy(agent: Agent, mesh: Mesh) -> None:
    server = grpc.server(ThreadPoolExecutor(2))
    servicer = health.HealthServicer()
    servicer.set("cart", health_pb2.HealthCheckResponse.SERVING)
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        mesh.service("cart", port=port, proxy={"Expose": {"Checks": True}})
        register(agent, "serving", ServiceID="cart", GRPC=f"127.0.0.1:{port}/cart")
        exposed = check(agent, "serving")["ExposedPort"]
        until(lambda: check(agent, "serving")["Status"] == "passing")
        assert str(exposed) in check(agent, "serving")["Output"]
        servicer.set("cart", health_pb2.HealthCheckResponse.NOT_SERVING)
        until(lambda: check(agent, "serving")["Status"] == "critical")
    finally:
        server.stop(None)


def test_central_defaults_apply_where_the_proxy_sets_nothing(agent: Agent, mesh: Mesh) -> None:
    shop = mesh.service("shop")
    register(agent, "shop-alive", ServiceID="shop", HTTP=f"http://127.0.0.1:{shop.server_port}/alive")
    until(lambda: check(agent, "shop-alive")["Status"] == "passing")
    assert check(agent, "shop-alive")["ExposedPort"] == 0
    entry = {"Kind": "service-defaults", "Name": "shop", "Expose": {"Checks": True}}
    agent.json("PUT", "/v1/config", entry)
    until(lambda: check(agent, "shop-alive")["ExposedPort"])
    until(lambda: "x-request-id" in shop.headers)
    agent.json("PUT", "/v1/config", {**entry, "Expose": {}})
    until(lambda: check(agent, "shop-alive")["ExposedPort"] == 0)
    until(lambda: "x-request-id" not in shop.headers)
    assert check(agent, "shop-alive")["Status"] == "passing"
