"""Writes documents and configuration entries to a cluster, and shows the changes."""

import difflib
import json
import sys
from collections.abc import Iterator, Sequence
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.config.documents import SourceDocument, read_directory
from agent.cli.commands.traffic.dry_run import warn_of_denials
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh.documents.translation import Translation, translate
from mesh.entries.plan import format_entry
from model.errors import UnknownMethod

SECRET_FIELDS = ("PrivateKey",)
"""Fields that are never printed."""
CHANGES_EXIT_CODE = 2
"""The exit code with -exit-code if there are changes."""
_PATH = "/v1/config-documents"


def translate_documents(documents: Sequence[SourceDocument], strict: bool = False) -> Translation:
    """Translate documents to entries on their own, without the cluster.

    Anything without an equivalent is reported on standard error. Raises CommandError if a document is rejected, and
    with `strict` also for anything without an equivalent.
    """
    translation = translate([item.value for item in documents])
    for item in translation.problems:
        print(f"{documents[item.position].locate(item.field)}: {item}", file=sys.stderr)
    _raise_for_problems(
        sum(item.refused for item in translation.problems) or (len(translation.problems) if strict else 0)
    )
    if not translation.entries:
        raise CommandError("No configuration entries or documents found")
    return translation


def _raise_for_problems(count: int) -> None:
    if count:
        raise CommandError(f"{count} {'problem' if count == 1 else 'problems'} in the documents, so nothing was done")


def _submit(flags: Flags, documents: Sequence[SourceDocument], **body: Any) -> dict[str, Any]:
    """Send documents to the servers, which translate them to entries. Problems are reported on standard error.

    Raises CommandError if they prevented the change.
    """
    try:
        reply: dict[str, Any] = create_client(flags).call("PUT", _PATH, None, body)
    except ApiError as error:
        if "Invalid URL path" in str(error) or isinstance(error.cause, UnknownMethod):
            raise CommandError(
                "Error: the servers of this cluster do not support documents yet: upgrade all of them"
            ) from None
        if str(error).partition("\n")[0].endswith("EOF") and not body.get("DryRun"):
            raise CommandError(f"{error}\nA part of the change may be written: repeat the command.") from None
        raise
    general_problems = []
    for problem in reply["Problems"]:
        text = f"{problem['Field']} {problem['Reason']}".strip()
        if problem["Position"] >= 0:
            place = documents[problem["Position"]].locate(problem["Field"])
            print(f"{place}: {problem['Document']}: {text}", file=sys.stderr)
        elif problem["Document"]:
            print(f"{problem['Document']}: {text}", file=sys.stderr)
        else:
            general_problems.append(text)
    if "Changes" not in reply:
        if general_problems:
            raise CommandError(
                general_problems[0]
                if len(general_problems) == 1
                else "\n  ".join(("Nothing was written:", *general_problems))
            )
        _raise_for_problems(sum(problem["Refused"] for problem in reply["Problems"]) or len(reply["Problems"]))
    for text in general_problems:
        print(text, file=sys.stderr)
    return reply


def _entry_name(entry: dict[str, Any]) -> str:
    return f"{entry['Kind']}/{entry['Name']}"


def _to_request_documents(documents: Sequence[SourceDocument]) -> list[dict[str, Any]]:
    return [{"Document": document.value} for document in documents]


def write_documents(flags: Flags, documents: list[SourceDocument]) -> int:
    """Write documents and entries; with -dry-run, only print the entries that result from the documents."""
    if flags["dry-run"]:
        translation = translate_documents(documents, strict=flags["strict"])
        entries = [_hide_secrets(None, format_entry(item.entry))[1] for item in translation.entries]
        print(json.dumps(entries, indent=4, ensure_ascii=False))
        warn_of_denials(flags, entries, lambda api: _plan_changes(api, flags, documents, entries))
        return 0
    reply = _submit(
        flags, documents, Documents=_to_request_documents(documents), Force=flags["force"], Strict=flags["strict"]
    )
    _print_changes(reply)
    for item in reply["Unchanged"]:
        print(f"Config entry unchanged: {_entry_name(item)}")
    return 0


