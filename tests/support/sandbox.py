"""Runs a command where a user who is not root may make network namespaces: `python -m tests.support.sandbox COMMAND`.

The command is root of a user namespace, with its own loopback, `/run` and `/dev/shm`. It has no other users and no
network, so it hands downloads to `run_outside`. For root, and where the kernel refuses, the command runs as it is.
"""

from __future__ import annotations

import getpass
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from multiprocessing.connection import Client, Connection, Listener
from pathlib import Path
from typing import Any

_OUTSIDE = "LICTOR_SANDBOX"
"""The environment variable with the socket at which the process outside the sandbox listens."""
_SET_UP = 'ip link set lo up && mount -t tmpfs tmpfs /run && mount -t tmpfs tmpfs /dev/shm && exec "$@"'
_ENTER = ("unshare", "--user", "--map-root-user", "--net", "--mount", "sh", "-c", _SET_UP, "sh")


def is_sandboxed() -> bool:
    """Whether this process is root only in its own user namespace."""
    return _OUTSIDE in os.environ


def run_outside(command: Sequence[str | Path], **options: Any) -> subprocess.CompletedProcess[Any]:
    """`subprocess.run` for a command that needs the machine's network."""
    if not is_sandboxed():
        return subprocess.run(command, check=False, **options)
    with Client(os.environ[_OUTSIDE]) as connection:
        connection.send((command, options))
        result = connection.recv()
    if isinstance(result, Exception):
        raise result
    return result


def _serve(listener: Listener) -> None:
    while True:
        threading.Thread(target=_run, args=(listener.accept(),), daemon=True).start()


def _run(connection: Connection) -> None:
    with connection:
        command, options = connection.recv()
        try:
            connection.send(subprocess.run(command, check=False, **options))
        except (OSError, subprocess.TimeoutExpired) as error:
            connection.send(error)


def _find_obstacle() -> str:
    """Return why no sandbox can be made, or nothing."""
    if missing := [program for program in ("unshare", "ip", "mount") if not shutil.which(program)]:
        return f"{missing[0]} is not installed"
    probe = subprocess.run([*_ENTER, "true"], capture_output=True, text=True, check=False)
    return (probe.stderr.strip() or "unshare failed") if probe.returncode else ""


def main(command: list[str]) -> int:
    """Run the command and return its exit code."""
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if os.geteuid() == 0:
        os.execvp(command[0], command)
    if obstacle := _find_obstacle():
        print(f"no user namespaces ({obstacle}): tests that need a network of their own are skipped", file=sys.stderr)
        os.execvp(command[0], command)
    signal.signal(signal.SIGINT, lambda *_: None)  # The command gets Ctrl-C, too, and cleans up.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # Not TMPDIR, which may be below /run.
        listener = Listener(f"{folder}/outside")
        threading.Thread(target=_serve, args=(listener,), daemon=True).start()
        # pytest names its temporary directory after the user, and the one of "root" is not ours.
        environment = {**os.environ, _OUTSIDE: listener.address, "LOGNAME": getpass.getuser()}
        code = subprocess.call([*_ENTER, *command], env=environment)
        listener.close()
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
