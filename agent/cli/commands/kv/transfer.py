"""`kv export` and `kv import`."""

import json
import math
import re
import sys
import time
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.kv.batches import Entry, Import
from agent.cli.commands.kv.keys import (
    clean_folder,
    encode_transaction,
    fits_path,
    parse_key,
    read_data,
)
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail, format_go_json
from agent.cli.progress import describe_download, show_progress
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError, status_error
from model.namespaces import DEFAULT_NAMESPACE, is_valid_name, partition_problem

_EXPORTED_FIELDS = (
    *("key", "flags", "value", "expiration_time", "namespace", "partition"),
    *("createindex", "modifyindex", "lockindex", "session", "expirationtime"),
)
"""The fields of `kv export` and of the HTTP API's rows, in lower case."""
_NOTHING_IMPORTED = "Error! Nothing was imported"
_OPTIONAL_FIELDS = {"namespace": "Namespace", "partition": "Partition", "expiration_time": "ExpirationTime"}


def export(flags: Flags) -> int:
    """Print keys as JSON."""
    key = parse_key(flags, optional=True)
    pairs = _download_keys(create_client(flags), key)
    rows = [{"key": pair["Key"], "flags": pair["Flags"], "value": pair["Value"] or ""} for pair in pairs]
    for row, pair in zip(rows, pairs, strict=True):
        row |= {name: pair[field] for name, field in _OPTIONAL_FIELDS.items() if field in pair}
    print(format_go_json(rows, "\t"))
    return 0


def _download_keys(api: ApiClient, prefix: str) -> Any:
    """Return the rows of all keys with a prefix. Raises ApiError."""
    body = bytearray()
    with (
        show_progress(lambda: f"Exporting: {describe_download(len(body))}"),
        api.open("GET", f"/v1/kv/{prefix}", {"recurse": True}) as response,
    ):
        while chunk := response.read1(1 << 20):
            body += chunk
    if response.status not in (200, 404):
        raise status_error(response.status, bytes(body))
    return (response.status == 200 and json.loads(body)) or []


def import_(flags: Flags) -> int:
    """Import keys from JSON: the argument itself, a file (@name), or standard input (-)."""
    from model.go.json import parse_json
    from model.parsers.config_json import decode_text

    limit_arguments(flags, 1, "Error! ")
    if not flags.arguments:
        return fail("Error! Missing DATA argument")
    data = flags.arguments[0]
    try:
        document = parse_json(decode_text(read_data(data)).encode(), allow_trailing=False)
    except ValueError as error:
        if re.fullmatch(r"[\w./~][\w./~-]{0,200}", data):
            return fail(f"Cannot unmarshal data: {data} is not JSON. To read a file, use @{data}")
        return fail(f"Cannot unmarshal data: {error}")
    entries = [_parse_import_entry(number, row) for number, row in enumerate(_require_list(document))]
    entries = _add_prefix(flags["prefix"], entries)
    if flags["ignore-namespaces"]:
        entries = [entry._replace(namespace="") for entry in entries]
        _require_distinct_keys(entries)
    api = create_client(flags)
    if entries:
        _check_import(api, entries)
    clients = {name: _client_for(api, name, flags["namespace"]) for name in sorted({row.namespace for row in entries})}
    Import(entries, clients).run()
    return 0


def _add_prefix(prefix: str, entries: list[Entry]) -> list[Entry]:
    """Return the entries below a folder, with one slash in between: no URL can name a key with two, or a leading one.

    Raises CommandError if two keys would become the same.
    """
    folder = clean_folder(prefix)
    if not folder:
        return entries
    moved = [entry._replace(key=f"{folder}/{entry.key.lstrip('/')}") for entry in entries]
    origins: dict[tuple[str, str], str] = {}
    for original, entry in zip(entries, moved, strict=True):
        other = origins.setdefault((entry.namespace, entry.key), original.key)
        if other != original.key:
            raise CommandError(f"{_NOTHING_IMPORTED}: {other!r} and {original.key!r} would both become {entry.key!r}")
    return moved


def _require_distinct_keys(entries: list[Entry]) -> None:
    """Raise CommandError if keys of several namespaces would overwrite each other in one."""
    seen: set[str] = set()
    for entry in entries:
        if entry.key in seen:
            raise CommandError(f"{_NOTHING_IMPORTED}: {entry} occurs twice, and -ignore-namespaces would keep only one")
        seen.add(entry.key)


