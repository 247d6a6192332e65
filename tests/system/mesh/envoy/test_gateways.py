"""Real requests through gateways: into the mesh, out of it, and past its border."""

import http.client
import json
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

import grpc

from mesh.snapshot.dependencies import Identity
from tests.mesh.envoy.apps import HOST, HttpApp, TcpApp, ask, envoy_binary, greet, listens
from tests.mesh.envoy.stand import Stand
from tests.mesh.snapshot.world import TAIL
from tests.support.process import free_ports

pytestmark = [pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")]


async def test_external_callers_reach_services_by_host(stand: Stand) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await stand.write(Kind="service-defaults", Name="db", Protocol="tcp")
    plain, secure, bytes_, public = free_ports(4)
    changes = {"RequestHeaders": {"Set": {"x-by": "ingress"}}}
    services = [{"Name": "web", "Hosts": ["web.example"], **changes}, {"Name": "alt"}]
    listeners = [
        {"Port": plain, "Protocol": "http", "Services": services},
        {"Port": secure, "Protocol": "http", "Services": services, "TLS": {"Enabled": True}},
        {"Port": bytes_, "Protocol": "tcp", "Services": [{"Name": "db"}]},
    ]
    await stand.write(Kind="ingress-gateway", Name="ingress", Listeners=listeners)
    await stand.add("web", HttpApp("web"))
    await stand.add("alt", HttpApp("alt"))
    await stand.add("db", TcpApp("db"))
    await stand.start("ingress", "ingress-gateway", public, {})
    found = await stand.until(lambda: ask(plain, Host="web.example"), lambda one: one.status == 200)
    assert (found.sender, found.headers["x-by"]) == ("web", "ingress")
    assert "svc/ingress" in found.headers["x-forwarded-client-cert"]
    await stand.until(lambda: ask(plain, Host="alt.ingress.consul:8080"), lambda one: one.sender == "alt")
    assert ask(plain, Host="other.example").status == 404
    await stand.until(lambda: greet(bytes_), lambda one: one == "db echo")

    context = ssl.create_default_context(cadata=stand.root)

    def securely(host: str) -> int:
        connection = http.client.HTTPSConnection(HOST, secure, context=context, timeout=20)
        connection._create_connection = lambda address, *more: __import__("socket").create_connection(  # type: ignore[attr-defined]
            (HOST, secure), *more
        )
        connection.host = host
        try:
            connection.request("GET", "/", headers={"Host": host})
            return connection.getresponse().status
        except ssl.SSLCertVerificationError:
            return -1
        except OSError:
            return 0
        finally:
            connection.close()

    await stand.until(lambda: securely("web.example"), lambda status: status == 200)
    assert (securely("alt.ingress.dc1.consul"), securely("strange.example")) == (200, -1)
    assert not stand.plane.refused


async def test_an_api_gateway_reads_certificates_from_its_files(stand: Stand, tmp_path: Path) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    own = await stand.answer(Identity("shop", ("shop.example",)))
    (tmp_path / "tls.crt").write_text(own.certificate)
    (tmp_path / "tls.key").write_text(own.private_key)
    paths = {"Certificate": f"{tmp_path}/tls.crt", "PrivateKey": f"{tmp_path}/tls.key"}
    await stand.write(Kind="file-system-certificate", Name="shop", **paths)
    secure, public = free_ports(2)
    tls = {"Certificates": [{"Kind": "file-system-certificate", "Name": "shop"}]}
    listeners = [{"Name": "web", "Port": secure, "Protocol": "http", "TLS": tls}]
    await stand.write(Kind="api-gateway", Name="edge", Listeners=listeners)
    rules = [{"Services": [{"Name": "web"}]}]
    await stand.write(Kind="http-route", Name="shop", Parents=[{"Name": "edge"}], Rules=rules)
    await stand.bind()
    await stand.add("web", HttpApp("web"))
    await stand.start("edge", "api-gateway", public, {})
    context = ssl.create_default_context(cadata=stand.root)
    context.check_hostname = False

    def securely() -> int:
        connection = http.client.HTTPSConnection(HOST, secure, context=context, timeout=20)
        try:
            connection.request("GET", "/")
            return connection.getresponse().status
        except OSError:
            return 0
        finally:
            connection.close()

    await stand.until(securely, lambda status: status == 200)
    assert not stand.plane.refused


async def test_an_api_gateway_routes_requests(stand: Stand) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await stand.write(Kind="service-defaults", Name="db", Protocol="tcp")
    secure, bytes_, public = free_ports(3)
    own = await stand.answer(Identity("shop", ("shop.example",)))
    await stand.write(Kind="inline-certificate", Name="shop", Certificate=own.certificate, PrivateKey=own.private_key)
    tls = {"Certificates": [{"Name": "shop"}]}
    listeners = [
        {"Name": "web", "Port": secure, "Protocol": "http", "TLS": tls, "MaxRequestHeadersKB": 2},
        {"Name": "db", "Port": bytes_, "Protocol": "tcp"},
    ]
    await stand.write(Kind="api-gateway", Name="edge", Listeners=listeners)
    alt = {
        "Matches": [{"Path": {"Match": "prefix", "Value": "/alt"}}],
        "Filters": {"URLRewrite": {"Path": "/new"}, "Headers": [{"Set": {"x-by": "edge"}}]},
        "Services": [{"Name": "alt"}],
    }
    parents = [{"Name": "edge"}]
    await stand.write(Kind="http-route", Name="shop", Parents=parents, Rules=[{"Services": [{"Name": "web"}]}, alt])
    await stand.write(Kind="tcp-route", Name="db", Parents=parents, Services=[{"Name": "db"}])
    await stand.bind()
    await stand.add("web", HttpApp("web"))
    await stand.add("alt", HttpApp("alt"))
    await stand.add("db", TcpApp("db"))
    await stand.start("edge", "api-gateway", public, {})
    await stand.until(lambda: greet(bytes_), lambda one: one == "db echo")
    context = ssl.create_default_context(cadata=stand.root)
    context.check_hostname = False

    def securely(path: str) -> tuple[int, dict[str, Any]]:
        connection = http.client.HTTPSConnection(HOST, secure, context=context, timeout=20)
        try:
            connection.request("GET", path)
            reply = connection.getresponse()
            return reply.status, json.loads(reply.read()) if reply.status == 200 else {}
        except OSError:
            return 0, {}
        finally:
            connection.close()

    _, answer = await stand.until(lambda: securely("/x"), lambda found: found[0] == 200)
    assert (answer["from"], answer["path"]) == ("web", "/x")
    _, answer = securely("/alt/1")
    assert (answer["from"], answer["path"], answer["headers"]["x-by"]) == ("alt", "/new/1", "edge")
    assert (securely("/" + "x" * 1000)[0], securely("/" + "x" * 3000)[0]) == (200, 431)
    assert not stand.plane.refused


@pytest.mark.parametrize("protocol", ["http", "http2"])
async def test_an_api_gateway_has_a_certificate_of_its_own(stand: Stand, protocol: str) -> None:
    """Clients may choose HTTP/2 in both cases."""
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    port, public = free_ports(2)
    listener = {"Name": "web", "Port": port, "Protocol": protocol}
    await stand.write(Kind="api-gateway", Name="edge", TLS={"Enabled": True}, Listeners=[listener])

    def rule(service: str, **header: Any) -> dict[str, Any]:
        return {"Matches": [{"Headers": [{"Name": "x-v", "Invert": True, **header}]}], "Services": [{"Name": service}]}

    rules = [rule("web", Match="exact", Value="2"), rule("alt", Match="present")]
    hosts = ["shop.example", "web.api-gateway.consul"]
    await stand.write(Kind="http-route", Name="shop", Parents=[{"Name": "edge"}], Hostnames=hosts, Rules=rules)
    await stand.bind()
    await stand.add("web", HttpApp("web"))
    await stand.add("alt", HttpApp("alt"))
    await stand.start("edge", "api-gateway", public, {})
    context = ssl.create_default_context(cadata=stand.root)
    context.set_alpn_protocols(["h2", "http/1.1"])

    def preferred_protocol(host: str) -> str | None:
        try:
            with (
                socket.create_connection((HOST, port), 20) as plain,
                context.wrap_socket(plain, server_hostname=host) as it,
            ):
                return it.selected_alpn_protocol()
        except ConnectionError:
            return None

    await stand.until(lambda: preferred_protocol("web.api-gateway.consul"), lambda protocol: protocol == "h2")
    assert preferred_protocol("shop.example") == "h2"
    with pytest.raises(ssl.SSLCertVerificationError):
        preferred_protocol("other.example")
    context.set_alpn_protocols(["http/1.1"])

    def served_by(**headers: str) -> str:
        with (
            socket.create_connection((HOST, port), 20) as plain,
            context.wrap_socket(plain, server_hostname=hosts[0]) as it,
        ):
            lines = [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
            it.sendall("\r\n".join(["GET / HTTP/1.1", f"Host: {hosts[0]}", *lines, "", ""]).encode())
            response = http.client.HTTPResponse(it)
            response.begin()
            body = response.read()
            return str(json.loads(body)["from"]) if response.status == 200 else str(response.status)

    await stand.until(served_by, lambda name: name == "alt")
    assert (served_by(x_v="1"), served_by(x_v="2")) == ("web", "404")
    assert not stand.plane.refused


class GrpcApp:
    """A gRPC service that returns what it gets."""

    def __init__(self) -> None:
        self._server = grpc.server(ThreadPoolExecutor(2))
        handlers = {"Say": grpc.unary_unary_rpc_method_handler(lambda request, _: request)}
        self._server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("echo.Echo", handlers),))
        self.port = self._server.add_insecure_port(f"{HOST}:0")
        self._server.start()

    def stop(self) -> None:
        self._server.stop(None)


