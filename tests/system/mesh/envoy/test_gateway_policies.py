"""Real requests through an API gateway that asks for tokens and certificates, keeps sessions, and relays datagrams."""

import http.client
import socket
import ssl
import threading
from collections import Counter
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.snapshot.dependencies import Identity
from tests.mesh.envoy.apps import HOST, HttpApp, ask, envoy_binary
from tests.mesh.envoy.issuer import issuer
from tests.mesh.envoy.stand import Stand
from tests.support.process import free_ports

pytestmark = pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")


async def add_outside(stand: Stand, name: str, instance: str = "", tls: ssl.SSLContext | None = None) -> HttpApp:
    """Start an instance of a service that has no proxy."""
    app = stand.apps[instance or name] = HttpApp(instance or name, tls)
    await stand.write(Kind="service-defaults", Name=name, Protocol="http")
    await stand.register("outside", HOST, Service=name, ID=instance or name, Port=app.port)
    return app


def rule(prefix: str, *services: str, tls: dict[str, Any] | None = None, **filters: Any) -> dict[str, Any]:
    targets = [{"Name": name, "Outside": True, "TLS": tls} for name in services or ("web",)]
    return {"Matches": [{"Path": {"Match": "prefix", "Value": prefix}}], "Filters": filters, "Services": targets}


async def write_route(stand: Stand, *rules: dict[str, Any], **more: Any) -> None:
    await stand.write(Kind="http-route", Name="shop", Parents=[{"Name": "edge"}], Rules=list(rules), **more)
    await stand.bind()
    await stand.push()


def tokens(provider: str, **claims: str) -> dict[str, Any]:
    verified = [{"Path": [name], "Value": value} for name, value in claims.items()]
    return {"Providers": [{"Name": provider, "VerifyClaims": verified}]}


@pytest.mark.parametrize("envoy_version", ["", "1.26.6"])
async def test_listeners_and_routes_require_tokens(stand: Stand, envoy_version: str) -> None:
    stand.envoy_version = envoy_version
    (okta, sign), (other, sign_other), (_, forge) = issuer("okta"), issuer("other"), issuer("okta")
    await stand.write(**okta)
    await stand.write(**other)
    guarded, mixed, public = free_ports(3)
    policies = {"Default": {"JWT": tokens("okta", role="doctor")}, "Override": {"JWT": tokens("okta", site="eu")}}
    listeners = [
        {"Name": "guarded", "Port": guarded, "Protocol": "http", **policies},
        {"Name": "mixed", "Port": mixed, "Protocol": "http", "Default": {"JWT": {}}},
    ]
    await stand.write(Kind="api-gateway", Name="edge", Listeners=listeners)
    await add_outside(stand, "web")
    cors = {"AllowOrigins": ["https://shop.example"], "AllowMethods": ["GET"]}
    rules = [rule("/"), rule("/pets", JWT=tokens("okta", role="pet"), CORS=cors), rule("/x", JWT=tokens("other"))]
    await write_route(stand, *rules, rule("/gone", JWT=tokens("gone")))
    await stand.start("edge", "api-gateway", public, {})
    doctor, pet = sign(role=["doctor", "admin"], site="eu"), sign(role="pet", site="eu")
    await stand.until(lambda: ask(guarded, Authorization=doctor).status, lambda status: status == 200)
    await stand.until(lambda: ask(mixed).status, lambda status: status == 200)
    expected = [
        (guarded, "/", pet, 403),
        (guarded, "/", sign(role="doctor"), 403),
        (guarded, "/", forge(role="doctor", site="eu"), 401),
        (guarded, "/", sign(role="doctor", site="eu", exp=1), 401),
        (guarded, "/pets", pet, 200),
        (guarded, "/pets", doctor, 403),
        (guarded, "/pets", sign(role="pet"), 403),
        (guarded, "/x", sign_other(site="eu"), 401),  # No route gets around the override.
        (mixed, "/x", sign_other(), 200),
        (mixed, "/x", pet, 401),
        (mixed, "/pets", sign(role="pet"), 200),
        (mixed, "/gone", pet, 401),
    ]
    assert [(*row[:3], ask(row[0], row[1], Authorization=row[2]).status) for row in expected] == expected
    refused = ask(guarded)
    assert (refused.status, refused.got["www-authenticate"]) == (401, "Bearer")
    assert {ask(mixed, path).status for path in ("/pets", "//pets", "/a/../pets", "/%70ets", "/a/..%2Fpets")} == {401}
    assert ask(mixed, Authorization=pet).headers["authorization"] == pet, "open routes leave tokens to the service"
    preflight = ask(mixed, "/pets", "OPTIONS", Origin="https://shop.example", Access_Control_Request_Method="GET")
    assert (preflight.status, preflight.got["access-control-allow-origin"]) == (200, "https://shop.example")
    foreign = ask(mixed, "/pets", "OPTIONS", Origin="https://evil.example", Access_Control_Request_Method="GET")
    assert foreign.status == 200 and "access-control-allow-origin" not in foreign.got
    assert not stand.plane.refused


