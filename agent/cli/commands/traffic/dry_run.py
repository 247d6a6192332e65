"""Compares intentions with observed calls: which calls a change would deny, and which intentions are unused."""

import sys
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from agent.cli.client import create_client
from agent.cli.commands.traffic.queries import (
    Row,
    fetch,
    format_calls,
    format_count,
    format_name,
    print_notes,
    read_since,
)
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import format_columns, print_json
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.kinds import EntryKind

T = TypeVar("T")

DENIALS_EXIT_CODE = 2
_SIDES = ("SourceNS", "SourceName", "DestinationNS", "DestinationName")
_TIMEOUT = 60.0
_RULE_KINDS = (EntryKind.SERVICE_INTENTIONS, EntryKind.WORKLOAD_POLICY, EntryKind.SAMENESS_GROUP)
_DEFAULTS_KINDS = (EntryKind.SERVICE_DEFAULTS, EntryKind.PROXY_DEFAULTS)
"""These deny only callers without TLS."""


def deny_by_default(flags: Flags) -> int:
    """Show what a default of deny would break, in place of the intentions that allow every call too."""
    limit_arguments(flags)
    api = create_client(flags)
    denials = [
        {**{field: row.get(field, "") for field in _SIDES}, "Action": "deny"}
        for row in _in_all_namespaces(api, lambda client: client.get("/v1/connect/intentions")) or ()
        if (row["SourceName"], row["DestinationName"], row.get("Action")) == ("*", "*", "allow")
        and (row["SourceNS"] == row["DestinationNS"] or "*" in (row["SourceNS"], row["DestinationNS"]))
        and not any(map(row.get, ("Audit", "SourcePeer", "SourceSamenessGroup")))
    ]
    note = "The intention {SourceNS}/* => {DestinationNS}/* (allow) hides the default, so it is tried as a denial too."
    print_notes([note.format_map(row) for row in denials])
    return report_dry_run(api, flags, {"Default": "deny", **({"WriteIntentions": denials} if denials else {})})


def _in_all_namespaces(api: ApiClient, read: Callable[[ApiClient], T]) -> T:
    try:
        return read(api.within("*"))
    except ApiError as error:
        if error.status != 400:  # The cluster has no namespaces.
            raise
        return read(api)


def report_dry_run(api: ApiClient, flags: Flags, change: dict[str, Any]) -> int:
    """Print the observed calls that a change would deny; returns the exit code."""
    rows, lines, gaps = _run(api, read_since(flags), change)
    if flags.values.get("format") == "json":
        print_json(rows)
    else:
        print("\n".join(lines))
    print_notes(gaps)
    return DENIALS_EXIT_CODE if rows else 0


def warn_of_denials(flags: Flags, entries: Sequence[Row], plan: Callable[[ApiClient], Sequence[Row]]) -> None:
    """Say on standard error what a change of `entries` would deny; `plan` returns the servers' list of changes."""
    kinds, since = {entry["Kind"] for entry in entries}, read_since(flags)
    has_rules = not kinds.isdisjoint(_RULE_KINDS)
    if not has_rules and kinds.isdisjoint(_DEFAULTS_KINDS):
        return
    try:
        api = create_client(flags, _TIMEOUT)
        changes = [item for item in plan(api) if item["Kind"] in (*_RULE_KINDS, *_DEFAULTS_KINDS)]
        removed = [item for item in changes if item["After"] is None]
        change = {
            "Write": [item["After"] for item in changes if item["After"] is not None],
            "Delete": [{field: item.get(field, "") for field in ("Kind", "Name", "Namespace")} for item in removed],
        }
        rows, lines, gaps = _run(api, since, change)
    except (ApiError, CommandError) as error:
        print_notes([f"The observed calls were not checked: {error}"] if has_rules else [])
        return
    if rows or has_rules:
        sys.stdout.flush()
        print("\n".join(lines), file=sys.stderr)
        print_notes(gaps)


def _run(api: ApiClient, since: int, change: dict[str, Any]) -> tuple[list[Any], list[str], list[str]]:
    """Return the verdicts, their lines, and what the statistics do not cover."""
    observed = fetch(api, "dry-run", since, change)
    services = _in_all_namespaces(api, lambda client: fetch(client, "services", since))
    gaps = observed.describe_gaps(services.rows)
    if not observed.rows:
        return [], [f"None of the calls observed in {observed.period} would be denied."], gaps
    table = [
        [format_name(row, "Source"), format_name(row, "Destination"), format_calls(row), row["Verdict"], row["Reason"]]
        for row in observed.rows
    ]
    verb = "would" if all(row["Verdict"] == "denied" for row in observed.rows) else "would or may"
    summary = f"The calls of {format_count(len(table), 'pair')} observed in {observed.period} {verb} be denied:"
    titles = ["SOURCE", "DESTINATION", "CALLS", "VERDICT", "REASON"]
    return observed.rows, [summary, "", *format_columns([titles, *sorted(table)])], gaps


def fetch_unused(api: ApiClient, flags: Flags) -> list[Any]:
    """Fetch the intentions that no observed call has used, and say what the statistics do not cover."""
    since = read_since(flags)
    observed = fetch(api, "unused-intentions", since)
    print_notes(observed.describe_gaps(fetch(api, "services", since).rows))
    return observed.rows
