"""Which extensions entries accept, which tokens satisfy an intention, and the variables in headers."""

import base64
import time
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.mesh.envoy.issuer import issuer
from tests.support.mesh import Mesh, Service, ask
from tests.support.process import free_ports
from tests.support.waiting import until
from tests.system.drop_in.lab import MANAGEMENT_TOKEN, acl_settings
from tests.system.drop_in.web_server import serve


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server(acl=acl_settings(tokens={"default": MANAGEMENT_TOKEN}))
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    server.write_entry("service-intentions", "*", Sources=[{"Name": "*", "Action": "allow"}])
    return server


@pytest.fixture(scope="module")
def mesh(server):
    with Mesh(server, server.folder / "mesh") as mesh:
        yield mesh


@pytest.fixture(scope="module")
def ports(mesh):
    """The upstreams of `web`."""
    names = ("vault", "checked", "cached", "lenient", "versioned", "reversed", "loose")
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    upstreams = [{"DestinationName": name, "LocalBindPort": port} for name, port in ports.items()]
    mesh.service("web", proxy={"Upstreams": upstreams})
    return ports


def is_accepted(server, name, **arguments):
    entry = {"Kind": "service-defaults", "Name": "unused", "EnvoyExtensions": [{"Name": name, "Arguments": arguments}]}
    return server.send("PUT", "config", entry).status == 200


@pytest.mark.parametrize(
    ("uri", "retries", "is_valid"),
    [
        (
            "https://user:a@files:8443/a%20b.wasm?c=100%",
            {"RetryBackOff": {"BaseInterval": "", "MaxInterval": ""}},
            True,
        ),
        ("files:8080/a.wasm", {"NumRetries": 0, "RetryBackOff": {"MaxInterval": "0s"}}, True),
        ("http://[::1]:80/a:b", {}, True),
        ("://files/a.wasm", {}, False),
        ("https://files/100%", {}, False),
        ("https://files:port/a.wasm", {}, False),
        ("/a.wasm", {"NumRetries": -1}, False),
        ("/a.wasm", {"RetryBackOff": {"BaseInterval": "0s"}}, False),
        ("/a.wasm", {"RetryBackOff": {"BaseInterval": "soon"}}, False),
        ("/a.wasm", {"RetryBackOff": {"BaseInterval": "1s", "MaxInterval": "0s"}}, False),
    ],
)
def test_remote_wasm_code_is_validated(server, uri, retries, is_valid):
    remote = {"HttpURI": {"Service": {"Name": "files"}, "URI": uri}, "SHA256": "0" * 64, "RetryPolicy": retries}
    arguments = {
        "Protocol": "http",
        "ListenerType": "inbound",
        "PluginConfig": {"VmConfig": {"Code": {"Remote": remote}}},
    }
    assert is_accepted(server, "builtin/wasm", **arguments) == is_valid


def test_a_pattern_for_headers_needs_exactly_one_comparison(server):
    def accepts(pattern):
        service = {"Target": {"URI": ":9191"}, "AuthorizationResponse": {"AllowedClientHeaders": [pattern]}}
        return is_accepted(server, "builtin/ext-authz", Config={"HttpService": service})

    assert list(map(accepts, ({"Exact": "a"}, {}, {"Exact": "a", "Prefix": "b"}))) == [True, False, False]


def test_the_value_of_a_patch_may_be_a_block(server):
    clusters = {"ResourceType": "cluster", "TrafficDirection": "outbound"}
    patch = {"ResourceFilter": clusters, "Op": "add", "Path": "/outlier_detection", "Value": [{"consecutive_5xx": 3}]}
    assert is_accepted(server, "builtin/property-override", Patches=[patch])


@pytest.mark.parametrize(
    ("path", "is_valid"),
    [
        ("/outlier_detection/interval", True),
        ("/outlier_detection/nope", False),
        ("/circuit_breakers/thresholds/x", False),
    ],
)
def test_the_whole_path_of_a_removal_is_validated(server, path, is_valid):
    patch = {
        "ResourceFilter": {"ResourceType": "cluster", "TrafficDirection": "outbound"},
        "Op": "remove",
        "Path": path,
    }
    assert is_accepted(server, "builtin/property-override", Patches=[patch]) == is_valid


