"""Generates the manual pages from the table of commands: `python -m agent.cli.manual DIRECTORY`.

`lictor.1` is the overview; each top-level command and group has its own page, which `man lictor kv` finds. Packages
generate them at build time.
"""

import re
import sys
from pathlib import Path

from agent.cli.command import CLIENT, HTTP_FLAGS, Flag
from agent.cli.commands import COMMANDS, GROUPS, list_subcommands
from agent.cli.commands.agent.start import describe_agent
from agent.cli.help import describe_flag, format_flag
from agent.cli.reference import ENVIRONMENT, EXIT_CODES
from agent.config.version import CONSUL_VERSION, VERSION
from model.durable_files import make_directory

_ABOUT = f"""
lictor replaces Consul {CONSUL_VERSION}: an agent runs on every host, and three or five of them are servers. They find
services, check their health, store keys, and let services call each other with mutual TLS. Commands use the agent on
this host unless -http-addr specifies another.

Flags are written as -flag=value, -flag value or --flag=value. -flag=false turns a switch off, and -- ends the
flags. Durations look like 300ms, 1.5h or 2m30s.
"""
_FILES = {
    "/etc/lictor.d": "Configuration files (.hcl, .json) of the agent that Debian's package runs.",
    "/var/lib/lictor": "Data of that agent: its ID, its services and, on a server, the cluster's state.",
    "docs/": "The manual, to which these pages refer. `lictor -h` prints its directory.",
}


def generate_pages() -> dict[str, str]:
    """Return all pages by file name."""
    tops = list_subcommands("")
    return {"lictor.1": _compose_overview(tops)} | {f"lictor-{top}.1": _compose_page(top, tops[top]) for top in tops}


def _compose_overview(tops: dict[str, str]) -> str:
    parts = [_format_head("lictor", "a drop-in Consul with a service mesh")]
    parts += [_format_section("SYNOPSIS"), r"\fBlictor\fR [\-\-version] [\-\-help] \fICOMMAND\fR [\fIARGUMENTS\fR]"]
    parts += [_format_section("DESCRIPTION"), _format_paragraphs(_ABOUT)]
    parts += [
        _format_section("COMMANDS"),
        _format_terms({f"**lictor-{name}**(1)": tops[name] for name in sorted(tops)}),
    ]
    parts += [_format_section("SHARED OPTIONS"), _format_flags(HTTP_FLAGS)]
    parts += [_format_section("EXIT STATUS"), _format_terms(EXIT_CODES)]
    parts += [_format_section("ENVIRONMENT"), _format_terms(ENVIRONMENT), ".PP", "Flags override the environment."]
    parts += [_format_section("FILES"), _format_terms(_FILES)]
    return _join_parts(parts)


def _compose_page(top: str, summary: str) -> str:
    parts = [_format_head(f"lictor-{top}", summary)]
    names = [name for name in sorted(COMMANDS) if name == top or name.startswith(f"{top} ")]
    parts += [_format_section("SYNOPSIS"), "\n.br\n".join(_format_usage(name) for name in names)]
    parts += [_format_section("DESCRIPTION")]
    if top in GROUPS:
        parts += [_format_paragraphs(GROUPS[top][1])]
    for name in names:
        command = describe_agent() if name == "agent" else COMMANDS[name]
        if name != top:
            parts += [f'.SS "lictor {_escape(name)}"']
        parts += [_format_paragraphs(command.about or f"{command.summary}.")]
        if command.flags:
            parts += [_format_flags(command.flags)]
        if command.shared:
            further_flags = "".join(
                f", \\fB{_escape('-' + flag.name)}\\fR" for flag in command.shared if flag not in CLIENT
            )
            parts += [
                ".PP",
                rf"It also takes the flags for connecting to an agent{further_flags}; see \fBlictor\fR(1).",
            ]
    parts += [_format_section("SEE ALSO"), r"\fBlictor\fR(1)"]
    return _join_parts(parts)


def _join_parts(parts: list[str]) -> str:
    """Join the parts of a page, without the macro before a section's first paragraph."""
    return re.sub(r"^(\.S[HS] .*\n)\.PP\n", r"\1", "\n".join(parts) + "\n", flags=re.MULTILINE)


def _format_usage(name: str) -> str:
    arguments = describe_agent().arguments if name == "agent" else COMMANDS[name].arguments
    return rf"\fBlictor {_escape(name)}\fR [\fIoptions\fR] {_escape(arguments)}".rstrip()


def _format_head(name: str, summary: str) -> str:
    title = f'.TH "{name.upper()}" "1" "" "lictor {VERSION}" "lictor"'
    return "\n".join([title, ".nh", ".ad l", _format_section("NAME"), f"{_escape(name)} \\- {_escape(summary)}"])


def _format_section(title: str) -> str:
    return f".SH {title}"


def _format_flags(flags: tuple[Flag, ...]) -> str:
    return _format_terms(
        {f"`{format_flag(flag)}`": describe_flag(flag) for flag in sorted(flags, key=lambda flag: flag.name)}
    )


def _format_terms(rows: dict[str, str]) -> str:
    return "\n".join(f".TP\n{_format_markup(name)}\n{_format_markup(text)}" for name, text in rows.items())


def _format_paragraphs(text: str) -> str:
    """Format paragraphs; those that start with spaces, such as examples, are kept verbatim."""
    parts = []
    for paragraph in text.strip("\n").split("\n\n"):
        if paragraph.startswith(" "):
            lines = "\n".join(_escape(line.removeprefix("    ")) for line in paragraph.split("\n"))
            parts.append(f".PP\n.RS 4\n.nf\n{lines}\n.fi\n.RE")
        else:
            parts.append(f".PP\n{_format_markup(' '.join(paragraph.split()))}")
    return "\n".join(parts)


def _format_markup(text: str) -> str:
    """Format text with bold parts, which are in backquotes or double asterisks."""
    return re.sub(r"`([^`]+)`|\*\*([^*]+)\*\*", lambda match: rf"\fB{match[1] or match[2]}\fR", _escape(text))


def _escape(text: str) -> str:
    """Escape text for troff, so that hyphens can be copied and no line starts with a request."""
    escaped = text.replace("\\", r"\e").replace("-", r"\-")
    escaped = re.sub(r"[^\x00-\x7f]", lambda match: f"\\[u{ord(match[0]):04X}]", escaped)
    return re.sub(r"^(?=[.'])", r"\\&", escaped, flags=re.MULTILINE)


def main() -> int:
    """Write all pages into a directory."""
    if len(sys.argv) != 2:
        print("usage: python -m agent.cli.manual DIRECTORY", file=sys.stderr)
        return 2
    directory = Path(sys.argv[1])
    make_directory(directory)
    for name, text in generate_pages().items():
        (directory / name).write_text(text)
    return 0


if __name__ == "__main__":
    sys.exit(main())
