"""Reads of the catalog and of prepared queries with unusual parameters."""

import json
import os

import pytest

from tests.system.drop_in.lab import Lab


@pytest.fixture(scope="module")
def agent(shared_lab):
    return shared_lab.start_server()


@pytest.mark.parametrize(("parameter", "backend"), [("near=", "streaming"), ("merge-central-config", "blocking-query")])
def test_parameters_decide_the_backend(agent, parameter, backend):
    headers = agent.send("GET", f"health/service/consul?index=1&{parameter}").headers
    assert headers["X-Consul-Query-Backend"] == backend


@pytest.mark.parametrize(
    "path",
    ["missing/explain?cached", "missing/explain?connect=x", "00000000-0000-4000-8000-000000000001?cached", "execute"],
)
def test_a_missing_query_is_not_found(agent, path):
    assert agent.send("GET", f"query/{path}").status == 404


def test_an_invalid_forwarded_address_yields_to_that_of_the_client(agent):
    for node in ("client", agent.settings["node_name"]):
        row = {"Node": node, "Address": "127.0.0.1", "Service": {"Service": "web"}, "SkipNodeUpdate": True}
        agent.put("catalog/register", row)
    agent.call("POST", "query", {"Name": "nearest", "Service": {"Service": "web", "Near": "_ip"}})
    response = agent.send("GET", "query/nearest/execute", headers={"X-Forwarded-For": "unknown"})
    assert json.loads(response.text)["Nodes"][0]["Node"]["Node"] == "client"


def test_the_list_of_tags_does_not_end_with_spaces(agent):
    output = agent.cli("catalog", "services", "-tags").stdout
    assert output.startswith("consul") and not output.endswith(" \n")


@pytest.mark.parametrize("path", ["node", "node-services"])
def test_the_index_of_a_missing_node_ignores_other_nodes(agent, path):
    def read_index(node):
        agent.put("catalog/register", {"Node": f"{node}-{path}", "Address": "127.0.0.2"})
        return int(agent.send("GET", f"catalog/{path}/late-{path}?index=1&wait=10ms").headers["X-Consul-Index"])

    assert read_index("first") == read_index("second") < read_index("late")


def test_a_client_of_consuls_servers_lists_no_checks_as_an_empty_list(lab, tmp_path):
    (tmp_path / "servers").mkdir()
    with Lab(os.environ.get("CONSUL") or lab.program, tmp_path / "servers") as servers:
        server = servers.start_server(node_name="server")
        client = lab.start_client(server)
        server.put("catalog/register", {"Node": "external", "Address": "127.0.0.1", "Service": {"Service": "web"}})
        for path in ("health/service/web", "health/service/web?cached"):
            assert [row["Checks"] for row in client.get(path)] == [[]]


def test_a_filter_gives_a_list_of_services_only_to_a_node_that_exists(agent):
    assert agent.get("catalog/node-services/missing?filter=Port==1")["Services"] is None
    assert agent.get(f"catalog/node-services/{agent.settings['node_name']}?filter=Port==1")["Services"] == []
