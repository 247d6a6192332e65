"""The error that ends a command, with exit code 1."""


class CommandError(Exception):
    """An error whose text is printed unchanged."""
