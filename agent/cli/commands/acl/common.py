"""Shared by the `acl` commands: formats, ID prefixes, links and identities."""

from collections.abc import Callable
from typing import Any

from agent.cli.commands.acl.output import Row, format_json
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, check_format
from http_client.api.blocking import ApiClient

_BUILT_IN_IDS = {
    ("policies", "global-management"): "00000000-0000-0000-0000-000000000001",
    ("policies", "builtin/global-read-only"): "00000000-0000-0000-0000-000000000002",
    ("tokens", "anonymous"): "00000000-0000-0000-0000-000000000002",
}
"""Names that are accepted in place of IDs."""
_KINDS = {"policies": "policy", "roles": "role", "tokens": "token", "binding-rules": "rule"}
_ID_DESCRIPTIONS = {
    "policies": "policy ID",
    "roles": "role ID",
    "tokens": "token ID",
    "binding-rules": "binding rule ID",
}


def print_object(flags: Flags, value: Any, fields: tuple[str, ...], lines: Callable[[Any, bool], list[str]]) -> int:
    """Print an object in the selected format; returns exit code 0. Raises CommandError."""
    check_format(flags)
    meta = bool(flags.values.get("meta"))
    if text := format_json(value, fields) if flags["format"] == "json" else "\n".join(lines(value, meta)):
        print(text)
    return 0


def require_flags(flags: Flags, *names: str) -> None:
    """Raise CommandError unless these flags are set."""
    for name in names:
        if not flags[name]:
            raise CommandError(f"Missing required '-{name}' flag")


# Selecting an object


def resolve_id(api: ApiClient, plural: str, text: str) -> str:
    """Return the ID for a prefix. Raises CommandError unless there is exactly one."""
    built_in = _BUILT_IN_IDS.get((plural, text))
    if built_in is not None or len(text) == 36:
        return built_in or text
    field = "AccessorID" if plural == "tokens" else "ID"
    matches = [row[field] for row in api.get(f"/v1/acl/{plural}") or () if row[field].startswith(text)]
    if len(matches) != 1:
        raise CommandError(
            f"{'No such' if not matches else 'More than one'} {_ID_DESCRIPTIONS[plural]} with prefix: {text}"
        )
    return str(matches[0])


def resolve_object_id(flags: Flags, api: ApiClient, plural: str) -> str:
    """Return the ID of the policy or role in -id or -name. Raises CommandError."""
    kind = _KINDS[plural]
    if flags["id"]:
        return resolve_id(api, plural, flags["id"])
    if flags["name"]:
        return str(fetch_by_name(api, kind, flags["name"])["ID"])
    raise CommandError(f"Must specify either the -id or -name parameters of the {kind}")


def fetch_by_name(api: ApiClient, kind: str, name: str) -> Row:
    """Fetch a policy or role by name. Raises CommandError, ApiError."""
    return fetch_object(api, f"/v1/acl/{kind}/name/{name}", kind, f'name "{name}"')


def fetch_object(api: ApiClient, path: str, kind: str, selector: str) -> Row:
    """Fetch an object. Raises CommandError when there is none, ApiError."""
    row: Row | None = api.find(path)
    if row is None:
        raise CommandError(f"{kind.capitalize()} not found with {selector}")
    return row


# Links and identities


def resolve_links(flags: Flags, api: ApiClient, plural: str, prefix: str = "") -> list[Row]:
    """Return the links in -policy-id and -policy-name (-role-id and -role-name); `prefix` is the flags' prefix.

    Raises CommandError.
    """
    kind = prefix + _KINDS[plural]
    by_id = [{"ID": resolve_id(api, plural, text)} for text in flags[f"{kind}-id"]]
    return [{"Name": name} for name in flags[f"{kind}-name"]] + by_id


def parse_service_identities(flags: Flags, flag: str = "service-identity") -> list[Row]:
    """Parse -service-identity, SERVICE or SERVICE:DC1,DC2. Raises CommandError."""
    identities = []
    for text in flags[flag]:
        name, colon, scope = text.partition(":")
        datacenters = scope.split(",") if colon else []
        if not name or ":" in scope or (colon and not all(datacenters)):
            raise CommandError(f'Malformed -{flag} "{text}": it must be SERVICE or SERVICE:DATACENTER,DATACENTER')
        identities.append({"ServiceName": name, **({"Datacenters": datacenters} if datacenters else {})})
    return identities


def parse_node_identities(flags: Flags, flag: str = "node-identity") -> list[Row]:
    """Parse -node-identity, NODE:DC. Raises CommandError."""
    identities = []
    for text in flags[flag]:
        name, _, datacenter = text.partition(":")
        if not name or not datacenter or ":" in datacenter:
            raise CommandError(f'Malformed -{flag} "{text}": it must be NODE:DATACENTER')
        identities.append({"NodeName": name, "Datacenter": datacenter})
    return identities


def merge_links(existing: list[Row] | None, added: list[Row]) -> list[Row]:
    """Merge links without duplicates."""
    merged = [{key: item[key] for key in ("ID", "Name") if item.get(key)} for item in existing or ()]
    for link in added:
        key = "ID" if "ID" in link else "Name"
        if all(item.get(key) != link[key] for item in merged):
            merged.append(link)
    return merged


def merge_service_identities(existing: list[Row] | None, added: list[Row]) -> list[Row]:
    """Merge service identities; an added one replaces an existing one for the same service."""
    by_service = {identity["ServiceName"]: identity for identity in existing or ()}
    return list({**by_service, **{identity["ServiceName"]: identity for identity in added}}.values())


def merge_node_identities(existing: list[Row] | None, added: list[Row]) -> list[Row]:
    """Merge node identities without duplicates."""
    merged = list(existing or ())
    return merged + [identity for identity in added if identity not in merged]
