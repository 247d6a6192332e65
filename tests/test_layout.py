"""The layout of the repository: modules named by nouns, and tests that mirror the source."""

import ast
import re
from collections import Counter
from pathlib import Path

from agent.config.version import PACKAGES
from tests.support.tools import ROOT

TERMS = {"binding", "blocking", "chunking", "housekeeping", "keyring", "naming", "peering", "routing", "tracing"}
"""Words that look like participles and are standard terms of the field."""
WITHOUT_MIRROR = ("fuzz", "support", "system")


def modules(*packages: str) -> list[Path]:
    """The Python files of top-level packages, relative to the repository."""
    return [file.relative_to(ROOT) for package in packages for file in sorted((ROOT / package).rglob("*.py"))]


def imported_names(file: Path) -> list[str]:
    text = (ROOT / file).read_text()
    statements = re.findall(r"^ *(from tests\S* import (?:\([^)]*\)|.*)|import tests.*)", text, re.MULTILINE)
    return [name for statement in statements for name in re.findall(r"\w+", statement)]


def test_no_module_is_named_by_a_participle_or_for_leftovers():
    pattern = re.compile(r"[a-z]{3,}(ing|ed)|misc|utils?|helpers")
    assert [str(file) for file in modules(*PACKAGES) if pattern.fullmatch(file.stem) and file.stem not in TERMS] == []


def test_every_package_says_what_it_contains():
    files = [folder / "__init__.py" for folder in sorted({file.parent for file in modules(*PACKAGES)})]
    assert [str(file) for file in files if not ast.get_docstring(ast.parse((ROOT / file).read_text()))] == []


def test_folders_of_unit_tests_mirror_the_source():
    folders = {file.parent.relative_to("tests") for file in modules("tests") if file.parts[1] not in WITHOUT_MIRROR}
    assert [str(folder) for folder in sorted(folders) if not (ROOT / folder).is_dir()] == []


def test_system_tests_are_in_their_folder():
    marker = re.compile(r"mark\.system\b")
    files = [file for file in modules("tests") if file != Path("tests/conftest.py")]
    assert [str(file) for file in files if marker.search((ROOT / file).read_text())] == []


def test_no_file_imports_a_test_file():
    files = modules("tests", "benchmarks")
    assert [str(file) for file in files if any(name.startswith("test_") for name in imported_names(file))] == []


def test_no_helper_samples():
    """`./dev test --long` would miss the tests that use it."""
    helpers = [file for file in modules("tests") if not file.match("test_*.py")]
    assert [str(file) for file in helpers if "sampling" in imported_names(file)] == ["tests/conftest.py"]


def test_a_common_term_names_one_class():
    definition = re.compile(r"^class (Condition|Decision|Scope|Selection)\b", re.MULTILINE)
    counts = Counter(name for file in modules(*PACKAGES) for name in definition.findall((ROOT / file).read_text()))
    assert {name: count for name, count in counts.items() if count > 1} == {}


def test_until_is_defined_once():
    definition = re.compile(r"^(async )?def _?until(_async)?\(", re.MULTILINE)
    files = [str(file) for file in modules("tests") if definition.search((ROOT / file).read_text())]
    assert files == ["tests/support/waiting.py"]


def test_modules_that_a_package_lists_exist():
    row = re.compile(r"^ *((?:[a-z_0-9]+/?, )*[a-z_0-9]+/?)  +\S", re.MULTILINE)
    missing = []
    for file in modules(*PACKAGES):
        if file.stem == "__init__":
            present = {path.stem for path in (ROOT / file.parent).iterdir()}
            rows = row.findall(ast.get_docstring(ast.parse((ROOT / file).read_text())) or "")
            missing += [f"{file}: {name}" for text in rows for name in re.findall(r"\w+", text) if name not in present]
    assert missing == []
