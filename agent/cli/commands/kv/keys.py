"""`kv get`, `kv put` and `kv delete`."""

import base64
import json
import os
import posixpath
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from agent.cli.client import create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import confirm, fail, is_interactive, print_json, write_bytes
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError, status_error
from model.errors import RateLimited, TooManyWrites
from model.go.errors import go_text
from model.namespaces import ANY_NAMESPACE

T = TypeVar("T")
MAX_LIMIT_WAIT = 120
"""Maximum seconds that each request of a bulk operation waits on a rate limit."""
MAX_INPUT = 1 << 29
"""The maximum bytes read from a file or standard input."""


def parse_key(flags: Flags, optional: bool = False) -> str:
    """Return the key in the arguments, without a leading slash. Raises CommandError."""
    limit_arguments(flags, 1, "Error! ")
    if not flags.arguments:
        if optional:
            return ""
        raise CommandError("Error! Missing KEY argument")
    return flags.arguments[0].removeprefix("/")


def query_keys(api: ApiClient, key: str, params: dict[str, Any]) -> Any:
    """Return the rows of a query for keys; None when there are none. Raises ApiError."""
    status, body, _ = api.request("GET", f"/v1/{'kv-history' if params.get('at') else 'kv'}/{key}", params)
    if status == 404 and not (body and params.get("at")):  # With a body, the history is unavailable.
        return None
    if status != 200:
        raise status_error(status, body)
    return json.loads(body)


def count_keys(number: int) -> str:
    """Format a number of keys: 1 key, 1,000 keys."""
    return f"{number:,} key{'s' * (number != 1)}"


def fits_path(key: str) -> bool:
    """Return whether a key can be used in a URL. The agent redirects unclean paths, and rejects control characters."""
    *folders, name = key.split("/")
    has_controls = any(character < " " or character == "\x7f" for character in key)
    return not has_controls and name not in (".", "..") and not {"", ".", ".."}.intersection(folders)


def clean_folder(prefix: str) -> str:
    """Return a prefix as a URL can name it: without `.` and `..`, and without repeated, leading or final slashes."""
    return posixpath.normpath(f"/{prefix}").strip("/")


def encode_transaction(operation: dict[str, Any]) -> bytes:
    return json.dumps([{"KV": operation}]).encode()


def transact(api: ApiClient, **operation: Any) -> bool:
    """Change an arbitrary key in a transaction; returns False if its index did not match. Raises ApiError."""
    status, body, _ = api.request("PUT", "/v1/txn", {}, encode_transaction(operation))
    if status == 409 and b"index is stale" in body:
        return False
    if status != 200:
        raise status_error(status, body)
    return True


def retry_while_limited(send: Callable[[], T]) -> T:
    """Retry a rate-limited request after the delay that the server specifies. Raises ApiError."""
    waited = 0
    while True:
        try:
            return send()
        except ApiError as error:
            cause = error.cause
            pause = (cause.retry_seconds if isinstance(cause, RateLimited) else None) or 1
            if (error.status != 429 and not isinstance(cause, TooManyWrites)) or waited + pause > MAX_LIMIT_WAIT:
                raise
            if not waited:
                from agent.cli.progress import erase_progress

                erase_progress()
                print(f"Waiting for a rate limit: {error}", file=sys.stderr)
        time.sleep(pause)
        waited += pause


def _write_values(*parts: bytes) -> None:
    """Write keys and values: raw for a script, as text for a terminal."""
    if sys.stdout.isatty():
        print(b"".join(parts).decode("utf-8", "surrogateescape"), end="")
    else:
        write_bytes(*parts)


def _decode_value(pair: dict[str, Any], as_base64: bool) -> bytes:
    text = pair["Value"] or ""
    return text.encode() if as_base64 else base64.b64decode(text)


