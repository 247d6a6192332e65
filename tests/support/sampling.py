"""Plain `./dev test` runs a sample of the long random and whole-tree tests. Every other run has them in full.

`./dev test --long` finds such tests by their import of this module or of Hypothesis, so helpers must not import it.
"""

import math
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TypeVar

Item = TypeVar("Item")

STRIDE = 8 if os.environ.get("LICTOR_SAMPLE") else 1
"""One case out of this many runs."""


def sample_size(full_size: int) -> int:
    """Return how many of `full_size` random cases run; at least one."""
    return math.ceil(full_size / STRIDE)


def sample(cases: Sequence[Item]) -> Sequence[Item]:
    """Return the cases that run, spread evenly over all."""
    return cases[::STRIDE]


def sample_files(files: Iterable[Path]) -> list[Path]:
    """Return the files to check. A sample has the most recently modified ones, where a new mistake would be."""
    newest_first = sorted(files, key=lambda file: file.stat().st_mtime, reverse=True)
    return sorted(newest_first[: sample_size(len(newest_first))])
