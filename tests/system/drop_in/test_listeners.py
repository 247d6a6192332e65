"""What the listeners of a sidecar do where their protocol differs from the service's."""

import json

import pytest

from tests.support.mesh import Mesh, Service, ask
from tests.support.process import free_ports
from tests.support.waiting import until

TYPES = "type.googleapis.com/envoy"
LOOPBACK = {"bind_address": "127.0.0.1"}


@pytest.fixture(scope="module")
def mesh(shared_lab):
    server = shared_lab.start_server()
    with Mesh(server, server.folder / "mesh") as mesh:
        yield mesh


def test_a_path_with_http2_passes_requests_and_websockets_to_a_service_with_http1(mesh):
    service, (port,) = Service("old"), free_ports(1)
    mesh.callback(service.shutdown)
    path = {"Path": "/", "Protocol": "http2", "LocalPathPort": service.server_port, "ListenerPort": port}
    proxy = {"Config": LOOPBACK | {"protocol": "http"}, "Expose": {"Paths": [path]}}
    mesh.service("old", port=service.server_port, proxy=proxy)
    until(lambda: ask(port) == (200, "old"))
    ask(port, connection="upgrade", upgrade="websocket")
    assert service.headers.get("upgrade") == "websocket"


def test_permissions_allow_nothing_at_a_custom_listener_of_a_tcp_proxy(mesh):
    server, service = mesh.agent, Service("custom")
    mesh.callback(service.shutdown)
    public_port, port = free_ports(2)
    router = {"@type": f"{TYPES}.extensions.filters.http.router.v3.Router"}
    route = {"match": {"prefix": "/"}, "route": {"cluster": "local_app"}}
    manager = {
        "@type": f"{TYPES}.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "own",
        "http_filters": [{"name": "envoy.filters.http.router", "typed_config": router}],
        "route_config": {"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [route]}]},
    }
    filters = [{"name": "envoy.filters.network.http_connection_manager", "typed_config": manager}]
    listener = {
        "@type": f"{TYPES}.config.listener.v3.Listener",
        "name": "own",
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": public_port}},
        "filter_chains": [{"filters": filters}],
    }
    server.write_entry("service-defaults", "custom", Protocol="http")
    sidecar = {
        "Port": public_port,
        "Checks": [{"TTL": "1h", "Status": "passing"}],
        "Proxy": {"Config": {"protocol": "tcp", "envoy_public_listener_json": json.dumps(listener)}},
    }
    mesh.service("custom", Port=service.server_port, Connect={"SidecarService": sidecar})
    upstream = {"DestinationName": "custom", "LocalBindPort": port}
    mesh.service("web", proxy={"Config": LOOPBACK, "Upstreams": [upstream]})
    until(lambda: ask(port) == (200, "custom"))
    permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
    server.write_entry("service-intentions", "custom", Sources=[{"Name": "web", "Permissions": permissions}])
    until(lambda: ask(port)[0] == 503)
