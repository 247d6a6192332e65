"""The error that ends a command with exit code 1, and the exit code for a command that does not exist."""

UNKNOWN_COMMAND = 127


class CommandError(Exception):
    """An error whose text is printed unchanged."""