async def test_an_api_gateway_routes_to_grpc_services(stand: Stand) -> None:
    await stand.write(Kind="service-defaults", Name="echo", Protocol="grpc")
    port, public = free_ports(2)
    health = {"Consecutive5xx": 3, "ConsecutiveGatewayFailure": 2, "EnforcingConsecutiveGatewayFailure": 100}
    defaults = {"MaxConnections": 9, "PassiveHealthCheck": health}
    listeners = [{"Name": "calls", "Port": port, "Protocol": "grpc"}]
    await stand.write(Kind="api-gateway", Name="edge", Listeners=listeners, Defaults=defaults)
    path = {"Path": {"Match": "prefix", "Value": "/echo.Echo/"}}
    rules = [{"Matches": [path], "Services": [{"Name": "echo"}]}]
    await stand.write(Kind="http-route", Name="calls", Parents=[{"Name": "edge"}], Rules=rules)
    await stand.bind()
    app: Any = GrpcApp()
    await stand.add("echo", app)
    await stand.start("edge", "api-gateway", public, {})

    def say(text: bytes) -> bytes:
        with grpc.insecure_channel(f"{HOST}:{port}") as channel:
            try:
                return bytes(channel.unary_unary("/echo.Echo/Say")(text, timeout=20))
            except grpc.RpcError:
                return b""

    await stand.until(lambda: say(b"hello"), lambda answer: answer == b"hello")
    assert not stand.plane.refused


