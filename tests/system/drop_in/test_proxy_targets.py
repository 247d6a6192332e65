"""Where proxies send calls, as their Envoys report it. The instances exist only in the catalog."""

import json

import pytest

from tests.support.mesh import Mesh, ask
from tests.support.process import free_ports
from tests.support.waiting import until


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server()


@pytest.fixture(scope="module")
def remote(shared_lab, server):
    wan = [server.address("serf_wan")]
    return shared_lab.start_server(datacenter="dc2", primary_datacenter="dc1", retry_join_wan=wan)


@pytest.fixture
def mesh(server, tmp_path):
    with Mesh(server, tmp_path / "mesh") as mesh:
        yield mesh


def register(server, address, name, status="passing", **service):
    """Register a service on a node that is named after its address."""
    check = {"CheckID": name, "ServiceID": name, "Status": status}
    body = {"Node": address, "Address": address, "Service": {"Service": name, "Port": 1, **service}, "Check": check}
    server.put("catalog/register", body)


def register_proxy(server, address, name, status="passing", proxy=None, **service):
    register(server, address, name)
    proxy = {"DestinationServiceName": name, **(proxy or {})}
    register(server, address, f"{name}-proxy", status, Kind="connect-proxy", Proxy=proxy, **service)


def start_sidecar(mesh, name, **proxy):
    mesh.service(name, Address="127.0.0.1", proxy=proxy)


def read_dump(mesh, proxy, *keys):
    configs = json.loads(ask(mesh.admin[proxy], "/config_dump?include_eds")[1])["configs"]
    return [item for config in configs for key in keys for item in config.get(key, ())]


def start_transparent_sidecar(mesh, name, **proxy):
    start_sidecar(mesh, name, Mode="transparent", TransparentProxy={"OutboundListenerPort": free_ports(1)[0]}, **proxy)


def list_addresses(mesh, proxy, cluster_prefix):
    """Return the addresses whose TCP connections a transparent proxy sends to some clusters."""
    states = [item.get("active_state", {}) for item in read_dump(mesh, proxy, "dynamic_listeners")]
    return {
        item["address_prefix"]
        for state in states
        for chain in state.get("listener", {}).get("filter_chains", ())
        if chain["filters"][-1]["typed_config"].get("cluster", "").startswith(cluster_prefix)
        for item in chain.get("filter_chain_match", {}).get("prefix_ranges", ())
    }


def list_connect_timeouts(mesh, proxy, prefix):
    clusters = [item["cluster"] for item in read_dump(mesh, proxy, "dynamic_active_clusters")]
    return [cluster["connect_timeout"] for cluster in clusters if cluster["name"].startswith(prefix)]


def list_endpoints(mesh, proxy, prefix):
    """Return the weights by address and port, for the clusters whose names have a prefix."""
    result = {}
    for item in read_dump(mesh, proxy, "dynamic_endpoint_configs"):
        config = item["endpoint_config"]
        name = config["cluster_name"].rpartition("~")[2]  # A hash of an upstream's own settings may precede it.
        for group in config.get("endpoints", ()) if name.startswith(prefix) else ():
            for endpoint in group.get("lb_endpoints", ()):
                address = endpoint["endpoint"]["address"]["socket_address"]
                result[address["address"], address["port_value"]] = endpoint["load_balancing_weight"]
    return result


def test_a_critical_mesh_gateway_gets_calls_if_there_is_no_other(server, remote, mesh):
    register_proxy(remote, "127.0.1.1", "far")
    register(remote, "127.0.1.2", "gateway", "critical", Kind="mesh-gateway")
    upstream = {"DestinationName": "far", "Datacenter": "dc2", "LocalBindPort": free_ports(1)[0]}
    start_sidecar(mesh, "traveller", Upstreams=[{**upstream, "MeshGateway": {"Mode": "remote"}}])
    until(lambda: list_endpoints(mesh, "traveller", "far.") == {("127.0.1.2", 1): 1})
    register(remote, "127.0.1.2", "gateway", Kind="mesh-gateway", Weights={"Passing": 7, "Warning": 1})
    until(lambda: list_endpoints(mesh, "traveller", "far.") == {("127.0.1.2", 1): 7})


def test_the_address_of_a_terminating_gateway_is_not_that_of_its_services(server, mesh):
    server.write_entry("terminating-gateway", "exit", Services=[{"Name": "legacy"}])
    register(server, "127.0.2.1", "legacy")
    tagged = {"virtual": {"Address": "127.0.2.3", "Port": 8443}}
    register(server, "127.0.2.2", "exit", Kind="terminating-gateway", TaggedAddresses=tagged)
    start_transparent_sidecar(mesh, "modern")
    assert "127.0.2.3" not in until(lambda: list_addresses(mesh, "modern", "legacy."))


def test_an_entry_lets_callers_dial_every_instance_directly(server, mesh):
    server.write_entry("service-defaults", "db", TransparentProxy={"DialedDirectly": True})
    register_proxy(server, "127.0.3.1", "db")
    register_proxy(server, "127.0.3.2", "db", proxy={"TransparentProxy": {"DialedDirectly": True}})
    register_proxy(server, "127.0.3.3", "db", "critical")
    start_transparent_sidecar(mesh, "replica")
    until(lambda: list_addresses(mesh, "replica", "passthrough~db.") == {"127.0.3.1", "127.0.3.2", "127.0.3.3"})
    server.write_entry("service-defaults", "successor", TransparentProxy={"DialedDirectly": True})
    register_proxy(server, "127.0.3.3", "successor")
    until(lambda: list_addresses(mesh, "replica", "passthrough~successor.") == {"127.0.3.3"})


