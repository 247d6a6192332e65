"""TypeScript and Biome find nothing wrong with the UI's modules."""

import re
from pathlib import Path

from tests.support.tools import ROOT, need_program
from tests.system.clients.fetch import run


def test_the_ui_passes_type_checking(node_modules: Path, tmp_path: Path) -> None:
    node = need_program("node", "nodejs")
    done = run((node, node_modules / "typescript/bin/tsc", "-p", ROOT / "ui/jsconfig.json"), tmp_path, {}, 240)
    assert done.returncode == 0, done.stdout[-6000:]


def test_times_are_formatted_in_one_place() -> None:
    pattern = re.compile(r"toLocale(Time|Date)String|([dD]ate|time|Date\([^()]*\))\.toLocaleString|DateTimeFormat")
    assert not [path.name for path in (ROOT / "ui/app").glob("*.js") if pattern.search(path.read_text())]


def test_the_ui_is_formatted_and_passes_the_linter(node_modules: Path) -> None:
    command = need_program("node", "nodejs"), node_modules / "@biomejs/biome/bin/biome", "ci", "--error-on-warnings"
    done = run((*command, "--colors=off"), ROOT / "ui", {}, 240)
    assert done.returncode == 0, done.stdout[-6000:]
