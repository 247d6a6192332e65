"""What a token may see of imported services and of intentions, and what the recovery token may do."""

import json

import pytest

from tests.system.drop_in.lab import acl_settings, establish_peering

ALL_NODES = 'node_prefix "" { policy = "read" }\n'
ALL_SERVICES = 'service_prefix "" { policy = "read" }\n'
LOCAL_DB = 'service "db" { policy = "read" }\n'
NO_VAULT = 'service "vault" { policy = "deny" }\n'
REGISTRAR = 'service_prefix "" { policy = "write" }\nnode_prefix "" { policy = "write" }\n'
WRITER = 'service "web" { policy = "write" }\n'


@pytest.fixture(scope="module")
def server(shared_lab):
    """It imports `db` from the peer `far`."""
    server, far = shared_lab.start_server(acl=acl_settings()), shared_lab.start_server(datacenter="far")
    establish_peering(server, far)
    far.put("catalog/register", {"Node": "host", "Address": "127.0.0.9", "Service": {"Service": "db"}})
    far.write_entry("exported-services", "default", Services=[{"Name": "db", "Consumers": [{"Peer": "dc1"}]}])
    server.until(lambda: server.get("health/service/db?peer=far"))
    server.call(
        "POST", "query", {"Name": "db", "Service": {"Service": "db", "Failover": {"Targets": [{"Peer": "far"}]}}}
    )
    return server


@pytest.mark.parametrize(
    ("rules", "count"),
    [
        (ALL_NODES + LOCAL_DB, 0),
        (ALL_SERVICES + 'node "host" { policy = "read" }', 0),
        (ALL_NODES + ALL_SERVICES + 'service "vault" { policy = "deny" }', 0),
        (ALL_NODES + ALL_SERVICES, 1),
        (WRITER, 1),
    ],
)
def test_rules_for_local_names_do_not_decide_about_imports(server, rules, count):
    token = server.create_token(rules)
    assert len(server.get("health/service/db?peer=far", token)) == count
    assert len(server.get("query/db/execute", token)["Nodes"]) == count


@pytest.fixture(scope="module")
def open_server(shared_lab):
    """It allows by default, and imports `db` from the peer `far`."""
    server = shared_lab.start_server(acl=acl_settings(default_policy="allow"))
    far = shared_lab.start_server(datacenter="far")
    establish_peering(server, far)
    far.put("catalog/register", {"Node": "host", "Address": "127.0.0.9", "Service": {"Service": "db"}})
    far.write_entry("exported-services", "default", Services=[{"Name": "db", "Consumers": [{"Peer": "dc1"}]}])
    server.until(lambda: server.get("health/service/db?peer=far"))
    return server


@pytest.mark.parametrize(
    ("rules", "count"),
    [("", 1), (NO_VAULT, 0), ('node "safe" { policy = "deny" }', 0), (NO_VAULT + WRITER, 1)],
)
def test_the_default_policy_makes_no_writer_that_reads_imports(open_server, rules, count):
    assert len(open_server.get("health/service/db?peer=far", open_server.create_token(rules))) == count


def test_without_the_gate_the_default_policy_makes_a_writer(lictor_only, open_server):
    token = open_server.create_token(NO_VAULT)
    for state, count in (("disabled", 1), ("enabled", 0)):
        assert open_server.cli("operator", "feature", "set", "peering-imports-for-writers", state).returncode == 0
        assert len(open_server.get("health/service/db?peer=far", token)) == count


def test_without_its_gate_a_writer_reads_only_the_imports_that_its_rules_name(lictor_only, server):
    tokens = [server.create_token(rules) for rules in (WRITER, WRITER + ALL_NODES + LOCAL_DB, ALL_NODES + LOCAL_DB)]
    for state, counts in (("enabled", [1, 1, 0]), ("disabled", [0, 1, 0]), ("enabled", [1, 1, 0])):
        assert server.cli("operator", "feature", "set", "peering-imports-for-writers", state).returncode == 0
        for _ in range(3):  # Repeated reads are cached.
            assert [len(server.get("health/service/db?peer=far", token)) for token in tokens] == counts


def test_a_local_service_does_not_read_the_intentions_of_its_namesake_at_a_peer(server):
    sources = [{"Name": "web", "Action": "allow"}, {"Name": "web", "Peer": "far", "Action": "deny"}]
    server.write_entry("service-intentions", "bank", Sources=sources)
    assert [row["Action"] for row in server.get("connect/intentions", server.create_token(WRITER))] == ["allow"]


@pytest.mark.parametrize(("level", "count"), [("read", 1), ("deny", 0)])
def test_the_intentions_behind_a_gateway_need_permission(server, level, count):
    server.write_entry("terminating-gateway", "exit", Services=[{"Name": "mail"}])
    server.write_entry("service-intentions", "mail", Sources=[{"Name": "shop", "Action": "allow"}])
    token = server.create_token(f'service_prefix "" {{\npolicy = "read"\nintentions = "{level}"\n}}')
    assert len(server.get("internal/ui/gateway-intentions/exit", token)) == count


