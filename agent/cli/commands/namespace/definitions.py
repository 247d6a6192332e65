"""`namespace`: the definitions of namespaces."""

import json
import sys
from typing import Any
from urllib.parse import quote

from agent.cli.client import create_client
from agent.cli.commands.acl.common import require_flags, resolve_id
from agent.cli.errors import UNKNOWN_COMMAND, CommandError
from agent.cli.flags import Flags, limit_arguments, read_size
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import EncodedPath

Row = dict[str, Any]
_DEFAULTS = (("PolicyDefaults", "policy", "policies"), ("RoleDefaults", "role", "roles"))
"""The field of each kind of link, and the kind in the singular and the plural."""


def create(flags: Flags) -> int:
    """Create a namespace."""
    api = _prepare_edit(flags)
    row = {"Name": flags["name"], "Description": flags["description"], "Meta": flags["meta"]}
    row |= {"ACLs": _read_defaults(flags, api), "Quotas": _read_quotas(flags) or None}
    return _print(flags, api.put("/v1/namespace", row), flags["show-meta"])


def update(flags: Flags) -> int:
    """Change the given parts of a namespace."""
    api = _prepare_edit(flags)
    row = api.get(_path(flags["name"]))
    if flags["description"] is not None:
        row["Description"] = flags["description"]
    if flags["meta"]:
        row["Meta"] = (row.get("Meta", {}) if flags["merge-meta"] else {}) | flags["meta"]
    if defaults := _read_defaults(flags, api):
        kept = row.get("ACLs", {}) if flags["merge-acls"] else {}
        row["ACLs"] = {field: (kept.get(field) or []) + links for field, links in defaults.items()}
    row["Quotas"] = row.get("Quotas", {}) | quotas if (quotas := _read_quotas(flags)) else None
    return _print(flags, api.put(_path(flags["name"]), row), flags["show-meta"])


def write(flags: Flags) -> int:
    """Write a namespace from a file."""
    from agent.cli.commands.config.documents import read_text  # These are slow to import.
    from model.go.json import encode_json
    from model.go.weak_decode import WeakError, decode_weakly
    from model.parsers.config_json import HclError
    from model.parsers.hcl import parse_hcl
    from model.structs.namespace import Namespace

    file = _read_argument(flags, "the file with the namespace's definition")
    try:
        row = decode_weakly(Namespace, parse_hcl(read_text(file)))
    except (HclError, WeakError) as error:
        raise CommandError(f"Failed to load {file}: {error}") from None
    return _print(flags, create_client(flags).put("/v1/namespace", encode_json(row)), flags["meta"])


def read(flags: Flags) -> int:
    """Show a namespace."""
    return _print(flags, create_client(flags).get(_path(_read_argument(flags)), usage=flags["usage"]), flags["meta"])


def list_all(flags: Flags) -> int:
    """List the namespaces."""
    limit_arguments(flags)
    rows = create_client(flags).get("/v1/namespaces")
    if len(rows) == 1 and not rows[0].get("CreateIndex"):
        # Scripts tell by Consul's exit code whether they may pass `-namespace`.
        print("Namespaces are not enabled: create one with `lictor namespace create`", file=sys.stderr)
        return UNKNOWN_COMMAND
    return _print(flags, rows, flags["meta"])


def delete(flags: Flags) -> int:
    """Delete a namespace."""
    api, name = create_client(flags), _read_argument(flags)
    api.get(_path(name))  # The API accepts a name that does not exist, which here is probably misspelled.
    api.call("DELETE", _path(name))
    print(f'Namespace "{name}" is being deleted')
    return 0


def _prepare_edit(flags: Flags) -> ApiClient:
    limit_arguments(flags)
    require_flags(flags, "name")
    return create_client(flags)


def _read_argument(flags: Flags, what: str = "the name of the namespace") -> str:
    if len(flags.arguments) != 1 or not flags.arguments[0]:
        raise CommandError(f"The command needs one argument: {what}")
    return flags.arguments[0]


def _path(name: str) -> str:
    return EncodedPath(f"/v1/namespace/{quote(name, safe='', errors='surrogateescape')}")


def _read_defaults(flags: Flags, api: ApiClient) -> dict[str, list[Row]] | None:
    """Return the links in the flags, by field; None if there are none."""
    defaults = {
        field: [{"ID": resolve_id(api, plural, prefix)} for prefix in flags[f"default-{kind}-id"]]
        + [{"Name": name} for name in flags[f"default-{kind}-name"]]
        for field, kind, plural in _DEFAULTS
    }
    return defaults if any(defaults.values()) else None


def _read_quotas(flags: Flags) -> dict[str, int]:
    """Return the quotas that the flags set. Raises CommandError."""
    quotas = {
        "KeyBytes": None if flags["max-key-bytes"] is None else read_size(flags, "max-key-bytes"),
        "Instances": flags["max-instances"],
        "Sessions": flags["max-sessions"],
        "OtherBytes": None if flags["max-other-bytes"] is None else read_size(flags, "max-other-bytes"),
    }
    return {name: limit for name, limit in quotas.items() if limit is not None}


def _print(flags: Flags, value: Row | list[Row], with_indexes: bool) -> int:
    if flags["format"] == "json":
        print(json.dumps(value, indent=4))
    elif isinstance(value, list):
        for row in value:
            print(f"{row['Name']}:", *(f"   {line}" for line in _format(row, with_indexes)), sep="\n")
    else:
        print(f"Name: {value['Name']}", *_format(value, with_indexes), sep="\n")
    return 0


def _format(row: Row, with_indexes: bool) -> list[str]:
    acls = row.get("ACLs") or {}
    sections = {
        "Description": [row["Description"]] if row.get("Description") else [],
        "Metadata": [f"{key} = {value}" for key, value in sorted(row.get("Meta", {}).items())],
        "Default Policies": [f"{link['ID']} / {link['Name']}" for link in acls.get("PolicyDefaults") or ()],
        "Default Roles": [f"{link['ID']} / {link['Name']}" for link in acls.get("RoleDefaults") or ()],
        **{title: [f"{name} = {count}" for name, count in row.get(title, {}).items()] for title in ("Quotas", "Usage")},
    }
    lines = [f"Deleted At: {row['DeletedAt']}"] if row.get("DeletedAt") else []
    for title, items in sections.items():
        if items:
            lines += [f"{title}:", *(f"   {printable(item)}" for item in items)]
    if with_indexes:
        lines += [f"Create Index: {row['CreateIndex']}", f"Modify Index: {row['ModifyIndex']}"]
    return lines
