"""Formats the help texts of `-h` for a command, a group of commands, or all of them."""

from agent.cli.command import Command, Flag
from eventloop.launcher import ROOT

WIDTH = 78
TOPICS = {
    "Start here": ("demo", "cluster", "ui", "agent", "check"),
    "Services and discovery": ("services", "catalog", "maint", "watch", "event", "exec", "rtt"),
    "Keys and locks": ("kv", "lock"),
    "Service mesh": ("connect", "intention", "explain", "config", "peering", "troubleshoot", "kubernetes"),
    "Troubleshooting": ("stat", "top", "limit", "monitor", "debug"),
    "Access and encryption": ("acl", "login", "logout", "tls", "keygen", "keyring"),
}
"""The topics of the overview with their commands; all other commands are listed under a final topic."""
OTHER_NAMES = {
    **dict.fromkeys(("status", "health", "doctor"), "check"),
    **dict.fromkeys(("log", "logs", "tail"), "monitor"),
    **dict.fromkeys(("stats", "edges", "traffic"), "stat"),
    "nodes": "members",
    "backup": "snapshot",
}
"""What other tools call a command, for suggestions."""
_PLACEHOLDERS = {
    "text": "<string>",
    "int": "<int>",
    "count": "<uint>",
    "duration": "<duration>",
    "list": "<string>",
    "map": "<key=value>",
}


def format_command_help(name: str, command: Command) -> str:
    """Format the help of a command: usage, description, its own flags, shared flags."""
    own_flags = command.flags + tuple(flag for flag in command.shared if flag.name in ("namespace", "partition"))
    http_flags = tuple(flag for flag in command.shared if flag not in own_flags)
    parts = ["lictor", name, "[options]" if own_flags or http_flags else "", command.arguments]
    lines = [f"Usage: {' '.join(part for part in parts if part)}", ""]
    lines += wrap_paragraphs(command.about or f"{command.summary}.")
    for title, group in (("Command Options", own_flags), ("HTTP API Options", http_flags)):
        if group:
            lines += ["", title]
            for flag in sorted(group, key=lambda item: item.name):
                lines += ["", f"  {format_flag(flag)}", *_wrap(describe_flag(flag), "     ")]
    return "\n".join(lines) + "\n"


def format_flag(flag: Flag) -> str:
    """Format a flag's syntax: -keys, -separator=<string>."""
    return f"-{flag.name}" + ("" if flag.kind == "bool" else f"={_PLACEHOLDERS[flag.kind]}")


def describe_flag(flag: Flag) -> str:
    """Return a flag's description, with its default and whether it is repeatable."""
    text = flag.help
    if flag.kind in ("list", "map"):
        text += " Can be repeated."
    elif flag.kind == "bool" and flag.default is not None:
        text += f" The default is {'true' if flag.default else 'false'}."
    elif flag.kind == "duration" and flag.default is not None:
        from model.go.durations import format_duration

        text += f" The default is {format_duration(flag.default)}."
    elif flag.default not in ("", None):
        default_text = f'"{flag.default}"' if flag.kind == "text" else flag.default
        text += f" The default is {default_text}."
    return text


def wrap_paragraphs(text: str) -> list[str]:
    """Wrap a text. Paragraphs that start with spaces, such as examples, are only indented."""
    lines: list[str] = []
    for paragraph in text.strip("\n").split("\n\n"):
        if lines:
            lines.append("")
        if paragraph.startswith(" "):
            lines += [f"  {line}" for line in paragraph.split("\n")]
        else:
            lines += _wrap(paragraph, "  ")
    return lines


def _wrap(text: str, indent: str) -> list[str]:
    import textwrap

    return textwrap.wrap(
        text, WIDTH, initial_indent=indent, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )


def format_group_help(top: str, about: str, subcommands: dict[str, str]) -> str:
    """Format the help of a group: its description, and its subcommands with their summaries."""
    width = max(map(len, subcommands))
    lines = [f"Usage: lictor {top} <subcommand> [options] [args]", "", *wrap_paragraphs(about), "", "Subcommands:", ""]
    lines += [f"    {name:<{width}}    {subcommands[name]}" for name in sorted(subcommands)]
    return "\n".join(lines) + "\n"


def format_overview(summaries: dict[str, str]) -> str:
    """Format the list of all commands and groups, by topic."""
    lines = ["Usage: lictor [--version] [--help] [-autocomplete-(un)install] <command> [args]", ""]
    lines += ["Available commands are:"]
    remaining = dict(sorted(summaries.items()))
    for title, names in TOPICS.items():
        lines += ["", f"  {title}", *(f"    {name:<14} {remaining.pop(name)}" for name in names if name in remaining)]
    lines += ["", "  Servers and operations", *(f"    {name:<14} {summary}" for name, summary in remaining.items())]
    lines += ["", "`lictor help COMMAND` describes a command.", f"The manual is in {ROOT}/docs."]
    return "\n".join(lines) + "\n"
