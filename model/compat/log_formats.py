"""The formats of the Raft log. A server advertises the newest one that it supports in a gossip tag."""

from enum import IntEnum


class LogFormat(IntEnum):
    """A format, named for the release that introduced it. Add one for anything that older servers would drop.

    `model.compat.newer_fields` lists the fields of each format. What a server advertises stays a plain number, since it
    may be newer than all of these.
    """

    RELEASE_0_1 = 1
    """Also what Consul's servers before 1.17 count as."""
    RELEASE_0_2 = 2
    """Templated policies, binding rules for policies, and the kind `file-system-certificate`."""
    RELEASE_0_3 = 3
    """Feature gates."""
    RELEASE_0_4 = 4
    """Checks of the type `session`, and the kind `rate-limit`."""
    RELEASE_0_5 = 5
    """Keys with a time to live, the history of keys, `JudgedAt` of locks, and the call behind reads at followers."""
    RELEASE_0_7 = 6
    """Namespaces, and documents with denials that an older leader would recompile into weaker rules."""
    RELEASE_0_8 = 7
    """The fields that `model.compat.newer_fields` lists for it."""
    RELEASE_0_9 = 8
    """Operators and literals in the templates of prepared queries, and the marker `exact-booleans`."""


CURRENT_FORMAT = max(LogFormat)
USED_PREFIX = "lictor-format/"
"""With a format's number, a slash and the name of a feature: the system metadata that says that it has been used.

Its value is the release. Servers of 0.9 and later stop at such a row if they lack the format.
"""


def name_release(log_format: LogFormat) -> str:
    """Return the release that has introduced a format, such as 0.9."""
    return log_format.name.removeprefix("RELEASE_").replace("_", ".")


def describe_newer_data(what: str, release: str) -> str:
    """Return why data are refused."""
    return (
        f"the data need lictor {release[:20]} or later, because they have had {what[:200]}, which this release would "
        "damage. Nothing was changed. Install that release again, or return with a snapshot from before the upgrade"
    )
