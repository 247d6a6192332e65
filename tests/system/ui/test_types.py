"""TypeScript reads the UI's modules, and the types in their comments, and finds nothing wrong."""

from pathlib import Path

from tests.support.tools import ROOT, need_program
from tests.system.clients.fetch import run


def test_the_ui_passes_type_checking(node_modules: Path, tmp_path: Path) -> None:
    node = need_program("node", "nodejs")
    done = run((node, node_modules / "typescript/bin/tsc", "-p", ROOT / "ui/jsconfig.json"), tmp_path, {}, 240)
    assert done.returncode == 0, done.stdout[-6000:]
