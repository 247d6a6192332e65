"""Child processes find lictor's modules wherever it is installed, and none starts in another way."""

import ast
import json
import os
import re
import shutil
import subprocess
import sys

import pytest

from agent.config.version import PACKAGES
from eventloop import launcher
from tests.support.tools import ROOT

PARENT = """
import json, os, sys
sys.path.insert(0, sys.argv[1])
from eventloop.launcher import compose_command
os.execve(sys.executable, compose_command("agent.child", "-word", 7), json.loads(sys.argv[2]))
"""
CHILD = """
import json, os, sys
flags = {name: getattr(sys.flags, name) for name in ("ignore_environment", "no_user_site", "utf8_mode")}
print(json.dumps({"name": __name__, "arguments": sys.argv[1:], "variables": dict(os.environ), "flags": flags}))
"""


def run_child(folder, *options, **variables):
    """Start a child from the layout of a wheel, with other packages `agent` on the path and in the working folder."""
    root = folder / "site-packages/lictor"
    for package in (root / "agent", root / "eventloop", root.parent / "agent", folder / "agent"):
        package.mkdir(parents=True)
        (package / "__init__.py").touch()
    shutil.copy(launcher.__file__, root / "eventloop")
    (root / "agent/child.py").write_text(CHILD)
    environment = {"PYTHONPATH": str(root.parent), **variables}
    command = [sys.executable, *options, "-c", PARENT, root, json.dumps(environment)]
    return json.loads(subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, check=True).stdout)


def test_a_child_runs_its_parents_code_with_an_unchanged_environment(tmp_path):
    child = run_child(tmp_path)
    assert (child["name"], child["arguments"]) == ("__main__", ["-word", "7"])
    assert child["variables"] == {"PYTHONPATH": str(tmp_path / "site-packages")}


DEFAULT_FLAGS = {"utf8_mode"} if sys.version_info >= (3, 15) else set()


@pytest.mark.parametrize(
    ("option", "flags"),
    [
        ("-B", DEFAULT_FLAGS),
        ("-E", {*DEFAULT_FLAGS, "ignore_environment"}),
        ("-I", {*DEFAULT_FLAGS, "ignore_environment", "no_user_site"}),
        ("-Xutf8=0", set()),
        ("-Xutf8", {"utf8_mode"}),
    ],
)
def test_a_child_gets_the_options_that_affect_imports_and_file_names(tmp_path, option, flags):
    child = run_child(tmp_path, option, LC_ALL="C.UTF-8")
    assert {name for name, value in child["flags"].items() if value} == flags


WAYS_TO_START_PYTHON = re.compile(
    r"\b((sys\.|from sys import .*)(executable|_base_executable|orig_argv)|multiprocessing|ProcessPoolExecutor)\b"
    r"""|["'](PYTHONPATH|-m|(/\S*/)?python[\d.]*( -[mcP] .*)?)["']"""
)
EXCEPTIONS = {
    "eventloop/launcher.py": ["sys.executable"],
    # The process repeats its own command line, in UTF-8 mode.
    "agent/cli/main.py": ["sys.orig_argv", "sys.orig_argv", "sys.executable", "sys.executable"],
    # The text of a systemd unit, with the documented `python -m lictor`.
    "agent/cli/commands/cluster/supervisors.py": ["sys.executable", '"-m"'],
    # It looks for Envoy beside the interpreter, and prints advice.
    "agent/proxies/envoy_binary.py": ["sys.executable", '"python3"', '"-m"', "sys.executable"],
}


@pytest.fixture(scope="module")
def sources():
    files = (file for package in (*PACKAGES, "lictor") for file in (ROOT / package).rglob("*.py"))
    return {os.path.relpath(file, ROOT): file.read_text() for file in files}


def test_only_the_launcher_starts_python(sources):
    found = {path: [match[0] for match in WAYS_TO_START_PYTHON.finditer(text)] for path, text in sources.items()}
    assert {path: uses for path, uses in found.items() if uses} == EXCEPTIONS


def test_every_launched_module_is_a_program(sources):
    modules = {launcher.COMMAND_LINE}
    for text in sources.values():
        modules.update(re.findall(r'\bcompose_command\(\s*"([\w.]+)"', text))
    assert {"agent.on_demand.activator", "server.raft.process"} < modules
    for module in modules:
        last = ast.parse(sources[f"{module.replace('.', '/')}.py"]).body[-1]
        assert ast.unparse(last).startswith("if __name__ == '__main__':"), module


def test_the_product_imports_nothing_that_only_a_checkout_has(sources):
    statement = re.compile(r"^ *(from|import) (benchmarks|deploy|tests)\b", re.MULTILINE)
    assert [path for path, text in sources.items() if statement.search(text)] == []
