"""Formatting of ACL objects, in cases that a real agent's responses do not cover."""

import json

import pytest

from agent.cli.commands.acl import output as shown
from agent.cli.commands.acl.common import merge_links, merge_node_identities, merge_service_identities
from agent.cli.commands.acl.token_details import format_expanded_token

TOKEN = {
    "SecretID": "s" * 36, "AccessorID": "a" * 36, "Description": "<b> & \u2028", "Local": True, "Legacy": False,
    "CreateTime": "2026-11-23T20:03:02.555647169Z", "Hash": "YWJj", "CreateIndex": 5, "ModifyIndex": 7,
    "AuthMethod": "jwt1", "Policies": [{"ID": "p" * 36, "Name": "p1"}], "Roles": [{"ID": "r" * 36, "Name": "r1"}],
}  # fmt: skip


@pytest.mark.parametrize(
    ("text", "seen"),
    [
        ("2026-11-23T20:03:02.555647169Z", "2026-11-23 20:03:02.555647169 +0000 UTC"),
        ("0001-01-01T00:00:00Z", "0001-01-01 00:00:00 +0000 UTC"),
        ("2026-11-23T20:03:02-05:30", "2026-11-23 20:03:02 -0530 -0530"),
        ("soon", "soon"),
        ("", ""),
    ],
)
def test_times_are_formatted_for_display(text: str, seen: str) -> None:
    assert shown.format_time(text) == seen


def test_json_has_gos_field_order_and_escaping() -> None:
    text = shown.format_json(TOKEN, shown.TOKEN)
    names = [line.split('"')[1] for line in text.splitlines() if line.startswith('    "')]
    assert names == [
        "CreateIndex", "ModifyIndex", "AccessorID", "SecretID", "Description", "Policies", "Roles", "Local",
        "AuthMethod", "CreateTime", "Hash",
    ]  # fmt: skip
    assert r'"\u003cb\u003e \u0026 \u2028"' in text and json.loads(text)["Description"] == TOKEN["Description"]
    assert shown.format_json([], shown.ROLE) == "[]"
    # Fields that the agent omits are still printed if Consul prints them.
    assert json.loads(shown.format_json({"ID": "x"}, shown.POLICY_IN_LIST)) == {
        "ID": "x", "Name": "", "Description": "", "Datacenters": None, "Hash": None, "CreateIndex": 0, "ModifyIndex": 0,
    }  # fmt: skip


def test_a_token_is_formatted_as_readable_text() -> None:
    row = {**TOKEN, "ExpirationTime": "2026-11-23T21:00:00Z", "NodeIdentities": [{"NodeName": "n", "Datacenter": "d"}]}
    del row["Legacy"]
    assert shown.format_token(row, meta=True) == [
        f"AccessorID:       {'a' * 36}",
        f"SecretID:         {'s' * 36}",
        "Description:      <b> & \u2028",
        "Local:            true",
        "Auth Method:      jwt1",
        "Create Time:      2026-11-23 20:03:02.555647169 +0000 UTC",
        "Expiration Time:  2026-11-23 21:00:00 +0000 UTC",
        "Hash:             616263",
        "Create Index:     5",
        "Modify Index:     7",
        "Policies:",
        f"   {'p' * 36} - p1",
        "Roles:",
        f"   {'r' * 36} - r1",
        "Node Identities:",
        "   n (Datacenter: d)",
        "",
    ]


def test_an_expanded_token_shows_each_rule_under_its_source() -> None:
    policy = {"ID": "p" * 36, "Name": "p1", "Description": "first", "Rules": '\nkey "a" {\n  policy = "read"\n}\n'}
    synthetic = {
        "ID": "0a73", "Name": "synthetic-policy-0a73", "Rules": 'service "web" {}',
        "Description": 'synthetic policy for service identity "web"',
    }  # fmt: skip
    role = {"ID": "r" * 36, "Name": "r1", "Description": "", "ServiceIdentities": [{"ServiceName": "web"}]}
    row = {**TOKEN, "ExpandedPolicies": [policy, synthetic], "ExpandedRoles": [role], "AgentACLDownPolicy": "deny"}
    text = "\n".join(format_expanded_token(row))
    assert (
        f"Policies:\n\tPolicy Name: p1\n\t\tID: {'p' * 36}\n\t\tDescription: first\n\t\tRules:\n"
        '\t\t\t\n\t\t\tkey "a" {\n\t\t\t  policy = "read"\n\t\t\t}\n\t\t\t\n\nRoles:\n\tRole Name: r1\n' in text
    )
    assert (
        "\t\tService Identities:\n\t\t\tName: web (Datacenters: all)\n\t\t\t\tDescription: synthetic policy for "
        'service identity "web"\n\t\t\t\tRules:\n\t\t\t\t\tservice "web" {}\n' in text
    )
    assert "Down Policy: deny\n" in text


def test_an_update_merges_links_and_identities() -> None:
    there = [{"ID": "1", "Name": "a"}, {"ID": "2", "Name": "b"}]
    assert merge_links(there, [{"Name": "b"}, {"ID": "1"}, {"Name": "c"}]) == [*there, {"Name": "c"}]
    assert merge_links(None, []) == []
    web, web_here = {"ServiceName": "web"}, {"ServiceName": "web", "Datacenters": ["dc1"]}
    assert merge_service_identities([web, {"ServiceName": "db"}], [web_here]) == [web_here, {"ServiceName": "db"}]
    node, elsewhere = {"NodeName": "n", "Datacenter": "dc1"}, {"NodeName": "n", "Datacenter": "dc2"}
    assert merge_node_identities([node], [node, elsewhere]) == [node, elsewhere]