async def test_a_connection_from_before_a_policy_needs_a_token_too(stand: Stand) -> None:
    okta, sign = issuer("okta")
    await stand.write(**okta)
    port, public = free_ports(2)
    await stand.write(Kind="api-gateway", Name="edge", Listeners=[{"Name": "web", "Port": port, "Protocol": "http"}])
    await add_outside(stand, "web")
    await write_route(stand, rule("/"))
    await stand.start("edge", "api-gateway", public, {})
    await stand.until(lambda: ask(port).status, lambda status: status == 200)
    with socket.create_connection((HOST, port), 20) as kept:
        await write_route(stand, rule("/", JWT=tokens("okta")))
        await stand.until(lambda: ask(port).status, lambda status: status == 401)
        kept.sendall(b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
        assert kept.recv(12) in (b"HTTP/1.1 401", b"")
    await stand.until(lambda: ask(port, Authorization=sign()).status, lambda status: status == 200)
    await write_route(stand, rule("/"))
    await stand.until(lambda: ask(port).status, lambda status: status == 200)


async def certified(stand: Stand, purpose: int, *names: str) -> ssl.SSLContext:
    """Return a context that trusts the stand's CA; given names, it also has a certificate from that CA."""
    context = ssl.SSLContext(purpose)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=stand.root)
    if names:
        leaf = await stand.answer(Identity("db", names))
        (file := stand.folder / f"{names[0]}.pem").write_text(leaf.certificate + leaf.private_key)
        context.load_cert_chain(file)
    return context


def ask_securely(port: int, context: ssl.SSLContext, server_name: str, host: str = "") -> tuple[int, bytes]:
    """Return the status and the body of a response; 0 where the connection is refused."""
    try:
        with (
            socket.create_connection((HOST, port), 20) as plain,
            context.wrap_socket(plain, server_hostname=server_name) as secure,
        ):
            secure.sendall(f"GET / HTTP/1.1\r\nHost: {host or server_name}\r\n\r\n".encode())
            response = http.client.HTTPResponse(secure)
            response.begin()
            return response.status, response.read()
    except OSError:
        return 0, b""


