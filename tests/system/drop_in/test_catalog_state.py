"""The spelling of IDs and names in the catalog, renamed nodes, and the templates of prepared queries."""

import json
import re
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.drop_in.lab import acl_settings


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(acl=acl_settings(), connect={"enabled": True})


@pytest.fixture
def node():
    return f"node-{uuid.uuid4().hex[:8]}"


def registration(node, **fields):
    return {"Node": node, "Address": "127.0.0.9", **fields}


def register(server, node, **fields):
    server.put("catalog/register", registration(node, **fields))


def operation(kind, verb, node, **fields):
    if kind == "Service":
        return {kind: {"Verb": verb, "Node": node, kind: fields}}
    return {kind: {"Verb": verb, kind: {"Node": node, **fields}}}


def ports(server, node):
    return [service["Port"] for service in server.get(f"catalog/node/{node}")["Services"].values()]


def statuses(server, node):
    return [check["Status"] for check in server.get(f"health/node/{node}")]


def register_web(server, node):
    check = {"CheckID": "Alive", "ServiceID": "Web-1", "Status": "passing"}
    register(server, node, Service={"ID": "Web-1", "Service": "web", "Port": 1}, Check=check)


def test_a_registration_replaces_ids_in_another_case(server, node):
    register_web(server, node)
    check = {"CheckID": "alive", "ServiceID": "web-1", "Status": "warning"}
    register(server, node, Service={"ID": "web-1", "Service": "web", "Port": 2}, Check=check)
    assert (ports(server, node), statuses(server, node)) == ([2], ["warning"])


def test_a_deregistration_finds_ids_in_another_case(server, node):
    register_web(server, node)
    server.put("catalog/deregister", {"Node": node, "CheckID": "ALIVE"})
    assert (ports(server, node), statuses(server, node)) == ([1], [])
    server.put("catalog/deregister", {"Node": node, "ServiceID": "WEB-1"})
    assert ports(server, node) == []


def test_a_transaction_finds_its_own_ids_in_another_case(server, node):
    register(server, node)
    operations = [
        operation("Service", "set", node, Service="Web", Port=1),
        operation("Service", "set", node, Service="web", Port=2),
        operation("Check", "set", node, CheckID="Alive", ServiceID="WEB", Status="critical"),
        operation("Check", "set", node, CheckID="alive", ServiceID="WEB", Status="passing"),
    ]
    server.put("txn", operations)
    assert (ports(server, node), statuses(server, node)) == ([2], ["passing"])
    assert server.put("txn", [operation("Service", "get", node, ID="WEB")])["Results"][0]["Service"]["Port"] == 2


def test_an_id_in_another_case_needs_permission_for_its_service(server, node, lictor_only):
    register_web(server, node)
    token = server.create_token('service "db" { policy = "write" }')
    body = registration(node, Service={"ID": "web-1", "Service": "db", "Port": 2})
    assert server.send("PUT", "catalog/register", body, token).status == 403


def test_an_agent_keeps_ids_that_differ_in_case(server, lictor_only):
    for service_id in ("Twin", "twin"):
        server.put("agent/service/register", {"ID": service_id, "Name": "twin"})
    server.until(lambda: len(server.get("catalog/service/twin")) == 2)


def test_a_session_ends_with_a_check_in_another_case(server, node):
    register_web(server, node)
    server.put("session/create", {"NodeChecks": ["serfhealth"]})
    session = server.put("session/create", {"Node": node, "NodeChecks": [], "ServiceChecks": [{"ID": "ALIVE"}]})["ID"]
    register(server, node, Check={"CheckID": "alive", "ServiceID": "Web-1", "Status": "critical"})
    assert server.get(f"session/info/{session}") == []


def test_a_node_in_another_case_is_unchanged(server, node):
    register(server, node)
    token = server.create_token('service "web" { policy = "write" }')
    server.put("catalog/register", registration(node.upper(), Service={"Service": "web"}), token)
    assert server.get(f"catalog/node/{node}")["Node"]["Node"] == node


