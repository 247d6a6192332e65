"""Fetching a pinned client from its registry by the registry's own tool."""

from __future__ import annotations

import os
import re
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.support.runner.retries import report_retry
from tests.support.sandbox import run_outside
from tests.support.tools import lacking, only_in_system_tests, required

FETCH_SECONDS = 420.0
"""For all attempts together."""
ATTEMPTS = 4
"""Attempts where the registry is required: a connection may break or hang, or a proxy may be busy."""
FIRST_TIMEOUT = 120.0
"""Doubled after each time-out, so that a slow download still ends. The tools keep complete files in their caches."""
PAUSE = 5.0
_REFUSED = re.compile(r"(\S+@\S+): reading \S+: (403 Forbidden|410 Gone)")


def fetch(command: Sequence[str | Path], folder: Path, *, may_be_refused: bool = False, **environment: str) -> None:
    """Run a registry tool in a folder; when it fails, the registry is out of reach and the test is skipped.

    `may_be_refused`: not every proxy of Go modules serves these, so a refusal skips even where tools are required.
    """
    only_in_system_tests("a registry")
    deadline = time.monotonic() + FETCH_SECONDS
    attempts = ATTEMPTS if required() else 1
    timeout = FIRST_TIMEOUT
    while True:
        attempts -= 1
        left = max(1.0, deadline - time.monotonic())
        seconds = min(timeout, left) if attempts else left
        try:
            done = run_outside(**_describe(command, folder, environment, seconds))
        except subprocess.TimeoutExpired:
            failure, timeout = f"no result after {seconds:.0f} s", 2 * timeout
        else:
            if done.returncode == 0:
                return
            if may_be_refused and (refused := _REFUSED.search(done.stdout)):
                pytest.skip(f"needs {refused[1]}, which the registry refuses: {refused[2]}")
            failure = done.stdout.strip()[-300:]
        if attempts == 0 or time.monotonic() + PAUSE >= deadline:
            break
        report_retry([f"a download with {Path(command[0]).name}"], failure)
        time.sleep(PAUSE)
    lacking(f"needs its registry: {' '.join(map(str, command[:3]))}: {failure}")


def run(
    command: Sequence[str | Path], folder: Path, environment: Mapping[str, str], seconds: float
) -> subprocess.CompletedProcess[str]:
    """Run a command in a folder, with its errors among its output. Raises subprocess.TimeoutExpired."""
    options = _describe(command, folder, environment, seconds)
    return subprocess.run(options.pop("command"), check=False, **options)


def _describe(
    command: Sequence[str | Path], folder: Path, environment: Mapping[str, str], seconds: float
) -> dict[str, Any]:
    return {
        "command": [str(word) for word in command],
        "cwd": folder,
        "env": {**os.environ, **environment},
        "stdin": subprocess.DEVNULL,
        "stdout": subprocess.PIPE,
        "stderr": subprocess.STDOUT,
        "text": True,
        "timeout": seconds,
    }
