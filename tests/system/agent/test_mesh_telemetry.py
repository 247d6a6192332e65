"""Mesh telemetry from real Envoys: metrics for the dashboard, traces and access logs."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.mesh import Mesh, Service, ask
from tests.support.process import Agent, dev_agent, free_ports
from tests.support.spans import Collector
from tests.support.waiting import until

TRACING = (
    "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager.Tracing"
)


class World:
    """`shop` calls `web` by HTTP and `db` by TCP."""

    def __init__(self, agent: Agent, mesh: Mesh, folder: Path) -> None:
        self.agent, self.mesh, self.collector = agent, mesh, Collector()
        mesh.callback(self.collector.shutdown)
        self.logs = folder / "access.log"
        self.web, self.db, self.scraped = free_ports(3)
        tracing = {"Name": "lictor/tracing", "Arguments": {"OpenTelemetry": f"localhost:{self.collector.server_port}"}}
        for name, more in (
            ("web", {"EnvoyExtensions": [tracing]}),
            ("shop", {"EnvoyExtensions": [tracing]}),
            ("db", {}),
        ):
            protocol = "tcp" if name == "db" else "http"
            entry = {"Kind": "service-defaults", "Name": name, "Protocol": protocol, **more}
            agent.json("PUT", "/v1/config", entry)
        logs = {"Enabled": True, "Type": "file", "Path": str(self.logs)}
        agent.json("PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "AccessLogs": logs})
        for name in ("web", "db"):
            mesh.service(name)
        upstreams = [
            {"DestinationName": "web", "LocalBindPort": self.web},
            {"DestinationName": "db", "LocalBindPort": self.db},
        ]
        settings = {"envoy_prometheus_bind_addr": f"127.0.0.1:{self.scraped}"}
        self.shop: Service = mesh.service("shop", proxy={"Upstreams": upstreams, "Config": settings})
        until(lambda: ask(self.web)[0] == 200 and ask(self.db)[0] == 200)


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    folder = tmp_path_factory.mktemp("telemetry")
    ports = dict(zip(("grpc", "metrics"), free_ports(2), strict=True))
    with dev_agent(folder, ports=ports) as agent, Mesh(agent, folder) as mesh:
        yield World(agent, mesh, folder)


def test_an_envoy_offers_its_metrics_at_the_address_of_its_setting(world: World) -> None:
    status, text = ask(world.scraped, "/metrics")
    assert status == 200 and 'envoy_server_live{local_cluster="shop"' in text


def test_tracing_works_with_raw_envoy_settings(world: World) -> None:
    """The way Consul users configure it: JSON for the bootstrap and for listeners."""
    (port,) = free_ports(1)
    address = {"socket_address": {"address": "127.0.0.1", "port_value": world.collector.server_port}}
    endpoints = {"cluster_name": "zipkin", "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address}}]}]}
    config = {
        "@type": "type.googleapis.com/envoy.config.trace.v3.ZipkinConfig",
        "collector_cluster": "zipkin",
        "collector_endpoint": "/api/v2/spans",
        "collector_endpoint_version": "HTTP_JSON",
    }
    settings = {
        "envoy_extra_static_clusters_json": json.dumps(
            {"name": "zipkin", "type": "STATIC", "connect_timeout": "3s", "load_assignment": endpoints}
        ),
        "envoy_tracing_json": json.dumps({"http": {"name": "envoy.tracers.zipkin", "typedConfig": config}}),
        "envoy_listener_tracing_json": json.dumps({"@type": TRACING, "random_sampling": {"value": 100}}),
    }
    upstream = {"DestinationName": "web", "LocalBindPort": port}
    world.mesh.service("old", proxy={"Upstreams": [upstream], "Config": settings})
    until(lambda: ask(port)[0] == 200)
    until(lambda: any(span.service == "old" for span in world.collector.list_spans()))


def test_access_logs_have_a_line_for_each_request(world: World) -> None:
    ask(world.web, "/logged?a=b", User_Agent="tester")

    def lines() -> list[dict[str, Any]]:
        found = [json.loads(line) for line in world.logs.read_text().splitlines()]
        return [line for line in found if line["path"] == "/logged?a=b"]

    until(lambda: len(lines()) == 2)  # One of shop's proxy and one of web's.
    assert {(line["method"], line["response_code"], line["user_agent"]) for line in lines()} == {("GET", 200, "tester")}
    assert len({line["request_id"] for line in lines()}) == 1