def test_a_patch_leaves_the_services_alone_that_it_does_not_name(server, mesh):
    def patch(mark, **service):
        clusters = {"ResourceType": "cluster", "TrafficDirection": "outbound", "Services": [service]}
        return {"ResourceFilter": clusters, "Op": "add", "Path": "/alt_stat_name", "Value": mark}

    server.call("POST", "query", {"Name": "nearest", "Service": {"Service": "db", "Connect": True}})
    patches = [
        patch("right-mark", Name="cache", Namespace="default", Partition="default"),
        patch("wrong-mark", Name="nearest"),
        patch("wrong-mark", Name="db", Namespace="other"),
        patch("wrong-mark", Name="db", Partition="other"),
    ]
    extension = {"Name": "builtin/property-override", "Arguments": {"Patches": patches}}
    server.write_entry("service-defaults", "patched", EnvoyExtensions=[extension])
    upstreams = [
        {"DestinationName": name, "DestinationType": kind, "LocalBindPort": free_ports(1)[0]}
        for name, kind in (("db", "service"), ("cache", "service"), ("nearest", "prepared_query"))
    ]
    mesh.service("db")
    mesh.service("patched", proxy={"Upstreams": upstreams})
    until(lambda: ask(upstreams[2]["LocalBindPort"]) == (200, "db"))
    until(lambda: "right-mark" in ask(mesh.admin["patched"], "/config_dump")[1])
    assert "wrong-mark" not in ask(mesh.admin["patched"], "/config_dump")[1]


def test_a_malformed_identity_is_not_authorized(server):
    root = f"spiffe://{server.get('connect/ca/roots')['TrustDomain']}/ns/default/dc"
    uris = (f"{root}/dc1/svc/w%65b", f"{root}/dc1/svc/we\nb", f" {root}/dc1/svc/web", f"{root}/%zz/svc/web")
    responses = [server.send("POST", "agent/connect/authorize", {"Target": "db", "ClientCertURI": uri}) for uri in uris]
    assert [response.status for response in responses] == [200, 400, 400, 400]


def test_a_token_needs_its_issuer_and_exact_claims(server, mesh, ports):
    (login, sign), (anyone, sign_other) = issuer("login"), issuer("anyone")
    server.put("config", login)
    server.put("config", {**anyone, "Issuer": ""})
    claims = [{"Path": ["role"], "Value": "admin"}]
    providers = [{"Name": name, "VerifyClaims": claims} for name in ("login", "anyone")]
    permission = {"Action": "allow", "HTTP": {"PathPrefix": "/"}, "JWT": {"Providers": providers}}
    server.write_entry("service-intentions", "vault", Sources=[{"Name": "web", "Permissions": [permission]}])
    mesh.service("vault")
    until(lambda: ask(ports["vault"], authorization=sign(role="admin"))[0] == 200)
    tokens = (sign(role=["admin"]), sign(role="admin", exp=time.time() - 300), sign_other(role="admin"))
    assert [ask(ports["vault"], authorization=token)[0] for token in tokens] == [403, 403, 403]


def test_an_expired_token_is_valid_for_at_most_another_minute(server, mesh, ports):
    provider, sign = issuer("lenient")
    server.put("config", {**provider, "ClockSkewSeconds": 3600})
    sources = [{"Name": "web", "Action": "allow"}]
    server.write_entry("service-intentions", "lenient", JWT={"Providers": [{"Name": "lenient"}]}, Sources=sources)
    mesh.service("lenient")
    until(lambda: ask(ports["lenient"], authorization=sign())[0] == 200)
    assert ask(ports["lenient"], authorization=sign(exp=time.time() - 300))[0] == 403


def test_inline_keys_need_not_be_strict_json(server, mesh, ports):
    provider, sign = issuer("loose")
    keys = base64.b64decode(provider["JSONWebKeySet"]["Local"]["JWKS"])
    loose = keys.replace(b'"keys"', b"keys").replace(b'"kty"', b"'kty'").replace(b"}]", b"},]")
    server.put("config", {**provider, "JSONWebKeySet": {"Local": {"JWKS": base64.b64encode(loose).decode()}}})
    sources = [{"Name": "web", "Action": "allow"}]
    server.write_entry("service-intentions", "loose", JWT={"Providers": [{"Name": "loose"}]}, Sources=sources)
    mesh.service("loose")
    until(lambda: ask(ports["loose"], authorization=sign())[0] == 200)
    assert ask(ports["loose"])[0] == 403


