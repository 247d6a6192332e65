"""Which processes end with a command, and when."""

import os
import signal
import subprocess
from contextlib import ExitStack

import pytest

from agent.cli.process_tree import guarded_tree


@pytest.fixture
def start():
    def start(**options):
        process = stack.enter_context(subprocess.Popen(["sleep", "600"], **options))
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        yield start


async def test_members_end_but_daemons_and_unrelated_processes_do_not(start):
    with guarded_tree() as tree:
        marked = {**os.environ, tree.variable: "true"}
        members = [start(start_new_session=True), start(process_group=tree.group), start(env=marked)]
        others = [start(), start(env=marked, start_new_session=True)]
        tree.add(members[0].pid)
        await tree.terminate()
    assert [process.poll() for process in members] == [-signal.SIGTERM] * 3
    assert [process.poll() for process in others] == [None, None]


def test_only_an_exception_makes_the_guard_end_the_command(start):
    command = start()
    with guarded_tree() as tree:
        tree.add(command.pid)
    assert command.poll() is None
    with pytest.raises(BrokenPipeError), guarded_tree() as tree:
        tree.add(command.pid)
        raise BrokenPipeError
    assert command.poll() == -signal.SIGTERM


async def test_a_command_runs_and_ends_without_a_shell_to_guard_it(start, monkeypatch):
    def no_shell(*_, **__):
        raise FileNotFoundError(2, "No such file or directory", "/bin/sh")

    monkeypatch.setattr(subprocess, "Popen", no_shell)
    with guarded_tree() as tree:
        monkeypatch.undo()
        command = start(process_group=tree.group)
        tree.add(command.pid)
        assert os.getpgid(command.pid) == command.pid
        await tree.terminate()
    assert command.poll() == -signal.SIGTERM
