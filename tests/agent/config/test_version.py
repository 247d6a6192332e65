"""The revision covers the whole program."""

import re
import tomllib

from agent.config.version import PACKAGES, compute_revision
from tests.support.tools import ROOT


def test_the_revision_covers_every_package_that_is_installed() -> None:
    build = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]
    assert sorted(build["targets"]["wheel"]["packages"]) == sorted([*PACKAGES, "lictor"])
    assert re.fullmatch("[0-9a-f]{8}", compute_revision()) and compute_revision() == compute_revision()
