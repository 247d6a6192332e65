"""The processes of all meshes that are played, none of which may outlive the player."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
import threading
from typing import Any

_running: set[int] = set()
_starting = threading.Lock()
"""Held while a process starts or a folder is created, and permanently once cleanup has begun."""


def start(command: list[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a process in a group of its own."""
    with _starting:
        process = subprocess.Popen(command, start_new_session=True, **options)
        _running.add(process.pid)
    return process


def end(process: subprocess.Popen[bytes]) -> None:
    """Kill a process and its descendants."""
    _kill(process.pid)
    process.wait()
    _running.discard(process.pid)


def _kill(group: int) -> None:
    try:
        os.killpg(group, signal.SIGKILL)
    except ProcessLookupError:
        pass


def new_folder() -> tempfile.TemporaryDirectory[str]:
    """Create a temporary folder, unless cleanup has begun."""
    with _starting:
        return tempfile.TemporaryDirectory()


def clear_on_signals() -> None:
    """Keep all temporary folders in one, and clean up processes and folders on SIGINT or SIGTERM."""
    tempfile.tempdir = tempfile.mkdtemp(prefix="mesh-")

    def stop(*_: object) -> None:
        _starting.acquire(timeout=3)  # On a second signal, the first handler holds the lock.
        for group in _running:
            _kill(group)
        clear()
        os._exit(130)

    signal.signal(signal.SIGINT, stop)
    signal.signal(signal.SIGTERM, stop)


def clear() -> None:
    """Remove the parent of all temporary folders; processes that were just killed may still write to it."""
    folder = tempfile.tempdir
    while folder and os.path.exists(folder):
        shutil.rmtree(folder, ignore_errors=True)