async def test_an_api_gateway_answers_redirects_rewrites_and_reaches_services_outside(stand: Stand) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    port, public = free_ports(2)
    hosts = (
        {"Name": "all", "Port": port, "Protocol": "http"},
        {"Name": "own", "Hostname": "own.example", "Port": port, "Protocol": "http"},
    )
    await stand.write(Kind="api-gateway", Name="edge", Listeners=list(hosts))

    def rule(path: str, *services: dict[str, Any], **filters: Any) -> dict[str, Any]:
        return {
            "Matches": [{"Path": {"Match": "below", "Value": path}}],
            "Filters": filters,
            "Services": list(services),
        }

    legacy = {"Name": "legacy", "Outside": True}
    rules = [
        rule("/moved", Redirect={"Host": "new.example", "Path": "/here", "Status": 301}),
        rule("/short", legacy, URLRewrite={"Path": "/"}),
        rule("/whole", legacy, URLRewrite={"Path": "/all", "Whole": True, "Host": "other.example"}),
        rule("/none", {"Refuse": True}),
        rule("/own", {**legacy, "Filters": {"Headers": [{"Add": {"x-own": "1"}, "Remove": ["x-old"]}]}}),
        {**rule("/", legacy), "ResponseFilters": {"Headers": [{"Set": {"x-by": "edge"}}]}},
    ]
    all_hosts = [{"Name": "edge", "SectionName": "all"}]
    await stand.write(Kind="http-route", Name="shop", Parents=all_hosts, Subdomains=["example"], Rules=rules)
    await stand.bind()
    outside = HttpApp("legacy")
    stand.apps["legacy"] = outside
    await stand.register("outside", HOST, Service="legacy", Port=outside.port)
    await stand.start("edge", "api-gateway", public, {})
    found = await stand.until(lambda: ask(port, "/x", Host="a.example"), lambda one: one.status == 200)
    assert (found.sender, found.path) == ("legacy", "/x")
    assert ask(port, "/short/a", Host="a.example").path == "/a"
    assert ask(port, "/short", Host="a.example").path == "/"
    assert ask(port, "/shorter", Host="a.example").path == "/shorter"
    whole = ask(port, "/whole/a?b=c", Host="a.example")
    assert (whole.path, whole.headers["host"]) == ("/all?b=c", "other.example")
    assert ask(port, "/own", Host="a.example").headers["x-own"] == "1"
    assert ask(port, "/none", Host="a.example").status == 500
    assert ask(port, "/moved/x", Host="a.example").status == 301
    assert (ask(port, Host="own.example").status, ask(port, Host="example").status) == (404, 404)
    assert not stand.plane.refused