def _plan_changes(
    api: ApiClient, flags: Flags, documents: Sequence[SourceDocument], entries: list[dict[str, Any]]
) -> list[dict[str, Any]]:
    """Return the changes that a write would make, given the cluster's other documents. Raises ApiError."""
    if len(documents) == 1 and documents[0].is_entry:
        return [{"Kind": entry["Kind"], "After": documents[0].value} for entry in entries]
    body = {"Documents": _to_request_documents(documents), "Force": flags["force"], "DryRun": True}
    reply = api.call("PUT", _PATH, None, body)
    if "Changes" not in reply:
        raise ApiError("; ".join(f"{item['Field']} {item['Reason']}".strip() for item in reply["Problems"]))
    return list(reply["Changes"])


def delete_documents(flags: Flags, documents: list[SourceDocument]) -> int:
    """Delete documents, and their contributions to entries."""
    _print_changes(_submit(flags, documents, Delete=[document.value for document in documents]))
    return 0


def delete_with_documents(flags: Flags, kind: str, name: str, original_error: ApiError) -> int:
    """Delete an entry with the documents that created it, since their other entries refer to it.

    Raises `original_error`, the error of the plain deletion, if there are no such documents.
    """
    try:
        reply = create_client(flags).call("PUT", _PATH, None, {"DeleteMakersOf": [{"Kind": kind, "Name": name}]})
    except ApiError:
        raise original_error from None
    if not reply.get("Changes"):
        raise original_error
    _print_changes(reply)
    return 0


def _print_changes(reply: dict[str, Any]) -> None:
    for change in reply["Changes"]:
        print(f"Config entry {'deleted' if change['After'] is None else 'written'}: {_entry_name(change)}")


def apply(flags: Flags) -> int:
    """Sync a cluster's entries to match those in a directory."""
    if len(flags.arguments) != 1:
        raise CommandError("Error: command requires exactly one argument: the directory to apply")
    documents = read_directory(flags.arguments[0])
    dry_run = flags["dry-run"]
    reply = _submit(
        flags,
        documents,
        Documents=_to_request_documents(documents),
        Owner=flags["owner"],
        Prune=flags["prune"],
        Force=flags["force"],
        Strict=flags["strict"],
        DryRun=dry_run,
    )
    for change in reply["Changes"]:
        print("\n".join(format_change(change)))
    _print_summary(reply, dry_run)
    if dry_run:
        warn_of_denials(flags, reply["Changes"], lambda api: reply["Changes"])
    return CHANGES_EXIT_CODE if reply["Changes"] and dry_run and flags["exit-code"] else 0


def format_change(change: dict[str, Any]) -> Iterator[str]:
    """Yield the diff of an entry."""
    before, after = _hide_secrets(change["Before"], change["After"])
    symbol, verb = ("+", "new") if not before else ("-", "removed") if not after else ("~", "changed")
    yield f"{symbol} {_entry_name(change)} ({verb})"
    if not after:
        return
    for line in list(difflib.unified_diff(_json_lines(before), _json_lines(after), lineterm="", n=2))[2:]:
        if not line.startswith("@@"):
            yield f"    {line}"
        elif not line.startswith(("@@ -0", "@@ -1,")):
            yield "    ..."


def _hide_secrets(before: dict[str, Any] | None, after: dict[str, Any] | None) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return both entries with secrets replaced by a note on whether they change."""
    before, after = dict(before or {}), dict(after or {})
    for name in SECRET_FIELDS:
        old, new = before.get(name), after.get(name)
        if old:
            before[name] = "(hidden)"
        if new:
            after[name] = "(hidden)" if old in (None, new) else "(hidden, another one)"
    return before, after


def _json_lines(entry: dict[str, Any]) -> list[str]:
    return json.dumps(entry, indent=2, ensure_ascii=False).splitlines()[1:-1] if entry else []


def _print_summary(reply: dict[str, Any], dry_run: bool) -> None:
    written = sum(change["After"] is not None for change in reply["Changes"])
    removed = len(reply["Changes"]) - written
    if reply["Left"]:
        print(f"Kept, although no file contains them any more (-prune removes them): {', '.join(reply['Left'])}")
    would_be = "would be " if dry_run else ""
    print(f"{written} {would_be}written, {removed} {would_be}removed, {len(reply['Unchanged'])} unchanged")
