"""Real requests through real Envoys, configured from snapshots."""

import base64
import json
import socket
import time
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from model.errors import RpcError
from tests.mesh.envoy.apps import HttpApp, TcpApp, ask, envoy_binary, greet, listens
from tests.mesh.envoy.issuer import issuer
from tests.mesh.envoy.stand import Stand
from tests.mesh.snapshot.world import TAIL, listener
from tests.support.process import free_ports

pytestmark = [pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")]


async def test_tcp_and_http_traffic_flows_through_sidecars(stand: Stand) -> None:
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    bounds = {"TLSMaxVersion": "TLSv1_2", "CipherSuites": ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]}
    await stand.write(Kind="mesh", TLS={"Incoming": bounds})
    to_web, to_db = free_ports(2)
    patient = {"xds_fetch_timeout_ms": 30_000, "handshake_timeout_ms": 9000}
    await stand.add("web", HttpApp("web"), Config=patient, LocalServiceAddress="localhost")
    await stand.add("db", TcpApp("db"))
    at_name = {"LocalBindAddress": "localhost", "LocalBindPort": to_web}
    upstreams = [{"DestinationName": "web", **at_name}, {"DestinationName": "db", "LocalBindPort": to_db}]
    await stand.add("client", Upstreams=upstreams, Config=patient)
    answer = await stand.until(
        lambda: ask(to_web, "/a/b?x=1", x_forwarded_client_cert="forged"), lambda one: one.status == 200
    )
    assert (answer.sender, answer.path) == ("web", "/a/b?x=1")
    certificate = answer.headers["x-forwarded-client-cert"]
    assert "svc/client" in certificate and "forged" not in certificate
    assert await stand.until(lambda: greet(to_db), lambda one: one == "db echo")
    assert not stand.plane.refused


@pytest.mark.parametrize("direction", ["Incoming", "Outgoing"])
async def test_a_mesh_works_with_tls_1_3_only(direction: str, stand: Stand) -> None:
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    await stand.write(Kind="mesh", TLS={direction: {"TLSMinVersion": "TLSv1_3"}})
    (to_web,) = free_ports(1)
    await stand.add("web", HttpApp("web"))
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web}])
    await stand.until(lambda: ask(to_web), lambda one: one.status == 200)


def used_groups(stand: Stand, proxy: str) -> dict[str, int]:
    """The key exchanges of an Envoy's connections so far."""
    lines = stand.stats(proxy, r"ssl\.curves\.").splitlines()
    counts: dict[str, int] = {}
    for name, count in (line.split(": ") for line in lines):
        group = name.rpartition(".")[2]
        counts[group] = counts.get(group, 0) + int(count)
    return counts


async def test_the_key_exchange_resists_quantum_computers(stand: Stand) -> None:
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    (to_web,) = free_ports(1)
    await stand.add("web", HttpApp("web"))
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web}])
    await stand.until(lambda: ask(to_web).status, lambda status: status == 200)
    assert used_groups(stand, "client-sidecar-proxy").keys() == {"X25519MLKEM768"}
    await stand.write(Kind="mesh", TLS={"Incoming": {"ECDHCurves": ["P-384", "X25519"]}})
    await stand.push()
    await stand.until(
        lambda: ask(to_web).status and used_groups(stand, "web-sidecar-proxy"), lambda used: len(used) == 2
    )
    assert used_groups(stand, "web-sidecar-proxy").keys() == {"X25519MLKEM768", "X25519"}
    assert not stand.plane.refused


