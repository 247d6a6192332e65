import signal
import subprocess
import sys
from pathlib import Path

from tests.support.tools import ROOT

HEAR = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
"""A shell's background jobs ignore interrupts, and so do their children."""
PARENT = f"""
{HEAR}
import sys
from deploy.release import run_interruptible
run_interruptible([sys.executable, "-c", sys.argv[1]])
"""
CHILD = f"""
{HEAR}
import pathlib, time
try:
    print("ready", flush=True)
    time.sleep(600)
finally:
    time.sleep(1)
    pathlib.Path("ended").touch()
"""


def test_an_interrupted_check_can_stop_its_children(tmp_path: Path) -> None:
    environment = {"PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-c", PARENT, CHILD.replace("ended", str(tmp_path / "ended"))]
    with subprocess.Popen(
        command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        process.send_signal(signal.SIGINT)
        assert process.wait(60)
    assert (tmp_path / "ended").exists()
