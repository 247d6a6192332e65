"""Prepared queries that sort by the distance from the client's address."""

import http.client
import json
from collections.abc import Iterator

import pytest

from tests.support.process import Agent, dev_agent

NODES = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3"}


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("agent")) as running:
        for node, address in NODES.items():
            running.json(
                "PUT", "/v1/catalog/register", {"Node": node, "Address": address, "Service": {"Service": "db"}}
            )
        for name, near in (("plain", ""), ("nearest", "_ip")):
            running.json("POST", "/v1/query", {"Name": name, "Service": {"Service": "db", "Near": near}})
        yield running


@pytest.mark.parametrize("target", ["plain/execute?near=_ip", "plain/execute?near=_ip&cached", "nearest/execute"])
def test_the_node_of_the_forwarded_address_comes_first(agent: Agent, target: str) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=60)
    for node, address in [*NODES.items()] * 4:
        connection.request("GET", f"/v1/query/{target}", headers={"X-Forwarded-For": f"{address}, 192.0.2.1"})
        assert json.load(connection.getresponse())["Nodes"][0]["Node"]["Node"] == node
    connection.close()
