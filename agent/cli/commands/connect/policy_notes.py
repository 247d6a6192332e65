"""Warnings about the workload policies that decide instead of intentions. They go to standard error."""

import contextlib
from typing import Any

from agent.cli.commands.traffic.queries import print_notes
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError


def warn_of_decision(api: ApiClient, source: str, destination: str, *, admitting: bool, refusing: bool) -> None:
    """Name the policies that are `admitting` a caller or `refusing` it, as far as the token may read them."""
    with contextlib.suppress(ApiError):  # The command itself has succeeded.
        result = api.get("/v1/connect/intentions/check", source=source, destination=destination)
        if admitting and (names := result.get("AdmittingPolicies")):
            _warn(f"these workload policies let {source} call {destination}, unless an intention denies that", names)
        if refusing and (names := result.get("RefusingPolicies")):
            _warn(f"these workload policies refuse calls from {source} to {destination}", names)


def name_deciding_policies(result: dict[str, Any]) -> None:
    """Name the policies in the result of a check."""
    admitting, refusing = result.get("AdmittingPolicies"), result.get("RefusingPolicies")
    if names := admitting if result["Allowed"] else refusing:
        effect = "admit the caller" if result["Allowed"] else "refuse some calls" if admitting else "refuse the caller"
        print_notes([printable(f"These workload policies {effect}: {format_names(names)}")])


def warn_of_policies(api: ApiClient, destination: str = "") -> None:
    """Name the policies that may decide about the callers of a service, or of any, if the token may read them."""
    with contextlib.suppress(ApiError):  # Consul and older agents have none.
        policies: list[dict[str, Any]] = (
            api.get("/v1/connect/policies", destination=destination)
            if destination
            else api.get("/v1/config/workload-policy")
        )
        rules = {policy["Name"]: policy.get("Authorization") for policy in policies or ()}
        if names := [name for name, x in rules.items() if x and x["Action"] != "audit" and not x.get("DryRun")]:
            _warn(f"these workload policies also decide about the calls to {destination or 'services'}", names)


def format_names(names: list[str]) -> str:
    """Return the first three names, and a count of the others."""
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more" if names[3:] else "")


def _warn(text: str, names: list[str]) -> None:
    print_notes([printable(f"Warning: {text}: {format_names(names)}")])