async def test_listeners_ask_for_certificates_and_serve_their_own_hosts_only(stand: Stand) -> None:
    port, public = free_ports(2)
    validations = {
        "open.example": None,
        "closed.example": {"CACertificates": stand.root},
        "lax.example": {"CACertificates": stand.root, "InsecureFallback": True},
    }
    listeners = [
        {"Name": host, "Hostname": host, "Port": port, "Protocol": "http", "TLS": {"ClientValidation": validation}}
        for host, validation in validations.items()
    ]
    await stand.write(Kind="api-gateway", Name="edge", TLS={"Enabled": True}, Listeners=listeners)
    await add_outside(stand, "web")
    await write_route(stand, rule("/"))
    await stand.start("edge", "api-gateway", public, {})
    nobody = await certified(stand, ssl.PROTOCOL_TLS_CLIENT)
    known = await certified(stand, ssl.PROTOCOL_TLS_CLIENT, "known.example")
    elsewhere = Stand(stand.folder)
    stranger = await certified(elsewhere, ssl.PROTOCOL_TLS_CLIENT, "stranger.example")
    elsewhere.stop()
    stranger.verify_mode = ssl.CERT_NONE
    _, body = await stand.until(lambda: ask_securely(port, known, "closed.example"), lambda reply: reply[0] == 200)
    assert b"DNS=known.example" in body
    statuses = {host: [ask_securely(port, client, host)[0] for client in (nobody, stranger)] for host in validations}
    assert statuses == {"open.example": [200, 200], "closed.example": [0, 0], "lax.example": [200, 200]}
    assert ask_securely(port, nobody, "open.example", "closed.example")[0] == 421
    assert ask_securely(port, nobody, "open.example", "unknown.example")[0] == 404
    assert not stand.plane.refused


async def test_external_services_are_called_with_tls(stand: Stand) -> None:
    port, public = free_ports(2)
    app = await add_outside(stand, "web", tls=await certified(stand, ssl.PROTOCOL_TLS_SERVER, "web.example"))
    own = await stand.answer(Identity("edge"))
    await stand.write(Kind="inline-certificate", Name="own", Certificate=own.certificate, PrivateKey=own.private_key)
    gateway = {"Kind": "api-gateway", "Name": "edge", "Listeners": [{"Name": "web", "Port": port, "Protocol": "http"}]}
    await stand.write(**gateway, ClientCertificate={"Name": "own"})
    right = {"SNI": "web.example", "CACertificates": stand.root}
    identity = (await stand.answer(Identity("db", ("web.example",)))).uri
    copied = rule("/copied", tls=right, Mirrors=[{"Name": "web", "Outside": True, "TLS": right}])
    settings = {
        "/right": right,
        "/uri": {**right, "SNI": "other.example", "SubjectAltNames": [identity]},
        "/host": {**right, "SNI": "other.example"},
        "/names": {**right, "SubjectAltNames": ["other.example"]},
        "/system": {"SNI": "web.example"},
    }
    await write_route(stand, copied, *(rule(path, tls=tls) for path, tls in settings.items()))
    await stand.start("edge", "api-gateway", public, {})
    await stand.until(lambda: ask(port, "/right").status, lambda status: status == 200)
    assert [ask(port, path).status for path in settings] == [200, 200, 503, 503, 503]
    assert ask(port, "/copied").status == 200
    await stand.until(lambda: app.asked["/copied"], lambda count: count == 2)
    await stand.write(**gateway)  # The service asks for a certificate.
    await stand.push()
    await stand.until(lambda: ask(port, "/right").status, lambda status: status == 503)
    assert not stand.plane.refused


def cookies_from(port: int, path: str) -> tuple[str, list[str]]:
    """Return the instance that responds to a new client, and the cookies that it gets."""
    connection = http.client.HTTPConnection(HOST, port, timeout=20)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.read().decode().split('"')[3], response.headers.get_all("set-cookie") or []
    finally:
        connection.close()


