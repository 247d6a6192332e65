"""Istio's and Linkerd's documents about traffic take effect in a transparent proxy and at a gateway."""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from dnslib import DNSRecord

from tests.mesh.envoy.apps import HOST, HttpApp, TcpApp, ask, envoy_binary
from tests.mesh.envoy.issuer import issuer
from tests.support.netns import ports_of_its_own
from tests.support.process import dev_agent, free_ports
from tests.support.tools import lacking, need_program
from tests.support.waiting import until
from tests.system.mesh.live.mesh import Mesh

REDIRECTION = """table ip virtual { chain out { type nat hook output priority -100
    ip daddr 240.0.0.0/4 meta l4proto tcp redirect to :15001
}
}"""
DOCUMENTS = """
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: slow}
spec: {host: slow, trafficPolicy: {connectionPool: {tcp: {maxConnections: 1}, http: {http1MaxPendingRequests: 1}}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: flaky}
spec: {host: flaky, trafficPolicy: {outlierDetection: {consecutive5xxErrors: 2, maxEjectionPercent: 50}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: db}
spec: {host: db, subsets: [{name: v1, labels: {version: db1}}, {name: v2, labels: {version: db2}}]}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  servers:
  - {port: {number: 8080, protocol: HTTP}, hosts: ["*"]}
  - {port: {number: 9000, protocol: TCP}, hosts: ["*"]}
  - {port: {number: 9443, protocol: TLS}, hosts: ["*"], tls: {mode: PASSTHROUGH}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: db}
spec:
  hosts: [db]
  gateways: [mesh, edge]
  tls:
  - match: [{port: 5432, sniHosts: ["*.reports.test"]}, {port: 9443, sniHosts: [eu.reports.test], gateways: [edge]}]
    route: [{destination: {host: reports}}]
  tcp:
  - route: [{destination: {host: db, subset: v1}, weight: 80}, {destination: {host: db, subset: v2}, weight: 20}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web.example.test, web]
  gateways: [edge, mesh]
  http:
  - match: [{headers: {"@request.auth.claims.groups": {exact: staff}}, gateways: [edge]}]
    directResponse: {status: 201}
  - match: [{sourceLabels: {track: stable}}]
    directResponse: {status: 410}
  - match: [{sourceLabels: {track: beta}, uri: {exact: /beta}}]
    directResponse: {status: 202}
  - match: [{uri: {prefix: /api}}]
    corsPolicy: {allowOrigins: [{prefix: "https://shop."}]}
    delegate: {name: api}
  - route: [{destination: {host: slow}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: api}
spec:
  http:
  - match: [{uri: {prefix: /api/v1}}]
    rewrite: {uriRegexRewrite: {match: "^/api/v1/(.*)$", rewrite: '/\\1/old'}}
    route: [{destination: {host: web}}]
  - route: [{destination: {host: flaky}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: books
  annotations: {retry.linkerd.io/http: 5xx, retry.linkerd.io/limit: "2"}
spec: {parentRefs: [{name: books, kind: Service, group: core, port: 80}], rules: [{matches: [{path: {value: /}}]}]}
---
apiVersion: linkerd.io/v1alpha2
kind: ServiceProfile
metadata: {name: authors.default.svc.cluster.local}
spec: {routes: [{name: list, condition: {method: GET, pathRegex: /list}, timeout: 50ms}]}
---
Kind: service-defaults
Name: authors
EnvoyExtensions: [{Name: lictor/mirror, Arguments: {Service: web}}]
"""
INSTANCES = {
    **{name: name for name in ("web", "slow", "books", "authors", "reports")},
    **{f"{name}{number}": name for name in ("flaky", "db") for number in (1, 2)},
}


class Caller:
    """Calls services by their virtual addresses, which are redirected to the sidecar of `shop`."""

    def __init__(self, mesh: Mesh, apps: dict[str, Any]) -> None:
        self.mesh = mesh
        self.apps = apps

    def address(self, service: str) -> str:
        question = DNSRecord.question(f"{service}.virtual.consul")
        return str(DNSRecord.parse(question.send(HOST, self.mesh.agent.ports["dns"], timeout=60)).a.rdata)

    def get(self, service: str, path: str = "/", count: int = 1, at_once: bool = False) -> Counter[int]:
        """Return the statuses of some requests; 0 where the connection has ended."""
        address = self.address(service)

        def send(connection: http.client.HTTPConnection) -> int:
            try:
                connection.request("GET", path)
                return connection.getresponse().status
            except OSError:
                return 0
            finally:
                connection.close()

        # Threads of the pool inherit this thread's network namespace.
        connections = [http.client.HTTPConnection(address, 80, timeout=20) for _ in range(count)]
        with ThreadPoolExecutor(count if at_once else 1) as pool:
            return Counter(pool.map(send, connections))

    def wait(self, condition: Callable[[], object]) -> None:
        until(condition, logs=self.mesh.logs)


