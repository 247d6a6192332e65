"""Shell completion.

A shell runs `lictor` with the line in COMP_LINE and the cursor's position in COMP_POINT, like `complete -C` of bash;
each line of the output is one suggestion. These come from the table of commands. Names in the cluster (keys, services,
nodes …) are queried with the line's own -http-addr, -token and -namespace, and a short timeout. They can be arbitrary
strings, so shell metacharacters are escaped.
"""

import os
import shlex
import string
from collections.abc import Callable, Iterable
from typing import Any

from agent.cli.command import Command, Flag
from agent.cli.commands import COMMANDS, GROUPS, list_subcommands
from agent.cli.flags import Flags, default_values
from agent.cli.run import HELP_FLAGS, find_command
from model.go.booleans import FALSE, TRUE

REQUEST_TIMEOUT = 0.5
"""Timeout for a request to the agent, in seconds."""
MAX_SUGGESTIONS = 500
"""The maximum number of suggestions."""
RAW_VARIABLE = "LICTOR_COMPLETE_RAW"
"""The environment variable set by shells that escape suggestions themselves."""
_UNESCAPED = frozenset(string.ascii_letters + string.digits + "_./-:=@%+,~")


def print_suggestions(words: list[str]) -> int:
    """Print suggestions for the end of COMP_LINE; words[1], if present, is the part that the shell replaces."""
    line = os.environ.get("COMP_LINE", "")
    point = os.environ.get("COMP_POINT", "")
    if point.isdigit():
        # COMP_POINT is a byte offset.
        line = os.fsencode(line)[: int(point)].decode("utf-8", "surrogateescape")
    line_words = split_line(line)
    if len(line_words) < 2:
        return 0
    current = line_words[-1]
    replaced_part = words[1] if len(words) > 1 else current
    # Some shells split words at `=` and `:`, and replace only the last part.
    kept_length = len(current) - len(replaced_part) if replaced_part and current.endswith(replaced_part) else 0
    if not replaced_part and current.endswith(("=", ":")):
        kept_length = len(current)
    for word in sorted(set(find_suggestions(line_words[1:-1], current)))[:MAX_SUGGESTIONS]:
        suggestion = escape_word(word[kept_length:])
        if suggestion:
            print(suggestion)
    return 0


def split_line(line: str) -> list[str]:
    """Split a line into words; the last is the word at the cursor (possibly empty). Quotes may be unclosed."""
    for closing in ("", '"', "'"):
        lexer = shlex.shlex(line + closing, posix=True, punctuation_chars=False)
        lexer.whitespace_split, lexer.commenters = True, ""
        try:
            words = list(lexer)
        except ValueError:
            continue
        return [*words, ""] if not closing and (not line or line[-1].isspace()) else words
    return []


def escape_word(word: str) -> str:
    """Escape a word for the shell; returns "" if that is impossible."""
    if not word.isprintable():
        return ""
    if os.environ.get(RAW_VARIABLE):
        return word
    return "".join(
        character if character in _UNESCAPED or ord(character) > 127 else f"\\{character}" for character in word
    )


def find_suggestions(previous_words: list[str], current: str) -> Iterable[str]:
    """Return the words that may follow the previous ones at the cursor."""
    name, remaining_words = find_command(previous_words)
    if name not in COMMANDS:
        subcommand_names = (
            list_subcommands(name) if not remaining_words and (name in GROUPS or not previous_words) else {}
        )
        extra = () if name or previous_words else ("-help", "-version")
        return [
            word for word in (*subcommand_names, *extra) if word.startswith(current) and (current or word[0] != "-")
        ]
    command = COMMANDS[name]
    flags, arguments, pending = parse_partial(command, remaining_words)
    if pending is not None:
        return complete_value(pending.names or _default_hint(pending), current, flags)
    if arguments is None and current.startswith("-"):
        stem, equals, text = current.partition("=")
        flag = list_flags(command).get(stem.lstrip("-"))
        if equals:
            found_values = complete_value(flag.names or _default_hint(flag), text, flags) if flag is not None else ()
            return [f"{stem}={item}" for item in found_values]
        dashes = "--" if stem.startswith("--") else "-"
        return [dashes + item for item in (*list_flags(command), "help") if (dashes + item).startswith(current)]
    position = len(arguments or ())
    hints = command.names
    return complete_value(hints[min(position, len(hints) - 1)] if hints else "", current, flags)


def list_flags(command: Command) -> dict[str, Flag]:
    """Return all flags of a command by name; those of `agent` are in a separate table."""
    if command.raw:
        from agent.config.keys import FLAGS

        kinds = {"config-dir": "file", "config-file": "file", "data-dir": "file", "log-file": "file", "dev": "bool"}
        names = (*FLAGS, "config-dir", "config-file", "config-format", "dev")
        kind_of = {name: row[1] for name, row in FLAGS.items()} | {"dev": "bool"}
        return {
            flag_name: Flag(flag_name, "", kind_of.get(flag_name, "text"), names=kinds.get(flag_name, ""))
            for flag_name in sorted(names)
        }
    return {flag.name: flag for flag in command.flags + command.shared}


def _default_hint(flag: Flag) -> str:
    return "|true|false|" if flag.kind == "bool" else ""