def test_direct_calls_and_exposed_paths_have_the_configured_connect_timeouts(server, mesh):
    server.write_entry("service-resolver", "slow", ConnectTimeout="33s")
    register_proxy(server, "127.0.4.1", "slow", proxy={"TransparentProxy": {"DialedDirectly": True}})
    listener, local = free_ports(2)
    exposed = {"Paths": [{"Path": "/metrics", "ListenerPort": listener, "LocalPathPort": local}]}
    start_transparent_sidecar(mesh, "patient", Expose=exposed, Config={"local_connect_timeout_ms": 12000})
    until(lambda: list_connect_timeouts(mesh, "patient", "passthrough~slow.") == ["33s"])
    assert list_connect_timeouts(mesh, "patient", "exposed_cluster_") == ["12s"]


def test_a_wan_address_with_only_a_port_is_at_the_node(server, remote, mesh):
    register_proxy(remote, "127.0.5.1", "mapped", Address="127.0.5.2", TaggedAddresses={"wan": {"Port": 4443}})
    upstream = {"DestinationName": "mapped", "Datacenter": "dc2", "LocalBindPort": free_ports(1)[0]}
    start_sidecar(mesh, "visitor", Upstreams=[upstream])
    until(lambda: list_endpoints(mesh, "visitor", "mapped.") == {("127.0.5.1", 4443): 1})


def test_a_mesh_gateway_sends_calls_without_a_subset_to_the_default_one(server, mesh):
    subsets = {"stable": {"Filter": "Service.Meta.track == stable"}}
    server.write_entry("service-resolver", "shop", Subsets=subsets, DefaultSubset="stable")
    register_proxy(server, "127.0.6.1", "shop", Meta={"track": "stable"})
    register_proxy(server, "127.0.6.2", "shop", Meta={"track": "canary"})
    gateway = {"Kind": "mesh-gateway", "Name": "border", "Address": "127.0.0.1", "Port": free_ports(1)[0]}
    server.put("agent/service/register", gateway)
    mesh.envoy("border", "-proxy-id=border")
    until(lambda: list_endpoints(mesh, "border", "shop.") == {("127.0.6.1", 1): 1})


def test_a_transparent_proxy_without_central_settings_keeps_its_gateway_mode(shared_lab, server, remote):
    server.write_entry("service-resolver", "moved", Redirect={"Datacenter": "dc2"})
    register_proxy(server, "127.0.7.1", "moved")
    register_proxy(remote, "127.0.7.2", "moved")
    register(server, "127.0.7.3", "gateway", Kind="mesh-gateway")
    client = shared_lab.start_client(server, enable_central_service_config=False, ports={"grpc": free_ports(1)[0]})
    with Mesh(client, client.folder / "mesh") as mesh:
        start_transparent_sidecar(mesh, "loner", MeshGateway={"Mode": "local"})
        until(lambda: ("127.0.7.3", 1) in list_endpoints(mesh, "loner", "moved."))


def list_healthy(mesh, proxy, prefix):
    """Return the addresses that get calls; Consul also sends the others."""
    configs = [item["endpoint_config"] for item in read_dump(mesh, proxy, "dynamic_endpoint_configs")]
    return {
        endpoint["endpoint"]["address"]["socket_address"]["address"]
        for config in configs
        for group in config.get("endpoints", ())
        for endpoint in group.get("lb_endpoints", ())
        if config["cluster_name"].startswith(prefix) and endpoint["health_status"] == "HEALTHY"
    }


def test_a_subset_with_only_passing_leaves_out_every_other_status(server, mesh):
    server.write_entry("service-resolver", "picky", DefaultSubset="good", Subsets={"good": {"OnlyPassing": True}})
    for number, status in enumerate(("passing", "warning", "unknown", "maintenance"), 1):
        register_proxy(server, f"127.0.9.{number}", "picky", status)
    start_sidecar(mesh, "chooser", Upstreams=[{"DestinationName": "picky", "LocalBindPort": free_ports(1)[0]}])
    assert until(lambda: list_healthy(mesh, "chooser", "good.picky.")) == {"127.0.9.1"}


def test_a_mesh_gateway_leads_to_the_proxies_of_the_service_consul_but_not_to_the_servers(server, mesh):
    proxy = {"DestinationServiceName": "consul"}
    register(server, "127.0.20.1", "consul-proxy", Kind="connect-proxy", Proxy=proxy)
    gateway = {"Kind": "mesh-gateway", "Name": "doorway", "Address": "127.0.0.1", "Port": free_ports(1)[0]}
    server.put("agent/service/register", gateway)
    mesh.callback(server.put, "agent/service/deregister/doorway")
    mesh.envoy("doorway", "-proxy-id=doorway")
    assert until(lambda: list_endpoints(mesh, "doorway", "consul.")) == {("127.0.20.1", 1): 1}