def greeting(address: str, port: int, server_name: str = "") -> str:
    """Return the name with which a TCP service greets a client, which begins with a TLS ClientHello."""
    hello = ssl.MemoryBIO()
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
        ssl.MemoryBIO(), hello, server_hostname=server_name or "other.test"
    )
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    with socket.create_connection((address, port), 20) as connection, connection.makefile("rb") as file:
        connection.sendall(hello.read())
        with contextlib.suppress(ConnectionResetError):
            return file.readline().decode().strip()
    return ""


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Caller]:
    if envoy_binary() is None:
        lacking("needs Envoy: the extra `envoy` brings it")
    nft, folder = need_program("nft"), tmp_path_factory.mktemp("documents")
    (folder / "documents.yaml").write_text(DOCUMENTS)
    with ports_of_its_own(), dev_agent(folder, ports={"grpc": free_ports(1)[0]}) as agent:
        subprocess.run(["ip", "route", "add", "240.0.0.0/4", "dev", "lo", "src", HOST], check=True, timeout=30)
        subprocess.run([nft, "-f", "-"], input=REDIRECTION, text=True, check=True, timeout=30)
        mesh = Mesh([], agent)
        apps: dict[str, Any] = {
            name: (TcpApp if service in ("db", "reports") else HttpApp)(name) for name, service in INSTANCES.items()
        }
        try:
            for name, service in INSTANCES.items():
                sidecar = {"SidecarService": {"Checks": [{"AliasService": name}]}}
                definition = {"ID": name, "Name": service, "Port": apps[name].port, "Meta": {"version": name}}
                agent.json("PUT", "/v1/agent/service/register", {**definition, "Connect": sidecar})
            written = agent.cli("config", "write", "-strict", str(folder / "documents.yaml"))
            assert written.returncode == 0, written.stderr
            mesh.start_gateway("edge", "api", f"-address={HOST}:8443")
            own = {"Proxy": {"Mode": "transparent"}}
            mesh.serve("shop", Meta={"track": "beta"}, sidecar=own, envoy=None)
            mesh.start_host_envoy()
            caller = Caller(mesh, apps)
            caller.wait(lambda: all(caller.get(name)[200] for name in ("slow", "books", "authors")))
            caller.wait(lambda: not mesh.stats("host", "listeners_warming")["listener_manager.total_listeners_warming"])
            yield caller
        finally:
            mesh.stop()
            for app in apps.values():
                app.stop()


def test_a_circuit_breaker_limits_direct_and_routed_calls(shop: Caller) -> None:
    shop.apps["slow"].delay = 0.4
    for service in ("slow", "web"):
        statuses = shop.get(service, count=10, at_once=True)
        assert statuses[503] >= 5 and statuses[200] >= 1 and statuses.keys() == {200, 503}
    shop.apps["slow"].delay = 0


def test_a_failing_instance_is_ejected(shop: Caller) -> None:
    shop.wait(lambda: shop.get("flaky") and shop.apps["flaky1"].requests and shop.apps["flaky2"].requests)
    shop.apps["flaky2"].status = 500
    shop.wait(lambda: shop.get("flaky") and any(shop.mesh.stats("host", "flaky.*ejections_active").values()))
    assert shop.get("flaky", count=20) == {200: 20}
    shop.apps["flaky2"].status = 200


def test_routes_are_for_their_callers_and_continue_in_a_delegate(shop: Caller) -> None:
    assert shop.get("web", "/beta", 5) == {202: 5}
    assert shop.get("web", "/api/v1/cart", 5) == {200: 5}
    assert shop.apps["web"].asked["/cart/old"] == 5
    shop.wait(lambda: ask(8080, "/beta", host="web.example.test").sender == "slow")
    shop.wait(lambda: ask(8080, "/api/v2", host="web.example.test").sender.startswith("flaky"))
    for origin, allowed in (("https://shop.test", "https://shop.test"), ("https://other.test", None)):
        answer = ask(8080, "/api/v2", host="web.example.test", origin=origin)
        assert answer.got.get("access-control-allow-origin") == allowed


