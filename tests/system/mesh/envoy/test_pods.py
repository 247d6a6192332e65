"""A Pod's Envoy makes the kubelet's requests, takes calls at every port, and recognizes HTTP."""

import asyncio
import contextlib
import http.client
import socket
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from msgspec.structs import replace

from mesh.envoy import detection
from mesh.envoy.translate import translate_snapshot
from mesh.requests import WeightedCluster
from mesh.snapshot.dependencies import Identity
from mesh.snapshot.parts import Cluster, Endpoint, FilterChain, Listener, TcpProxy
from tests.mesh.envoy.apps import HOST, Collector, TcpApp, envoy_binary
from tests.mesh.envoy.fields import unknown_fields
from tests.support.process import free_ports

pytestmark = [pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")]


class Program(ThreadingHTTPServer):
    """Answers each path as `responses` say, and notes its requests."""

    def __init__(self, context=None):
        super().__init__((HOST, 0), Handler)
        self.port, self.responses, self.requests = self.server_port, {}, []
        if context is not None:
            self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def stop(self):
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append((self.path, self.headers))
        status, location = self.server.responses.get(self.path, (404, None))
        self.send_response(status)
        if location:
            self.send_header("Location", location)
        self.end_headers()
        self.wfile.write(b"secret")

    def log_message(self, *_):
        pass


async def make_context(stand, protocol):
    leaf, path = await stand.answer(Identity("shop")), stand.folder / "shop.pem"
    path.write_text(leaf.certificate + leaf.private_key)
    context = ssl.SSLContext(protocol)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(path)
    return context


def request(port, path="/", method="GET", headers=()):
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=60)) as connection:
        try:
            connection.request(method, path, headers=dict(headers))
            response = connection.getresponse()
        except OSError:
            return None
        assert response.read() == b""
        return response.status


async def test_a_probe_ends_as_the_kubelet_would_and_reveals_only_its_status(stand):
    plain, secure = Program(), Program(await make_context(stand, ssl.PROTOCOL_TLS_SERVER))
    stand.apps["secure"] = secure
    port, tls_port, deaf_port, closed = free_ports(4)
    paths = [
        {"ListenerPort": port, "LocalPathPort": plain.port, "Path": "/a/b", "Protocol": "probe"},
        {"ListenerPort": tls_port, "LocalPathPort": secure.port, "Path": '/"]]', "Protocol": "probe-https"},
        {"ListenerPort": deaf_port, "LocalPathPort": closed, "Path": "/", "Protocol": "probe"},
    ]
    await stand.add("web", plain, Expose={"Paths": paths})
    secure.responses = {'/"]]': (204, None), "/end": (202, None)}
    await stand.until(lambda: (request(tls_port), request(port), request(deaf_port)), (204, 404, 503).__eq__)

    plain.responses = dict.fromkeys(("/end?x=1", "/a/end", "/a/b?y", "/"), (201, None))
    for location, expected in {
        "/end?x=1#part": 201,
        "end": 201,
        "./../a/end": 201,
        "..": 201,
        "?y": 201,
        f"//{HOST}:{plain.port}": 201,
        f"https://{HOST}:{secure.port}/end": 202,
        "/missing": 404,
        f"http://{HOST}:{closed}/": 503,
        f"http://{HOST}:{port}/": 502,
        "/a/b": 508,
        "https://elsewhere.invalid/": 200,
        None: 200,
    }.items():
        plain.responses["/a/b"] = 302, location
        assert request(port) == expected, location

    forged = {"X-Own": "1", "X-Envoy-Original-Dst-Host": f"{HOST}:{secure.port}", "X-Forwarded-Client-Cert": "me"}
    assert request(port, "/admin?y", headers=forged) == 201
    path, headers = plain.requests[-1]
    assert (path, headers["Host"], headers["X-Own"]) == ("/a/b?y", f"{HOST}:{plain.port}", "1")
    assert "X-Forwarded-For" not in headers and "X-Forwarded-Client-Cert" not in headers
    assert request(port, method="POST") == 405
    assert request(deaf_port, headers={"User-Agent": "kube-lifecycle/1.34"}) == 307


def exchange(context, port, server_name, data=b""):
    """Return the first line after sending data, or all of a response."""
    try:
        with context.wrap_socket(socket.create_connection((HOST, port), 60), server_hostname=server_name) as connection:
            connection.sendall(data)
            with connection.makefile("rb") as file:
                return file.read() if data else file.readline()
    except OSError:
        return b""


