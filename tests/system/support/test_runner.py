"""What a run leaves out, and what it reports: tried on a small project, with workers as in `./dev test`."""

import os
import subprocess
import sys

import pytest

from tests.support.runner.selection import ALWAYS
from tests.support.tools import ROOT

TESTS = """
import pathlib, subprocess, sys, pytest
from tests.support.runner.retries import report_retry

def test_always():
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.3: pass"])
    for _ in range(2):
        report_retry(["kv/locks"], "what differed")

@pytest.mark.extended
def test_extended(): pass

@pytest.mark.on_change("code")
def test_on_change():
    assert pathlib.Path("code/file").read_text() == "right"

@pytest.mark.on_change("code")
def test_without_its_tool():
    pytest.skip()
"""


@pytest.fixture
def run(tmp_path):
    for name, text in {"test_it.py": TESTS, "code/file": "right", **dict.fromkeys(ALWAYS, "")}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    plugins = ["xdist.plugin", *(f"tests.support.runner.{name}" for name in ("selection", "durations", "retries"))]
    variables = {"PYTHONPATH": str(ROOT), "XDG_CACHE_HOME": str(tmp_path), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment = {"PATH": os.environ["PATH"], "PYTEST_PLUGINS": ",".join(plugins), **variables}

    def run(*options):
        command = [sys.executable, "-m", "pytest", f"--basetemp={tmp_path}/tmp", *options]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout

    return run


def test_a_test_is_left_out_only_after_it_has_passed_with_the_same_files(run, tmp_path):
    assert "2 passed, 1 skipped" in run("--routine")
    output = run("--routine", "-n1")
    assert "1 passed, 1 skipped" in output
    assert "left out: 1 of test_it.py (unchanged" in output and "left out: 1 of test_it.py (only with --all)" in output
    assert "3 passed, 1 skipped" in run()
    (tmp_path / "code/file").write_text("wrong")
    for _ in range(2):
        assert "1 failed" in run("--routine")


def test_the_steps_of_a_story_are_left_out_only_together(run, tmp_path):
    (tmp_path / "test_it.py").write_text(f"{TESTS}\npytestmark = pytest.mark.xdist_group('story')")
    for _ in range(2):
        assert "2 passed, 1 skipped" in run("--routine")


def test_retries_and_durations_are_reported(run, tmp_path):
    output = run("-n1", "--durations-file=times.tsv")
    assert "retries: 2\n  kv/locks\n  kv/locks\n" in output and "what differed" in output
    _, _, module, *tests = (tmp_path / "times.tsv").read_text().splitlines()
    assert module in output and len(tests) == 4
    assert float(module.split()[1]) >= 0.2, "the CPU time of a child process counts"