@pytest.mark.usefixtures("both_forms")
async def test_a_bad_registration_does_not_block_updates_for_other_services(stand: Stand) -> None:
    await stand.add("web", TcpApp("web"))
    (address,) = {stand.server.store.virtual_ips.address("web")}
    directly = {"TransparentProxy": {"DialedDirectly": True}}
    wrong: tuple[dict[str, Any], ...] = (
        {"Address": "fe80::1%eth0"},
        {"Address": "/" + "x" * 200},
        {"Address": "/a\0b"},
        {"Address": "/a\udc80"},
        {"Port": 70_000},
        {"Port": -1},
        {"Weights": {"Passing": 5_000_000_000, "Warning": 1}},
        {"TaggedAddresses": {"virtual": {"Address": "nonsense", "Port": 80}}},
        {"TaggedAddresses": {"virtual": {"Address": address, "Port": 80}}},
        {"Address": "db.example", "Proxy": directly},
        {"Address": address, "Proxy": directly},
    )
    for number, fields in enumerate(wrong):
        name = f"other{number}"
        await stand.register(name, "10.0.0.9", Service=name, Port=80)
        proxy = {"DestinationServiceName": name, **fields.get("Proxy", {})}
        row = {"Kind": "connect-proxy", "Service": f"{name}-proxy", "Port": 21000, **fields, "Proxy": proxy}
        await stand.register(name, "10.0.0.9", **row)
    with pytest.raises(RpcError, match="not UTF-8"):
        await stand.register("other", "10.0.0.9", Service="other\udc80", Port=80)
    to_web, outbound = free_ports(2)
    upstreams = [{"DestinationName": "web", "LocalBindPort": to_web}]
    transparent = {"Mode": "transparent", "TransparentProxy": {"OutboundListenerPort": outbound}}
    await stand.add("client", Upstreams=upstreams, **transparent)
    await stand.start("gateway", "mesh-gateway", *free_ports(1), {})
    assert await stand.until(lambda: greet(to_web), bool) == "web echo"
    await stand.until(lambda: listens(outbound), bool)
    chains = listener(await stand.compose(stand.proxies["client-sidecar-proxy"]), "outbound_listener").chains
    (clusters,) = [chain.proxy.clusters for chain in chains if address in chain.addresses]  # type: ignore[union-attr]
    assert [one.cluster for one in clusters] == [f"web.{TAIL}"]
    assert not stand.plane.refused


async def test_intentions_cannot_be_bypassed_by_another_spelling(stand: Stand) -> None:
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    (to_web,) = free_ports(1)
    await stand.add("web", HttpApp("web"))
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web}])
    plain = await stand.until(lambda: ask(to_web, "/x//../y"), lambda one: one.status == 200)
    assert plain.path == "/x//../y", "where no rule looks at paths they stay as they are"
    permission = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
    await stand.write(Kind="service-intentions", Name="web", Sources=[{"Name": "client", "Permissions": [permission]}])
    await stand.push()
    await stand.until(lambda: ask(to_web, "/./admin"), lambda one: one.status == 403)
    tricks = ("//admin", "/x/../admin", "/./admin", "/%61dmin", "/%2e%2e/admin", "/x/%2e%2e/admin", "/x%2f..%2fadmin")
    tricks += ("/ADMIN", "/admin;a=1", "/x/..//admin", "/admin%2fx", "///x/..//..//admin")
    statuses = {path: ask(to_web, path).status for path in tricks}
    assert set(statuses.values()) == {403}, statuses
    assert ask(to_web, "/admin/../x").status == 200
    assert ask(to_web, "/a%20b?q=%61//").path == "/a%20b?q=%61//"


async def test_the_mesh_entry_controls_path_normalization(stand: Stand) -> None:
    async def set_normalization(**settings: Any) -> None:
        await stand.write(Kind="mesh", HTTP={"Incoming": {"RequestNormalization": settings}})
        await stand.push()

    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    (to_web,) = free_ports(1)
    await stand.add("web", HttpApp("web"))
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web}])
    await set_normalization(
        HeadersWithUnderscoresAction="REJECT_REQUEST", PathWithEscapedSlashesAction="REJECT_REQUEST"
    )
    await stand.until(lambda: ask(to_web, "/a%2Fb").status, lambda status: status == 400)
    assert ask(to_web, "/x/../y//z").path == "/y//z"
    with socket.create_connection(("127.0.0.1", to_web), 20) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nHost: a\r\nx_y: 1\r\nConnection: close\r\n\r\n")
        assert connection.makefile("rb").readline().split()[1] == b"400"
    permission = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
    await stand.write(Kind="service-intentions", Name="web", Sources=[{"Name": "client", "Permissions": [permission]}])
    await set_normalization(InsecureDisablePathNormalization=True, MergeSlashes=True)
    # Slashes are merged and dots kept, once both proxies know.
    await stand.until(lambda: ask(to_web, "/x/..//admin"), lambda answer: answer.path == "/x/../admin")
    assert ask(to_web, "/admin").status == 403
    assert not stand.plane.refused


