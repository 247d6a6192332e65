"""Istio's metrics from real Envoys of a real agent."""

import re
from collections.abc import Iterator
from typing import Any
from urllib.request import urlopen

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from tests.support.mesh import Mesh, answers, ask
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
        for name, port in self.scraped.items():
            proxy: dict[str, Any] = {"Config": {"envoy_prometheus_bind_addr": f"127.0.0.1:{port}"}}
            if name == "shop":
                proxy["Upstreams"] = upstreams
            mesh.service(name, proxy=proxy, Meta={**POD, "k8s-workload": f"{name}-v2", "app": name})
        until(lambda: ask(self.web)[0] == 200 and ask(self.db)[0] == 200, logs=lambda: mesh.log("web"))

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
        until(lambda: [row[1] for row in world.series(service, "istio_requests_total", **common, **labels)] == [3], 9)  # noqa: B023
    until(lambda: world.series("web", "istio_request_duration_milliseconds_bucket", le="+Inf", **common))
    until(lambda: world.series("db", "istio_tcp_sent_bytes_total", source_canonical_service="shop"))
    assert world.series("shop", "istio_tcp_connections_opened_total", destination_workload="db-v2")
