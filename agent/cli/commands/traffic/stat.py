"""`stat`: shows the calls that proxies have counted."""

import shutil
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from agent.cli.client import create_client
from agent.cli.commands.operator.top import format_size
from agent.cli.commands.traffic.queries import (
    MAX_NAME,
    Row,
    fetch,
    format_name,
    print_notes,
    read_service,
    read_since,
)
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import format_columns, print_json, write_bytes
from agent.cli.style import Style, paint
from agent.cli.terminal import accepts_control, printable, shorten, visible_length
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.suggestion import suggest

INTERVAL = 5.0
"""Seconds between refreshes."""
_CLEAR = b"\x1b[H\x1b[J"
_UNKNOWN = "-"
_TCP_NOTE = (
    "These rows count connections, and cannot see failed requests. If a service speaks HTTP, give it an Envoy,",
    "and register it with `lictor services register -protocol=http`, or set Protocol in its service-defaults.",
)


class Report(NamedTuple):
    """The rows of the API, a sentence about them, and what they do not cover."""

    rows: list[Any]
    summary: str
    gaps: list[str]


def stat(flags: Flags) -> int:
    """Print the statistics once, or until interrupted."""
    if flags["by"] not in ("pair", "service"):
        raise CommandError(f"-by must be pair or service, not {flags['by']!r}")
    since, is_json = read_since(flags), flags["format"] == "json"
    api, service = read_service(flags, create_client(flags))
    if not flags["watch"]:
        _print_report(fetch_report(api, service, since, flags["by"]), is_json)
        return 0
    is_screen = accepts_control(sys.stdout) and not is_json
    try:
        while True:
            try:
                report = fetch_report(api, service, since, flags["by"])
            except ApiError as error:
                if error.status not in (0, 429, 500, 503):
                    raise
                print_notes([f"Retrying: {error}"])
            else:
                if is_screen:
                    write_bytes(_CLEAR)
                _print_report(report, is_json, shutil.get_terminal_size().lines if is_screen else 0)
                print(flush=True)
            time.sleep(INTERVAL)
    except KeyboardInterrupt:
        return 0


def fetch_report(api: ApiClient, service: str, since: int, by: str) -> Report:
    """Fetch the calls of a service, or all for "". Raises ApiError."""
    services = fetch(api, "services", since)
    own = [row for row in services.rows if not service or row["Service"].lower() == service.lower()]
    service = own[0]["Service"] if service and own else service
    observed = services._replace(rows=own) if by == "service" else fetch(api, "pairs", since, service=service)
    if service and by == "pair":
        ends = {format_name(row, field) for row in observed.rows for field in ("Source", "Destination")}
        own = [row for row in services.rows if row in own or format_name(row, "Service") in ends]
    subject = f" {'from or to' if by == 'pair' else 'to'} {printable(service)}" if service else ""
    if observed.rows:
        summary = f"Calls{subject} in {observed.period}"
    elif own:
        summary = f"No calls{subject} were reported in {observed.period}. New calls appear within about 20 seconds."
    elif service:
        similar = suggest(service, [row["Service"] for row in services.rows])
        summary = printable(f'No service "{service}" has proxies or calls in this namespace{similar}.')
    else:
        summary = "No service has a proxy in this namespace. Calls are counted by the proxies of the service mesh."
    return Report(observed.rows, summary, observed.describe_gaps(own))


def _print_report(report: Report, is_json: bool, height: int = 0) -> None:
    """Print a report; with a `height`, only as many rows as fit into that many lines."""
    if is_json:
        print_json(report.rows)
        print_notes(report.gaps if report.rows else [report.summary, *report.gaps])
        return
    lines = [report.summary, *format_tables(report.rows)]
    if height and len(lines) > (room := max(5, height - 3 * len(report.gaps) - 4)):
        lines[room:] = [f"… {len(lines) - room} more lines; name a service to see fewer."]
    print("\n".join([*lines, *([""] if report.gaps else []), *(paint(gap, "yellow") for gap in report.gaps)]))


def format_tables(rows: Sequence[Row]) -> list[str]:
    """Format pairs or services: a table for HTTP and one for TCP, each after an empty line."""
    tcp = [row for row in rows if _is_tcp(row)]
    http = [row for row in rows if not _is_tcp(row) and not _is_only_open(row)]
    only_open = _format_table([row for row in rows if _is_only_open(row)], ())
    if only_open:
        only_open.insert(1, "Connections or streams are open, without new calls:")
    return [*_format_table(http, _HTTP), *_format_table(tcp, _TCP), *(_TCP_NOTE if tcp else ()), *only_open]


