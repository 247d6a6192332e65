"""Requests from outside on a real Kubernetes with real Envoys: through Istio's Gateways, and through Ingresses."""

import http.client
import json
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mesh.identity.agent_ca import create_authority
from tests.support.kubernetes.app import APP
from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.process import LICTOR
from tests.system.kubernetes.installation import manifests, rolled_out

pytestmark = [
    pytest.mark.xdist_group("ingress"),
    pytest.mark.timeout(900),
]

Object = dict[str, Any]
ISTIO, NETWORKING = "networking.istio.io/v1", "networking.k8s.io/v1"
SERVER, CLIENT, STRANGER = (create_authority(time.time(), 9) for _ in range(3))
"""Certificates that sign themselves."""
NGINX = "nginx.ingress.kubernetes.io"
ECHO = """
import http.server, ssl, sys, tempfile

class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        addresses = self.headers["X-Forwarded-For"], self.headers["X-Real-IP"]
        body = f"{self.requestline.split()[1]} {'forged' if len(set(addresses)) > 1 else 'true'}".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

server, context = http.server.ThreadingHTTPServer(("", 8443), Handler), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
with tempfile.NamedTemporaryFile("w") as file:
    print(sys.argv[1], file=file, flush=True)
    context.load_cert_chain(file.name)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""
"""A program with TLS, which responds with the path, and with whether the headers agree on the client's address."""
GRPC_ECHO = """
import concurrent.futures, sys, grpc

server = grpc.server(concurrent.futures.ThreadPoolExecutor())
echo = grpc.unary_unary_rpc_method_handler(lambda request, context: request)
server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Echo", {"Echo": echo})])
if sys.argv[1] == "GRPCS":
    server.add_secure_port("0.0.0.0:9000", grpc.ssl_server_credentials([(sys.argv[2].encode(),) * 2]))
else:
    server.add_insecure_port("0.0.0.0:9000")
server.start()
server.wait_for_termination()
"""


def item(version: str, kind: str, path: str, annotations: Object | None = None, **fields: Any) -> Object:
    namespace, _, name = path.rpartition("/")
    about = {"name": name, "annotations": annotations, **({"namespace": namespace} if namespace else {})}
    return {"apiVersion": version, "kind": kind, "metadata": about, **fields}


def apply(kubernetes: ControlPlane, *items: Object) -> None:
    kubernetes.apply("\n---\n".join(map(json.dumps, items)))


