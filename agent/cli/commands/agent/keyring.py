"""`keyring`: manages the encryption keys of gossip."""

import json
import re
from typing import Any

from agent.cli.client import create_client
from agent.cli.flags import Flags
from agent.cli.output import fail, print_json
from agent.cli.terminal import printable
from http_client.api.protocol import ApiError

_CHANGES = {
    "install": ("POST", "Installing new gossip encryption key..."),
    "use": ("PUT", "Changing primary gossip encryption key..."),
    "remove": ("DELETE", "Removing gossip encryption key..."),
}
MAX_RELAY_FACTOR = 5


def keyring(flags: Flags) -> int:
    """List the keys, or change them; exactly one action at a time."""
    actions = [name for name in ("list", "list-primary", *_CHANGES) if flags[name]]
    if len(actions) != 1:
        return fail("Exactly one of -list, -list-primary, -install, -use, -remove must be given")
    if not 0 <= flags["relay-factor"] <= MAX_RELAY_FACTOR:
        return fail(f"Relay factor must be in range: [0, {MAX_RELAY_FACTOR}]")
    if flags["local-only"] and not actions[0].startswith("list"):
        return fail("-local-only is only for -list and -list-primary")
    is_json = flags["format"] == "json"
    if is_json and actions[0] in _CHANGES:
        return fail("-format=json is only for -list and -list-primary")
    api = create_client(flags)
    params = {"relay-factor": flags["relay-factor"] or None, "local-only": "true" if flags["local-only"] else None}
    if actions[0] in _CHANGES:
        method, text = _CHANGES[actions[0]]
        print(f"==> {text}", flush=True)
        try:
            api.call(method, "/v1/operator/keyring", params, json.dumps({"Key": flags[actions[0]]}).encode())
        except ApiError as error:
            return fail(f"error: {error}")
        return 0
    primary = actions[0] == "list-primary"
    if not is_json:
        print(f"==> Gathering installed {'primary ' if primary else ''}encryption keys...", flush=True)
    try:
        rows = api.call("GET", "/v1/operator/keyring", params)
    except ApiError as error:
        reports = re.findall(r"^\s*\* (.*)", str(error), re.MULTILINE)
        if reports and all("Keyring is empty" in text or text.endswith("nodes reported failure") for text in reports):
            return fail("error: gossip is not encrypted, so there are no keys")
        return fail(f"error: {error}")
    if is_json:
        return print_json(rows or [])
    for row in rows:
        print("\n".join(["", *_format_row(row, "PrimaryKeys" if primary else "Keys")]))
    return 0


def _format_row(row: dict[str, Any], field: str) -> list[str]:
    pool = "WAN" if row["WAN"] else f"{row['Datacenter']} (LAN)"
    if row.get("Segment"):
        pool += printable(f" [{row['Segment']}]")
    lines = [
        f"{pool}:",
        *(printable(f"  ===> {node}: {text}") for node, text in sorted((row.get("Messages") or {}).items())),
    ]
    return [*lines, *(f"  {key} [{count}/{row['NumNodes']}]" for key, count in sorted(row[field].items()))]