def _is_only_open(row: Row) -> bool:
    return "Source" in row and not row["Requests"] and not _is_tcp(row)


def _is_tcp(row: Row) -> bool:
    return not row["Requests"] and any(row[field] for field in ("Connections", "BytesSent", "BytesReceived"))


def _format_table(rows: Sequence[Row], figures: Sequence[str]) -> list[str]:
    if not rows:
        return []
    named = sorted(((_format_names(row), row) for row in rows), key=lambda item: list(item[0].values()))
    columns = [[title, *(names[title] for names, _ in named)] for title in named[0][0]]
    columns = [[cell or _UNKNOWN for cell in column] for column in columns if any(column[1:])]
    for title in figures:
        if title not in _OPTIONAL or any(row[title.title()] for row in rows):
            cells = [title, *(_FIGURES[title](row) if row["Seconds"] else _UNKNOWN for _, row in named)]
            width = max(map(visible_length, cells))
            columns.append([" " * (width - visible_length(cell)) + cell for cell in cells])
    titles, *lines = format_columns([list(cells) for cells in zip(*columns, strict=True)])
    return ["", paint(titles, "bold"), *lines]


def _format_names(row: Row) -> dict[str, str]:
    if "Service" in row:
        missing = len(row.get("Missing") or ())
        proxies = paint(f"{row['Proxies'] - missing}/{row['Proxies']}", "yellow" if missing else None)
        return {"SERVICE": format_name(row, "Service"), "PROXIES": proxies}
    names = {field.upper(): format_name(row, field) for field in ("Source", "Destination")}
    return names | {field.upper(): shorten(printable(row.get(field, "")), MAX_NAME) for field in ("Subset", "Route")}


def _format_rate(row: Row) -> str:
    rate = (row["Requests"] or row["Connections"]) / row["Seconds"]
    return "<0.01/s" if 0 < rate < 0.01 else f"{rate:.{2 if rate < 1 else 1 if rate < 100 else 0}f}/s"


def _format_success(row: Row) -> str:
    """Round down, so that 100% means that no call failed."""
    if not (calls := row["Requests"] + row["Connections"]):
        return _UNKNOWN
    successes = max(0, calls - row["Errors"] - row["Denied"])
    return paint(f"{successes * 10_000 // calls / 100:.2f}%", "red" if row["Errors"] else None)


def _format_latency(milliseconds: float | None) -> str:
    if milliseconds is None:
        return _UNKNOWN
    if milliseconds >= 999.5:
        return f"{milliseconds / 1000:.1f}s"
    return f"{milliseconds:.{1 if milliseconds < 9.95 else 0}f}ms"


def _format_problems(count: int, style: Style) -> str:
    return paint(str(count), style if count else None)


_FIGURES: dict[str, Callable[[Row], str]] = {
    "RATE": _format_rate,
    "REQUESTS": lambda row: str(row["Requests"]),
    "CONNECTIONS": lambda row: str(row["Connections"]),
    "SUCCESS": _format_success,
    "ERRORS": lambda row: _format_problems(row["Errors"], "red"),
    "DENIED": lambda row: _format_problems(row["Denied"], "yellow"),
    "AUDITED": lambda row: _format_problems(row["Audited"], "yellow"),
    "P50": lambda row: _format_latency(row["P50"]),
    "P95": lambda row: _format_latency(row["P95"]),
    "P99": lambda row: _format_latency(row["P99"]),
    "SENT": lambda row: format_size(row["BytesSent"]),
    "RECEIVED": lambda row: format_size(row["BytesReceived"]),
}
_HTTP = ("RATE", "REQUESTS", "CONNECTIONS", "SUCCESS", "ERRORS", "DENIED", "AUDITED", "P50", "P95", "P99")
_TCP = ("RATE", "CONNECTIONS", "SUCCESS", "ERRORS", "DENIED", "AUDITED", "SENT", "RECEIVED")
_OPTIONAL = ("CONNECTIONS", "AUDITED")
"""Columns that are left out if they have only zeros."""
