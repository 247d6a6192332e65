"""`acl templated-policy`, and the flags of tokens and roles that name templated policies."""

import json
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.acl.common import print_object, require_flags
from agent.cli.commands.acl.output import POLICY, Row, format_policy
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.input_values import read_value
from model.parsers.config_json import HclError
from model.parsers.hcl import parse_hcl

TEMPLATE = ("TemplateName", "Schema", "Template", "Description")
_BLOCK = "TemplatedPolicy"
_VARIABLE = "Name"


def templated_policies(flags: Flags, begin: str = "") -> list[Row]:
    """Parse -templated-policy (with -var) and -templated-policy-file; `begin` is the flags' prefix.

    Raises CommandError.
    """
    names, files = flags[f"{begin}templated-policy"], flags[f"{begin}templated-policy-file"]
    if not names:
        return _from_files(files)
    variables = parse_variables(flags["var"])
    if variables and len(names) > 1:
        raise CommandError("-var is for a single templated policy: use -templated-policy-file for several")
    return [_row(name, variables) for name in names] + _from_files(files)


def check_variables_are_used(flags: Flags, *names: str) -> None:
    """Raise CommandError if -var is given without a flag that names a templated policy."""
    if flags["var"] and not any(flags[name] for name in names):
        raise CommandError(f"-var needs -{names[0]}")


def merge_templated_policies(there: list[Row] | None, added: list[Row]) -> list[Row]:
    """Merge templated policies, skipping added ones that are already present."""
    merged = list(there or ())
    known = [(row["TemplateName"], row.get("TemplateVariables")) for row in merged]
    return merged + [row for row in added if (row["TemplateName"], row.get("TemplateVariables")) not in known]


def _row(name: str, variables: Row) -> Row:
    return {"TemplateName": name, **({"TemplateVariables": variables} if variables else {})}


def parse_variables(given: list[str], flag: str = "var") -> Row:
    """Parse a flag's variables, each given as NAME:VALUE. Raises CommandError."""
    found: Row = {}
    for text in given:
        name, colon, value = text.partition(":")
        if not colon or name.casefold() != _VARIABLE.casefold():
            raise CommandError(f'Malformed -{flag} "{text}": it must be name:VALUE')
        if found:
            raise CommandError(f"-{flag} name is given twice")
        found[_VARIABLE] = value
    return found


def _from_files(paths: list[str]) -> list[Row]:
    return [row for path in paths for row in _from_file(path)]


def _from_file(path: str) -> list[Row]:
    """Read a file of `TemplatedPolicy "NAME" { Name = "VALUE" }` blocks. Raises CommandError."""
    text = read_value(path if path == "-" else f"@{path}", "templated policies")
    try:
        parsed = parse_hcl(text)
    except HclError as error:
        raise CommandError(f"Error parsing {path}: {error}") from None
    blocks = parsed.get(_BLOCK)
    if parsed.keys() != {_BLOCK} or not isinstance(blocks, dict):
        raise CommandError(f'Error parsing {path}: it must contain only blocks {_BLOCK} "TEMPLATE" {{ … }}')
    found = []
    for name, bodies in blocks.items():
        for body in bodies if isinstance(bodies, list) else [bodies]:
            fields = {key.casefold(): value for key, value in body.items()} if isinstance(body, dict) else {"": body}
            value = fields.pop(_VARIABLE.casefold(), "")
            if fields or not isinstance(value, str):
                raise CommandError(f'Error parsing {path}: {_BLOCK} "{name}" may contain only the string {_VARIABLE}')
            found.append(_row(name, {_VARIABLE: value} if value else {}))
    return found


def list_all(flags: Flags) -> int:
    """List the templated policies."""
    limit_arguments(flags)
    rows = create_client(flags).get("/v1/acl/templated-policies")
    print(json.dumps(rows, indent=4) if flags["format"] == "json" else "\n".join(sorted(rows)))
    return 0


def read(flags: Flags) -> int:
    """Show a templated policy."""
    limit_arguments(flags)
    require_flags(flags, "name")
    return print_object(
        flags, create_client(flags).get(f"/v1/acl/templated-policy/name/{flags['name']}"), TEMPLATE, _lines
    )


def _lines(row: Row, meta: bool) -> list[str]:
    usage = f"lictor acl token create -templated-policy={row['TemplateName']}"
    variables = ["   None"]
    if row["Schema"]:
        variables = [f"   {name} (required)" for name in json.loads(row["Schema"]).get("required", ())]
        usage += " -var=name:VALUE"
    head = [f"Name:         {row['TemplateName']}", f"Description:  {row['Description']}"]
    return [*head, "Input variables:", *variables, "Example usage:", f"   {usage}", "Rules:", row["Template"].strip()]


def preview(flags: Flags) -> int:
    """Show the policies generated from templates."""
    limit_arguments(flags)
    names = [flags["name"]] if flags["name"] else []
    if bool(names) == bool(flags["file"]):
        raise CommandError("Must specify either the -name or the -file parameter")
    check_variables_are_used(flags, "name")
    rows = [_row(names[0], parse_variables(flags["var"]))] if names else _from_file(flags["file"])
    api = create_client(flags)
    for row in rows:
        path = f"/v1/acl/templated-policy/preview/{row['TemplateName']}"
        made: Any = api.call("POST", path, body=row.get("TemplateVariables", {}))
        print_object(flags, made, POLICY, format_policy)
    return 0
