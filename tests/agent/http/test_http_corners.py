"""Edge cases of the HTTP API: empty parameters, numbers that are too large, garbage in bodies."""

import http.client
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.process import Agent, dev_agent


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    folder: Path = tmp_path_factory.mktemp("corners")
    with dev_agent(folder, limits={"kv_max_value_size": 100, "txn_max_req_len": 200}) as running:
        yield running


def test_empty_parameters_count_as_missing(agent: Agent) -> None:
    agent.json("PUT", "/v1/kv/corner", b"x")
    for query in ("index=", "wait=", "max_stale=", "index=&wait=&dc="):
        assert agent.request("GET", f"/v1/kv/corner?{query}")[0] == 200, query
    assert agent.request("GET", "/v1/kv/corner?index=x") == (400, b"Invalid index")
    assert agent.request("GET", "/v1/kv/corner?wait=1") == (400, b"Invalid wait time")


def test_gateways_of_datacenters_are_shown_as_they_are_stored(agent: Agent) -> None:
    gateway = {"Kind": "mesh-gateway", "Service": "corner-gateway", "Port": 443}
    agent.json("PUT", "/v1/catalog/register", {"Node": "corner", "Address": "10.0.0.1", "Service": gateway})
    (state,) = agent.until(lambda: agent.json("GET", "/v1/internal/federation-states"))
    assert state["MeshGateways"][0]["Service"]["Tags"] is None  # As Consul's, and not [] as in the catalog.


def test_ids_of_queries_ignore_case(agent: Agent) -> None:
    query_id = agent.json("POST", "/v1/query", {"Name": "corner", "Service": {"Service": "consul"}})["ID"]
    assert agent.json("GET", f"/v1/query/{query_id.upper()}")[0]["ID"] == query_id
    assert agent.json("GET", f"/v1/query/{query_id.upper()}/execute")["Service"] == "consul"


@pytest.mark.parametrize(
    ("query", "status", "text"),
    [
        (
            "limit=99999999999999999999",
            500,
            'Bad limit: strconv.Atoi: parsing "99999999999999999999": value out of range',
        ),
        ("limit=1.5", 500, 'Bad limit: strconv.Atoi: parsing "1.5": invalid syntax'),
        ("limit=%C2%B2", 500, 'Bad limit: strconv.Atoi: parsing "²": invalid syntax'),
        ("connect=yes", 500, "Error parsing 'connect' value: strconv.ParseBool: parsing \"yes\": invalid syntax"),
    ],
)
def test_prepared_query_parameters_are_validated(agent: Agent, query: str, status: int, text: str) -> None:
    agent.request("POST", "/v1/query", {"Name": "limited", "Service": {"Service": "consul"}})
    assert agent.request("GET", f"/v1/query/limited/execute?{query}") == (status, text.encode())
    assert agent.request("GET", "/v1/query/limited/execute?limit=")[0] == 200


@pytest.mark.parametrize("number", ["99999999999999999999", "1e30", "9223372036854775808", "80.5"])
@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "/v1/catalog/register", '{"Node": "n", "Address": "x", "Service": {"Service": "s", "Port": %s}}'),
        ("POST", "/v1/query", '{"Name": "n", "Service": {"Service": "s", "Failover": {"NearestN": %s}}}'),
        ("PUT", "/v1/agent/service/register", '{"Name": "n", "Port": %s}'),
    ],
)
def test_out_of_range_numbers_return_400(agent: Agent, method: str, path: str, body: str, number: str) -> None:
    status, text = agent.request(method, path, (body % number).encode())
    assert status == 400 and b"cannot unmarshal number" in text and b"of type int" in text


def test_out_of_range_numbers_in_config_entries_return_400(agent: Agent) -> None:
    body = b'{"Kind": "service-defaults", "Name": "x", "MaxInboundConnections": 99999999999999999999}'
    status, text = agent.request("PUT", "/v1/config", body)
    assert status == 400 and b"MaxInboundConnections" in text


@pytest.mark.parametrize(
    ("delay", "kept"),
    [("true", 15_000_000_000), ("[1]", 15_000_000_000), ("null", 15_000_000_000), ('"7s"', 7_000_000_000)],
)
def test_lock_delays_of_other_types_are_ignored(agent: Agent, delay: str, kept: int) -> None:
    session = agent.json("PUT", "/v1/session/create", f'{{"LockDelay": {delay}}}'.encode())["ID"]
    assert agent.json("GET", f"/v1/session/info/{session}")[0]["LockDelay"] == kept


