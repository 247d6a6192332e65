"""Real Envoys run the modules that their agent pulls from a registry on loopback."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

import yaml

from tests.mesh.wasm.modules import teapot_module
from tests.mesh.wasm.registry import Answer, Registry
from tests.support.mesh import Mesh, Service, ask
from tests.support.process import Agent, free_ports
from tests.support.waiting import until


class World:
    """`shop` calls `web` and `api`; they have an Envoy each, or share that of the host."""

    def __init__(self, agent: Agent, mesh: Mesh, is_shared: bool) -> None:
        self.agent, self.mesh, self.registry = agent, mesh, Registry()
        mesh.callback(self.registry.stop)
        self.ports = dict(zip(("web", "api"), free_ports(2), strict=True))
        agent.json("PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}})
        self.service = Service("service")
        mesh.callback(self.service.shutdown)
        upstreams = [{"DestinationName": name, "LocalBindPort": port} for name, port in self.ports.items()]
        for name in (*self.ports, "shop"):
            self.register(name, upstreams if name == "shop" else [])
            if not is_shared:
                mesh.envoy(name)
        if is_shared:
            mesh.envoy("web", "-host")
        self.settles(200)

    def register(self, name: str, upstreams: list[dict[str, Any]]) -> None:
        checks = [{"TTL": "1h", "Status": "passing"}]
        sidecar = {"Port": free_ports(1)[0], "Checks": checks, "Proxy": {"Upstreams": upstreams}}
        service = {"Name": name, "Port": self.service.server_port, "Connect": {"SidecarService": sidecar}}
        self.agent.json("PUT", "/v1/agent/service/register", service)

    def write(self, **spec: Any) -> None:
        """Write a WasmPlugin for the calls to all services."""
        head = {"apiVersion": "extensions.istio.io/v1alpha1", "kind": "WasmPlugin"}
        metadata, file = {"name": "teapot", "namespace": "istio-system"}, self.agent.folder / "plugin.yaml"
        file.write_text(yaml.safe_dump({**head, "metadata": metadata, "spec": {"match": [{"mode": "SERVER"}], **spec}}))
        done = self.agent.cli("config", "write", str(file))
        assert done.returncode == 0, done.stderr

    def settles(self, status: int) -> None:
        until(
            lambda: all(ask(port)[0] == status for port in self.ports.values()),
            logs=lambda: self.mesh.log("web") + self.agent.log.read_text()[-3000:],
        )

    def is_reported(self, text: str) -> bool:
        return text in self.agent.log.read_text() and text in self.agent.cli("explain", "shop", "web").stdout


@pytest.fixture(params=["sidecars", "host"])
def world(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[World]:
    words = ["-server", "-bootstrap", f"-data-dir={tmp_path / 'data'}", "-log-level=debug"]
    agent = Agent(tmp_path, words, {"ports": {"grpc": free_ports(1)[0]}, "connect": {"enabled": True}})
    agent.start()
    try:
        agent.ready()
        with Mesh(agent, tmp_path) as mesh:
            yield World(agent, mesh, request.param == "host")
    finally:
        agent.stop()


def test_a_plugin_fails_until_its_image_is_there_and_outlives_the_registry(world: World) -> None:
    registry, agent = world.registry, world.agent
    url = f"{registry.image}:latest".removeprefix("oci://")
    world.write(url=url)
    world.settles(503)
    until(lambda: world.is_reported("cannot be pulled: the server responds with status 404"))
    world.write(url=url, failStrategy="FAIL_OPEN")
    world.settles(200)
    registry.push("latest", teapot_module(padding=8 << 20))
    world.settles(418)
    assert len(registry.storage.requests) == 1

    world.write(url=f"{registry.url}/plugin.wasm", type="NETWORK")
    world.settles(503)
    registry.answers["/plugin.wasm"] = Answer(teapot_module(402))
    world.settles(200)  # The module does nothing with connections.
    world.write(url=f"{registry.url}/plugin.wasm")
    world.settles(402)
    registry.push("latest", teapot_module(410))
    world.write(url=url, pluginConfig={"revision": 2})
    world.settles(410)

    registry.answers.clear()
    agent.stop()
    agent.start()
    agent.ready()
    (port,) = free_ports(1)
    upstreams = [{"DestinationName": name, "LocalBindPort": number} for name, number in world.ports.items()]
    world.register("shop", [*upstreams, {"DestinationName": "shop", "LocalBindPort": port}])
    for check in agent.json("GET", "/v1/agent/checks"):
        agent.json("PUT", f"/v1/agent/check/pass/{check}")
    until(lambda: ask(port)[0] == 410, logs=lambda: str(ask(port)))  # A new listener, from the new agent.
    assert [ask(port)[0] for port in world.ports.values()] == [410, 410]
