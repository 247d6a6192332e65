"""How the mesh's logic finds configuration entries, wherever they are kept."""

from collections.abc import Callable
from typing import Any

from model.names import EntryKey

Lookup = Callable[[str, str], Any]
"""Returns the entry with a kind and a name, or None."""


def bind_lookup(find: Callable[[EntryKey], Any]) -> Lookup:
    """Return the lookup in a collection of entries. It completes the keys, so its callers know only kinds and names."""
    return lambda kind, name: find(EntryKey(kind, name))