@pytest.mark.parametrize(
    ("given", "node_checks", "checks"),
    [
        ({}, ["serfHealth"], None),
        ({"ServiceChecks": None}, ["serfHealth"], None),
        ({"checks": ["own"]}, ["serfHealth"], ["own"]),
        ({"Checks": ["serfHealth"]}, ["serfHealth"], None),
        ({"Checks": []}, [], None),
        ({"Checks": None, "NodeChecks": ["own"]}, [], None),
        ({"Checks": ["own"], "NodeChecks": []}, [], ["own"]),
        ({"NodeChecks": ["own"]}, ["own"], None),
        ({"NodeChecks": []}, [], None),
        ({"NodeChecks": None}, None, None),
    ],
)
def test_sessions_depend_on_node_checks_unless_excluded(
    agent: Agent, given: dict[str, Any], node_checks: list[str] | None, checks: list[str] | None
) -> None:
    for check in ("serfHealth", "own"):
        row = {"Node": "held", "Address": "10.0.0.3", "Check": {"CheckID": check, "Name": check, "Status": "passing"}}
        agent.json("PUT", "/v1/catalog/register", row)
    session = agent.json("PUT", "/v1/session/create", {"Node": "held", **given})["ID"]
    (row,) = agent.json("GET", f"/v1/session/info/{session}")
    assert (row["NodeChecks"], row.get("Checks")) == (node_checks, checks)


@pytest.mark.parametrize(("value", "left"), [("=1", 2), ("=false", 2), ("=true", 1), ("", 1)])
def test_existing_checks_are_replaced_only_on_explicit_request(agent: Agent, value: str, left: int) -> None:
    def checks(*names: str) -> list[dict[str, str]]:
        return [{"Name": name, "CheckID": name, "TTL": "1h", "Status": "warning"} for name in names]

    path = "/v1/agent/service/register"
    agent.request("PUT", path, {"Name": "replaced", "Checks": checks("one", "two")})
    agent.request("PUT", f"{path}?replace-existing-checks{value}", {"Name": "replaced", "Checks": checks("one")})
    rows = agent.json("GET", "/v1/health/state/WARNING?filter=ServiceName==replaced")
    assert len(rows) == left, "statuses are compared without capitals"


def test_invalid_utf8_becomes_replacement_characters(agent: Agent) -> None:
    agent.json("PUT", "/v1/catalog/register", b'{"Node": "bad-\xff\\ud800", "Address": "10.9.9.9"}')
    assert "bad-\ufffd\ufffd" in [node["Node"] for node in agent.json("GET", "/v1/catalog/nodes")]


def test_large_transactions_name_their_setting(agent: Agent) -> None:
    status, text = agent.request("PUT", "/v1/txn", b" " * 201)
    assert status == 413 and text.endswith(b"#txn_max_req_len.")
    status, text = agent.request("PUT", "/v1/kv/large", b" " * 101)
    assert status == 413 and text.endswith(b"#kv_max_value_size.")


def test_reads_rejected_before_execution_have_no_index(agent: Agent) -> None:
    status, body = agent.request("PUT", "/v1/txn", [{"KV": {"Verb": "get"}}])
    assert status == 409
    assert b'"Index":0' in body and b'"KnownLeader":false' in body
    status, body = agent.request("PUT", "/v1/txn", [{"KV": {"Verb": "get", "Key": "nothing-there"}}])
    assert status == 409
    assert b'"KnownLeader":true' in body


def test_transactions_show_lists_that_were_never_set_as_null(agent: Agent) -> None:
    service: dict[str, Any] = {"Node": "bare", "Address": "10.9.9.8", "Service": {"Service": "bare"}}
    agent.json("PUT", "/v1/catalog/register", service)
    get = [{"Service": {"Verb": "get", "Node": "bare", "Service": {"ID": "bare"}}}]
    assert agent.json("PUT", "/v1/txn", get)["Results"][0]["Service"]["Tags"] is None
    assert agent.json("GET", "/v1/catalog/service/bare")[0]["ServiceTags"] == []


def test_the_configuration_of_the_ca_changes_when_it_has_a_root(agent: Agent) -> None:
    config = agent.json("GET", "/v1/connect/ca/configuration")
    assert config["CreateIndex"] < config["ModifyIndex"]


def test_provider_state_is_shown_and_read_only(agent: Agent) -> None:
    path = "/v1/connect/ca/configuration"
    before = agent.json("GET", path)
    assert before["State"] is None
    settings = {"Provider": "consul", "Config": {**before["Config"], "test_state": {"foo": "bar", "n": 1}}}
    assert agent.request("PUT", path, settings) == (200, b"")
    shown = agent.json("GET", path)
    assert shown["State"] == {"foo": "bar"}
    # A client that does a read-modify-write sends the state back.
    assert agent.request("PUT", path, shown) == (200, b"")
    assert agent.request("PUT", path, {**shown, "State": {"foo": "other"}})[0] == 400
    assert agent.request("PUT", path, {"Provider": "consul", "Config": before["Config"]}) == (200, b"")
    assert agent.json("GET", path)["State"] is None


