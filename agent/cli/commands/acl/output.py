"""Output of tokens, policies, roles, auth methods and binding rules, as JSON and as text."""

import base64
import json
import re
from typing import Any

from agent.cli.output import format_go_json

Row = dict[str, Any]

_TIME = re.compile(r"(\d{4}-\d\d-\d\d)T(\d\d:\d\d:\d\d(?:\.\d+)?)(Z|([+-]\d\d):(\d\d))")
_INDEXES = ("CreateIndex", "ModifyIndex")
_TENANT = ("Namespace?", "Partition?")
_GRANTS = ("Policies?", "Roles?", "ServiceIdentities?", "NodeIdentities?", "TemplatedPolicies?")
POLICY = ("ID", "Name", "Description", "Rules", "Datacenters", "Hash", *_INDEXES, *_TENANT)
POLICY_IN_LIST = tuple(name for name in POLICY if name != "Rules")
ROLE = ("ID", "Name", "Description", *(name for name in _GRANTS if name != "Roles?"), "Hash", *_INDEXES, *_TENANT)
TOKEN = (
    *_INDEXES,
    "AccessorID",
    "SecretID",
    "Description",
    *_GRANTS,
    "Local",
    "AuthMethod?",
    "ExpirationTTL?",
    "ExpirationTime?",
    "CreateTime",
    "Hash",
    *_TENANT,
    "AuthMethodNamespace?",
    "ServiceAccount?",
)
TOKEN_IN_LIST = tuple(name for name in TOKEN if name != "ExpirationTTL?")
EXPANDED = (
    "ExpandedPolicies",
    "ExpandedRoles",
    "NamespaceDefaultPolicies",
    "NamespaceDefaultRoles",
    "NamespaceDefaultPolicyIDs",
    "NamespaceDefaultRoleIDs",
    "AgentACLDefaultPolicy",
    "AgentACLDownPolicy",
    "ResolvedByAgent",
    *TOKEN,
)
METHOD_IN_LIST = (
    "MaxTokenTTL?",
    "Name",
    "Type",
    "DisplayName?",
    "Description?",
    "TokenLocality?",
    *_INDEXES,
    *_TENANT,
)
METHOD = (*METHOD_IN_LIST[:-4], "Config", *_INDEXES, "NamespaceRules?", *_TENANT)
RULE = ("ID", "Description", "AuthMethod", "Selector", "BindType", "BindName", "BindVars?", *_INDEXES, *_TENANT)
"""The JSON fields of each kind of object, in order; those with a question mark are omitted if empty."""
_NESTED_FIELDS = {
    "ExpandedPolicies": POLICY,
    "ExpandedRoles": ROLE,
    "NodeIdentities": ("NodeName", "Datacenter"),
    "ServiceIdentities": ("ServiceName", "Datacenters?"),
}
_DEFAULT_VALUES: Row = {"CreateIndex": 0, "ModifyIndex": 0, "Local": False}
_NULLABLE = ("Datacenters", "Hash", "Config", *EXPANDED[:6])


def format_json(value: Any, fields: tuple[str, ...]) -> str:
    """Format an object, or a list of them, with the given fields, indented and escaped as by Go."""
    selected = (
        [_select_fields(row, fields) for row in value] if isinstance(value, list) else _select_fields(value, fields)
    )
    return format_go_json(selected, 4)


def _sort_keys(config: Row) -> Any:
    return json.loads(json.dumps(config, sort_keys=True))


def _select_fields(row: Row, fields: tuple[str, ...]) -> Row:
    selected: Row = {}
    for field in fields:
        name = field.rstrip("?")
        value = row.get(name)
        if value in (None, "", [], {}) and field.endswith("?"):
            continue
        if value is None and name not in _NULLABLE:
            value = _DEFAULT_VALUES.get(name, "")
        elif value and name in _NESTED_FIELDS:
            value = [_select_fields(item, _NESTED_FIELDS[name]) for item in value]
        elif value and name == "Config":
            value = _sort_keys(value)
        selected[name] = value
    return selected


# Parts