async def test_intentions_decide_which_calls_are_allowed(stand: Stand) -> None:
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    ports = free_ports(4)
    db = TcpApp("db")
    await stand.add("web", HttpApp("web"))
    await stand.add("db", db)
    for number, name in enumerate(("client", "other")):
        web, bytes_ = ports[number], ports[number + 2]
        upstreams = [
            {"DestinationName": "web", "LocalBindPort": web},
            {"DestinationName": "db", "LocalBindPort": bytes_},
        ]
        await stand.add(name, Upstreams=upstreams)
    for port in ports[:2]:
        await stand.until(lambda port=port: ask(port), lambda one: one.status == 200)
    for port in ports[2:]:
        await stand.until(lambda port=port: greet(port), lambda one: one == "db echo")
    sources = [{"Name": "client", "Action": "deny"}]
    for name in ("web", "db"):
        await stand.write(Kind="service-intentions", Name=name, Sources=sources)
    await stand.push()
    await stand.until(lambda: ask(ports[0]), lambda one: one.status == 403)
    await stand.until(lambda: greet(ports[2]), lambda one: one == "")
    assert (ask(ports[1]).status, greet(ports[3])) == (200, "db echo")
    team = {"Name": "x-team", "Contains": "SHOP", "IgnoreCase": True}
    permissions = [
        {"Action": "allow", "HTTP": {"PathExact": "/a", "Methods": ["GET", "HEAD"]}},
        {"Action": "allow", "HTTP": {"PathExact": "/c", "Header": [team]}},
    ]
    sources = [{"Name": "client", "Permissions": permissions}, {"Name": "*", "Action": "allow"}]
    await stand.write(Kind="service-intentions", Name="web", Sources=sources)
    await stand.write(Kind="service-intentions", Name="db", Sources=[{"Name": "client", "Action": "allow"}])
    stand.default_allow = False
    await stand.push()
    await stand.until(lambda: ask(ports[0], "/a"), lambda one: one.status == 200)
    assert [ask(ports[0], "/b").status, ask(ports[0], "/a", "POST", "").status, ask(ports[1], "/b").status] == [
        403,
        403,
        200,
    ]
    assert [ask(ports[0], "/c", x_team=team).status for team in ("the Shop's", "other")] == [200, 403]
    await stand.until(lambda: greet(ports[3]), lambda one: one == "")
    assert greet(ports[2]) == "db echo"
    assert not stand.plane.refused


async def test_a_failing_instance_is_left_out(stand: Stand) -> None:
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    (to_web,) = free_ports(1)
    bad, good = HttpApp("web-1"), HttpApp("web-2")
    for instance, app in (("web-1", bad), ("web-2", good)):
        port = await stand.add("web", app, instance)
        await stand.until(lambda port=port: listens(port), bool)  # Else its start is its first failure.
    health = {"passive_health_check": {"interval": "100ms", "max_failures": 3, "base_ejection_time": "60s"}}
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web, "Config": health}])
    await stand.until(lambda: {ask(to_web).sender for _ in range(10)}, lambda one: one == {"web-1", "web-2"})
    bad.status = 500
    await stand.until(lambda: {ask(to_web).status for _ in range(10)}, lambda one: one == {200})
    good.status = 500
    for _ in range(30):
        assert ask(to_web).status == 500, "the last instance stays, well or not"


async def test_another_service_takes_over_only_when_none_is_left(stand: Stand) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await stand.write(Kind="service-resolver", Name="web", Failover={"*": {"Service": "alt"}})
    (to_web,) = free_ports(1)
    for name in ("web-1", "web-2"):
        await stand.add("web", HttpApp(name), name)
    await stand.add("alt", HttpApp("alt"))
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web}])
    await stand.until(lambda: {ask(to_web).sender for _ in range(10)}, lambda one: one == {"web-1", "web-2"})
    await stand.register("node-web-1", "127.0.0.1", "critical", Service="web", ID="web-1", Port=1)
    await stand.register(
        "node-web-1",
        "127.0.0.1",
        "critical",
        ID="web-1-sidecar-proxy",
        Service="web-1-sidecar-proxy",
        Kind="connect-proxy",
        Port=1,
        Proxy={"DestinationServiceName": "web"},
    )
    await stand.push()
    await stand.until(lambda: {ask(to_web).sender for _ in range(50)}, lambda one: one == {"web-2"})
    process = stand.processes["web-2-sidecar-proxy"]
    process.kill()  # No check has noticed yet.
    await stand.until(lambda: ask(to_web).sender, lambda one: one == "alt")


