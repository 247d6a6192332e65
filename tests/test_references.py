"""Modules, their members and files that docstrings and documents refer to must exist."""

import ast
import builtins
import functools
import keyword
import pkgutil
import re
from collections.abc import Iterator
from pathlib import PurePath

import pytest

from agent.config.version import PACKAGES
from tests.support.sampling import sample, sample_size
from tests.support.sources import list_sources
from tests.support.tools import ROOT

FOLDERS = (*PACKAGES, "benchmarks", "deploy", "docs", "lictor", "tests")
OTHERS = {
    *("rpc.enable_streaming", "agent.tls.cert.expiry", "agent.tls.cert.lifetime", "agent.checks.critical"),
    *("rpc.query", "rpc.rate_limit.exceeded", "rpc.rate_limit.log_dropped", "rpc.server.call", "server.isLeader"),
    *("rpc.request_error", "server.DC.DOMAIN", "server.DC.consul", "server.dc1.consul"),
    *("server.replicas", "server.snapshotAgent.enabled", "server.snapshotAgent.configSecret"),
}
"""Names in backticks that look like modules: a configuration key, metrics, DNS names, values of the chart."""
NAME = re.compile(rf"`((?!\w+\.(?:py|json|pem)\b)(?:{'|'.join(PACKAGES)})(?:\.\w+)+)(?:\(.*\))?`")
FILE = re.compile(r"`((?!lictor/|lictor_)(?:[\w.-]+/)*[\w-]+\.py)\b[^`/]*`")
"""Paths below `lictor/` belong to a wheel."""
RAISES = re.compile(r"\b[Rr]aises?:? (?:an? )?(?=`?[A-Z_])(.*?)(?:\.(?: |$)|$)")
EXCEPTION = re.compile(r"(?:^|[,;] (?:and |or )?|^\w+ (?:and|or) )`?(_?[A-Z][a-z]\w+|\w+Error)")
"""In a sentence that `RAISES` has matched: the first word, and capitalized words that continue the list."""
CLASS = re.compile(r"class (\w+)\(([^)]*)\):")
IDENTIFIER = re.compile(r"`([A-Za-z_]\w*)(?:\(\))?`")
FOREIGN_NAMES = {
    *("DecodeError", "ParseError", "PutRequest", "TLS_RSA_WITH_AES_128_GCM_SHA256", "Unmarshal", "in6_pktinfo"),
    *("omitempty", "preexec_fn", "private_key_jwt", "protoc", "publishNotReadyAddresses", "sock_connect"),
}
"""Names from other projects and from standards that only docstrings mention."""


class Source:
    """The docstrings of a Python file, and the names that its code uses and defines."""

    def __init__(self, path: str, text: str) -> None:
        self.docstrings: list[tuple[str, str]] = []
        """Each after its place (`path:line`), on one line."""
        self.names: set[str] = set()
        """All identifiers, and all words in string literals."""
        self.public_names = set(re.findall(r"\w+", path))
        """The names that another file may mention: all but parameters and local variables."""
        self._path = path
        self._visit(ast.parse(text), in_function=False)

    def _visit(self, node: ast.AST, in_function: bool) -> None:
        match node:
            case ast.Expr(ast.Constant(str(text))):
                self.docstrings.append((f"{self._path}:{node.lineno}", " ".join(text.split())))
                return
        is_local = in_function and isinstance(node, ast.Name | ast.arg | ast.keyword)
        for _, value in ast.iter_fields(node):
            if isinstance(value, str | bytes):
                words = re.findall(r"\w+", value if isinstance(value, str) else value.decode("latin-1"))
                self.names.update(words)
                if not is_local and (len(words) == 1 or not isinstance(node, ast.Constant)):
                    self.public_names.update(words)
        for child in ast.iter_child_nodes(node):
            self._visit(child, in_function or isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))


@pytest.fixture(scope="module")
def texts() -> dict[str, str]:
    """All Python sources and documents."""
    documents = [*ROOT.glob("*.md"), *(file for folder in FOLDERS for file in (ROOT / folder).rglob("*.md"))]
    files = [file for file in (*list_sources(*FOLDERS), *documents) if "node_modules" not in file.parts]
    return {str(file.relative_to(ROOT)): text for file in files if (text := file.read_text())}


@pytest.fixture(scope="module")
def code(texts: dict[str, str]) -> dict[str, str]:
    """All Python sources."""
    return {path: text for path, text in texts.items() if path.endswith(".py")}


@pytest.fixture(scope="module")
def sources(code: dict[str, str]) -> list[Source]:
    """The files whose docstrings are checked."""
    return [_parse(path, code[path]) for path in sample(sorted(code))]


_parse = functools.cache(Source)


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


def _exception_names(code: dict[str, str]) -> set[str]:
    """Python's exception classes, and ours."""
    names = {
        name for name, item in vars(builtins).items() if isinstance(item, type) and issubclass(item, BaseException)
    }
    classes = [(name, set(re.findall(r"\w+", bases))) for text in code.values() for name, bases in CLASS.findall(text)]
    while found := {name for name, bases in classes if bases & names} - names:
        names |= found
    return names


def _is_public_name(name: str, code: dict[str, str]) -> bool:
    candidates = (_parse(path, text) for path, text in code.items() if name in text or name in path)
    return any(name in source.public_names for source in candidates)


def test_exceptions_that_docstrings_name_exist(sources: list[Source], code: dict[str, str]) -> None:
    """A library's exception may be named in a file that uses it."""
    exceptions = _exception_names(code)
    references = [
        (place, name, name.endswith("Error") and name in source.names)
        for source in sources
        for place, docstring in source.docstrings
        for sentence in RAISES.findall(docstring)
        for name in EXCEPTION.findall(sentence)
    ]
    assert len(references) > sample_size(500)
    known = exceptions | FOREIGN_NAMES
    assert not [f"{place}: {name}" for place, name, is_used in references if name not in known and not is_used]


def test_identifiers_that_docstrings_name_exist(sources: list[Source], code: dict[str, str]) -> None:
    """A parameter or a local variable must be in the docstring's own file."""
    known = {*FOREIGN_NAMES, *vars(builtins), *keyword.kwlist}.union(*(source.public_names for source in sources))
    references = [
        (place, name, name in source.names)
        for source in sources
        for place, docstring in source.docstrings
        for name in IDENTIFIER.findall(docstring)
    ]
    assert len(references) > sample_size(500)
    unknown = [(place, name) for place, name, is_used in references if name not in known and not is_used]
    assert not [f"{place}: {name}" for place, name in unknown if not _is_public_name(name, code)]
