"""The changes that end a blocking read of the catalog, and those that do not."""

import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(connect={"enabled": True}, use_streaming_backend=False)


@pytest.fixture
def name():
    return f"x{uuid.uuid4().hex[:8]}"


def register(server, node, **fields):
    server.put("catalog/register", {"Node": node, "Address": "127.0.0.9", **fields})


def read_across(server, path, unrelated_change, change):
    """Return the body of a blocking read during which both changes are made."""
    index = server.send("GET", path).headers["X-Consul-Index"]
    with ThreadPoolExecutor() as pool:
        read = pool.submit(server.send, "GET", f"{path}&index={index}&wait=30s")
        server.send("GET", f"{path}&index={index}&wait=300ms")  # Gives the first read time to arrive.
        unrelated_change()
        server.send("GET", "kv/missing?index=1000000&wait=300ms")  # And time to return.
        change()
        return read.result().text


@pytest.mark.parametrize("path", ["catalog/connect", "health/connect", "catalog/node-services"])
def test_a_merged_read_waits_for_a_default_with_an_effect(server, name, path):
    proxy = {"Kind": "connect-proxy", "Service": "proxy", "Port": 1, "Proxy": {"DestinationServiceName": name}}
    register(server, name, Service=proxy)

    def waits():
        server.write_entry("service-defaults", name, Protocol="http")
        return '"grpc"' in read_across(
            server,
            f"{path}/{name}?merge-central-config",
            lambda: server.write_entry("service-defaults", name, Protocol="http", Meta={"owner": "me"}),
            lambda: server.write_entry("service-defaults", name, Protocol="grpc"),
        )

    server.until(waits)


@pytest.mark.parametrize("path", ["catalog/nodes", "catalog/services"])
def test_a_list_by_node_metadata_waits_for_a_matching_node(server, path):
    def waits():
        rack = uuid.uuid4().hex
        register(server, f"near-{rack}", NodeMeta={rack: "1"})
        return f"late-{rack}" in read_across(
            server,
            f"{path}?node-meta={rack}:1",
            lambda: register(server, f"other-{rack}"),
            lambda: register(server, f"late-{rack}", NodeMeta={rack: "1"}, Service={"Service": f"late-{rack}"}),
        )

    server.until(waits)


@pytest.mark.parametrize("path", ["health/connect/{}-db", "catalog/gateway-services/{}"])
def test_a_read_of_links_ignores_other_gateways(server, name, path):
    register(server, name, Service={"Kind": "terminating-gateway", "Service": name, "Port": 1})

    def link(gateway, service):
        server.write_entry("terminating-gateway", gateway, Services=[{"Name": service}])

    def waits():
        link(name, f"{name}-db")
        return name + "-db" not in read_across(
            server,
            path.format(name) + "?stale",
            lambda: link("other", uuid.uuid4().hex),
            lambda: link(name, f"{name}-cache"),
        )

    server.until(waits)
