"""Asks git which files the change under test has touched."""

import subprocess
from pathlib import Path
from typing import NamedTuple

RECENT_HOURS = 4
"""If nothing else shows where the change began, it consists of the commits in these hours before the newest."""


class Change(NamedTuple):
    head: str
    """The commit under test; empty without git."""
    files: set[str]
    """Including those that are deleted or not committed."""
    description: str


def find_change(root: Path, base: str, passed_commit: str) -> Change:
    """Compare the tree with the revision `base`, or with a guessed one. Raises ValueError for an unknown `base`."""
    head = _git(root, "rev-parse", "HEAD")
    if base:
        commit, origin = _git(root, "merge-base", base, "HEAD"), base
        if not commit:
            raise ValueError(f"{base} is not a revision in this repository's history")
    elif head:
        commit, origin = _guess_base(root, head, passed_commit)
    else:
        return Change("", set(), "This tree has no git history, so its changes are unknown.")
    tracked = _git(root, "diff", "--name-only", "--no-renames", "-z", commit)
    untracked = _git(root, "ls-files", "--others", "--exclude-standard", "-z")
    files = set((tracked + untracked).split("\0")) - {""}
    return Change(head, files, f"Files changed since {commit[:8]} ({origin}): {len(files)}.")


def _guess_base(root: Path, head: str, passed_commit: str) -> tuple[str, str]:
    """Return the commit before the change, and how it was chosen."""
    pushed = _git(root, "merge-base", "@{upstream}", "HEAD")
    if pushed and pushed != head:
        return pushed, "the upstream branch"
    if passed_commit and (passed := _git(root, "merge-base", passed_commit, "HEAD")):
        return passed, "the last run that passed on this machine"
    cutoff = int(_git(root, "log", "-1", "--format=%ct")) - RECENT_HOURS * 3600
    if earlier := _git(root, "rev-list", "-1", "--first-parent", f"--min-age={cutoff}", "HEAD"):
        return earlier, f"before the commits of the last {RECENT_HOURS} hours"
    return _git(root, "rev-list", "-1", "--max-parents=0", "HEAD"), "the oldest commit of this clone"


def _git(root: Path, *arguments: str) -> str:
    """Return the output; empty if git fails or is not installed. A repository around `root` does not count."""
    try:
        done = subprocess.run(["git", "--git-dir=.git", *arguments], cwd=root, capture_output=True, text=True)
    except FileNotFoundError:
        return ""
    return "" if done.returncode else done.stdout.strip()
