"""The recorder and the replay agree with each other, and the replay sees what differs."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from tests.support.tools import ROOT

DRAFT = """
about: a key, a command and a name
steps:
  - put: /v1/kv/a?flags=7
    body: one
  - get: /v1/kv/a
  - cli: [kv, get, a]
  - dns: node1.node.consul
"""


def run(module: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run one of the programs against lictor, given by a relative path."""
    lictor = os.path.relpath(Path(sys.executable).with_name("lictor"), ROOT)
    command = [sys.executable, "-m", f"tests.system.conformance.{module}", "--bin", lictor, *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=200, check=False)


def test_a_recording_replays_cleanly_and_a_change_is_detected(tmp_path: Path) -> None:
    draft, scenarios, baseline = tmp_path / "draft.yaml", tmp_path / "scenarios", tmp_path / "baseline.json"
    draft.write_text(DRAFT)
    recorded = run("record", "--scenarios", str(scenarios), str(draft), "kv/new")
    assert recorded.returncode == 0, recorded.stderr

    options = ("--scenarios", str(scenarios), "--baseline", str(baseline))
    same = run("replay", *options, "--raise")
    assert same.returncode == 0, same.stdout
    assert "4 passed, 0 failed" in same.stdout
    assert json.loads(baseline.read_text()) == {"kv/new": 4}

    file = scenarios / "kv" / "new.json"
    scenario = json.loads(file.read_text())
    assert scenario["recorded"][1]["json"][0]["Flags"] == 7
    scenario["recorded"][1]["json"][0]["Flags"] = 8
    scenario["recorded"][2]["stdout"] = ["two"]
    file.write_text(json.dumps(scenario))
    worse = run("replay", *options)
    assert worse.returncode == 1
    assert "Flags: 7, expected 8" in worse.stdout
    assert "kv/new: 3 steps pass, 4 did" in worse.stdout
    assert "2 same     1 wording     1 differ" in worse.stdout


def test_a_missing_program_is_named_in_the_error() -> None:
    command = [sys.executable, "-m", "tests.system.conformance.replay", "--bin", "./no-such-program"]
    refused = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100, check=False)
    assert refused.returncode == 2
    assert "no program './no-such-program'" in refused.stderr
