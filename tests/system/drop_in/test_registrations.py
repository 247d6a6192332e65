"""An agent's services and checks across reloads and restarts."""

SCRIPT = {"args": ["true"], "interval": "1s"}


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
