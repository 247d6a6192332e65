"""Building pinned Go programs and tests from the modules of the registry."""

from __future__ import annotations

from pathlib import Path

from tests.support.tools import need_program
from tests.system.clients.fetch import fetch, run

API_SUITE = Path(__file__).with_name("go_api_suite")
ENVIRONMENT = {"GOTOOLCHAIN": "local", "GOFLAGS": "-mod=readonly -buildvcs=false", "CGO_ENABLED": "0"}
"""Use the installed toolchain, and exactly the modules in go.sum."""


def build(folder: Path, package: str, binary: Path, *, tests: bool = False, may_be_refused: bool = False) -> Path:
    """Build a package, or its tests, with the go.mod in a folder; returns `binary`. `may_be_refused`: see `fetch`."""
    go = need_program("go")
    # Only what the package imports is fetched: all that go.mod names would be far more. The list itself is not printed.
    listing = (go, "list", "-deps", f"-test={tests}", "-f", '{{""}}', package)
    fetch(listing, folder, may_be_refused=may_be_refused, **ENVIRONMENT)
    built = run((go, *(("test", "-c") if tests else ("build",)), "-o", binary, package), folder, ENVIRONMENT, 500)
    assert built.returncode == 0, built.stdout[-3000:]
    return binary
