"""Adds the service and the address to a bind error."""

from collections.abc import Iterator
from contextlib import contextmanager


class CannotOpen(OSError):
    """A port cannot be opened, for the reason in `errno`.

    Attributes:
    what: the service that was to listen there.
    where: the address with the port.
    """

    def __init__(self, error: OSError, what: str, where: str) -> None:
        super().__init__(error.errno, error.strerror)
        self.what = what
        self.where = where


@contextmanager
def opening(what: str, host: str, port: int) -> Iterator[None]:
    """Convert an OSError of the block to CannotOpen."""
    try:
        yield
    except OSError as error:
        raise CannotOpen(error, what, f"[{host}]:{port}" if ":" in host else f"{host}:{port}") from error
