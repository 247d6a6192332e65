"""What callers see through sidecars: tokens, extensions, custom configuration, sockets, and the built-in proxy."""

import json
import socket
import subprocess
import time
import uuid

import pytest

from tests.mesh.envoy.issuer import issuer
from tests.support.mesh import Mesh, Service, ask
from tests.support.process import free_ports
from tests.support.waiting import until
from tests.system.drop_in.lab import MANAGEMENT_TOKEN, acl_settings, establish_peering
from tests.system.drop_in.web_server import serve

TYPES = "type.googleapis.com/envoy"
PASSING = {"TTL": "1h", "Status": "passing"}
MYSQL = f"{TYPES}.extensions.filters.network.mysql_proxy.v3.MySQLProxy"
MISSING_FILTERS = {
    "typed": {"typed_config": {"@type": MYSQL, "stat_prefix": "x"}},
    "wrapped": {"typed_config": {"@type": "type.googleapis.com/udpa.type.v1.TypedStruct", "type_url": MYSQL}},
    "named": {},
}


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server(acl=acl_settings(tokens={"default": MANAGEMENT_TOKEN}))
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    server.write_entry("service-intentions", "*", Sources=[{"Name": "*", "Action": "allow"}])
    server.put("config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
    return server


@pytest.fixture(scope="module")
def mesh(server):
    with Mesh(server, server.folder / "mesh") as mesh:
        yield mesh


@pytest.fixture(scope="module")
def ports(mesh):
    """The upstreams of `web`."""
    names = ("vault", "checked", "raw", "split", "traced", "permissive", "ordered", "shared")
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    upstreams = [{"DestinationName": name, "LocalBindPort": port} for name, port in ports.items()]
    mesh.service("web", proxy={"Upstreams": upstreams})
    return ports


def permit(server, name, *permissions):
    server.write_entry("service-intentions", name, Sources=[{"Name": "web", "Permissions": list(permissions)}])


def authorize_with(server, name, protocol, uri, **service):
    config = {"HttpService": {"Target": {"URI": uri, "Timeout": "10s"}, **service}}
    extension = {"Name": "builtin/ext-authz", "Required": True, "Arguments": {"Config": config}}
    server.write_entry("service-defaults", name, Protocol=protocol, EnvoyExtensions=[extension])


def exchange(address, data=b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"):
    """Return the last line of the response at a port or a socket; "" without one."""
    with socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET) as connection:
        connection.settimeout(10)
        try:
            connection.connect(address)
            connection.sendall(data)
            return connection.makefile("rb").read().rpartition(b"\n")[2].decode(errors="replace")
        except OSError:
            return ""


def tcp_proxy_to(cluster):
    return {
        "@type": f"{TYPES}.extensions.filters.network.tcp_proxy.v3.TcpProxy",
        "stat_prefix": "x",
        "cluster": cluster,
    }


def listener_config(port, network_filter):
    """Return the `Config` of an upstream with a custom listener."""
    listener = {
        "@type": f"{TYPES}.config.listener.v3.Listener",
        "name": "own",
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": port}},
        "filter_chains": [{"filters": [{"name": "own", "typed_config": network_filter}]}],
    }
    return {"envoy_listener_json": json.dumps(listener)}


def test_a_request_without_the_token_of_a_permission_gets_no_later_allowance(server, mesh, ports):
    provider, sign = issuer("login")
    server.put("config", provider)
    mesh.service("vault")

    def for_role(action, role):
        requirement = {"Providers": [{"Name": "login", "VerifyClaims": [{"Path": ["role"], "Value": role}]}]}
        return {"Action": action, "HTTP": {"PathPrefix": "/admin"}, "JWT": requirement}

    def statuses():
        tokens = ({}, {"authorization": sign(role="admin")}, {"authorization": sign(role="guest")})
        return [ask(ports["vault"])[0], *(ask(ports["vault"], "/admin", **token)[0] for token in tokens)]

    others = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
    permit(server, "vault", for_role("allow", "admin"), others)
    until(lambda: statuses() == [200, 403, 200, 403])
    permit(server, "vault", for_role("deny", "guest"), others)
    until(lambda: statuses() == [200, 403, 403, 403])


def test_the_first_provider_that_the_intentions_name_takes_a_token(server, mesh, ports):
    provider, sign = issuer("all")
    server.put("config", provider)
    server.put("config", provider | {"Name": "root", "Audiences": ["admins"]})
    mesh.service("ordered")
    admins, users = (
        {"Action": "allow", "HTTP": {"PathPrefix": f"/{name}"}, "JWT": {"Providers": [{"Name": name}]}}
        for name in ("root", "all")
    )

    def statuses():
        return [ask(ports["ordered"], path, authorization=sign(aud="admins"))[0] for path in ("/root", "/all")]

    permit(server, "ordered", admins, users)
    until(lambda: statuses() == [200, 403])
    permit(server, "ordered", users, admins)
    until(lambda: statuses() == [403, 200])


def test_the_timeout_of_one_service_of_a_splitter_spares_the_others(server, mesh, ports):
    server.write_entry("service-resolver", "quick", RequestTimeout="50ms")
    server.write_entry(
        "service-splitter", "shared", Splits=[{"Weight": 1, "Service": "quick"}, {"Weight": 99, "Service": "slow"}]
    )
    with serve(lambda request: time.sleep(0.5) or 200) as service:
        mesh.service("slow", port=service.server_port)
        until(lambda: ask(ports["shared"])[0] == 200)


def test_an_authorization_service_sees_only_what_intentions_allow(server, mesh, ports):
    permit(server, "checked", {"Action": "allow", "HTTP": {"PathPrefix": "/open"}})
    with serve(lambda request: 401) as authorizer:
        authorize_with(server, "checked", "http", f"http://127.0.0.1:{authorizer.server_port}")
        mesh.service("checked")
        until(lambda: ask(ports["checked"], "/open")[0] == 401)
        assert ask(ports["checked"], "/closed")[0] == 403
        assert {request.path for request in authorizer.requests} == {"/open"}


def test_intentions_also_see_the_headers_of_an_authorization_service(lictor_only, server, mesh, ports):
    permit(server, "raw", {"Action": "allow", "HTTP": {"Header": [{"Name": "location", "Exact": "/forged"}]}})
    with serve() as authorizer:
        uri, overwriting = f":{authorizer.server_port}", {"AllowedUpstreamHeaders": [{"Exact": "location"}]}
        authorize_with(server, "raw", "http", uri, AuthorizationResponse=overwriting)
        mesh.service("raw")
        until(lambda: ask(ports["raw"], location="/forged")[0] == 403 and authorizer.requests)


def test_a_required_http_authorization_service_does_not_leave_tcp_unchecked(server, mesh):
    authorize_with(server, "stream", "tcp", "127.0.0.1:1")
    mesh.service("stream")
    until(lambda: "ext-authz" in server.log.read_text())
    assert "public_listener" not in ask(mesh.admin["stream"], "/listeners")[1]


def test_a_route_changes_headers_after_a_single_split(server, mesh, ports):
    split = {"Weight": 100, "RequestHeaders": {"Set": {"x-tier": "split", "x-debug": "1", "x-split": "1"}}}
    server.write_entry("service-splitter", "split", Splits=[split])
    changes = {"Set": {"x-tier": "route"}, "Remove": ["x-debug"]}
    server.write_entry("service-router", "split", Routes=[{"Destination": {"RequestHeaders": changes}}])
    service = mesh.service("split")
    wanted = {"x-tier": "route", "x-debug": None, "x-split": "1"}
    until(lambda: ask(ports["split"]) and {name: service.headers.get(name) for name in wanted} == wanted)


def test_invalid_tracing_is_ignored_and_logs_can_name_the_caller(mesh, ports, tmp_path):
    log = tmp_path / "access.log"
    logs = {"Enabled": True, "Type": "file", "Path": str(log), "TextFormat": "from %DYNAMIC_METADATA(consul:service)%"}
    mesh.service("traced", proxy={"Config": {"envoy_listener_tracing_json": "{"}, "AccessLogs": logs})
    until(lambda: ask(ports["traced"]) == (200, "traced"))
    until(lambda: "from web" in log.read_text(), interval=0.5)


def test_the_permissive_mode_does_not_open_a_proxy_that_is_not_transparent(server, mesh, ports):
    server.write_entry("service-defaults", "permissive", Protocol="http", MutualTLSMode="permissive")
    service = Service("permissive")
    mesh.callback(service.shutdown)
    sidecar = {"Address": "127.0.0.9", "Port": service.server_port, "Checks": [PASSING]}
    server.put(
        "agent/service/register",
        {"Name": "permissive", "Port": service.server_port, "Connect": {"SidecarService": sidecar}},
    )
    mesh.envoy("permissive")
    until(lambda: ask(ports["permissive"]) == (200, "permissive"))
    assert exchange(("127.0.0.9", service.server_port)) != "permissive"


def test_a_custom_listener_finds_a_custom_cluster_by_its_name(mesh):
    (port,) = free_ports(1)
    source = {"eds_config": {"ads": {}, "resource_api_version": "V3"}}
    cluster = {"name": "own", "connect_timeout": "5s", "type": "EDS", "eds_cluster_config": source}
    config = {
        "envoy_cluster_json": json.dumps({"@type": f"{TYPES}.config.cluster.v3.Cluster", **cluster}),
        **listener_config(port, tcp_proxy_to("own")),
    }
    mesh.service(
        "custom", proxy={"Upstreams": [{"DestinationName": "custom", "LocalBindPort": port, "Config": config}]}
    )
    until(lambda: ask(port) == (200, "custom"))


def test_sockets_may_be_relative_or_abstract(mesh, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    name = uuid.uuid4().hex
    upstreams = [
        {"DestinationName": "sockets", "LocalBindSocketPath": "relative.sock"},
        {"DestinationName": "sockets", "Datacenter": "dc1", "LocalBindSocketPath": f"@{name}"},
    ]
    mesh.service("sockets", proxy={"Upstreams": upstreams})
    until(lambda: exchange("relative.sock") == exchange(f"\0{name}") == "sockets")


def test_overrides_reach_redirect_targets_passthrough_and_the_local_endpoint(server, mesh):
    def patch(kind, direction, path, value, **more):
        selection = {"ResourceType": kind, "TrafficDirection": direction, **more}
        return {"ResourceFilter": selection, "Op": "add", "Path": path, "Value": value}

    patches = [
        patch("cluster", "outbound", "/per_connection_buffer_limit_bytes", 7001, Services=[{"Name": "old"}]),
        patch("cluster", "outbound", "/respect_dns_ttl", True),
        patch("cluster-load-assignment", "inbound", "/policy/overprovisioning_factor", 7002),
    ]
    extension = {"Name": "builtin/property-override", "Arguments": {"Patches": patches}}
    server.write_entry("service-defaults", "patched", EnvoyExtensions=[extension])
    server.write_entry("service-resolver", "old", Redirect={"Service": "new"})
    upstream_port, outbound_port = free_ports(2)
    proxy = {"Mode": "transparent", "TransparentProxy": {"OutboundListenerPort": outbound_port}}
    mesh.service("patched", proxy=proxy | {"Upstreams": [{"DestinationName": "old", "LocalBindPort": upstream_port}]})

    def read_patched():
        dump = json.loads(ask(mesh.admin["patched"], "/config_dump?resource=dynamic_active_clusters")[1])
        clusters = {row["cluster"]["name"].partition(".")[0]: row["cluster"] for row in dump.get("configs", ())}
        return [
            clusters.get("new", {}).get("per_connection_buffer_limit_bytes"),
            clusters.get("original-destination", {}).get("respect_dns_ttl"),
            clusters.get("local_app", {}).get("load_assignment", {}).get("policy"),
        ]

    until(lambda: read_patched() == [7001, True, {"overprovisioning_factor": 7002}], interval=0.5)


def test_the_built_in_proxy_prefers_passing_instances(server, mesh):
    mesh.service("db", "well")
    mesh.service("db", "unwell")
    server.put("agent/check/warn/unwell-proxy-up")
    (port,) = free_ports(1)
    sidecar = {"Port": free_ports(1)[0], "Proxy": {"Upstreams": [{"DestinationName": "db", "LocalBindPort": port}]}}
    server.put("agent/service/register", {"Name": "plain", "Port": 1, "Connect": {"SidecarService": sidecar}})
    until(lambda: all("public_listener" in ask(mesh.admin[name], "/listeners")[1] for name in ("well", "unwell")))
    until(lambda: len(server.get("health/connect/db?passing")) == 1)
    command, environment = server.command("connect", "proxy", "-sidecar-for=plain")
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as proxy:
        try:
            until(lambda: ask(port) == (200, "well"))
            assert {ask(port)[1] for _ in range(20)} == {"well"}
        finally:
            proxy.kill()


def test_a_peer_decides_the_protocol_of_its_service_and_the_name_of_the_cluster(shared_lab, server, mesh):
    peer = shared_lab.start_server(datacenter="east")
    establish_peering(server, peer)
    peer.write_entry("exported-services", "default", Services=[{"Name": "far", "Consumers": [{"Peer": "dc1"}]}])
    gateway = {"Kind": "mesh-gateway", "Name": "gateway", "Address": "127.0.0.1", "Port": free_ports(1)[0]}
    peer.put("agent/service/register", gateway)
    with Mesh(peer, peer.folder / "mesh") as exporter:
        service = exporter.service("far")
        exporter.envoy("gateway", "-proxy-id=gateway")
        (port,) = free_ports(1)
        upstream = {"DestinationName": "far", "DestinationPeer": "east", "LocalBindPort": port}
        mesh.service("near", proxy={"Upstreams": [upstream | {"Config": {"protocol": "http"}}]})
        until(lambda: ask(port) == (200, "far"))
        assert "x-request-id" not in service.headers
        cluster = f"far.default.east.external.{peer.get('connect/ca/roots')['TrustDomain']}"
        (port,) = free_ports(1)
        upstream |= {"LocalBindPort": port, "Config": listener_config(port, tcp_proxy_to(cluster))}
        mesh.service("nearby", proxy={"Upstreams": [upstream]})
        until(lambda: ask(port) == (200, "far"))


def test_a_path_exposed_with_http2_reaches_a_service_with_http1(mesh):
    (port,) = free_ports(1)
    with serve() as service:
        path = {"Path": "/up", "ListenerPort": port, "LocalPathPort": service.server_port, "Protocol": "http2"}
        mesh.service("exposed", port=service.server_port, proxy={"Expose": {"Paths": [path]}}, Address="127.0.0.1")
        until(lambda: ask(port, "/up")[0] == 200)


def test_the_mode_of_a_socket_may_have_any_of_gos_prefixes(mesh, tmp_path_factory):
    folder, modes = tmp_path_factory.mktemp("modes"), ("00660", "0O660", "0x1b0")
    upstreams = [
        {"DestinationName": f"mode-{number}", "LocalBindSocketPath": str(folder / mode), "LocalBindSocketMode": mode}
        for number, mode in enumerate(modes)
    ]
    mesh.service("modes", proxy={"Upstreams": upstreams})
    until(lambda: [path.stat().st_mode & 0o777 for path in folder.iterdir()] == [0o660] * len(modes))


def test_a_query_leads_to_an_instance_whose_critical_check_it_ignores(server, mesh):
    (port,) = free_ports(1)
    server.call("POST", "query", {"Name": "lenient", "Service": {"Service": "ailing", "IgnoreCheckIDs": ["disk"]}})
    server.put("agent/check/register", {"ID": "disk", "Name": "disk", "TTL": "1h", "Status": "critical"})
    try:
        upstream = {"DestinationType": "prepared_query", "DestinationName": "lenient", "LocalBindPort": port}
        mesh.service("ailing", proxy={"Upstreams": [upstream]})
        until(lambda: exchange(("127.0.0.1", port)) == "ailing", interval=0.5)
    finally:
        server.put("agent/check/deregister/disk")


def test_the_limit_of_inbound_connections_also_holds_for_callers_without_tls(server, mesh):
    server.write_entry(
        "service-defaults", "narrow", Protocol="tcp", MutualTLSMode="permissive", MaxInboundConnections=1
    )
    service = Service("narrow")
    mesh.callback(service.shutdown)
    address = "127.0.0.10", service.server_port
    proxy = {"Mode": "transparent", "TransparentProxy": {"OutboundListenerPort": free_ports(1)[0]}}
    sidecar = {"Address": address[0], "Port": address[1], "Checks": [PASSING], "Proxy": proxy}
    server.put("agent/service/register", {"Name": "narrow", "Port": address[1], "Connect": {"SidecarService": sidecar}})
    mesh.envoy("narrow")
    until(lambda: exchange(address) == "narrow")

    def is_second_refused():
        with socket.create_connection(address, timeout=10) as first:
            first.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            return first.recv(4096) and exchange(address) == ""

    until(is_second_refused)


def test_a_custom_listener_may_have_a_filter_of_envoys_contrib_builds(mesh):
    (port,) = free_ports(1)
    mysql = {"@type": f"{TYPES}.extensions.filters.network.mysql_proxy.v3.MySQLProxy", "stat_prefix": "x"}
    config = listener_config(port, mysql)
    mesh.service("shop", proxy={"Upstreams": [{"DestinationName": "db", "LocalBindPort": port, "Config": config}]})
    until(lambda: "mysql_proxy.v3.MySQLProxy" in mesh.log("shop"))  # This build of Envoy looks for the filter in vain.


@pytest.mark.usefixtures("lictor_only")
@pytest.mark.parametrize("form", MISSING_FILTERS)
def test_a_public_listener_with_an_unknown_filter_does_not_keep_earlier_intentions(server, mesh, form):
    """An Envoy that rejects a listener goes on with the earlier one."""
    (port, other), stock, till = free_ports(2), f"stock-{form}", f"till-{form}"
    server.write_entry("service-defaults", stock, Protocol="http")
    mesh.service(stock)
    mesh.service(till, proxy={"Upstreams": [{"DestinationName": stock, "LocalBindPort": port}]})
    until(lambda: ask(port) == (200, stock))
    sidecar = server.get(f"agent/service/{stock}-sidecar-proxy")
    listener = json.loads(listener_config(other, {})["envoy_listener_json"])
    listener["filter_chains"] = [{"filters": [{"name": "envoy.filters.network.mysql_proxy", **MISSING_FILTERS[form]}]}]
    fields = {name: sidecar[name] for name in ("ID", "Kind", "Port", "Address")}
    proxy = sidecar["Proxy"] | {"Config": {"envoy_public_listener_json": json.dumps(listener)}}
    server.put("agent/service/register", fields | {"Name": sidecar["Service"], "Proxy": proxy, "Check": PASSING})
    server.write_entry("service-intentions", stock, Sources=[{"Name": till, "Action": "deny"}])
    until(lambda: ask(port)[0] != 200, 25)
    until(lambda: "mysql_proxy" in str(server.get(f"agent/connect/proxy-status/{sidecar['ID']}")))


@pytest.mark.usefixtures("lictor_only")
def test_a_public_listener_may_have_a_filter_that_only_its_envoy_knows(server, mesh):
    """The filter is newer than the installed messages of Envoy's API, which also lack those of contrib builds."""
    public, port = free_ports(2)
    kind = f"{TYPES}.extensions.filters.network"
    limit = {"@type": f"{kind}.tcp_bandwidth_limit.v3.TcpBandwidthLimit", "stat_prefix": "x"}
    forward = {"@type": f"{kind}.tcp_proxy.v3.TcpProxy", "stat_prefix": "x", "cluster": "local_app"}
    listener = json.loads(listener_config(public, limit)["envoy_listener_json"])
    listener["filter_chains"][0]["filters"].append({"name": "forward", "typed_config": forward})
    server.write_entry("service-defaults", "limited", Protocol="tcp")
    sidecar = {
        "Port": public,
        "Check": PASSING,
        "Proxy": {"Config": {"envoy_public_listener_json": json.dumps(listener)}},
    }
    mesh.service("limited", Connect={"SidecarService": sidecar})
    mesh.service("reader", proxy={"Upstreams": [{"DestinationName": "limited", "LocalBindPort": port}]})
    until(lambda: exchange(("127.0.0.1", port)) == "limited")
    assert "TcpBandwidthLimit" in ask(mesh.admin["limited"], "/config_dump")[1].partition("dynamic_listeners")[2]
    server.write_entry("service-intentions", "limited", Sources=[{"Name": "reader", "Action": "deny"}])
    until(lambda: exchange(("127.0.0.1", port)) == "")


def test_a_custom_listener_finds_the_cluster_of_a_query(server, mesh):
    (port,) = free_ports(1)
    server.call("POST", "query", {"Name": "find", "Service": {"Service": "found"}})
    cluster = f"find.default.dc1.query.{server.get('connect/ca/roots')['TrustDomain']}"
    upstream = {"DestinationType": "prepared_query", "DestinationName": "find", "LocalBindPort": port}
    mesh.service("found", proxy={"Upstreams": [upstream | {"Config": listener_config(port, tcp_proxy_to(cluster))}]})
    until(lambda: ask(port) == (200, "found"), interval=0.5)
