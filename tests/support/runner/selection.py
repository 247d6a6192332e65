"""With `--routine`, leaves out the tests that have the marker `extended`, and those whose `on_change` files are as they
were when they last passed on this machine.
"""

import functools
import hashlib
from collections import Counter
from pathlib import Path

import pytest

from tests.support.tools import CACHE

PASSES = CACHE / "passes"
"""Has an empty file for each fingerprint with which a test has passed."""
ALWAYS = ("requirements-test.lock", ".ci/run")
"""The versions of libraries and programs, on which all tests depend."""


@functools.cache
def digest(path: Path) -> bytes:
    """A hash of a file or a directory. Raises FileNotFoundError, so that a renamed one is noticed."""
    if not path.is_dir():
        return hashlib.sha256(path.read_bytes()).digest()
    parts = (part.name.encode() + digest(part) for part in sorted(path.iterdir()) if part.name != "__pycache__")
    return hashlib.sha256(b"".join(parts)).digest()


def take_fingerprint(item: pytest.Item) -> str:
    """A hash of the test's name and of the files that it depends on; empty for a test that always runs."""
    names = [name for marker in item.iter_markers("on_change") for name in marker.args]
    if not names:
        return ""
    paths = (item.path, *(item.config.rootpath / name for name in (*ALWAYS, *names)))
    return hashlib.sha256(b"".join((item.name.encode(), *map(digest, paths)))).hexdigest()


def identify_unit(item: pytest.Item) -> object:
    """Equal for tests that are left out only together: those of a group may be the steps of one story."""
    if not item.get_closest_marker("xdist_group"):
        return item
    return item.path, *(marker.args for marker in item.iter_markers("on_change"))


class Selection:
    """Selects the tests where they are collected, and keeps the results where they are reported."""

    def __init__(self) -> None:
        self._left_out: list[str] = []
        self._passed_phases: Counter[str] = Counter()

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        selected = []
        due = {identify_unit(item) for item in items if not (PASSES / take_fingerprint(item)).is_file()}
        for item in items:
            reason = "only with --all" if item.get_closest_marker("extended") else ""
            if fingerprint := take_fingerprint(item):
                item.user_properties.append(("fingerprint", fingerprint))
                if not reason and identify_unit(item) not in due:
                    reason = "unchanged since they passed"
            if reason and config.option.routine:
                self._left_out.append(f"{item.nodeid.partition('::')[0]} ({reason})")
            else:
                selected.append(item)
        items[:] = selected
        if hasattr(config, "workeroutput"):
            config.workeroutput["left out"] = self._left_out

    def pytest_testnodedown(self, node):
        self._left_out = getattr(node, "workeroutput", {}).get("left out", self._left_out)

    def pytest_runtest_logreport(self, report):
        if report.passed and (fingerprint := dict(report.user_properties).get("fingerprint")):
            self._passed_phases[fingerprint] += 1

    def pytest_sessionfinish(self):
        for fingerprint, phases in self._passed_phases.items():
            if phases == len(("setup", "call", "teardown")):
                PASSES.mkdir(parents=True, exist_ok=True)
                (PASSES / fingerprint).touch()

    def pytest_terminal_summary(self, terminalreporter):
        for line, count in sorted(Counter(self._left_out).items()):
            terminalreporter.write_line(f"left out: {count} of {line}")


def pytest_addoption(parser):
    parser.addoption("--routine", action="store_true", help="leave out extended tests, and unchanged ones that passed")


def pytest_configure(config):
    config.pluginmanager.register(Selection())
