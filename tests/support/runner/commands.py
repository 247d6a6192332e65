"""The command lines with which `./dev test` starts pytest."""

import os
import sys
from pathlib import Path

MAX_WORKERS = 12


def compose_pytest(is_system: bool, is_editable: bool = False) -> list[str]:
    """Return the command that takes pytest's arguments."""
    if not is_system:
        return [sys.executable, "-m", "pytest"]
    runner = "pytest" if is_editable else "tests.support.runner.wheel"
    sandbox = [sys.executable, "-m", "tests.support.sandbox"]
    return [*sandbox, sys.executable, "-m", runner, "--override-ini=testpaths=tests/system"]


def count_workers(per_core: float) -> int:
    """Many tests wait for other processes, so it takes more than one worker to keep a core busy."""
    if configured := os.environ.get("TEST_WORKERS"):
        return int(configured)
    cores = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1
    return min(round(cores * per_core), MAX_WORKERS)


def compose_parallel_options(workers: int, distribution: str, durations_file: Path) -> list[str]:
    return [
        *(f"--numprocesses={workers}", f"--dist={distribution}", "--no-loadscope-reorder", "--quiet"),
        *("-p", "tests.support.runner.progress", f"--durations-file={durations_file}"),
    ]
