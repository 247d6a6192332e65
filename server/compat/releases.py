"""The release whose rules apply to the log where releases differ, so that a log keeps its meaning.

The first release calls its servers Consul 1.14.0, later ones 1.16 or more. While one of the first is registered, the
state behaves as it does there: servers of all versions then agree while a cluster is upgraded, and replaying an
old log gives the same state as then.
"""

from enum import IntEnum


class Release(IntEnum):
    """Releases that differ in what a command does."""

    FIRST = 1
    """69b4e61. Only services in the mesh have virtual addresses; entries are judged by the rules of Consul 1.14."""
    SECOND = 2
    """e5ce09d. Services that configuration entries describe have addresses, too; the rules are those of Consul 1.16."""


SERVERS = "consul"
"""The name of the servers' own service."""
VERSION = "version"
"""The key of the server's version in the metadata of its instances."""
FIRST_VERSION = "1.14.0"