def test_a_sidecar_applies_an_extension_whatever_versions_it_names(server, mesh, ports):
    script = 'function envoy_on_request(handle) handle:respond({[":status"] = "418"}, "") end'
    lua = {"Name": "builtin/lua", "Arguments": {"Listener": "inbound", "Script": script}}
    versions = {"EnvoyVersion": "< 1.2.3beta", "ConsulVersion": "> 9"}
    server.write_entry("service-defaults", "versioned", Protocol="http", EnvoyExtensions=[lua | versions])
    mesh.service("versioned")
    until(lambda: ask(ports["versioned"])[0] != 503)
    assert ask(ports["versioned"])[0] == 418


def test_an_authorization_service_checks_inbound_calls_whatever_its_listener_type(server, mesh, ports):
    with serve(lambda request: 401) as authorizer:
        config = {"HttpService": {"Target": {"URI": authorizer.address, "Timeout": "10s"}}}
        arguments = {"ListenerType": "outbound", "Config": config}
        extension = {"Name": "builtin/ext-authz", "Required": True, "Arguments": arguments}
        server.write_entry("service-defaults", "reversed", Protocol="http", EnvoyExtensions=[extension])
        mesh.service("reversed")
        until(lambda: ask(ports["reversed"])[0] != 503)
        assert ask(ports["reversed"])[0] == 401


