"""Cgroups that exist for one test. Each has its run's process ID in its name, so that later runs can clean up."""

import contextlib
import os
import secrets
from collections.abc import Iterator
from pathlib import Path

from tests.support.netns import PREFIX, is_abandoned
from tests.support.waiting import until


@contextlib.contextmanager
def child_cgroup(parent: Path) -> Iterator[Path]:
    """Provide a new cgroup. The end of the block waits for its processes, and removes it with all below it."""
    _sweep(parent)
    child = parent / f"{PREFIX}-{os.getpid()}-{secrets.token_hex(4)}"
    child.mkdir()
    try:
        yield child
    finally:
        until(lambda: _remove(child), what=f"{child} to be empty")


def _sweep(parent: Path) -> None:
    """Remove the cgroups of runs that were killed."""
    for path in filter(is_abandoned, parent.iterdir()):
        with contextlib.suppress(OSError):
            _remove(path)


def _remove(cgroup: Path) -> bool:
    """Raises OSError while it or one below it has processes."""
    for path, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(path)
    return True
