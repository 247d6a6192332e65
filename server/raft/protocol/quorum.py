"""Majorities, plain and joint.

Pure functions. An empty half agrees with everything: a joint quorum with an empty outgoing half is the plain one.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Mapping
from typing import Final, TypeVar

Measure = TypeVar("Measure", int, float)

UNLIMITED: Final = 2**63 - 1
"""The index that an empty set of voters has agreed on."""


class Outcome(enum.Enum):
    """The state of an election."""

    WON = "won"
    LOST = "lost"
    PENDING = "pending"


def majority(size: int) -> int:
    """Return how many of `size` voters are a majority."""
    return size // 2 + 1


def majority_value(voters: Collection[str], value_of: Callable[[str], Measure], unlimited: Measure) -> Measure:
    """Return the highest value that a majority of the voters has reached; `unlimited` without voters."""
    if not voters:
        return unlimited
    values = sorted([value_of(voter) for voter in voters])
    return values[len(values) - majority(len(values))]


def joint_value(
    voters: Collection[str], outgoing: Collection[str], value_of: Callable[[str], Measure], unlimited: Measure
) -> Measure:
    """Return the highest value that a majority of both halves has reached."""
    value = majority_value(voters, value_of, unlimited)
    if not outgoing:
        return value
    return min(value, majority_value(outgoing, value_of, unlimited))


def majority_vote(voters: Collection[str], votes: Mapping[str, bool]) -> Outcome:
    """Return the state of an election among `voters`, given the votes known so far (True: granted)."""
    if not voters:
        return Outcome.WON
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    needed = majority(len(voters))
    if granted >= needed:
        return Outcome.WON
    if len(voters) - refused < needed:
        return Outcome.LOST
    return Outcome.PENDING


def joint_vote(voters: Collection[str], outgoing: Collection[str], votes: Mapping[str, bool]) -> Outcome:
    """Return the state of an election that both halves must win."""
    first = majority_vote(voters, votes)
    second = majority_vote(outgoing, votes)
    if first is second:
        return first
    if Outcome.LOST in (first, second):
        return Outcome.LOST
    return Outcome.PENDING
