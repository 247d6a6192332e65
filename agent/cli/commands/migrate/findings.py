"""Derives migration findings from Consul's API responses. Pure."""

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from mesh.entries.validation import normalize_entry
from model.acl.rules import RulesError, parse_stored_rules
from model.errors import RpcError
from model.go.weak_decode import WeakError
from model.parsers.config_entry_input import parse_entry
from server.certificate_authority.settings import normalize_keys

MUST, DIFFERS, UNKNOWN = "must-change", "differs", "unknown"
"""The levels of findings: changes needed before the migration, differences, and failed checks."""

MIN_VERSION, MAX_VERSION = (1, 10), (1, 16)
_AUTH_METHOD_TYPES: Final = ("jwt", "kubernetes", "aws-iam", "oidc")
ENTERPRISE_ADVICE: Final = "This is a feature of Consul Enterprise that lictor does not support."


class Finding(NamedTuple):
    """One result: its level, subject, description, and advice."""

    level: str
    subject: str
    text: str
    advice: str = ""


def check_agent(agent_info: dict[str, Any]) -> Iterator[Finding]:
    """Check `/v1/agent/self`: version, and settings of this agent."""
    version = str(agent_info.get("Config", {}).get("Version", ""))
    settings = agent_info.get("DebugConfig") or {}
    version_match = re.match(r"(\d+)\.(\d+)", version)
    if version_match is None or not MIN_VERSION <= (int(version_match[1]), int(version_match[2])) <= MAX_VERSION:
        upgrade_advice = (
            "Upgrade Consul to 1.16 first."
            if version_match and (int(version_match[1]), int(version_match[2])) < MIN_VERSION
            else ""
        )
        text = f"Consul {version or 'of unknown version'}: lictor supports the data of 1.10 to 1.16"
        yield Finding(MUST, "version", text, upgrade_advice or "lictor cannot read data of newer versions.")
    if "ent" in f"{settings.get('VersionMetadata', '')}{version}":
        advice = "lictor takes over only the default namespace and partition; copy other namespaces through the API."
        yield Finding(MUST, "version", "This is Consul Enterprise", advice)
    if not settings:
        text = "this token may not see the agent's settings"
        yield Finding(
            UNKNOWN, "configuration", text, "Use a token with agent:read, or specify the configuration files."
        )
        return
    if (settings.get("Cloud") or {}).get("ResourceID"):
        yield Finding(DIFFERS, "cloud", "lictor does not connect to HashiCorp's cloud")


def check_ca(configuration: dict[str, Any]) -> Iterator[Finding]:
    """Check `/v1/connect/ca/configuration`."""
    provider = configuration.get("Provider") or "consul"
    if provider not in ("consul", "vault"):
        advice = (
            "Remove connect.ca_provider. lictor creates a root beside the old one, which stays trusted, and proxies "
            "get new certificates automatically."
        )
        yield Finding(MUST, "connect.ca_provider", f"lictor does not support the provider {provider}", advice)
    for key in configuration.get("Config") or ():
        if "_" in key and key not in ("auth_method", "cluster_id", "test_state"):
            advice = "Remove it with `consul connect ca set-config`, or spell it as the API does."
            yield Finding(DIFFERS, f"connect.ca_config.{key}", "Consul ignores it, but lictor does not", advice)
    settings = normalize_keys(configuration.get("Config"))  # Those from files keep their spelling.
    if provider == "vault" and str(settings.get("address")).startswith("unix:"):
        advice = "Let Vault or its agent also listen at a loopback address, and use that."
        yield Finding(MUST, "connect.ca_config.address", "lictor does not reach Vault through a socket", advice)
    method = settings.get("authmethod")
    kind = normalize_keys(method).get("type") if isinstance(method, dict) else None
    if provider == "vault" and kind == "alicloud":
        text = f"lictor cannot log in to Vault with the credentials of {kind}"
        advice = "Use a token, or another auth method: approle, jwt, kubernetes, userpass …"
        yield Finding(MUST, "connect.ca_config.auth_method", text, advice)