@pytest.mark.parametrize("has_id", [False, True])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_renamed_node_takes_the_name_of_one_without_an_agent(server, node, has_id, in_transaction):
    node_id = str(uuid.uuid4())
    register(server, f"old-{node}", ID=node_id)
    register(server, node, ID=str(uuid.uuid4()) if has_id else "", Service={"Service": "web", "Port": 1})
    if in_transaction:
        results = server.put("txn", [operation("Node", "set", node, ID=node_id, Address="127.0.0.9")])["Results"]
        assert [result["Node"]["ID"] for result in results] == [node_id]
    else:
        register(server, node, ID=node_id)
    assert server.get(f"catalog/node/old-{node}") is None
    assert (server.get(f"catalog/node/{node}")["Node"]["ID"], ports(server, node)) == (node_id, [1])


def test_a_check_and_set_changes_the_id_of_a_node(server, node):
    register(server, node, ID=str(uuid.uuid4()))
    index, node_id = server.get(f"catalog/node/{node}")["Node"]["ModifyIndex"], str(uuid.uuid4())
    stale, current = (
        [operation("Node", "cas", node, ID=node_id, Address="127.0.0.9", ModifyIndex=number)]
        for number in (index - 1, index)
    )
    assert server.send("PUT", "txn", stale).status == 409
    assert [result["Node"]["ID"] for result in server.put("txn", current)["Results"]] == [node_id]


def test_weights_that_dns_cannot_carry_become_the_defaults(server, node):
    register(server, node, Service={"Service": node, "Weights": {"Passing": 70000, "Warning": 5}})
    assert server.get(f"catalog/service/{node}")[0]["ServiceWeights"] == {"Passing": 1, "Warning": 1}


def test_a_transaction_deletes_a_check_by_its_name(server, node):
    register(server, node, Check={"Name": "disk"})
    assert server.send("PUT", "txn", [operation("Check", "delete", node)]).status == 409
    server.put("txn", [operation("Check", "delete", node, Name="disk")])
    assert statuses(server, node) == []


def test_a_transaction_reports_a_lock_delay_only_with_permission(server, node):
    first, second = (server.put("session/create", {"LockDelay": "60s"})["ID"] for _ in range(2))
    assert server.put(f"kv/{node}?acquire={first}")
    server.put(f"session/destroy/{first}")
    lock = [{"KV": {"Verb": "lock", "Key": node, "Session": second}}]
    errors = json.loads(server.send("PUT", "txn", lock).text)["Errors"]
    assert errors[0]["What"] == f'failed to lock key "{node}" due to lock delay'
    assert "Permission denied" in server.send("PUT", "txn", lock, token="").text


def test_a_check_leaves_the_index_of_filtered_services_alone(server, node):
    def read_index():
        return server.send("GET", "catalog/services?filter=ServiceName==web").headers["X-Consul-Index"]

    def is_unchanged():  # The server's own registration may change in between.
        before = read_index()
        register(server, node, Check={"Name": "disk", "Output": str(uuid.uuid4())})
        return read_index() == before

    register_web(server, node)
    server.until(is_unchanged)


@pytest.mark.parametrize("path", ["catalog/node", "catalog/node-services", "catalog/service"])
def test_a_blocking_read_of_the_catalog_waits_for_more_than_a_check(server, node, path):
    def waits_for_port():
        register(server, node, Service={"Service": node, "Port": 1111})
        index = server.send("GET", f"{path}/{node}").headers["X-Consul-Index"]
        with ThreadPoolExecutor() as pool:
            read = pool.submit(server.send, "GET", f"{path}/{node}?index={index}&wait=30s")
            server.send("GET", f"{path}/{node}?index={index}&wait=300ms")  # Gives the first read time to arrive.
            register(server, node, Check={"Name": "disk", "ServiceID": node, "Output": str(uuid.uuid4())})
            server.send("GET", "kv/missing?index=1000000&wait=300ms")  # And time to return.
            register(server, node, Service={"Service": node, "Port": 2222})
            return re.search(r'Port":2222\b', read.result().text)

    server.until(waits_for_port)


def test_a_native_service_has_routes_as_upstreams(server, node):
    register(server, node, Service={"Service": node, "Port": 1, "Connect": {"Native": True}})
    server.write_entry("service-resolver", f"route-{node}", Redirect={"Service": "web"})
    server.write_entry("service-intentions", "*", Sources=[{"Name": node, "Action": "allow"}])
    upstreams = server.get(f"internal/ui/service-topology/{node}?kind=")["Upstreams"]
    assert {row["Name"]: row["Source"] for row in upstreams}[f"route-{node}"] == "routing-config"


