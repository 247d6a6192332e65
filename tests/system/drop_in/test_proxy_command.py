"""`connect proxy`, and `troubleshoot` beside an Envoy."""

import socket
import ssl
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.support.process import LICTOR, free_ports
from tests.support.tools import lacking
from tests.system.drop_in.lab import acl_settings
from tests.system.drop_in.web_server import serve


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(primary_datacenter="dc1")


def register_proxy(server, service, port, **proxy):
    body = {"Kind": "connect-proxy", "Name": f"{service}-proxy", "Address": "127.0.0.1", "Port": port}
    server.put("agent/service/register", body | {"Proxy": {"DestinationServiceName": service, **proxy}})


def is_open(port, host="127.0.0.1"):
    with socket.socket() as connection:
        return connection.connect_ex((host, port)) == 0


def responds(port):
    with socket.create_connection(("127.0.0.1", port), 10) as connection:
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return connection.recv(100).startswith(b"HTTP/1.0 200")


def test_the_proxy_in_the_environment_waits_for_its_registration(server):
    port, local = free_ports(2)
    with server.running("connect", "proxy", CONNECT_PROXY_ID="late-proxy") as process:
        assert any("unknown" in line for line in process.stdout)
        register_proxy(server, "late", port, LocalServicePort=local)
        server.until(lambda: is_open(port))


def test_a_sidecar_names_its_service_and_reports_its_end(server):
    port, local = free_ports(2)
    register_proxy(server, "named", port, DestinationServiceID="named-1", LocalServicePort=local)
    with server.running("connect", "proxy", "-sidecar-for=named-1") as process:
        server.until(lambda: is_open(port))
        process.terminate()
        output = process.stdout.read()
    assert "        Sidecar for ID: named-1\n" in output
    assert "==> Consul Connect proxy shutdown\n" in output


def test_localhost_is_not_every_address(server):
    port, local = free_ports(2)
    with server.running("connect", "proxy", "-service=a", f"-listen=localhost:{port}", f"-service-addr=:{local}"):
        server.until(lambda: is_open(port))
        assert not is_open(port, "127.0.0.2")


def test_upstreams_are_in_the_datacenter_of_the_flag(server, lab):
    far = lab.start_server(datacenter="dc2", primary_datacenter="dc1", retry_join_wan=[server.address("serf_wan")])
    far.until(lambda: far.get("connect/ca/roots")["Roots"])
    public, local = free_ports(2)
    with serve() as web:
        called = "-service=db", f"-listen=127.0.0.1:{public}", f"-service-addr={web.address}", "-register"
        caller = "-service=me", f"-upstream=db:{local}", "-datacenter=dc2"
        with far.running("connect", "proxy", *called), server.running("connect", "proxy", *caller):
            server.until(lambda: responds(local))
            assert "heartbeat" in far.get("agent/checks")["db-proxy-ttl"]["Notes"]


def test_a_proxy_whose_token_lacks_the_permission_misses_no_denial(lab):
    server = lab.start_server(acl=acl_settings())
    public, local = free_ports(2)
    token = server.create_token('service_prefix "db" { policy = "write" }')
    granted = server.get("acl/token/self", token)
    token_path, intention_path = f"acl/token/{granted['AccessorID']}", "connect/intentions/exact?destination=db&source="

    def is_served():
        try:
            return responds(local)
        except ConnectionError:
            return False

    with serve() as web:
        register_proxy(server, "db", public, LocalServiceAddress="127.0.0.1", LocalServicePort=web.server_port)
        server.put(intention_path + "me", {"Action": "allow"})
        with (
            server.running("connect", "proxy", "-proxy-id=db-proxy", CONSUL_HTTP_TOKEN=token),
            server.running("connect", "proxy", "-service=me", f"-upstream=db:{local}"),
        ):
            server.until(is_served)
            server.put(token_path, {"Policies": []})
            server.put(intention_path + "other", {"Action": "deny"})  # Ends the proxy's long poll.
            server.put(intention_path + "me", {"Action": "deny"})
            server.until(lambda: not is_served())
            server.put(intention_path + "me", {"Action": "allow"})
            server.put(token_path, {"Policies": granted["Policies"]})
            server.until(is_served)


READS_ALL = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\n'
READS_DB = 'service_prefix "db" { policy = "read" }\n'
READS_NODES = 'node_prefix "" { policy = "read" }\n'