async def test_rules_keep_sessions_have_faults_and_may_be_ordered(stand: Stand) -> None:
    port, public = free_ports(2)
    await stand.write(Kind="api-gateway", Name="edge", Listeners=[{"Name": "web", "Port": port, "Protocol": "http"}])
    for name, instance in (("web", "web-1"), ("web", "web-2"), ("alt", "alt-1"), ("alt", "alt-2")):
        await add_outside(stand, name, instance)
    broken = await add_outside(stand, "broken")
    broken.status = 500
    await write_route(
        stand,
        rule("/cookie", "web", "alt", SessionPersistence={"Cookie": "cart", "Lifetime": "1h"}),
        rule("/header", SessionPersistence={"Header": "x-cart"}),
        rule("/tea", Fault={"Status": 418}),
        rule("/teapot"),
        rule("/retried", "broken", RetryFilter={"NumRetries": 2, "RetryOnStatusCodes": [500], "Backoff": "5ms"}),
        Ordered=True,
    )
    await stand.start("edge", "api-gateway", public, {})
    await stand.until(lambda: len({ask(port, "/cookie").sender for _ in range(40)} - {""}), lambda count: count == 4)
    for _ in range(4):
        first, cookies = cookies_from(port, "/cookie")
        assert all("Max-Age=3600" in cookie for cookie in cookies)
        jar = "; ".join(["other=1", *(cookie.partition(";")[0] for cookie in cookies)])
        assert {ask(port, "/cookie", Cookie=jar).sender for _ in range(12)} == {first}
    answer = ask(port, "/header")
    assert {ask(port, "/header", x_cart=answer.got["x-cart"]).sender for _ in range(12)} == {answer.sender}
    assert (ask(port, "/tea").status, ask(port, "/teapot").status) == (418, 418)
    assert (ask(port, "/retried").status, broken.requests) == (500, 3)
    assert not stand.plane.refused


class UdpApp:
    """A service that responds to each datagram with its name and the datagram's length."""

    def __init__(self, name: str) -> None:
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((HOST, 0))
        self.port = self._socket.getsockname()[1]
        threading.Thread(target=self._serve, args=(name,), daemon=True).start()

    def _serve(self, name: str) -> None:
        while data := (received := self._socket.recvfrom(65536))[0]:
            self._socket.sendto(f"{name} {len(data)}".encode(), received[1])
        self._socket.close()

    def stop(self) -> None:
        self._socket.sendto(b"", (HOST, self.port))


def send_datagram(port: int, size: int = 1, seconds: float = 20) -> str:
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(seconds)
        client.sendto(b"x" * size, (HOST, port))
        try:
            return client.recv(100).decode()
        except TimeoutError:
            return ""


async def test_datagrams_are_divided_by_weight_beside_tcp_at_the_same_port(stand: Stand) -> None:
    port, public = free_ports(2)
    listeners = [{"Name": "web", "Port": port, "Protocol": "http"}, {"Name": "dns", "Port": port, "Protocol": "udp"}]
    await stand.write(Kind="api-gateway", Name="edge", Listeners=listeners)
    for number, name in enumerate(("many", "few", "few")):
        app = stand.apps[f"{name}-{number}"] = UdpApp(name)
        await stand.register("outside", HOST, Service=name, ID=f"{name}-{number}", Port=app.port)
    services = [{"Name": "many", "Outside": True, "Weight": 3}, {"Name": "few", "Outside": True, "Weight": 1}]
    await stand.write(Kind="tcp-route", Name="dns", Protocol="udp", Parents=[{"Name": "edge"}], Services=services)
    await add_outside(stand, "web")
    await write_route(stand, rule("/"))
    await stand.start("edge", "api-gateway", public, {})
    await stand.until(lambda: send_datagram(port, seconds=0.2), bool)
    counts = Counter(send_datagram(port, 4000) for _ in range(80))
    assert counts.keys() == {"many 4000", "few 4000"} and 54 <= counts["many 4000"] <= 66
    await stand.until(lambda: ask(port).status, lambda status: status == 200)
    assert not stand.plane.refused


async def test_cors_without_origins_allows_no_site(stand: Stand) -> None:
    port, public = free_ports(2)
    await stand.write(Kind="api-gateway", Name="edge", Listeners=[{"Name": "open", "Port": port, "Protocol": "http"}])
    await add_outside(stand, "web")
    await write_route(stand, rule("/", CORS={"AllowCredentials": True}))
    await stand.start("edge", "api-gateway", public, {})
    await stand.until(lambda: ask(port).status, lambda status: status == 200)
    for method in ("GET", "OPTIONS"):
        response = ask(port, "/", method, Origin="https://evil.example", Access_Control_Request_Method="GET")
        assert response.status == 200 and "access-control-allow-origin" not in response.got
