"""How a mesh gateway that exposes servers finds the gateways of other datacenters."""

import select
import signal
import socket
import ssl
from contextlib import suppress

from tests.support.mesh import Mesh
from tests.support.process import free_ports
from tests.support.waiting import until


def register_gateway(server, ident, port):
    fields = {"Kind": "mesh-gateway", "Name": "edge", "Meta": {"consul-wan-federation": "1"}}
    server.put("agent/service/register", {**fields, "ID": ident, "Address": "127.0.0.1", "Port": port})


def reaches(port, server_name, target):
    """Return whether a TLS connection to a gateway arrives at a listening socket."""
    context = ssl.create_default_context()
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), 0.5) as connection:
        context.wrap_socket(connection, server_hostname=server_name).close()
    has_arrived = False
    while select.select([target], [], [], 0)[0]:
        target.accept()[0].close()
        has_arrived = True
    return has_arrived


def test_a_gateway_follows_those_of_another_datacenter_while_the_primary_is_down(lab):
    primary = lab.start_server(primary_datacenter="dc1")
    settings = {"primary_datacenter": "dc1", "retry_join_wan": [primary.address("serf_wan")]}
    here, there = (lab.start_server(datacenter=name, **settings) for name in ("dc2", "dc3"))
    until(lambda: len(here.get("catalog/datacenters")) == 3)
    here.until(lambda: here.get("connect/ca/roots")["Roots"])
    service = f"web.default.dc3.internal.{here.get('connect/ca/roots')['TrustDomain']}"
    old, new = (lab.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(2))
    (port,) = free_ports(1)
    register_gateway(there, "old", old.getsockname()[1])
    register_gateway(here, "edge", port)
    with Mesh(here, here.folder / "mesh") as mesh:
        mesh.envoy("edge", "-proxy-id=edge")
        until(lambda: "dc3" in here.get("internal/federation-states/mesh-gateways?stale"))
        until(lambda: reaches(port, service, old))
        primary.stop(signal.SIGKILL)
        register_gateway(there, "new", new.getsockname()[1])
        there.put("agent/service/deregister/old")
        until(lambda: all(reaches(port, service, new) for _ in range(3)))
        until(lambda: reaches(port, "node3.server.dc3.consul", new))