async def test_an_api_gateway_answers_cors_requests(stand: Stand) -> None:
    """CORS: browsers take `*` literally in responses to requests with credentials, so these get what they ask for."""
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    port, public = free_ports(2)
    await stand.write(Kind="api-gateway", Name="edge", Listeners=[{"Name": "all", "Port": port, "Protocol": "http"}])
    some = {"AllowOrigins": ["https://shop.example", "https://*.test"], "AllowMethods": ["GET", "PUT"]}
    every = {"AllowOrigins": ["*"], "AllowMethods": ["*"], "AllowHeaders": ["*"], "AllowCredentials": True}
    rules = [
        {
            "Matches": [{"Path": {"Match": "below", "Value": path}}],
            "Filters": {"CORS": cors} if cors else {},
            "Services": [{"Name": "legacy", "Outside": True}],
        }
        for path, cors in (("/some", {**some, "MaxAge": "1m"}), ("/every", every), ("/", None))
    ]
    await stand.write(Kind="http-route", Name="shop", Parents=[{"Name": "edge"}], Rules=rules)
    await stand.bind()
    stand.apps["legacy"] = outside = HttpApp("legacy")
    await stand.register("outside", HOST, Service="legacy", Port=outside.port)
    await stand.start("edge", "api-gateway", public, {})
    await stand.until(lambda: ask(port, "/"), lambda one: one.status == 200)

    def preflight(path: str, origin: str) -> dict[str, str]:
        connection = http.client.HTTPConnection(HOST, port, timeout=20)
        wanted = {"Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "x-a, x-b"}
        connection.request("OPTIONS", path, headers={"Origin": origin, **wanted})
        response = connection.getresponse()
        connection.close()
        names = {name.lower(): value for name, value in response.getheaders()}
        return {
            name.removeprefix("access-control-"): value
            for name, value in names.items()
            if name.startswith("access-control-")
        }

    allowed = {"allow-origin": "https://a.b.test", "allow-methods": "GET,PUT", "max-age": "60"}
    assert preflight("/some", "https://a.b.test") == allowed
    assert "allow-origin" not in preflight("/some", "https://shop.example.evil")
    wide = {"allow-origin": "https://any.example", "allow-methods": "PUT", "allow-headers": "x-a, x-b"}
    assert preflight("/every", "https://any.example") == {**wide, "allow-credentials": "true"}
    assert "allow-origin" not in preflight("/", "https://any.example")
    assert not stand.plane.refused


async def test_each_subset_uses_its_own_load_balancer(stand: Stand) -> None:
    """One route leads to both, and a route has only one hash policy."""
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})

    def subset(name: str, policy: str) -> dict[str, Any]:
        balancer = {"Policy": policy, "HashPolicies": [{"Field": "header", "FieldValue": f"x-{name}"}]}
        return {"Filter": f"Service.Meta.v == {name}", "LoadBalancer": balancer}

    subsets = {"a": subset("a", "ring_hash"), "b": subset("b", "maglev")}
    await stand.write(Kind="service-resolver", Name="web", Subsets=subsets)
    splits = [{"Weight": 50, "ServiceSubset": name} for name in subsets]
    await stand.write(Kind="service-splitter", Name="web", Splits=splits)
    port, public = free_ports(2)
    await stand.write(Kind="api-gateway", Name="edge", Listeners=[{"Name": "l", "Port": port, "Protocol": "http"}])
    rules = [{"Services": [{"Name": "web", "Outside": True}]}]
    await stand.write(Kind="http-route", Name="r", Parents=[{"Name": "edge"}], Rules=rules)
    await stand.bind()
    for instance in ("a1", "a2", "a3", "b1", "b2", "b3"):
        app = stand.apps[instance] = HttpApp(instance)
        await stand.register(instance, HOST, Service="web", ID=instance, Port=app.port, Meta={"v": instance[0]})
    await stand.start("edge", "api-gateway", public, {})
    await stand.until(lambda: ask(port), lambda one: one.status == 200)
    for steady, other in (("a", "b"), ("b", "a")):
        senders = {ask(port, "/", **{f"x_{steady}": "same", f"x_{other}": str(number)}).sender for number in range(60)}
        found = {name: sum(sender.startswith(name) for sender in senders) for name in (steady, other)}
        assert found == {steady: 1, other: 3}, senders
    assert not stand.plane.refused


