"""The files shipped in the Debian packages, used unmodified."""

import re
import shlex
from pathlib import Path

from agent.cli.commands import COMMANDS
from agent.cli.flags import parse
from tests.support.process import Agent
from tests.support.tools import ROOT

TEMPLATES = ROOT / "deploy" / "debian"


def test_one_machine_alone_gets_a_leader_and_the_ui(tmp_path: Path) -> None:
    files = [f"-config-file={TEMPLATES / name}" for name in ("lictor.hcl", "single.hcl")]
    agent = Agent(tmp_path, files, {"data_dir": str(tmp_path / "data")})
    agent.start()
    try:
        agent.ready()
        assert agent.request("GET", "/ui/")[0] == 200
    finally:
        agent.stop()


def test_the_sidecar_unit_runs_an_existing_command() -> None:
    unit = (ROOT / "deploy" / "lictor-envoy@.service").read_text()
    start = re.search(r"^ExecStart=(.*)$", unit, re.MULTILINE)
    assert start is not None
    program, *words = shlex.split(start[1].replace("%i", "web").replace("${ADMIN_BIND}", "127.0.0.1:19000"))
    assert program == "/usr/bin/lictor" and words[:2] == ["connect", "envoy"]
    command = COMMANDS["connect envoy"]
    flags = parse(words[2:], command.flags + command.shared)
    assert flags["sidecar-for"] == "web" and not flags.arguments
    assert "\nExecStop=-/usr/bin/lictor connect drain -admin-bind=${ADMIN_BIND}\n" in unit
