"""Each command in the README, "Installing" and the steps of "Upgrading" stands verbatim in a test that types it."""

import ast
import re

from tests.support.terminal import code_blocks
from tests.support.tools import ROOT

PAGES = ("README.md", "docs/installing.md", "docs/upgrading.md")
END_OF_STEPS = "### While releases are mixed"
"""What follows this heading is about earlier releases."""
TYPISTS = ("conftest", "test_deb", "test_image", "test_installation", "test_vagrantfile")
"""The modules in `tests/system/deploy` that type them; `.ci/run` has those that run tests themselves."""
RETURNS = ("upgrade/test_return.py", "cluster/careless/procedures.py")
"""The modules in `tests/system` that type the ways back."""
NO_COMMANDS = {"python3 (<< 3.16)"}
_COMMAND = re.compile(r"(?:[a-z./][\w./-]*) (?![={]).*")


def list_commands(page):
    """The lines of a page's shell blocks, and the commands in its text."""
    text = (ROOT / page).read_text().partition(END_OF_STEPS)[0]
    for block in re.findall(r"```(?:sh|bash|shell|console)\n(.*?)```", text, re.DOTALL):
        yield from (re.sub(r"^ *(host\d\$ )?| +# .*", "", line) for line in block.strip().splitlines())
    yield from filter(_COMMAND.fullmatch, re.findall(r"`([^`\n]+)`", text))


def list_strings(module):
    tree = ast.parse((ROOT / "tests/system" / module).read_text())
    docstrings = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    return [str(node.value) for node in ast.walk(tree) if isinstance(node, ast.Constant) and node not in docstrings]


def test_every_command_is_typed():
    typed = [text for module in TYPISTS for text in list_strings(f"deploy/{module}.py")]
    typed += [text for module in RETURNS for text in list_strings(module)]
    typed += code_blocks("docs/upgrading.md", "console")  # By test_return.py.
    typed += [line.partition("#")[0] for line in (ROOT / ".ci/run").read_text().splitlines()]
    typed += code_blocks("docs/cluster.md", "console")[:1]  # By test_invitations.py, on four hosts.
    commands = {command.removesuffix(" [DIRECTORY]") for page in PAGES for command in list_commands(page)} - NO_COMMANDS
    untyped = {command for command in commands if not any(command in text for text in typed)}
    assert untyped == set(), f"type new commands in one of {TYPISTS}"
