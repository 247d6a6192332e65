"""`intention`."""

import json
from pathlib import Path
from typing import Any

from agent.cli.client import create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail, format_columns
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.go.errors import go_text
from model.go.text import go_quote


def _parse_pair(flags: Flags) -> tuple[str, str]:
    if len(flags.arguments) != 2:
        raise CommandError("Error: command requires exactly two arguments: src and dst")
    return _parse_service(flags.arguments[0]), _parse_service(flags.arguments[1])


def _parse_service(text: str) -> str:
    """Return a source or destination without the prefix of the default namespace and partition. Raises CommandError."""
    *outer, name = text.split("/")
    if not name or len(outer) > 2 or any(part != "default" for part in outer):
        raise CommandError(
            f"Error: {text!r} is not a service: namespaces and partitions are a feature of Consul Enterprise"
        )
    return name


def create(flags: Flags) -> int:
    """Create one intention, or those in files."""
    if flags["allow"] and flags["deny"]:
        return fail("Only one of -allow or -deny may be specified.")
    if flags["file"]:
        bodies = [_read_intention(name) for name in flags.arguments]
    else:
        source, destination = _parse_pair(flags)
        bodies = [
            {"SourceName": source, "DestinationName": destination, "Action": "deny" if flags["deny"] else "allow"}
        ]
        if flags["meta"]:
            bodies[0]["Meta"] = flags["meta"]
    api = create_client(flags)
    for body in bodies:
        _write_intention(api, {"SourceType": "consul", **body}, flags["replace"])
    return 0


def _read_intention(name: str) -> dict[str, Any]:
    from model.go.json import match_fields, parse_json
    from model.parsers.config_json import decode_text

    try:
        body = parse_json(decode_text(Path(name).read_bytes()).encode())
    except (OSError, ValueError) as error:
        raise CommandError(f"Error parsing {name}: {go_text(error)}") from None
    if isinstance(body, dict):
        body = match_fields(body, "SourceName", "DestinationName", "SourceType", "Action", "Description", "Permissions")
    if not isinstance(body, dict) or not all(
        isinstance(body.get(key), str) and body[key] for key in ("SourceName", "DestinationName")
    ):
        raise CommandError(f"Error parsing {name}: it must be an object with SourceName and DestinationName")
    return {"Action": "allow", **body}


def _write_intention(api: ApiClient, body: dict[str, Any], replace: bool) -> None:
    """Create an intention, or with `replace` replace the one between the same services."""
    source, destination = body["SourceName"], body["DestinationName"]
    if replace:
        existing = _fetch_exact(api, source, destination)
        if existing is not None:
            if existing.get("ID"):
                api.call("PUT", f"/v1/connect/intentions/{existing['ID']}", None, body)
            else:
                entry = {key: body[key] for key in ("Action", "Description", "Permissions") if body.get(key)}
                api.call("PUT", "/v1/connect/intentions/exact", {"source": source, "destination": destination}, entry)
            return
    description = f"{source} => {destination} ({body['Action']})"
    try:
        api.call("POST", "/v1/connect/intentions", None, body)
    except ApiError as error:
        raise CommandError(f"Error creating intention {go_quote(description)}: {error}") from None
    print(f"Created: {description}")


def _fetch_exact(api: ApiClient, source: str, destination: str) -> dict[str, Any] | None:
    """Fetch the intention between two services; None when there is none. Raises ApiError."""
    intention: dict[str, Any] | None = api.find("/v1/connect/intentions/exact", source=source, destination=destination)
    return intention


def check(flags: Flags) -> int:
    """Exit with 0 if the connection is allowed, 1 if it is denied, 2 for errors."""
    try:
        source, destination = _parse_pair(flags)
        result = create_client(flags).get("/v1/connect/intentions/check", source=source, destination=destination)
    except CommandError as problem:
        fail(str(problem))
        return 2
    except ApiError as error:
        fail(f"Error checking the connection: {error}")
        return 2
    print("Allowed" if result["Allowed"] else "Denied")
    return 0 if result["Allowed"] else 1


