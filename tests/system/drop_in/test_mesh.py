"""What callers see through real Envoys: conditions on headers, the order of rules, and bind addresses."""

import socket

import pytest

from tests.support.mesh import Mesh, Service, answers, ask
from tests.support.process import free_ports
from tests.support.waiting import until

NOT_GUEST = {"Header": [{"Name": "x-role", "Exact": "guest", "Invert": True}]}
ANY_PATH = {"PathPrefix": "/"}
VIRTUAL_SERVICE = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: istio}
spec:
  hosts: [istio]
  http:
  - {match: [{withoutHeaders: {x-role: {exact: guest}}}], route: [{destination: {host: admin}}], timeout: 9s}
  - {route: [{destination: {host: site}}]}
"""


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server()
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http", "bind_address": "0.0.0.0"})
    return server


@pytest.fixture(scope="module")
def mesh(server):
    with Mesh(server, server.folder / "mesh") as mesh:
        for name in ("site", "admin", "vault"):
            mesh.service(name)
        yield mesh


@pytest.fixture(scope="module")
def ports(server, mesh):
    """The upstreams of `web`. The query has the name of the service `site`, and finds `admin`."""
    server.call("POST", "query", {"Name": "site", "Service": {"Service": "admin"}})
    server.until(lambda: server.get("query/site/execute?connect=true")["Nodes"])
    ports = {name: free_ports(1)[0] for name in ("site", "vault", "routed", "refusing", "istio")}
    upstreams = [{"DestinationName": name, "LocalBindPort": port} for name, port in ports.items()]
    (ports["query"],) = free_ports(1)
    upstreams.append({"DestinationType": "prepared_query", "DestinationName": "site", "LocalBindPort": ports["query"]})
    mesh.service("web", proxy={"Upstreams": upstreams})
    return ports


def by_role(port):
    """Return who responds, or else the status, for staff, for a guest, and without the header."""
    responses = (ask(port, x_role="staff"), ask(port, x_role="guest"), ask(port))
    return [body if status == 200 else status for status, body in responses]


def permit(server, *permissions):
    rows = [{"Action": action, "HTTP": http} for action, http in permissions]
    server.write_entry("service-intentions", "vault", Sources=[{"Name": "web", "Permissions": rows}])


def route(server, name, destination):
    routes = [{"Match": {"HTTP": NOT_GUEST}, "Destination": destination}, {"Destination": {"Service": "site"}}]
    server.write_entry("service-router", name, Routes=routes)


def is_listening(host, port):
    with socket.socket() as connection:
        return connection.connect_ex((host, port)) == 0


def test_an_inverted_comparison_allows_only_requests_with_the_header(server, ports):
    permit(server, ("allow", NOT_GUEST), ("deny", ANY_PATH))
    until(lambda: by_role(ports["vault"]) == ["vault", 403, 403])


def test_an_inverted_comparison_denies_requests_without_the_header(lictor_only, server, ports):
    permit(server, ("deny", NOT_GUEST), ("allow", ANY_PATH))
    until(lambda: by_role(ports["vault"]) == [403, "vault", 403])
    route(server, "refusing", {"DirectResponse": {"Status": 410}})
    until(lambda: by_role(ports["refusing"]) == [410, "site", 410])


def test_an_inverted_comparison_routes_only_requests_with_the_header(server, ports):
    route(server, "routed", {"Service": "admin"})
    until(lambda: by_role(ports["routed"]) == ["admin", "site", "site"])


def test_without_headers_of_istio_matches_requests_without_the_header(lictor_only, server, ports, tmp_path):
    (tmp_path / "route.yaml").write_text(VIRTUAL_SERVICE)
    assert server.cli("config", "write", str(tmp_path / "route.yaml")).returncode == 0
    until(lambda: by_role(ports["istio"]) == ["admin", "site", "admin"])


def test_a_query_and_a_service_of_one_name_are_different_upstreams(ports):
    until(lambda: (ask(ports["site"]), ask(ports["query"])) == ((200, "site"), (200, "admin")))


def start_gateway(server, mesh, kind):
    server.put("agent/service/register", {"Kind": kind, "Name": kind, "Address": "127.0.0.1", "Port": free_ports(1)[0]})
    mesh.envoy(kind, f"-proxy-id={kind}")


def test_an_api_gateway_prefers_long_paths_then_headers_then_parameters(server, mesh):
    def rule(service, kind, path, **match):
        return {"Matches": [{"Path": {"Match": kind, "Value": path}, **match}], "Services": [{"Name": service}]}

    staff = [{"Match": "exact", "Name": "role", "Value": "staff"}]
    rules = [
        *(rule("site", "regex", "/a.*"), rule("admin", "prefix", "/admin")),
        *(rule("site", "prefix", "/v1", Method="GET"), rule("admin", "prefix", "/v1", Headers=staff)),
        *(rule("site", "exact", "/v2"), rule("admin", "prefix", "/v2", Query=staff)),
        *(rule("site", "prefix", "/v3", Query=staff), rule("admin", "prefix", "/v3", Headers=staff)),
        *(rule("admin", "prefix", "/v4"), rule("site", "exact", "/v4")),
    ]
    (port,) = free_ports(1)
    server.write_entry("api-gateway", "api-gateway", Listeners=[{"Name": "web", "Port": port, "Protocol": "http"}])
    server.write_entry("http-route", "all", Parents=[{"Kind": "api-gateway", "Name": "api-gateway"}], Rules=rules)
    start_gateway(server, mesh, "api-gateway")
    until(lambda: ask(port, "/about") == (200, "site") and ask(port, "/admin")[0] == 200)
    for path in ("/admin/users", "/v1", "/v2", "/v3", "/v4"):
        assert ask(port, f"{path}?role=staff", role="staff") == (200, "admin"), path
    assert not is_listening("127.0.0.7", port)


def test_the_bind_address_of_sidecars_does_not_open_an_ingress_gateway(server, mesh):
    (port,) = free_ports(1)
    listener = {"Port": port, "Protocol": "http", "Services": [{"Name": "site", "Hosts": ["*"]}]}
    server.write_entry("ingress-gateway", "ingress-gateway", Listeners=[listener])
    start_gateway(server, mesh, "ingress-gateway")
    until(lambda: ask(port) == (200, "site"))
    assert not is_listening("127.0.0.7", port)


def test_exposed_paths_listen_only_at_the_bind_address(mesh):
    (port,), metrics = free_ports(1), Service("metrics")
    mesh.callback(metrics.shutdown)
    paths = [{"Path": "/metrics", "LocalPathPort": metrics.server_port, "ListenerPort": port}]
    mesh.service("confined", proxy={"Config": {"bind_address": "127.0.0.1"}, "Expose": {"Paths": paths}})
    until(lambda: ask(port, "/metrics") == (200, "metrics"))
    assert not is_listening("127.0.0.7", port)


def test_subsets_are_reached_through_a_terminating_gateway(lictor_only, shared_lab, server, mesh):
    versions = dict(zip(("v1", "v2"), free_ports(2), strict=True))
    subsets = {version: {"Filter": f'Service.Meta.version == "{version}"'} for version in versions}
    server.write_entry("service-resolver", "legacy", Subsets=subsets)
    server.write_entry("terminating-gateway", "terminating-gateway", Services=[{"Name": "legacy"}])
    for version in versions:
        outside = Service(version)
        mesh.callback(outside.shutdown)
        instance = {"ID": version, "Service": "legacy", "Port": outside.server_port, "Meta": {"version": version}}
        server.put("catalog/register", {"Node": "outside", "Address": "127.0.0.1", "Service": instance})
        server.write_entry("service-resolver", version, Redirect={"Service": "legacy", "ServiceSubset": version})
    start_gateway(server, mesh, "terminating-gateway")
    client = shared_lab.start_client(server, ports={"grpc": free_ports(1)[0]})
    with Mesh(client, client.folder / "mesh") as callers:
        upstreams = [{"DestinationName": version, "LocalBindPort": port} for version, port in versions.items()]
        callers.service("caller", proxy={"Upstreams": upstreams})
        until(lambda: all(ask(port)[0] == 200 for port in versions.values()))
        assert [answers(port, 10) for port in versions.values()] == [{"v1": 10}, {"v2": 10}]


def test_intentions_apply_to_a_destination_in_another_case(server, mesh):
    (port,) = free_ports(1)
    mesh.service("LEDGER")
    mesh.service("clerk", proxy={"Upstreams": [{"DestinationName": "LEDGER", "LocalBindPort": port}]})
    others = {"Name": "*", "Action": "deny"}
    server.write_entry("service-intentions", "ledger", Sources=[others])
    until(lambda: ask(port)[0] == 403)
    server.write_entry("service-intentions", "ledger", Sources=[{"Name": "clerk", "Action": "allow"}, others])
    until(lambda: ask(port) == (200, "LEDGER"))
