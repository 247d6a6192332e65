"""The port for Prometheus, and the token that `dashboard -prometheus` creates."""

import http.client
import json

import pytest
import yaml

from tests.support.process import denying, dev_agent, free_ports

ROOT = "11111111-2222-3333-4444-555555555555"
PATHS = ("/metrics", "/targets", "/traffic")


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    tokens = {"initial_management": ROOT, "default": ROOT}
    settings = {"ports": {"metrics": free_ports(1)[0]}, "telemetry": {"metrics_prefix": "mine"}}
    with denying(tmp_path_factory.mktemp("agent"), {"tokens": tokens}, **settings) as agent:
        agent.until(lambda: agent.json("GET", "/v1/catalog/nodes"))
        agent.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 1, "Connect": {"SidecarService": {}}})
        agent.until(lambda: agent.json("GET", "/v1/catalog/connect/web"))
        yield agent


def send(agent, path, token="", method="GET", port="metrics", **headers):
    connection = http.client.HTTPConnection("127.0.0.1", agent.ports[port], timeout=60)
    try:
        connection.request(method, path, None, headers | ({"Authorization": f"Bearer {token}"} if token else {}))
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def print_job(agent):
    done = agent.cli("dashboard", "-prometheus")
    assert (done.returncode, done.stderr) == (0, "")
    return yaml.safe_load(done.stdout)["scrape_configs"][0]


def create_token(agent, name, rules, query=""):
    agent.json("PUT", f"/v1/acl/policy{query}", {"Name": name, "Rules": rules})
    return agent.json("PUT", f"/v1/acl/token{query}", {"Policies": [{"Name": name}]})["SecretID"]


def test_the_token_reads_metrics_and_nothing_else(agent):
    token = print_job(agent)["authorization"]["credentials"]
    assert "\nconsul_server_isLeader 1.0\n" in send(agent, "/metrics", token)[1]
    assert 'service="web"' in send(agent, "/traffic", token)[1]
    assert [group["labels"]["job"] for group in json.loads(send(agent, "/targets", token)[1])] == [
        *("lictor", "lictor-traffic")
    ]
    for path in ("agent/self", "agent/monitor", "agent/host", "kv/a", "acl/tokens", "operator/raft/configuration"):
        assert send(agent, f"/v1/{path}", token, port="http")[0] == 403, path
    for path in ("agent/members", "catalog/nodes", "catalog/services", "traffic/services", "health/state/any"):
        assert not json.loads(send(agent, f"/v1/{path}", token, port="http")[1]), path


def test_a_second_run_prints_the_same_token_unless_that_has_gained_rights(agent):
    job = print_job(agent)
    assert print_job(agent) == job
    token = json.loads(send(agent, "/v1/acl/token/self", job["authorization"]["credentials"], port="http")[1])
    agent.json("PUT", f"/v1/acl/token/{token['AccessorID']}", {**token, "ServiceIdentities": [{"ServiceName": "a"}]})
    assert print_job(agent)["authorization"] != job["authorization"]


@pytest.mark.parametrize("path", PATHS)
def test_a_scrape_without_rights_is_refused_whatever_the_default_token_may(agent, path):
    assert send(agent, path)[0] == send(agent, path, ROOT.replace("1", "9"))[0] == 403


def test_other_rules_give_no_more_than_they_did(agent):
    agents = create_token(agent, "agents", 'agent_prefix "" { policy = "write" }')
    assert [send(agent, path, agents)[0] for path in PATHS] == [200, 403, 403]
    for service, status in (("web", 200), ("other", 403)):
        token = create_token(agent, service, f'service "{service}" {{ policy = "read" }}')
        assert send(agent, "/v1/traffic/metrics", token, port="http")[0] == status


@pytest.mark.parametrize("path", ["/", "/v1/agent/self", "/metrics/../v1/agent/self", "/traffic?dc=dc2", "/ui/"])
def test_the_port_offers_nothing_of_the_api(agent, path):
    assert send(agent, path, ROOT)[0] == send(agent, "/metrics", ROOT, "PUT")[0] == 404
    assert send(agent, path, ROOT, **{"Transfer-Encoding": "chunked"})[0] == 404  # Not on the fast path.


def test_prometheus_is_told_that_consuls_route_is_off(agent):
    path = "/v1/agent/metrics?format=prometheus"
    assert send(agent, path, port="http") == (200, "")
    assert send(agent, path, port="http", **{"X-Prometheus-Scrape-Timeout-Seconds": "10"})[0] == 501


def test_the_rule_works_in_all_namespaces_but_only_from_default(agent):
    assert agent.cli("namespace", "create", "-name=shop").returncode == 0
    service = {"Name": "cart", "Port": 2, "Connect": {"SidecarService": {}}}
    agent.json("PUT", "/v1/agent/service/register?ns=shop", service)
    token = print_job(agent)["authorization"]["credentials"]
    agent.until(lambda: 'namespace="shop"' in send(agent, "/traffic", token)[1])
    policy = {"Name": "own", "Rules": 'agent "lictor/metrics" { policy = "read" }'}
    assert agent.request("PUT", "/v1/acl/policy?ns=shop", policy)[0] != 200


def test_the_command_names_agents_without_the_port(tmp_path):
    with dev_agent(tmp_path) as agent:
        done = agent.cli("dashboard", "-prometheus")
    assert "cannot scrape node1" in done.stderr and "ports { metrics = 8504 }" in done.stderr
    assert "127.0.0.1:8504/targets" in done.stdout and "authorization" not in done.stdout
