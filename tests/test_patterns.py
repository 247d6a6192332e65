"""No pattern from a user reaches Python's `re`, which can backtrack for hours and cannot be interrupted."""

import ast
import re
from collections.abc import Iterator

import pytest

from agent.config.version import PACKAGES
from mesh.extensions.rules import _CONSTRAINT
from model.parsers.hil import _EXPRESSION
from tests.support.sampling import sample_files
from tests.support.sources import list_sources
from tests.support.tools import ROOT

REVIEWED = {
    ("agent/cli/commands/cluster/config_file.py", "key"),
    ("agent/cli/commands/cluster/host.py", "suffix"),
    ("agent/cli/hidden_results.py", "pattern"),
    ("http_client/clouds/aws_account.py", "name"),
    ("agent/http/routing.py", "prefixes"),
    ("kubernetes_controller/peering/plan.py", "pattern"),
    ("model/errors.py", "classes"),
}
"""Variables in patterns whose values are all written in the source."""
PURE = {"_escape_glob", "account_uri", "len", "map", "re", "sorted"}


def variables_of(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.Name):
        if not node.id.isupper() and node.id not in PURE:
            yield node.id
    elif not getattr(node, "attr", "").isupper() and not ast.unparse(node).startswith("_escape_glob("):
        for child in ast.iter_child_nodes(node):
            yield from variables_of(child)


def find_violations(source: str) -> Iterator[str]:
    """Yield the variables in patterns, and the imports and references that would hide some."""
    tree = ast.parse(source)
    constants = {getattr(node, "value", None) for node in tree.body}
    calls = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            calls[node.func] = node
        elif isinstance(node, ast.ImportFrom) and node.module in ("re", "fnmatch", "glob"):
            yield node.module
        elif isinstance(node, ast.Import):
            yield from (x.name for x in node.names if x.name in ("fnmatch", "glob") or (x.name == "re" and x.asname))
        elif isinstance(node, ast.Attribute):
            is_re = getattr(node.value, "id", "") == "re" and node.attr.islower() and node.attr != "escape"
            if is_re or node.attr in ("glob", "rglob"):
                if node not in calls or not calls[node].args:
                    yield ast.unparse(node)
                elif calls[node] not in constants:
                    yield from variables_of(calls[node].args[0])


def test_patterns_are_made_of_constants() -> None:
    """For any other, use `model.go.regexp` or `model.wildcards`."""
    files = {*sample_files(list_sources(*PACKAGES)), *(ROOT / path for path, _ in REVIEWED)}
    texts = {file: text for file in files if re.search(r"\bre\b|fnmatch|glob\b", text := file.read_text())}
    found = {(str(file.relative_to(ROOT)), name) for file, text in texts.items() for name in find_violations(text)}
    assert found == REVIEWED


@pytest.mark.parametrize(
    "line",
    ["re.match(self.name, 'a')", "re.compile(f'^{x}')", "map(re.compile, X)", "from re import sub", "import fnmatch"],
)
def test_violations_are_found(line: str) -> None:
    assert list(find_violations(f"def f():\n    {line}"))


@pytest.mark.parametrize("start", ["", "a", "a("])
def test_long_runs_of_spaces_do_not_backtrack(start: str) -> None:
    assert not any(pattern.fullmatch(start + " " * 1_000_000 + "!") for pattern in (_CONSTRAINT, _EXPRESSION))
