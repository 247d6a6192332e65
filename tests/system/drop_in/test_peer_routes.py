"""The routers and splitters of an exported service apply to each request of a peer; each side may be Consul."""

import http.client
import os
import socket
import ssl
import time
from collections import Counter
from contextlib import closing, contextmanager
from typing import NamedTuple

import pytest

from mesh.naming import RELAYED_CALLER_HEADER
from mesh.snapshot.peer_paths import OVERLAP
from tests.support.mesh import Mesh, Service, answers, ask
from tests.support.process import LICTOR, free_ports
from tests.support.waiting import until
from tests.system.drop_in.lab import MANAGEMENT_TOKEN, Lab, LabAgent, acl_settings, establish_peering

PEERS = {"from-lictor": LICTOR} | ({"from-consul": os.environ["CONSUL"]} if os.environ.get("CONSUL") else {})
EXPORTED = ("api", "mixed", "late", "db")
CLIENT_CERTIFICATE = "x-forwarded-client-cert"


class Exporter(NamedTuple):
    server: LabAgent
    mesh: Mesh
    services: dict[str, Service]
    gateway_port: int


def route(prefix, service, **destination):
    return {"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": {"Service": service, **destination}}


def allow(name, **fields):
    return {"Name": name, "Peer": "dc1", **(fields or {"Action": "allow"})}


def start_gateway(mesh, kind, name, token=MANAGEMENT_TOKEN):
    (port,) = free_ports(1)
    mesh.agent.put("agent/service/register", {"Kind": kind, "Name": name, "Address": "127.0.0.1", "Port": port}, token)
    mesh.envoy(name, f"-proxy-id={name}", f"-token={token}")
    return port


def export(server, *names):
    lines = [{"Name": name, "Consumers": [{"Peer": "dc1"}]} for name in names]
    server.write_entry("exported-services", "default", Services=lines)