async def test_far_instances_take_over_when_no_near_one_is_healthy(stand: Stand) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await stand.write(Kind="service-resolver", Name="web", PrioritizeByLocality={"Mode": "failover"})
    (to_web,) = free_ports(1)
    apps = {zone: HttpApp(zone) for zone in ("eu-a", "eu-b", "us-a")}
    for zone, app in apps.items():
        port = await stand.add("web", app, f"web-{zone}", zone)
        await stand.until(lambda port=port: listens(port), bool)  # Else its start is its first failure.
    health = {"passive_health_check": {"interval": "100ms", "max_failures": 3, "base_ejection_time": "60s"}}
    upstream = {"DestinationName": "web", "LocalBindPort": to_web, "Config": health}
    await stand.add("client", zone="eu-a", Upstreams=[upstream])
    await stand.until(lambda: ask(to_web).status, lambda one: one == 200)
    for zone, app in apps.items():
        await stand.until(lambda: {ask(to_web).sender for _ in range(10)}, lambda one, zone=zone: one == {zone})
        app.status = 500
    for _ in range(30):
        assert ask(to_web).status == 500, "when none is well, all are better than none"


async def test_router_entries_take_effect(stand: Stand) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    header = {"HTTP": {"Header": [{"Name": "x-v", "Exact": "2"}], "QueryParam": [{"Name": "q", "Regex": "a+"}]}}
    changes = {"RequestHeaders": {"Add": {"x-a": "1"}, "Set": {"x-s": "new"}, "Remove": ["x-r"]}}
    routes = [
        {"Match": {"HTTP": {"PathPrefix": "/v1/"}}, "Destination": {"Service": "alt", "PrefixRewrite": "/", **changes}},
        {"Match": header, "Destination": {"Service": "alt"}},
        {"Match": {"HTTP": {"PathExact": "/slow"}}, "Destination": {"RequestTimeout": "300ms"}},
        {"Match": {"HTTP": {"PathExact": "/retry"}}, "Destination": {"NumRetries": 2, "RetryOnStatusCodes": [503]}},
        {
            "Match": {"HTTP": {"PathExact": "/tries"}},
            "Destination": {"NumRetries": 1, "PerTryTimeout": "1s", "RetryOn": ["gateway-error"]},
        },
        {"Match": {"HTTP": {"PathPrefix": "/old/"}}, "Destination": {"Redirect": {"Path": "/new/", "Status": 308}}},
        {"Match": {"HTTP": {"PathPrefix": "/Any/", "CaseInsensitive": True}}, "Destination": {"Service": "alt"}},
        {"Match": {"HTTP": {"PathExact": "/none"}}, "Destination": {"DirectResponse": {"Status": 404, "Body": "no"}}},
        {
            "Match": {"HTTP": {"PathExact": "/copied"}},
            "Destination": {"PathRewrite": "/seen", "HostRewrite": "a.b", "Mirrors": [{"Name": "alt"}]},
        },
        {"Match": {"HTTP": {"PathExact": "/brief"}}, "Destination": {"Service": "alt"}},
        {"Match": {"HTTP": {"PathExact": "/endless"}}, "Destination": {"Service": "alt", "RequestTimeout": "-1s"}},
    ]
    await stand.write(Kind="service-router", Name="web", Routes=routes)
    await stand.write(Kind="service-resolver", Name="alt", RequestTimeout="300ms")
    (to_web,) = free_ports(1)
    web = HttpApp("web")
    await stand.add("web", web)
    alt = HttpApp("alt")
    await stand.add("alt", alt)
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web}])
    found = await stand.until(lambda: ask(to_web, "/v1/x", x_r="1", x_s="old"), lambda one: one.status == 200)
    assert (found.sender, found.path) == ("alt", "/x")
    assert (found.headers["x-a"], found.headers["x-s"], found.headers.get("x-r")) == ("1", "new", None)
    assert ask(to_web, "/?q=aa", x_v="2").sender == "alt"
    assert (ask(to_web, "/aNY/x").sender, ask(to_web, "/V1/x").sender) == ("alt", "web")
    assert ask(to_web, "/?q=ab", x_v="2").sender == "web"
    assert ask(to_web, "/ws", Connection="Upgrade", Upgrade="websocket").status == 101
    sent = ask(to_web, "/old/x?a=b")
    assert (sent.status, sent.got["location"]) == (308, f"http://127.0.0.1:{to_web}/new/x?a=b")
    assert (ask(to_web, "/none").status, web.requests) == (404, seen := web.requests)
    alt.requests = 0
    copied = ask(to_web, "/copied")
    assert (copied.path, copied.headers["host"], web.requests) == ("/seen", "a.b", seen + 1)
    await stand.until(lambda: alt.requests, lambda one: one == 1)
    web.status, web.requests = 503, 0
    assert (ask(to_web, "/retry").status, web.requests) == (503, 3)
    web.delay = 3.0
    assert ask(to_web, "/slow").status == 504
    assert (ask(to_web, "/tries").status, web.asked["/tries"]) == (504, 2)
    alt.delay = 1.0
    assert (ask(to_web, "/brief").status, ask(to_web, "/endless").status) == (504, 200)
    assert not stand.plane.refused


