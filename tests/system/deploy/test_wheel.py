"""The wheel and the source distribution: their contents, and that they work in a clean environment."""

import os
import re
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from agent.cli.shell_completion import SCRIPTS
from agent.config.version import PACKAGES, VERSION
from deploy.build_hook import MANUAL
from deploy.wheel import build
from tests.support.consul.archives import extract
from tests.support.process import Agent
from tests.support.tools import ROOT, need_program
from tests.system.deploy.conftest import NAMESAKES, add_namesakes
from tests.system.upgrade.releases import RELEASES, checkout

ELSEWHERE = {key: value for key, value in os.environ.items() if key not in ("PYTHONPATH", "VIRTUAL_ENV")}


# Dependencies are fetched from a registry, which takes minutes on a busy machine.
pytestmark = [pytest.mark.xdist_group("wheel"), pytest.mark.timeout(900)]


def test_the_same_tree_gives_the_same_bytes(built: tuple[Path, Path], tmp_path: Path) -> None:
    with tarfile.open(built[1]) as archive:
        extract(archive, tmp_path)
    unpacked = build(tmp_path / "unpacked", tmp_path / f"lictor-{VERSION}")
    assert unpacked[0].read_bytes() == built[0].read_bytes(), "the wheel from the source distribution"
    assert build(tmp_path / "again")[1].read_bytes() == built[1].read_bytes()


def test_the_wheel_holds_the_program_and_nothing_else(built: tuple[Path, Path]) -> None:
    with zipfile.ZipFile(built[0]) as wheel:
        names = set(wheel.namelist())
    meta, data = f"lictor-{VERSION}.dist-info", f"lictor-{VERSION}.data"
    assert {name.split("/")[0] for name in names} == {"lictor", meta, data}
    inside = {name.split("/")[1] for name in names if name.startswith("lictor/")}
    shipped = (*PACKAGES, *MANUAL)
    assert inside == {*shipped, *(file.name for file in (ROOT / "lictor").glob("*.*"))}
    listed = subprocess.run(["git", "ls-files", *shipped], cwd=ROOT, capture_output=True, text=True, check=False)
    assert listed.returncode or {f"lictor/{name}" for name in listed.stdout.split()} <= names


def test_packages_with_the_same_names_are_unaffected(installed: Path, tmp_path: Path) -> None:
    add_namesakes(tmp_path)
    python = installed / "bin/python"
    for command in ([installed / "bin/lictor"], [python, "-m", "lictor"], [python, "-I", "-m", "lictor"]):
        done = subprocess.run([*command, "version"], cwd=tmp_path, env=ELSEWHERE, capture_output=True, check=True)
        assert f"lictor v{VERSION}".encode() in done.stdout
    for name in NAMESAKES:  # Even for a program that searches lictor's folder.
        asked = f"import lictor, {name}; print({name}.OWNER)"
        done = subprocess.run([python, "-P", "-c", asked], env=ELSEWHERE, capture_output=True, check=True)
        assert done.stdout == b"somebody else\n"


def test_the_wheel_upgrades_a_release_with_a_different_layout(built: tuple[Path, Path], tmp_path: Path) -> None:
    older, _ = build(tmp_path / "dist", checkout(list(RELEASES)[-1]))
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "env"], check=True)
    python = tmp_path / "env/bin/python"
    (packages,) = tmp_path.glob("env/lib/python*/site-packages")
    for wheel in (older, built[0]):
        pip = [sys.executable, "-m", "pip", "--python", str(python), "install", "--quiet", "--no-deps", "--no-index"]
        subprocess.run([*pip, str(wheel)], check=True)
        subprocess.run([python, "-m", "compileall", "-q", packages], check=True)
    assert {path.name for path in packages.iterdir()} == {"lictor", f"lictor-{VERSION}.dist-info"}


def test_the_agent_runs_in_a_clean_environment(installed: Path, tmp_path: Path) -> None:
    add_namesakes(tmp_path)
    agent = Agent(
        tmp_path, ["-server", "-bootstrap", "-ui", f"-data-dir={tmp_path}/data"], {"enable_script_checks": True}
    )
    agent.program = (str(installed / "bin/lictor"),)
    agent.start(cwd=tmp_path, env=ELSEWHERE)
    try:
        # The environment has no bytecode yet, and other tests may leave the compiler little of a core.
        agent.until(lambda: agent.json("GET", "/v1/status/leader"), seconds=300)
        page = agent.request("GET", "/ui/")[1].decode()
        scripts = re.findall(r'(?:src|href)="([^"]+\.(?:js|css|svg))"', page)
        assert scripts
        for path in scripts:
            assert agent.request("GET", path if path.startswith("/") else f"/ui/{path}")[0] == 200, path
        agent.until(lambda: agent.json("PUT", "/v1/kv/greeting", b"ave"))
        # Scripts that the agent runs find their own packages, not lictor's.
        script = [str(installed / "bin/python"), "-P", "-c", "import model; print(model.OWNER)"]
        agent.json("PUT", "/v1/agent/check/register", {"Name": "own", "Args": script, "Interval": "1s"})
        agent.until(lambda: agent.json("GET", "/v1/agent/checks")["own"]["Output"] == "somebody else\n")
        command, environment = agent.command("kv", "get", "greeting")
        assert (
            subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, check=True).stdout == b"ave\n"
        )
    finally:
        assert agent.stop() == 0


def test_the_python_example_and_the_fixture_work(installed: Path, tmp_path: Path) -> None:
    add_namesakes(tmp_path)
    example, test = re.findall(r"```python\n(.*?)```", (ROOT / "docs/python.md").read_text(), re.DOTALL)[:2]
    program = f"""import sys
path = list(sys.path)
{example}
assert sys.path == path and not sys.modules.keys() & {set(PACKAGES)}
import model
print(model.OWNER)"""
    options = {"cwd": tmp_path, "stdout": subprocess.PIPE, "text": True, "check": True}
    done = subprocess.run([installed / "bin/python", "-c", program], env=ELSEWHERE, **options)
    assert done.stdout == "web-8000\nsomebody else\n"

    # This environment's pytest and py-consul, with the wheel's lictor and no other plugin.
    (tmp_path / "test_greeting.py").write_text(test)
    (packages,) = installed.glob("lib/python*/site-packages")
    environment = {**ELSEWHERE, "PYTHONPATH": str(packages), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run([sys.executable, "-m", "pytest", "-p", "lictor", "test_greeting.py"], env=environment, **options)


def test_the_wheel_includes_manual_pages_and_completion(installed: Path) -> None:
    manual = subprocess.run(
        [need_program("man"), "-M", installed / "share/man", "lictor", "kv"],
        env={**ELSEWHERE, "MANPAGER": "cat", "MANWIDTH": "80"}, capture_output=True, text=True, check=True,
    ).stdout  # fmt: skip
    assert "lictor kv put [options] KEY" in manual
    assert (installed / "share/bash-completion/completions/lictor").read_text() == SCRIPTS["bash"]
    found = f"fpath=({installed}/share/zsh/site-functions $fpath)"
    zsh = f"{found}; autoload -Uz compinit; compinit -D; print $_comps[lictor]"
    done = subprocess.run([need_program("zsh"), "-f", "-c", zsh], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "_lictor"
