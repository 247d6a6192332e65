"""What callers outside the mesh see at ingress and API gateways, through real Envoys."""

import http.client
import json
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from mesh.identity.agent_ca import CertificateSpec
from tests.support.certificates import Authority
from tests.support.mesh import Mesh, ask
from tests.support.process import free_ports
from tests.support.waiting import until

SECRET = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret"
SDS = {"ClusterName": "sds", "CertResource": "common"}


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server()
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    server.write_entry("service-defaults", "stream", Protocol="http2")
    return server


@pytest.fixture(scope="module")
def mesh(server):
    with Mesh(server, server.folder / "mesh") as mesh:
        mesh.apps = {name: mesh.service(name) for name in ("site", "admin", "stream")}
        yield mesh


@pytest.fixture(scope="module")
def sds_port(server):
    """An SDS server that has a certificate for every name."""
    grpc = pytest.importorskip("grpc")
    from envoy.extensions.transport_sockets.tls.v3.secret_pb2 import Secret
    from envoy.service.discovery.v3.discovery_pb2 import DiscoveryRequest, DiscoveryResponse

    files = Authority(server.folder / "sds").files("site", CertificateSpec("client", dns_names=("site.example",)))
    pair = {
        "certificate_chain": {"inline_string": Path(files["cert_file"]).read_text()},
        "private_key": {"inline_string": Path(files["key_file"]).read_text()},
    }

    def stream_secrets(requests, _):
        for request in requests:
            if not request.response_nonce:
                response = DiscoveryResponse(type_url=SECRET, version_info="1", nonce="1")
                for name in request.resource_names:
                    response.resources.add().Pack(Secret(name=name, tls_certificate=pair))
                yield response

    handler = grpc.stream_stream_rpc_method_handler(
        stream_secrets, DiscoveryRequest.FromString, DiscoveryResponse.SerializeToString
    )
    name = "envoy.service.secret.v3.SecretDiscoveryService"
    sds = grpc.server(ThreadPoolExecutor(16), [grpc.method_handlers_generic_handler(name, {"StreamSecrets": handler})])
    port = sds.add_insecure_port("127.0.0.1:0")
    sds.start()
    yield port
    sds.stop(None)


def start_gateway(server, mesh, kind, **config):
    fields = {"Address": "127.0.0.1", "Port": free_ports(1)[0], "Proxy": {"Config": config}}
    server.put("agent/service/register", {"Kind": kind, "Name": kind, **fields})
    mesh.envoy(kind, f"-proxy-id={kind}")


@pytest.fixture(scope="module")
def ingress(server, mesh, sds_port):
    """A function that gives the ingress gateway one listener at a new port, and returns the port."""
    endpoint = {"endpoint": {"address": {"socket_address": {"address": "127.0.0.1", "port_value": sds_port}}}}
    cluster = {"name": "sds", "http2_protocol_options": {}}
    cluster["load_assignment"] = {"cluster_name": "sds", "endpoints": [{"lb_endpoints": [endpoint]}]}
    start_gateway(server, mesh, "ingress-gateway", envoy_extra_static_clusters_json=json.dumps(cluster))

    def write(*services, port=0, gateway=None, **fields):
        listener = {"Port": port or free_ports(1)[0], "Protocol": "http", "Services": services, **fields}
        server.write_entry("ingress-gateway", "ingress-gateway", Listeners=[listener], **gateway or {})
        return listener["Port"]

    return write


@pytest.fixture(scope="module")
def api_gateway(server, mesh):
    """A function that gives the API gateway one route at a new port, and returns the port."""
    start_gateway(server, mesh, "api-gateway")

    def write(*rules, hostname="", **fields):
        (port,) = free_ports(1)
        listener = {"Name": f"port-{port}", "Port": port, "Protocol": "http", "Hostname": hostname}
        server.write_entry("api-gateway", "api-gateway", Listeners=[listener])
        server.write_entry("http-route", "all", Parents=[{"Name": "api-gateway"}], Rules=rules, **fields)
        return port

    return write


