"""What `./dev test --system` runs, leaves out and reports, tried on a small project with a copy of the runner."""

import os
import re
import shutil
import subprocess
import sys

import psutil
import pytest

from tests.support.runner.records import Record, read_records, write_records
from tests.support.tools import ROOT, need_program

PASSES, FAILS = "def test_it(): pass\n", "def test_it(): assert False\n"
MEASURED = """
import subprocess, sys, pytest
from tests.support.runner.retries import report_retry

@pytest.mark.xdist_group("story")
@pytest.mark.parametrize("address", ["a@b"])
def test_it(address):
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 1: pass"])
    for _ in range(2):
        report_retry(["kv/locks"], "what differed")
"""
LEAKS = """
import pathlib, subprocess

def test_it():
    pathlib.Path("pid").write_text(str(subprocess.Popen(["sleep", "600"], start_new_session=True).pid))
"""
MODULES = {area: f"tests/system/{area}/test_{area}.py" for area in ("cli", "http", "ui")}


class Project:
    """Three areas, each with a module that is recorded with a minute."""

    def __init__(self, root):
        self.root = root
        shutil.copytree(ROOT / "tests/support/runner", root / "tests/support/runner")
        for name in ("tests/__init__.py", "tests/support/tools.py", "tests/support/sandbox.py"):
            shutil.copy(ROOT / name, root / name)
        shutil.copytree(ROOT / "eventloop", root / "eventloop")
        self.write(".gitignore", "__pycache__\nbuild\n")
        self.write("pytest.ini", "[pytest]\naddopts = --basetemp=.git/tmp\n")
        for module in MODULES.values():
            self.write(module, PASSES)
        write_records(root, dict.fromkeys(MODULES.values(), Record(seconds=240, cpu=0, serial=1)))
        self.commit()

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def commit(self):
        need_program("git")
        commands = "git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm test"
        subprocess.run(commands, shell=True, cwd=self.root, env={"PATH": os.environ["PATH"]}, check=True)

    def run(self, *arguments, code=0):
        environment = {
            "PATH": os.environ["PATH"],
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTEST_PLUGINS": "xdist.plugin,tests.support.runner.durations,tests.support.runner.retries",
            "TEST_WORKERS": "1",
            "XDG_CACHE_HOME": str(self.root / "build"),
        }
        command = [sys.executable, "-m", "tests.support.runner.system", "--editable", *arguments]
        done = subprocess.run(command, cwd=self.root, env=environment, capture_output=True, text=True)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def list_areas_that_ran(output):
    return sorted(re.findall(r"\ttests/system/(\w+)/", output))


def test_runs_rotate_and_print_what_they_left_out(project):
    outputs = [project.run("--budget=1") for _ in MODULES]
    assert sorted(map(list_areas_that_ran, outputs)) == [["cli"], ["http"], ["ui"]]
    assert all("Left out, in rotation (2):" in output for output in outputs)
    project.write("ui/page.js", "")
    assert "To run, in an area that changed (1):\n  ui: test_ui.py" in project.run("--budget=1", "--plan")


def test_a_changed_module_that_does_not_fit_is_first_in_the_next_run(project):
    for area in ("cli", "ui"):
        project.write(MODULES[area], f"\n{PASSES}")
    project.commit()
    first, second = project.run("--budget=1"), project.run("--budget=1")
    assert "Left out, new or changed (1):" in first and "To run, new or changed (1):" in second
    assert list_areas_that_ran(first + second) == ["cli", "ui"]


def test_a_failed_module_runs_until_it_passes(project):
    project.write(MODULES["cli"], FAILS)
    project.run("--budget=1", code=1)
    project.write(MODULES["cli"], PASSES)
    assert "To run, failed in an earlier run (1):\n  cli: test_cli.py" in project.run("--budget=1")
    assert "failed in an earlier run" not in project.run("--plan")


def test_areas_and_parts_run_whole(project):
    assert list_areas_that_ran(project.run("cli", "ui")) == ["cli", "ui"]
    assert list_areas_that_ran(project.run("--part=1")) == ["cli", "http", "ui"]
    assert "The areas are: cli, http, ui" in project.run("dns", code=2)
    assert "between 1 and 1" in project.run("--part=0", code=2)


def test_retries_and_durations_are_reported(project):
    project.write(MODULES["cli"], MEASURED)
    project.write(MODULES["ui"], FAILS)
    output = project.run("--record", "cli", "ui", code=1)
    assert "retries: 2\n  kv/locks\n  kv/locks\n" in output and "what differed" in output
    records = read_records(project.root)
    assert records[MODULES["cli"]].cpu >= 1, "the CPU time of a child process counts"
    assert records[MODULES["cli"]].group == "story"
    assert records[MODULES["ui"]].seconds == 240, "a failure is no measurement"


def test_a_process_that_a_test_leaves_behind_is_killed_and_fails_the_run(project):
    project.write(MODULES["cli"], LEAKS)
    assert "test_cli.py::test_it (call): sleep 600" in project.run("cli", code=1)
    assert not psutil.pid_exists(int((project.root / "pid").read_text()))
