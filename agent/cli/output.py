"""What commands write and ask: columns, JSON, errors, raw bytes and confirmations."""

import os
import sys

from agent.cli.style import paint
from agent.cli.terminal import printable, visible_length

WIDE_GAP = 6
"""The spaces between the columns of some of Consul's tables."""


def format_columns(rows: list[list[str]], gap: int = 2) -> list[str]:
    """Align rows in columns, separated by `gap` spaces. Control characters in the cells are escaped."""
    rows = [list(map(printable, row)) for row in rows]
    widths = [
        max(visible_length(row[i]) for row in rows if i < len(row)) for i in range(max(map(len, rows), default=0))
    ]
    return [(" " * gap).join(map(_pad, row, widths)).rstrip() for row in rows]


def _pad(cell: str, width: int) -> str:
    return cell + " " * (width - visible_length(cell))


def print_table(rows: list[list[str]]) -> None:
    """Print rows in columns; the first row has their titles."""
    titles, *lines = format_columns(rows)
    print("\n".join([paint(titles, "bold"), *lines]))


def print_json(document: object) -> int:
    """Print the output for -format=json; returns exit code 0."""
    import json

    print(json.dumps(document, indent=4, ensure_ascii=False))
    return 0


def format_go_json(document: object, indent: int | str | None = None) -> str:
    """Format JSON with Go's escapes, so that a stored output of Consul compares as equal."""
    import json

    from model.go.text import escape_json

    return escape_json(
        json.dumps(document, indent=indent, separators=(",", ":") if indent is None else None, ensure_ascii=False)
    )


def fail(text: str) -> int:
    """Print an error to standard error; returns exit code 1."""
    first_line, line_break, rest = text.partition("\n")
    print(paint(first_line, "red", sys.stderr) + line_break + rest, file=sys.stderr)
    return 1


def is_interactive() -> bool:
    """Return whether a person typed this command into a shell, and can answer a question.

    A script may have a terminal too, but only an interactive shell starts a process group for each command.
    """
    return sys.stdin.isatty() and sys.stdout.isatty() and os.getpid() == os.getpgrp() != os.getsid(0)


def confirm(word: str) -> bool:
    """Ask the user to type a word before an irreversible action; returns whether they did."""
    if not sys.stdin.isatty():
        print("This is not a terminal: use -yes to confirm.")
        return False
    print(f"Type '{word}' to continue: ", end="", flush=True)
    return sys.stdin.readline().strip() == word


def write_bytes(*parts: bytes) -> None:
    """Write bytes to standard output, after everything printed before."""
    sys.stdout.flush()
    for part in parts:
        sys.stdout.buffer.write(part)
    sys.stdout.buffer.flush()
