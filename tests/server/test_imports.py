"""Imports among the modules of `server/`, including those under TYPE_CHECKING and inside functions."""

import ast
from graphlib import TopologicalSorter
from pathlib import Path

ROOT = Path(__file__).parents[2]


def imported_names(path: Path) -> set[str]:
    """Return every dotted name that a file imports, whether it is a module or not."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            names.update((str(node.module), *(f"{node.module}.{alias.name}" for alias in node.names)))
    return names


def test_the_modules_of_the_server_have_no_import_cycle() -> None:
    graph = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts): imported_names(path)
        for path in (ROOT / "server").rglob("*.py")
    }
    assert "server.query.context" in graph["server.query.dispatch"]
    TopologicalSorter(graph).prepare()  # Raises CycleError, which names the modules.