def parse_partial(command: Command, words: list[str]) -> tuple[Flags, list[str] | None, Flag | None]:
    """Parse the words before the cursor: flags, arguments if there are any, and a flag that still needs its value."""
    flags_by_name = list_flags(command)
    parsed = Flags(default_values(tuple(flags_by_name.values())), [], words)
    remaining_words = list(words)
    while remaining_words:
        word = remaining_words.pop(0)
        if not word.startswith("-") or word == "-":
            return parsed, [word, *remaining_words], None
        if word == "--":
            return parsed, remaining_words, None
        name, equals, value = word.lstrip("-").partition("=")
        flag = flags_by_name.get(name)
        if flag is None or word in HELP_FLAGS:
            continue
        if flag.kind == "bool":
            parsed.values[name] = not equals or value in TRUE or value not in FALSE
            continue
        if not equals:
            if not remaining_words:
                return parsed, None, flag
            value = remaining_words.pop(0)
        if flag.kind == "text":
            parsed.values[name] = value
    return parsed, None, None


def complete_value(hint: str, current: str, flags: Flags) -> list[str]:
    """Return the values for a hint that start with the current word."""
    if hint.startswith("|"):
        return [word for word in hint.split("|") if word and word.startswith(current)]
    if hint in ("file", "command"):
        return complete_path(current)
    if hint == "data":
        return [f"@{path}" for path in complete_path(current[1:])] if current.startswith("@") else []
    fetch_names = NAMES.get(hint)
    if fetch_names is None:
        return []
    from agent.cli.client import create_client
    from agent.cli.errors import CommandError
    from http_client.api.protocol import ApiError

    try:
        names = fetch_names(create_client(flags, timeout=REQUEST_TIMEOUT), current, flags)
    except (ApiError, CommandError, TypeError, KeyError, AttributeError, ValueError):
        return []
    return [name for name in names if name.startswith(current)]


def complete_path(current: str) -> list[str]:
    """Return the paths that start with the current word; directories end with a slash."""
    directory, slash, prefix = current.rpartition("/")
    try:
        with os.scandir(os.path.expanduser(directory + slash) or ".") as directory_entries:
            return [
                directory + slash + directory_entry.name + ("/" if directory_entry.is_dir() else "")
                for directory_entry in directory_entries
                if directory_entry.name.startswith(prefix) and (prefix or not directory_entry.name.startswith("."))
            ]
    except (OSError, ValueError):
        return []


# Names in the cluster


def _fetch_keys(api: Any, current: str, flags: Flags) -> list[str]:
    # Up to the next slash, so that keys complete like paths.
    parent = current.rpartition("/")[0]
    prefix = f"{parent}/" if parent else ""
    return list(api.get(f"/v1/kv/{prefix}", keys=True, separator="/") or ())


def _fetch_services(api: Any, current: str, flags: Flags) -> list[str]:
    return list(api.get("/v1/catalog/services"))


def _fetch_service_ids(api: Any, current: str, flags: Flags) -> list[str]:
    return list(api.get("/v1/agent/services"))


def _fetch_nodes(api: Any, current: str, flags: Flags) -> list[str]:
    return [row["Node"] for row in api.get("/v1/catalog/nodes")]


def _fetch_members(api: Any, current: str, flags: Flags) -> list[str]:
    return [row["Name"] for row in api.get("/v1/agent/members")]


def _fetch_datacenters(api: Any, current: str, flags: Flags) -> list[str]:
    return list(api.get("/v1/catalog/datacenters"))


def _fetch_events(api: Any, current: str, flags: Flags) -> list[str]:
    return [row["Name"] for row in api.get("/v1/event/list")]


def _fetch_entries(api: Any, current: str, flags: Flags) -> list[str]:
    rows = api.get(f"/v1/config/{flags['kind']}") if flags.values.get("kind") else ()
    return [row.get("Name") or "mesh" for row in rows or ()]


def _fetch_peers(api: Any, current: str, flags: Flags) -> list[str]:
    return [row["Name"] for row in api.get("/v1/peerings") or ()]


def _fetch_namespaces(api: Any, current: str, flags: Flags) -> list[str]:
    return [row["Name"] for row in api.within("").get("/v1/namespaces") if not row.get("DeletedAt")]


def _fetch_field(path: str, field: str) -> Callable[[Any, str, Flags], list[str]]:
    """Create a function that returns one field of the rows of a list."""
    return lambda api, current, flags: [row[field] for row in api.get(path) or ()]


NAMES: dict[str, Callable[[Any, str, Flags], list[str]]] = {
    "accessor-id": _fetch_field("/v1/acl/tokens", "AccessorID"),
    "auth-method": _fetch_field("/v1/acl/auth-methods", "Name"),
    "datacenter": _fetch_datacenters,
    "entry": _fetch_entries,
    "event": _fetch_events,
    "key": _fetch_keys,
    "member": _fetch_members,
    "namespace": _fetch_namespaces,
    "node": _fetch_nodes,
    "peer": _fetch_peers,
    "policy": _fetch_field("/v1/acl/policies", "Name"),
    "policy-id": _fetch_field("/v1/acl/policies", "ID"),
    "role": _fetch_field("/v1/acl/roles", "Name"),
    "role-id": _fetch_field("/v1/acl/roles", "ID"),
    "rule-id": _fetch_field("/v1/acl/binding-rules", "ID"),
    "service": _fetch_services,
    "service-id": _fetch_service_ids,
    "templated-policy": lambda api, current, flags: list(api.get("/v1/acl/templated-policies")),
}
"""The functions that query each kind of name."""


def completion(flags: Flags) -> int:
    """Print the completion script of a shell."""
    from agent.cli.output import fail
    from agent.cli.shell_completion import SCRIPTS

    if len(flags.arguments) != 1 or flags.arguments[0] not in SCRIPTS:
        return fail(f"Specify a shell: {', '.join(SCRIPTS)}")
    print(SCRIPTS[flags.arguments[0]], end="")
    return 0
