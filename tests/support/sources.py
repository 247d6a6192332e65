"""Searches the syntax trees of the source, for tests that keep a way of writing things out of it."""

import ast
from collections.abc import Callable
from pathlib import Path

from tests.support.tools import ROOT


def list_sources(*folders: str) -> list[Path]:
    """Return the Python files in some folders of the repository."""
    return [file for folder in folders for file in sorted((ROOT / folder).rglob("*.py"))]


def find_nodes(matches: Callable[[ast.AST], bool], files: list[Path]) -> list[str]:
    """Return the file and the text of each matching node."""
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
