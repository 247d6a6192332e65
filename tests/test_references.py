"""Modules, their members and files that docstrings and documents refer to must exist."""

import pkgutil
import re
import subprocess
from collections.abc import Iterator
from pathlib import PurePath

import pytest

from agent.config.version import PACKAGES
from tests.support.tools import ROOT, lacking

OTHERS = {"rpc.enable_streaming", "agent.tls.cert.expiry", "server.DC.DOMAIN", "server.DC.consul", "server.dc1.consul"}
"""Names in backticks that look like modules: a configuration key, a metric, DNS names."""
NAME = re.compile(rf"`((?!\w+\.(?:py|json|pem)\b)(?:{'|'.join(PACKAGES)})(?:\.\w+)+)(?:\(.*\))?`")
FILE = re.compile(r"`((?!lictor/|lictor_)(?:[\w.-]+/)*[\w-]+\.py)\b[^`/]*`")
"""Paths below `lictor/` belong to a wheel."""


@pytest.fixture(scope="module")
def texts() -> dict[str, str]:
    """All Python sources and documents."""
    listed = subprocess.run(["git", "ls-files", "*.py", "*.md"], cwd=ROOT, capture_output=True, text=True, check=False)
    if listed.returncode:
        lacking("needs a checkout")
    return {path: text for path in listed.stdout.split() if (text := _read(path))}


def _read(path: str) -> str:
    file = ROOT / path
    return file.read_text() if file.exists() else ""  # It may be deleted and not committed yet.


def _references(texts: dict[str, str], pattern: re.Pattern[str]) -> Iterator[tuple[str, str]]:
    """Each match, after its place (`path:line`)."""
    for path, text in texts.items():
        for match in pattern.finditer(text):
            yield f"{path}:{text.count(chr(10), 0, match.start()) + 1}", match[1]


def _exists(name: str) -> bool:
    try:
        pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        return False
    return True


def test_referenced_modules_and_members_exist(texts: dict[str, str]) -> None:
    references = [(place, name) for place, name in _references(texts, NAME) if name not in OTHERS]
    assert len(references) > 50
    assert not [f"{place}: {name}" for place, name in references if not _exists(name)]


def test_referenced_files_exist(texts: dict[str, str]) -> None:
    """A file may be named from its package on: `core.py`, `protocol/core.py`."""
    ends = {"/".join(PurePath(path).parts[start:]) for path in texts for start in range(len(PurePath(path).parts))}
    references = list(_references(texts, FILE))
    assert len(references) > 100
    assert not [f"{place}: {name}" for place, name in references if name not in ends]