def _encode_text(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")


def _format_metadata(pair: dict[str, Any]) -> bytes:
    rows = [(name, pair[name]) for name in ("CreateIndex", "Flags", "Key", "LockIndex", "ModifyIndex")]
    if "ExpirationTime" in pair:
        rows.append(("ExpirationTime", pair["ExpirationTime"]))
    rows.append(("Session", pair.get("Session") or "-"))
    rows += [(name, pair[name]) for name in ("Partition", "Namespace") if name in pair]
    return b"".join(_encode_text(f"{name:<16} {item}\n") for name, item in rows)


def _format_details(pair: dict[str, Any], as_base64: bool) -> bytes:
    value = _decode_value(pair, as_base64)
    return b"".join([_format_metadata(pair), b"Value".ljust(17 if value else 0), value, b"\n"])


def _format_line(pair: dict[str, Any], as_base64: bool, with_namespace: bool) -> bytes:
    name = f"{pair['Namespace']}/{pair['Key']}" if with_namespace else pair["Key"]
    return _encode_text(f"{name}:") + _decode_value(pair, as_base64) + b"\n"


def get(flags: Flags) -> int:
    """Show a key, or all keys with a prefix."""
    key = parse_key(flags, optional=flags["keys"] or flags["recurse"])
    api = create_client(flags)
    is_json = flags["format"] == "json"
    if flags["keys"]:
        if flags["at"]:
            return fail("Error! Only one of -at and -keys can be given")
        if flags["recurse"] and flags["detailed"] and not is_json:
            pairs = query_keys(api, key, {"recurse": True}) or []
            _write_values(b"\n".join(_format_metadata(pair) + b"\n" for pair in pairs))
            return 0
        separator = "" if flags["recurse"] else flags["separator"]
        names = query_keys(api, key, {"keys": True, "separator": separator}) or []
        if is_json:
            return print_json(names)
        _write_values(*(_encode_text(f"{name}\n") for name in names))
        return 0
    if flags["recurse"]:
        pairs = query_keys(api, key, {"recurse": True, "at": flags["at"]}) or []
        if is_json:
            return print_json(pairs)
        if flags["detailed"]:
            _write_values(b"\n".join(_format_details(pair, flags["base64"]) for pair in pairs))
        else:
            _write_values(*(_format_line(pair, flags["base64"], api.namespace == ANY_NAMESPACE) for pair in pairs))
        return 0
    if not key:
        return fail("Error! Missing KEY argument")
    rows = query_keys(api, key, {"at": flags["at"]})
    if not rows:
        return fail(f"Error! No key exists at: {key}")
    if is_json:
        return print_json(rows[0])
    if flags["detailed"]:
        _write_values(_format_details(rows[0], flags["base64"]))
    else:
        _write_values(_decode_value(rows[0], flags["base64"]), b"\n")
    return 0


def read_data(text: str) -> bytes:
    """Return an argument's content: the text itself, a file (@name), or standard input (-). Raises CommandError."""
    if text == "-":
        data = sys.stdin.buffer.read(MAX_INPUT + 1)
    elif text.startswith("@"):
        try:
            with Path(text[1:]).open("rb") as file:
                data = file.read(MAX_INPUT + 1)
        except (OSError, ValueError) as error:
            raise CommandError(f"Error! Failed to read file: {go_text(error)}") from None
    else:
        data = os.fsencode(text)
    if len(data) > MAX_INPUT:
        raise CommandError(f"Error! The data is larger than {MAX_INPUT} bytes")
    return data


def put(flags: Flags) -> int:
    """Write a key."""
    limit_arguments(flags, 2, "Error! ")
    key = flags.arguments[0] if flags.arguments else ""
    if not key:
        return fail("Error! Missing KEY argument")
    if key.startswith("/"):
        return fail(f"Error! Invalid key {key!r}: keys must not begin with a slash")
    if (flags["acquire"] or flags["release"]) and not flags["session"]:
        return fail("Error! Missing -session (required with -acquire and -release)")
    if flags["acquire"] and flags["release"]:
        return fail("Error! Only one of -acquire and -release can be given")
    data = read_data(flags.arguments[1]) if len(flags.arguments) == 2 else b""
    if flags["base64"]:
        from model.go.json import decode_base64
        from model.parsers.config_json import decode_text

        try:
            data = decode_base64(decode_text(data).strip())
        except ValueError as error:
            return fail(f"Error! Cannot base 64 decode data: {error}")
    params: dict[str, Any] = {"flags": flags["flags"] or None, "ttl": flags["ttl"] and f"{flags['ttl']}ns"}
    success, failure = "Data written to", f"Did not write to {key}"
    if flags["cas"]:
        params["cas"] = str(flags["modify-index"])
        failure += ": CAS failed" if flags["modify-index"] else ": CAS performed with index=0 and key already exists."
    elif flags["acquire"]:
        params["acquire"] = flags["session"]
        success, failure = "Lock acquired on", "Did not acquire lock"
    elif flags["release"]:
        params["release"] = flags["session"]
        success, failure = "Lock released on", "Did not release lock"
    if not create_client(flags).call("PUT", f"/v1/kv/{key}", params, data):
        return fail(f"Error! {failure}")
    print(f"Success! {success}: {key}")
    if len(flags.arguments) == 1 and not params.keys() & {"acquire", "release"}:
        print("The value is empty, because no DATA was given.", file=sys.stderr)
    return 0


def _confirm_deletion(api: ApiClient, prefix: str) -> bool:
    """Say how many keys have a prefix, and ask whether to delete them. Raises ApiError."""
    scope = f'with the prefix "{printable(prefix)}"' if prefix else "in the store"
    try:
        names = query_keys(api, prefix, {"keys": True})
    except ApiError as error:
        if not error.status:
            raise
        print(f"This deletes all keys {scope}. They could not be counted: {error}")
    else:
        if not names:
            print(f"No keys were found {scope}.")
            return True
        print(
            f"This deletes {count_keys(len(names))} {scope}." if prefix else f"This deletes all keys: {len(names):,}."
        )
    return confirm("yes")


def delete(flags: Flags) -> int:
    """Delete a key, or all keys with a prefix."""
    key = parse_key(flags, optional=flags["recurse"])
    if not key and not flags["recurse"]:
        return fail("Error! Missing KEY argument")
    if flags["recurse"] and flags["cas"]:
        return fail("Cannot specify both -cas and -recurse!")
    if flags["cas"] and not flags["modify-index"]:
        return fail("Must specify -modify-index with -cas!")
    if flags["modify-index"] and not flags["cas"]:
        return fail("Cannot specify -modify-index without -cas!")
    params: dict[str, Any] = {"recurse": flags["recurse"]}
    if flags["cas"]:
        params["cas"] = str(flags["modify-index"])
    api = create_client(flags)
    if flags["recurse"] and not flags["yes"] and is_interactive() and not _confirm_deletion(api, key):
        return fail("Nothing was deleted.")
    if not api.call("DELETE", f"/v1/kv/{key}", params):
        return fail(f"Error! Did not delete key {key}: CAS failed")
    print(f"Success! Deleted keys with prefix: {key}" if flags["recurse"] else f"Success! Deleted key: {key}")
    return 0
