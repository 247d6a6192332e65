"""Named ports in a registration: what is valid, and what is stored."""

import pytest

from mesh.services.ports import with_default_port
from mesh.services.validation import service_problems
from model.codec.wire import pack, to_wire, unpack
from model.structs.catalog import ConnectProxyConfig, NodeService, ServicePort, Upstream

HTTP = ServicePort(name="http", port=8080, default=True)
METRICS = ServicePort(name="metrics", port=9090)


def web(*ports: ServicePort, **more: object) -> NodeService:
    return NodeService(**{"id": "web", "service": "web", "ports": list(ports), **more})


@pytest.mark.parametrize(
    ("service", "problem"),
    [
        (web(HTTP, METRICS), ""),
        (web(HTTP, port=8080), ""),
        (web(), ""),
        (web(HTTP, METRICS, port=9090), "Port 9090 is not the default port of Ports, 8080: leave it out"),
        (web(METRICS), "Ports must have Default set for one port, and none has it"),
        (
            web(HTTP, ServicePort(name="b", port=1, default=True)),
            "Ports must have Default set for one port, and 2 have it: http, b",
        ),
        (web(HTTP, ServicePort(name="HTTP", port=1)), 'Ports[1].Name "HTTP" appears twice'),
        (
            web(HTTP, ServicePort(name="a_b", port=1)),
            'Ports[1].Name "a_b" is not a DNS label: up to 63 letters, digits and inner hyphens',
        ),
        (web(HTTP, ServicePort(name="a", port=65536)), "Ports[1].Port 65536 is not from 1 to 65535"),
        (web(HTTP, socket_path="/s"), "Ports cannot be combined with SocketPath"),
        (web(*[HTTP] * 65), "Ports has 65 ports, but may have at most 64"),
        (web(HTTP, kind="mesh-gateway", port=1), "Ports is for services themselves, not for a mesh-gateway"),
    ],
)
def test_problems_name_the_field(service: NodeService, problem: str) -> None:
    assert service_problems(service) == ([problem] if problem else [])


@pytest.mark.parametrize(
    ("upstream", "problem"),
    [
        (Upstream(destination_name="db", destination_port="sql", local_bind_port=2), ""),
        (Upstream(destination_name="db", destination_port="5432", local_bind_port=2), ""),
        (Upstream(destination_name="db", destination_port="s.l", local_bind_port=2), "is not the name of a port"),
        (Upstream(destination_name="db", destination_port="a", destination_peer="p", local_bind_port=2), ""),
        (
            Upstream(destination_name="db", destination_port="a", destination_type="prepared_query", local_bind_port=2),
            "not for prepared queries",
        ),
    ],
)
def test_upstreams_may_name_a_port(upstream: Upstream, problem: str) -> None:
    default = Upstream(destination_name="db", local_bind_port=1)
    config = ConnectProxyConfig(destination_service_name="web", upstreams=[default, upstream])
    found = service_problems(NodeService(kind="connect-proxy", id="p", service="p", port=1, proxy=config))
    assert [problem in one for one in found] == ([True] if problem else [])


def test_single_port_clients_see_the_default_port() -> None:
    assert with_default_port(web(HTTP, METRICS)).port == 8080
    assert with_default_port(web(port=1)) == NodeService(id="web", service="web", port=1)


def test_the_stored_registration_equals_what_servers_receive() -> None:
    """Otherwise agents would register it again at every synchronisation."""
    for given in (web(port=1), web(port=1, proxy=ConnectProxyConfig(local_service_ports=[]))):
        kept = with_default_port(given)
        assert unpack(NodeService, pack(kept)) == kept


def test_servers_without_named_ports_see_no_change() -> None:
    plain = NodeService(id="web", service="web", port=8080)
    assert "Ports" not in to_wire(plain)
    named = with_default_port(web(HTTP, METRICS))
    assert unpack(NodeService, pack(named)) == named
    assert {key: value for key, value in to_wire(named).items() if key != "Ports"} == to_wire(plain)
