"""Which Python `./dev` chooses, and what it installs there. Scripts stand in for the interpreters."""

import re
import shutil
import subprocess
import sys

import pytest

from deploy.deb import PYTHONS
from tests.support.tools import ROOT

NEWEST = int(PYTHONS[-1].removeprefix("3."))
INTERPRETER = """#!/bin/sh
case "$*" in
-V | *"print(sys.version)") echo Python 3.{minor} ;;
*version_info*) exec {python} -IS -c "import sys; sys.version_info = (3, {minor}, 1); $2" ;;
"-m venv"*) mkdir -p "$4/bin" && cp "$0" "$4/bin/python" ;;
"-m pip"*) echo "3.{minor}: $*" ;;
esac
"""


@pytest.fixture
def make_env(tmp_path):
    for name in ("dev", "pyproject.toml", "requirements-test.lock", "requirements-docs.lock"):
        shutil.copy(ROOT / name, tmp_path)
    (programs := tmp_path / "bin").mkdir()
    for name in ("cat", "cksum", "cp", "dirname", "ls", "mkdir", "readlink", "seq"):
        (programs / name).symlink_to(shutil.which(name))

    def make_env(minors, **environment):
        for name, minor in minors.items():
            (programs / name).write_text(INTERPRETER.format(minor=minor, python=sys.executable))
            (programs / name).chmod(0o755)
        environment["PATH"] = str(programs)
        return subprocess.run([tmp_path / "dev", "env"], env=environment, capture_output=True, text=True)

    return make_env


@pytest.mark.parametrize("minor", [11, NEWEST])
def test_a_python_of_the_debian_package_gets_the_locked_versions_once(make_env, minor):
    done = make_env({"python3": minor, "python3.12": 12})
    assert re.search(rf"3\.{minor}: .*--require-hashes --requirement requirements-test.lock", done.stdout)
    again = make_env({})
    assert (again.returncode, again.stdout, again.stderr) == (0, "", "")


def test_a_newer_python_gives_way_to_another_installed_one(make_env):
    done = make_env({"python3": NEWEST + 1, "python3.12": 12})
    assert f"Python 3.{NEWEST + 1} is newer than the lock files; using python3.12" in done.stderr
    assert re.search(r"3\.12: .*requirements-test.lock", done.stdout)


@pytest.mark.parametrize(("others", "environment"), [({}, {}), ({"python3.12": 12}, {"PYTHON": "python3"})])
def test_a_newer_python_that_is_alone_or_chosen_gets_unlocked_versions(make_env, others, environment):
    done = make_env({"python3": NEWEST + 1, **others}, **environment)
    assert done.returncode == 0 and "using unlocked versions" in done.stderr
    assert ".[build,envoy,test]" in done.stdout and ".lock" not in done.stdout


def test_an_old_or_mistyped_python_is_refused(make_env):
    done = make_env({"python3": 10})
    assert done.returncode == 1 and "needs Python 3.11 or newer" in done.stderr
    done = make_env({"python3": 12}, PYTHON="pyhton3")
    assert done.returncode == 1 and "PYTHON=pyhton3 is not" in done.stderr


def test_a_link_to_the_script_uses_the_checkouts_environment(make_env, tmp_path):
    make_env({"python3": 12})
    (link := tmp_path / "bin/dev").symlink_to(tmp_path / "dev")
    done = subprocess.run([link, "env"], env={"PATH": str(link.parent)}, capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
