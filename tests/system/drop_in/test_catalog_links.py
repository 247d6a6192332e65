"""The links that the catalog derives from entries: the callers of a service, and the services behind a gateway."""

import pytest


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(connect={"enabled": True})


def test_a_service_whose_calls_all_go_elsewhere_has_no_downstreams(server):
    def register(name, **fields):
        service = {"Service": name, "Port": 80, **fields}
        server.put("catalog/register", {"Node": "host", "Address": "127.0.0.1", "Service": service})

    expected = {"old": [], "new": ["web"], "split": [], "part": ["web"], "remote": ["web"]}
    for name in ("web", *expected):
        register(name)
    upstreams = [
        {"DestinationName": name, "LocalBindPort": port} for port, name in enumerate(("old", "split", "remote"), 9000)
    ]
    register("web-proxy", Kind="connect-proxy", Proxy={"DestinationServiceName": "web", "Upstreams": upstreams})
    server.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    server.write_entry("service-resolver", "old", Redirect={"Service": "new"})
    server.write_entry("service-resolver", "remote", Redirect={"Datacenter": "dc2"})
    server.write_entry("service-splitter", "split", Splits=[{"Weight": 100, "Service": "part"}])
    for name, callers in expected.items():
        downstreams = server.get(f"internal/ui/service-topology/{name}?kind=")["Downstreams"]
        assert [item["Name"] for item in downstreams or ()] == callers, name


def test_the_services_of_a_gateway_are_sorted_without_regard_to_case(server):
    server.write_entry("terminating-gateway", "gateway", Services=[{"Name": "Zeta"}, {"Name": "alpha"}])
    assert [link["Service"]["Name"] for link in server.get("catalog/gateway-services/gateway")] == ["alpha", "Zeta"]