async def test_traffic_is_split_between_subsets_by_weight(stand: Stand) -> None:
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    subsets = {name: {"Filter": f'Service.ID == "web-{name}-sidecar-proxy"'} for name in ("a", "b")}
    await stand.write(Kind="service-resolver", Name="web", Subsets=subsets)
    splits = [{"Weight": 50, "ServiceSubset": "a"}, {"Weight": 50, "ServiceSubset": "b"}]
    await stand.write(Kind="service-splitter", Name="web", Splits=splits)
    (to_web,) = free_ports(1)
    for name in ("a", "b"):
        await stand.add("web", HttpApp(name), f"web-{name}")
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web}])
    await stand.until(lambda: {ask(to_web).sender for _ in range(20)}, lambda one: one == {"a", "b"})
    splits = [{"Weight": 100, "ServiceSubset": "b"}, {"Weight": 0, "ServiceSubset": "a"}]
    await stand.write(Kind="service-splitter", Name="web", Splits=splits)
    await stand.push()
    await stand.until(lambda: {ask(to_web).sender for _ in range(20)}, lambda one: one == {"b"})


LISTENER = "type.googleapis.com/envoy.config.listener.v3.Listener"
MANAGER = "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
ROUTER = "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router"


async def test_operators_raw_envoy_configuration_takes_effect(stand: Stand) -> None:
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    to_web, to_broken, public = free_ports(3)
    host = {
        "name": "all",
        "domains": ["*"],
        "request_headers_to_add": [{"header": {"key": "x-mine", "value": "1"}}],
        "routes": [{"match": {"prefix": "/"}, "route": {"cluster": "local_app"}}],
    }
    manager = {
        "@type": MANAGER,
        "stat_prefix": "mine",
        "route_config": {"name": "mine", "virtual_hosts": [host]},
        "http_filters": [{"name": "envoy.filters.http.router", "typed_config": {"@type": ROUTER}}],
    }
    listener = {
        "@type": LISTENER,
        "name": "mine",
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": public}},
        "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}],
    }
    config = {"envoy_public_listener_json": json.dumps(listener), "bind_port": public}
    await stand.add("web", HttpApp("web"), Config=config)
    upstreams: list[dict[str, object]] = [{"DestinationName": "web", "LocalBindPort": to_web}]
    upstreams += [{"DestinationName": "alt", "LocalBindPort": to_broken, "Config": {"envoy_listener_json": "{broken"}}]
    await stand.add("client", Upstreams=upstreams)
    registered = stand.proxies["web-sidecar-proxy"]
    await stand.register(
        "node-web",
        "127.0.0.1",
        ID=registered.id,
        Service=registered.service,
        Kind=registered.kind,
        Port=public,
        Proxy={"DestinationServiceName": "web"},
    )
    await stand.push()
    found = await stand.until(lambda: ask(to_web), lambda one: one.status == 200)
    assert found.headers["x-mine"] == "1"
    assert not listens(to_broken), "what cannot be read costs only itself"
    await stand.write(Kind="service-intentions", Name="web", Sources=[{"Name": "client", "Action": "deny"}])
    await stand.push()
    await stand.until(lambda: ask(to_web), lambda one: one.status == 403)
    assert ask(public).status == 0, "the mesh's TLS is put into it"


