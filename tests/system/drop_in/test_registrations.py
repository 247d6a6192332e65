"""An agent's services and checks across reloads and restarts."""

import uuid

import pytest

from tests.system.drop_in.lab import acl_settings

SCRIPT = {"args": ["true"], "interval": "1s"}


@pytest.fixture(scope="module")
def agent(shared_lab):
    return shared_lab.start_server(acl=acl_settings(), check_update_interval="0s")


def register(agent, name, **fields):
    agent.put("agent/service/register", {"Name": name, **fields})


def test_a_restart_without_script_checks_removes_those_of_the_api(lab):
    agent = lab.start_server(enable_script_checks=True, checks=[{"name": "of-file", **SCRIPT}])
    agent.put("agent/check/register", {"Name": "of-api", **SCRIPT})
    agent.put("agent/service/register", {"Name": "web", "Checks": [SCRIPT, {"TTL": "1h"}]})
    agent.restart()
    assert set(agent.get("agent/checks")) == {"of-file", "of-api", "service:web:1", "service:web:2"}
    agent.restart(enable_script_checks=False, enable_local_script_checks=True)
    assert set(agent.get("agent/checks")) == {"of-file", "service:web:2"}
    agent.restart(enable_script_checks=True)
    assert set(agent.get("agent/checks")) == {"of-file", "service:web:2"}


def test_local_scripts_can_be_disabled_while_remote_ones_are_enabled(lab):
    agent = lab.launch(enable_script_checks=True, enable_local_script_checks=False, checks=[{"name": "a", **SCRIPT}])
    assert agent.process.wait(60) == 1
    assert "enable_local_script_checks" in agent.log.read_text()


def test_what_the_api_has_registered_again_outlives_its_file(lab):
    services = [{"name": name, "port": 80, "check": {"ttl": "1h"}} for name in ("moved", "dropped")]
    agent = lab.start_server(services=services, checks=[{"name": name, "ttl": "1h"} for name in ("disk", "load")])
    agent.put("agent/service/register", {"Name": "moved", "Port": 81, "Check": {"TTL": "1h"}})
    agent.put("agent/check/register", {"Name": "disk", "TTL": "1h"})
    for apply in (agent.reload, agent.restart):
        apply(services=[], checks=[])
        assert {name: row["Port"] for name, row in agent.get("agent/services").items()} == {"moved": 81}
        assert set(agent.get("agent/checks")) == {"service:moved", "disk"}
    agent.reload(services=services)
    assert agent.get("agent/service/moved")["Port"] == 80
    agent.reload(services=[])
    assert agent.get("agent/services") == {}


def test_a_check_of_zero_values_is_no_check(agent):
    register(agent, "unchecked", Check={"Args": [], "H2PingUseTLS": False, "HTTP": ""})
    assert "service:unchecked" not in agent.get("agent/checks")


def test_a_sidecar_gets_ports_that_can_work(agent):
    register(agent, "low", Port=21000, Connect={"SidecarService": {"Proxy": {"LocalServicePort": -1}}})
    sidecar = agent.get("agent/service/low-sidecar-proxy")
    assert (sidecar["Port"], sidecar["Proxy"]["LocalServicePort"]) == (21001, 21000)


def test_empty_parts_of_a_service_are_shown(agent):
    register(agent, "sparse", Locality={"Region": "north"}, Meta={}, Address="fe80::1%lo")
    service = agent.get("agent/service/sparse")
    assert (service["Locality"], service.get("TaggedAddresses")) == ({"Region": "north", "Zone": ""}, None)
    assert agent.get("health/service/sparse")[0]["Service"]["Meta"] == {}


def test_an_alias_repeats_a_new_output(agent):
    register(agent, "source", Check={"TTL": "1h"})
    register(agent, "mirror", Check={"AliasService": "source"})
    for note in ("first", "second"):
        agent.put(f"agent/check/fail/service:source?note={note}")
        agent.until(lambda note=note: note in agent.get("agent/checks")["service:mirror"]["Output"])


def test_services_are_synced_while_the_agents_token_is_invalid(agent):
    agent.put("agent/token/agent", {"Token": str(uuid.uuid4())})
    register(agent, "alone", Check={"TTL": "1h", "Status": "passing"})
    agent.put("agent/check/warn/service:alone")
    assert [check["Status"] for check in agent.get("health/checks/alone")] == ["warning"]


def test_failed_removals_are_repeated_by_an_agent_that_cannot_read_services(agent):
    for name in ("gone", "stays"):
        register(agent, name, Check={"TTL": "1h"})
    agent.put("agent/token/agent", {"Token": agent.create_token("")})
    agent.put("agent/service/deregister/gone")
    agent.put("agent/check/deregister/service:stays")
    assert agent.get("catalog/service/gone")
    agent.put("agent/token/agent", {"Token": agent.create_token('node_prefix "" { policy = "write" }')})
    agent.until(lambda: not agent.get("catalog/service/gone") and not agent.get("health/checks/stays"))
    assert agent.get("catalog/service/stays")


def test_a_registration_or_a_reload_syncs_a_deferred_output(lab):
    agent = lab.start_server(check_update_interval="1h")

    def read_output():
        return agent.get("health/checks/web")[0]["Output"]

    register(agent, "web", Check={"TTL": "1h"})
    for note in ("first", "second"):
        agent.put(f"agent/check/pass/service:web?note={note}")
    assert read_output() == "first"
    register(agent, "web", Check={"TTL": "1h"})
    assert read_output() == "second"
    agent.put("agent/check/pass/service:web?note=third")
    agent.until(lambda: read_output() == "third" or agent.reload())  # Consul sometimes needs another reload.


@pytest.mark.parametrize(("is_central", "expected"), [(True, 200), (False, 400)])
def test_only_a_centrally_configured_upstream_may_repeat_a_port(agent, is_central, expected):
    first = {"DestinationName": "db", "LocalBindPort": 5000}
    second = first | {"DestinationName": "cache", "CentrallyConfigured": is_central}
    proxy = {"DestinationServiceName": "repeating", "Upstreams": [first, second]}
    service = {"Name": "repeating-proxy", "Kind": "connect-proxy", "Port": 5001, "Proxy": proxy}
    assert agent.send("PUT", "agent/service/register", service).status == expected
