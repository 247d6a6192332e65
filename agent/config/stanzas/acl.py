"""The `acl` stanza."""

from agent.config.settings import AclConfig, AclTokens, ConfigError
from agent.config.settings_reader import SettingsReader

DEFAULT_POLICIES = ("allow", "deny")
DOWN_POLICIES = ("allow", "deny", "extend-cache", "async-cache")
MAX_TOKEN = 1024
"""The maximum length of a secret."""


def read_acl_config(stanza: SettingsReader, default_intention_policy: str = "") -> AclConfig:
    """Read the ACL settings. Raises ConfigError."""
    tokens = stanza.section("tokens")
    return AclConfig(
        enabled=stanza.flag("enabled"),
        default_policy=stanza.string("default_policy") or "allow",
        down_policy=stanza.string("down_policy") or "extend-cache",
        enable_key_list_policy=stanza.flag("enable_key_list_policy"),
        enable_token_persistence=stanza.flag("enable_token_persistence"),
        enable_token_replication=stanza.flag("enable_token_replication"),
        token_ttl=stanza.seconds("token_ttl", 30.0),
        policy_ttl=stanza.seconds("policy_ttl", 30.0),
        role_ttl=stanza.seconds("role_ttl", 0.0),
        tokens=AclTokens(**{name: _read_secret(tokens, name) for name in AclTokens.__struct_fields__}),
        default_intention_policy=default_intention_policy,
    )


def check_policies(config: AclConfig) -> None:
    """Run the checks that Consul makes only at startup, not when validating files. Raises ConfigError."""
    for key, value, choices in (
        ("acl.default_policy", config.default_policy, DEFAULT_POLICIES),
        ("acl.down_policy", config.down_policy, DOWN_POLICIES),
        ("default_intention_policy", config.default_intention_policy or "allow", DEFAULT_POLICIES),
    ):
        if value not in choices:
            raise ConfigError(f"{key}: invalid value {value!r}: it must be one of {', '.join(choices)}")


def _read_secret(tokens: SettingsReader, name: str) -> str:
    """Read a token. Its value must not appear in any error."""
    try:
        secret = tokens.string(name)
    except ConfigError:
        raise ConfigError(f"acl.tokens.{name}: expected a string") from None
    if len(secret) > MAX_TOKEN:
        raise ConfigError(f"acl.tokens.{name}: {len(secret)} characters; the limit is {MAX_TOKEN}")
    return secret
