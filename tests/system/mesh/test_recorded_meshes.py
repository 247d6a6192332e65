"""Recorded meshes of a real Consul with Envoy, built anew with lictor: no scenario may get worse.

`baseline.json` holds the steps that pass for each scenario; raise it with `python -m tests.system.mesh.replay
--bin .venv/bin/lictor --envoy .venv/bin/envoy --baseline tests/system/mesh/baseline.json --raise`.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.fork_client import preloaded_command
from tests.support.netns import ports_of_its_own
from tests.support.runner.retries import report_retry
from tests.support.tools import ROOT, is_root, lacking

BASELINE = Path(__file__).with_name("baseline.json")
SCENARIOS: list[str] = sorted(json.loads(BASELINE.read_text()))
PARTS = 4
"""A quarter of the meshes for each test, so that a parallel run has them at once."""
_WORSE = re.compile(r"^(\S+/\S+): \d+ steps pass, \d+ did$", re.MULTILINE)


@pytest.fixture
def programs(tmp_path: Path) -> str:
    """A PATH for the player, which skips redirection scenarios without iptables, since Consul needs it.

    lictor uses nftables, so if `nft` is installed, it is linked under that name.
    """
    if (nft := shutil.which("nft")) is not None:
        (tmp_path / "iptables").symlink_to(nft)
    return f"{tmp_path}{os.pathsep}{os.environ['PATH']}"


def may_redirect() -> bool:
    return is_root() and all(map(shutil.which, ("nft", "ip", "unshare")))


def play(programs: str, names: list[str]) -> tuple[list[str], str]:
    """Play some scenarios; return those that got worse, and the output."""
    lictor, envoy = Path(programs.partition(os.pathsep)[0], "lictor"), Path(sys.executable).with_name("envoy")
    if not envoy.exists():
        lacking("needs Envoy: the extra `envoy` brings it")
    command = [sys.executable, "-m", "tests.system.mesh.replay", "--bin", str(lictor), "--envoy", str(envoy)]
    command += ["--baseline", str(BASELINE), "-j", "1", "--limit", "30", *(f"{name}.json" for name in names)]
    environment = os.environ | {"PATH": programs}
    with ports_of_its_own(), preloaded_command(lictor):
        played = subprocess.run(
            command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=1700, check=False
        )
    assert " passed, " in played.stdout, played.stdout[-3000:] + played.stderr[-3000:]
    return _WORSE.findall(played.stdout), played.stdout[-6000:]


@pytest.mark.timeout(3500)
@pytest.mark.parametrize("part", range(PARTS))
def test_no_mesh_is_worse_than_its_baseline(part: int, programs: str) -> None:
    names = [name for name in SCENARIOS[part::PARTS] if may_redirect() or not name.startswith("redirect/")]
    worse, said = play(programs, names)
    if worse:  # Results depend on chance and timing; a real regression fails again.
        report_retry(worse, said)
        worse, said = play(programs, worse)
    assert not worse, said
