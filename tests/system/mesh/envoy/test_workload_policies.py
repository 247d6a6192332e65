"""Real requests and connections through sidecars and gateways that workload policies select."""

import http.client
import time
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from cryptography import x509

from mesh.identity import certificates
from mesh.naming import account_uri
from mesh.snapshot.dependencies import Identity
from mesh.snapshot.parts import Leaf
from tests.mesh.envoy.apps import HOST, HttpApp, TcpApp, ask, envoy_binary, greet
from tests.mesh.envoy.issuer import issuer
from tests.mesh.envoy.stand import Stand
from tests.mesh.policies.entries import policy, rule
from tests.support.process import free_ports

pytestmark = [pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")]


def give_account(stand: Stand, service: str, namespace: str, account: str) -> None:
    """Give a service the certificate of a Pod."""
    plain = stand._sign(Identity(service))
    key = certificates.generate_key()
    who = certificates.parse_identity(plain.uri)
    request, identity = certificates.load_request(certificates.create_request(key, who))
    names = [x509.UniformResourceIdentifier(account_uri(namespace, account))]
    issued = certificates.sign_leaf(request, identity, stand._root, stand._key, 99, time.time(), 3600, names)
    stand._leafs[Identity(service)] = Leaf(issued.pem, certificates.key_pem(key), issued.valid_before, plain.uri)


async def apply(stand: Stand, *entries: dict[str, Any]) -> None:
    for entry in entries:
        await stand.write(**entry)
    await stand.push()


async def test_sidecars_enforce_policies(stand: Stand) -> None:
    (okta, sign), (_, forge) = issuer("okta"), issuer("okta")
    await stand.write(**okta)
    await stand.write(Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    plain_callers = {"MutualTLSMode": "permissive", "EnvoyExtensions": [{"Name": "lictor/plain-callers"}]}
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", **plain_callers)
    give_account(stand, "cart", "shop", "buyer")
    pod, host, pod_db, host_db = free_ports(4)
    plain = await stand.add("web", HttpApp("web"))
    await stand.add("db", TcpApp("db"))
    await stand.add("guard", guard := HttpApp("guard"))
    for name, ports in (("cart", (pod, pod_db)), ("batch", (host, host_db))):
        upstreams = zip(("web", "db"), ports, strict=True)
        await stand.add(name, Upstreams=[{"DestinationName": to, "LocalBindPort": port} for to, port in upstreams])

    def statuses(path: str, **headers: str) -> list[int]:
        return [ask(port, path, **headers).status for port in (pod, host, plain)]

    await stand.until(lambda: (statuses("/"), greet(host_db)), lambda got: got == ([200] * 3, "db echo"))
    web, db = {"Services": ["web"]}, {"Services": ["db"]}
    allowed = [
        rule({"source.principal": "cluster.local/ns/shop/sa/buyer"}, {"request.path": "/items/{*}"}),
        rule({"source.principal": "*/ns/default/sa/batch", "source.ip": "127.0.0.0/8"}, {"request.path": "/jobs*"}),
        rule({"source.namespace": "default"}, {"request.path": "/hosts"}),
        rule({"request.auth.principal": "okta/*", "request.auth.claims[scope]": "read"}),
        rule({"request.path": "/public*", "destination.ip": HOST, "destination.port": str(stand.apps["web"].port)}),
    ]
    await apply(
        stand,
        policy("callers", "allow", *allowed, Selector=web, JWTProviders=["okta"]),
        policy(
            "secrets", "deny", rule({"request.path": "/public/secret"}), rule({"request.host": "EVIL.*"}), Selector=web
        ),
        policy("trial", "deny", rule({"request.path": "/public/old"}), DryRun=True, Selector=web),
        policy(
            "db", "allow", rule({"source.serviceAccount": "shop/buyer"}), rule({"request.method": "*"}), Selector=db
        ),
    )
    await stand.until(lambda: (statuses("/"), greet(host_db)), lambda got: got == ([403] * 3, ""))
    await stand.until(lambda: statuses("/", Authorization=forge()), lambda got: got == [401] * 3)
    assert greet(pod_db) == "db echo"
    expected = {
        "/items/7?all": [200, 403, 403],
        "/items/7/price": [403] * 3,
        "/jobs/7": [403, 200, 403],
        "/hosts": [403, 200, 403],
        "/public/old": [200] * 3,
    }
    assert {path: statuses(path) for path in expected} == expected
    assert set(statuses("/public/x/..//%73ecret")) <= {400, 403}, "400 on connections from before the policy"
    assert statuses("/public", Host="evil.example") == [403] * 3
    assert statuses("/", Authorization=sign(sub="ada", scope="write read")) == [200] * 3
    assert statuses("/", Authorization=sign(sub="ada", scope="write")) == [403] * 3
    await stand.until(
        lambda: (statuses("/public/old"), stand.stats("web-sidecar-proxy", "istio_dry_run_deny_.*shadow_denied"))[1],
        bool,
    )

    service = {"HttpService": {"Target": {"Service": {"Name": "guard"}}}}
    extension = {"Name": "builtin/ext-authz", "Arguments": {"Config": service}}
    await apply(
        stand, policy("guard", "custom", rule({"request.path": "/public/guarded"}), Extension=extension, Selector=web)
    )
    guard.status = 418
    await stand.until(lambda: statuses("/public/guarded"), lambda got: got == [418] * 3)
    guard.status = 200
    assert statuses("/public/guarded") == statuses("/public") == [200] * 3
    assert set(guard.asked) == {"/public/guarded"}
    stand.processes["guard-sidecar-proxy"].kill()
    assert (statuses("/public/guarded"), statuses("/public")) == ([403] * 3, [200] * 3)
    assert not stand.plane.refused


async def test_no_caller_writes_its_own_identity_headers(stand: Stand) -> None:
    await stand.write(Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    plain_callers = [{"Name": "lictor/plain-callers"}]
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", EnvoyExtensions=plain_callers)
    identity = [{"Name": "lictor/linkerd-identity"}]
    await stand.write(Kind="workload-policy", Name="all", MutualTLS={"Mode": "permissive"}, EnvoyExtensions=identity)
    give_account(stand, "cart", "shop", "buyer")
    pod, host, exposed = free_ports(3)
    paths = [{"Path": "/", "ListenerPort": exposed}]
    plain = await stand.add("web", HttpApp("web"), Expose={"Paths": paths})
    for name, port in (("cart", pod), ("batch", host)):
        await stand.add(name, Upstreams=[{"DestinationName": "web", "LocalBindPort": port}])
    ports = pod, host, plain, exposed
    await stand.until(lambda: {ask(port).status for port in ports}, lambda statuses: statuses == {200})
    seen = [ask(port, l5d_client_id="forged", x_forwarded_client_cert="forged").headers for port in ports]
    expected = "buyer.shop.serviceaccount.identity.linkerd.cluster.local"
    assert [headers.get("l5d-client-id") for headers in seen] == [expected, None, None, None]
    assert not any("forged" in headers.get("x-forwarded-client-cert", "") for headers in seen)


async def test_gateways_enforce_policies_on_open_connections_too(stand: Stand) -> None:
    (okta, sign), (_, forge) = issuer("okta"), issuer("okta")
    await stand.write(**okta)
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    await stand.add("web", HttpApp("web"))
    await stand.add("db", TcpApp("db"))
    port, raw, ingress, *own = free_ports(5)
    listeners = [{"Name": "http", "Port": port, "Protocol": "http"}, {"Name": "raw", "Port": raw, "Protocol": "tcp"}]
    await stand.write(Kind="api-gateway", Name="edge", Listeners=listeners)
    members = {
        "Matches": [{"Path": {"Match": "prefix", "Value": "/members"}}],
        "Filters": {"JWT": {"Providers": [{"Name": "okta"}]}},
    }
    rules = [{"Services": [{"Name": "web"}], **more} for more in ({}, members)]
    await stand.write(Kind="http-route", Name="web", Parents=[{"Name": "edge", "SectionName": "http"}], Rules=rules)
    await stand.write(
        Kind="tcp-route", Name="db", Parents=[{"Name": "edge", "SectionName": "raw"}], Services=[{"Name": "db"}]
    )
    services = [{"Name": "web", "Hosts": ["*"]}]
    await stand.write(
        Kind="ingress-gateway", Name="door", Listeners=[{"Port": ingress, "Protocol": "http", "Services": services}]
    )
    await stand.bind()
    await stand.start("edge", "api-gateway", own[0], {})
    await stand.start("door", "ingress-gateway", own[1], {})

    def statuses(path: str, **headers: str) -> list[int]:
        return [ask(number, path, **headers).status for number in (port, ingress)]

    await stand.until(lambda: (statuses("/"), greet(raw)), lambda got: got == ([200] * 2, "db echo"))
    connection = http.client.HTTPConnection(HOST, port, timeout=20)

    def ask_again(path: str) -> int:
        connection.request("GET", path)
        with connection.getresponse() as response:
            response.read()
            return response.status

    assert ask_again("/admin") == 200
    gateways = {"Gateways": ["edge", "door"]}
    denied = [rule({"request.headers[X-Bot]": "*"}), rule({"source.ip": HOST, "destination.port": str(raw)})]
    await apply(
        stand,
        policy(
            "bots",
            "deny",
            *denied,
            rule({"request.method": "GET", "request.headers[:path]": "/admin"}),
            Selector=gateways,
        ),
    )
    await stand.until(lambda: statuses("/", x_bot="1"), lambda got: got == [403] * 2)
    assert (ask_again("/admin"), ask_again("/")) == (403, 200)
    connection.close()
    await stand.until(lambda: greet(raw), lambda got: "echo" not in got)
    assert ask(port, "/members", Authorization=sign(), x_bot="1").status == 403
    assert (ask(port, "/members", Authorization=sign()).status, ask(port, "/members").status) == (200, 401)

    allowed = rule({"request.auth.principal": "*"}), rule({"remote.ip": "192.0.2.0/24"})
    await apply(stand, policy("users", "allow", *allowed, Selector=gateways, JWTProviders=["okta"]))
    await stand.until(lambda: statuses("/", Authorization=forge()), lambda got: got == [401] * 2)
    await stand.until(lambda: statuses("/", Authorization=sign(sub="ada")), lambda got: got == [200] * 2)
    assert statuses("/") == statuses("/", x_forwarded_for="192.0.2.1") == [403] * 2
    assert not stand.plane.refused
