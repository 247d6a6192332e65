"""Mesh telemetry from real Envoys: metrics for the dashboard, traces and access logs."""

import json
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import yaml

from agent.telemetry.dashboard import ROWS, compose_dashboard
from tests.support.mesh import Mesh, Service, answers, ask
from tests.support.process import Agent, dev_agent, free_ports
from tests.support.prometheus import Prometheus
from tests.support.waiting import until

TRACING = (
    "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager.Tracing"
)


class Collector(ThreadingHTTPServer):
    """Receives OpenTelemetry and Zipkin spans."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Spans)
        self.bodies: dict[str, list[bytes]] = defaultdict(list)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def traces(self) -> dict[bytes, set[str]]:
        """The services with spans in each trace that came by OTLP."""
        found = defaultdict(set)
        for body in list(self.bodies["/v1/traces"]):
            for name, trace in _otlp(body):
                found[trace].add(name)
        return found

    def zipkin(self) -> set[str]:
        """The services whose spans came to Zipkin."""
        return {
            span["localEndpoint"]["serviceName"]
            for body in list(self.bodies["/api/v2/spans"])
            for span in json.loads(body)
        }


class _Spans(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        """Keep a body, which comes in chunks."""
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()
        assert isinstance(self.server, Collector)
        self.server.bodies[self.path].append(body)
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Suppress logging."""


def _fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """The length-delimited fields of a protobuf message."""
    at = 0

    def number() -> int:
        nonlocal at
        value = shift = 0
        while True:
            byte = message[at]
            at += 1
            value |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return value

    while at < len(message):
        key = number()
        if key & 7 == 2:
            size = number()
            yield key >> 3, message[at : at + size]
            at += size
        elif key & 7 == 0:
            number()
        else:
            at += 8 if key & 7 == 1 else 4


def _otlp(body: bytes) -> Iterator[tuple[str, bytes]]:
    """The service and the trace ID of each span in an ExportTraceServiceRequest."""
    for _, resource_spans in _fields(body):
        parts = list(_fields(resource_spans))
        attributes = [pair for number, one in parts if number == 1 for _, pair in _fields(one)]
        values = {dict(_fields(pair))[1]: dict(_fields(pair)).get(2, b"") for pair in attributes}
        name = dict(_fields(values[b"service.name"]))[1].decode()
        for number, scope in parts:
            for kind, span in _fields(scope) if number == 2 else ():
                if kind == 2:
                    yield name, dict(_fields(span))[1]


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


def test_every_query_of_the_dashboard_finds_something(world: World, tmp_path: Path) -> None:
    configuration = yaml.safe_load(world.agent.cli("dashboard", "-prometheus").stdout)
    envoys = [f"127.0.0.1:{world.mesh.admin['web']}", f"127.0.0.1:{world.mesh.admin['db']}"]
    configuration["scrape_configs"] += [
        {"job_name": "own", "static_configs": [{"targets": [f"127.0.0.1:{world.scraped}"]}]},
        {"job_name": "admin", "metrics_path": "/stats/prometheus", "static_configs": [{"targets": envoys}]},
    ]
    queries = [one["expr"] for panel in compose_dashboard()["panels"] for one in panel.get("targets", ())]
    queries = [query for query in queries if "host_disk" not in query]  # A dev agent has no data directory.

    def check_all() -> bool:
        answers(world.web, 4)
        answers(world.web, 1, "/broken")
        answers(world.db, 1)
        world.agent.json("PUT", f"/v1/kv/{time.time()}")
        assert not [query for query in queries if not prometheus.query(query)]
        return True

    with Prometheus(tmp_path, json.dumps(configuration), port=free_ports(1)[0]) as prometheus:
        prometheus.until(check_all)
        (failed,) = (panel.queries[0][0] for panel in ROWS["Calls"] if panel.title == "Failed calls")
        prometheus.until(lambda: check_all() and 0.1 < prometheus.query(failed, "destination")["web"] < 0.3)


def test_one_request_is_one_trace(world: World) -> None:
    answers(world.web, 5)
    until(lambda: {"shop", "web"} in world.collector.traces().values())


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
    until(lambda: "old" in world.collector.zipkin())


def test_access_logs_have_a_line_for_each_request(world: World) -> None:
    ask(world.web, "/logged?a=b", User_Agent="tester")

    def lines() -> list[dict[str, Any]]:
        found = [json.loads(line) for line in world.logs.read_text().splitlines()]
        return [line for line in found if line["path"] == "/logged?a=b"]

    until(lambda: len(lines()) == 2)  # One of shop's proxy and one of web's.
    assert {(line["method"], line["response_code"], line["user_agent"]) for line in lines()} == {("GET", 200, "tester")}
    assert len({line["request_id"] for line in lines()}) == 1
