"""`acl.tokens.dns` and `default_intention_policy` in a running agent."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from dnslib import DNSRecord

from agent.config.settings import AclConfig, ConfigError
from agent.config.stanzas.acl import check_policies
from server.acl.settings import AclSettings
from tests.support.process import denying

ROOT = "10000000-0000-4000-8000-000000000001"
LOOKUPS = "20000000-0000-4000-8000-000000000001"


def test_dns_has_a_token_of_its_own_and_connections_a_policy(tmp_path: Path) -> None:
    tokens = {"initial_management": ROOT, "agent": ROOT, "dns": LOOKUPS}
    dns = {"use_cache": True}
    with denying(tmp_path, {"tokens": tokens}, default_intention_policy="allow", dns_config=dns) as agent:

        def ask(method: str, path: str, body: Any = None, token: str = ROOT) -> Any:
            status, raw = agent.request(method, f"{path}{'&' if '?' in path else '?'}token={token}", body)
            assert status == 200, (path, raw)
            return json.loads(raw) if raw.strip() else None

        def addresses() -> list[str]:
            question = DNSRecord.question("web.service.consul")
            reply = DNSRecord.parse(question.send("127.0.0.1", agent.ports["dns"], timeout=10))
            return [str(record.rdata) for record in reply.rr]

        agent.until(lambda: ask("GET", "/v1/acl/token/self"))
        service = {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web", "Port": 80}}
        ask("PUT", "/v1/catalog/register", service)
        assert addresses() == []
        ask("PUT", "/v1/acl/token", {"SecretID": LOOKUPS, "TemplatedPolicies": [{"TemplateName": "builtin/dns"}]})
        agent.until(addresses)
        assert addresses() == ["10.0.0.1"]
        assert agent.json("GET", "/v1/catalog/service/web") == [], "who brings no token over HTTP has no permissions"
        ask("PUT", "/v1/agent/token/dns", {"Token": ""})
        agent.until(lambda: addresses() == [])

        check = "/v1/connect/intentions/check?source=a&destination=web"
        assert ask("GET", check) == {"Allowed": True}, "though the default policy is to deny"
        uri = "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/a"
        wanted = {"Target": "web", "ClientCertURI": uri, "ClientCertSerial": "1"}
        assert ask("POST", "/v1/agent/connect/authorize", wanted)["Authorized"] is True


@pytest.mark.parametrize(
    ("settings", "allowed"),
    [
        (AclSettings(enabled=False, default_allow=False), True),
        (AclSettings(enabled=True, default_allow=False), False),
        (AclSettings(enabled=True, default_allow=False, intention_policy="allow"), True),
        (AclSettings(enabled=False, intention_policy="deny"), False),
    ],
)
def test_the_default_intention_policy_is_derived_from_the_settings(settings: AclSettings, allowed: bool) -> None:
    assert settings.allows_connections is allowed


def test_an_unknown_policy_is_named_in_the_error() -> None:
    with pytest.raises(ConfigError, match=r"^default_intention_policy: invalid value 'maybe'"):
        check_policies(AclConfig(default_intention_policy="maybe"))
