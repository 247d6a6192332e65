"""The `auto_config` stanza."""

import pytest

from agent.config.load import load_config
from agent.config.settings import ConfigError
from tests.server.acl.login.tokens import pem, rsa_key

ASKS = 'auto_config { enabled = true server_addresses = ["10.0.0.1"] intro_token = "x" %s }'


KEY = "the key"
"""Placeholder for a generated key, because test IDs must be the same in all workers."""


def static(rest: str) -> str:
    return (
        "server = true bootstrap = true auto_config { authorization { enabled = true static { "
        f'jwt_validation_pub_keys = ["{KEY}"] claim_mappings {{ sub = "node_name" }} {rest} }} }} }}'
    )


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (f"server = true {ASKS % ''}", "auto_config.enabled: only client agents can use it"),
        ("auto_config { enabled = true }", "auto_config.server_addresses: required to get the configuration"),
        (
            f"auto_encrypt {{ tls = true }} {ASKS % ''}",
            "auto_encrypt.tls and auto_config.enabled are mutually exclusive",
        ),
        (static("").replace("server = true", "server = false"), "only servers can enable it"),
        (static('jwks_url = "http://x"'), "auto_config.authorization.static: exactly one of"),
        (static('claim_assertions = ["value.node_name =="]'), "static.claim_assertions: 'value.node_name =='"),
        (static('claim_assertions = ["value.x == \\"${host}\\""]'), "unknown variable accessed: host"),
    ],
)
def test_errors_name_invalid_settings(text: str, problem: str) -> None:
    text = text.replace(KEY, pem(rsa_key()).replace("\n", "\\n"))
    with pytest.raises(ConfigError) as raised:
        load_config(["-data-dir=/tmp", "-bind=127.0.0.1", "-hcl", text])
    assert problem in str(raised.value)


def test_local_settings_override_those_from_servers() -> None:
    handed = {"datacenter": "east", "acl": {"enabled": True, "default_policy": "deny"}, "retry_join": ["10.0.0.1"]}
    words = ["-data-dir=/tmp", "-bind=127.0.0.1", "-hcl", 'acl { default_policy = "allow" }', "-hcl", ASKS % ""]
    config, _ = load_config(words, handed)
    assert (config.datacenter, config.acl.enabled, config.acl.default_policy) == ("east", True, "allow")
    assert config.retry_join == ["10.0.0.1"]
    assert config.auto_encrypt.tls