async def test_the_server_name_chooses_any_port_and_evades_no_rule(stand):
    web, other, guarded = TcpApp("web"), TcpApp("other"), TcpApp("guarded")
    stand.apps |= {"other": other, "guarded": guarded}
    denial = {"Action": "deny", "Ports": [str(guarded.port)], "Rules": [{}]}
    await stand.write(Kind="workload-policy", Name="deny", Authorization=denial)
    port = await stand.add("web", web, Config={"pod_address": {"undeclared_ports": [web.port]}})
    context = await make_context(stand, ssl.PROTOCOL_TLS_CLIENT)
    await stand.until(lambda: exchange(context, port, str(web.port)), b"web\n".__eq__)
    assert exchange(context, port, str(other.port)) == b"other\n"
    assert exchange(context, port, str(guarded.port)) == exchange(context, port, str(port)) == b""
    for name in (f"0{guarded.port}", f"+{guarded.port}", str(guarded.port + 65536), "any-port.invalid"):
        assert exchange(context, port, name) == b"web\n", "like any unknown name"


async def test_a_recognized_request_and_its_last_response_pass_unchanged(stand):
    program = Program()
    program.responses["/"] = 200, None
    port = await stand.add("web", program, Config={"pod_address": {"undeclared_ports": [program.port]}})
    context = await make_context(stand, ssl.PROTOCOL_TLS_CLIENT)
    data = b"GET / HTTP/1.1\r\nHost: web\r\nSOAPAction: x\r\nConnection: close\r\n\r\n"
    response = await stand.until(lambda: exchange(context, port, "web", data), bool)
    assert b"secret" in response and b"Server: BaseHTTP" in response and b"envoy" not in response
    assert list(program.requests[-1][1]) == ["Host", "SOAPAction", "x-forwarded-proto"]
    assert "http.detected.downstream_rq_2xx: 1" in stand.stats("web-sidecar-proxy", "detected")


def send_and_half_close(context, port, data):
    """Send data and the end of the stream together, as a caller's proxy does. Returns the socket."""
    connection = socket.create_connection((HOST, port), 60)
    secure = context.wrap_socket(connection, server_hostname="web")
    secure.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
    secure.sendall(data)
    secure.shutdown(socket.SHUT_WR)
    return secure


@pytest.mark.skipif(not hasattr(socket, "TCP_CORK"), reason="needs Linux")
async def test_a_connection_that_is_closed_at_once_keeps_its_data(stand):
    program = Collector()
    port = await stand.add("web", program, Config={"pod_address": {"undeclared_ports": [program.port]}})
    context = await make_context(stand, ssl.PROTOCOL_TLS_CLIENT)

    def is_reached():
        with contextlib.suppress(OSError), send_and_half_close(context, port, b"") as connection:
            connection.recv(1)
        return bool(program.messages)

    await stand.until(is_reached, bool)
    messages = [b"load 1 1700000000\n", b"no line end", b"G", b"GET / HT", b"\0" * 300_000] * 20
    with contextlib.ExitStack() as stack:
        for message in messages:
            stack.enter_context(send_and_half_close(context, port, message))
            await asyncio.sleep(0.01)
        await stand.until(lambda: sorted(filter(None, program.messages)), sorted(messages).__eq__)


def send_late(context, port, data):
    """Return the response to data that comes after the proxy has stopped waiting for a first request."""
    with context.wrap_socket(socket.create_connection((HOST, port), 60), server_hostname="web") as connection:
        time.sleep(3 * detection.TIMEOUT)
        connection.sendall(data)
        return connection.recv(1000)


@pytest.mark.parametrize("is_own", [True, False])
async def test_no_request_to_an_undeclared_port_gets_past_a_plugin(stand, is_own):
    script = 'function envoy_on_request(request) request:respond({[":status"] = "418"}, "") end'
    program, plugins = Program(), [{"Name": "lictor/plugin", "Arguments": {"Lua": script}}]
    if not is_own:
        await stand.write(Kind="workload-policy", Name="all", EnvoyExtensions=plugins)
    config = {"pod_address": {"undeclared_ports": [program.port]}}
    port = await stand.add("web", program, Config=config, EnvoyExtensions=plugins if is_own else None)
    context = await make_context(stand, ssl.PROTOCOL_TLS_CLIENT)
    data = b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n"
    assert b" 418 " in await stand.until(lambda: exchange(context, port, "web", data), bool)
    assert b" 418 " in send_late(context, port, data)
    for disguised in (b"GET / HTTP/1.0\r\n\r\n", b"\r\n" + data):
        assert b" 418 " in exchange(context, port, "web", disguised)
    assert not program.requests and not stand.plane.refused


