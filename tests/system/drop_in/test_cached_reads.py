"""Reads that a client agent answers from its cache or its views."""

from contextlib import closing
from http.client import HTTPConnection

import pytest


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server()


@pytest.fixture(scope="module")
def client(shared_lab, server):
    return shared_lab.start_client(server)


def register(agent, name, **fields):
    service = {"Service": name, "Port": 1, **fields}
    agent.put("catalog/register", {"Node": "other", "Address": "127.0.0.2", "Service": service})


@pytest.mark.parametrize("mode", ["cached", "index=1", "index=1&passing"])
def test_tags_select_proxies_and_keep_terminating_gateways(server, client, mode):
    for tag in ("v1", "v2"):
        register(server, tag, Kind="connect-proxy", Proxy={"DestinationServiceName": "web"}, Tags=[tag])
    register(server, "exit", Kind="terminating-gateway")
    server.write_entry("terminating-gateway", "exit", Services=[{"Name": "web"}])
    for agent in (server, client):
        assert {row["Service"]["ID"] for row in agent.get(f"health/connect/web?tag=V1&{mode}")} == {"v1", "exit"}


def test_a_chain_with_an_address_has_a_list_of_manual_ones(client):
    register(client, "native", Connect={"Native": True})
    assert client.get("discovery-chain/native?cached")["Chain"]["ManualVirtualIPs"] == []


def test_a_leaf_certificate_has_an_age_unless_it_was_awaited(client):
    path = "agent/connect/ca/leaf/web"
    index = client.get(path)["ModifyIndex"]
    headers = client.send("GET", f"{path}?index={index - 1}").headers
    assert headers["X-Cache"] == "HIT" and headers["Age"].isdigit()
    headers = client.send("GET", f"{path}?index={index}&wait=10ms").headers
    assert (headers["X-Cache"], headers["Age"]) == ("MISS", None)


def test_the_rate_of_fetches_limits_queries_but_not_streams_of_health(lab):
    agent = lab.start_server(cache={"entry_fetch_rate": 0.001, "entry_fetch_max_burst": 1})
    for port in range(80, 84):
        agent.put("agent/service/register", {"Name": "web", "Port": port})
        agent.until(lambda port=port: agent.get("health/service/web?cached")[0]["Service"]["Port"] == port)
    agent.call("POST", "query", {"Name": "web", "Service": {"Service": "web"}})
    agent.get("query/web/execute?cached", token="")
    with closing(HTTPConnection(agent.address("http"), timeout=1)) as connection, pytest.raises(TimeoutError):
        connection.request("GET", "/v1/query/web/execute?cached", headers={"Cache-Control": "max-age=0"})
        connection.getresponse()
    assert agent.get("query/web/execute?cached", token="")["Nodes"]
