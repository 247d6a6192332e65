"""What callers see through a terminating gateway."""

import time

import pytest

from tests.support.mesh import Mesh, ask
from tests.support.process import free_ports
from tests.support.waiting import until
from tests.system.drop_in.web_server import serve


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server()
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    server.write_entry("terminating-gateway", "exit", Services=[{"Name": "*"}])
    return server


@pytest.fixture(scope="module")
def ports(server):
    """The upstreams of `web`."""
    ports = dict(zip(("failing", "paused", "slow"), free_ports(3), strict=True))
    gateway = {"Kind": "terminating-gateway", "Name": "exit", "Address": "127.0.0.1", "Port": free_ports(1)[0]}
    server.put("agent/service/register", gateway)
    upstreams = [{"DestinationName": name, "LocalBindPort": port} for name, port in ports.items()]
    with Mesh(server, server.folder / "mesh") as mesh:
        mesh.envoy("exit", "-proxy-id=exit")
        mesh.service("web", proxy={"Upstreams": upstreams})
        yield ports


def register(server, name, port, check_id="up", status="passing"):
    service, check = {"Service": name, "Port": port}, {"CheckID": check_id, "Status": status}
    server.put("catalog/register", {"Node": name, "Address": "127.0.0.1", "Service": service, "Check": check})


def test_critical_instances_are_called_if_there_are_no_others(server, ports):
    with serve() as service:
        register(server, "failing", service.server_port, status="critical")
        until(lambda: ask(ports["failing"])[0] == 200)


def test_an_instance_in_maintenance_is_never_called(lictor_only, server, ports):
    with serve() as service:
        register(server, "paused", service.server_port)
        until(lambda: ask(ports["paused"])[0] == 200)
        register(server, "paused", service.server_port, "_node_maintenance", "critical")
        until(lambda: ask(ports["paused"])[0] == 503)


def test_a_short_timeout_for_sidecars_does_not_apply(server, ports):
    server.write_entry("service-defaults", "slow", Protocol="http", LocalRequestTimeoutMs=50)
    with serve(lambda request: time.sleep(0.5) or 200) as service:
        register(server, "slow", service.server_port)
        until(lambda: ask(ports["slow"])[0] == 200)