def read_entry(raw: dict[str, Any]) -> Any:
    """Return a configuration entry as lictor would store it. Raises WeakError and RpcError."""
    fields = {key: value for key, value in raw.items() if key not in ("CreateIndex", "ModifyIndex", "Hash")}
    return normalize_entry(parse_entry(fields))


def check_entry(raw: dict[str, Any]) -> Iterator[Finding]:
    """Check whether lictor accepts a configuration entry."""
    subject = f"{raw.get('Kind', '')}/{raw.get('Name', '')}"
    try:
        read_entry(raw)
    except (WeakError, RpcError) as error:
        yield Finding(MUST, subject, f"lictor would refuse this configuration entry: {error}", "Change or remove it.")
    for extension in raw.get("EnvoyExtensions") or ():
        if extension.get("ConsulVersion") or extension.get("EnvoyVersion"):
            text = f"lictor skips {extension.get('Name')} unless its versions match; Consul 1.16.4 always applies it"
            yield Finding(DIFFERS, subject, text, "Remove ConsulVersion and EnvoyVersion if it must always apply.")


def check_auth_methods(methods: Iterable[dict[str, Any]]) -> Iterator[Finding]:
    """Check `/v1/acl/auth-methods`."""
    for method in methods:
        if method.get("Type") not in _AUTH_METHOD_TYPES:
            yield Finding(
                MUST,
                f"auth method {method.get('Name', '')}",
                f"unsupported type {method.get('Type')}",
                ENTERPRISE_ADVICE,
            )


def check_policy(policy: dict[str, Any]) -> Iterator[Finding]:
    """Check `/v1/acl/policy/ID`: invalid rules make all requests with the policy's tokens fail."""
    subject = f"policy {policy.get('Name', '')}"
    try:
        rules = parse_stored_rules(str(policy.get("Rules") or ""))
    except RulesError as error:
        yield Finding(MUST, subject, str(error), "Correct its rules; until then, requests with its tokens fail.")
        return
    if any(grants.exact or grants.prefix for limit in rules.limits for grants in limit.named.values()):
        text = "the rules after one without a name grant nothing in lictor"
        yield Finding(MUST, subject, text, "Remove the rule without a name.")


def allows_by_default(agent_info: dict[str, Any]) -> bool:
    """Return whether `/v1/agent/self` leaves it possible that calls without an intention are allowed."""
    settings = agent_info.get("DebugConfig") or {}
    policy = (settings.get("ACLResolverSettings") or {}).get("ACLDefaultPolicy")
    return not settings.get("ACLsEnabled") or policy != "deny"


def check_health_checks(checks: Iterable[dict[str, Any]]) -> Iterator[Finding]:
    """Check `/v1/agent/checks`."""
    for check in checks:
        if check.get("Type") == "udp":
            text = "a UDP check without a response within its time-out passes, as documented; in Consul it is critical"
            yield Finding(DIFFERS, f"check {check.get('CheckID', '')}", text)


def check_members(members: Iterable[dict[str, Any]]) -> Iterator[Finding]:
    """Check `/v1/agent/members`."""
    servers = [
        member for member in members if (member.get("Tags") or {}).get("role") == "consul" and member.get("Status") == 1
    ]
    builds = sorted({str(member["Tags"].get("build", "")).partition(":")[0] for member in servers})
    if len(builds) > 1:
        yield Finding(DIFFERS, "servers", f"run different versions: {', '.join(builds)}", "Finish that upgrade first.")
    outdated = [str(member.get("Name")) for member in servers if member["Tags"].get("raft_vsn") != "3"]
    if outdated:
        advice = "Run them with raft_protocol 3 first."
        yield Finding(MUST, "raft_protocol", f"{', '.join(outdated)} do not speak version 3", advice)


def exit_code(findings: Iterable[Finding]) -> int:
    """Return 0 when a migration is possible, 2 when changes are needed, 1 when a check failed."""
    levels = {finding.level for finding in findings}
    return 2 if MUST in levels else 1 if UNKNOWN in levels else 0
