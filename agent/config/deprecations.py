"""Deprecated names of settings: their replacements, and Consul's warnings about them.

They are translated in each source before the sources are merged: the last source wins, whatever name it uses.
"""

from collections.abc import Collection
from typing import Any

from agent.config.schema import merge_values
from agent.config.stanzas.tls import to_current_version_name

REPLACEMENTS: dict[str, str] = {
    "acl.tokens.agent_master": "acl.tokens.agent_recovery",
    "acl.tokens.master": "acl.tokens.initial_management",
    "acl_agent_master_token": "acl.tokens.agent_recovery",
    "acl_agent_token": "acl.tokens.agent",
    "acl_datacenter": "primary_datacenter",
    "acl_default_policy": "acl.default_policy",
    "acl_down_policy": "acl.down_policy",
    "acl_enable_key_list_policy": "acl.enable_key_list_policy",
    "acl_master_token": "acl.tokens.initial_management",
    "acl_replication_token": "acl.tokens.replication",
    "acl_token": "acl.tokens.default",
    "acl_ttl": "acl.token_ttl",
    "allow_write_http_from": "http_config.allow_write_http_from",
    "ca_file": "tls.defaults.ca_file",
    "ca_path": "tls.defaults.ca_path",
    "cert_file": "tls.defaults.cert_file",
    "connect.mesh_gateway_wan_federation_enabled": "connect.enable_mesh_gateway_wan_federation",
    "enable_acl_replication": "acl.enable_token_replication",
    "key_file": "tls.defaults.key_file",
    "non_voting_server": "read_replica",
    "start_join": "retry_join",
    "start_join_wan": "retry_join_wan",
    "tls_cipher_suites": "tls.defaults.tls_cipher_suites",
    "tls_min_version": "tls.defaults.tls_min_version",
    "ui": "ui_config.enabled",
    "ui_content_path": "ui_config.content_path",
    "ui_dir": "ui_config.dir",
    "verify_incoming": "tls.defaults.verify_incoming",
    "verify_incoming_https": "tls.https.verify_incoming",
    "verify_incoming_rpc": "tls.internal_rpc.verify_incoming",
    "verify_outgoing": "tls.defaults.verify_outgoing",
    "verify_server_hostname": "tls.internal_rpc.verify_server_hostname",
}
"""Maps old names (dotted paths for those in stanzas) to their replacements.

Within one source the new name wins; lists are concatenated.
"""
_IMPLIED_FLAGS = {"acl_datacenter": "acl.enabled", "acl_replication_token": "acl.enable_token_replication"}
"""Flags that an old name also enables, whatever their value in the same source."""
_IGNORED_IF_EMPTY = ("acl.default_policy", "acl.down_policy")
"""Settings that are ignored if a template makes them empty, so that an earlier source's denial remains."""
_NOT_FOR_GRPC = "verify_incoming"
"""Does not apply to gRPC, as Envoys and peers have no client certificate."""
IGNORED = {
    "acl_enforce_version_8": 'config key "acl_enforce_version_8" is deprecated and should be removed',
    "tls_prefer_server_cipher_suites": "The 'tls_prefer_server_cipher_suites' field is deprecated and will be ignored.",
    "telemetry.disable_compat_1.9": "The 'telemetry.disable_compat_1.9' field is deprecated and will be ignored.",
}


def value_at(settings: Any, path: str) -> Any:
    """Return the value at a dotted path; None if there is none."""
    for name in _split_path(path):
        settings = settings.get(name) if isinstance(settings, dict) else None
    return settings


def _split_path(path: str) -> list[str]:
    section, dot, last = path.partition(".")
    if not dot:
        return [path]
    return [section, last] if last.startswith("disable_compat_") else path.split(".")


def _nest(path: str, value: Any) -> dict[str, Any]:
    """Return settings that contain only one value."""
    for name in reversed(_split_path(path)):
        value = {name: value}
    settings: dict[str, Any] = value
    return settings


def translate_deprecated(source: dict[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Return a source's settings with their current names, and a warning for each old one."""
    warnings = [text for name, text in IGNORED.items() if value_at(source, name) is not None]
    old = {name: value for name in REPLACEMENTS if (value := value_at(source, name)) is not None}
    settings = _drop_keys(source, old)
    for name, value in old.items():
        new = REPLACEMENTS[name]
        if name == "tls_min_version":
            value = to_current_version_name(value)
        settings = merge_values(_nest(new, value), settings)
        if name in _IMPLIED_FLAGS:
            settings = merge_values(settings, _nest(_IMPLIED_FLAGS[name], True))
        warnings.append(f"The '{name}' field is deprecated. Use the '{new}' field instead.")
    return _drop_keys(settings, {name for name in _IGNORED_IF_EMPTY if value_at(settings, name) == ""}), warnings


def find_implied(source: dict[str, Any]) -> dict[str, Any]:
    """Return the defaults that a source's old names imply."""
    return _nest("tls.grpc.verify_incoming", False) if source.get(_NOT_FOR_GRPC) is not None else {}


def _drop_keys(source: dict[str, Any], names: Collection[str], path: str = "") -> dict[str, Any]:
    return {
        name: _drop_keys(value, names, f"{path}{name}.") if isinstance(value, dict) else value
        for name, value in source.items()
        if path + name not in names
    }
