"""Builds the wheel and the source distribution. The build is reproducible."""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
_DEFAULT_DATE = 1_577_836_800
"""2020-01-01, for a tree that is not a checkout."""


def source_date() -> int:
    """Return the Unix timestamp for all packaged files: SOURCE_DATE_EPOCH, or the time of the last commit."""
    value = os.environ.get("SOURCE_DATE_EPOCH", "")
    if value.isdigit():
        return int(value)
    command = ["git", "-C", str(ROOT), "log", "-1", "--format=%ct"]
    try:
        return int(subprocess.run(command, capture_output=True, text=True, check=True).stdout)
    except (OSError, subprocess.CalledProcessError, ValueError):
        return _DEFAULT_DATE


def build(directory: Path, tree: Path = ROOT) -> tuple[Path, Path]:
    """Build both into a directory that is empty or missing; returns the wheel and the source distribution."""
    directory.mkdir(parents=True, exist_ok=True)
    environment = {**os.environ, "SOURCE_DATE_EPOCH": str(source_date())}
    command = [sys.executable, "-m", "hatchling", "build", "--directory", str(directory.resolve())]
    subprocess.run(command, cwd=tree, env=environment, check=True, stdout=subprocess.DEVNULL)
    (wheel,), (source,) = directory.glob("*.whl"), directory.glob("*.tar.gz")
    return wheel, source