def test_a_deregistration_may_name_the_address(agent: Agent) -> None:
    node = {"Node": "leaver", "Address": "10.9.9.7"}
    agent.json("PUT", "/v1/catalog/register", node)
    assert agent.request("PUT", "/v1/catalog/deregister", {**node, "Adress": ""})[0] == 400
    assert agent.json("PUT", "/v1/catalog/deregister", node) is True
    assert "leaver" not in [one["Node"] for one in agent.json("GET", "/v1/catalog/nodes")]


def test_pem_roots_include_their_intermediates(agent: Agent) -> None:
    settings = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": 384}}
    assert agent.request("PUT", "/v1/connect/ca/configuration", settings) == (200, b"")
    roots = agent.json("GET", "/v1/connect/ca/roots")["Roots"]
    status, pem = agent.request("GET", "/v1/connect/ca/roots?pem=true")
    expected = "".join(one["RootCert"] + "".join(one["IntermediateCerts"] or ()) for one in roots)
    assert (status, pem.decode()) == (200, expected)
    assert pem.count(b"BEGIN CERTIFICATE") == 3


@pytest.mark.parametrize(
    ("method", "path", "body", "status"),
    [
        ("PUT", "/v1/kv/a?cas=1&acquire=%ff", b"x", 400),
        ("PUT", "/v1/event/fire/x%ff?node=%ff", b"x", 200),
        ("GET", "/v1/agent/connect/ca/leaf/x%ff", None, 200),
        ("GET", "/v1/agent/connect/ca/leaf/", None, 500),
        ("GET", "/v1/internal/ui/metrics-proxy/%ff?x=%ff", None, 404),
        ("GET", "/v1/catalog/service/%ff", None, 200),
        ("GET", "/v1/health/service/x?tag=%ff&node-meta=%ff:%ff&near=%ff", None, 200),
        ("GET", "/v1/query/%ff/execute", None, 404),
        ("PUT", "/v1/session/renew/%ff", None, 404),
    ],
)
def test_non_text_bytes_get_the_expected_status(
    agent: Agent, method: str, path: str, body: bytes | None, status: int
) -> None:
    assert agent.request(method, path, body)[0] == status


@pytest.mark.parametrize("bits", ["x", [1], {"a": 1}, 1e400])
def test_non_numeric_key_lengths_are_rejected(agent: Agent, bits: Any) -> None:
    settings = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": bits}}
    status, text = agent.request("PUT", "/v1/connect/ca/configuration", settings)
    assert status in (400, 500)
    assert text != b"internal error"


def test_listing_events_is_not_a_cluster_read(agent: Agent) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=60)
    try:
        connection.request("GET", "/v1/event/list?name=none")
        headers = connection.getresponse().headers
    finally:
        connection.close()
    assert headers["X-Consul-Index"] == "1"
    assert not {"X-Consul-KnownLeader", "X-Consul-LastContact"} & set(headers)


@pytest.mark.parametrize(
    ("path", "namespace", "partition"),
    [
        ("internal/ui/services", 400, 400),
        ("internal/ui/nodes", 200, 400),
        ("agent/members", 200, 400),
        ("catalog/nodes", 200, 400),
        ("coordinate/nodes", 200, 400),
        ("catalog/datacenters", 200, 200),
        ("internal/ui/catalog-overview", 200, 200),
        ("query", 200, 200),
        ("status/leader", 200, 200),
    ],
)
def test_tenants_are_refused_where_they_would_mean_something(
    agent: Agent, path: str, namespace: int, partition: int
) -> None:
    assert agent.request("GET", f"/v1/{path}?ns=team")[0] == namespace
    assert agent.request("GET", f"/v1/{path}?partition=team")[0] == partition


def test_malformed_query_options_are_never_ignored(agent: Agent) -> None:
    agent.json("PUT", "/v1/kv/option", b"one")
    for query in ("cas=0;x=1", "x=1;cas=0", ";", "cas=0&a=%zz"):
        status, reason = agent.request("PUT", f"/v1/kv/option?{query}", b"two")
        assert status == 500 and b" in query: write " in reason, query
    assert agent.request("GET", "/v1/catalog/nodes?filter=Node==%22a;b%22")[0] == 500
    assert agent.request("GET", "/v1/catalog/nodes?filter=Node==%22a%3Bb%22") == (200, b"[]")
    assert agent.request("GET", "/v1/kv/option?raw") == (200, b"one")


@pytest.mark.parametrize(
    "path", ["agent/services", "agent/checks", "agent/members", "catalog/nodes", "health/state/any"]
)
def test_an_empty_filter_matches_everything(agent: Agent, path: str) -> None:
    assert agent.json("GET", f"/v1/{path}?filter=") == agent.json("GET", f"/v1/{path}")
