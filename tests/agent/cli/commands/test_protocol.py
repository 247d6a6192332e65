"""`services register -protocol`."""

import pytest

from tests.support.process import dev_agent


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with dev_agent(tmp_path_factory.mktemp("agent")) as agent:
        yield agent


def register(agent, name, protocol, **entry):
    """Return the command's result, and the entry before and after it, without indexes."""

    def read():
        stored = agent.json("GET", f"/v1/config/service-defaults/{name}")
        return {key: value for key, value in stored.items() if key not in ("ModifyIndex", "Hash")}

    if entry:
        agent.json("PUT", "/v1/config", {"Kind": "service-defaults", "Name": name, **entry})
    return read(), agent.cli("services", "register", f"-name={name}", f"-protocol={protocol}"), read()


def test_only_the_protocol_of_an_entry_changes_and_only_once(agent):
    limits = {"Defaults": {"Limits": {"MaxConnections": 5}, "PassiveHealthCheck": {"Interval": "3s"}}}
    before, done, after = register(agent, "api", "http", Protocol="tcp", Meta={"a": "b"}, UpstreamConfig=limits)
    assert "service-defaults/api from tcp to http" in done.stdout
    assert after == before | {"Protocol": "http"}
    assert register(agent, "api", "http")[1].stdout == "Registered service: api\n"


def test_an_entry_from_documents_is_left_alone(agent):
    before, done, after = register(agent, "web", "http", Meta={"applied-by": "mesh"})
    assert done.returncode == 1 and 'comes from "mesh"' in done.stderr and after == before


def test_a_protocol_that_the_servers_refuse_is_reported(agent):
    register(agent, "shop", "http", Protocol="http")
    agent.json("PUT", "/v1/config", {"Kind": "service-router", "Name": "shop"})
    before, done, after = register(agent, "shop", "tcp")
    assert done.returncode == 1 and "registered, but Protocol" in done.stderr and after == before


def test_an_unknown_protocol_registers_nothing(agent):
    assert "tcp, http" in agent.cli("services", "register", "-name=db", "-protocol=sql").stderr
    assert "db" not in agent.json("GET", "/v1/agent/services")
