"""`intention suggest` and `connect suggest-sidecars`: write what the observed calls need, as files to review."""

import hashlib
import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.traffic.queries import (
    Row,
    fetch,
    format_calls,
    format_name,
    format_seconds,
    print_notes,
    read_service,
    read_since,
)
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import print_json
from agent.cli.output_files import write_files
from agent.cli.terminal import printable
from kubernetes_controller.manifests.yaml_text import document

_PLAIN_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")
_UNSEEN = (
    "These documents cover the calls of {}. A call to any other service will leave its proxy without mutual TLS and"
    " routes, or be refused, so it usually fails. Add the services that are called less often."
)
_NO_PROXY = "No transparent proxy is registered for a service of this name."


def suggest(flags: Flags) -> int:
    """Print the suggested entries, or write them to files."""
    if (extension := flags["format"].lower()) not in ("hcl", "json"):
        raise CommandError(f'Invalid format "{flags["format"]}": must be hcl or json')
    since = read_since(flags)
    api, service = read_service(flags, create_client(flags))
    observed = fetch(api, "suggested-intentions", since, service=service)
    suggestions = [item for item in observed.rows if item["Entry"]]
    notes = [f"Left out: {_describe(row)}" for item in observed.rows for row in item["Calls"] if _is_omitted(row)]
    notes += observed.describe_gaps(fetch(api, "services", since, service=service).rows)
    if not suggestions:
        notes.insert(0, f"Nothing to suggest: no call that needs an intention was observed in {observed.period}.")

    def format_file(item: Row) -> str:
        if extension == "json":
            return json.dumps(item["Entry"], indent=2) + "\n"
        return format_hcl(item["Entry"], item["Calls"], observed.period)

    if flags["output-dir"]:
        _write(flags, {f"{name_file(item['Entry'])}.{extension}": format_file(item) for item in suggestions})
    elif extension == "json":
        print_json([item["Entry"] for item in suggestions])
    elif suggestions:
        print("\n".join(map(format_file, suggestions)), end="")
        if len(suggestions) > 1:
            notes.append("An HCL file holds one entry: -output-dir writes a file for each.")
    print_notes(notes)
    return 0


def suggest_sidecars(flags: Flags) -> int:
    """Print the suggested Sidecar documents, or write them to files."""
    since = read_since(flags)
    api, service = read_service(flags, create_client(flags))
    observed = fetch(api, "suggested-sidecars", since, service=service)
    files, notes = {}, []
    for row in observed.rows:
        name = format_name(row, "Service")
        if row["Document"] is None:
            notes.append(f"Left out: {name}. {printable(row['Reason'])}")
            continue
        comment = (
            f"The calls of {name}, whose proxies have reported {format_seconds(row['Seconds'])} of {observed.period}."
        )
        files[f"{name_file({**row, 'Name': row['Service']})}.yaml"] = document(comment, row["Document"])
    if service and not observed.rows:
        notes.append(f"Left out: {printable(flags.arguments[0])}. {_NO_PROXY}")
    if flags["output-dir"]:
        _write(flags, files)
    else:
        print("".join(files.values()), end="")
    summary = _UNSEEN if files else "Nothing to suggest: no transparent proxy can be narrowed by the calls of {}."
    print_notes([summary.format(observed.period), *notes, *observed.describe_gaps()])
    return 1 if service and not files else 0


def _write(flags: Flags, texts: Mapping[str, str]) -> None:
    files = {Path(flags["output-dir"], name): text.encode() for name, text in texts.items()}
    if not flags["force"] and (existing := next(filter(os.path.lexists, files), None)):
        raise CommandError(f"Error: {existing} exists, so nothing was written; -force replaces it")
    write_files(files, make_directories=True)
    for path in files:
        print(f"Written: {path}")


def name_file(entry: Row) -> str:
    """Return a file name without extension that no other entry has, even where the file system ignores case."""
    parts = [*([entry["Namespace"]] if entry.get("Namespace") else []), entry["Name"]]
    if all(map(_PLAIN_NAME.fullmatch, parts)):
        return ".".join(parts)
    digest = hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:16]
    return f"{re.sub('[^a-z0-9]+', '_', '_'.join(parts).lower())[:60]}+{digest}"


def format_hcl(entry: Row, calls: Sequence[Row], period: str) -> str:
    """Format an entry, after comments on the observed calls."""
    lines = [f"# Calls observed in {period}:"]
    lines += (f"#   {row['Verdict']}: {_describe(row)}" for row in calls)
    return "\n".join([*lines, *_format_fields(entry), ""])


def _is_omitted(row: Row) -> bool:
    return bool(row["Verdict"] == "omitted")


def _describe(row: Row) -> str:
    names = f"{format_name(row, 'Source')} => {format_name(row, 'Destination')}"
    denied = f", {row['Denied']} denied" if row["Denied"] else ""
    return printable(f"{names}, {format_calls(row)}{denied}. {row.get('Reason', '')}".rstrip())


def _format_fields(fields: Row) -> Iterator[str]:
    for name, value in fields.items():
        if value is not None:
            first, *rest = _format_value(value)
            yield from (f"{name if re.fullmatch('[A-Z][A-Za-z]*', name) else _quote(name)} = {first}", *rest)


def _format_value(value: Any) -> list[str]:
    if isinstance(value, dict):
        return ["{", *(f"  {line}" for line in _format_fields(value)), "}"]
    if isinstance(value, list):
        items = [[*lines[:-1], f"{lines[-1]},"] for lines in map(_format_value, value)]
        return ["[", *(f"  {line}" for lines in items for line in lines), "]"]
    return [_quote(value) if isinstance(value, str) else json.dumps(value)]


def _quote(text: str) -> str:
    """Return an HCL string. `$` is escaped, since quotes and backslashes after `${` are not interpreted."""
    letters = (item if item.isprintable() and item not in '"\\$' else _escape(item) for item in text)
    return f'"{"".join(letters)}"'


def _escape(letter: str) -> str:
    if letter in '"\\':
        return f"\\{letter}"
    return f"\\u{ord(letter):04x}" if ord(letter) <= 0xFFFF else f"\\U{ord(letter):08x}"
