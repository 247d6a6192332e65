"""`explain`: why a service can or cannot call another, based on an agent's data or on a directory of entries."""

import json
import os
import time
from pathlib import Path
from typing import Any, BinaryIO

from agent.cli.client import read_api_config
from agent.cli.commands.config.documents import read_directory
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.style import Style, paint
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError, ApiResponse, Params, status_error
from mesh.explain.api_cluster import ApiRefusal, InvalidResponse, explain_with
from mesh.explain.entries import EntriesOnly
from mesh.explain.explain import explain as explain_call
from mesh.explain.facts import Call
from mesh.explain.findings import Explanation, Level
from mesh.explain.requests import Request
from mesh.policies.federation import named_domain
from model.errors import InvalidNamespace
from model.go.regexp import RegexpError
from model.names import EntryKey
from model.structs.catalog import ServiceRef

EXIT_CODES = {"yes": 0, "no": 1, "partly": 1, "unknown": 2}
"""Exit codes by result."""
VERDICTS = {
    "yes": "works",
    "no": "fails",
    "partly": "works for some calls only",
    "unknown": "no problem found, but some checks were skipped",
}
SYMBOLS = {Level.FAULT: "✗", Level.PARTIAL: "✗", Level.HIDDEN: "?", Level.WARNING: "!", Level.NOTE: "·"}
COLOURS: dict[str, Style] = {
    "yes": "green",
    "no": "red",
    "partly": "red",
    "unknown": "yellow",
    "✗": "red",
    "?": "yellow",
    "!": "yellow",
    "·": "dim",
}
"""The colours of results and symbols."""


class _Client(ApiClient):
    """Lets an explanation handle errors for which the agent gives a reason, such as having no known server."""

    def request(
        self, method: str, path: str, params: Params | None = None, body: bytes | BinaryIO | None = None
    ) -> ApiResponse:
        try:
            return super().request(method, path, params, body)
        except ApiError as error:
            if not error.status:
                raise
            raise ApiRefusal(error.status, str(error).replace("\n", ": ").encode()) from None


def explain(flags: Flags) -> int:
    """Explain one call."""
    if len(flags.arguments) != 2 or not all(flags.arguments):
        raise CommandError("Error: command requires exactly two arguments: the calling and the called service")
    if "." in named_domain(flags.arguments[0].lower()) or any(text.startswith("spiffe://") for text in flags.arguments):
        raise CommandError("Error: expected a service, not a SPIFFE ID; foreign callers cannot be explained")
    source, destination = map(ServiceRef, flags.arguments)
    call = Call(source, destination, _parse_request(flags), flags["peer"], flags["source-peer"])
    try:
        explanation = _explain_entries(flags, call) if flags["from"] else _explain_cluster(flags, call)
    except InvalidNamespace as error:
        raise CommandError(f"Error: {error}") from None
    except ApiRefusal as error:
        raise status_error(error.status, error.body) from None
    except InvalidResponse as error:
        raise ApiError(str(error)) from None
    except RegexpError as error:
        raise CommandError(f"Error: an entry has an expression that proxies do not support: {error}") from None
    print(
        json.dumps(explanation.document(), indent=4, ensure_ascii=False)
        if flags["format"] == "json"
        else _format_explanation(explanation, bool(flags["from"]))
    )
    return EXIT_CODES[explanation.works]


def _explain_cluster(flags: Flags, call: Call) -> Explanation:
    config = read_api_config(flags.values)
    api = _Client(config._replace(params={**config.params, "ns": ""}))  # Each of its requests names its own.
    return explain_with(api, call, time.time(), str(config.params["ns"] or ""))


def _explain_entries(flags: Flags, call: Call) -> Explanation:
    call = call.within(flags["namespace"] or os.environ.get("CONSUL_NAMESPACE", ""))
    if call.destination.namespace:
        raise CommandError(f"Error: -from cannot explain calls to {call.destination}: its entries are all in default")
    return explain_call(call, EntriesOnly(read_entries(flags["from"])), time.time())


def _parse_request(flags: Flags) -> Request | None:
    """Return the request in the flags; None to explain all calls."""
    if not (flags["path"] or flags["method"] or flags["header"]):
        return None
    path = flags["path"] or "/"
    if not path.startswith("/"):
        raise CommandError(f"Error: -path must begin with /, not {path!r}")
    headers = {}
    for text in flags["header"]:
        name, colon, value = text.partition(":")
        if not colon or not name.strip():
            raise CommandError(f'Error: -header must be "name: value", not {text!r}')
        headers[name.strip().lower()] = value.strip()
    return Request(path, (flags["method"] or "GET").upper(), headers)


def _format_explanation(explanation: Explanation, entries_only: bool) -> str:
    verdict = VERDICTS[explanation.works]
    if entries_only and explanation.works == "yes":
        verdict = "no problem found in these entries"
    lines = [f"{explanation.source} → {explanation.destination}: {paint(verdict, COLOURS[explanation.works])}"]
    for finding in explanation.findings:
        symbol = SYMBOLS[finding.level]
        lines.append(f"  {paint(symbol, COLOURS[symbol])} {printable(finding.text)}")
        if finding.advice and finding.level != Level.NOTE:
            lines.append(f"      {printable(finding.advice)}")
    return "\n".join(lines)


def read_entries(directory: str) -> dict[EntryKey, Any]:
    """Return the entries in the files below a directory, including those from documents. Raises CommandError."""
    from agent.cli.commands.config.apply import translate_documents  # Slow to import.

    if not Path(directory).is_dir():
        raise CommandError(f"Error: -from: {directory} is not a directory")
    return {item.key: item.entry for item in translate_documents(read_directory(directory)).entries}
