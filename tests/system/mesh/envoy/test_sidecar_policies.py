"""Real requests through sidecars: routes of ports and of single callers, invalid tokens, and callers without TLS."""

import base64
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.documents.translation import translate
from mesh.entries.plan import format_entry
from tests.mesh.envoy.apps import HttpApp, TcpApp, ask, envoy_binary, greet
from tests.mesh.envoy.issuer import issuer
from tests.mesh.envoy.stand import Stand
from tests.support.process import free_ports

pytestmark = [pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")]
PLAIN = {"Name": "lictor/plain-callers"}


def route(prefix: str, port: str = "", **destination: Any) -> dict[str, Any]:
    return {"Match": {"Port": port, "HTTP": {"PathPrefix": prefix}}, "Destination": destination}


async def test_routes_can_be_scoped_to_ports_and_callers_and_target_ports(stand: Stand) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    main, stand.apps["admin"] = HttpApp("main"), HttpApp("admin")
    ports = [{"Name": "http", "Port": main.port, "Default": True}, {"Name": "admin", "Port": stand.apps["admin"].port}]
    routes = [
        route("/admin", Port="admin"),
        route("/tea", Fault={"Status": 418}),
        route("/main", "admin", Service="web"),
        route("/marked", "admin", RequestHeaders={"Set": {"x-by": "route"}}),
    ]
    await stand.write(Kind="service-router", Name="web", Routes=routes)
    default, admin = free_ports(2)
    upstreams = [
        {"DestinationName": "web", "LocalBindPort": default},
        {"DestinationName": "web", "DestinationPort": "admin", "LocalBindPort": admin},
    ]
    await stand.add("web", main, LocalServicePorts=ports)
    await stand.add("shop", Upstreams=upstreams)
    await stand.until(lambda: (ask(default).sender, ask(admin).sender), lambda senders: senders == ("main", "admin"))
    assert (ask(default, "/admin").sender, ask(admin, "/main").sender) == ("admin", "main")
    assert (ask(default, "/tea").status, ask(admin, "/tea").status) == (418, 200)
    marked = ask(admin, "/marked")
    assert (marked.sender, marked.headers["x-by"]) == ("admin", "route")
    assert "x-by" not in ask(default, "/marked").headers

    await stand.write(Kind="service-resolver", Name="web.shop", Redirect={"Service": "web"})
    await stand.write(Kind="service-router", Name="web.shop", Routes=[route("/own", DirectResponse={"Status": 202})])
    await stand.write(Kind="service-defaults", Name="shop", UpstreamConfig={"Routers": {"web": "web.shop"}})
    await stand.push()
    await stand.until(lambda: ask(default, "/own").status, lambda status: status == 202)
    assert ask(default, "/tea").sender == "main", "it replaces the service's routes"
    assert ask(admin, "/main").sender == "main", "but only at the ports that it has routes for"
    assert not stand.plane.refused


async def test_invalid_tokens_get_401_and_plaintext_callers_are_checked(stand: Stand) -> None:
    (okta, sign), (other, sign_other), (_, forge) = issuer("okta"), issuer("other"), issuer("okta")
    await stand.write(**okta)
    await stand.write(**other)
    await stand.write(Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    validation = {"Name": "lictor/jwt", "Arguments": {"Providers": ["okta", "other"]}}
    defaults = {"Kind": "service-defaults", "Name": "web", "Protocol": "http", "EnvoyExtensions": [validation, PLAIN]}
    await stand.write(**defaults, MutualTLSMode="permissive")
    (meshed,) = free_ports(1)
    plain = await stand.add("web", HttpApp("web"))
    await stand.add("shop", Upstreams=[{"DestinationName": "web", "LocalBindPort": meshed}])
    await stand.until(lambda: (ask(meshed).status, ask(plain).status), lambda statuses: statuses == (200, 200))
    headers = (sign(), sign_other(), "Basic c2hvcA==", forge(), sign(exp=1), sign(iss="nobody"), "Bearer nonsense")
    for port in (meshed, plain):
        assert [ask(port, Authorization=header).status for header in headers] == [200] * 3 + [401] * 4
    assert ask(meshed, "/?access_token=nonsense").status == 401
    assert "x-forwarded-client-cert" not in ask(plain, x_forwarded_client_cert="URI=spiffe://forged").headers

    public = [{"Action": "allow", "HTTP": {"PathExact": "/public"}}, {"Action": "deny", "HTTP": {"PathPrefix": "/"}}]
    sources = [{"Name": "shop", "Action": "allow"}, {"Name": "*", "Permissions": public}]
    await stand.write(Kind="service-intentions", Name="web", Sources=sources)
    await stand.push()
    await stand.until(lambda: ask(plain).status, lambda status: status == 403)
    assert (ask(plain, "/public").status, ask(meshed).status) == (200, 200)
    await stand.write(Kind="service-intentions", Name="web", Sources=[{"Name": "plain.callers", "Action": "deny"}])
    await stand.push()
    await stand.until(lambda: ask(plain, "/public").status, lambda status: status == 403)
    assert ask(meshed).status == 200
    await stand.write(**defaults)
    await stand.push()
    await stand.until(lambda: ask(plain).status, lambda status: status == 0)
    assert not stand.plane.refused


async def test_server_first_protocols_work_for_allowed_plaintext_callers(stand: Stand) -> None:
    await stand.write(Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    await stand.write(Kind="service-defaults", Name="db", MutualTLSMode="permissive", EnvoyExtensions=[PLAIN])
    plain = await stand.add("db", TcpApp("db"))
    await stand.until(lambda: greet(plain), lambda greeting: greeting == "db echo")
    await stand.write(Kind="service-intentions", Name="db", Sources=[{"Name": "*", "Action": "deny"}])
    await stand.push()
    await stand.until(lambda: greet(plain), lambda greeting: greeting == "")
    assert not stand.plane.refused


async def test_istios_denials_by_patterns_negations_and_ports_hold(stand: Stand) -> None:
    provider, sign = issuer("login")
    app = HttpApp("web")
    rules = [
        {"to": [{"operation": {"notMethods": ["GET", "POST"]}}]},
        {"to": [{"operation": {"methods": ["POST"], "ports": [str(app.port)]}}]},
        {"to": [{"operation": {"methods": ["GET"], "notPorts": [str(app.port)]}}]},
        {"from": [{"source": {"notRequestPrincipals": ["*"]}}], "to": [{"operation": {"notPaths": ["/open/*"]}}]},
        {"from": [{"source": {"requestPrincipals": ["login/guest-*"]}}]},
        {"when": [{"key": "request.auth.claims[scope]", "values": ["guest"]}]},
    ]
    keys = base64.b64decode(provider["JSONWebKeySet"]["Local"]["JWKS"]).decode()  # type: ignore[index]
    specs = {
        "RequestAuthentication": {"jwtRules": [{"issuer": "login", "jwks": keys}]},
        "AuthorizationPolicy": {"action": "DENY", "rules": rules},
    }
    head, web = {"apiVersion": "security.istio.io/v1", "metadata": {"name": "web"}}, {"matchLabels": {"app": "web"}}
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    for item in translate({**head, "kind": kind, "spec": {"selector": web, **x}} for kind, x in specs.items()).entries:
        await stand.write(**format_entry(item.entry))
    (port,) = free_ports(1)
    await stand.add("web", app)
    await stand.add("shop", Upstreams=[{"DestinationName": "web", "LocalBindPort": port}])
    await stand.until(lambda: ask(port, "/open/a?b").status, lambda status: status == 200)
    assert [ask(port, path).status for path in ("/", "/?/open/a", "/open/../a", "/open/%2e%2e/a")] == [403] * 4
    assert [ask(port, "/open/a", method).status for method in ("POST", "PURGE")] == [403, 403]
    tokens = [sign(sub="ann", scope="guests"), sign(sub="guest-7"), sign(sub="ann", scope="read guest"), sign()]
    assert [ask(port, Authorization=token).status for token in tokens] == [200, 403, 403, 403]
    assert not stand.plane.refused


async def test_escaped_paths_are_denied_and_the_payload_header_cannot_be_forged(stand: Stand) -> None:
    provider, sign = issuer("login")
    keys = base64.b64decode(provider["JSONWebKeySet"]["Local"]["JWKS"]).decode()  # type: ignore[index]
    rule = {"issuer": "login", "jwks": keys, "outputPayloadToHeader": "x-user", "forwardOriginalToken": True}
    paths = ["/g%2Fsecret", "/a//b", "/c%5Cd", "/%65%2Ef", "/x%2F..%2Fy", "/p|q"]
    specs = {
        "RequestAuthentication": {"jwtRules": [rule]},
        "AuthorizationPolicy": {"action": "DENY", "rules": [{"to": [{"operation": {"paths": paths}}]}]},
    }
    head, web = {"apiVersion": "security.istio.io/v1", "metadata": {"name": "web"}}, {"matchLabels": {"app": "web"}}
    for item in translate({**head, "kind": kind, "spec": {"selector": web, **x}} for kind, x in specs.items()).entries:
        await stand.write(**format_entry(item.entry))
    (port,) = free_ports(1)
    await stand.add("web", HttpApp("web"))
    await stand.add("shop", Upstreams=[{"DestinationName": "web", "LocalBindPort": port}])
    await stand.until(lambda: ask(port, Authorization=sign()).status, lambda status: status == 200)
    assert [ask(port, path).status for path in paths] == [403] * len(paths)
    anonymous = ask(port, x_user="forged")
    assert anonymous.status == 200 and "x-user" not in anonymous.headers
    assert "forged" not in ask(port, x_user="forged", Authorization=sign()).headers["x-user"]