@pytest.mark.parametrize(
    ("of_registration", "of_proxy", "kind"),
    [
        ("", READS_ALL, "service"),
        ("", READS_DB + 'node_prefix "node" { policy = "read" }', "service"),
        (READS_DB, READS_DB + READS_NODES, "service"),
        ("", READS_ALL, "prepared_query"),
        (READS_ALL, "", "service"),
        (READS_DB + 'node_prefix "node" { policy = "read" }', READS_NODES, "service"),
    ],
    ids=["all", "some", "nodes", "query", "registration", "part-of-registration"],
)
def test_a_proxy_finds_its_upstream_with_the_token_that_may_read_it(lab, program, of_registration, of_proxy, kind):
    if program != LICTOR and READS_DB not in of_proxy and READS_ALL not in of_proxy:
        pytest.skip("Consul uses only the proxy's token")
    server = lab.start_server(acl=acl_settings())
    public, own, local = free_ports(3)
    writes = 'service_prefix "me" { policy = "write" }\n'
    upstream = {"DestinationName": "db", "DestinationType": kind, "LocalBindPort": local}
    proxy = {"DestinationServiceName": "me", "LocalServicePort": 1, "Upstreams": [upstream]}
    body = {"Kind": "connect-proxy", "Name": "me-proxy", "Address": "127.0.0.1", "Port": own, "Proxy": proxy}
    server.put("agent/service/register", body, server.create_token(writes + of_registration))
    server.call("POST", "query", {"Name": "db", "Service": {"Service": "db"}})
    server.put("connect/intentions/exact?destination=db&source=me", {"Action": "allow"})
    token = server.create_token(writes + of_proxy)
    with serve() as web:
        register_proxy(server, "db", public, LocalServiceAddress="127.0.0.1", LocalServicePort=web.server_port)
        with (
            server.running("connect", "proxy", "-proxy-id=db-proxy"),
            server.running("connect", "proxy", "-proxy-id=me-proxy", CONSUL_HTTP_TOKEN=token),
        ):
            server.until(lambda: is_open(local) and responds(local))


def test_a_proxy_accepts_no_cbc_ciphers(server, tmp_path):
    (public,) = free_ports(1)
    leaf, pair = server.get("agent/connect/ca/leaf/me"), tmp_path / "me.pem"
    pair.write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])

    def accepts(ciphers):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.load_cert_chain(pair)
        context.set_ciphers(ciphers)
        try:
            with context.wrap_socket(socket.create_connection(("127.0.0.1", public), 10)):
                return True
        except OSError:
            return False

    flags = "-service=a", f"-listen=127.0.0.1:{public}"
    with serve() as web, server.running("connect", "proxy", *flags, f"-service-addr={web.address}"):
        server.until(lambda: accepts("AESGCM"))
        assert (accepts("CHACHA20"), accepts("AES:!AESGCM")) == (True, False)


def test_troubleshoot_knows_queries_and_directly_dialed_services(lab):
    binary = Path(sys.executable).with_name("envoy")
    if not binary.exists():
        lacking("needs lictor[envoy]")
    server = lab.start_server()
    admin, public, outbound, local, other = free_ports(5)
    server.put("agent/service/register", {"Name": "db"})
    register_proxy(server, "db", other, Mode="transparent", TransparentProxy={"DialedDirectly": True})
    server.call("POST", "query", {"Name": "near", "Service": {"Service": "db"}})
    query = {"DestinationType": "prepared_query", "DestinationName": "near", "LocalBindPort": local}
    transparent = {"Mode": "transparent", "TransparentProxy": {"OutboundListenerPort": outbound}}
    register_proxy(server, "web", public, Upstreams=[query], **transparent)

    def troubleshoot(*words):
        return server.cli("troubleshoot", *words, f"-envoy-admin-endpoint=127.0.0.1:{admin}").stdout

    envoy = "connect", "envoy", "-proxy-id=web-proxy", f"-envoy-binary={binary}", "-ignore-envoy-compatibility"
    addresses = f"-admin-bind=127.0.0.1:{admin}", f"-grpc-addr={server.address('grpc')}"
    with server.running(*envoy, *addresses, "--", "-l", "off") as process:
        try:
            server.until(lambda: is_open(local))
            both = "-upstream-envoy-id=db", "-upstream-ip=127.0.0.1"
            server.until(lambda: "resources are valid" in troubleshoot("proxy", *both))
            assert "✓ Listener for" in troubleshoot("proxy", "-upstream-envoy-id=prepared_query")
            assert "(explicit upstreams only) (1)" in troubleshoot("upstreams")
        finally:
            process.terminate()
            process.wait()


def test_a_proxy_listens_at_the_address_of_its_host_name(lictor_only, server):
    """To the system's resolver, shortened addresses are names that need no entry anywhere."""
    port, local = free_ports(2)
    body = {"Kind": "connect-proxy", "Name": "by-name", "Port": port}
    body["Proxy"] = {"DestinationServiceName": "hosted", "LocalServicePort": local}
    with server.running("connect", "proxy", "-proxy-id=by-name"):
        for own, other in ((5, 6), (6, 5)):
            server.put("agent/service/register", body | {"Address": f"127.{own}"})
            server.until(partial(is_open, port, f"127.0.0.{own}"))
            assert not is_open(port, f"127.0.0.{other}")
