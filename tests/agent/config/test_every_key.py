"""Every key changes the agent's `Config` or causes a warning, and the agent reads every field of that `Config`."""

import contextlib
import re
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from agent.config import gossip_settings, settings
from agent.config.build import build_config
from agent.config.deprecations import IGNORED, REPLACEMENTS
from agent.config.descriptions import describe
from agent.config.keys import FLAGS
from agent.config.reference import list_keys
from agent.config.settings import Config, ConfigError
from agent.config.settings_reader import SettingsReader
from agent.config.sources import merge_sources
from agent.config.warnings import find_ignored_keys
from model.feature_gates import FEATURES
from model.structs.connect import CAConfiguration, CARoot
from model.structs.trust import TrustExport, encode_trust
from tests.support.sampling import sample
from tests.support.tools import ROOT

WITHOUT_EFFECT = {
    "disable_anonymous_signature": "there is no check for updates",
    "disable_update_check": "there is no check for updates",
    "raft_protocol": "it has only one valid value",
    "snapshot_agent": "it is for another command",
}
ONLY_SHOWN = {
    *("Config.advertise_addr_wan", "Config.enable_debug", "Config.raft_protocol"),
    *("UiConfig.dashboard_url_templates", "UiConfig.metrics_provider", "UiConfig.metrics_provider_options_json"),
}
"""Fields that only appear in `/v1/agent/self`. The WAN address takes effect through `Config.gossip`."""
TESTED_ELSEWHERE = (
    "watches.",
    "segments.",
    "ui_config.metrics_proxy.add_headers.",
    "auto_config.authorization.static.",
    "connect.initial_trust_file",
)
"""The fields of list items, those of an auth method, and a key that needs a file."""

SERVER = {"server": True, "primary_datacenter": "other"}
CONTEXTS: list[dict[str, Any]] = [
    {},
    SERVER,
    {**SERVER, "tls": {"defaults": {"cert_file": "c", "key_file": "k", "ca_file": "a"}}, "enable_syslog": True},
    {**SERVER, "auto_config": {"authorization": {"static": {"jwks_url": "https://localhost"}}}},
    {
        "auto_config": {"enabled": True, "server_addresses": ["a"]},
        "audit": {"enabled": True, "sink": {"a": {"path": "a"}}},
    },
    {
        "connect": {
            "ca_config": {
                "address": "http://localhost",
                "token": "t",
                "root_pki_path": "r",
                "intermediate_pki_path": "i",
            }
        }
    },
]
"""Settings that others need in order to have an effect."""
VALUES: list[Any] = [
    *(True, False, 7, "7h", "127.0.0.7", "::7", "localhost:7", "http://localhost", "/x", "{}", "A" * 32),
    *("random", "enforcing", "vault", "USER", "TLSv1_3", "P-256", "TLS_RSA_WITH_AES_128_CBC_SHA"),
    *(["127.0.0.7"], ["+x"], ["/x"], [{"kind": "service-defaults", "name": "x"}]),
    *({"name": "7h"}, {"x": "http://localhost"}, {"name": "x", "ttl": "7h"}, {"x": {"path": "x"}}),
    dict.fromkeys(FEATURES, True),
]


def nest(key: str, value: Any) -> Any:
    for name in reversed(key.split(".")):
        value = {name: value}
    return value


def build(*sources: dict[str, Any]) -> Config:
    merged = merge_sources([("", source) for source in ({"data_dir": "data", "bind_addr": "127.0.0.1"}, *sources)])
    return build_config(SettingsReader(merged.values), dev=False)


def has_effect(key: str) -> bool:
    for context in CONTEXTS:
        before = build(context)
        for value in VALUES:
            with contextlib.suppress(ConfigError):
                if build(context, nest(key, value)) != before:
                    return True
    return False


def list_supported_keys() -> Iterator[str]:
    for key in list_keys():
        is_ignored = key in IGNORED or find_ignored_keys(nest(key, 1)) or "ignored, as in Consul" in describe(key)
        if not is_ignored and key not in REPLACEMENTS and not key.startswith(TESTED_ELSEWHERE):
            yield key


def test_every_supported_key_changes_the_configuration() -> None:
    keys = [key for key in list_supported_keys() if key not in WITHOUT_EFFECT]
    assert not [key for key in sample(keys) if not has_effect(key)]


def test_the_initial_trust_is_read_from_its_file(tmp_path) -> None:
    trust = TrustExport(CAConfiguration(cluster_id="a"), [CARoot(active=True)])
    (file := tmp_path / "export").write_text(encode_trust(trust))
    assert build(nest("connect.initial_trust_file", str(file))).initial_trust == trust
    file.write_text("junk")
    with pytest.raises(ConfigError, match="is not an export of the CA"):
        build(nest("connect.initial_trust_file", str(file)))


def test_every_flag_sets_a_key() -> None:
    assert {key for key, kind in FLAGS.values() if kind != "hcl"} <= set(list_keys())


def test_every_field_of_the_configuration_is_read() -> None:
    """Goes by the names of attributes, so it misses a field whose name another object has, too."""
    paths = set((ROOT / "agent").rglob("*.py")) - set((ROOT / "agent/config").rglob("*.py"))
    text = "".join(path.read_text() for path in paths if path.name != "debug_config.py")
    read = set(re.findall(r'(?:\.|_token_of\(")(\w+)', text))
    structs = [
        value
        for module in (settings, gossip_settings)
        for value in vars(module).values()
        if isinstance(value, type) and issubclass(value, msgspec.Struct) and value.__module__ == module.__name__
    ]
    unread = {f"{struct.__name__}.{name}" for struct in structs for name in set(struct.__struct_fields__) - read}
    assert unread == ONLY_SHOWN
