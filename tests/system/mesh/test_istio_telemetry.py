"""Istio's metrics, access logs, traces and plugins in real Envoys of a real agent."""

import hashlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from tests.mesh.envoy.apps import Handler, HttpServer
from tests.mesh.wasm.modules import teapot_module
from tests.support.mesh import Mesh, Service, answers, ask
from tests.support.process import Agent, dev_agent, free_ports
from tests.support.waiting import until

POD = {"k8s-namespace": "store", "k8s-service-account": "default", "version": "v2"}


class World:
    """`shop` calls `web` by HTTP and `db` by TCP."""

    def __init__(self, agent: Agent, mesh: Mesh) -> None:
        self.agent, self.mesh = agent, mesh
        self.web, self.db, *ports = free_ports(5)
        self.scraped = dict(zip(("web", "db", "shop"), ports, strict=True))
        agent.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
        selector = {"KubernetesNamespace": "*"}
        extensions = [{"Name": "lictor/istio-metrics"}]
        policy = {"Kind": "workload-policy", "Name": "metrics", "Selector": selector, "EnvoyExtensions": extensions}
        agent.json("PUT", "/v1/config", policy)
        upstreams = [{"DestinationName": name, "LocalBindPort": getattr(self, name)} for name in ("web", "db")]
        self.apps: dict[str, Service] = {}
        for name, port in self.scraped.items():
            proxy: dict[str, Any] = {"Config": {"envoy_prometheus_bind_addr": f"127.0.0.1:{port}"}}
            if name == "shop":
                proxy["Upstreams"] = upstreams
            self.apps[name] = mesh.service(name, proxy=proxy, Meta={**POD, "k8s-workload": f"{name}-v2", "app": name})
        until(lambda: ask(self.web)[0] == 200 and ask(self.db)[0] == 200, logs=lambda: mesh.log("web"))

    def extend(self, name: str, *arguments: dict[str, Any]) -> None:
        """Give `web` extensions of one name, in place of earlier ones."""
        extensions = [{"Name": name, "Arguments": item} for item in arguments]
        policy = {"Kind": "workload-policy", "Name": "web", "Selector": {"Services": ["web"]}}
        self.agent.json("PUT", "/v1/config", {**policy, "EnvoyExtensions": extensions})

    def settles(self, status: int) -> None:
        """Wait until calls to `web` get a status."""
        until(lambda: ask(self.web)[0] == status, logs=lambda: self.mesh.log("web"))

    def series(self, service: str, name: str, **wanted: str) -> list[tuple[dict[str, str], float]]:
        """Return the labels and values of a proxy's series that have some labels."""
        with urlopen(f"http://127.0.0.1:{self.scraped[service]}/metrics", timeout=20) as response:
            lines = re.findall(rf"^{name}\{{(.*)\}} (\S+)$", response.read().decode(), re.MULTILINE)
        rows = [(dict(re.findall(r'(\w+)="([^"]*)"', labels)), float(value)) for labels, value in lines]
        return [row for row in rows if wanted.items() <= row[0].items()]


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    folder = tmp_path_factory.mktemp("istio-telemetry")
    with dev_agent(folder, ports={"grpc": free_ports(1)[0]}) as agent, Mesh(agent, folder) as mesh:
        yield World(agent, mesh)


def test_both_sides_count_calls_with_istios_labels(world: World) -> None:
    answers(world.web, 3, "/broken")
    common = {
        "response_code": "500",
        "response_flags": "-",
        "request_protocol": "http",
        "grpc_response_status": "",
        "destination_workload": "web-v2",
        "destination_workload_namespace": "store",
        "destination_service": "web.store.svc.cluster.local",
        "destination_service_name": "web",
        "destination_principal": "spiffe://cluster.local/ns/store/sa/default",
        "destination_version": "v2",
    }
    source = {"reporter": "source", "source_workload": "shop-v2", "source_app": "shop"}
    destination = {
        "reporter": "destination",
        "source_workload": "unknown",
        "source_canonical_service": "shop",
        "source_workload_namespace": "default",  # Its certificate has no account.
        "connection_security_policy": "mutual_tls",
    }
    for service, labels in (("shop", source), ("web", destination)):
        until(lambda: [row[1] for row in world.series(service, "istio_requests_total", **common, **labels)] == [3])  # noqa: B023
    ((labels, _),) = world.series("web", "istio_requests_total", **common)
    assert labels["source_principal"].endswith(".consul/ns/default/dc/dc1/svc/shop")
    until(lambda: world.series("web", "istio_request_duration_milliseconds_bucket", le="+Inf", **common))
    until(lambda: world.series("db", "istio_tcp_sent_bytes_total", source_canonical_service="shop"))
    assert world.series("shop", "istio_tcp_connections_opened_total", destination_workload="db-v2")


