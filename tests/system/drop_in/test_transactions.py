"""Transactions on the catalog change only what they name."""

import uuid

import pytest


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server()


@pytest.fixture
def node(server):
    """The name of a new node with metadata, a service and a check."""
    name = f"host-{uuid.uuid4()}"
    rows = {"Service": {"Service": "web", "Tags": ["blue"]}, "Check": {"Name": "disk", "Status": "passing"}}
    server.put("catalog/register", {"Node": name, "Address": "127.0.0.9", "NodeMeta": {"rack": "a"}, **rows})
    return name


def read_rows(server, node):
    return server.get(f"catalog/node/{node}"), server.get(f"health/node/{node}")


def test_an_unknown_field_refuses_the_transaction(server, node):
    before = read_rows(server, node)
    for field, operation in {
        "NodeMeta": {"Node": {"Verb": "set", "Node": {"Node": node, "Address": "127.0.0.9", "NodeMeta": {"a": "b"}}}},
        "Service": {"Node": {"Verb": "delete", "Node": {"Node": node}, "Service": {"ID": "web"}}},
        "ServiceTags": {"Service": {"Verb": "set", "Node": node, "Service": {"Service": "web", "ServiceTags": ["a"]}}},
        "Pass": {"Service": {"Verb": "set", "Node": node, "Service": {"Service": "web", "Weights": {"Pass": 3}}}},
        "State": {"Check": {"Verb": "set", "Check": {"Node": node, "CheckID": "disk", "State": "passing"}}},
    }.items():
        response = server.send("PUT", "txn", [operation])
        assert (response.status, f'unknown field "{field}"' in response.text) == (400, True), response.text
    assert read_rows(server, node) == before


def test_the_fields_of_client_libraries_are_accepted(server, node):
    tenant = {"Namespace": "default", "Partition": "default"}
    service = {"Service": "web", "Port": 81, "ContentHash": "5e1f", "Datacenter": "dc1", **tenant}
    check = {"Node": node, "CheckID": "disk", "Notes": "new", "Definition": {"Unheard": 1}, **tenant}
    operations = [
        {"Service": {"Verb": "set", "Node": node, "Service": service}},
        {"check": {"verb": "set", "check": check}},
    ]
    server.put("txn", operations)
    catalog, checks = read_rows(server, node)
    assert (catalog["Services"]["web"]["Port"], checks[0]["Notes"]) == (81, "new")


def test_durations_with_a_suffix_are_stored_and_take_precedence(server, node):
    definition = {
        "IntervalDuration": "7s",
        "Interval": "1s",
        "timeoutduration": 2_000_000_000,
        "DeregisterCriticalServiceAfterDuration": "5m",
    }
    server.put(
        "txn", [{"Check": {"Verb": "set", "Check": {"Node": node, "CheckID": "disk", "Definition": definition}}}]
    )
    (check,) = server.get(f"health/node/{node}")
    assert check["Definition"] == {"Interval": "7s", "Timeout": "2s", "DeregisterCriticalServiceAfter": "5m0s"}


def test_a_check_without_id_and_name_is_refused(server, node):
    before = read_rows(server, node)
    assert server.send("PUT", "txn", [{"Check": {"Verb": "set", "Check": {"Node": node}}}]).status == 409
    assert server.send("PUT", "catalog/register", {"Node": node, "SkipNodeUpdate": True, "Check": {}}).status == 500
    assert read_rows(server, node) == before


@pytest.mark.parametrize(("verb", "status"), [("delete", 200), ("delete-cas", 409)])
def test_a_deletion_goes_by_the_name_and_not_by_the_id(server, node, verb, status):
    identifier = str(uuid.uuid4())
    server.put("catalog/register", {"Node": f"other-{node}", "ID": identifier, "Address": "127.0.0.9"})
    other = server.get(f"catalog/node/other-{node}")["Node"]
    operation = {"Verb": verb, "Node": {"Node": node, "ID": identifier, "ModifyIndex": other["ModifyIndex"]}}
    assert server.send("PUT", "txn", [{"Node": operation}]).status == status
    assert server.get(f"catalog/node/other-{node}")["Node"] == other
    assert (server.get(f"catalog/node/{node}") is None) == (status == 200)


def test_a_check_and_set_compares_the_index_of_the_named_node(server):
    row = {"ID": str(uuid.uuid4()), "Address": "127.0.0.9"}
    server.put("catalog/register", {"Node": "before", **row})
    index = server.get("catalog/node/before")["Node"]["ModifyIndex"]
    for given, status in ((index, 409), (0, 200)):
        operation = {"Verb": "cas", "Node": {"Node": "after", "ModifyIndex": given, **row}}
        assert server.send("PUT", "txn", [{"Node": operation}]).status == status
        assert (server.get("catalog/node/before") is None) == (status == 200)


@pytest.mark.parametrize("path", ["txn", "catalog/register"])
def test_only_a_node_without_an_agent_can_get_another_id(server, node, path):
    def write(name):
        row = {"Node": name, "ID": str(uuid.uuid4()), "Address": "127.0.0.9"}
        response = server.send("PUT", path, [{"Node": {"Verb": "set", "Node": row}}] if path == "txn" else row)
        assert response.text.count('"Address"') <= 1
        return response.status == 200, server.get(f"catalog/node/{name}")["Node"]["ID"] == row["ID"]

    assert [write(node), write(node)] == [(True, True)] * 2
    assert "web" in server.get(f"catalog/node/{node}")["Services"]
    assert write(server.settings["node_name"]) == (False, False)


def test_a_failed_transaction_keeps_the_id_of_a_node(server, node):
    first, second = ({"Node": {"Verb": "set", "Node": {"Node": node, "ID": str(uuid.uuid4())}}} for _ in range(2))
    server.put("txn", [first])
    before = read_rows(server, node)
    assert '"OpIndex":1' in server.send("PUT", "txn", [second, {"KV": {"Verb": "get", "Key": "missing"}}]).text
    assert read_rows(server, node) == before


def test_a_read_of_another_id_or_of_a_peer_finds_no_local_row(server, node):
    for kind, fields in (
        ("Node", {"ID": str(uuid.uuid4())}),
        ("Node", {"PeerName": "far"}),
        ("Check", {"CheckID": "disk", "PeerName": "far"}),
    ):
        assert server.send("PUT", "txn", [{kind: {"Verb": "get", kind: {"Node": node, **fields}}}]).status == 409


def test_the_default_namespace_and_partition_may_be_named(server):
    assert server.put("txn?ns=default&partition=default", [{"KV": {"Verb": "set", "Key": "named"}}])["Results"]
