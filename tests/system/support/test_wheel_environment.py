"""However a system test starts lictor, it gets the one from the wheel, and nothing can fall back on the checkout."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import lictor
from eventloop import launcher
from tests.support import fork_client
from tests.support.process import LICTOR
from tests.support.runner.wheel import FROM_WHEEL
from tests.support.terminal import Terminal
from tests.support.tools import need_namespaces

pytestmark = pytest.mark.skipif(FROM_WHEEL not in os.environ, reason="this run uses the editable installation")


def test_the_tests_import_the_installed_modules():
    assert Path(launcher.ROOT) == Path(lictor.__file__).parent
    assert Path(launcher.ROOT).is_relative_to(sys.prefix)


def test_commands_are_the_installed_ones_whether_forked_or_not():
    assert f"{launcher.ROOT}/docs" in subprocess.check_output([LICTOR, "-h"], text=True)
    assert f"{launcher.ROOT}/docs" in fork_client.run(["-h"]).stdout


def test_a_child_process_cannot_import_the_checkout():
    done = subprocess.run([sys.executable, "-c", "import agent"], capture_output=True, text=True, check=False)
    assert "No module named 'agent'" in done.stderr


def test_a_typed_guide_cannot_import_the_checkout(tmp_path):
    need_namespaces()
    terminal = Terminal(tmp_path)
    try:
        assert "No module named 'agent'" in terminal.type("! python3 -c 'import agent'")
        assert f"{launcher.ROOT}/docs" in terminal.type("lictor -h")
    finally:
        terminal.close()
