"""Estimates how long system tests take, chooses those that fit a budget, and divides all of them into parts."""

import hashlib
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from enum import Enum

from tests.support.runner.areas import find_changed_folders, select_within
from tests.support.runner.records import UNRECORDED, Record

CORES, WORKERS = 2, 4
"""The machine for which durations are estimated. With more workers, clusters starve until their own deadlines pass."""
BUDGET_MINUTES = 18
"""For the system tests of one `.ci/run`."""
PART_MINUTES = 28
"""For a part of `.ci/run --all`, which then takes at most 40 minutes with its setup, and on a slower machine."""
ALWAYS = (
    "tests/system/deploy/test_wheel.py",
    "tests/system/support/test_wheel_environment.py",
    "tests/system/cluster/careless/test_careless_operator.py",
)
ALONE = (
    "tests/system/kubernetes/test_gateway_conformance.py",  # Its time limits are fixed; a starved Envoy misses them.
    "tests/system/kubernetes/workloads/",  # Beside other tests, a real node takes twice as long.
    "tests/system/kubernetes/life/",
    "tests/system/cluster/overload/test_floods.py",  # A flood needs a core, and yields it to any other test.
    "tests/system/cluster/overload/test_ports.py",
    "tests/system/benchmarks/test_overload_benchmark.py",
)
"""Modules and folders that run after the others, one test at a time."""
ONLY_IN_ALL = ("tests/system/kubernetes/life/test_life.py", "tests/system/mesh/test_plugin_guide.py")
"""A story that leaves the budget no room for others, and a test that downloads a compiler.

`--all` and their areas run them.
"""


class Reason(Enum):
    """Why a module should run; the most urgent reason is first."""

    ALWAYS = "in every run"
    FAILED = "failed in an earlier run"
    CHANGED = "new or changed"
    AREA = "in an area that changed"
    ROTATION = "in rotation"


def sum_serial_seconds(modules: Iterable[str], records: Mapping[str, Record]) -> dict[str, int]:
    """Return for each module how long it keeps one worker busy, together with the other modules of its group."""
    totals: Counter[str] = Counter()
    groups = {}
    for module in modules:
        record = records.get(module, UNRECORDED)
        groups[module] = record.group or module
        totals[groups[module]] += record.serial
    return {module: totals[group] for module, group in groups.items()}


def estimate_minutes(modules: Collection[str], records: Mapping[str, Record]) -> float:
    """Return the duration of a run, which is limited by the workers, by the cores, or by its longest serial piece."""
    alone = [records.get(module, UNRECORDED) for module in modules if module.startswith(ALONE)]
    parallel = {module: records.get(module, UNRECORDED) for module in modules if not module.startswith(ALONE)}
    parallel_seconds = max(
        sum(record.seconds for record in parallel.values()) / WORKERS,
        sum(record.cpu for record in parallel.values()) / CORES,
        *sum_serial_seconds(parallel, records).values(),
    )
    return (parallel_seconds + sum(record.seconds for record in alone)) / 60


def order_rotation(modules: Iterable[str], last_runs: Mapping[str, int], seed: str) -> list[str]:
    """Put the modules first that have waited longest. `seed` shuffles equals, as on a machine that has run none."""
    return sorted(modules, key=lambda name: (last_runs.get(name, 0), hashlib.sha256(f"{seed}{name}".encode()).digest()))


def rank(rotation: list[str], changed_files: Collection[str], failed: Collection[str]) -> dict[str, Reason]:
    """Return all modules with their reasons, by urgency and then in the order of the rotation."""
    candidates = {
        Reason.ALWAYS: ALWAYS,
        Reason.FAILED: failed,
        Reason.CHANGED: changed_files,
        Reason.AREA: select_within(rotation, find_changed_folders(changed_files)),
        Reason.ROTATION: rotation,
    }
    reasons: dict[str, Reason] = {}
    for reason in Reason:
        for module in rotation:
            if module in candidates[reason]:
                reasons.setdefault(module, reason)
    return reasons


def fill_budget(ranked: Iterable[str], records: Mapping[str, Record], minutes: float) -> list[str]:
    """Take each module, in the given order, that still fits."""
    chosen: list[str] = []
    for module in ranked:
        if module in ONLY_IN_ALL:
            continue
        if module in ALWAYS or estimate_minutes([*chosen, module], records) <= minutes:
            chosen.append(module)
    return chosen


def divide(modules: Iterable[str], records: Mapping[str, Record], minutes: float = PART_MINUTES) -> list[list[str]]:
    """Return as few parts of similar length as the limit allows.

    A group stays together, as it shares fixtures, unless it is longer than a part.
    Raises ValueError if one module exceeds the limit.
    """
    groups: defaultdict[str, list[str]] = defaultdict(list)
    for module in modules:
        groups[records.get(module, UNRECORDED).group or module].append(module)
    pieces: list[list[str]] = []
    for group in groups.values():
        if estimate_minutes(group, records) <= minutes:
            pieces.append(group)
        else:
            pieces.extend([module] for module in group)
    longest_first = sorted(pieces, key=lambda piece: -estimate_minutes(piece, records))
    for count in range(1, len(pieces) + 1):
        parts: list[list[str]] = [[] for _ in range(count)]
        for piece in longest_first:
            min(parts, key=lambda part: estimate_minutes([*part, *piece], records)).extend(piece)
        if all(estimate_minutes(part, records) <= minutes for part in parts):
            return [sorted(part) for part in parts]
    raise ValueError(f"{', '.join(longest_first[0])}: longer than a part of {minutes} minutes; split these tests")