def definition(kind: str) -> Object:
    plural, schema = f"{kind.lower()}s", {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    spec = {"group": "networking.istio.io", "names": {"kind": kind, "plural": plural}, "scope": "Namespaced"}
    spec["versions"] = [{**version, "subresources": {"status": {}}}]
    return item("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.networking.istio.io", spec=spec)


def application(namespace: str) -> Iterator[Object]:
    """Yield a namespace with the Service `web`, which responds with the namespace's name; `meshed` has a proxy."""
    container = {"name": "app", "image": "app", "args": ["8080", namespace], "ports": [{"containerPort": 8080}]}
    injection = {"consul.hashicorp.com/connect-inject": str(namespace == "meshed").lower()}
    pod = item(
        "v1", "Pod", f"{namespace}/web", injection, spec={"containers": [container], "serviceAccountName": "web"}
    )
    pod["metadata"]["labels"] = {"app": "web"}
    ports = [{"name": "main", "port": 80, "targetPort": 8080}]
    yield item("v1", "Namespace", namespace)
    yield item("v1", "ServiceAccount", f"{namespace}/web")
    yield item("v1", "Service", f"{namespace}/web", spec={"selector": {"app": "web"}, "ports": ports})
    yield pod


def certificate(path: str) -> Object:
    data = {"tls.crt": SERVER.certificate, "tls.key": SERVER.key}
    return item("v1", "Secret", path, type="kubernetes.io/tls", stringData=data)


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """Kubernetes with lictor in the place of Istio, and two applications."""
    pytest.importorskip("envoy.service.discovery.v3.discovery_pb2", reason="needs the extra `envoy`")
    images = {"lictor": [LICTOR], "app": [sys.executable, str(APP)], "echo": [sys.executable, "-c", ECHO]}
    images["grpc"] = [sys.executable, "-c", GRPC_ECHO]
    with ControlPlane(tmp_path_factory.mktemp("ingress"), images) as found:
        apply(found, definition("Gateway"), definition("VirtualService"))
        found.apply(manifests("-servers=1", "-controllers=1", "-replace=istio", "-api-gateway-replicas=1"))
        rolled_out(found, "deployment", "lictor-controller", "lictor")
        apply(found, *application("meshed"), *application("plain"))
        yield found


def fetch(address: str, url: str, identity: Path | None = None, server_name: str = "") -> str:
    """Return the body of a successful response, the status of another, or `refused`."""
    scheme, _, host, path = url.split("/", 3)
    connection = http.client.HTTPConnection(host)
    try:
        connection.sock = socket.create_connection((address, 443 if scheme == "https:" else 80), timeout=20)
        if scheme == "https:":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            if identity is not None:
                context.load_cert_chain(identity)
            connection.sock = context.wrap_socket(connection.sock, server_hostname=server_name or host)
        connection.request("GET", f"/{path}", headers={"X-Forwarded-For": "10.1.2.3", "X-Real-IP": "10.3.2.1"})
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else str(response.status)
    except OSError:
        return "refused"
    finally:
        connection.close()


def expect(kubernetes: ControlPlane, address: str, answers: dict[str, str], identity: Path | None = None) -> None:
    def has_answers() -> bool:
        assert {url: fetch(address, url, identity) for url in answers} == answers
        return True

    with kubernetes.inside():
        kubernetes.until(has_answers, "the gateway responds as expected")


def gateway(namespace: str, *servers: Object) -> Iterator[Object]:
    """Yield a Gateway, and a VirtualService that leads all hosts below `NAMESPACE.test` to the application."""
    yield item(ISTIO, "Gateway", f"{namespace}/edge", spec={"selector": {"asm": "edge"}, "servers": servers})
    hosts, rule = [f"{namespace}.test", f"*.{namespace}.test"], {"route": [{"destination": {"host": "web"}}]}
    yield item(ISTIO, "VirtualService", f"{namespace}/web", spec={"hosts": hosts, "gateways": ["edge"], "http": [rule]})


def server(port: int, host: str, **tls: Any) -> Object:
    secure = {"tls": {"credentialName": "key", **tls}} if tls else {}
    return {"port": {"number": port, "protocol": "HTTPS" if tls else "HTTP"}, "hosts": [host], **secure}


def test_gateways_of_istio_share_one_address(kubernetes: ControlPlane, tmp_path: Path) -> None:
    ports = [{"name": f"p{a}", "port": a, "targetPort": b} for a, b in ((80, 8080), (443, 8443), (15021, 15021))]
    restricted = {"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/8"]}
    apply(
        kubernetes,
        item("v1", "Namespace", "asm"),
        item("v1", "Service", "asm/edge", spec={"selector": {"asm": "edge"}, "ports": ports, **restricted}),
        certificate("asm/key"),
        item("v1", "Secret", "asm/key-cacert", stringData={"cacert": CLIENT.certificate}),
        *gateway(
            "meshed",
            server(80, "*"),
            server(443, "meshed.test", mode="MUTUAL"),
            server(443, "named.meshed.test", mode="MUTUAL", subjectAltNames=["a"]),
            server(443, "*.test", mode="SIMPLE"),
        ),
        *gateway("plain", server(8080, "*"), server(443, "plain.test", mode="SIMPLE"), server(80, "meshed.test")),
    )

    def list_ours(kind: str) -> list[Object]:
        found = kubernetes.get(kind, "-n", "lictor", "-l", "app.kubernetes.io/component=gateway")
        return [one for one in found if "ingress" not in one["metadata"]["name"]]

    address = kubernetes.until(
        lambda: list_ours("services")[0]["status"]["loadBalancer"]["ingress"][0]["ip"], "a Service"
    )
    answers = {"http://meshed.test/": "meshed", "http://plain.test/": "plain", "https://plain.test/": "plain"}
    answers |= {"https://www.meshed.test/": "meshed", "https://meshed.test/": "refused"}
    expect(kubernetes, address, answers | {"https://named.meshed.test/": "421"})
    for pair, answer in ((CLIENT, "meshed"), (STRANGER, "refused")):
        (identity := tmp_path / "client.pem").write_text(pair.certificate + pair.key)
        expect(kubernetes, address, {"https://meshed.test/": answer}, identity)
    with kubernetes.inside():
        assert fetch(address, "https://meshed.test/", server_name="www.meshed.test") == "421"
    (service,), (_,), (_,) = map(list_ours, ("services", "deployments", "poddisruptionbudgets"))
    assert service["spec"].items() >= restricted.items()
    kubernetes.until(lambda: list_ours("poddisruptionbudgets")[0]["status"]["disruptionsAllowed"], "it can be evicted")
    (condition,) = kubernetes.get("gateway", "edge", "-n", "plain")["status"]["conditions"]
    assert condition["status"] == "False" and "the older Gateway meshed/edge" in condition["message"]


