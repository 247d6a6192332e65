"""Skips for tools that a machine may lack; `.ci/run` turns them into failures."""

from __future__ import annotations

import functools
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from eventloop import launcher
from tests.support.sandbox import is_sandboxed

ROOT = Path(__file__).resolve().parents[2]
VECTORS = ROOT / "tests" / "vectors"
"""What tests of several parts read: recorded bytes and snapshots of a real Consul."""
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "lictor")
"""What runs keep for later ones."""
is_quick = False
"""Whether the running test belongs to plain `./dev test`; `conftest.py` sets it."""


def script_command(script: Path) -> tuple[str, ...]:
    """Return the command for a script that imports the modules under test; its child processes inherit no path."""
    code = (
        f"import runpy, sys; sys.path.insert(0, {launcher.ROOT!r}); runpy.run_path(sys.argv.pop(1), {{}}, '__main__')"
    )
    return (sys.executable, "-P", "-c", code, str(script))


def required() -> bool:
    """Whether all tools must be installed, as in the run that decides whether a change lands."""
    return bool(os.environ.get("LICTOR_TOOLS_REQUIRED"))


def lacking(reason: str) -> None:
    """Skip the running test because this machine lacks something; fail instead if all tools are required."""
    if required():
        pytest.fail(f"{reason} (LICTOR_TOOLS_REQUIRED is set)")
    pytest.skip(reason)


def need_program(*names: str) -> str:
    """The path of the first of these programs that is installed; without any the test is skipped."""
    for name in names:
        found = shutil.which(name) or next(
            (str(p) for d in ("/usr/sbin", "/sbin") if (p := Path(d) / name).exists()), None
        )
        if found:
            return found
    lacking(f"needs {' or '.join(names)} installed")
    raise AssertionError("unreachable")


def need_installed(name: str) -> str:
    """Return the path of a program that is in no registry and therefore optional; skip without it."""
    found = shutil.which(name)
    if not found:
        pytest.skip(f"needs {name} installed")
    return found


def only_in_system_tests(what: str) -> None:
    """Fail a test of plain `./dev test` that needs `what`, even on machines that have it."""
    if is_quick:
        pytest.fail(f"a test that needs {what} must have the marker `system`, and not `smoke`")


def is_root() -> bool:
    """Whether this process is the machine's root, and so can act as other users."""
    return os.geteuid() == 0 and not is_sandboxed()


def need_root() -> None:
    """Skip unless this process can act as other users."""
    only_in_system_tests("root")
    if not is_root():
        lacking("needs root, to run programs as other users")


@functools.cache
def _has_namespaces() -> bool:
    """Whether this process may make namespaces, as root or in the sandbox of `./dev test --system`."""
    if os.geteuid() != 0 or not all(map(shutil.which, ("ip", "unshare"))):
        return False
    return subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False).returncode == 0


def need_namespaces() -> None:
    """Skip unless this process may make namespaces."""
    only_in_system_tests("namespaces")
    if not _has_namespaces():
        lacking("needs iproute2 and network namespaces: use ./dev test --system, as root or with user namespaces")


def need_consul() -> str:
    """The command of a real Consul, which the environment variable CONSUL names; without it the test is skipped.

    It is in no registry, so it is always optional.
    """
    found = os.environ.get("CONSUL", "")
    if not found:
        pytest.skip("needs the command of a real Consul in the environment variable CONSUL")
    return found
