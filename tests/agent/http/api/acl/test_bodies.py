"""Bodies that grant or restrict access: unknown fields are rejected by name, and nothing is created."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.process import Agent, denying

TOKEN = "10000000-0000-4000-8000-000000000001"
SECRET = "55555555-0000-4000-8000-000000000001"
KEYS = {"JWTValidationPubKeys": ["x"]}


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with denying(tmp_path_factory.mktemp("bodies"), {"tokens": {"initial_management": TOKEN}}) as running:
        running.until(lambda: running.request("GET", f"/v1/acl/token/self?token={TOKEN}")[0] == 200)
        yield running


@pytest.mark.parametrize(
    ("path", "body", "field"),
    [
        ("token", {"Rules": 'key "" { policy = "read" }'}, "Rules"),
        ("token", {"Type": "management"}, "Type"),
        ("token", {"type": "client"}, "type"),
        ("token", {"ExpirationTtl_": "1h"}, "ExpirationTtl_"),
        ("token", {"Policies": [{"Nam": "x"}]}, "Nam"),
        ("token", {"ServiceIdentities": [{"ServiceName": "web", "Datacenter": "dc1"}]}, "Datacenter"),
        ("role", {"Name": "r", "Rules": ""}, "Rules"),
        ("role", {"Name": "r", "NodeIdentities": [{"Node": "n"}]}, "Node"),
        ("policy", {"Name": "p", "Datacenter": "dc1"}, "Datacenter"),
        ("policy", {"Name": "p", "Syntax": "legacy"}, "Syntax"),
        ("auth-method", {"Name": "m", "Type": "jwt", "TokenTTL": "1m"}, "TokenTTL"),
        ("auth-method", {"Name": "m", "Type": "jwt", "Config": {**KEYS, "BoundAudience": ["a"]}}, "BoundAudience"),
        ("binding-rule", {"AuthMethod": "m", "Selectr": "value.a == b"}, "Selectr"),
    ],
)
def test_unknown_fields_are_refused_by_name(agent: Agent, path: str, body: dict[str, Any], field: str) -> None:
    status, text = agent.request("PUT", f"/v1/acl/{path}?token={TOKEN}", body)
    assert status in (400, 500) and field.encode() in text, text
    many = {"policy": "policies"}.get(path, f"{path}s")
    for row in agent.json("GET", f"/v1/acl/{many}?token={TOKEN}"):
        assert row.get("Description") or row.get("Name") not in ("r", "p", "m")


@pytest.mark.parametrize("path", ["login", "logout", "oidc/callback"])
def test_logins_use_the_requested_datacenter(agent: Agent, path: str) -> None:
    status, text = agent.request("POST", f"/v1/acl/{path}?dc=nope&token={TOKEN}", {"AuthMethod": "m"})
    assert (status, text) == (500, b"No path to datacenter")


def test_an_invalid_bootstrap_request_creates_no_token(tmp_path: Any) -> None:
    with denying(tmp_path / "agent", {}) as agent:
        given = {"BootstrapSecret": SECRET}
        agent.until(lambda: agent.request("GET", f"/v1/acl/token/self?token={SECRET}")[0] == 403)
        status, text = agent.request("PUT", "/v1/acl/bootstrap", {"Bogus": 1, **given})
        assert (status, text) == (400, b'Request decoding failed: json: unknown field "Bogus"')
        made = agent.until(lambda: agent.json("PUT", "/v1/acl/bootstrap", given))
        assert made["SecretID"] == made["ID"] == SECRET