async def test_external_services_are_reached_as_if_they_were_in_the_mesh(stand: Stand) -> None:
    defaults = {"Protocol": "http", "Ports": [{"Name": "db", "Protocol": "tcp"}]}
    await stand.write(Kind="service-defaults", Name="legacy", **defaults)
    legacy, db = HttpApp("legacy"), TcpApp("db")
    stand.apps |= {"legacy": legacy, "db": db}
    ports = [{"Name": "http", "Port": legacy.port, "Default": True}, {"Name": "db", "Port": db.port}]
    await stand.register("outside", "localhost", Service="legacy", Ports=ports)
    public, to_legacy, to_db = free_ports(3)
    await stand.start("exit", "terminating-gateway", public, {})
    await stand.until(lambda: listens(public), bool)  # Its check passes before there is anything behind it.
    await stand.write(Kind="terminating-gateway", Name="exit", Services=[{"Name": "legacy"}])
    await stand.push()
    upstream = {"DestinationName": "legacy", "LocalBindPort": to_legacy}
    await stand.add("client", Upstreams=[upstream, {**upstream, "DestinationPort": "db", "LocalBindPort": to_db}])
    found = await stand.until(lambda: ask(to_legacy, "/x"), lambda one: one.status == 200)
    assert (found.sender, found.headers["host"]) == ("legacy", "localhost"), "it is called by its own name"
    await stand.until(lambda: greet(to_db), lambda one: one == "db echo")
    permission = {"Action": "deny", "HTTP": {"PathPrefix": "/x"}}
    await stand.write(
        Kind="service-intentions", Name="legacy", Sources=[{"Name": "client", "Permissions": [permission]}]
    )
    await stand.push()
    await stand.until(lambda: ask(to_legacy, "/x"), lambda one: one.status == 403)
    assert ask(to_legacy, "/y").status == 200


async def test_a_mesh_gateway_routes_to_services_by_name(stand: Stand) -> None:
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    await stand.add("web", HttpApp("web"))
    (public,) = free_ports(1)
    await stand.start("gateway", "mesh-gateway", public, {})
    leaf = await stand.answer(Identity("client"))
    context = ssl.create_default_context(cadata=stand.root)
    context.check_hostname = False
    file = stand.folder / "client.pem"
    file.write_text(leaf.certificate + leaf.private_key)
    context.load_cert_chain(file)

    def through(name: str) -> int:
        connection = http.client.HTTPSConnection(HOST, public, context=context, timeout=20)
        connection._create_connection = lambda address, *more: __import__("socket").create_connection(  # type: ignore[attr-defined]
            (HOST, public), *more
        )
        connection.host = name
        try:
            connection.request("GET", "/")
            return connection.getresponse().status
        except OSError:
            return 0
        finally:
            connection.close()

    await stand.until(lambda: through(f"web.{TAIL}"), lambda status: status == 200)
    assert through(f"other.{TAIL}") == 0
