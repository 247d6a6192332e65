"""Marks the route tables whose rules the version of Envoy's listener may not record.

While Envoy rejects a listener, its routes still get new rights, and a substitute records those in the listener's
version. A large listener from before a reconnect has no substitute. So the versions of its tables say that they admit
more than it knows, and if such a table changes during the next reconnect, that counts as taking a right away.
"""

import functools
from collections.abc import Mapping

from mesh.envoy.resource import Resource, with_version

_MARK = "+"


@functools.lru_cache(64)
def mark_table(table: Resource) -> Resource:
    """Return a route table with the mark in its version."""
    return with_version(table, table.version + _MARK)


def find_marked(versions: Mapping[str, str]) -> dict[str, str]:
    """Return the versions that have the mark, without it."""
    return {name: version.removesuffix(_MARK) for name, version in versions.items() if version.endswith(_MARK)}