def list_all(flags: Flags) -> int:
    """List all intentions."""
    intentions = create_client(flags).get("/v1/connect/intentions")
    if not intentions:
        fail("There are no intentions.")
        return 2
    rows = [["ID", "Source", "Action", "Destination", "Precedence"]]
    for intention in intentions:
        action = intention.get("Action") or f"{len(intention.get('Permissions') or [])} perms"
        rows.append(
            [
                intention.get("ID", ""),
                intention["SourceName"],
                action,
                intention["DestinationName"],
                str(intention["Precedence"]),
            ]
        )
    print("\n".join(format_columns(rows)))
    return 0


def _find_intention(api: ApiClient, arguments: list[str]) -> dict[str, Any]:
    """Fetch an intention by its ID, or by source and destination. Raises CommandError, ApiError."""
    if len(arguments) == 1:
        intention = api.get(f"/v1/connect/intentions/{arguments[0]}")
    else:
        intention = _fetch_exact(api, _parse_service(arguments[0]), _parse_service(arguments[1]))
    if not isinstance(intention, dict):
        raise CommandError("Error: there is no such intention")
    return intention


def _format_time(text: str) -> str:
    """Format a time of the API: Monday, 23-Nov-26 20:03:36 UTC."""
    from datetime import UTC, datetime

    try:
        moment = datetime.fromisoformat(text[:19]).replace(tzinfo=UTC)
    except ValueError:
        return text
    return moment.strftime("%A, %d-%b-%y %H:%M:%S UTC")


def get(flags: Flags) -> int:
    """Show one intention."""
    if len(flags.arguments) not in (1, 2):
        return fail("Error: command requires exactly 1 or 2 arguments")
    intention = _find_intention(create_client(flags), flags.arguments)
    rows = [("Source:", intention["SourceName"]), ("Destination:", intention["DestinationName"])]
    if intention.get("Action"):
        rows.append(("Action:", intention["Action"]))
    if intention.get("ID"):
        rows.append(("ID:", intention["ID"]))
    if intention.get("Description"):
        rows.append(("Description:", intention["Description"]))
    rows += [(f"Meta[{key}]:", value) for key, value in sorted((intention.get("Meta") or {}).items())]
    if intention.get("CreatedAt"):
        rows.append(("Created At:", _format_time(intention["CreatedAt"])))
    print("\n".join(format_columns([list(row) for row in rows])))
    if permissions := intention.get("Permissions"):
        print("Permissions:\n" + json.dumps(permissions, indent=2))
    return 0


def match(flags: Flags) -> int:
    """List the intentions that apply to a service."""
    if len(flags.arguments) != 1:
        return fail("Error: command requires exactly one argument: src or dst")
    if flags["source"] and flags["destination"]:
        return fail("Error: only one of -source or -destination may be specified")
    by = "source" if flags["source"] else "destination"
    name = _parse_service(flags.arguments[0])
    intentions = create_client(flags).get("/v1/connect/intentions/match", by=by, name=name)
    for intention in intentions.get(name) or []:
        number = len(intention.get("Permissions") or ())
        action = intention.get("Action") or f"{number} permission{'' if number == 1 else 's'}"
        print(printable(f"{intention['SourceName']} => {intention['DestinationName']} ({action})"))
    return 0


def delete(flags: Flags) -> int:
    """Delete an intention."""
    if len(flags.arguments) not in (1, 2):
        return fail("Error: command requires exactly 1 or 2 arguments")
    api = create_client(flags)
    if len(flags.arguments) == 1:
        api.call("DELETE", f"/v1/connect/intentions/{flags.arguments[0]}")
    else:
        source, destination = _parse_pair(flags)
        api.call("DELETE", "/v1/connect/intentions/exact", {"source": source, "destination": destination})
    print("Intention deleted.")
    return 0
