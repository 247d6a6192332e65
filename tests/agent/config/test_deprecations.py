"""Deprecated setting names work like the new ones, per source."""

import json
from pathlib import Path

import pytest

from agent.config.load import load_config
from agent.config.settings import Config


def _config(folder: Path, *sources: dict[str, object]) -> Config:
    for number, source in enumerate(sources):
        (folder / f"{number}.json").write_text(json.dumps(source))
    return load_config([f"-config-dir={folder}", f"-data-dir={folder}", "-bind=127.0.0.1", "-server"])[0]


def test_an_old_name_in_a_later_file_wins(tmp_path: Path) -> None:
    new = {
        "acl": {
            "enabled": True,
            "default_policy": "allow",
            "down_policy": "allow",
            "token_ttl": "1s",
            "enable_key_list_policy": False,
            "tokens": {"default": "a", "agent": "a", "replication": "a"},
        },
        "tls": {"defaults": {"verify_incoming": False, "verify_outgoing": False, "tls_min_version": "TLSv1_0"}},
        "primary_datacenter": "a",
        "ui_config": {"content_path": "/a/"},
    }
    old = {
        "acl_default_policy": "deny",
        "acl_down_policy": "deny",
        "acl_ttl": "2s",
        "acl_enable_key_list_policy": True,
        "acl_token": "b",
        "acl_agent_token": "b",
        "acl_replication_token": "b",
        "acl_datacenter": "b",
        "verify_incoming": True,
        "verify_outgoing": True,
        "tls_min_version": "tls13",
        "ui_content_path": "/b/",
    }
    config = _config(tmp_path, new, old)
    acl, https = config.acl, config.tls.https
    assert (acl.default_policy, acl.down_policy, acl.token_ttl, acl.enable_key_list_policy) == ("deny", "deny", 2, True)
    assert (acl.tokens.default, acl.tokens.agent, acl.tokens.replication) == ("b", "b", "b")
    assert (https.verify_incoming, https.verify_outgoing, https.min_version) == (True, True, "TLSv1_3")
    assert (config.primary_datacenter, config.ui_path) == ("b", "/b/")

    config = _config(tmp_path, old, new)
    acl, https = config.acl, config.tls.https
    assert (acl.default_policy, acl.down_policy, acl.token_ttl, acl.enable_key_list_policy) == ("allow", "allow", 1, 0)
    assert (acl.tokens.default, acl.tokens.agent, acl.tokens.replication) == ("a", "a", "a")
    assert (https.verify_incoming, https.verify_outgoing, https.min_version) == (False, False, "TLSv1_0")
    assert (config.primary_datacenter, config.ui_path) == ("a", "/a/")


def test_within_one_file_the_new_name_wins_and_lists_are_merged(tmp_path: Path) -> None:
    config = _config(
        tmp_path,
        {
            "acl_default_policy": "allow",
            "acl": {"default_policy": "deny"},
            "start_join": ["127.0.0.2"],
            "retry_join": ["127.0.0.3"],
        },
    )
    assert config.acl.default_policy == "deny" and config.retry_join == ["127.0.0.2", "127.0.0.3"]


def test_the_old_name_of_the_primary_datacenter_turns_access_control_on(tmp_path: Path) -> None:
    assert _config(tmp_path, {"acl_datacenter": "dc1", "acl": {"enabled": False}}).acl.enabled
    assert not _config(tmp_path, {"acl_datacenter": "dc1"}, {"acl": {"enabled": False}}).acl.enabled


def test_an_empty_templated_value_does_not_override_deny(tmp_path: Path) -> None:
    for empty in ({"acl_default_policy": ""}, {"acl": {"default_policy": "", "down_policy": ""}}):
        config = _config(tmp_path, {"acl": {"default_policy": "deny", "down_policy": "deny"}}, empty)
        assert (config.acl.default_policy, config.acl.down_policy) == ("deny", "deny"), empty


def test_the_old_client_certificate_setting_does_not_apply_to_grpc(tmp_path: Path) -> None:
    tls = _config(tmp_path, {"verify_incoming": True}).tls
    assert (tls.https.verify_incoming, tls.internal_rpc.verify_incoming, tls.grpc.verify_incoming) == (
        True,
        True,
        False,
    )
    assert _config(tmp_path, {"tls": {"defaults": {"verify_incoming": True}}}).tls.grpc.verify_incoming
    tls = _config(tmp_path, {"tls": {"grpc": {"verify_incoming": True}}}, {"verify_incoming": True}).tls
    assert tls.grpc.verify_incoming


@pytest.mark.parametrize("old", ["start_join", "start_join_wan"])
def test_old_names_are_warned_about(old: str) -> None:
    _, warnings = load_config(["-dev", "-hcl", f'{old} = ["127.0.0.1"]', "-hcl", "acl_enforce_version_8 = true"])
    assert f"The '{old}' field is deprecated. Use the '{old.replace('start', 'retry')}' field instead." in warnings
    assert 'config key "acl_enforce_version_8" is deprecated and should be removed' in warnings
