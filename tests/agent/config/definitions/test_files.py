"""Services and checks in configuration files: every field of the documentation, in HCL."""

from __future__ import annotations

from typing import Any

import pytest

from agent.config.definitions import files
from agent.config.definitions.checks import check_kind
from model.go.durations import SECOND
from model.go.json import JsonError, to_json
from model.parsers.hcl import parse_hcl
from model.structs.catalog import CheckType, ServiceAddress

SERVICE = """
name = "redis"
id = "redis1"
address = "10.0.0.1"
tags = ["primary"]
meta = { custom_Meta_key = "custom_meta_value" }
tagged_addresses = {
  lan = { address = "192.168.0.55", port = 8000 }
  wan_ipv4 = { address = "198.18.0.23", port = 80 }
}
port = 8000
socket_path = "/tmp/redis.sock"
enable_tag_override = true
token = "a token"
weights = { passing = 5, warning = 1 }
kind = "connect-proxy"
proxy = {
  destination_service_name = "web"
  destination_service_id = "web1"
  local_service_address = "127.0.0.1"
  local_service_port = 9090
  local_service_socket_path = "/tmp/web.sock"
  mode = "transparent"
  config = { local_connect_timeout_ms = 5, nested = { a_b = true } }
  transparent_proxy { outbound_listener_port = 22500 dialed_directly = true }
  mesh_gateway = { mode = "local" }
  expose {
    checks = true
    paths = [{ path = "/healthz", local_path_port = 8080, listener_port = 21500, protocol = "http2" }]
  }
  upstreams = [{
    destination_type = "prepared_query", destination_name = "db", destination_namespace = "n", datacenter = "dc2",
    destination_partition = "p", destination_peer = "far",
    local_bind_address = "127.0.0.2", local_bind_port = 9191, config = { connect_timeout_ms = 1 },
    mesh_gateway = { mode = "remote" }
  }, { destination_name = "cache", local_bind_socket_path = "/tmp/c.sock", local_bind_socket_mode = "0600" }]
}
connect { native = true sidecar_service {
  port = 20000
  checks = [{ id = "side", ttl = "1s", success_before_passing = 3 }]
} }
"""


def service(text: str) -> Any:
    return files.parse_service(parse_hcl(text))


def test_every_service_field_is_parsed() -> None:
    found = service(SERVICE)
    assert (found.name, found.id, found.address, found.port) == ("redis", "redis1", "10.0.0.1", 8000)
    assert (found.tags, found.meta) == (["primary"], {"custom_Meta_key": "custom_meta_value"})
    assert found.tagged_addresses == {
        "lan": ServiceAddress("192.168.0.55", 8000),
        "wan_ipv4": ServiceAddress("198.18.0.23", 80),
    }
    assert (found.socket_path, found.enable_tag_override, found.token) == ("/tmp/redis.sock", True, "a token")
    assert (found.weights.passing, found.weights.warning, found.kind) == (5, 1, "connect-proxy")
    assert to_json(found.proxy) == {
        "Config": {"local_connect_timeout_ms": 5, "nested": {"a_b": True}},
        "DestinationServiceID": "web1",
        "DestinationServiceName": "web",
        "Expose": {
            "Checks": True,
            "Paths": [{"ListenerPort": 21500, "LocalPathPort": 8080, "Path": "/healthz", "Protocol": "http2"}],
        },
        "LocalServiceAddress": "127.0.0.1",
        "LocalServicePort": 9090,
        "LocalServiceSocketPath": "/tmp/web.sock",
        "MeshGateway": {"Mode": "local"},
        "Mode": "transparent",
        "TransparentProxy": {"DialedDirectly": True, "OutboundListenerPort": 22500},
        "Upstreams": [
            {
                "Config": {"connect_timeout_ms": 1},
                "Datacenter": "dc2",
                "DestinationName": "db",
                "DestinationNamespace": "n",
                "DestinationPartition": "p",
                "DestinationPeer": "far",
                "DestinationType": "prepared_query",
                "LocalBindAddress": "127.0.0.2",
                "LocalBindPort": 9191,
                "MeshGateway": {"Mode": "remote"},
            },
            {
                "Datacenter": "",
                "DestinationName": "cache",
                "DestinationType": "",
                "LocalBindSocketMode": "0600",
                "LocalBindSocketPath": "/tmp/c.sock",
                "MeshGateway": {},
            },
        ],
    }
    assert found.connect.native
    sidecar = found.connect.sidecar_service
    assert sidecar.port == 20000
    assert (sidecar.checks[0].check_id, sidecar.checks[0].success_before_passing) == ("side", 3)


CHECK = """
id = "api"
name = "HTTP API"
notes = "n"
http = "https://localhost:5000/health"
tls_server_name = "x"
tls_skip_verify = true
method = "POST"
header = { Content-Type = ["application/json"], x_under_score = ["a", "b"] }
body = "{}"
disable_redirects = true
interval = "10s"
timeout = "1s"
output_max_size = 100
success_before_passing = 1
failures_before_warning = 2
failures_before_critical = 3
status = "warning"
deregister_critical_service_after = "90m"
grpc = "a:1/b"
grpc_use_tls = true
h2ping = "a:2"
h2ping_use_tls = false
docker_container_id = "c"
shell = "/bin/bash"
args = ["/x", "y"]
os_service = "nginx"
udp = "a:3"
tcp = "a:4"
tcp_use_tls = true
ttl = "30s"
alias_service = "web"
alias_node = "n1"
"""
EXPECTED = CheckType(
    name="HTTP API",
    notes="n",
    http="https://localhost:5000/health",
    tls_server_name="x",
    tls_skip_verify=True,
    method="POST",
    header={"Content-Type": ["application/json"], "x_under_score": ["a", "b"]},
    body="{}",
    disable_redirects=True,
    interval=10 * SECOND,
    timeout=SECOND,
    output_max_size=100,
    success_before_passing=1,
    failures_before_warning=2,
    failures_before_critical=3,
    status="warning",
    deregister_critical_service_after=5400 * SECOND,
    grpc="a:1/b",
    grpc_use_tls=True,
    h2ping="a:2",
    h2ping_use_tls=False,
    docker_container_id="c",
    shell="/bin/bash",
    script_args=["/x", "y"],
    os_service="nginx",
    udp="a:3",
    tcp="a:4",
    tcp_use_tls=True,
    ttl=30 * SECOND,
    alias_service="web",
    alias_node="n1",
)


