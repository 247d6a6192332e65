"""All commands, in one package for each family.

The module `table` of a package has the flags and help texts of its commands; help, completion and docs/cli.md are
generated from these. The other modules are imported only when their command runs.
"""

from importlib import import_module

from agent.cli.command import Command

_FAMILIES = (
    "acl",
    "agent",
    "cluster",
    "config",
    "connect",
    "discovery",
    "kubernetes",
    "kv",
    "migrate",
    "namespace",
    "operator",
    "traffic",
    "upgrade",
)

COMMANDS: dict[str, Command] = {}
"""All commands by name, with the absolute names of their modules."""
GROUPS: dict[str, tuple[str, str]] = {}
"""The summary and description of each group of subcommands."""

for _family in _FAMILIES:
    _package = f"{__name__}.{_family}"
    _table = import_module(f"{_package}.table")
    GROUPS |= _table.GROUPS
    for _name, _command in _table.COMMANDS.items():
        _is_relative = _command.module.startswith(".")
        COMMANDS[_name] = _command._replace(module=_package + _command.module) if _is_relative else _command


def list_subcommands(top: str) -> dict[str, str]:
    """Return the subcommands of a group (top-level ones for "") with their summaries; empty if it is not a group."""
    prefix = f"{top} " if top else ""
    summaries: dict[str, str] = {}
    for name in (*GROUPS, *COMMANDS):
        if name.startswith(prefix):
            next_word = name[len(prefix) :].partition(" ")[0]
            full_name = prefix + next_word
            summaries.setdefault(
                next_word, GROUPS[full_name][0] if full_name in GROUPS else COMMANDS[full_name].summary
            )
    return summaries
