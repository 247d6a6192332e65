"""A Pod behind several Services: real Envoys in network namespaces, with registrations written by hand."""

import contextlib
import http.client
import json
import os
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from mesh.redirection import Redirection, compose_script
from mesh.services.labels import KUBERNETES_NAMESPACE, MAIN_SERVICE, POD_UID
from tests.server.acl.login.tokens import sign, usual
from tests.support.certificates import Authority
from tests.support.netns import Host, Network
from tests.support.process import Agent
from tests.support.tools import lacking

ROOT = "8b2e9a5e-5d0f-4a0c-9d0c-3f1b7a6c1e11"
UPSTREAMS = {"web": 9001, "canary": 9002}
POLICY_PORT, FREE_PORT = 7001, 7002
CREDENTIALS: dict[str, str] = {}
"""The account of each token."""


class _Handler(BaseHTTPRequestHandler):
    """A program that echoes its caller's certificate, and Kubernetes' API, which knows the `CREDENTIALS`."""

    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def do_GET(self) -> None:
        self._respond({"port": self.connection.getsockname()[1], "caller": self.headers["x-forwarded-client-cert"]})

    def do_POST(self) -> None:
        token = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["spec"]["token"]
        user = {"username": f"system:serviceaccount:prod:{CREDENTIALS[token]}", "uid": "1"}
        self._respond({"status": {"authenticated": True, "user": user}})

    def _respond(self, document: Any) -> None:
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


