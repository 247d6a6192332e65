"""Searches the syntax trees of the source, for tests that keep a way of writing things out of it."""

import ast
from collections.abc import Callable

from tests.support.tools import ROOT


def find_nodes(matches: Callable[[ast.AST], bool], *folders: str) -> list[str]:
    """Return the file and the text of each matching node in some folders of the repository."""
    files = [file for folder in folders for file in sorted((ROOT / folder).rglob("*.py"))]
    assert files
    return [
        f"{file.relative_to(ROOT)}: {ast.unparse(node)}"
        for file in files
        for node in ast.walk(ast.parse(file.read_text()))
        if matches(node)
    ]


def called_name(call: ast.Call) -> str:
    """Return the name of the function or method that is called."""
    return ast.unparse(call.func).rpartition(".")[2]
