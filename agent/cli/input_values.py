"""Reads text that a flag or argument gives directly, in a file, or on standard input."""

import sys
from pathlib import Path

from agent.cli.errors import CommandError
from model.go.errors import go_text
from model.parsers.config_json import decode_text

MAX_INPUT = 8 << 20
"""Maximum size of a file or of standard input, in bytes."""


def read_value(value: str, description: str) -> str:
    """Return a value that may be in a file (`@path`) or on standard input (`-`). Raises CommandError."""
    try:
        if value == "-":
            raw = sys.stdin.buffer.read(MAX_INPUT + 1)
        elif value.startswith("@"):
            with Path(value[1:]).open("rb") as file:
                raw = file.read(MAX_INPUT + 1)
        else:
            return value
        if len(raw) > MAX_INPUT:
            raise CommandError(f"Error loading {description}: it is larger than {MAX_INPUT >> 20} MiB")
        return decode_text(raw)
    except (OSError, ValueError) as error:
        raise CommandError(f"Error loading {description}: {go_text(error)}") from None
