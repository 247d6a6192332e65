"""Commands against an agent whose state has control characters, keys that no URL path can address, and limits."""

import base64
import json
from collections.abc import Iterator

import pytest

from tests.support.process import Agent, dev_agent

TEXT = "\x1b]0;x\x07\x9b2J\u202e\nFORGED"


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    acl = {"enabled": True, "tokens": {"initial_management": "root", "default": "root"}}
    with dev_agent(tmp_path_factory.mktemp("agent"), acl=acl) as running:
        running.json("PUT", "/v1/operator/retention", {"KeyHistoryBytes": 1 << 20})
        yield running


def transact(agent: Agent, verb: str, values: dict[str, str]) -> None:
    operations = [
        {"Verb": verb, "Key": key, "Value": base64.b64encode(text.encode()).decode()} for key, text in values.items()
    ]
    agent.json("PUT", "/v1/txn", [{"KV": operation} for operation in operations])


def read(agent: Agent, prefix: str) -> dict[str, str]:
    rows = agent.json("GET", f"/v1/kv/{prefix}?recurse")
    return {row["Key"]: base64.b64decode(row["Value"]).decode() for row in rows}


def test_commands_show_control_characters_as_text(agent: Agent) -> None:
    service = {"ID": f"id{TEXT}", "Name": "web", "Tags": [TEXT], "Check": {"TTL": "1h", "Notes": TEXT}}
    agent.json("PUT", "/v1/agent/service/register", service)
    agent.json("PUT", "/v1/agent/maintenance?enable=true&reason=%1B%5B2J%0AFORGED")
    agent.json(
        "PUT",
        "/v1/catalog/register",
        {"Node": "n", "Address": "127.0.0.9", "NodeMeta": {"a": TEXT}, "Service": {"Service": f"s{TEXT}"}},
    )
    agent.json(
        "PUT",
        "/v1/config",
        {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": f"s{TEXT}", "Action": "deny"}]},
    )
    agent.json("PUT", "/v1/acl/token", {"Description": TEXT})
    transact(agent, "set", {f"k{TEXT}": TEXT})
    for command in (
        *("top -once", "services list", "catalog services -tags", "catalog nodes -detailed", "maint", "acl token list"),
        *(
            "intention list",
            "intention match db",
            "kv history -recurse k",
            "kv export k",
            "acl token list -format=json",
        ),
    ):
        output = agent.cli(*command.split()).stdout
        assert "FORGED" in output and "\nFORGED" not in output, command
        assert output.replace("\n", "").replace("\t", "").isprintable(), command
    assert json.loads(agent.cli("kv", "export", "k").stdout)[0]["key"] == f"k{TEXT}"
    transact(agent, "set", {"raw": TEXT})
    assert agent.cli("kv", "get", "raw").stdout == f"{TEXT}\n"


def test_rollback_and_import_write_keys_that_no_url_path_can_address(agent: Agent) -> None:
    keys = {key: key for key in ("app//a", "app/./b", "app/../c", "app/d\n", "app/e?f#%", "app/g/", "app/z")}
    transact(agent, "set", keys)
    index = agent.json("GET", "/v1/kv/app/z")[0]["ModifyIndex"]
    exported = agent.cli("kv", "export", "app/").stdout
    transact(agent, "delete-tree", {"app/": ""})
    assert agent.cli("kv", "rollback", f"-index={index}", "app//a").stdout == "Restored: app//a\n"
    transact(agent, "set", {"app//a": "changed", "app//new": "new"})
    assert agent.cli("kv", "rollback", f"-index={index}", "-recurse", "app/").returncode == 0
    assert read(agent, "app/") == keys
    transact(agent, "delete-tree", {"app/": ""})
    assert agent.cli("kv", "import", exported).returncode == 0
    assert read(agent, "app/") == keys


def test_export_and_import_keep_the_time_to_live(agent: Agent) -> None:
    agent.json("PUT", "/v1/kv/ttl/brief?ttl=1h", b"1")
    [row] = json.loads(agent.cli("kv", "export", "ttl/").stdout)
    expired = {"key": "ttl/expired", "value": "MQ==", "expiration_time": "2001-01-01T00:00:00Z"}
    done = agent.cli("kv", "import", "-prefix=copy", json.dumps([row, expired]))
    assert (done.returncode, done.stderr) == (0, "Skipped, because it has expired: copy/ttl/expired\n")
    [copy] = agent.json("GET", "/v1/kv/copy/?recurse")
    assert copy["Key"] == "copy/ttl/brief" and "ExpirationTime" in copy


def test_a_limit_does_not_apply_to_proxy_requests(agent: Agent) -> None:
    for method in ("Intention", "ConfigEntry"):
        limit = {"Kind": "rate-limit", "Name": method, "config": {"ReadRate": 0}, "Match": {"Method": method}}
        agent.json("PUT", "/v1/config", limit)
    try:
        agent.until(lambda: agent.request("GET", "/v1/config/mesh/mesh")[0] == 429)
        assert agent.request("GET", "/v1/connect/intentions")[0] == 429
        caller = {"Target": "shop", "ClientCertURI": "spiffe://x.consul/ns/default/dc/dc1/svc/web"}
        assert agent.json("POST", "/v1/agent/connect/authorize", caller)["Authorized"]
        assert agent.request("GET", "/v1/config/proxy-defaults/global")[0] == 404
    finally:
        for method in ("Intention", "ConfigEntry"):
            agent.json("DELETE", f"/v1/config/rate-limit/{method}")


def test_the_refusal_of_a_key_with_control_characters_has_a_reason(agent: Agent) -> None:
    assert "must not contain control characters" in agent.cli("kv", "put", "a\x1b", "b").stderr
