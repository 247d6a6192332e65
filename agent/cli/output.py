"""What commands write and ask: columns, errors, raw bytes and confirmations."""

import sys

from agent.cli.terminal import printable, visible_length


def format_columns(rows: list[list[str]]) -> list[str]:
    """Align rows in columns, separated by two spaces. Control characters in the cells are escaped."""
    rows = [list(map(printable, row)) for row in rows]
    widths = [
        max(visible_length(row[i]) for row in rows if i < len(row)) for i in range(max(map(len, rows), default=0))
    ]
    return ["  ".join(map(_pad, row, widths)).rstrip() for row in rows]


def _pad(cell: str, width: int) -> str:
    return cell + " " * (width - visible_length(cell))


def fail(text: str) -> int:
    """Print an error to standard error; returns exit code 1."""
    print(text, file=sys.stderr)
    return 1


def confirm(word: str) -> bool:
    """Ask the user to type a word before an irreversible action; returns whether they did."""
    if not sys.stdin.isatty():
        print("This is not a terminal: use -yes to confirm.")
        return False
    return input(f"Type '{word}' to continue: ").strip() == word


def write_bytes(*parts: bytes) -> None:
    """Write bytes to standard output, after everything printed before."""
    sys.stdout.flush()
    for part in parts:
        sys.stdout.buffer.write(part)
    sys.stdout.buffer.flush()