def test_ingresses_are_served(kubernetes: ControlPlane) -> None:
    web = {"service": {"name": "web", "port": {"name": "main"}}}

    def ingress(path: str, host: str, kind: str, value: str, annotations: Object | None = None, **spec: Any) -> Object:
        rule = {"host": host, "http": {"paths": [{"path": value, "pathType": kind, "backend": web}]}}
        return item(NETWORKING, "Ingress", path, annotations, spec={"rules": [rule], **spec})

    default, nginx = {"ingressclass.kubernetes.io/is-default-class": "true"}, "nginx.ingress.kubernetes.io"
    tls = [{"hosts": ["*.meshed.test"], "secretName": "key"}]
    apply(
        kubernetes,
        item(NETWORKING, "IngressClass", "lictor", default, spec={"controller": "lictor.io/gateways"}),
        certificate("meshed/key"),
        ingress("meshed/web", "*.meshed.test", "Prefix", "/shop/", tls=tls),
        ingress("meshed/secure", "*.meshed.test", "Exact", "/pay", {f"{nginx}/ssl-redirect": "true"}, tls=tls),
        ingress("plain/web", "plain.test", "Exact", "/", defaultBackend=web),
        ingress("plain/admin", "plain.test", "Prefix", "/admin", {f"{nginx}/auth-url": "http://login"}),
        ingress("plain/theirs", "a.meshed.test", "Prefix", "/", ingressClassName="nginx"),
    )

    def status(name: str) -> Any:
        return kubernetes.get("ingress", name, "-n", "plain")["status"]["loadBalancer"]

    address = kubernetes.until(lambda: status("web")["ingress"][0]["ip"], "it has an address")
    answers = {"http://a.meshed.test:80/shop": "meshed", "https://a.meshed.test/shop/a": "meshed"}
    answers |= {"http://a.meshed.test/pay": "308", "https://a.meshed.test/pay": "meshed"}
    answers |= {"http://a.meshed.test/shopping": "404", "http://a.b.meshed.test/shop": "plain"}
    answers |= {"http://plain.test/other?a=%2F": "plain", "http://unknown.test/": "plain"}
    answers |= {f"http://plain.test{path}": "500" for path in ("/admin/a", "//admin", "/a/../admin", "/%61dmin")}
    expect(kubernetes, address, answers)
    assert "auth-url] may restrict access" in kubernetes.kubectl("get", "events", "-n", "plain") and not status(
        "theirs"
    )


def serve(kubernetes: ControlPlane, *rules: tuple[str, str, str, Object]) -> str:
    """Apply an Ingress for each namespace, URL, Service and annotations; returns the address of their gateway."""
    apply(kubernetes, item(NETWORKING, "IngressClass", "other", spec={"controller": "lictor.io/gateways"}))
    for namespace, url, service, annotations in rules:
        host, _, path = url.partition("/")
        backend = {"service": {"name": service, "port": {"name": "main"}}}
        paths = [{"path": f"/{path}", "pathType": "ImplementationSpecific", "backend": backend}]
        spec = {"ingressClassName": "other", "rules": [{"host": host, "http": {"paths": paths}}]}
        name = f"{namespace}/{host}-{len(path)}"
        apply(kubernetes, item(NETWORKING, "Ingress", name, annotations, spec=spec))
    words = "ingress", name.partition("/")[2], "-n", namespace
    return kubernetes.until(lambda: kubernetes.get(*words)["status"]["loadBalancer"]["ingress"][0]["ip"], "an address")


