"""Every flag of every command is read by code that the command's function can reach.

This is a static check. A flag counts as read if its name is a string in a reachable function that has the flags, or
in a constant of such a function. It does not show that the value has the right effect.
"""

import ast
import functools
import importlib.util
import re
from pathlib import Path

import pytest

from agent.cli.command import JSON_FORMAT, Flag
from agent.cli.commands import COMMANDS

PACKAGE = "agent.cli."
VALIDATORS = ("check_format", "require_flags")
"""A flag that only these see has no effect."""
NO_EFFECT = "Accepted for compatibility; no effect"
"""How the help of a flag begins that is ignored on purpose."""
UNCHECKED = ("kubernetes await-redirect", "kubernetes manifests", "snapshot agent")
"""These commands convert all their flags to a struct without naming them."""
WITHOUT_AGENT = ("troubleshoot upstreams",)
"""These commands accept the flags for an agent's API only because Consul's do."""


@functools.cache
def parse_module(module):
    """Return a module's top-level definitions, and the origins of the names that it imports, both by name."""
    tree = ast.parse(Path(importlib.util.find_spec(module).origin).read_text())
    definitions = {}
    for node in tree.body:
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                definitions[name] = node
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                definitions[name] = node
    imports = {
        alias.asname or alias.name: (node.module, alias.name)
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom) and f"{node.module}.".startswith(PACKAGE)
        for alias in node.names
    }
    return definitions, imports


def walk(node):
    """Like `ast.walk`, but without the calls of validators."""
    yield node
    for child in ast.iter_child_nodes(node):
        if not (isinstance(child, ast.Call) and getattr(child.func, "id", "") in VALIDATORS):
            yield from walk(child)


def find_readers(command):
    """Yield the syntax nodes of the definitions through which a command can read its flags."""
    pending, seen = {(command.module, command.function)}, set()
    while pending := pending - seen:
        module, name = place = pending.pop()
        seen.add(place)
        definitions, imports = parse_module(module)
        if name not in definitions or module == "agent.cli.command" or module.endswith(".table"):
            continue
        nodes = list(walk(definitions[name]))
        is_constant = isinstance(nodes[0], ast.Assign | ast.AnnAssign)
        if not is_constant and not any(isinstance(node, ast.arg) and node.arg == "flags" for node in nodes):
            continue
        yield from nodes
        for node in nodes:
            match node:
                case ast.Attribute(ast.Name(owner), member) if owner in imports and is_module(*imports[owner]):
                    pending.add((".".join(imports[owner]), member))
                case ast.Name(other):
                    pending.add(imports.get(other, (module, other)))


def is_module(package, name):
    is_package = importlib.util.find_spec(package).submodule_search_locations
    return is_package and importlib.util.find_spec(f"{package}.{name}")


def find_unread_flags(command):
    nodes = list(find_readers(command))
    strings = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    any_string = "|".join(re.escape(text) for text in strings if re.fullmatch("[a-z0-9-]*", text))
    patterns = [any_string]
    for node in nodes:  # Such as flags[f"append-{name}"].
        if isinstance(node, ast.Subscript) and isinstance(node.slice, ast.JoinedStr):
            parts = [part.value if isinstance(part, ast.Constant) else None for part in node.slice.values]
            patterns.append("".join(re.escape(part) if part else f"({any_string}){{1,2}}" for part in parts))
    names = {flag.name for flag in command.flags + command.shared if flag != JSON_FORMAT}  # It has only one value.
    return {name for name in names if not re.fullmatch("|".join(patterns), name)}


@pytest.mark.parametrize("name", [name for name in COMMANDS if name not in UNCHECKED])
def test_every_flag_is_read(name):
    command = COMMANDS[name]
    ignored = {flag.name for flag in command.shared} if name in WITHOUT_AGENT else set()
    assert find_unread_flags(command) - ignored == {
        flag.name for flag in command.flags if flag.help.startswith(NO_EFFECT)
    }


def test_a_flag_that_only_a_neighbouring_command_reads_is_found():
    command = COMMANDS["kv delete"]
    assert find_unread_flags(command._replace(flags=(*command.flags, Flag("separator", "")))) == {"separator"}
