"""One service with two named ports, by a real agent: found in the API and DNS, called through proxies of both kinds."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from dnslib import DNSRecord

from tests.mesh.envoy.apps import HttpApp, TcpApp, ask, envoy_binary, greet
from tests.support.process import Agent, free_ports


class Served:
    """Services whose default port speaks HTTP, and whose port `db` speaks first; each with a proxy of one kind."""

    def __init__(self, folder: Path) -> None:
        self.apps: list[HttpApp | TcpApp] = []
        self.services: list[dict[str, Any]] = []
        for name in ("web", "shop"):
            http, db = HttpApp(f"{name}-http"), TcpApp(f"{name}-db")
            self.apps += [http, db]
            self._serve(name, [(http.port, "http"), (db.port, "db")])
        (grpc,) = free_ports(1)
        self.agent = Agent(folder, ["-dev"], {"services": self.services, "ports": {"grpc": grpc}})

    def _serve(self, name: str, ports: list[tuple[int, str]], **proxy: Any) -> None:
        (sidecar,) = free_ports(1)
        named = [{"name": port, "port": number, "default": port == "http"} for number, port in ports]
        connect = {"sidecar_service": {"port": sidecar, "proxy": proxy}}
        self.services.append({"name": name, "ports": named, "connect": connect})

    def call_from(self, name: str) -> dict[tuple[str, str], int]:
        """Register a caller; returns where its proxy listens, by service and port."""
        places = {(service, port): free_ports(1)[0] for service in ("web", "shop") for port in ("", "db")}
        upstreams = [
            {"DestinationName": service, "DestinationPort": port, "LocalBindPort": place}
            for (service, port), place in places.items()
        ]
        sidecar = {"Port": free_ports(1)[0], "Proxy": {"Upstreams": upstreams}}
        body = {"Name": name, "Port": 1, "Connect": {"SidecarService": sidecar}}
        self.agent.json("PUT", "/v1/agent/service/register", body)
        return places


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    found = Served(tmp_path_factory.mktemp("ports"))
    try:
        found.agent.start()
        found.agent.until(lambda: found.agent.json("GET", "/v1/catalog/service/shop"))
        yield found
    finally:
        found.agent.stop()
        for app in found.apps:
            app.stop()


def test_clients_unaware_of_named_ports_get_the_default_port(served: Served) -> None:
    http, db = (app.port for app in served.apps[:2])
    ports = [{"Name": "http", "Port": http, "Default": True}, {"Name": "db", "Port": db, "Default": False}]
    (row,) = served.agent.json("GET", "/v1/catalog/service/web")
    assert (row["ServicePort"], row["ServicePorts"]) == (http, ports)
    (row,) = served.agent.json("GET", "/v1/health/service/web")
    assert (row["Service"]["Port"], row["Service"]["Ports"]) == (http, ports)
    local = served.agent.json("GET", "/v1/agent/service/web")
    assert (local["Port"], local["Ports"]) == (http, ports)
    (proxy,) = served.agent.json("GET", "/v1/health/connect/web")
    assert "Ports" not in proxy["Service"] and proxy["Service"]["Proxy"]["LocalServicePorts"] == ports


@pytest.mark.parametrize("name", ["db.port.web.service.consul", "_db._tcp.web.service.consul", "web.service.consul"])
def test_dns_resolves_ports_by_name(served: Served, name: str) -> None:
    answer = DNSRecord.parse(DNSRecord.question(name, "SRV").send("127.0.0.1", served.agent.ports["dns"], timeout=60))
    assert [record.rdata.port for record in answer.rr] == [served.apps["db" in name].port]
    none = DNSRecord.question("none.port.web.service.consul").send("127.0.0.1", served.agent.ports["dns"], timeout=60)
    assert DNSRecord.parse(none).header.rcode == 3


@pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")
def test_proxies_of_both_kinds_carry_calls_to_both_ports(served: Served, tmp_path: Path) -> None:
    agent = served.agent
    entry = {
        "Kind": "service-defaults",
        "Name": "web",
        "Protocol": "http",
        "Ports": [{"Name": "db", "Protocol": "tcp"}],
    }
    agent.json("PUT", "/v1/config", entry)
    places = {kind: served.call_from(f"caller-{kind}") for kind in ("envoy", "proxy")}
    with ExitStack() as running:
        for name in ("shop", "caller-proxy"):
            running.enter_context(agent.running("connect", "proxy", "-sidecar-for", name))
        for name in ("web", "caller-envoy"):
            admin = f"127.0.0.1:{free_ports(1)[0]}"
            words = ("-sidecar-for", name, "-admin-bind", admin, "--", "--concurrency", "1", "-l", "warn")
            command, env = agent.command("connect", "envoy", *words)
            log = running.enter_context((tmp_path / f"{name}.log").open("wb"))
            envoy = subprocess.Popen(command, env=env, stdout=log, stderr=log, start_new_session=True)
            running.callback(envoy.wait)
            running.callback(envoy.kill)
        for listening in places.values():
            for (service, port), place in listening.items():
                answered = partial(_answered, place, f"{service}-{port or 'http'}")
                agent.until(answered)


def _answered(place: int, name: str) -> bool:
    """Whether the service's port `name` responds through the upstream."""
    return greet(place) == f"{name} echo" if name.endswith("-db") else ask(place).sender == name