def _client_for(api: ApiClient, namespace: str, chosen: str) -> ApiClient:
    """Return the client for the keys with a `namespace`, given the flag -namespace. Raises CommandError, ApiError."""
    if not namespace:
        return api
    if chosen not in ("", namespace):
        raise CommandError(
            f"{_NOTHING_IMPORTED}: the document has keys of the namespace {namespace}, but -namespace is {chosen}. "
            "Use -ignore-namespaces to write them there, or leave out -namespace."
        )
    if namespace == DEFAULT_NAMESPACE:
        # A cluster without namespaces has only this one, but refuses requests that name it.
        is_refused = api.within(namespace).request("GET", "/v1/kv/_").status == 400
        return api.within("" if is_refused else namespace)
    row = api.within("").find(f"/v1/namespace/{namespace}")
    if row is None or row.get("DeletedAt"):
        raise CommandError(f'{_NOTHING_IMPORTED}: namespace "{namespace}" does not exist, or the token cannot see it')
    return api.within(namespace)


def _check_import(api: ApiClient, entries: list[Entry]) -> None:
    """Raise CommandError for a key that the agent is known to reject."""
    try:
        settings = api.within("").get("/v1/agent/self").get("DebugConfig") or {}
    except ApiError as error:
        if not error.status:
            raise
        settings = {}  # The token may write keys without agent:read.
    max_value = settings.get("KVMaxValueSize") or math.inf
    max_transaction = max(max_value, settings.get("TxnMaxReqLen") or 0)
    for entry in entries:
        name, _, value, expiration, _ = entry
        if expiration is not None and expiration < time.time():
            continue
        if len(value) > max_value:
            problem = f"its value has {len(value)} bytes, and limits.kv_max_value_size allows {max_value}"
        elif fits_path(name):
            continue
        elif expiration is not None:
            problem = "this key cannot be written as a URL, so it cannot have an expiration_time"
        elif len(encode_transaction(entry.operation())) > max_transaction:
            problem = f"this key needs a transaction, and limits.txn_max_req_len allows {max_transaction} bytes"
        else:
            continue
        raise CommandError(f"{_NOTHING_IMPORTED}: {entry}: {problem}")


def _require_list(document: Any) -> list[Any]:
    if document is None:
        return []
    if not isinstance(document, list):
        raise CommandError("Cannot unmarshal data: it must be a list of objects with key, flags and value")
    return document


def _parse_import_entry(number: int, row: Any) -> Entry:
    """Parse one key of an import. Raises CommandError."""
    from model.go.json import decode_base64, match_fields
    from model.go.time import GoTime

    error_prefix = f"Cannot unmarshal data: entry {number}"
    if not isinstance(row, dict):
        raise CommandError(f"{error_prefix} is not an object")
    fields = match_fields(row, "key", "flags", "value", "namespace", "partition")
    key, flags, value = fields.get("key"), fields.get("flags", 0), fields.get("value", "")
    if not isinstance(key, str) or not key:
        raise CommandError(f"{error_prefix}: key must be a non-empty string")
    if not isinstance(flags, int) or isinstance(flags, bool) or not 0 <= flags < 1 << 64:
        raise CommandError(f"{error_prefix} ({key}): flags must be an integer from 0 to 2^64-1, not {flags!r:.40}")
    if not isinstance(value, str):
        raise CommandError(f"{error_prefix} ({key}): value must be a base64 string")
    try:
        content = decode_base64(value)
    except ValueError as error:
        raise CommandError(f"{error_prefix} ({key}): value is not base64: {error}") from None
    if not content and (unknown := [name for name in fields if name.lower() not in _EXPORTED_FIELDS]):
        print(f"Warning: entry {number} ({key}) has no value; its field {unknown[0]!r} is ignored.", file=sys.stderr)
    try:
        expiration = GoTime.parse(str(row["expiration_time"])).unix if row.get("expiration_time") else None
    except ValueError as error:
        raise CommandError(f"{error_prefix} ({key}): expiration_time is not a time: {error}") from None
    namespace = fields.get("namespace") or ""
    if not isinstance(namespace, str) or (namespace and not is_valid_name(namespace)):
        raise CommandError(f"{error_prefix} ({key}): namespace must be the name of a namespace, not {namespace!r:.80}")
    if problem := partition_problem(fields.get("partition")):
        raise CommandError(f"{error_prefix} ({key}): {problem}")
    return Entry(key, flags, content, expiration, namespace)