@pytest.fixture(scope="module", params=PEERS)
def exporter(request, tmp_path_factory):
    """Calls are denied by default. Only the `EXPORTED` are exported."""
    with Lab(PEERS[request.param], tmp_path_factory.mktemp("exporter")) as lab:
        server = lab.start_server(datacenter="far", acl=acl_settings())
        server.json = server.call
        server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
        routes = [route("/admin", "admin"), route("/old/", "admin", PrefixRewrite="/admin/"), route("/ext", "legacy")]
        server.write_entry("service-router", "api", Routes=routes)
        splits = [{"Service": name, "Weight": 50} for name in ("mixed", "admin")]
        server.write_entry("service-splitter", "mixed", Splits=splits)
        for name in ("db", "replica"):
            server.write_entry("service-defaults", name, Protocol="tcp")
        export(server, *EXPORTED)
        for name in ("legacy", "replica", "next", *EXPORTED):
            server.write_entry("service-intentions", name, Sources=[allow("web")])
        some_paths = [
            {"Action": "deny", "HTTP": {"PathPrefix": "/admin/secret"}},
            {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
        ]
        sources = [allow("web", Permissions=some_paths), allow("root"), {"Name": "*", "Action": "deny"}]
        server.write_entry("service-intentions", "admin", Sources=[*sources, {"Name": "local", "Action": "allow"}])
        with Mesh(server, server.folder / "mesh") as mesh:
            services = {name: mesh.service(name) for name in ("admin", "replica", "next", *EXPORTED)}
            legacy = services["legacy"] = Service("legacy")
            mesh.callback(legacy.shutdown)
            server.put("agent/service/register", {"Name": "legacy", "Port": legacy.server_port})
            server.write_entry("terminating-gateway", "exit", Services=[{"Name": "legacy"}])
            start_gateway(mesh, "terminating-gateway", "exit")
            yield Exporter(server, mesh, services, start_gateway(mesh, "mesh-gateway", "edge"))


@pytest.fixture(scope="module")
def importer(program, exporter, tmp_path_factory):
    with Lab(program, tmp_path_factory.mktemp("importer")) as lab:
        server = lab.start_server()
        establish_peering(server, exporter.server)
        yield server
    exporter.server.call("DELETE", "peering/dc1")
    until(lambda: exporter.server.send("GET", "peering/dc1").status == 404)


@pytest.fixture(scope="module")
def ports(importer):
    """The upstreams of the peer's service `web`, by name."""
    ports = dict(zip(EXPORTED, free_ports(len(EXPORTED)), strict=True))
    upstreams = [{"DestinationName": name, "DestinationPeer": "far", "LocalBindPort": ports[name]} for name in ports]
    with Mesh(importer, importer.folder / "mesh") as mesh:
        until(lambda: all(importer.get(f"health/connect/{name}?peer=far") for name in EXPORTED))
        mesh.service("web", proxy={"Upstreams": upstreams})
        until(lambda: call(ports["api"], "/admin") == (200, "admin"))
        yield ports


@pytest.fixture
def from_lictor(exporter):
    if exporter.server.program != LabAgent.program:
        pytest.skip("Consul differs")


def call(port, path="/", **headers):
    try:
        return ask(port, path, **headers)
    except OSError:
        return 0, ""


def connect_as(server, name, folder, port, server_name, protocols=()):
    """Return a connection with the certificate of a service, as its own proxy could open it."""
    leaf, pair = server.get(f"agent/connect/ca/leaf/{name}"), folder / f"{name}.pem"
    pair.write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(pair)
    context.set_alpn_protocols(protocols)
    connection = http.client.HTTPConnection("127.0.0.1", port)
    plain = socket.create_connection(("127.0.0.1", port), timeout=30)
    connection.sock = context.wrap_socket(plain, server_hostname=server_name)
    return connection


def call_as(server, name, folder, port, server_name, path="/", headers=None, protocols=()):
    """Return the status of a request over such a connection; 0 for none."""
    try:
        with closing(connect_as(server, name, folder, port, server_name, protocols)) as connection:
            connection.request("GET", path, headers=headers or {})
            return connection.getresponse().status
    except OSError:
        return 0


@contextmanager
def held_response(port, service):
    """Yield a response whose body is still to come."""
    until(lambda: answers(port, 5) == {service.name: 5})
    service.release.clear()
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        connection.request("GET", "/held")
        try:
            yield connection.getresponse()
        finally:
            service.release.set()


def count_results(port, seconds):
    """Call a port for a while, each time with a new connection."""
    results, end = Counter(), time.monotonic() + seconds
    while time.monotonic() < end:
        results[call(port)] += 1
    return results


def trust_domain(server):
    return server.get("connect/ca/roots")["TrustDomain"]


def claim_to_be(importer, name):
    """Return the headers by which a gateway would name a service of the peer."""
    value = f'Hash=0;Cert="";URI=spiffe://{trust_domain(importer)}/ns/default/dc/dc1/svc/{name}'
    return {RELAYED_CALLER_HEADER: value, CLIENT_CERTIFICATE: value}


def test_each_request_follows_the_router(ports):
    until(lambda: call(ports["api"], "/") == (200, "api"))
    assert call(ports["api"], "/old/page") == (200, "admin")


def test_each_request_follows_a_splitter_among_several_services(ports):
    until(lambda: call(ports["mixed"])[0] == 200 and answers(ports["mixed"], 40).keys() == {"mixed", "admin"})


def test_the_intentions_of_the_target_decide_about_the_rewritten_request(ports):
    assert [call(ports["api"], path)[0] for path in ("/admin/secret", "/old/secret")] == [403, 403]


@pytest.mark.usefixtures("from_lictor")
@pytest.mark.parametrize(
    ("key", "field", "value"),
    [
        ("source.trustDomain", "Values", "{peer}"),
        ("source.trustDomain", "NotValues", "cluster.local"),
        ("source.namespace", "NotValues", "default"),
        ("source.principal", "Values", "*"),
    ],
)
def test_a_workload_policy_sees_the_peer_as_the_caller(exporter, importer, ports, key, field, value):
    condition = {"Key": key, field: [value.format(peer=trust_domain(importer))]}
    denial = {"Action": "deny", "Rules": [{"Sources": [{"Conditions": [condition]}]}]}
    until(lambda: call(ports["api"], "/admin") == (200, "admin"))
    exporter.server.write_entry("workload-policy", "local", Selector={"Services": ["admin"]}, Authorization=denial)
    try:
        until(lambda: call(ports["api"], "/admin")[0] == 403)
    finally:
        exporter.server.call("DELETE", "config/workload-policy/local")
    until(lambda: call(ports["api"], "/admin") == (200, "admin"))


def test_a_route_leads_through_a_terminating_gateway(from_lictor, ports):
    until(lambda: call(ports["api"], "/ext") == (200, "legacy"))


def test_the_service_finds_the_actual_caller_first(exporter, importer, ports):
    forged = {CLIENT_CERTIFICATE: claim_to_be(importer, "root")[CLIENT_CERTIFICATE]}
    assert call(ports["api"], "/admin", **forged) == (200, "admin")
    headers = exporter.services["admin"].headers
    uri = headers[CLIENT_CERTIFICATE].split(",")[0].rpartition("URI=")[2]
    assert uri == f"spiffe://{trust_domain(importer)}/ns/default/dc/dc1/svc/web"
    assert RELAYED_CALLER_HEADER not in headers


def test_a_pooled_connection_follows_a_first_router(exporter, ports):
    until(lambda: call(ports["late"], "/admin") == (200, "late"))
    exporter.server.write_entry("service-router", "late", Routes=[route("/admin", "admin")])
    try:
        until(lambda: answers(ports["late"], 5, "/admin") == {"admin": 5})
    finally:
        exporter.server.call("DELETE", "config/service-router/late")
    until(lambda: answers(ports["late"], 5, "/admin") == {"late": 5})


@pytest.mark.usefixtures("from_lictor")
def test_no_call_fails_while_a_service_gets_its_first_router_and_loses_it(exporter, importer, ports, tmp_path):
    far, results = exporter.server, Counter()
    past_routes = f"late.default.far.internal.{trust_domain(far)}"

    def call_past_routes():
        return call_as(importer, "web", tmp_path, exporter.gateway_port, past_routes)

    def call_until(condition):
        until(lambda: results.update([call(ports["late"]) for _ in range(20)]) or condition(), 60, interval=0)

    def is_relayed():
        return "x-routed" in exporter.services["late"].headers

    until(lambda: call(ports["late"]) == (200, "late") and call_past_routes() == 200)
    far.write_entry("service-router", "late", Routes=[route("/", "late", RequestHeaders={"Set": {"x-routed": "yes"}})])
    try:
        call_until(lambda: call_past_routes() in (0, 403))
        call_until(is_relayed)
    finally:
        far.call("DELETE", "config/service-router/late")
    end = time.monotonic() + OVERLAP + 2
    call_until(lambda: time.monotonic() > end and not is_relayed())
    assert results.keys() == {(200, "late")}


LEADING_TO_NEXT = {
    "service-router": {"Routes": [route("/", "next")]},
    "service-resolver": {"Redirect": {"Service": "next"}},
}


@pytest.mark.parametrize("kind", LEADING_TO_NEXT)
def test_streams_and_idle_connections_outlive_the_entry_that_has_routed_them(exporter, importer, ports, tmp_path, kind):
    far, port, target = exporter.server, ports["late"], exporter.services["next"]
    far.write_entry(kind, "late", **LEADING_TO_NEXT[kind])
    server_name = f"late.default.default.dc1.external.{trust_domain(far)}"
    with (
        held_response(port, target) as response,
        closing(connect_as(importer, "web", tmp_path, exporter.gateway_port, server_name)) as idle,
    ):
        far.call("DELETE", f"config/{kind}/late")
        assert count_results(port, OVERLAP + 3).keys() <= {(200, "next"), (200, "late")}
        target.release.set()
        assert response.read() == b"next"
        idle.request("GET", "/")
        assert idle.getresponse().read() == b"late"


@pytest.mark.usefixtures("from_lictor")
@pytest.mark.parametrize("ending", ["export", "intention"])
def test_a_stream_that_has_outlived_its_route_ends_with_its_right(exporter, ports, ending):
    far = exporter.server
    far.write_entry("service-router", "late", **LEADING_TO_NEXT["service-router"])
    with held_response(ports["late"], exporter.services["next"]) as response:
        far.call("DELETE", "config/service-router/late")
        count_results(ports["late"], OVERLAP + 2)
        if ending == "export":
            export(far, *(name for name in EXPORTED if name != "late"))
        else:
            far.call("DELETE", "config/service-intentions/next")
        try:
            with pytest.raises(http.client.IncompleteRead):
                response.read()
        finally:
            export(far, *EXPORTED)
            far.write_entry("service-intentions", "next", Sources=[allow("web")])
    until(lambda: call(ports["late"]) == (200, "late"))


@pytest.mark.usefixtures("from_lictor")
@pytest.mark.parametrize(("name", "other"), [("late", "next"), ("db", "replica")])
def test_no_call_fails_while_a_redirect_comes_and_goes(exporter, ports, name, other):
    far, port = exporter.server, ports[name]
    with held_response(port, exporter.services[name]) as response:
        far.write_entry("service-resolver", name, Redirect={"Service": other})
        try:
            results = count_results(port, OVERLAP + 3)
            exporter.services[name].release.set()
            assert response.read() == name.encode() and call(port) == (200, other)
        finally:
            far.call("DELETE", f"config/service-resolver/{name}")
    results += count_results(port, 3)
    assert results.keys() == {(200, name), (200, other)}
    until(lambda: call(port) == (200, name))


@pytest.mark.usefixtures("ports")
def test_no_caller_gains_rights_by_headers(exporter, importer, tmp_path):
    far, gateway, domain = exporter.server, exporter.gateway_port, trust_domain(exporter.server)
    relayed, direct = f"api.default.default.dc1.external.{domain}", f"admin.default.far.internal.{domain}"
    assert call_as(importer, "root", tmp_path, gateway, relayed, "/admin/secret") == 200
    assert call_as(far, "local", tmp_path, gateway, direct, "/admin/secret") == 200
    claims = claim_to_be(importer, "root")
    for headers in (claims, *({name: value} for name, value in claims.items())):
        for server, name in (importer, "web"), (importer, "other"), (far, "other"), (far, "edge"):
            for server_name in (relayed, direct, f"Relay~{direct}"):
                status = call_as(server, name, tmp_path, gateway, server_name, "/admin/secret", headers)
                assert status in (0, 403), (name, server_name, headers)


@pytest.mark.usefixtures("ports")
@pytest.mark.parametrize("service", ["api", "admin"])
def test_a_peer_cannot_bypass_the_routes(exporter, importer, tmp_path, service):
    server_name = f"{service}.default.far.internal.{trust_domain(exporter.server)}"
    assert call_as(importer, "web", tmp_path, exporter.gateway_port, server_name) in (0, 403)


@pytest.mark.usefixtures("from_lictor", "ports")
def test_a_further_port_leads_a_peer_past_no_route(exporter, importer, tmp_path):
    far, further = exporter.server, Service("metrics")
    exporter.mesh.callback(further.shutdown)
    numbers = {"main": exporter.services["late"].server_port, "metrics": further.server_port}
    named = [{"Name": name, "Port": number, "Default": name == "main"} for name, number in numbers.items()]
    far.write_entry("service-router", "ported", Routes=[route("/admin", "admin")])
    far.write_entry("service-intentions", "ported", Sources=[allow("web")])
    exporter.mesh.service("ported", Port=0, Ports=named)
    export(far, *EXPORTED, "ported")

    def call_port(port, protocol):
        server_name = f"ported.default.default.dc1.external.{trust_domain(far)}"
        return call_as(importer, "web", tmp_path, port, server_name, "/admin/secret", protocols=[protocol])

    try:
        until(lambda: call_port(exporter.gateway_port, "lictor-port/metrics") == 200)
        until(lambda: call_port(exporter.gateway_port, "lictor-port/main") == 403)
        sidecar = far.get("agent/service/ported-sidecar-proxy")["Port"]
        assert [call_port(sidecar, f"lictor-port/{name}") for name in numbers] == [0, 200]
    finally:
        export(far, *EXPORTED)


@pytest.mark.usefixtures("from_lictor", "ports")
def test_no_call_to_a_further_port_fails_while_a_redirect_changes(exporter, importer, tmp_path):
    if importer.program != LabAgent.program:
        pytest.skip("Consul 1.16 has no named ports")
    far, (port,), results = exporter.server, free_ports(1), Counter()
    for name in ("one", "two", "three"):
        further = Service(name)
        exporter.mesh.callback(further.shutdown)
        main = {"Name": "main", "Port": exporter.services["late"].server_port, "Default": True}
        far.write_entry("service-intentions", name, Sources=[allow("stats")])
        exporter.mesh.service(name, Port=0, Ports=[main, {"Name": "metrics", "Port": further.server_port}])
    export(far, *EXPORTED, "one")
    upstream = {"DestinationName": "one", "DestinationPeer": "far", "DestinationPort": "metrics", "LocalBindPort": port}

    def call_until_answer_from(name):
        until(lambda: results.update([call(port) for _ in range(20)]) or call(port) == (200, name), interval=0)

    try:
        with Mesh(importer, tmp_path / "mesh") as mesh:
            mesh.service("stats", proxy={"Upstreams": [upstream]})
            until(lambda: call(port) == (200, "one"))
            for name in ("two", "three"):
                far.write_entry("service-resolver", "one", Redirect={"Service": name})
                call_until_answer_from(name)
            far.call("DELETE", "config/service-resolver/one")
            call_until_answer_from("one")
        assert {status for status, _ in results} == {200}
    finally:
        export(far, *EXPORTED)


@pytest.mark.usefixtures("from_lictor", "ports")
def test_a_further_port_behind_a_terminating_gateway_is_not_routed(exporter, importer, tmp_path):
    if importer.program != LabAgent.program:
        pytest.skip("Consul 1.16 has no named ports")
    far, main, further = exporter.server, Service("main"), Service("metrics")
    for service in (main, further):
        exporter.mesh.callback(service.shutdown)
    named = [{"Name": item.name, "Port": item.server_port, "Default": item is main} for item in (main, further)]
    far.put("agent/service/register", {"Name": "outside", "Ports": named})
    far.write_entry("terminating-gateway", "exit", Services=[{"Name": "legacy"}, {"Name": "outside"}])
    far.write_entry("service-router", "outside", Routes=[route("/admin", "admin")])
    far.write_entry("service-intentions", "outside", Sources=[allow("root")])
    export(far, *EXPORTED, "outside")
    default_port, further_port = free_ports(2)
    upstream = {"DestinationName": "outside", "DestinationPeer": "far", "LocalBindPort": default_port}
    upstreams = [upstream, upstream | {"DestinationPort": "metrics", "LocalBindPort": further_port}]

    def call_past_routes(caller, port_name):
        server_name = f"outside.default.default.dc1.external.{trust_domain(far)}"
        gateway = far.get("agent/service/exit")["Port"]
        return call_as(importer, caller, tmp_path, gateway, server_name, protocols=[f"lictor-port/{port_name}"])

    try:
        with Mesh(importer, tmp_path / "mesh") as mesh:
            mesh.service("root", proxy={"Upstreams": upstreams})
            until(lambda: call(further_port, "/admin") == (200, "metrics"))
            until(lambda: [call(default_port, path) for path in ("/", "/admin")] == [(200, "main"), (200, "admin")])
        assert [call_past_routes(caller, "metrics") for caller in ("root", "web")] == [200, 403]
        assert call_past_routes("root", "main") == 0
    finally:
        export(far, *EXPORTED)


@pytest.mark.usefixtures("from_lictor")
def test_a_route_cannot_name_another_caller(exporter, importer, ports):
    headers = {"Set": claim_to_be(importer, "root")}
    exporter.server.write_entry("service-router", "late", Routes=[route("/admin", "admin", RequestHeaders=headers)])
    try:
        until(lambda: call(ports["late"], "/admin") == (200, "admin"))
        assert call(ports["late"], "/admin/secret")[0] == 403
        assert exporter.services["admin"].headers[CLIENT_CERTIFICATE].endswith("/svc/web")
    finally:
        exporter.server.call("DELETE", "config/service-router/late")


@pytest.mark.usefixtures("ports")
def test_a_gateway_without_permission_for_the_mesh_serves_no_routed_service(exporter, importer, tmp_path):
    """It shares its agent with one that has the identity of gateways."""
    reads = "".join(f'{kind}_prefix "" {{ policy = "read" }}\n' for kind in ("service", "node", "agent"))
    token = exporter.server.create_token(reads + 'mesh = "read"\nservice "weak" { policy = "write" }')
    domain, port = trust_domain(exporter.server), start_gateway(exporter.mesh, "mesh-gateway", "weak", token)
    try:
        if exporter.server.program == LabAgent.program:
            until(
                lambda: call_as(importer, "web", tmp_path, port, f"late.default.default.dc1.external.{domain}") == 200
            )
        assert call_as(importer, "web", tmp_path, port, f"api.default.default.dc1.external.{domain}") == 0
    finally:
        exporter.server.put("agent/service/deregister/weak")


@pytest.mark.usefixtures("from_lictor")
def test_a_wildcard_exports_a_name_that_has_only_a_splitter(exporter, importer):
    exporter.server.write_entry("service-splitter", "virtual", Splits=[{"Service": "late", "Weight": 100}])
    export(exporter.server, "*")
    try:
        until(lambda: importer.get("health/connect/virtual?peer=far"))
    finally:
        export(exporter.server, *EXPORTED)


@pytest.mark.usefixtures("from_lictor", "ports")
def test_a_gateway_routes_only_while_it_has_permission_for_the_mesh(exporter, importer, tmp_path):
    far = exporter.server
    rules = "".join(f'{kind}_prefix "" {{ policy = "read" }}\n' for kind in ("service", "node", "agent"))
    rules += 'service "demoted" { policy = "write" }\n'
    token = far.create_token(rules + 'mesh = "write"')
    (policy,) = far.get("acl/token/self", token)["Policies"]
    port = start_gateway(exporter.mesh, "mesh-gateway", "demoted", token)

    def call_service(name):
        return call_as(importer, "web", tmp_path, port, f"{name}.default.default.dc1.external.{trust_domain(far)}")

    try:
        until(lambda: call_service("api") == 200)
        far.put(f"acl/policy/{policy['ID']}", policy | {"Rules": rules + 'mesh = "read"'})
        until(lambda: call_service("api") == 0, 40)
        assert call_service("late") == 200
        explained = far.get("internal/ui/explain?source=web&source-peer=dc1&destination=api")
        (finding,) = (item for item in explained["Findings"] if item["Kind"] == "gateway-cannot-relay")
        assert finding["Level"] == "partial" and "gateway demoted" in finding["Text"]
        far.put(f"acl/policy/{policy['ID']}", policy | {"Rules": rules + 'mesh = "write"'})
        until(lambda: call_service("api") == 200, 40)
    finally:
        far.put("agent/service/deregister/demoted")


def is_connected(admin_port):
    return "connected_state: 1" in ask(admin_port, "/stats?filter=control_plane")[1]


def test_a_move_goes_on_after_a_restart_of_the_agent(tmp_path):
    """A gateway keeps the streams of a deleted router, and a sidecar the direct calls from before a first one."""
    with Lab(LICTOR, tmp_path / "far") as lab, Lab(LICTOR, tmp_path / "near") as other:
        far, near, (port,) = lab.start_server(datacenter="far"), other.start_server(), free_ports(1)
        establish_peering(near, far)
        far.write_entry("proxy-defaults", "global", Config={"protocol": "http", "local_request_timeout_ms": 0})
        far.write_entry("service-router", "api", Routes=[route("/", "next", RequestTimeout="1m")])
        export(far, "api", "late")
        called, callers = (lab.enter_context(Mesh(agent, agent.folder / "mesh")) for agent in (far, near))
        services = {name: called.service(name) for name in ("api", "next", "late")}
        for name in services:
            far.put(f"agent/check/pass/{name}-proxy-up")  # Only a reported status outlives a restart.
        gateway = start_gateway(called, "mesh-gateway", "edge")
        upstream = {"DestinationName": "api", "DestinationPeer": "far", "LocalBindPort": port}
        callers.service("web", proxy={"Upstreams": [upstream]})
        until(lambda: call(port) == (200, "next"))
        past_routes = near, "web", tmp_path, gateway, f"late.default.far.internal.{trust_domain(far)}"
        until(lambda: call_as(*past_routes) == 200)

        with held_response(port, services["next"]) as response:
            far.call("DELETE", "config/service-router/api")
            far.write_entry("service-router", "late", Routes=[route("/admin", "next")])
            until(lambda: call(port) == (200, "api"))
            far.stop()
            far.start()
            far.ready()
            until(lambda: all(is_connected(called.admin[name]) for name in ("edge", "late")))
            assert count_results(port, 3).keys() == {(200, "api")}
            assert call_as(*past_routes) == 200
            services["next"].release.set()
            assert response.read() == b"next"
        until(lambda: call_as(*past_routes) in (0, 403), 60)
