"""`migrate check`: finds obstacles to replacing Consul, Istio or Linkerd, and to returning to Consul."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import msgpack

from agent.cli.client import create_client
from agent.cli.commands.migrate import return_findings
from agent.cli.commands.migrate.entry_findings import check_calls
from agent.cli.commands.migrate.findings import (
    DIFFERS,
    ENTERPRISE_ADVICE,
    MUST,
    UNKNOWN,
    Finding,
    allows_by_default,
    check_agent,
    check_auth_methods,
    check_ca,
    check_entry,
    check_health_checks,
    check_members,
    check_policy,
    exit_code,
)
from agent.cli.commands.migrate.manifests import are_manifests, read_cluster, read_manifests
from agent.cli.commands.migrate.report import print_findings, to_rows
from agent.cli.flags import Flags
from agent.cli.output import fail
from agent.cli.snapshots.state import open_state
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError, join_path
from mesh.intentions import WILDCARD
from model.go.errors import go_text
from model.structs.config_rpc import CONFIG_ENTRY_KINDS
from server.raft.errors import RaftError, StorageFailed
from server.raft.hashicorp.state_import import check_import

_TITLES = {MUST: "Change before you move", DIFFERS: "Different in lictor", UNKNOWN: "Could not be checked"}
_RETURN_TITLES = {
    MUST: "Change before you return to Consul",
    DIFFERS: "Lost or without effect in Consul",
    UNKNOWN: "Could not be checked",
}
_VERDICTS = ("Nothing needs a change.", "Not everything could be checked.", "Some settings need a change first.")
"""Indexed by exit code."""
_RETURN_VERDICTS = (
    "You can return to Consul, but what is listed above is lost or has no effect there.",
    *_VERDICTS[1:],
)
"""The same for a return to Consul with findings."""
_UNSUPPORTED_STATUSES = (404, 500)
"""The status codes of features that a Consul version lacks."""


def check(flags: Flags) -> int:
    """Collect and print findings; the exit code indicates whether a migration is possible."""
    if flags["format"] not in ("pretty", "json"):
        return fail(f"Unknown format: {flags['format']}\n\nAvailable formats are: json, pretty")
    if flags["back"] or flags["snapshot"]:
        return _check_return(flags)
    if flags["kubernetes"] or flags["kubeconfig"] or are_manifests(flags.arguments):
        return _check_kubernetes(flags)
    if flags["offline"] and not flags.arguments and not flags["data-dir"]:
        return fail("With -offline, specify configuration files or a -data-dir")
    findings: list[Finding] = []
    consul_info: dict[str, Any] = {}
    if not flags["offline"]:
        try:
            findings += _check_cluster(create_client(flags), consul_info)
        except ApiError as error:
            if error.status or not (flags.arguments or flags["data-dir"]):
                raise
            advice = "Specify another address with -http-addr. With -offline, only files are checked."
            findings.append(Finding(UNKNOWN, "cluster", str(error).partition("\n")[0], advice))
    findings += _check_files(flags.arguments, flags["config-format"])
    if flags["data-dir"]:
        findings += _check_data(Path(flags["data-dir"]), consul_info)
    code = exit_code(findings)
    losses = _find_losses(flags) if "Program" in consul_info else []
    if flags["format"] == "json":
        report = {"Ready": code == 0, "Consul": consul_info, "Findings": to_rows(findings)}
        print(json.dumps(report | ({"Back": to_rows(losses)} if losses else {}), indent=4))
        return code
    for name, value in consul_info.items():
        print(f"{name + ':':<13}{printable(str(value))}")
    print_findings(findings, _TITLES)
    if losses:
        print("\nFor a return to Consul, which decides the exit code only with -back:")
        print_findings(losses, _RETURN_TITLES)
    print(f"\n{'For the move to lictor: ' if losses else ''}{_VERDICTS[code]}")
    return code


def _check_kubernetes(flags: Flags) -> int:
    """Print what would behave otherwise than under Istio or Linkerd."""
    from agent.cli.commands.migrate.mesh_findings import review_objects

    if flags["data-dir"] or (flags["kubeconfig"] and flags.arguments):
        return fail("Check either manifests or a Kubernetes cluster, without -data-dir")
    names, namespace = flags.arguments, flags["default-namespace"]
    objects, findings = read_manifests(names, namespace) if names else read_cluster(flags["kubeconfig"])
    review = review_objects(objects)
    findings += review.findings
    code = exit_code(findings)
    summary = {
        "Objects": len(objects),
        "Workloads": len(review.workloads),
        "Install": " ".join(("lictor kubernetes manifests", *review.flags)),
    }
    if flags["format"] == "json":
        print(json.dumps({"Ready": code == 0, "Kubernetes": summary, "Findings": to_rows(findings)}, indent=4))
        return code
    for name, value in summary.items():
        print(f"{name + ':':<13}{value}")
    print_findings(findings, _TITLES)
    print(f"\n{_VERDICTS[code]}")
    return code


def _check_return(flags: Flags) -> int:
    """Print what migrating back to Consul would lose; the exit code is 2 for a restriction or an outage."""
    if flags.arguments or flags["data-dir"] or (flags["offline"] and not flags["snapshot"]):
        return fail("-back checks a running cluster or a -snapshot, and no other files")
    losses = _find_losses(flags)
    code = exit_code(losses)
    if flags["format"] == "json":
        print(json.dumps({"Ready": code == 0, "Findings": to_rows(losses)}, indent=4))
    else:
        print_findings(losses, _RETURN_TITLES)
        print(f"\n{_RETURN_VERDICTS[code]}" if losses else "Consul 1.16 supports all of this state.")
    return code


def _find_losses(flags: Flags) -> list[Finding]:
    """Check the named snapshot, or a new one of the cluster."""
    try:
        with open_state(flags) as state:
            return list(return_findings.check_snapshot(state))
    except ApiError as error:
        advice = "A snapshot needs a token with acl:write." if error.status == 403 else ""
        return [Finding(UNKNOWN, "snapshot", str(error).partition("\n")[0], advice)]
    except OSError as error:
        return [Finding(UNKNOWN, "snapshot", go_text(error))]
    except (ValueError, TypeError, msgpack.exceptions.UnpackException) as error:
        return [Finding(UNKNOWN, "snapshot", f"cannot be read: {error}")]


def _check_cluster(api: ApiClient, consul_info: dict[str, Any]) -> list[Finding]:
    """Check a running agent and its cluster. Raises ApiError when the agent is unreachable."""
    agent_info = api.get("/v1/agent/self")
    config = agent_info.get("Config") or {}
    consul_info["Version"], consul_info["Datacenter"] = config.get("Version", ""), config.get("Datacenter", "")
    if release := agent_info.get("Stats", {}).get("build", {}).get("lictor"):
        consul_info["Program"] = f"lictor {release}: this agent has already been migrated"
    findings = list(check_agent(agent_info))

    def check_path(
        path: str, check: Callable[[Any], Iterable[Finding]], ignored_statuses: tuple[int, ...] = ()
    ) -> None:
        try:
            findings.extend(check(api.get(path) or []))
        except ApiError as error:
            if error.status not in ignored_statuses:
                findings.append(Finding(UNKNOWN, path, str(error), "Use a token that may read everything."))

    members = api.get("/v1/agent/members")
    consul_info["Servers"] = sum((member.get("Tags") or {}).get("role") == "consul" for member in members)
    findings += check_members(members)
    check_path("/v1/connect/ca/configuration", check_ca, _UNSUPPORTED_STATUSES)
    entries: list[dict[str, Any]] = []

    def check_entries(rows: list[dict[str, Any]]) -> list[Finding]:
        entries.extend(rows)
        return [finding for row in rows for finding in check_entry(row)]

    for kind in CONFIG_ENTRY_KINDS:
        check_path(f"/v1/config/{kind}", check_entries, (400, *_UNSUPPORTED_STATUSES))

    def list_proxies(service: str) -> list[dict[str, Any]]:
        proxies: list[dict[str, Any]] = []

        def collect_proxies(rows: list[dict[str, Any]]) -> tuple[Finding, ...]:
            proxies.extend(row["Service"].get("Proxy") or {} for row in rows)
            return ()

        for name in api.get("/v1/catalog/services") if service == WILDCARD else (service,):
            check_path(join_path("/v1/health/connect", name), collect_proxies)
        return proxies

    if not release:  # Otherwise they may have been written for lictor.
        findings += list(check_calls(entries, allows_by_default(agent_info), list_proxies))
    check_path("/v1/acl/auth-methods", check_auth_methods, (401,))
    policy_rows: list[dict[str, Any]] = []

    def collect_policies(policies: list[dict[str, Any]]) -> tuple[Finding, ...]:
        policy_rows.extend(policies)
        return ()

    check_path("/v1/acl/policies", collect_policies, (401,))  # 401: ACLs are disabled.
    for policy in policy_rows:
        check_path(f"/v1/acl/policy/{policy['ID']}", check_policy)
    check_path("/v1/agent/checks", lambda checks: check_health_checks(checks.values() if checks else ()))
    return findings


def _check_files(names: list[str], config_format: str) -> list[Finding]:
    """Check configuration files as a lictor agent would."""
    if not names:
        return []
    from agent.config.settings import ConfigError
    from agent.preflight import check_files

    sources = [("config-dir" if os.path.isdir(name) else "config-file", name) for name in names]
    try:
        warnings, start_errors = check_files(sources, config_format)
    except ConfigError as error:
        return [Finding(MUST, "configuration files", str(error))]
    return [
        *(Finding(MUST, "configuration files", start_error) for start_error in start_errors),
        *(_classify_warning(warning) for warning in warnings),
    ]


def _classify_warning(warning: str) -> Finding:
    """Return the finding for an agent's warning; Enterprise settings that partition a cluster must be removed."""
    match = re.match(r"configuration key (partition) ", warning)
    if match is not None:
        return Finding(MUST, match[1], "is set in the configuration files", ENTERPRISE_ADVICE)
    return Finding(DIFFERS, "configuration files", warning)


def _check_data(data_dir: Path, consul_info: dict[str, Any]) -> list[Finding]:
    """Check whether the state of a stopped server can be imported."""
    try:
        consul_info["Data"] = check_import(data_dir)
    except StorageFailed as error:
        return [Finding(UNKNOWN, str(data_dir), str(error))]
    except RaftError as error:
        return [Finding(MUST, str(data_dir), str(error))]
    except OSError as error:
        return [Finding(UNKNOWN, str(data_dir), go_text(error))]
    return []
