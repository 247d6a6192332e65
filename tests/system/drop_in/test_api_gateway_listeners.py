"""The certificates, server names and header filters of an API gateway, through a real Envoy."""

import datetime
import http.client
import socket
import ssl
from contextlib import closing

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from tests.support.mesh import Mesh, ask
from tests.support.process import free_ports
from tests.support.waiting import until

TO_SITE = {"Services": [{"Name": "site"}]}


def encode_key(key):
    encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return key.private_bytes(encoding, form, serialization.NoEncryption()).decode()


def self_signed(common_name, *hosts, key=None):
    """Return the fields of an inline-certificate."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    name, now = x509.Name.from_rfc4514_string(f"CN={common_name}"), datetime.datetime.now(datetime.UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + datetime.timedelta(days=1))
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(list(map(x509.DNSName, hosts))), False)
    certificate = builder.sign(key, None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    return {"Certificate": certificate.public_bytes(serialization.Encoding.PEM).decode(), "PrivateKey": encode_key(key)}


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server(alt_domain="mesh.example")
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    server.write_entry("inline-certificate", "first", **self_signed("first", "shop.example"))
    server.write_entry("inline-certificate", "second", **self_signed("old.example"))
    return server


@pytest.fixture(scope="module")
def mesh(server):
    with Mesh(server, server.folder / "mesh") as mesh:
        yield mesh


@pytest.fixture(scope="module")
def site(mesh):
    return mesh.service("site")


@pytest.fixture(scope="module")
def listen(server, mesh, site):
    """A function that gives the gateway one listener with one rule at a new port, and returns the port."""
    fields = {"Address": "127.0.0.1", "Port": free_ports(1)[0]}
    server.put("agent/service/register", {"Kind": "api-gateway", "Name": "edge", **fields})
    mesh.envoy("edge", "-proxy-id=edge")

    def write(rule=TO_SITE, certificates=(), hostname="", **route):
        (port,) = free_ports(1)
        tls = {"Certificates": [{"Name": name} for name in certificates]}
        listener = {"Name": f"port-{port}", "Port": port, "Protocol": "http", "Hostname": hostname, "TLS": tls}
        server.write_entry("http-route", "all", Parents=[{"Name": "edge"}], Rules=[rule], **route)
        server.write_entry("api-gateway", "edge", Listeners=[listener])
        return port

    return write


def call_with_tls(port, host, server_name):
    """Return the subject of the gateway's certificate and the status; None without a response."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            connection.sock = socket.create_connection(("127.0.0.1", port), 30)
            connection.sock = context.wrap_socket(connection.sock, server_hostname=server_name)
            subject = x509.load_der_x509_certificate(connection.sock.getpeercert(True)).subject.rfc4514_string()
            connection.request("GET", "/", headers={"Host": host})
            return subject, connection.getresponse().status
    except (OSError, http.client.HTTPException):
        return None


def test_a_certificate_without_alternative_names_is_chosen_by_its_common_name(listen):
    port = listen(certificates=("first", "second"))
    until(lambda: call_with_tls(port, "any", "shop.example") == ("CN=first", 200))
    assert call_with_tls(port, "any", "old.example") == ("CN=old.example", 200)


@pytest.mark.parametrize(
    ("order", "hostname"), [(("exact", "wildcard"), ""), (("wildcard", "exact"), "api.eu.example.com")]
)
def test_an_exact_name_wins_over_a_wildcard(server, listen, order, hostname):
    server.write_entry("inline-certificate", "exact", **self_signed("exact", "api.eu.example.com"))
    server.write_entry("inline-certificate", "wildcard", **self_signed("wildcard", "*.example.com"))
    port = listen(certificates=order, hostname=hostname)
    until(lambda: call_with_tls(port, "api.eu.example.com", "api.eu.example.com") == ("CN=exact", 200))
    if not hostname:
        assert call_with_tls(port, "shop.example.com", "shop.example.com") == ("CN=wildcard", 200)


def test_a_listener_with_a_host_accepts_any_server_name(listen):
    port = listen(certificates=("first",), hostname="shop.example")
    until(lambda: call_with_tls(port, "shop.example", "shop.example") == ("CN=first", 200))
    assert call_with_tls(port, "shop.example", None) == ("CN=first", 200)
    assert call_with_tls(port, "shop.example", "balancer.example") == ("CN=first", 200)
    assert call_with_tls(port, "other.example", None) == ("CN=first", 404)


def test_routes_of_the_gateway_api_need_the_server_name_of_their_listener(lictor_only, listen):
    port = listen(certificates=("first",), hostname="shop.example", Meta={"lictor-dialect": "kubernetes"})
    until(lambda: call_with_tls(port, "shop.example", "shop.example") == ("CN=first", 200))
    until(lambda: call_with_tls(port, "shop.example", None) is None)