@pytest.mark.parametrize("is_lazy", [False, True])
def test_a_transparent_proxy_counts_with_its_own_labels(world: World, is_lazy: bool) -> None:
    """Its listener is shared with other workloads. Without redirection, the dialed address is the listener's own."""
    agent, cart = world.agent, "lazy-cart" if is_lazy else "cart"
    outbound, world.scraped[cart] = free_ports(2)
    agent.json("PUT", "/v1/config", {"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": True}})
    proxy = {"Mode": "transparent", "TransparentProxy": {"OutboundListenerPort": outbound}}
    proxy["Config"] = {"envoy_prometheus_bind_addr": f"127.0.0.1:{world.scraped[cart]}"}
    proxy["Config"] |= {"envoy_load_on_first_call": is_lazy, "envoy_short_stats_tags": is_lazy}
    world.mesh.service(cart, proxy=proxy, Meta={**POD, "k8s-workload": "cart-100%", "app": "cart"})
    source = {"reporter": "source", "source_workload": "cart-100%", "source_app": "cart", "source_version": "v2"}
    for name, metric in (("web", "istio_requests_total"), ("db", "istio_tcp_connections_opened_total")):
        service = {"Service": "far", "Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": name}}
        service["TaggedAddresses"] = {"virtual": {"Address": "127.0.0.1"}}
        row = {"Node": "far", "Address": "127.0.0.1", "Service": service, "Check": {"Name": "down", "ServiceID": "far"}}
        agent.json("PUT", "/v1/catalog/register", row)
        until(
            lambda: ask(outbound) and world.series(cart, metric, destination_workload=f"{name}-v2", **source),  # noqa: B023
            logs=lambda: world.mesh.log(cart),
        )


@pytest.fixture
def server() -> Iterator[tuple[int, list[bytes]]]:
    """The port of a server that has the module, and the bodies that were posted to it."""
    posted: list[bytes] = []

    class Store(Handler):
        def do_GET(self) -> None:
            while self.command == "POST" and (line := self.rfile.readline()) not in (b"", b"0\r\n"):  # In chunks.
                posted.append(line)
            self.close_connection = True
            self.send_response(200)
            self.send_header("Content-Length", str(len(teapot_module())))
            self.end_headers()
            self.wfile.write(teapot_module())

        do_POST = do_GET

    store = HttpServer(Store)
    yield store.port, posted
    store.stop()


def test_logs_are_filtered_and_spans_have_tags(world: World, server: tuple[int, list[bytes]]) -> None:
    port, posted = server
    log = {"Providers": [{"Type": "file", "Path": "/dev/stderr"}]}
    tracing = {"Provider": {"Type": "zipkin", "Host": "127.0.0.1", "Port": port}}
    narrowed = {
        "AccessLogs": [{"Filter": "response.code >= 500"}],
        "Tracing": [{"Percent": 100, "Tags": {"team": {"Value": "blue"}}}],
    }
    world.extend("lictor/telemetry", {"AccessLogs": [log], "Tracing": [tracing]}, narrowed)
    until(lambda: ask(world.web, "/fine") and ask(world.web, "/broken") and "GET /broken" in world.mesh.log("web"))
    until(lambda: ask(world.web) and b'"team":"blue"' in b"".join(posted))
    assert "GET /fine" not in world.mesh.log("web")
    assert "x-b3-traceid" in world.apps["web"].headers
    world.extend("lictor/telemetry", {"Tracing": [{**tracing, "NoPropagation": True}]}, narrowed)
    until(lambda: ask(world.web) and "x-b3-traceid" not in world.apps["web"].headers)


def test_a_plugin_runs_or_its_calls_are_refused(world: World, server: tuple[int, list[bytes]], tmp_path: Path) -> None:
    file = tmp_path / "teapot.wasm"
    missing, checksum = {"URL": f"file://{file}"}, hashlib.sha256(teapot_module()).hexdigest()
    world.extend("lictor/plugin", missing)
    world.settles(500)
    world.extend("lictor/plugin", {**missing, "OnFailure": "open"})
    world.settles(200)
    remote = {"URL": f"http://127.0.0.1:{server[0]}/teapot.wasm", "SHA256": checksum, "Phase": "authn"}
    world.extend("lictor/plugin", {**missing, "OnFailure": "open", "Name": "another"}, remote)
    world.settles(418)
    world.extend("lictor/plugin", {**remote, "SHA256": "0" * 64})
    world.settles(503)
    file.write_bytes(teapot_module())
    world.extend("lictor/plugin", missing)
    world.settles(418)
    world.extend("lictor/plugin", {"Protocol": "tcp"})
    until(lambda: ask(world.web)[0] == 503)
    world.extend("lictor/plugin")
    world.settles(200)
