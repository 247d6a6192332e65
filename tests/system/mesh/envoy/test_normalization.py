"""No spelling of a path gets around a rule, at any listener of a real Envoy."""

import json
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.envoy.resource import LISTENER
from mesh.envoy.translate import translate_snapshot
from tests.mesh.envoy.apps import HOST, HttpApp, ask, envoy_binary
from tests.mesh.envoy.issuer import issuer
from tests.mesh.envoy.stand import Stand
from tests.support.process import free_ports

pytestmark = pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")

SPELLINGS = ("//admin", "/./admin", "/x/../admin", "/%61dmin", "/x/%2E%2e/admin", "/x%2f..%2Fadmin", "/x\\..\\admin")
ALLOW_REST = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
TYPES = "type.googleapis.com/envoy.extensions.filters."


async def start_pair(stand: Stand, **proxy: Any) -> int:
    """Start web and its caller; return the caller's upstream port."""
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    (port,) = free_ports(1)
    await stand.add("web", HttpApp("web"), **proxy)
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": port}])
    await stand.until(lambda: ask(port).status, lambda status: status == 200)
    return port


async def deny_admin(stand: Stand, *more: dict[str, Any]) -> None:
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    permissions = [*more, {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}, ALLOW_REST]
    await stand.write(Kind="service-intentions", Name="web", Sources=[{"Name": "client", "Permissions": permissions}])


async def test_the_first_path_rule_holds_before_the_listener_normalizes(stand: Stand) -> None:
    port, name = await start_pair(stand), "web-sidecar-proxy"
    await deny_admin(stand)
    resources = translate_snapshot(await stand.compose(stand.proxies[name]))
    stand.plane.set(name, {**resources, LISTENER: stand.plane.resources[name][LISTENER]})
    await stand.until(lambda: ask(port, "/admin").status, lambda status: status == 403)
    assert {path: ask(port, path).status for path in SPELLINGS} == dict.fromkeys(SPELLINGS, 400)
    assert ask(port, "/.well-known/a..b%20c?next=//x/../y").status == 200


async def test_no_normalized_path_is_refused(stand: Stand) -> None:
    await deny_admin(stand)
    port = await start_pair(stand)
    paths = [f"/a%{code:02x}b" for code in range(1, 256)]
    paths += [path.replace("dmin", "bc") for path in SPELLINGS] + ["/a/.", "/a/..", "/%2561", "/a%5c%5cb", "/%2e%2e%2e"]
    assert [path for path in paths if ask(port, path).status != 200] == []


@pytest.mark.parametrize("place", ["filter_chains", "default_filter_chain"])
async def test_a_custom_listener_gets_normalization_and_tokens_with_its_rules(stand: Stand, place: str) -> None:
    route = {"match": {"prefix": "/"}, "route": {"cluster": "local_app"}}
    manager = {
        "@type": f"{TYPES}network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "own",
        "route_config": {"virtual_hosts": [{"name": "own", "domains": ["*"], "routes": [route]}]},
        "http_filters": [{"name": "router", "typed_config": {"@type": f"{TYPES}http.router.v3.Router"}}],
    }
    chain = {"filters": [{"name": "manager", "typed_config": manager}]}
    provider, sign = issuer("okta")
    await stand.write(**provider)
    await deny_admin(stand, {"Action": "deny", "HTTP": {"PathPrefix": "/"}, "JWT": {"Providers": [{"Name": "okta"}]}})
    public, port = free_ports(2)
    listener = {"address": {"socket_address": {"address": HOST, "port_value": public}}}
    config = {"envoy_public_listener_json": json.dumps({**listener, place: [chain] if place[-1] == "s" else chain})}
    app = stand.apps["web"] = HttpApp("web")
    proxy = {"DestinationServiceName": "web", "LocalServicePort": app.port, "Config": config}
    await stand.start("web-sidecar-proxy", "connect-proxy", public, proxy)
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": port}])
    await stand.until(lambda: ask(port).status, lambda status: status == 200)
    assert {path: ask(port, path).status for path in SPELLINGS} == dict.fromkeys(SPELLINGS, 403)
    assert ask(port, Authorization=sign()).status == 403