@pytest.mark.parametrize(("is_own", "expected"), [(True, False), (False, True)])
async def test_only_a_plugin_for_many_services_lets_tls_pass_at_an_undeclared_port(stand, is_own, expected):
    plugins = [{"Name": "lictor/plugin", "Arguments": {"Lua": "function envoy_on_request() end"}}]
    if not is_own:
        await stand.write(Kind="workload-policy", Name="all", EnvoyExtensions=plugins)
    program = TcpApp("web")
    config = {"pod_address": {"undeclared_ports": [program.port]}}
    port = await stand.add("web", program, Config=config, EnvoyExtensions=plugins if is_own else None)
    context, hello = await make_context(stand, ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), hello).do_handshake()
    await stand.until(lambda: exchange(context, port, "web", b"?\r\n\r\n"), lambda response: b" 400 " in response)
    with context.wrap_socket(socket.create_connection((HOST, port), 60), server_hostname="web") as connection:
        await asyncio.sleep(3 * detection.TIMEOUT)
        connection.sendall(hello.read())
        assert connection.recv(1000).startswith(b"web\n") == expected


@pytest.mark.parametrize("has_match", [False, True])
async def test_a_plugin_for_a_pod_sees_the_requests_to_ports_of_no_service(stand, has_match):
    script = 'function envoy_on_response(response) response:headers():add("x-plugin", "seen") end'
    other = stand.apps["other"] = Program()
    other.responses["/"] = 200, None
    web = TcpApp("web")
    match = [{"Ports": [other.port]}] if has_match else None
    plugins = [{"Name": "lictor/plugin", "Arguments": {"Lua": script, "ReadsOtherPorts": True, "Match": match}}]
    await stand.write(Kind="workload-policy", Name="pod", EnvoyExtensions=plugins)
    port = await stand.add("web", web, Config={"pod_address": {"non_http_ports": [web.port]}})
    context = await make_context(stand, ssl.PROTOCOL_TLS_CLIENT)
    data = b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n"
    response = await stand.until(lambda: exchange(context, port, str(other.port), data), bool)
    assert b"x-plugin: seen" in response.lower() and b"secret" in response
    assert exchange(context, port, "web") == b"web\n"


async def test_the_tables_lead_each_of_many_addresses_to_the_chain_of_its_service(stand):
    """The listener is reached at every address of the loopback network, and each chain leads to another program."""
    await stand.add("client")
    (port,) = free_ports(1)
    apps = {name: TcpApp(name) for name in ("web", "db", "unknown")}
    stand.apps |= apps
    clusters = [Cluster(name, "", "static", (Endpoint(HOST, app.port),)) for name, app in apps.items()]
    web, db, default = (FilterChain(TcpProxy((WeightedCluster(name),)), name) for name in apps)
    chains = replace(web, pods="web"), replace(db, pods="db")
    listener = Listener("outbound", "0.0.0.0", port, "outbound", chains, default, redirected=True, finds_pods=True)
    pods = {
        "web": tuple(Endpoint(f"127.1.{number // 20}.{number % 20 * 10 + 1}", 1) for number in range(2000)),
        "db": (Endpoint("127.2.0.1", 1), Endpoint("127.1.0.12", 1), Endpoint("fd00:0::a", 1)),
    }
    snapshot = await stand.compose(stand.proxies["client-sidecar-proxy"])
    snapshot = replace(snapshot, listeners=(listener,), clusters=tuple(clusters), endpoints=pods)
    stand.plane.set("client-sidecar-proxy", translate_snapshot(snapshot))
    assert not unknown_fields(translate_snapshot(snapshot, lambda _: None, "1.23.0"), (1, 23))

    def greet(*addresses):
        try:
            with contextlib.ExitStack() as stack:
                connections = [stack.enter_context(socket.create_connection((item, port), 60)) for item in addresses]
                return [connection.recv(99).decode().strip() for connection in connections]
        except OSError:
            return []

    dialed = "127.1.1.11", "127.1.99.191", "127.1.0.12", "127.2.0.1", "127.2.0.11", "127.1.1.13"
    await stand.until(lambda: greet(*dialed), ["web", "web", "db", "db", "unknown", "unknown"].__eq__)
    moved = replace(snapshot, endpoints={**pods, "db": (Endpoint("127.2.0.11", 1),)})
    stand.plane.set("client-sidecar-proxy", translate_snapshot(moved))
    await stand.until(lambda: greet("127.2.0.1", "127.2.0.11"), ["unknown", "db"].__eq__)
