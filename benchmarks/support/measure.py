"""Shared by all benchmarks: figures with a counterpart and a goal, and the resource usage of processes."""

import contextlib
import os
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple, TypeVar

TICKS = os.sysconf("SC_CLK_TCK")
T = TypeVar("T")
LOST = "LOST"
"""Replaces the goal of a figure that has regressed since the last release; the run then exits with code 1."""


class Figure(NamedTuple):
    """One line of a table.

    `other` is the counterpart's figure in the same unit and run, `goal` the target in words; either may be missing.
    """

    name: str
    value: float
    unit: str
    other: float | None = None
    counterpart: str = ""
    goal: str = ""


def _family(pid: int) -> list[int]:
    """Return a process and its descendants, such as a server's Raft engine."""
    found = [pid]
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in path.read_text().split():
            found += _family(int(child))
    return found


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the user and system time that these processes and their descendants have used so far."""
    total = 0
    for member in [member for pid in pids for member in _family(pid)]:
        fields = Path(f"/proc/{member}/stat").read_text().rpartition(")")[2].split()
        total += int(fields[11]) + int(fields[12])
    return total / TICKS


def stolen_seconds() -> float:
    """Return the steal time of this virtual machine since boot."""
    return int(Path("/proc/stat").read_text().split()[8]) / os.sysconf("SC_CLK_TCK")


def precise_cpu_seconds(pid: int) -> float:
    """Return the run time so far of all threads of a process and its descendants, with nanosecond precision."""
    total = 0
    for member in _family(pid):
        for path in Path(f"/proc/{member}/task").glob("*/schedstat"):
            total += int(path.read_text().split()[0])
    return total / 1e9


def cpu_with_ended_children(pid: int) -> float:
    """Return `precise_cpu_seconds` and the time of the children that have ended, such as those of long reads."""

    def ended() -> int:
        return sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]))

    while True:
        ticks = ended()
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # A child or a thread has ended meanwhile.
            seconds = precise_cpu_seconds(pid)
            if ended() == ticks:
                return seconds + ticks / TICKS


def resident_bytes(pid: int) -> int:
    """Return the current resident memory of a process and its descendants; shared memory is counted once."""
    return memory_together(_family(pid))


def memory_together(pids: Iterable[int]) -> int:
    """Return the resident memory of processes that run the same program, counting shared memory once."""
    alone, shared = 0, 0
    for pid in pids:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:]
        sizes = {name: int(rest.split()[0]) * 1024 for name, _, rest in (line.partition(":") for line in lines)}
        alone += sizes["Private_Clean"] + sizes["Private_Dirty"]
        shared = max(shared, sizes["Shared_Clean"] + sizes["Shared_Dirty"])
    return alone + shared


async def alternate(measures: Sequence[Callable[[], Awaitable[T]]], turns: int) -> list[list[T]]:
    """Return the results of each measure. They alternate, in forward and reverse order, so noise affects all alike."""
    results: list[list[T]] = [[] for _ in measures]
    order = list(range(len(measures)))
    for _ in range(turns):
        for number in order:
            results[number].append(await measures[number]())
        order.reverse()
    return results


def percentile(values: Sequence[float], share: float) -> float:
    """Return the value that `share` (0 to 1) of all values do not exceed. Raises ValueError if there are none."""
    if not values:
        raise ValueError("nothing was measured")
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


def print_table(figures: Sequence[Figure]) -> None:
    """Print one line per figure, with its counterpart, ratio and goal."""
    if not figures:
        return
    width = max(len(figure.name) for figure in figures)
    print(f"{'figure':<{width}}  {'lictor':>16}  {'counterpart':>24}  {'ratio':>6}  goal")
    for figure in figures:
        other = f"{_shown(figure.other)} {figure.counterpart}".strip()
        ratio = _ratio(figure.value, figure.other)
        value = f"{_shown(figure.value)} {figure.unit}"
        line = f"{figure.name:<{width}}  {value:>16}  {other:>24}  {ratio:>6}  {figure.goal}"
        print(line.rstrip(), flush=True)


def _shown(value: float | None) -> str:
    return "" if value is None else f"{value:,.{_digits(value)}f}"


def _ratio(value: float, other: float | None) -> str:
    return f"{value / other:.2f}" if other else ""


def _digits(value: float) -> int:
    return 0 if abs(value) >= 1000 else 1 if abs(value) >= 10 else 2