class Cluster(contextlib.ExitStack):
    """A server, and the Pods `web` and `shop` with accounts of these names."""

    def __init__(self, network: Network, folder: Path) -> None:
        super().__init__()
        self.folder, self.network = folder, network
        self.servers, self.web, self.shop = map(network.host, ("servers", "web", "shop"))
        acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT}}
        settings = {"acl": acl, "client_addr": "0.0.0.0", "ports": {"http": 8500, "grpc": 8502}}
        self.agent = Agent(folder, ["-dev"], settings)
        self.agent.preloaded = False

    def start(self) -> None:
        with self.servers.inside():
            self.agent.start()
            self.callback(self.agent.stop)
            self.agent.ready()
        self.listen(self.servers, "127.0.0.1", 6443)
        config = {
            "Host": "http://127.0.0.1:6443",
            "CACert": Path(Authority(self.folder).ca).read_text(),
            "ServiceAccountJWT": sign(usual()),
            "AccountIdentities": True,
        }
        self.agent.until(lambda: self.put("acl/auth-method", {"Name": "k8s", "Type": "kubernetes", "Config": config}))
        self.put("acl/binding-rule", {"AuthMethod": "k8s", "BindType": "policy", "BindName": "${serviceaccount.name}"})
        settings = {"protocol": "http", "envoy_stats_tags": ["central=yes"]}
        self.put("config", {"Kind": "proxy-defaults", "Name": "global", "Config": settings})

    def put(self, path: str, body: Any) -> Any:
        with self.servers.inside():
            return self.agent.json("PUT", f"/v1/{path}?token={ROOT}", body)

    def grant(self, account: str, *services: str, policy: str = "") -> str:
        """Write the policy of an account; returns its ID."""
        reading = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\n'
        rules = reading + "".join(f'service "{name}" {{ policy = "write" }}\n' for name in services if "/" not in name)
        if "prod/web" in services:
            rules += f'namespace "prod" {{\n{reading}service "web" {{ policy = "write" }}\n}}\n'
        return str(self.put(f"acl/policy/{policy}".rstrip("/"), {"Name": account, "Rules": rules})["ID"])

    def register(self, pod: Host, service: str, port: int = 8080, is_main: bool = False, **proxy: Any) -> None:
        namespace, _, name = service.rpartition("/")
        sidecar = {
            "Kind": "connect-proxy",
            "ID": f"{pod.name}-{name}",
            "Service": f"{name}-sidecar-proxy",
            "Address": pod.address,
            "Port": 20000,
            "Meta": {POD_UID: pod.name, KUBERNETES_NAMESPACE: "prod", MAIN_SERVICE: str(is_main).lower()},
            "Proxy": {"DestinationServiceName": name, "LocalServicePort": port, **proxy},
            **({"Namespace": namespace} if namespace else {}),
        }
        self.put("catalog/register", {"Node": "n1-virtual", "Address": self.servers.address, "Service": sidecar})

    def listen(self, host: Host, address: str, port: int) -> None:
        with host.inside():
            server = ThreadingHTTPServer((address, port), _Handler, bind_and_activate=False)
            server.socket.bind((address, port))  # Without the look-up of its own name.
            server.server_activate()
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        self.callback(server.server_close)
        self.callback(server.shutdown)

    def run_proxy(self, pod: Host) -> "subprocess.Popen[bytes]":
        credential = sign(usual(sub=pod.name))
        CREDENTIALS[credential] = pod.name
        file = self.folder / f"{pod.name}.token"
        file.write_text(credential)
        words = (
            *("kubernetes", "proxy", f"-servers={self.servers.address}", "-http-port=8500", "-grpc-port=8502"),
            *("-auth-method=k8s", f"-bearer-token-file={file}", "--", "--concurrency", "1", "--log-level", "warn"),
        )
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        command, env = self.agent.command(
            *words, POD_NAMESPACE="prod", POD_NAME=pod.name, POD_UID=pod.name, NODE_NAME="n1", PATH=path
        )
        with pod.inside(), (self.folder / f"{pod.name}.log").open("ab") as log:
            process = subprocess.Popen(command, env=env, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def get(self, host: Host, address: str, port: int, path: str = "/") -> str:
        """Return the body of a response, else its status, or "closed"."""
        with host.inside(), contextlib.closing(http.client.HTTPConnection(address, port, timeout=10)) as connection:
            try:
                connection.request("GET", path)
                response = connection.getresponse()
                return response.read().decode() if response.status == 200 else str(response.status)
            except (OSError, http.client.HTTPException):
                return "closed"

    def call(self, service: str) -> str:
        return self.get(self.shop, "127.0.0.1", UPSTREAMS[service])

    def call_plain(self, port: int) -> str:
        return self.get(self.servers, self.web.address, port)

    @contextlib.contextmanager
    def calling(self, call: Callable[[], str]) -> Iterator[None]:
        """Call continuously during the block, and require that all calls succeed."""
        results, done = Counter[str](), threading.Event()

        def run() -> None:
            while not done.wait(0.01):
                result = call()
                results["ok" if "port" in result else result] += 1

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()
        assert list(results) == ["ok"], results


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    if not Path(sys.executable).with_name("envoy").exists():
        lacking("needs lictor[envoy]")
    with Network() as network, Cluster(network, tmp_path) as started:
        started.start()
        yield started


def test_one_envoy_serves_a_pods_services_as_they_come_and_go(cluster: Cluster) -> None:
    web, shop, until = cluster.web, cluster.shop, cluster.agent.until
    for address, port in ((web.address, 8080), ("127.0.0.1", 8081), ("0.0.0.0", POLICY_PORT), ("0.0.0.0", FREE_PORT)):
        cluster.listen(web, address, port)
    with web.inside():
        script = compose_script(Redirection(str(os.getuid()), 20000, 15001))
        subprocess.run([cluster.network.nft, "-f", "-"], input=script, text=True, check=True, timeout=30)
    policy = cluster.grant("web", "web")
    cluster.grant("shop", "shop")
    upstreams = [{"DestinationName": name, "LocalBindPort": UPSTREAMS[name]} for name in ("web", "canary")]
    cluster.register(web, "web", is_main=True)
    cluster.register(shop, "shop", Upstreams=upstreams)
    allowed = {"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "shop", "Action": "allow"}]}
    cluster.put("config", allowed)
    envoys = [cluster.run_proxy(pod) for pod in (web, shop)]
    until(lambda: "8080" in cluster.call("web"))
    assert "/svc/shop;URI=spiffe://cluster.local/ns/prod/sa/shop" in cluster.call("web")
    assert '"central"' in cluster.get(web, "127.0.0.1", 19000, "/config_dump")
    assert {cluster.call_plain(port) for port in (8080, FREE_PORT)} == {"closed"}

    with cluster.calling(lambda: cluster.call("web")):
        cluster.grant("web", "web", "canary", policy=policy)
        cluster.register(web, "bank", is_main=True)  # Its token may not write this one.
        cluster.register(web, "canary", 8081)
        until(lambda: "8081" in cluster.call("canary"))
        assert "svc/bank" not in cluster.get(web, "127.0.0.1", 19000, "/certs")

        cluster.put("config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
        tls = {"Mode": "permissive", "Ports": {str(POLICY_PORT): "strict"}}
        cluster.put("config", {"Kind": "workload-policy", "Name": "tls", "MutualTLS": tls})
        until(lambda: all(str(port) in cluster.call_plain(port) for port in (8080, 8081, FREE_PORT)))
        assert {cluster.call_plain(port) for port in (POLICY_PORT, 20000, 19000)} == {"closed"}

    for name in ("shop", "canary"):
        pod = shop if name == "shop" else web
        instance = {"Service": name, "ID": f"{name}-instance", "Address": pod.address, "Port": 8081}
        cluster.put("catalog/register", {"Node": "n1-virtual", "Address": cluster.servers.address, "Service": instance})
    envoys[0].send_signal(signal.SIGSTOP)
    with cluster.servers.inside():
        explanation = cluster.agent.cli("explain", f"-token={ROOT}", "shop", "canary").stdout
    envoys[0].send_signal(signal.SIGCONT)
    assert "web-canary accepts connections, but completes no" in explanation and "main service web" in explanation

    cluster.put("namespace", {"Name": "prod"})
    cluster.grant("web", "web", "canary", "prod/web", policy=policy)
    cluster.put("config", {**allowed, "Name": "canary"})
    cluster.put(
        "config",
        {**allowed, "Namespace": "prod", "Sources": [{"Name": "shop", "Namespace": "default", "Action": "allow"}]},
    )
    with cluster.calling(lambda: cluster.call("canary")):
        cluster.register(web, "prod/web", is_main=True)
        cluster.put("catalog/deregister", {"Node": "n1-virtual", "ServiceID": "web-web"})
        cluster.grant("web", "canary", "prod/web", policy=policy)
        until(
            lambda: (
                "certificate:web"
                not in cluster.get(web, "127.0.0.1", 19000, "/config_dump?resource=dynamic_listeners&mask=active_state")
            )
        )
    assert "ns/prod/dc/dc1/svc/web" in cluster.get(web, "127.0.0.1", 19000, "/certs")
    assert "refused an Envoy" not in cluster.agent.log.read_text()
    assert "Envoy rejected" not in cluster.agent.log.read_text()
