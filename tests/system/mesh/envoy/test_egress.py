"""A transparent Envoy calls the hosts of ServiceEntries. Connections from one address are redirected to it."""

import http.client
import json
import socket
import ssl
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.documents.names import Names
from mesh.documents.translation import translate
from mesh.identity.agent_ca import CertificateSpec
from tests.mesh.envoy.apps import HOST, HttpApp, TcpApp, envoy_binary
from tests.mesh.envoy.stand import Stand
from tests.support.certificates import Authority
from tests.support.netns import ports_of_its_own
from tests.support.tools import need_program

pytestmark = [pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")]
CALLER = "127.0.0.99"
REDIRECTION = f"""table ip calls {{ chain output {{
    type nat hook output priority -100; ip saddr {CALLER} meta l4proto tcp redirect to :15001
}}; }}"""
DOCUMENTS = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: api}}
spec:
  hosts: [api.example, www.example]
  ports:
  - {{number: 80, name: http, protocol: HTTP}}
  - {{number: 443, name: https, protocol: HTTPS, targetPort: {secure}}}
  resolution: DNS
  endpoints:
  - {{address: localhost, ports: {{http: {one}}}, labels: {{version: one}}}}
  - {{address: localhost, ports: {{http: {two}}}, labels: {{version: two}}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: api}}
spec: {{host: api.example, subsets: [{{name: one, labels: {{version: one}}}}, {{name: two, labels: {{version: two}}}}]}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: api}}
spec:
  hosts: [api.example]
  http:
  - {{match: [{{uri: {{prefix: /two}}}}], timeout: 0.5s, route: [{{destination: {{host: api.example, subset: two}}}}]}}
  - route: [{{destination: {{host: api.example, subset: one}}}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: wild}}
spec:
  hosts: ["*.wild.example"]
  ports: [{{number: 80, name: http, protocol: HTTP, targetPort: {one}}}, {{number: {secure}, name: tls, protocol: TLS}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: db}}
spec:
  hosts: [db.example]
  addresses: [127.5.0.0/16, 240.0.0.0/8]
  ports: [{{number: 5432, name: db, protocol: TCP, targetPort: {db}}}]
  resolution: STATIC
  endpoints: [{{address: 127.0.0.1}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: inside}}
spec:
  hosts: [inside.example]
  location: MESH_INTERNAL
  ports: [{{number: 7000, name: tcp, protocol: TCP}}]
  resolution: STATIC
  workloadSelector: {{labels: {{app: inside}}}}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {{name: inside, labels: {{app: inside}}}}
spec: {{address: 127.0.0.1, serviceAccount: mesh, ports: {{tcp: {sidecar}}}}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: secure}}
spec:
  hosts: [secure.example, impostor.example]
  ports: [{{number: 80, name: http, protocol: HTTP, targetPort: {secure}}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: secure}}