def test_plain_callers_do_not_pass_a_required_authorization_service(lictor_only, server, mesh):
    """Consul configures no such proxy. Without a redirect, the service's port is the sidecar's at another address."""
    server.put("config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
    with serve(lambda request: 200 if request.path == "/open" else 401) as authorizer:
        config = {"HttpService": {"Target": {"URI": authorizer.address, "Timeout": "10s"}}}
        extension = {"Name": "builtin/ext-authz", "Required": True, "Arguments": {"Config": config}}
        server.write_entry("service-defaults", "mixed", MutualTLSMode="permissive", EnvoyExtensions=[extension])
        service = Service("mixed")
        mesh.callback(service.shutdown)
        proxy = {"Mode": "transparent", "TransparentProxy": {"OutboundListenerPort": free_ports(1)[0]}}
        sidecar = {"Address": "127.0.0.9", "Port": service.server_port, "Proxy": proxy}
        registration = {"Name": "mixed", "Port": service.server_port, "Connect": {"SidecarService": sidecar}}
        server.put("agent/service/register", registration)
        mesh.envoy("mixed")

        def status(path):
            try:
                with closing(HTTPConnection("127.0.0.9", service.server_port, timeout=10)) as connection:
                    connection.request("GET", path)
                    return connection.getresponse().status
            except OSError:
                return 0

        until(lambda: status("/open") == 200)
        assert status("/closed") == 401


def test_keys_may_be_cached_for_a_number_of_seconds(server, mesh, ports):
    provider, sign = issuer("remote")
    keys = base64.b64decode(provider["JSONWebKeySet"]["Local"]["JWKS"])
    key_server = Service(keys.decode())
    mesh.callback(key_server.shutdown)
    remote = {"URI": f"http://127.0.0.1:{key_server.server_port}/keys", "CacheDuration": 300}
    server.put("config", {**provider, "JSONWebKeySet": {"Remote": remote}})
    sources = [{"Name": "web", "Action": "allow"}]
    server.write_entry("service-intentions", "cached", JWT={"Providers": [{"Name": "remote"}]}, Sources=sources)
    mesh.service("cached")
    until(lambda: ask(ports["cached"], authorization=sign())[0] == 200)
    assert '"cache_duration": "300s"' in ask(mesh.admin["cached"], "/config_dump")[1]


def test_an_empty_body_setting_and_variables_in_headers_are_accepted(server, mesh, ports):
    changes = {"Set": {"x-attempt": "%UPSTREAM_REQUEST_ATTEMPT_COUNT%"}}
    server.write_entry("service-router", "checked", Routes=[{"Destination": {"RequestHeaders": changes}}])
    with serve() as authorizer:
        target = {"URI": f"127.0.0.1:{authorizer.server_port}", "Timeout": "10s"}
        config = {"HttpService": {"Target": target}, "WithRequestBody": {}}
        extension = {"Name": "builtin/ext-authz", "Required": True, "Arguments": {"Config": config}}
        server.write_entry("service-defaults", "checked", Protocol="http", EnvoyExtensions=[extension])
        service = mesh.service("checked")
        until(lambda: ask(ports["checked"])[0] == 200 and service.headers.get("x-attempt") == "1")
        assert authorizer.requests


def test_a_gateway_inherits_no_script_from_the_global_defaults(lab):
    server = lab.start_server()
    script = 'function envoy_on_request(handle) handle:respond({[":status"] = "418"}, "") end'
    lua = {"Name": "builtin/lua", "Arguments": {"Listener": "outbound", "Script": script}}
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"}, EnvoyExtensions=[lua])
    public, own, upstream = free_ports(3)
    listener = {"Port": public, "Protocol": "http", "Services": [{"Name": "shop", "Hosts": ["shop.example"]}]}
    server.write_entry("ingress-gateway", "edge", Listeners=[listener])
    server.put(
        "agent/service/register", {"Kind": "ingress-gateway", "Name": "edge", "Address": "127.0.0.1", "Port": own}
    )
    with Mesh(server, server.folder / "mesh") as mesh:
        mesh.service("shop", proxy={"Upstreams": [{"DestinationName": "other", "LocalBindPort": upstream}]})
        mesh.envoy("edge", "-proxy-id=edge")
        until(lambda: ask(upstream)[0] == 418)
        until(lambda: ask(public, host="shop.example") == (200, "shop"))


def test_where_the_default_allows_a_callers_denial_for_all_services_holds(lab):
    server = lab.start_server()
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    server.write_entry("service-intentions", "shop", Sources=[{"Name": "*", "Action": "allow"}])
    (port,) = free_ports(1)
    with Mesh(server, server.folder / "mesh") as mesh:
        mesh.service("shop", proxy={"Upstreams": [{"DestinationName": "shop", "LocalBindPort": port}]})
        until(lambda: ask(port)[0] == 200)
        server.write_entry("service-intentions", "*", Sources=[{"Name": "shop", "Action": "deny"}])
        until(lambda: ask(port)[0] == 403)


@pytest.mark.parametrize(("timeout", "is_valid"), [("1d", False), ("", True), ("2s", True)])
def test_the_timeout_of_wasm_code_is_validated_only_if_it_is_remote(server, timeout, is_valid):
    def accepts(**code):
        plugin = {"VmConfig": {"Code": code}}
        return is_accepted(server, "builtin/wasm", Protocol="http", ListenerType="inbound", PluginConfig=plugin)

    uri = {"Service": {"Name": "files"}, "URI": "https://files/a.wasm", "Timeout": timeout}
    assert accepts(Remote={"HttpURI": uri, "SHA256": "0" * 64}) == is_valid
    assert accepts(Local={"Filename": "a.wasm"}, Remote={"HttpURI": {"Timeout": timeout}})


def test_an_authorization_service_has_unlimited_time_with_a_timeout_of_zero(server, mesh):
    def respond(request):
        time.sleep(1.5)
        return 401

    port, unused, sidecar_port = free_ports(3)
    with serve(respond) as authorizer:
        sidecar = {"Port": sidecar_port, "Checks": [{"TTL": "1h", "Status": "passing"}]}
        service = {"Name": "judge", "Port": authorizer.server_port, "Connect": {"SidecarService": sidecar}}
        server.put("agent/service/register", service)
        mesh.envoy("judge")
        config = {"HttpService": {"Target": {"Service": {"Name": "judge"}, "Timeout": "0s"}}}
        extension = {"Name": "builtin/ext-authz", "Required": True, "Arguments": {"Config": config}}
        server.write_entry("service-defaults", "patient", Protocol="http", EnvoyExtensions=[extension])
        mesh.service("patient", proxy={"Upstreams": [{"DestinationName": "judge", "LocalBindPort": unused}]})
        mesh.service("visitor", proxy={"Upstreams": [{"DestinationName": "patient", "LocalBindPort": port}]})
        until(lambda: ask(port)[0] == 401)