def format_time(text: str) -> str:
    """Format a time of the API as Go does: 2026-01-02 03:04:05.6 +0000 UTC. Invalid ones are returned unchanged."""
    parts = _TIME.fullmatch(text or "")
    if parts is None:
        return text
    zone = "+0000 UTC" if parts[3] == "Z" else f"{parts[4]}{parts[5]} {parts[4]}{parts[5]}"
    return f"{parts[1]} {parts[2]} {zone}"


def _format_hash(text: str | None) -> str:
    try:
        return base64.b64decode(text or "").hex()
    except ValueError:
        return text or ""


def _align_pairs(pairs: list[tuple[str, Any]], width: int) -> list[str]:
    """Format one line for each pair; the output stream escapes all control characters except line breaks."""
    return [f"{name + ':':<{width}}{value}".replace("\n", "\\n") for name, value in pairs]


def _index_pairs(row: Row, with_hash: bool = True) -> list[tuple[str, Any]]:
    pairs: list[tuple[str, Any]] = [("Hash", _format_hash(row.get("Hash")))] if with_hash else []
    return [*pairs, ("Create Index", row.get("CreateIndex", 0)), ("Modify Index", row.get("ModifyIndex", 0))]


def _namespace_pairs(row: Row) -> list[tuple[str, Any]]:
    return [("Namespace", row["Namespace"])] if row.get("Namespace") else []


def format_datacenters(identity: Row) -> str:
    """Return the datacenters of a service identity."""
    return ", ".join(identity.get("Datacenters") or ["all"])


def _format_links(row: Row, key: str) -> list[str]:
    title = f"{key}:"
    return [title, *(f"   {link['ID']} - {link['Name']}" for link in row[key])] if row.get(key) else []


def _format_identities(row: Row) -> list[str]:
    lines = []
    if row.get("ServiceIdentities"):
        lines.append("Service Identities:")
        lines += [
            f"   {identity['ServiceName']} (Datacenters: {format_datacenters(identity)})"
            for identity in row["ServiceIdentities"]
        ]
    if row.get("NodeIdentities"):
        lines.append("Node Identities:")
        lines += [
            f"   {identity['NodeName']} (Datacenter: {identity['Datacenter']})" for identity in row["NodeIdentities"]
        ]
    if row.get("TemplatedPolicies"):
        lines.append("Templated Policies:")
        lines += [f"   {format_templated_policy(identity)}" for identity in row["TemplatedPolicies"]]
    return lines


def format_templated_policy(row: Row) -> str:
    """Format a templated policy on one line."""
    name = (row.get("TemplateVariables") or {}).get("Name")
    return f"{row['TemplateName']} ({f'Name: {name}, ' if name else ''}Datacenters: {format_datacenters(row)})"


# Text output


def format_token_fields(row: Row, meta: bool = False) -> list[str]:
    """Format a token without its policies, roles and identities."""
    pairs: list[tuple[str, Any]] = [("AccessorID", row["AccessorID"]), ("SecretID", row.get("SecretID", ""))]
    pairs += [*_namespace_pairs(row), ("Description", row["Description"]), ("Local", str(row["Local"]).lower())]
    if row.get("AuthMethod"):
        where = f" (Namespace: {row['AuthMethodNamespace']})" if row.get("AuthMethodNamespace") else ""
        pairs.append(("Auth Method", row["AuthMethod"] + where))
    if row.get("ServiceAccount"):
        pairs.append(("Service Account", row["ServiceAccount"]))
    pairs.append(("Create Time", format_time(row["CreateTime"])))
    if row.get("ExpirationTime"):
        pairs.append(("Expiration Time", format_time(row["ExpirationTime"])))
    return _align_pairs([*pairs, *(_index_pairs(row) if meta else [])], 18)


def format_token(row: Row, meta: bool = False) -> list[str]:
    """Format a token."""
    return [
        *format_token_fields(row, meta),
        *_format_links(row, "Policies"),
        *_format_links(row, "Roles"),
        *_format_identities(row),
        "",
    ]


def format_tokens(rows: list[Row], meta: bool = False) -> list[str]:
    """Format a list of tokens."""
    return [line for row in rows for line in format_token(row, meta)]


def format_policy(row: Row, meta: bool = False) -> list[str]:
    """Format a policy."""
    pairs = [("ID", row["ID"]), ("Name", row["Name"]), *_namespace_pairs(row), ("Description", row["Description"])]
    pairs.append(("Datacenters", ", ".join(row.get("Datacenters") or ())))
    return [*_align_pairs([*pairs, *(_index_pairs(row) if meta else [])], 14), "Rules:", row.get("Rules") or ""]