async def test_access_logs_are_written(stand: Stand) -> None:
    file = stand.folder / "access.txt"
    logs = {"Enabled": True, "Type": "file", "Path": str(file), "TextFormat": "%REQ(:PATH)% %RESPONSE_CODE%"}
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"}, AccessLogs=logs)
    (to_web,) = free_ports(1)
    await stand.add("web", HttpApp("web"))
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web}])
    await stand.until(lambda: ask(to_web, "/seen"), lambda one: one.status == 200)
    await stand.until(lambda: file.exists() and file.read_text().count("/seen 200"), lambda found: found >= 2)
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"}, AccessLogs={"Enabled": True})
    await stand.push()
    await stand.until(lambda: ask(to_web, "/json") and stand.logs(), lambda text: '"path":"/json"' in text)


async def test_requests_need_tokens(stand: Stand) -> None:
    okta, sign = issuer("okta")
    _, forge = issuer("okta")
    other, sign_other = issuer("other")
    none = {**other, "Name": "none", "JSONWebKeySet": {"Local": {"JWKS": base64.b64encode(b'{"keys": []}').decode()}}}
    for entry in (okta, other, none):
        await stand.write(**entry)
    await stand.write(Kind="service-defaults", Name="web", Protocol="http")
    admin = {"Providers": [{"Name": "okta", "VerifyClaims": [{"Path": ["perms", "role"], "Value": "admin"}]}]}
    permissions = [
        {"Action": "allow", "HTTP": {"PathPrefix": "/admin"}, "JWT": admin},
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
    ]
    either = {"Providers": [{"Name": "okta"}, {"Name": "other"}, {"Name": "none"}]}
    (to_web,) = free_ports(1)
    await stand.add("web", HttpApp("web"))
    await stand.add("client", Upstreams=[{"DestinationName": "web", "LocalBindPort": to_web}])
    await stand.until(lambda: ask(to_web), lambda one: one.status == 200)
    for default_allow in (True, False):
        stand.default_allow = default_allow
        sources = [{"Name": "client", "Permissions": [*permissions, {"Action": "allow", "HTTP": {"PathPrefix": "/"}}]}]
        await stand.write(Kind="service-intentions", Name="web", Sources=sources, JWT=either)
        await stand.push()
        await stand.until(lambda: ask(to_web).status, lambda status: status == 403)
        member = sign(perms={"role": "member"})
        await stand.until(lambda token=member: ask(to_web, Authorization=token).status, lambda status: status == 200)
        cases = [("/", sign_other(), 200), ("/", forge(), 403), ("/admin", member, 403), ("/admin", sign_other(), 403)]
        cases += [("/admin", sign(perms={"role": "admin"}), 200), ("/admin", sign(perms={"role": ["x", "admin"]}), 200)]
        cases += [("/", sign(exp=time.time() - 600), 403)]
        found = [ask(to_web, path, Authorization=token).status for path, token, _ in cases]
        assert found == [status for _, _, status in cases], default_allow
    assert not stand.plane.refused


@pytest.mark.usefixtures("both_forms")
async def test_named_ports_work_with_permissive_services_and_transparent_callers(stand: Stand) -> None:
    await stand.write(Kind="service-defaults", Name="web", Protocol="http", Ports=[{"Name": "db", "Protocol": "tcp"}])
    (to_db,) = free_ports(1)
    web, db = HttpApp("web"), TcpApp("db")
    stand.apps["db"] = db
    ports = [{"Name": "http", "Port": web.port, "Default": True}, {"Name": "db", "Port": db.port}]
    await stand.add("web", web, LocalServicePorts=ports, MutualTLSMode="permissive")
    upstreams = [{"DestinationName": "web", "DestinationPort": "db", "LocalBindPort": to_db}]
    outbound = {"OutboundListenerPort": free_ports(1)[0]}
    await stand.add("client", Upstreams=upstreams, Mode="transparent", TransparentProxy=outbound)
    assert await stand.until(lambda: greet(to_db), lambda one: one == "db echo")
    await stand.until(lambda: listens(outbound["OutboundListenerPort"]), bool)
    assert not stand.plane.refused
