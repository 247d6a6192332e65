"""Adds up the load that the servers report, by caller, method, target and namespace. Pure.

`agent.http.api.ui.load` asks the servers; `lictor top` and the UI show the result.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from model.load import ANY
from model.namespaces import spelled
from model.structs.operator import LoadReport, LoadRow

COLUMNS = ("caller", "method", "target", "namespace")
"""The columns that requests can be grouped by."""
MAX_ROWS = 100


class _Sum:
    """The requests, CPU seconds and bytes per second of some rows."""

    def __init__(self) -> None:
        self.address = ""
        self.requests = self.cpu = self.size = 0.0

    def add(self, row: LoadRow, seconds: float) -> None:
        self.address = self.address or row.address
        self.requests += (row.requests - row.forwarded) / seconds
        self.cpu += row.cpu_seconds / seconds
        self.size += row.size / seconds


def _measure_cpu(report: LoadReport) -> float:
    """Return a server's CPU seconds. Its requests may add up to more, as they include waiting on a busy host."""
    return max(report.cpu_seconds, sum(row.cpu_seconds for row in report.rows or ()))


def summarize(
    reports: Mapping[str, LoadReport | str], by: Iterable[str] = COLUMNS, namespace: str = ""
) -> dict[str, Any]:
    """Return the load of all servers as a document, the heaviest callers first.

    `reports` holds each server's report, or the reason why it is missing; `by` lists the columns to group by. A request
    that went through two servers costs time on both, but counts once. With a `namespace` (spelled), only its rows
    are listed; the totals, and so the shares, stay those of all.
    """
    columns, sums, whole = set(by), dict[tuple[str, str, str, str], _Sum](), _Sum()
    if "target" in columns:
        columns.add("namespace")  # Equal names in two namespaces are different targets.
    answered = {name: report for name, report in reports.items() if isinstance(report, LoadReport) and report.seconds}
    for report in answered.values():
        for row in report.rows or ():
            whole.add(row, report.seconds)
            if namespace in ("", ANY, spelled(row.namespace)):
                caller, method, target, place = (getattr(row, name) if name in columns else ANY for name in COLUMNS)
                sums.setdefault((caller, method, target, row.namespace and place), _Sum()).add(row, report.seconds)
    cpu = sum(_measure_cpu(report) / report.seconds for report in answered.values())
    size = whole.size
    ordered = sorted(sums.items(), key=lambda item: (item[1].cpu, item[1].size), reverse=True)
    return {
        "CPU": round(cpu, 4),
        "BytesPerSecond": round(size),
        "RequestsPerSecond": round(whole.requests, 2),
        "Servers": [
            {"Name": name, "Error": report if isinstance(report, str) else ""} for name, report in reports.items()
        ],
        "Callers": [
            {
                "Caller": caller,
                "Address": total.address if caller != ANY or not place else "",
                "Method": method,
                "Target": target,
                **({"Namespace": place} if place else {}),
                "RequestsPerSecond": round(total.requests, 2),
                "CPUShare": round(total.cpu / cpu, 4) if cpu else 0.0,
                "BytesPerSecond": round(total.size),
                "BytesShare": round(total.size / size, 4) if size else 0.0,
            }
            for (caller, method, target, place), total in ordered[:MAX_ROWS]
        ],
    }
