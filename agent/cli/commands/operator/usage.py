"""`operator usage instances`: counts nodes, services and instances."""

from typing import Any

from agent.cli.client import create_client
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import WIDE_GAP, fail, format_columns, print_json
from model.namespaces import DEFAULT_NAMESPACE, DEFAULT_PARTITION

_BILLABLE, _CONNECT = "BillableServiceInstances", "ConnectServiceInstances"
_BY_NAMESPACE, _NAMESPACE = "PartitionNamespace", "Namespace"


def instances(flags: Flags) -> int:
    """Print the counts of the agent's datacenter, or of all."""
    limit_arguments(flags)
    if flags["billable"] and flags["connect"]:
        return fail("Cannot specify both -billable and -connect flags")
    all_datacenters = flags["all-datacenters"]
    response = create_client(flags).call("GET", "/v1/operator/usage", {"global": all_datacenters})
    usage = dict(sorted(response["Usage"].items()))
    if flags["format"] == "json":
        return print_json({name: _select_counts(counts, flags) for name, counts in usage.items()})
    parts = []
    if not flags["connect"]:
        parts.append(
            "\n".join(
                [
                    *_format_summary(usage),
                    "",
                    *_format_billable(usage, all_datacenters),
                    "",
                    "",
                    *_format_nodes(usage),
                    "",
                    "",
                ]
            )
        )
    if not flags["billable"]:
        parts.append("\n".join(_format_connect(usage, all_datacenters)))
    print("\n".join(parts))
    return 0


def _select_counts(counts: dict[str, Any], flags: Flags) -> dict[str, Any]:
    return {key: value for key, value in counts.items() if not flags["billable" if _CONNECT in key else "connect"]}


def _format_summary(usage: dict[str, Any]) -> list[str]:
    total = sum(counts[_BILLABLE] for counts in usage.values())
    each = (f"{name} Billable Service Instances: {counts[_BILLABLE]}" for name, counts in usage.items())
    return [f"Billable Service Instances Total: {total}", *each]


def _format_billable(usage: dict[str, Any], all_datacenters: bool) -> list[str]:
    titles, places = _list_places(usage, all_datacenters)
    rows = [[*titles, "Services", "Service instances"]]
    rows += [[*place, str(counts["Services"]), str(counts[_BILLABLE])] for place, counts in places]
    totals = [str(sum(counts[key] for counts in usage.values())) for key in ("Services", _BILLABLE)]
    return ["Billable Services", *_format_table(rows, titles, totals)]


def _format_nodes(usage: dict[str, Any]) -> list[str]:
    rows = [["Datacenter", "Count"], *([name, str(counts["Nodes"])] for name, counts in usage.items())]
    return ["Nodes", *_format_table(rows, ["Datacenter"], [str(sum(counts["Nodes"] for counts in usage.values()))])]


def _format_connect(usage: dict[str, Any], all_datacenters: bool) -> list[str]:
    titles, places = _list_places(usage, all_datacenters)
    flat_rows = [(place, kind, count) for place, counts in places for kind, count in sorted(counts[_CONNECT].items())]
    rows = [[*titles, "Type", "Service instances"]]
    rows += [[*place, kind, str(count)] for place, kind, count in flat_rows if count or _NAMESPACE not in titles]
    return ["Connect Services", *_format_table(rows, titles, ["", str(sum(count for _, _, count in flat_rows))])]


def _list_places(usage: dict[str, Any], all_datacenters: bool) -> tuple[list[str], list[tuple[list[str], Any]]]:
    """Return the titles of the columns that say where something is counted, and each such place with its counts."""
    has_namespaces = any(f"{_BY_NAMESPACE}Services" in counts for counts in usage.values())
    places = [
        ([name] * all_datacenters + [namespace] * has_namespaces, part)
        for name, counts in usage.items()
        for namespace, part in _split_by_namespace(counts).items()
    ]
    return ["Datacenter"] * all_datacenters + [_NAMESPACE] * has_namespaces, places


def _split_by_namespace(counts: dict[str, Any]) -> dict[str, Any]:
    if f"{_BY_NAMESPACE}Services" not in counts:
        return {DEFAULT_NAMESPACE: counts}
    tables = {key: counts[_BY_NAMESPACE + key][DEFAULT_PARTITION] for key in ("Services", _BILLABLE, _CONNECT)}
    return {name: {key: table[name] for key, table in tables.items()} for name in tables["Services"]}


def _format_table(rows: list[list[str]], titles: list[str], totals: list[str]) -> list[str]:
    """Format rows that begin with the columns `titles`; without any there is a single place, and so no total."""
    return format_columns([*rows, [], ["Total", *[""] * (len(titles) - 1), *totals]] if titles else rows, WIDE_GAP)
