"""Running child commands, without an agent."""

import subprocess
import sys

import pytest

from agent.cli import child_process


def test_a_command_keeps_running_if_no_shell_can_supervise_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """An error here would release the lock while the command is still running."""

    def no_shell(*_: object, **__: object) -> None:
        raise FileNotFoundError(2, "No such file or directory", "/bin/sh")

    with monkeypatch.context() as without_shell:
        without_shell.setattr(subprocess, "Popen", no_shell)
        with child_process.guarded_group() as group:
            without_shell.undo()
            command = subprocess.run(
                [sys.executable, "-c", "import os; print(os.getpgrp() == os.getpid())"],
                process_group=group,
                capture_output=True,
                check=True,
            )
    assert command.stdout == b"True\n"
