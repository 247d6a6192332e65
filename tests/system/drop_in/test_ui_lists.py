"""The lists and the topology below /v1/internal/ui/."""

import pytest

from tests.system.drop_in.lab import acl_settings, establish_peering


def register(server, name, node="host", **fields):
    service = {"Service": name, "Port": 80, **fields}
    server.put("catalog/register", {"Node": node, "Address": "127.0.0.9", "Service": service})


def register_proxy(server, name, *called, node="host", **fields):
    upstreams = [{"DestinationName": item, "LocalBindPort": port} for port, item in enumerate(called, 9000)]
    proxy = {"DestinationServiceName": name, "Upstreams": upstreams, **fields}
    register(server, f"{name}-proxy", node, Kind="connect-proxy", Proxy=proxy)


def topology(server, name, kind=""):
    return server.get(f"internal/ui/service-topology/{name}?kind={kind}")


def sources(rows):
    return {row["Name"]: row["Source"] for row in rows}


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server(acl=acl_settings())
    register(server, "db")
    return server


@pytest.fixture(scope="module")
def importer(shared_lab, server):
    exporter = shared_lab.start_server(datacenter="far")
    register(exporter, "db")
    exporter.write_entry("exported-services", "default", Services=[{"Name": "db", "Consumers": [{"Peer": "dc1"}]}])
    establish_peering(server, exporter)
    server.until(lambda: server.get("health/service/db?peer=far"))
    return server


LISTS = ["internal/ui/services?filter=Service.Service==db", "internal/ui/nodes?filter=Node==host"]


@pytest.mark.parametrize("path", LISTS)
def test_lists_have_imported_rows_for_those_who_may_read_them(importer, path):
    assert {row.get("PeerName") for row in importer.get(path)} == {None, "far"}
    token = importer.create_token('service "db" { policy = "read" } node "host" { policy = "read" }')
    assert [row.get("PeerName") for row in importer.get(path, token)] == [None]


@pytest.mark.parametrize("path", LISTS)
def test_imported_rows_can_be_left_out(lictor_only, importer, path):
    assert [row.get("PeerName") for row in importer.get(f"{path}&local")] == [None]


def test_upstreams_need_no_instances_if_they_have_routes_or_proxies(server):
    server.write_entry("service-resolver", "alias", Redirect={"Service": "db"})
    register_proxy(server, "web", "alias", "bare", "unknown")
    register_proxy(server, "bare")
    assert sources(topology(server, "web")["Upstreams"]) == {"alias": "routing-config", "bare": "proxy-registration"}


def test_a_native_service_calls_what_intentions_allow(server):
    register(server, "native", Connect={"Native": True})
    server.write_entry("service-intentions", "db", Sources=[{"Name": "native", "Action": "allow"}])
    assert sources(topology(server, "native")["Upstreams"]) == {"db": "specific-intention"}
    assert "native" in sources(topology(server, "db")["Downstreams"])
    assert not topology(server, "native")["TransparentProxy"]


def test_a_service_is_transparent_only_if_all_its_proxies_are(server):
    for mode in ("transparent", "direct"):
        register_proxy(server, "mixed", node=mode, Mode=mode)
        assert topology(server, "mixed")["TransparentProxy"] == (mode == "transparent")


def test_an_api_gateway_calls_the_services_of_its_routes(server):
    assert topology(server, "edge", "ingress-gateway")["Protocol"] == ""
    listeners = [{"Name": name, "Port": port, "Protocol": name} for port, name in enumerate(("http", "tcp"), 80)]
    server.write_entry("api-gateway", "edge", Listeners=listeners)
    parent = {"Kind": "api-gateway", "Name": "edge", "SectionName": "tcp"}
    server.write_entry("tcp-route", "to-db", Parents=[parent], Services=[{"Name": "db"}])
    server.until(lambda: "db" in sources(topology(server, "edge", "api-gateway")["Upstreams"]))
    assert topology(server, "edge", "api-gateway")["Protocol"] == "tcp"
    register(server, "edge", Kind="api-gateway")
    assert "edge" in sources(topology(server, "db")["Downstreams"])


def test_hidden_services_of_a_gateway_are_reported(server):
    server.write_entry("terminating-gateway", "exit", Services=[{"Name": "legacy"}])
    token = server.create_token('service "exit" { policy = "read" }')
    response = server.send("GET", "internal/ui/gateway-services-nodes/exit", token=token)
    assert (response.text, response.headers["X-Consul-Results-Filtered-By-ACLs"]) == ("[]", "true")


def test_a_wildcard_exports_neither_proxies_nor_gateways(importer):
    register(importer, "Shop")
    register_proxy(importer, "Shop")
    register(importer, "door", Kind="ingress-gateway")
    importer.write_entry("exported-services", "default", Services=[{"Name": "*", "Consumers": [{"Peer": "far"}]}])
    names = {row["Name"] for row in importer.get("internal/ui/exported-services?peer=far")}
    assert names & {"Shop", "Shop-proxy", "door"} == {"Shop"}


@pytest.mark.parametrize(("digit", "status"), [("0", 200), ("9", 400)])
def test_a_very_long_index_is_no_internal_error(server, digit, status):
    assert server.send("GET", f"internal/ui/nodes?index={digit * 5000}").status == status