def template(name, service):
    return {
        "Name": name,
        "Template": {"Type": "name_prefix_match", "Regexp": "_(.*)$"},
        "Service": {"Service": service},
    }


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('${match(1) == "" ? "web" : match(1)}', {"": "web", "db": "db"}),
        ('${name.suffix != "db" && !false ? "${name.suffix}-x" : "y"}', {"api": "api-x", "db": "y"}),
        ("${match(3 - 2 * 1)}${-7 / 2}${7 % 4}${1 < 2}", {"db": "db-33true"}),
        ('${false ? 1 : 2.5}${true ? "true" : false}', {"db": "2true"}),
        ("$$${name.suffix}", {"db": "$db"}),
        ("$${name.full}$$", {"db": "${name.full}$"}),
    ],
)
def test_a_template_evaluates_expressions(server, node, text, expected):
    server.call("POST", "query", template(f"{node}_", text))
    assert {name: server.get(f"query/{node}_{name}/execute")["Service"] for name in expected} == expected


@pytest.mark.parametrize(
    "text",
    [
        "${name.suffix + 1}",
        '${true ? "a" : unknown}',
        "${1 +}",
        '${"a}',
        '${name.suffix == "" ? "a" : 1}',
        "${1 ? 1 : 2}",
        "${1.5 % 2}",
        "$$${unknown}",
        r'${"a\.b"}',
    ],
)
def test_a_template_with_an_invalid_expression_is_refused(server, node, text):
    assert server.send("POST", "query", template(node, text)).status == 500


def test_the_prefix_of_a_template_is_its_own_name(server, node):
    server.call("POST", "query", template(node.upper(), "${name.prefix}"))
    assert server.get(f"query/{node}-db/execute")["Service"] == node.upper()


def test_permission_for_a_node_lets_a_transaction_delete_the_checks_of_its_services(server, node):
    register(server, node, Service={"Service": "web"}, Check={"CheckID": "alive", "ServiceID": "web"})
    token = server.create_token(f'node "{node}" {{ policy = "write" }}')
    for verb in ("set", "delete"):
        named = operation("Check", verb, node, CheckID="alive", ServiceID="web", ServiceName="web")
        assert server.send("PUT", "txn", [named], token).status == 409
    deletion = operation("Check", "delete", node, CheckID="alive")
    assert server.send("PUT", "txn", [deletion], server.create_token('node "other" { policy = "write" }')).status == 409
    server.put("txn", [deletion], token)
    assert server.get(f"health/node/{node}") == []


def test_an_empty_operation_hides_no_results(server):
    token = server.create_token('key "a" { policy = "read" }')
    assert not server.put("txn", [{}], token)["ResultsFilteredByACLs"]


@pytest.mark.parametrize(
    ("definition", "kind"),
    [
        ({"ScriptArgs": ["true"]}, "script"),
        ({"TTL": "-1s"}, ""),
        ({"TCP": "db:1", "TTL": "5s", "Interval": "1s"}, "ttl"),
        ({"HTTP": "http://web", "GRPC": "web:1", "Interval": "1s"}, "grpc"),
        ({"H2PING": "web:1", "AliasService": "db", "Interval": "1s"}, "alias"),
    ],
)
def test_a_check_gets_the_type_of_its_definition(server, node, definition, kind):
    register(server, node, Check={"Name": "alive", "Definition": definition})
    assert server.get(f"health/node/{node}")[0]["Type"] == kind


def test_empty_parts_of_the_metadata_for_peers_are_omitted(server, node):
    register(server, node, Service={"Service": node, "Connect": {"PeerMeta": {"Protocol": "tcp"}}})
    assert server.get(f"catalog/service/{node}")[0]["ServiceConnect"] == {"PeerMeta": {"Protocol": "tcp"}}


@pytest.mark.parametrize("path", ["catalog/register", "txn"])
def test_a_negative_limit_for_the_output_of_a_check_is_never_stored(server, node, path):
    check = {"Node": node, "CheckID": "disk", "Name": "disk"}
    register(server, node, Check=check)
    check["Definition"] = {"OutputMaxSize": -1}
    body = [{"Check": {"Verb": "set", "Check": check}}] if path == "txn" else registration(node, Check=check)
    assert server.send("PUT", path, body).status in (200, 400)
    assert [stored["Definition"] for stored in server.get(f"health/node/{node}")] == [{}]