def test_every_check_field_is_parsed() -> None:
    own = files.parse_check(parse_hcl(CHECK + 'service_id = "web"\ntoken = "t"\n'))
    assert own.check == EXPECTED
    assert (own.check_id, own.name, own.service_id) == ("api", "HTTP API", "web")
    inline = service(f'name = "web"\ncheck {{\n{CHECK}\n}}').checks
    assert [one.check_id for one in inline] == ["api"]
    assert to_json(inline[0]) == {**to_json(EXPECTED), "CheckID": "api"}


def test_a_checks_id_defaults_to_its_name() -> None:
    assert files.parse_check({"name": "x", "ttl": "1s"}).check_id == "x"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('name = "a"\nfoo_bar = 1', 'unknown field "foo_bar"'),
        ('name = "a"\nport = "x"', "cannot unmarshal string into Go struct field .Alias.Port of type int"),
        ('name = "a"\ncheck { ttl = "soon" }', 'time: invalid duration "soon"'),
        ('name = "a"\ncheck { http = "x" header = { a = "b" } }', "of type []string"),
        ('name = "a"\ncheck { check_id = "x" ttl = "1s" }', 'a check inside a service is named by its "id"'),
    ],
)
def test_errors_name_the_mistake(text: str, problem: str) -> None:
    with pytest.raises(JsonError) as caught:
        service(text)
    assert problem in str(caught.value)


def test_checks_are_numbered_with_the_list_first() -> None:
    text = 'name = "a" check { ttl = "1s" } checks = [{ tcp = "a:1" interval = "1s" }, { udp = "a:1" interval = "1s" }]'
    assert [check_kind(check) for check in service(text).checks] == ["tcp", "udp", "ttl"]


@pytest.mark.parametrize(
    ("weights", "expected"), [("passing = 5", (5, 1)), ("warning = 5", (1, 5)), ("passing = 2 warning = 0", (2, 0))]
)
def test_the_default_weight_is_one(weights: str, expected: tuple[int, int]) -> None:
    found = service(f'name = "a" weights {{ {weights} }}').weights
    assert (found.passing, found.warning) == expected


def test_single_element_lists_are_unwrapped_at_every_depth() -> None:
    upstream = {"destination_name": ["db"], "local_bind_port": [9.0], "mesh_gateway": [{"mode": "local"}]}
    proxy = {"config": [{"a": ["kept"]}], "upstreams": upstream, "expose": [{"paths": {"path": "/a"}}]}
    raw: dict[str, Any] = {
        "name": ["web"],
        "port": 80.0,
        "tags": ["a"],
        "meta": [{"version": ["1"]}],
        "address": [],
        "tagged_addresses": [{"lan": [{"address": "127.0.0.1", "port": 8000.0}]}],
        "connect": [{"sidecar_service": [{"proxy": [proxy], "check": [{"ttl": ["3s"]}]}]}],
        "checks": {"http": "http://a", "interval": "1s", "header": [{"X": ["a", "b"]}]},
        "weights": [{"passing": 3.0}],
    }
    found = files.parse_service(raw)
    assert (found.name, found.port, found.tags, found.meta, found.address) == ("web", 80, ["a"], {"version": "1"}, "")
    assert found.tagged_addresses == {"lan": ServiceAddress("127.0.0.1", 8000)}
    assert found.checks and found.checks[0].header == {"X": ["a", "b"]} and found.weights and found.weights.passing == 3
    sidecar = found.connect.sidecar_service if found.connect else None
    assert (
        sidecar and sidecar.proxy and sidecar.proxy.upstreams and sidecar.checks and sidecar.checks[0].ttl == 3 * SECOND
    )
    assert sidecar.proxy.config == {"a": ["kept"]} and sidecar.proxy.expose.paths
    (db,) = sidecar.proxy.upstreams
    assert (db.destination_name, db.local_bind_port, db.mesh_gateway.mode) == ("db", 9, "local")


@pytest.mark.parametrize("raw", [{"name": ["a", "b"]}, {"name": "a", "port": [80, 81]}, {"name": "a", "tags": "b"}])
def test_mismatched_values_are_rejected(raw: dict[str, Any]) -> None:
    with pytest.raises(JsonError):
        files.parse_service(raw)


def test_repeated_blocks_are_merged_at_every_depth() -> None:
    text = """
        name = "a"
        connect { sidecar_service { proxy { upstreams { destination_name = "b" } } } }
        connect { sidecar_service { proxy { upstreams { destination_name = "c" } config { x = 1 } } } }
    """
    proxy = service(text).connect.sidecar_service.proxy
    assert [one.destination_name for one in proxy.upstreams] == ["b", "c"] and proxy.config == {"x": 1}
