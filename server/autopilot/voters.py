"""Decides which servers vote, as pure functions: one in each redundancy zone, and those of the newest version.

A server without a zone is a zone of its own, so without any tags every server that has been healthy for long enough
votes. No state is kept between rounds: a new leader continues from whatever its predecessor has done.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from model.go.durations import SECOND
from model.structs.operator import AutopilotConfig
from server.autopilot.rules import Observation, quorum

MIN_VOTERS = 3
"""Fewer voters tolerate no failure, so standbys make up for missing zones."""
_VERSION = re.compile(r"v?(\d{1,18}(?:\.\d{1,18})*)(?:-([^+]+))?(?:\+.*)?", re.ASCII)


class Plan(NamedTuple):
    """The IDs of the servers that should vote, and the state of an upgrade; see `model.structs.operator`."""

    voters: frozenset[str]
    upgrade_status: str = "idle"
    target_version: str = ""
    upgraded: frozenset[str] = frozenset()
    """The servers that have the target version."""


class _Candidate(NamedTuple):
    """A server that votes, or could. It is `usable` unless it is a voter that is lost."""

    id: str
    zone: tuple[str, str]
    votes: bool
    usable: bool


def version_order(text: str) -> tuple[tuple[int, ...], bool, str]:
    """Return a key that sorts versions such as `1.10.0` and `v2.0.0-rc1`; anything else sorts as the oldest."""
    match = _VERSION.fullmatch(text)
    if match is None:
        return (), False, ""
    numbers = [int(number) for number in match[1].split(".")]
    return (*numbers, *[0] * (3 - len(numbers))), match[2] is None, match[2] or ""


def plan_voters(observations: Sequence[Observation], config: AutopilotConfig, leader_id: str, now: float) -> Plan:
    """Return which servers should vote. Only stable ones are added; a lost voter is only removed if it is replaced."""
    candidates = _find_candidates(observations, config, leader_id, now)
    floor = max(MIN_VOTERS, config.min_quorum)
    if not config.upgrade_version_tag:
        return Plan(_choose(candidates, floor))
    eligible = [observation for observation in observations if not observation.member.read_replica]
    versions = (observation.member.upgrade_version for observation in eligible if observation.absent_since is None)
    target = max(versions, key=version_order, default="")
    upgraded = frozenset(
        observation.server.id
        for observation in observations
        if version_order(observation.member.upgrade_version) == version_order(target)
    )
    if config.disable_upgrade_migration:
        return Plan(_choose(candidates, floor), "disabled", target, upgraded)
    if len(upgraded) == len(observations):
        return Plan(_choose(candidates, floor), "idle", target, upgraded)

    new = [candidate for candidate in candidates if candidate.id in upgraded]
    old_voters = [candidate for candidate in candidates if candidate.id not in upgraded and candidate.votes]
    # A single server is replaced by a single one.
    if not _can_take_over(new, old_voters, floor if len(eligible) > 2 else 1):
        waiting = [candidate for candidate in new if not candidate.votes]
        voters = _choose([candidate for candidate in candidates if candidate not in waiting], floor, waiting)
        return Plan(voters, "await-new-voters", target, upgraded)
    voters = _choose(new, floor)
    if any(candidate.id in voters and not candidate.votes for candidate in new):
        status = "promoting"
    elif old_voters:
        status = "leader-transfer" if [voter.id for voter in old_voters] == [leader_id] else "demoting"
    else:
        status = "await-new-servers" if 2 * len(upgraded) < len(observations) else "await-server-removal"
    return Plan(voters, status, target, upgraded)


def _find_candidates(
    observations: Iterable[Observation], config: AutopilotConfig, leader_id: str, now: float
) -> list[_Candidate]:
    """Return the voters and the stable non-voters, the preferred voters first."""
    candidates = []
    for observation in sorted(
        observations, key=lambda row: (row.server.id != leader_id, not row.server.voter, not row.healthy, row.server.id)
    ):
        server, member = observation.server, observation.member
        is_settled = now - observation.stable_since >= config.server_stabilization_time / SECOND
        if server.voter:
            # One late heartbeat does not cost a voter its vote.
            is_lost = not observation.healthy and (is_settled or member.status == "failed")
            usable = server.id == leader_id or not is_lost
        else:
            usable = observation.healthy and is_settled and not member.read_replica
        if server.voter or usable:
            zone = (member.zone, "" if member.zone else server.id)
            candidates.append(_Candidate(server.id, zone, server.voter, usable))
    return candidates


def _can_take_over(new: Iterable[_Candidate], old_voters: Sequence[_Candidate], floor: int) -> bool:
    """Return whether the new version has as many servers, in as many zones, as the voters that it replaces."""
    usable = [candidate for candidate in new if candidate.usable]
    has_zones = len({candidate.zone for candidate in usable}) >= len({voter.zone for voter in old_voters})
    return has_zones and len(usable) >= floor


def _choose(candidates: Sequence[_Candidate], floor: int, reserve: Sequence[_Candidate] = ()) -> frozenset[str]:
    """Return one server of each zone, and more up to an odd number. The `reserve` only replaces lost voters."""
    size = max(floor, len({candidate.zone for candidate in candidates})) | 1
    spare = [candidate for candidate in candidates if candidate.usable]
    chosen: list[_Candidate] = []
    by_zone: Counter[tuple[str, str]] = Counter()
    while spare and len(chosen) < size:
        best = min(spare, key=lambda candidate: by_zone[candidate.zone])
        spare.remove(best)
        chosen.append(best)
        by_zone[best.zone] += 1
    lost = [candidate for candidate in candidates if not candidate.usable]
    chosen += [*reserve[: len(lost)], *lost[len(reserve) :]][: size - len(chosen)]
    return frozenset(candidate.id for candidate in chosen)


def order_changes(observations: Sequence[Observation], planned: frozenset[str], leader_id: str) -> list[Observation]:
    """Return the servers whose vote has to change, in a safe order; the leader comes last.

    Promotions come first, so that there are never too few voters. But adding to an odd number of voters raises the
    quorum, which would then depend on the new voter alone, so a failed voter that is being replaced is demoted first.
    """
    voters = [row for row in observations if row.server.voter]
    promotions = [row for row in observations if not row.server.voter and row.server.id in planned]
    demotions = [row for row in voters if row.server.id not in planned]
    failed = [row for row in demotions if not row.healthy and row.server.id != leader_id]
    count, healthy = len(voters), sum(row.healthy for row in voters)
    changes = []
    for promotion in promotions:
        if count % 2 and failed and healthy >= quorum(count - 1):
            changes.append(failed.pop())
            count -= 1
        changes.append(promotion)
        count, healthy = count + 1, healthy + 1
    remaining = [row for row in demotions if row not in changes]
    return changes + sorted(remaining, key=lambda row: (row.server.id == leader_id, row.healthy))
