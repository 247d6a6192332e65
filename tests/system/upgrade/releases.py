"""The releases so far, and how tests run them: each is taken out of the repository's history."""

import contextlib
import io
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import pytest

from tests.support.consul.archives import extract
from tests.support.tools import CACHE, ROOT, lacking, need_program

RELEASES = {
    "69b4e61": "0.1.0",
    "e5ce09d": "0.1.0",
    "331ffd0": "0.2.0",
    "6da0f63": "0.3.0",
    "dfc10b0": "0.4.0",
    "e3535cd": "0.5.0",
    "4dfbfb2": "0.6.0",
    "64c2644": "0.7.0",
    "5e77d02": "0.8.0",
}
"""Versions by commit, oldest first. When making a release, add it here and raise the version."""

TREES = CACHE / "releases"


def program(tree: Path) -> tuple[str, ...]:
    """The command `lictor` of a checkout. It runs in this environment, which has all that earlier releases need."""
    return ("env", f"PYTHONPATH={tree}", sys.executable, "-P", "-m", "agent.cli.main")


def checkout(commit: str) -> Path:
    """The tree of a release, which is kept for the next time. Skips the test where the history does not have it."""
    tree = TREES / commit
    if tree.exists():
        return tree
    if not (ROOT / ".git").exists():
        pytest.skip(f"needs the release {commit} in the repository's history, and this tree has no .git")
    done = subprocess.run([need_program("git"), "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        _explain(commit)
    TREES.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=TREES) as temporary:
        made = Path(temporary) / commit
        with tarfile.open(fileobj=io.BytesIO(done.stdout)) as archive:
            extract(archive, made)
        # Otherwise each agent of a cluster would compile the modules again.
        subprocess.run([sys.executable, "-m", "compileall", "-q", "-x", "tests/", str(made)], check=False)
        with contextlib.suppress(OSError):  # Another test may have been faster.
            made.rename(tree)
    return tree


def _explain(commit: str) -> None:
    """Skip the test; fail instead if all tools are required, unless the clone is shallow."""
    asked = ["git", "rev-parse", "--is-shallow-repository"]
    is_shallow = subprocess.run(asked, cwd=ROOT, capture_output=True, check=False).stdout.strip() == b"true"
    reason = f"needs the release {commit} in the repository's history"
    if is_shallow:
        pytest.skip(f"{reason}, and this is a shallow clone")
    lacking(reason)
