"""Runs a command, and fails if it leaves processes behind.

The calling process becomes a subreaper: Linux hands it the command's orphans, so it finds those and no others.
"""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys

import psutil

PR_SET_CHILD_SUBREAPER = 36
GRACE_SECONDS = 10
"""The time that processes get to notice that the command has ended."""


def run(command: list[str]) -> int:
    """Run the command, then kill and report what it left running. Returns an exit code."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    child = subprocess.Popen(command)
    for number in (signal.SIGINT, signal.SIGHUP):  # The terminal sends these to the command, too.
        signal.signal(number, lambda *_: None)
    signal.signal(signal.SIGTERM, lambda *_: os.kill(child.pid, signal.SIGTERM))
    code = _reap_until_exit(child.pid)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)

    psutil.wait_procs(psutil.Process().children(recursive=True), GRACE_SECONDS)
    leaked = psutil.Process().children(recursive=True)
    descriptions = [description for process in leaked if (description := _describe(process))]
    for process in leaked:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()
    psutil.wait_procs(leaked, GRACE_SECONDS)
    if descriptions:
        print("FAILED: tests left these processes running; they are now killed:", *descriptions, sep="\n  ")
        return code or 1
    return code


def _reap_until_exit(child_pid: int) -> int:
    """Collect orphans as they exit, as init would, until the child exits. Returns its exit code as a shell has it."""
    while True:
        pid, status = os.wait()
        if pid == child_pid:
            code = os.waitstatus_to_exitcode(status)
            return code if code >= 0 else 128 - code


def _describe(process: psutil.Process) -> str:
    """Return the test that started a process, and the command line; empty if the process has exited."""
    try:
        facts = process.as_dict(["cmdline", "environ", "status"])
    except psutil.NoSuchProcess:
        return ""
    if facts["status"] == psutil.STATUS_ZOMBIE:
        return ""
    test = (facts["environ"] or {}).get("PYTEST_CURRENT_TEST", "an unknown test")
    return f"{test}: {' '.join(facts['cmdline'] or ())[:300]}"
