"""Recorded conversations with a real Consul, played against our command: no scenario may get worse.

`baseline.json` holds the steps that pass for each scenario; raise it with
`python -m tests.system.conformance.replay --bin .venv/bin/lictor --baseline tests/system/conformance/baseline.json
--raise`.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.fork_client import preloaded_command
from tests.support.netns import ports_of_its_own
from tests.support.runner.retries import report_retry
from tests.support.tools import ROOT

BASELINE = Path(__file__).with_name("baseline.json")
SCENARIOS: list[str] = sorted(json.loads(BASELINE.read_text()))
_WORSE = re.compile(r"^(\S+): \d+ steps pass, \d+ did$", re.MULTILINE)
FAMILIES = sorted({name.split("/")[0] for name in SCENARIOS})


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("family", FAMILIES)
def test_family_is_no_worse_than_its_baseline(family: str, tmp_path: Path) -> None:
    names = [name for name in SCENARIOS if name.startswith(f"{family}/")]

    def play(part: list[str], again: bool = True) -> str:
        """Play some conversations in sequence; return the output of those that got worse.

        Those are replayed once: some steps allow a time, which a busy machine may miss.
        """
        folder = Path(tempfile.mkdtemp(dir=tmp_path))
        command = [sys.executable, "-m", "tests.system.conformance.replay", "--bin", str(folder / "lictor")]
        command += ["--baseline", str(BASELINE), "-j", "1", *part]
        with ports_of_its_own(), preloaded_command(folder / "lictor"):
            played = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=1700, check=False)
        if not played.returncode:
            return ""
        if again and (worse := _WORSE.findall(played.stdout)):
            report_retry(worse, played.stdout[-6000:])
            return play(worse, again=False)
        return played.stdout[-6000:] + played.stderr[-2000:]

    with ThreadPoolExecutor(2) as pool:
        complaints = list(pool.map(play, filter(None, (names[::2], names[1::2]))))
    assert not any(complaints), "\n".join(complaints)
