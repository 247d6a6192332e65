"""The release whose rules apply to the log where releases differ, so that a log keeps its meaning.

Servers of the first release report Consul 1.14.0, later ones 1.16 or higher. While a server of the first release is
registered, the state behaves as in that release: servers of all versions then agree while a cluster is upgraded, and
replaying an old log gives the original state.
"""

from enum import IntEnum


class Release(IntEnum):
    """Releases that differ in what a command does, named for the Consul by whose rules they validate entries."""

    LIKE_CONSUL_1_14 = 1
    """The first release: only services in the mesh have virtual addresses."""
    LIKE_CONSUL_1_16 = 2
    """All later ones: services that configuration entries describe have virtual addresses, too."""


VERSION = "version"
"""The key of a server's version in the metadata of its own service."""
FIRST_VERSION = "1.14.0"
EXACT_BOOLEANS = "exact-booleans"
"""The marker from which a write that only replaces 0 with false, or 1 with true, is a change. Before 0.9 it was not."""