def outcome(port, host, server_name=None):
    """Return who responds to a request, or else its status; None without a response. A server name means TLS."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            connection.sock = socket.create_connection(("127.0.0.1", port), 30)
            if server_name:
                connection.sock = context.wrap_socket(connection.sock, server_hostname=server_name)
            connection.request("GET", "/", headers={"Host": host})
            response = connection.getresponse()
            return response.read().decode() if response.status == 200 else response.status
    except (OSError, http.client.HTTPException):
        return None


def test_a_host_may_be_listed_with_and_without_its_port(ingress):
    (port,) = free_ports(1)
    ingress({"Name": "site", "Hosts": ["site.example", f"site.example:{port}"]}, port=port)
    until(lambda: outcome(port, "site.example") == outcome(port, f"site.example:{port}") == "site")


def test_a_host_beside_the_wildcard_also_matches_with_its_port(ingress):
    port = ingress({"Name": "site", "Hosts": ["*", "site.example"]}, {"Name": "admin", "Hosts": ["*.example"]})
    until(lambda: outcome(port, "admin.example") == "admin" and outcome(port, "other") == "site")
    assert outcome(port, f"site.example:{port}") == "site"


def test_a_host_with_its_port_wins_over_the_host_of_another_service(lictor_only, ingress):
    (port,) = free_ports(1)
    ingress({"Name": "admin", "Hosts": ["a.example"]}, {"Name": "site", "Hosts": [f"A.example:{port}"]}, port=port)
    until(lambda: (outcome(port, "a.example"), outcome(port, f"a.example:{port}")) == ("admin", "site"))


def test_a_listener_for_http2_may_have_a_wildcard(server, ingress):
    ingress({"Name": "*"}, Protocol="http2")
    links = until(lambda: server.get("catalog/gateway-services/ingress-gateway"))
    assert [link["Service"]["Name"] for link in links] == ["stream"]


def test_a_listener_with_its_own_tls_may_serve_every_host(lictor_only, ingress):
    port = ingress({"Name": "site", "Hosts": ["*"]}, TLS={"Enabled": True})
    until(lambda: outcome(port, "any.example", "any.example") == "site")


def test_a_service_with_its_own_certificate_is_not_served_in_plain_text(ingress):
    port = ingress({"Name": "admin", "Hosts": ["admin.example"], "TLS": {"SDS": SDS}}, {"Name": "site"})
    until(lambda: outcome(port, "admin.example", "admin.example") == "admin")
    until(lambda: outcome(port, "site.ingress.consul") == "site")
    assert outcome(port, "admin.example") == 404
    assert outcome(port, "site.ingress.consul", "admin.example") == 404


def test_the_wildcard_of_a_service_with_its_own_certificate_takes_no_listed_host(lictor_only, ingress):
    wildcard = {"Name": "admin", "Hosts": ["*.example"], "TLS": {"SDS": SDS}}
    port = ingress(wildcard, {"Name": "site", "Hosts": ["site.example"]}, TLS={"SDS": SDS})
    until(lambda: outcome(port, "admin.example", "admin.example") == "admin")
    until(lambda: outcome(port, "site.example", "site.example") == "site")


def test_a_tcp_listener_may_have_empty_header_changes(server):
    server.write_entry("service-defaults", "bytes", Protocol="tcp")
    listener = {"Port": 1, "Protocol": "tcp", "Services": [{"Name": "bytes", "RequestHeaders": {}}]}
    server.write_entry("ingress-gateway", "idle", Listeners=[listener])
    assert server.get("config/ingress-gateway/idle")["Listeners"][0]["Services"][0]["Name"] == "bytes"


def test_a_listener_whose_services_all_have_certificates_accepts_no_plain_text(ingress):
    port = ingress({"Name": "admin", "Hosts": ["admin.example"], "TLS": {"SDS": SDS}})
    until(lambda: outcome(port, "admin.example", "admin.example") == "admin")
    assert outcome(port, "admin.example") is None


def test_an_empty_section_of_a_listener_keeps_the_certificate_of_the_gateway(ingress):
    port = ingress({"Name": "site", "Hosts": ["site.example"]}, TLS={"SDS": {}}, gateway={"TLS": {"SDS": SDS}})
    until(lambda: outcome(port, "site.example", "site.example") == "site")
    assert outcome(port, "site.example") is None


def test_passive_checks_of_a_service_add_to_those_of_the_gateway(mesh, ingress):
    defaults = {"PassiveHealthCheck": {"MaxFailures": 1}}
    own = {"MaxEjectionPercent": 100, "BaseEjectionTime": 60 * 10**9}
    service = {"Name": "flaky", "Hosts": ["*"], "PassiveHealthCheck": own}
    mesh.service("flaky")
    port = ingress(service, gateway={"Defaults": defaults})

    def is_ejected_by_one_failure():
        ask(port)
        ask(port, "/broken")
        return "failed_outlier_check" in ask(mesh.admin["ingress-gateway"], "/clusters")[1]

    until(is_ejected_by_one_failure)


def test_a_match_without_a_path_ranks_like_the_prefix_of_all_paths(api_gateway):
    everything = {"Matches": [{"Path": {"Match": "prefix", "Value": "/"}}], "Services": [{"Name": "site"}]}
    staff = {"Matches": [{"Headers": [{"Match": "present", "Name": "staff"}]}], "Services": [{"Name": "admin"}]}
    port = api_gateway(everything, staff)
    until(lambda: ask(port) == (200, "site") and ask(port, staff="1")[0] == 200)
    assert ask(port, staff="1") == (200, "admin")


def test_the_headers_of_a_single_service_replace_those_of_its_rule(mesh, api_gateway):
    rule = {"Add": {"x-added": "rule"}, "Set": {"x-set": "rule", "x-both": "rule"}, "Remove": ["x-removed"]}
    own = {"Add": {"x-added": "service", "x-both": "service"}, "Set": {"x-set": "service", "x-removed": "service"}}
    services = [{"Name": "site", "Filters": {"Headers": [own]}}]
    port = api_gateway({"Filters": {"Headers": [rule]}, "Services": services})
    until(lambda: ask(port) == (200, "site"))
    seen = [mesh.apps["site"].lines.get_all(name) for name in ("x-added", "x-set", "x-both", "x-removed")]
    assert seen == [["service"], ["service"], ["rule", "service"], ["service"]]


@pytest.mark.parametrize("host", ["Shop.Example", "my_shop.example", "shop.example."])
def test_the_hosts_of_an_api_gateway_have_many_forms(api_gateway, host):
    port = api_gateway({"Services": [{"Name": "site"}]}, hostname=host, Hostnames=[host])
    until(lambda: outcome(port, host) == "site")
    assert outcome(port, "other.example") == 404


def test_a_wildcard_follows_the_protocol_of_a_service(server, mesh, ingress):
    server.write_entry("service-defaults", "late", Protocol="tcp")
    mesh.service("late")
    port = ingress({"Name": "*"})
    until(lambda: outcome(port, "site.ingress.consul") == "site")
    assert outcome(port, "late.ingress.consul") == 404
    server.write_entry("service-defaults", "late", Protocol="http")
    until(lambda: outcome(port, "late.ingress.consul") == "late")


def test_the_wildcard_of_a_terminating_gateway_leaves_native_services_out(server):
    def linked():
        return {link["Service"]["Name"] for link in server.get("catalog/gateway-services/out")} & {"early", "native"}

    def register(name, is_native):
        service = {"ID": f"{name}-{is_native}", "Service": name, "Port": 1, "Connect": {"Native": is_native}}
        server.put("catalog/register", {"Node": "outside", "Address": "127.0.0.1", "Service": service})

    register("early", True)
    server.write_entry("terminating-gateway", "out", Services=[{"Name": "*"}])
    register("native", True)
    assert linked() == set()
    register("native", False)
    assert linked() == {"native"}
    server.put("catalog/deregister", {"Node": "outside", "ServiceID": "native-False"})
    assert linked() == set()