spec: {{host: secure.example, trafficPolicy: {{portLevelSettings: [{{port: {{number: 80}}, tls: {{mode: SIMPLE}}}}]}}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: impostor}}
spec: {{host: impostor.example, trafficPolicy: {{tls: {{mode: SIMPLE}}}}}}
"""


@pytest.fixture
def stand(tmp_path: Path) -> Iterator[Stand]:
    with ports_of_its_own():
        subprocess.run([need_program("nft"), "-f", "-"], input=REDIRECTION, text=True, check=True, timeout=30)
        subprocess.run(["ip", "route", "add", "local", "240.0.0.0/8", "dev", "lo"], check=True, timeout=30)
        made = Stand(tmp_path)
        try:
            yield made
        finally:
            made.stop()


def get(host: str, port: int, path: str = "/", tls: bool = False, address: str = HOST) -> str | int:
    """Return who has responded to a request, or else its status; 0 if the connection was closed."""
    connection = http.client.HTTPConnection(host, port)
    try:
        connection.sock = socket.create_connection((address, port), 20, (CALLER, 0))
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            connection.sock = context.wrap_socket(connection.sock, server_hostname=host)
        connection.request("GET", path)
        response = connection.getresponse()
        return str(json.load(response)["from"]) if response.status == 200 else response.status
    except (OSError, http.client.HTTPException):
        return 0
    finally:
        connection.close()


def greeting(address: str, port: int) -> str:
    """Return the first line from a server that speaks first."""
    try:
        with socket.create_connection((address, port), 20, (CALLER, 0)) as connection:
            return connection.recv(100).decode().strip()
    except OSError:
        return ""


@pytest.mark.usefixtures("both_forms")
async def test_a_service_entry_alone_opens_and_routes_its_hosts(stand: Stand, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = Authority(stand.folder)
    monkeypatch.setenv("SSL_CERT_FILE", authority.ca)
    files = authority.files("secure", CertificateSpec("server", dns_names=("secure.example",)))
    secure = HttpApp("secure", authority.context(files, server_side=True, verify=False))
    apps = {"one": HttpApp("one"), "two": HttpApp("two"), "secure": secure, "db": TcpApp("db")}
    stand.apps.update(apps)
    admin = stand.apps["admin"] = TcpApp("admin")
    mesh = TcpApp("mesh")
    ports = [{"Name": "main", "Port": mesh.port, "Default": True}, {"Name": "admin", "Port": admin.port}]
    sidecar = await stand.add("mesh", mesh, LocalServicePorts=ports)
    await stand.write(Kind="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    await stand.write_documents(DOCUMENTS.format(sidecar=sidecar, **{name: stand.apps[name].port for name in apps}))
    await stand.add("client", Mode="transparent")
    await stand.until(lambda: get("api.example", 80), lambda found: found == "one")

    assert Counter(get("api.example", 80) for _ in range(20)) == {"one": 20}
    assert Counter(get("api.example", 80, "/two") for _ in range(20)) == {"two": 20}
    assert Counter(get("www.example", 80) for _ in range(20)).keys() == {"one", "two"}
    assert (get("a.wild.example", 80), get("other.example", 80)) == ("one", 404)
    assert (get("www.example", 443, tls=True), get("other.example", 443, tls=True)) == ("secure", 0)
    assert (get("a.wild.example", secure.port, tls=True), get("wild.example", secure.port, tls=True)) == ("secure", 0)
    assert (greeting("127.5.1.1", 5432), greeting("127.6.1.1", 5432), greeting("127.5.1.1", 5433)) == ("db", "", "")
    assert (get("secure.example", 80), get("impostor.example", 80)) == ("secure", 503)
    await stand.until(lambda: greeting("127.7.7.7", 7000), lambda found: found == "mesh")

    # No port of a service's address leads anywhere else, though a block covers it.
    virtual = stand.server.store.virtual_ips.address("mesh", None, "")
    await stand.until(lambda: greeting(virtual, 1), lambda found: found == "mesh")
    assert [greeting(virtual, port) for port in (80, 443, 5432, admin.port)] == ["mesh", "mesh", "mesh", "admin"]

    stand.apps["two"].delay = 5
    assert get("api.example", 80, "/two") == 504
    assert not stand.plane.refused and "work-in-progress" not in stand.logs()


class Cluster(Names):
    """A Kubernetes cluster in which lictor has taken the place of Istio."""

    in_kubernetes = True

    def replaces(self, mesh: str) -> bool:
        return True


async def lend_tls(stand: Stand, monkeypatch: pytest.MonkeyPatch, port: int) -> None:
    """Let another namespace ask for TLS to two hosts at a port; only secure.example has a certificate."""
    authority = Authority(stand.folder)
    monkeypatch.setenv("SSL_CERT_FILE", authority.ca)
    files = authority.files("secure", CertificateSpec("server", dns_names=("secure.example",)))
    secure = stand.apps["secure"] = HttpApp("secure", authority.context(files, server_side=True, verify=False))
    documents = [
        {"kind": "ServiceEntry", "spec": {"hosts": ["secure.example", "impostor.example"]}},
        {"kind": "DestinationRule", "spec": {"host": "*.example", "trafficPolicy": {"tls": {"mode": "SIMPLE"}}}},
    ]
    documents[0]["spec"]["ports"] = [{"number": port, "name": "http", "protocol": "HTTP", "targetPort": secure.port}]
    common = {"apiVersion": "networking.istio.io/v1", "metadata": {"name": "api", "namespace": "team"}}
    for item in translate([common | document for document in documents], Cluster()).entries:
        await stand.server.call("ConfigEntry.Apply", op="upsert", entry=item.entry)


@pytest.mark.usefixtures("both_forms")
async def test_another_namespaces_host_is_called_with_its_tls(stand: Stand, monkeypatch: pytest.MonkeyPatch) -> None:
    await lend_tls(stand, monkeypatch, 80)
    await stand.write(Kind="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    await stand.add("client", Mode="transparent")
    await stand.until(lambda: get("secure.example", 80), lambda found: found == "secure")
    assert (get("impostor.example", 80), get("other.example", 80)) == (503, 404)
    assert not stand.plane.refused


def send(port: int, data: bytes, delay: float) -> bytes:
    """Return the first bytes of the response to some data."""
    with socket.create_connection((HOST, port), 20, (CALLER, 0)) as connection:
        time.sleep(delay)
        connection.sendall(data)
        return connection.recv(1000)


@pytest.mark.usefixtures("both_forms")
async def test_lent_tls_leaves_the_other_calls_to_its_port_alone(stand: Stand, monkeypatch: pytest.MonkeyPatch) -> None:
    plain = stand.apps["plain"] = HttpApp("plain")
    await lend_tls(stand, monkeypatch, plain.port)
    await stand.add("client", Mode="transparent", Config={"pod_address": {}})
    await stand.until(lambda: get("secure.example", plain.port), lambda found: found == "secure")
    assert (get("impostor.example", plain.port), get("other.example", plain.port)) == (503, "plain")
    for version, delay in (("1.0", 0), ("1.1", 1.5)):
        request = f"GET / HTTP/{version}\r\nHost: impostor.example\r\n\r\n".encode()
        assert b" 503 " in send(plain.port, request, delay), "no request leaves in plain text"
    for version, header, status in (
        ("1.0", "", b"400"),
        ("1.0", "Host:\r\n", b"400"),
        ("1.1", "Host:\r\n", b"400"),
        ("1.1", "Host: impostor.example:1\r\n", b"503"),
        ("1.1", "Host: other.example:1\r\n", b"200"),
    ):
        assert send(plain.port, f"GET / HTTP/{version}\r\n{header}\r\n".encode(), 0).split()[1] == status, header
    unusual = "GET /?q=café HTTP/1.1\r\nHost: impostor.example\r\n\r\n".encode()
    assert send(plain.port, unusual, 0).split()[1] in (b"400", b"503")
    hello = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), hello, server_hostname="other.example").do_handshake()
    handshake = hello.read()
    with (
        socket.create_server(("127.0.0.5", plain.port)) as other,
        socket.create_connection(other.getsockname(), 20, (CALLER, 0)) as connection,
    ):
        connection.sendall(handshake)
        other.settimeout(20)
        with other.accept()[0] as accepted:
            assert accepted.recv(len(handshake), socket.MSG_WAITALL) == handshake
            accepted.sendall(b"last words")
        assert connection.recv(100) == b"last words"
    assert not stand.plane.refused
