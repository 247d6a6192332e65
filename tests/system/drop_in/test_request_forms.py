"""Spellings and parameters that only some endpoints accept, and statuses that only some return."""

import signal

import pytest

from tests.system.drop_in.lab import acl_settings


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(acl=acl_settings())


def test_the_catalog_accepts_a_proxy_in_snake_case(server):
    proxy = {
        "destination_service_name": "web",
        "upstreams": [{"destination_name": "db", "local_bind_port": 5432}],
        "expose": {"paths": [{"path": "/up", "listener_port": 81, "local_path_port": 80}]},
    }
    service = {"Service": "proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    server.put("catalog/register", {"Node": "external", "Address": "127.0.0.1", "Service": service})
    stored = server.get("catalog/connect/web")[0]["ServiceProxy"]
    assert (stored["Upstreams"][0]["LocalBindPort"], stored["Expose"]["Paths"][0]["ListenerPort"]) == (5432, 81)


def test_the_catalog_ignores_unknown_fields_in_the_definition_of_a_check(server):
    check = {"Name": "up", "Definition": {"tcp": "127.0.0.1:1", "interval": "30s", "name": "up"}}
    server.put("catalog/register", {"Node": "checked", "Address": "127.0.0.1", "Check": check})
    assert server.get("health/node/checked")[0]["Type"] == "tcp"


@pytest.mark.parametrize("parameter", ["ns", "partition"])
@pytest.mark.parametrize(
    ("method", "path"), [("GET", "token/self"), ("GET", "replication"), ("PUT", "bootstrap"), ("POST", "logout")]
)
def test_some_acl_endpoints_ignore_namespaces_and_partitions(server, method, path, parameter):
    assert server.send(method, f"acl/{path}?{parameter}=default").status == server.send(method, f"acl/{path}").status


def test_peerings_are_unavailable_without_servers(lab):
    server = lab.start_server()
    client = lab.start_client(server, performance={"rpc_hold_timeout": "10ms"})
    server.stop(signal.SIGKILL)
    assert [client.send("GET", path).status for path in ("peerings", "catalog/nodes")] == [503, 500]
