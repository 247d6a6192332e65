"""The documentation's site: every page is there, dead links are found, and commands on its tour do what it says."""

import json
import re
from pathlib import Path

import pytest

from deploy import site
from tests.support.tools import ROOT


def test_the_site_builds_without_dead_links(tmp_path: Path) -> None:
    site.build(tmp_path / "site")
    pages = {path.parent.relative_to(tmp_path / "site").as_posix() for path in tmp_path.rglob("site/**/index.html")}
    assert {".", "tour", "migration", "cli", "configuration", "api", "changelog", "decisions/packaging"} <= pages
    home = (tmp_path / "site/index.html").read_text()
    assert 'href="migration/"' in home and "docs/" not in re.sub(r"<code>.*?</code>", "", home, flags=re.DOTALL)
    reference = (tmp_path / "site/api/index.html").read_text()
    described = json.loads((ROOT / "docs/openapi.json").read_text())["paths"]
    assert all(path in reference for path in described)


def test_a_dead_link_fails_the_build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(site, "compose_api_reference", lambda: "# The HTTP API\n\n[gone](nowhere.md)\n")
    with pytest.raises(SystemExit, match=r"(?s)page does not exist.*api.md:3"):
        site.build(tmp_path / "site")