def format_policies(rows: list[Row], meta: bool = False) -> list[str]:
    """Format a list of policies."""
    lines = []
    for row in rows:
        pairs = [("ID", row["ID"]), *_namespace_pairs(row), ("Description", row["Description"])]
        pairs.append(("Datacenters", ", ".join(row.get("Datacenters") or ())))
        lines += _format_list_item(row["Name"], _align_pairs([*pairs, *(_index_pairs(row) if meta else [])], 14))
    return [*lines, ""]


def format_role(row: Row, meta: bool = False) -> list[str]:
    """Format a role."""
    pairs = [("ID", row["ID"]), ("Name", row["Name"]), *_namespace_pairs(row), ("Description", row["Description"])]
    head = _align_pairs([*pairs, *(_index_pairs(row) if meta else [])], 14)
    return [*head, *_format_links(row, "Policies"), *_format_identities(row), ""]


def format_roles(rows: list[Row], meta: bool = False) -> list[str]:
    """Format a list of roles."""
    lines = []
    for row in rows:
        pairs = [("ID", row["ID"]), *_namespace_pairs(row), ("Description", row["Description"])]
        head = _align_pairs([*pairs, *(_index_pairs(row) if meta else [])], 14)
        lines += _format_list_item(row["Name"], [*head, *_format_links(row, "Policies"), *_format_identities(row)])
    return [*lines, ""]


def format_method(row: Row, meta: bool = False) -> list[str]:
    """Format an auth method."""
    pairs = [("Name", row["Name"]), ("Type", row["Type"]), *_namespace_pairs(row)]
    pairs += [("DisplayName", row["DisplayName"])] if row.get("DisplayName") else []
    pairs.append(("Description", row.get("Description", "")))
    pairs += [(name, row[name]) for name in ("MaxTokenTTL", "TokenLocality") if row.get(name)]
    config = format_go_json(_sort_keys(row.get("Config") or {}), 2)
    head = _align_pairs([*pairs, *(_index_pairs(row, False) if meta else [])], 15)
    return [*head, *_format_namespace_rules(row.get("NamespaceRules") or []), "Config:", config]


def _format_namespace_rules(rules: list[Row]) -> list[str]:
    pairs = [(name, rule.get(name, "")) for rule in rules for name in ("Selector", "BindNamespace")]
    return _format_list_item("NamespaceRules", _align_pairs(pairs, 15)) if rules else []


def format_methods(rows: list[Row], meta: bool = False) -> list[str]:
    """Format a list of auth methods."""
    lines = []
    for row in rows:
        pairs = [("Type", row["Type"]), *_namespace_pairs(row)]
        pairs += [("DisplayName", row["DisplayName"])] if row.get("DisplayName") else []
        pairs.append(("Description", row.get("Description", "")))
        lines += _format_list_item(row["Name"], _align_pairs([*pairs, *(_index_pairs(row, False) if meta else [])], 14))
    return [*lines, ""]


def _rule_pairs(row: Row, meta: bool) -> list[tuple[str, Any]]:
    names = ("AuthMethod", "Description", "BindType", "BindName", "Selector")
    variables = [("BindVars", f"Name: {row['BindVars'].get('Name', '')}")] if row.get("BindVars") else []
    pairs = [*_namespace_pairs(row), *((name, row.get(name, "")) for name in names)]
    return [*pairs, *variables, *(_index_pairs(row, False) if meta else [])]


def format_rule(row: Row, meta: bool = False) -> list[str]:
    """Format a binding rule."""
    return [*_align_pairs([("ID", row["ID"]), *_rule_pairs(row, meta)], 14), ""]


def format_rules(rows: list[Row], meta: bool = False) -> list[str]:
    """Format a list of binding rules."""
    return [
        *(line for row in rows for line in _format_list_item(row["ID"], _align_pairs(_rule_pairs(row, meta), 14))),
        "",
    ]


def _format_list_item(name: str, inner: list[str]) -> list[str]:
    return [f"{name}:", *(f"   {line}" for line in inner)]