@pytest.mark.parametrize("own", [ed25519.Ed25519PrivateKey.generate(), ec.generate_private_key(ec.SECP256R1())])
def test_a_certificate_is_refused_with_another_key(server, own):
    entry = {"Kind": "inline-certificate", "Name": "mismatched", **self_signed("any", key=own)}
    response = server.send("PUT", "config", entry | {"PrivateKey": encode_key(ed25519.Ed25519PrivateKey.generate())})
    assert (response.status, "does not match public key" in response.text) == (500, True)
    server.put("config", entry)


def test_of_two_filters_that_add_a_header_the_last_applies(listen, site):
    port = listen(TO_SITE | {"Filters": {"Headers": [{"Add": {"x-tier": "first"}}, {"Add": {"x-tier": "last"}}]}})
    until(lambda: ask(port) == (200, "site") and site.lines.get_all("x-tier") == ["last"])


def test_filters_apply_after_the_splitter_of_a_single_service(server, listen, site):
    split = {"Weight": 100, "Service": "site", "RequestHeaders": {"Set": dict.fromkeys(("x-a", "x-b", "x-c"), "split")}}
    server.write_entry("service-splitter", "front", Splits=[split])
    service = {"Name": "front", "Filters": {"Headers": [{"Set": {"x-b": "service"}}]}}
    port = listen({"Filters": {"Headers": [{"Set": {"x-a": "rule", "x-b": "rule"}}]}, "Services": [service]})
    until(lambda: ask(port) == (200, "site") and "x-c" in site.headers)
    assert [site.headers[name] for name in ("x-a", "x-b", "x-c")] == ["rule", "service", "split"]


def test_the_certificate_of_an_ingress_gateway_has_all_of_its_names(server, mesh, site):
    (port,) = free_ports(1)
    listener = {"Port": port, "Protocol": "http", "Services": [{"Name": "site", "Hosts": ["site.example."]}]}
    server.write_entry("ingress-gateway", "door", TLS={"Enabled": True}, Listeners=[listener])
    server.put("agent/service/register", {"Kind": "ingress-gateway", "Name": "door", "Address": "127.0.0.1"})
    mesh.envoy("door", "-proxy-id=door", f"-address=127.0.0.1:{free_ports(1)[0]}")
    pem = until(lambda: ssl.get_server_certificate(("127.0.0.1", port), timeout=30))
    names = x509.load_pem_x509_certificate(pem.encode()).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    hosts = {name.removesuffix(".") for name in names.value.get_values_for_type(x509.DNSName)}
    assert hosts >= {"site.example", "*.ingress.consul", "*.ingress.mesh.example", "*.ingress.dc1.mesh.example"}


def test_a_route_keeps_its_status_when_it_is_written_again(server):
    def read_status():
        return server.get("config/http-route/kept")["Status"]

    server.write_entry("http-route", "kept", Rules=[TO_SITE])
    status = until(lambda: read_status()["Conditions"] and read_status())
    server.write_entry("http-route", "kept", Rules=[TO_SITE], Hostnames=["new.example"])
    assert read_status() == status


@pytest.mark.parametrize(("old", "new"), [("\n", "\n\n"), (" PRIVATE KEY", " EC PRIVATE KEY")])
def test_unusual_forms_of_pem_are_served(server, listen, old, new):
    name = f"unusual-{len(old)}"
    fields = {field: pem.replace(old, new) for field, pem in self_signed(name, "shop.example").items()}
    server.write_entry("inline-certificate", name, **fields)
    port = listen(certificates=(name,))
    until(lambda: call_with_tls(port, "any", "shop.example") == (f"CN={name}", 200))


@pytest.mark.parametrize(("curve", "status"), [(ec.SECP256K1, 500), (ec.BrainpoolP256R1, 500), (ec.SECP521R1, 200)])
def test_a_certificate_needs_a_known_curve(server, curve, status):
    fields = self_signed("any", key=ec.generate_private_key(curve()))
    assert server.send("PUT", "config", {"Kind": "inline-certificate", "Name": "curve", **fields}).status == status


def test_a_tcp_route_leads_to_a_service_whose_defaults_have_no_protocol(server, mesh, listen):
    (port,) = free_ports(1)
    server.write_entry("service-defaults", "inherits", MaxInboundConnections=9)
    mesh.service("inherits")
    server.write_entry("api-gateway", "edge", Listeners=[{"Name": "plain", "Port": port, "Protocol": "tcp"}])
    parent = {"Name": "edge", "SectionName": "plain"}
    server.write_entry("tcp-route", "plain", Parents=[parent], Services=[{"Name": "inherits"}])
    until(lambda: ask(port) == (200, "inherits"))