def test_a_gateway_reads_its_own_intentions_to_a_service_that_it_may_not_read(server):
    server.write_entry("ingress-gateway", "door", Listeners=[{"Port": 9000, "Services": [{"Name": "blog"}]}])
    sources = [{"Name": "door", "Action": "allow"}, {"Name": "shop", "Action": "allow"}]
    server.write_entry("service-intentions", "blog", Sources=sources)
    token = server.create_token('service "door" { policy = "read" }')
    assert [row["SourceName"] for row in server.get("internal/ui/gateway-intentions/door", token)] == ["door"]


def test_the_recovery_token_does_not_inherit_the_default_policy(lab):
    acl = acl_settings({"agent_recovery": "rescue"}, default_policy="allow")
    server = lab.start_server(acl=acl)
    for agent in (server, lab.start_client(server, acl=acl)):
        assert agent.send("GET", "agent/self", token="rescue").status == 200
        assert agent.send("PUT", "kv/a", 1, token="rescue").status == 403
        assert agent.send("PUT", "agent/service/register", {"Name": "web"}, token="rescue").status == 403
        assert agent.send("GET", "connect/ca/configuration", token="rescue").status == 403


def test_an_intention_for_a_peers_service_is_not_written_for_the_local_one(server):
    intention = {"SourceName": "web", "SourcePeer": "far", "DestinationName": "safe", "Action": "allow"}
    assert "SourcePeer field is not supported" in server.send("POST", "connect/intentions", intention).text
    assert server.send("GET", "config/service-intentions/safe").status == 404


def test_the_owner_of_an_exported_service_cannot_export_another_by_a_redirect(server):
    token = server.create_token(WRITER + ALL_SERVICES + 'service "hop" { policy = "write" }')
    redirect = {"Kind": "service-resolver", "Name": "web", "Redirect": {"Service": "vault"}}
    server.put("config", redirect, token)
    server.call("DELETE", "config/service-resolver/web")
    server.write_entry("exported-services", "default", Services=[{"Name": "web", "Consumers": [{"Peer": "far"}]}])
    assert "export" in server.send("PUT", "config", redirect, token).text
    server.put("config", redirect | {"Name": "hop"}, token)
    for target in ({"Service": "hop"}, {"Service": "vault", "Datacenter": "dc1"}):
        assert "export" in server.send("PUT", "config", redirect | {"Redirect": target}, token).text
    assert server.send("GET", "config/service-resolver/web").status == 404


def register_permissive(server, name, token):
    """Return the statuses of a permissive proxy's registration with the agent, and in the catalog."""
    proxy = {"DestinationServiceName": name, "MutualTLSMode": "permissive"}
    fields = {"Kind": "connect-proxy", "Port": 21000, "Proxy": proxy}
    external = {"Node": "external", "Address": "127.0.0.9", "Service": {"Service": f"{name}-proxy", **fields}}
    bodies = {"agent/service/register": {"Name": f"{name}-proxy", **fields}, "catalog/register": external}
    return [server.send("PUT", path, body, token).status for path, body in bodies.items()]


def test_a_registration_cannot_make_a_proxy_permissive(server):
    assert set(register_permissive(server, "closed", server.create_token(REGISTRAR))) <= {400, 403}


def test_the_mesh_may_allow_permissive_registrations(lictor_only, server):
    token = server.create_token(REGISTRAR)
    assert register_permissive(server, "approved", server.create_token(REGISTRAR + 'mesh = "write"')) == [200, 200]
    server.restart()
    assert register_permissive(server, "approved", token) == [200, 200]
    server.put("config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
    assert register_permissive(server, "allowed", token) == [200, 200]
    server.write_entry("service-defaults", "central", MutualTLSMode="permissive")
    server.put("config", {"Kind": "mesh"})
    server.put("agent/service/register", {"Name": "central", "Port": 80, "Connect": {"SidecarService": {}}}, token)
    server.until(lambda: server.get("catalog/connect/central"))


def test_a_caller_does_not_see_the_extensions_of_its_upstream(server):
    arguments = {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": "-- secret"}
    extensions = [{"Name": "builtin/lua", "Arguments": arguments}]
    server.write_entry("service-defaults", "scripted", Protocol="http", EnvoyExtensions=extensions)
    proxy = {"DestinationServiceName": "web", "Upstreams": [{"DestinationName": "scripted", "LocalBindPort": 9000}]}
    server.put("agent/service/register", {"Kind": "connect-proxy", "Name": "caller", "Port": 80, "Proxy": proxy})
    config = server.until(lambda: server.get("agent/service/caller")["Proxy"]["Upstreams"][0].get("Config"))
    assert config == {"protocol": "http"}


def test_a_client_follows_a_changed_policy_within_the_ttl_of_policies(server, lab):
    client = lab.start_client(server, node_name="caching", acl=acl_settings(token_ttl="1h", policy_ttl="1s"))
    token = server.create_token('agent_prefix "" { policy = "read" }')
    client.get("agent/self", token)
    (policy,) = server.get("acl/token/self", token)["Policies"]
    server.put(f"acl/policy/{policy['ID']}", policy)
    client.until(lambda: client.send("GET", "agent/self", token=token).status == 403)


def test_the_command_registers_a_sidecar_with_the_token_of_its_caller(server, tmp_path):
    service = {"name": "filed", "port": 80, "connect": {"sidecar_service": {"token": "unknown"}}}
    (tmp_path / "service.json").write_text(json.dumps({"service": service}))
    assert server.cli("services", "register", str(tmp_path / "service.json")).returncode == 0
    server.until(lambda: server.get("catalog/connect/filed"))
