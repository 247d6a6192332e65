"""Entries whose names differ only in case, and literals in the templates of prepared queries."""

import uuid

import pytest

from tests.system.drop_in.lab import acl_settings


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server(acl=acl_settings())
    server.until(lambda: server.get("connect/ca/roots")["Roots"])
    return server


@pytest.fixture
def name():
    return f"web{uuid.uuid4().hex[:8]}"


def register(server, *names):
    for number, name in enumerate(names):
        node = {"Node": f"{name.lower()}-{number}", "Address": "127.0.0.2"}
        server.put("catalog/register", {**node, "Service": {"Service": name}})


def spellings(server, kind, name):
    return [entry["Name"] for entry in server.get(f"config/{kind}") if entry["Name"].lower() == name]


def sources(**actions):
    return [{"Name": name, "Action": action} for name, action in actions.items()]


def actions(server, name):
    matches = server.get(f"connect/intentions/match?by=destination&name={name}")[name]
    return {item["SourceName"]: item["Action"] for item in matches}


@pytest.mark.parametrize("is_registered", [False, True])
@pytest.mark.parametrize("uses_cas", [False, True])
def test_an_entry_takes_the_written_spelling(server, name, is_registered, uses_cas):
    register(server, *((name.upper(), name) if is_registered else ()))
    server.write_entry("service-defaults", name.upper(), Protocol="grpc")
    index = server.get(f"config/service-defaults/{name}")["ModifyIndex"]
    entry = {"Kind": "service-defaults", "Name": name, "Protocol": "http"}
    assert server.put(f"config?cas={index - 1}", entry) is False
    assert server.put(f"config?cas={index}" if uses_cas else "config", entry) is True
    assert spellings(server, "service-defaults", name) == [name]
    assert server.get(f"discovery-chain/{name}")["Chain"]["Protocol"] == "http"


def test_an_entry_still_applies_to_the_chains_that_need_it(server, name):
    server.write_entry("service-defaults", name, Protocol="http")
    server.write_entry("service-router", name)
    server.write_entry("service-defaults", name.upper(), Protocol="grpc")
    assert len(spellings(server, "service-defaults", name)) == 1
    assert server.get(f"discovery-chain/{name}")["Chain"]["Protocol"] == "grpc"


@pytest.mark.parametrize("is_entry", [False, True])
def test_the_owner_of_a_service_can_deny_what_another_spelling_allows(server, name, is_entry):
    register(server, name.upper(), name)
    server.write_entry("service-intentions", name.upper(), Sources=sources(shop="allow", bot="deny"))
    token = server.create_token(f'service "{name}" {{ policy = "write" intentions = "write" }}')
    if is_entry:
        entry = {"Kind": "service-intentions", "Name": name, "Sources": sources(shop="deny", bot="deny")}
        server.put("config", entry, token)
    else:
        server.put(f"connect/intentions/exact?source=shop&destination={name}", {"Action": "deny"}, token)
    assert actions(server, name) == {"shop": "deny", "bot": "deny"}
    assert len(server.get(f"config/service-intentions/{name}", token)["Sources"]) == 2


@pytest.mark.usefixtures("lictor_only")
def test_a_refused_intention_leaves_no_copy_of_another_spelling(server, name):
    server.write_entry("service-intentions", name.upper(), Sources=sources(shop="allow"))
    token = server.create_token(f'service "{name}" {{ policy = "write" intentions = "write" }}')
    path = f"connect/intentions/exact?source=bot&destination={name}"
    assert server.send("PUT", path, {"Action": "maybe"}, token).status == 500
    assert spellings(server, "service-intentions", name) == [name.upper()]


def test_entries_are_listed_regardless_of_case(server):
    for name in ("b", "C", "A"):
        server.write_entry("service-resolver", name)
    assert [entry["Name"] for entry in server.get("config/service-resolver")] == ["A", "b", "C"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("${true}", "true"),
        ("a-${false}", "a-false"),
        ("${9223372036854775807 + 2}", "-9223372036854775807"),
        ("${2.5 * 2} ${1 / 8.0} ${2500000.0} ${0.5 < 1}", "5 0.125 2.5e+06 true"),
        ("${match(0.5,)}", ""),
    ],
)
def test_a_template_evaluates_literals(server, name, text, expected):
    query = {"Name": name, "Template": {"Type": "name_prefix_match"}, "Service": {"Service": text}}
    server.call("POST", "query", query)
    assert server.get(f"query/{name}/explain")["Query"]["Service"]["Service"] == expected
