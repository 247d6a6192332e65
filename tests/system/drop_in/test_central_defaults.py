"""How a registration and the central defaults combine."""

import pytest


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server()
    server.write_entry("proxy-defaults", "global", Config={"protocol": "tcp", "bind_address": "127.0.0.1"})
    return server


def register(server, name, **proxy):
    """Return a new proxy, once it has its defaults."""
    body = {"Kind": "connect-proxy", "Name": f"{name}-proxy", "Port": 80}
    server.put("agent/service/register", body | {"Proxy": {"DestinationServiceName": name, **proxy}})
    server.until(lambda: "protocol" in server.get(f"agent/service/{name}-proxy")["Proxy"].get("Config", {}))
    return server.get(f"agent/service/{name}-proxy")["Proxy"]


def gateway(mode):
    return {"MeshGateway": {"Mode": mode}}


def list_modes(proxy):
    return {upstream["DestinationName"]: upstream["MeshGateway"]["Mode"] for upstream in proxy["Upstreams"]}


def test_the_gateway_mode_of_a_proxy_ranks_between_defaults_and_overrides(server):
    section = {"Defaults": gateway("remote"), "Overrides": [{"Name": "db", **gateway("local")}]}
    server.write_entry("service-defaults", "web", UpstreamConfig=section)
    upstreams = [{"DestinationName": name, "LocalBindPort": port} for port, name in enumerate(("db", "cache"), 9000)]
    assert list_modes(register(server, "web", Upstreams=upstreams, **gateway("none"))) == {
        "db": "local",
        "cache": "none",
    }


def test_the_gateway_mode_of_a_transparent_proxy_applies_to_all_calls(server):
    assert list_modes(register(server, "pod", Mode="transparent", **gateway("local"))) == {"*": "local"}


def test_a_peer_decides_the_protocol_of_its_service(server):
    server.write_entry(
        "service-defaults", "shop", UpstreamConfig={"Defaults": {"Protocol": "http", "ConnectTimeoutMs": 7}}
    )
    upstream = {"DestinationName": "db", "DestinationPeer": "far", "LocalBindPort": 9000}
    assert register(server, "shop", Upstreams=[upstream])["Upstreams"][0]["Config"] == {"connect_timeout_ms": 7}


def test_an_empty_bind_address_keeps_the_central_one(server):
    assert register(server, "confined", Config={"bind_address": ""})["Config"]["bind_address"] == "127.0.0.1"
