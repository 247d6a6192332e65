"""Real requests through sidecars whose policies come from the documents of Istio and Linkerd."""

import base64
import contextlib
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from tests.mesh.envoy.apps import HOST, HttpApp, ask, envoy_binary
from tests.mesh.envoy.issuer import issuer
from tests.mesh.envoy.stand import Stand
from tests.support.process import free_ports

pytestmark = [pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")]

ISTIO, LINKERD = "security.istio.io/v1", "policy.linkerd.io/v1alpha1"
WEB = "selector: {matchLabels: {app: web}}"


def document(version: str, kind: str, name: str, spec: str) -> str:
    return f"---\n{{apiVersion: {version}, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n"


@contextlib.contextmanager
def serve_issuer(keys: bytes) -> Iterator[int]:
    """Serve an OpenID configuration and its keys, and forbid all else; yields the port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            configuration = json.dumps({"jwks_uri": f"http://{HOST}:{server.server_port}/keys"}).encode()
            body = {"/.well-known/openid-configuration": configuration, "/keys": keys}.get(self.path, b"")
            self.send_response(200 if body else 418)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *args: object) -> None:
            pass

    with ThreadingHTTPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


async def test_sidecars_do_what_documents_say(stand: Stand) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await stand.add("web", HttpApp("web"))
    await stand.add("books", books := HttpApp("books"))
    ports = {name: free_ports(2) for name in ("shop", "cart")}
    for name, own in ports.items():
        upstreams = zip(("web", "books"), own, strict=True)
        await stand.add(name, Upstreams=[{"DestinationName": to, "LocalBindPort": port} for to, port in upstreams])

    def statuses(upstream: int, path: str, **headers: str) -> list[int]:
        return [ask(own[upstream], path, **headers).status for own in ports.values()]

    provider, sign = issuer("login")
    with serve_issuer(base64.b64decode(provider["JSONWebKeySet"]["Local"]["JWKS"])) as port:
        url = f"http://{HOST}:{port}"
        guard = f"{{name: guard, envoyExtAuthzHttp: {{service: localhost, port: {port}}}}}"
        claims = "outputClaimToHeaders: [{header: x-user, claim: sub}], spaceDelimitedClaims: [roles]"
        shop = "{from: [{source: {principals: [cluster.local/ns/default/sa/shop], ipBlocks: [127.0.0.0/8]}}]}"
        admins = "{when: [{key: 'request.auth.claims[roles]', values: [admin]}]}"
        guarded = "action: CUSTOM, provider: {name: guard}, rules: [{to: [{operation: {paths: [/guarded]}}]}]"
        route = "parentRefs: [{kind: Server, name: books}], rules: [{matches: [{%s}]}]"
        grant = "targetRef: {kind: HTTPRoute, name: %s}, requiredAuthenticationRefs: [{kind: ServiceAccount, name: %s}]"
        await stand.write_documents(
            document("install.istio.io/v1", "IstioOperator", "a", f"meshConfig: {{extensionProviders: [{guard}]}}")
            + document(ISTIO, "RequestAuthentication", "a", f"{WEB}, jwtRules: [{{issuer: '{url}', {claims}}}]")
            + document(ISTIO, "AuthorizationPolicy", "a", f"{WEB}, rules: [{shop}, {admins}]")
            + document(
                ISTIO, "AuthorizationPolicy", "b", f"{WEB}, rules: [{{to: [{{operation: {{paths: [/open]}}}}]}}]"
            )
            + document(ISTIO, "AuthorizationPolicy", "c", f"{WEB}, {guarded}")
            + document(LINKERD, "Server", "books", f"podSelector: {{matchLabels: {{app: books}}}}, port: {books.port}")
            + document(LINKERD, "HTTPRoute", "all", route % "")
            + document(LINKERD, "HTTPRoute", "drafts", route % "queryParams: [{name: draft, value: '1'}]")
            + document(LINKERD, "AuthorizationPolicy", "a", grant % ("all", "shop"))
            + document(LINKERD, "AuthorizationPolicy", "b", grant % ("drafts", "cart"))
        )
        await stand.push()
        token = sign(iss=url, sub="ann", roles="user admin")
        await stand.until(lambda: statuses(0, "/") + statuses(0, "/", authorization=token), [200, 403, 200, 200].__eq__)
        assert statuses(0, "/open") == [200, 200] and statuses(0, "/guarded") == [418, 418]
        assert statuses(0, "/open", authorization="Bearer forged") == [401, 401]
        for headers, user in (({}, None), ({"authorization": token}, "ann")):
            received = ask(ports["shop"][0], "/", x_user="root", **headers).headers
            assert (received.get("x-user"), received.get("authorization")) == (user, None)
    await stand.until(lambda: statuses(1, "/a") + statuses(1, "/a?b=2&draft=1"), [200, 403, 403, 200].__eq__)
    assert statuses(1, "/a?dr%61ft=%31") == [403, 403]
    await check_several_tokens(stand, ports["shop"][0])
    await check_host_headers(stand, ports["shop"][0])


async def check_host_headers(stand: Stand, port: int) -> None:
    """Divide the calls to `web` between two destinations that each set the host."""
    share = "{destination: {host: %s}, weight: 50, headers: {request: {set: {'%s': %s}}}}"
    shares = f"{share % ('web', 'Host', 'a.example')}, {share % ('books', ':authority', 'b.example')}"
    spec = f"hosts: [web], http: [{{route: [{shares}]}}]"
    await stand.write_documents(document("networking.istio.io/v1", "VirtualService", "web", spec))
    await stand.push()
    await stand.until(lambda: {ask(port).headers.get("host") for _ in range(10)}, {"a.example", "b.example"}.__eq__)


async def check_several_tokens(stand: Stand, port: int) -> None:
    """Add issuers to `web`, which the caller at `port` may call without a token."""
    places = {"corp": "", "partner": "fromParams: [p]", "staff": "fromHeaders: [{name: x-staff}]"}
    rules, tokens = [], []
    for name, place in places.items():
        provider, sign = issuer(name)
        keys = base64.b64decode(provider["JSONWebKeySet"]["Local"]["JWKS"]).decode()
        rules.append(f"{{issuer: {name}, jwks: '{keys}', forwardOriginalToken: true, {place}}}")
        tokens.append(sign(sub="ann").removeprefix("Bearer "))
    corp, partner, staff = tokens
    forged = issuer("corp")[1](sub="ann").removeprefix("Bearer ")
    source = "{notRequestPrincipals: [corp/*], ipBlocks: [127.0.0.0/8]}"
    denial = f"{{from: [{{source: {source}}}], to: [{{operation: {{paths: [/corp]}}}}]}}"
    await stand.write_documents(
        document(ISTIO, "RequestAuthentication", "b", f"{WEB}, jwtRules: [{', '.join(rules)}]")
        + document(ISTIO, "AuthorizationPolicy", "d", f"{WEB}, action: DENY, rules: [{denial}]")
    )
    await stand.push()
    await stand.until(lambda: [ask(port, path).status for path in ("/?p=forged", "/corp")], [401, 403].__eq__)
    expected = {
        f"/corp?access_token={corp}": 200,
        f"/corp?access_token={corp}&p={partner}": 403,
        f"/?access_token={corp}&p={partner}": 200,
        f"/?access_token={forged}": 401,
        f"/?access_token={forged}&p={partner}": 401,
        f"/?access_token={corp}&p={forged}": 401,
        f"/?access_token={corp}&a&access_token={forged}": 401,
    }
    assert [ask(port, path).status for path in expected] == list(expected.values())
    beside = [ask(port, "/", x_staff=staff, authorization=f"Bearer {token}").status for token in (corp, forged)]
    assert beside == [200, 401]
    assert ask(port, f"/?p={partner}").path == f"/?p={partner}"
    preflight = {"origin": "https://a.example", "access_control_request_method": "GET", "x_user": "root"}
    response = ask(port, f"/?access_token={forged}", "OPTIONS", **preflight)
    assert (response.status, response.headers.get("x-user")) == (200, None)
    assert ask(port, f"/?access_token={forged}", **preflight).status == 401