@pytest.mark.parametrize("namespace", ["plain", "meshed"])
def test_a_backend_with_tls_gets_the_original_path_and_the_true_address(kubernetes: ControlPlane, namespace) -> None:
    _, _, service, pod = application(namespace)
    for one in (service, pod):
        one["metadata"] |= {"name": "echo", "labels": {"app": "echo"}}
    service["spec"] = {"selector": {"app": "echo"}, "ports": [{"name": "main", "port": 443, "targetPort": 8443}]}
    container = {"name": "app", "image": "echo", "args": [SERVER.certificate + SERVER.key]}
    pod["spec"] = {"containers": [{**container, "ports": [{"containerPort": 8443}]}], "serviceAccountName": "echo"}
    apply(kubernetes, item("v1", "ServiceAccount", f"{namespace}/echo"), service, pod)
    address = serve(kubernetes, (namespace, f"{namespace}.echo/api/v4", "echo", {f"{NGINX}/backend-protocol": "HTTPS"}))
    paths = "/api/v4/a%2Fb", "//api/v4//a", "/api%2fv4"
    expect(kubernetes, address, {f"http://{namespace}.echo{path}": f"{path} true" for path in paths})


@pytest.mark.parametrize("namespace", ["plain", "meshed"])
@pytest.mark.parametrize("protocol", ["GRPC", "GRPCS"])
def test_a_backend_with_grpc_is_called(kubernetes: ControlPlane, namespace, protocol) -> None:
    pytest.importorskip("grpc")
    name = protocol.lower()
    _, _, service, pod = application(namespace)
    for one in (service, pod):
        one["metadata"] |= {"name": name, "labels": {"app": name}}
    service["spec"] = {"selector": {"app": name}, "ports": [{"name": "main", "port": 9000}]}
    container = {"name": "app", "image": "grpc", "args": [protocol, SERVER.certificate + SERVER.key]}
    pod["spec"] = {"containers": [{**container, "ports": [{"containerPort": 9000}]}], "serviceAccountName": name}
    apply(kubernetes, item("v1", "ServiceAccount", f"{namespace}/{name}"), service, pod)
    host = f"{namespace}.{name}"
    address = serve(kubernetes, (namespace, f"{host}/", name, {f"{NGINX}/backend-protocol": protocol}))
    program = (
        f"import grpc; channel = grpc.insecure_channel('{address}:80', [('grpc.default_authority', '{host}')]);"
        "print(channel.unary_unary('/Echo/Echo')(b'hello', timeout=10).decode())"
    )

    def call() -> bool:
        run = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
        assert run.stdout == "hello\n", run.stderr[-500:]
        return True

    with kubernetes.inside():
        kubernetes.until(call, "the backend responds")


def test_no_spelling_reaches_a_path_that_is_kept_away(kubernetes: ControlPlane) -> None:
    address = serve(
        kubernetes,
        ("plain", "wide.test/", "web", {}),
        ("plain", "wide.test/metrics", "nosuch", {}),
        ("plain", "narrow.test/public", "web", {}),
        ("plain", "pattern.test/", "web", {}),
        ("plain", "pattern.test/admin(/|$)(.*)", "login", {f"{NGINX}/use-regex": "true"}),
        ("plain", "pattern.test/admin/for/everybody", "web", {}),
    )
    answers = {"wide.test//other": "plain", "narrow.test/a/../public": "plain", "narrow.test/public/../admin": "404"}
    answers |= {f"wide.test/{path}": "500" for path in ("/metrics", "%6detrics", "%2Fmetrics/a", "a/%2e%2e/metrics")}
    answers |= {"narrow.test/public/..%2fadmin": "400", "narrow.test/public%2f%2e%2e": "400"}
    answers |= {f"pattern.test/{path}": "500" for path in ("admin/users", "/ADMIN%2Fusers", "admin?a")}
    answers |= {"pattern.test/admin/for/everybody?a": "plain", "pattern.test/administrator": "plain"}
    expect(kubernetes, address, {f"http://{url}": answer for url, answer in answers.items()})
