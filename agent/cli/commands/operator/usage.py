"""`operator usage instances`: counts nodes, services and instances."""

from typing import Any

from agent.cli.client import create_client
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail, format_columns

_BILLABLE, _CONNECT = "BillableServiceInstances", "ConnectServiceInstances"


def instances(flags: Flags) -> int:
    """Print the counts of the agent's datacenter, or of all."""
    limit_arguments(flags)
    if flags["billable"] and flags["connect"]:
        return fail("Cannot specify both -billable and -connect flags")
    all_datacenters = flags["all-datacenters"]
    usage = create_client(flags).get("/v1/operator/usage", **({"global": ""} if all_datacenters else {}))["Usage"]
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


def _format_summary(usage: dict[str, Any]) -> list[str]:
    total = sum(counts[_BILLABLE] for counts in usage.values())
    each = (f"{name} Billable Service Instances: {counts[_BILLABLE]}" for name, counts in usage.items())
    return [f"Billable Service Instances Total: {total}", *each]


def _format_billable(usage: dict[str, Any], all_datacenters: bool) -> list[str]:
    rows = [["Datacenter", "Services", "Service instances"]]
    rows += [[name, str(counts["Services"]), str(counts[_BILLABLE])] for name, counts in usage.items()]
    services, total = (sum(counts[key] for counts in usage.values()) for key in ("Services", _BILLABLE))
    return ["Billable Services", *_format_table(rows, ["Total", str(services), str(total)], all_datacenters)]


def _format_nodes(usage: dict[str, Any]) -> list[str]:
    rows = [["Datacenter", "Count"], *([name, str(counts["Nodes"])] for name, counts in usage.items())]
    return ["Nodes", *_format_table(rows, ["Total", str(sum(counts["Nodes"] for counts in usage.values()))], True)]


def _format_connect(usage: dict[str, Any], all_datacenters: bool) -> list[str]:
    rows = [["Datacenter", "Type", "Service instances"]]
    flat_rows = [
        (name, kind, count) for name, counts in usage.items() for kind, count in sorted(counts[_CONNECT].items())
    ]
    rows += [[name, kind, str(count)] for name, kind, count in flat_rows]
    total = str(sum(count for _, _, count in flat_rows))
    return ["Connect Services", *_format_table(rows, ["Total", "", total], all_datacenters)]


def _format_table(rows: list[list[str]], total: list[str], all_datacenters: bool) -> list[str]:
    """Format rows whose first column is the datacenter; it and the total are omitted for a single datacenter."""
    return format_columns([*rows, [], total] if all_datacenters else [row[1:] for row in rows])
