"""How the mesh's logic finds configuration entries, wherever they are kept."""

from collections.abc import Callable
from typing import Any, Protocol

from model.names import EntryKey


class Lookup(Protocol):
    """Finds entries."""

    def __call__(self, kind: str, name: str, namespace: str = "", /) -> Any:
        """Return the entry with a kind and a name in a namespace (in stored form), or None."""


def bind_lookup(find: Callable[[EntryKey], Any]) -> Lookup:
    """Return the lookup in a collection of entries by key."""
    return lambda kind, name, namespace="": find(EntryKey(kind, name, namespace))
