"""Checks that members with different protocol versions are compatible.

A version vector is: protocol minimum, maximum, current; then the same of serf's protocol ("delegate").
"""

from collections.abc import Sequence
from typing import NamedTuple


class MemberVersions(NamedTuple):
    """The protocol versions of a member; the bounds are ignored unless it is alive."""

    name: str
    versions: bytes
    alive: bool


def find_incompatibility(members: Sequence[MemberVersions]) -> str:
    """Return why these members are incompatible; "" when they are not. Vectors have six bytes, or none if unknown.

    Each current version has to be within the bounds of all live members, even for members that are gone.
    """
    for offset, protocol in ((0, "protocol version"), (3, "delegate protocol version")):
        bounds = [member.versions[offset : offset + 2] for member in members if member.alive and member.versions]
        if not bounds:
            continue
        minimum, maximum = max(bound[0] for bound in bounds), min(bound[1] for bound in bounds)
        for member in members:
            current = member.versions[offset + 2] if member.versions else 0
            if not minimum <= current <= maximum:
                return f"Node '{member.name}' {protocol} ({current}) is incompatible: [{minimum}, {maximum}]"
    return ""
