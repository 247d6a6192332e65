"""Walks the table of layers on real agents: through `agent/service`, and through `?merge-central-config`."""

import itertools

import pytest

from mesh.services.layers import Layer
from tests.support.layers import ROWS, SAMPLES, Case, find, list_assignments

PATHS = [{"Path": "/metrics", "ListenerPort": 21600, "LocalPathPort": 80, "Protocol": "http"}]


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server()


@pytest.fixture(scope="module")
def client(shared_lab, server):
    """Consul's servers merge the limits of their own proxies differently from those of clients."""
    return shared_lab.start_client(server)


def list_pairs(key, sample):
    """Return the assignments to one or two layers, which determine their order; with many layers, one for each."""
    assignments = [values for values in list_assignments(key, sample) if len(values) <= 2]
    return assignments if len(ROWS[key].layers) <= 4 else list({tuple(item): item for item in assignments}.values())


def list_cases(section):
    """Return cases with one assignment for each setting, as far as the settings are independent."""
    samples = [(key, item) for key, items in SAMPLES.items() for item in items if key[0] == section and item.is_consuls]
    groups = [[pair for pair in samples if "TextFormat" not in pair[1].path]]
    groups.append([pair for pair in samples if pair not in groups[0]])
    cases = []
    for group in filter(None, groups):
        for assignments in itertools.zip_longest(*itertools.starmap(list_pairs, group)):
            cases.append(Case(f"{section.replace(' ', '-')}-{len(cases)}"))
            for (key, sample), values in zip(group, assignments, strict=True):
                if values is not None:
                    cases[-1].add(key, sample, values)
    return cases


def body_of(case):
    return {"Kind": "connect-proxy", "Port": 80, "Proxy": case.proxy}


def merge_at_agent(agent, case):
    """Write the entries of a case, and return its `Proxy` once the agent has merged them."""
    case.bodies[Layer.GLOBAL].setdefault("Config", {})["case"] = case.name
    for entry in case.entries:
        agent.put("config", entry)
    agent.put("agent/service/register", body_of(case) | {"Name": f"{case.name}-proxy"})
    agent.until(lambda: find(agent.get(f"agent/service/{case.name}-proxy"), "Proxy.Config.case") == case.name)
    proxy = agent.get(f"agent/service/{case.name}-proxy")["Proxy"]
    for path in find(proxy, "Expose.Paths") or ():
        del path["ParsedFromCheck"]
    agent.put(f"agent/service/deregister/{case.name}-proxy")
    return proxy


def merge_at_server(server, case):
    service = body_of(case) | {"Service": f"{case.name}-outside"}
    server.put("catalog/register", {"Node": "outside", "Address": "127.0.0.1", "Service": service})
    return server.get(f"catalog/service/{case.name}-outside?merge-central-config")[0]["ServiceProxy"]


def merge(agent, name, **bodies):
    case = Case(name)
    case.bodies |= {Layer[layer]: body for layer, body in bodies.items()}
    return merge_at_agent(agent, case)


@pytest.mark.parametrize("section", sorted({section for section, _ in ROWS}))
def test_the_highest_layer_with_a_value_decides(server, client, section):
    for case in list_cases(section):
        assert case.read(merge_at_agent(client, case)) == case.expected, case.bodies
        assert case.read(merge_at_server(server, case)) == case.expected, case.bodies


def test_the_fields_of_a_setting_may_come_from_different_layers(client):
    proxy = merge(
        client,
        "fields",
        GLOBAL={"Expose": {"Checks": True}, "AccessLogs": {"Enabled": True}, "Config": {"map": {"a": "1", "b": "1"}}},
        SERVICE={"Expose": {"Paths": PATHS}, "TransparentProxy": {"DialedDirectly": True}},
        PROXY={
            "AccessLogs": {"Type": "stderr"},
            "TransparentProxy": {"OutboundListenerPort": 7},
            "Config": {"map": {"b": "2"}},
        },
    )
    assert proxy["Expose"] == {"Checks": True, "Paths": PATHS}
    assert proxy["AccessLogs"] == {"Enabled": True, "Type": "stderr"}
    assert proxy["TransparentProxy"] == {"DialedDirectly": True, "OutboundListenerPort": 7}
    assert proxy["Config"]["map"] == {"a": "1", "b": "2"}


def test_own_checks_keep_the_central_paths(client):
    proxy = merge(client, "checks", GLOBAL={"Expose": {"Paths": PATHS}}, PROXY={"Expose": {"Checks": True}})
    assert proxy["Expose"] == {"Checks": True, "Paths": PATHS}


def test_an_override_replaces_the_default_limits_and_an_upstream_adds_to_them(client):
    (upstream,) = merge(
        client,
        "limits",
        UPSTREAM_DEFAULTS={"Limits": {"MaxConcurrentRequests": 1}, "PassiveHealthCheck": {"MaxFailures": 4}},
        OVERRIDE={"Limits": {"MaxPendingRequests": 2}, "PassiveHealthCheck": {}},
        UPSTREAM={"Config": {"limits": {"max_connections": 3}}},
    )["Upstreams"]
    limits = {key: value for key, value in upstream["Config"]["limits"].items() if value}
    assert limits == {"MaxPendingRequests": 2, "max_connections": 3}
    assert not find(upstream, "Config.passive_health_check.MaxFailures")


def test_a_negative_limit_of_a_service_keeps_the_global_one(client):
    common = {"Config": {"max_inbound_connections": 5}}
    proxy = merge(client, "negative", GLOBAL=common, SERVICE={"MaxInboundConnections": -1})
    assert proxy["Config"]["max_inbound_connections"] == 5


def test_the_last_override_for_an_upstream_counts(client):
    overrides = [{"Name": "twice-callee", "ConnectTimeoutMs": 1}, {"Name": "twice-callee", "Protocol": "HTTP"}]
    proxy = merge(client, "twice", SERVICE={"UpstreamConfig": {"Overrides": overrides}})
    assert proxy["Upstreams"][0]["Config"] == {"protocol": "http"}


def test_the_global_config_may_have_a_gateway_mode_and_capitals(client):
    proxy = merge(client, "opaque", GLOBAL={"Config": {"Protocol": "HTTP", "mesh_gateway": {"Mode": "local"}}})
    assert find(proxy["Upstreams"][0], "MeshGateway.Mode") == "local"
    assert find(proxy["Upstreams"][0], "Config.protocol") == "http"


def test_a_query_does_not_hide_the_override_for_a_service_of_its_name(client):
    query = {"DestinationType": "prepared_query", "DestinationName": "db", "LocalBindPort": 9000}
    service = {"Mode": "transparent", "UpstreamConfig": {"Overrides": [{"Name": "db", "ConnectTimeoutMs": 7}]}}
    proxy = merge(client, "querying", SERVICE=service, PROXY={"Upstreams": [query]})
    assert [item.get("Config") for item in proxy["Upstreams"]] == [None, {"connect_timeout_ms": 7}]


def test_a_transparent_proxy_gets_the_override_for_a_peer(client):
    section = {"Overrides": [{"Name": "db", "Peer": "far", "ConnectTimeoutMs": 7}]}
    proxy = merge(client, "importer", SERVICE={"Mode": "transparent", "UpstreamConfig": section})
    (upstream,) = (item for item in proxy["Upstreams"] if item.get("DestinationPeer") == "far")
    assert (upstream["DestinationName"], upstream["Config"]) == ("db", {"connect_timeout_ms": 7})