def test_connections_are_split_by_weight_and_by_server_name(shop: Caller) -> None:
    db = shop.address("db")
    for address, port in ((db, 5432), (HOST, 9000)):
        shop.wait(lambda address=address, port=port: greeting(address, port) == "db2")  # type: ignore[misc]
        counts = Counter(greeting(address, port) for _ in range(100))
        assert counts.keys() == {"db1", "db2"} and counts["db1"] > 55
    assert Counter(greeting(db, 5432, "eu.reports.test") for _ in range(10)) == {"reports": 10}
    shop.wait(lambda: greeting(HOST, 9443, "eu.reports.test") == "reports")
    assert greeting(HOST, 9443) == ""


def test_a_gateway_routes_by_the_claims_of_verified_tokens(shop: Caller) -> None:
    provider, sign = issuer("login")
    shop.mesh.agent.json("PUT", "/v1/config", provider)
    shop.mesh.write("workload-policy", "tokens", Selector={"Gateways": ["edge"]}, JWTProviders=["login"])

    def status(**headers: str) -> int:
        return ask(8080, host="web.example.test", **headers).status

    shop.wait(lambda: status(authorization=sign(groups=["all", "staff"])) == 201)
    tokens = sign(groups="staff"), sign(groups=["all"]), issuer("login")[1](groups="staff")
    assert [status(), *(status(authorization=token) for token in tokens)] == [200, 201, 200, 401]


def test_a_mirror_of_the_called_service_gets_copies(shop: Caller) -> None:
    assert shop.get("authors", "/copied", 10) == {200: 10}
    shop.wait(lambda: shop.apps["web"].asked["/copied"] == 10)


def test_linkerds_documents_retry_and_time_out(shop: Caller) -> None:
    books, authors = shop.apps["books"], shop.apps["authors"]
    books.status, authors.delay = 500, 0.2
    assert shop.get("books", "/retried", 5) == {500: 5}
    assert books.asked["/retried"] == 15
    assert (shop.get("authors", "/list", 3), shop.get("authors", "/other")) == ({504: 3}, {200: 1})


def test_services_without_instances_are_called_where_their_entries_lead(shop: Caller) -> None:
    mesh = shop.mesh
    for name in ("primary", "standby", "divided"):
        mesh.write("service-defaults", name, Protocol="http")
    mesh.write("service-resolver", "primary", Failover={"*": {"Service": "standby"}})
    mesh.write("service-resolver", "alias", Redirect={"Service": "standby"})
    mesh.write("service-splitter", "divided", Splits=[{"Weight": 100, "Service": "alias"}])
    for name in ("primary", "standby"):
        mesh.serve(name, envoy=None)

    def responder(address: str) -> str | None:
        connection = http.client.HTTPConnection(address, timeout=20)
        with contextlib.closing(connection), contextlib.suppress(OSError):
            connection.request("GET", "/")
            return connection.getresponse().getheader("x-from")
        return None

    primary, *_ = addresses = [shop.address(name) for name in ("primary", "alias", "divided")]
    shop.wait(lambda: list(map(responder, addresses)) == ["primary", "standby", "standby"])
    mesh.agent.json("PUT", "/v1/agent/service/deregister/primary")
    shop.wait(lambda: not any(mesh.agent.json("GET", f"/v1/catalog/{kind}/primary") for kind in ("service", "connect")))
    # Once a later change has arrived, the proxy knows that there are no instances.
    mesh.write("service-resolver", "later", Redirect={"Service": "standby"})
    shop.wait(lambda: responder(shop.address("later")) == "standby")
    assert shop.address("primary") == primary
    shop.wait(lambda: responder(primary) == "standby")


def test_explain_knows_which_names_have_no_route(shop: Caller) -> None:
    mesh = shop.mesh
    mesh.serve("target")
    for name in ("nickname", "x-gateway-route-1"):
        mesh.write("service-resolver", name, Redirect={"Service": "target"})

    def list_kinds(name: str) -> set[str]:
        found = mesh.agent.json("GET", f"/v1/internal/ui/explain?source=shop&destination={name}")
        return {item["Kind"] for item in found["Findings"]}

    shop.wait(lambda: "no-route" in list_kinds("x-gateway-route-1"))
    shop.wait(lambda: list_kinds("nickname") & {"redirected", "no-route"} == {"redirected"})
