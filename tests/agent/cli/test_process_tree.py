"""Which processes end with a command, and when."""

import os
import signal
import subprocess
import time
from contextlib import ExitStack
from subprocess import PIPE

import psutil
import pytest

from agent.cli.process_tree import ProcessTree
from agent.cli.watchdog import Watchdog


@pytest.fixture
def start():
    def start(script=":", **options):
        command = ["sh", "-c", f"{script}; echo; read -r _"]
        process = stack.enter_context(subprocess.Popen(command, stdin=PIPE, stdout=PIPE, **options))
        stack.callback(process.kill)
        process.stdout.readline()
        return process

    with ExitStack() as stack:
        yield start


def test_members_end_but_daemons_and_unrelated_processes_do_not(start):
    tree = ProcessTree()
    marked = {**os.environ, tree.variable: "true"}
    members = [start(start_new_session=True), start(process_group=0), start(env=marked)]
    others = [start(), start(env=marked, start_new_session=True)]
    tree.set_root(members[0].pid)
    tree.group = members[1].pid
    tree.terminate()
    assert [process.poll() for process in members] == [-signal.SIGTERM] * 3
    assert [process.poll() for process in others] == [None, None]


def test_a_suspended_process_can_clean_up(start):
    tree, command = ProcessTree(), start("trap 'exit 7' TERM")
    tree.set_root(command.pid)
    command.send_signal(signal.SIGSTOP)
    tree.terminate()
    assert command.poll() == 7


@pytest.mark.skipif(not psutil.LINUX, reason="only Linux lists processes in /proc")
def test_the_root_and_the_group_end_without_proc(start, monkeypatch, tmp_path):
    tree, root, other = ProcessTree(), start("trap '' TERM"), start("trap '' TERM", process_group=0)
    with monkeypatch.context() as patch:
        patch.setattr(psutil, "PROCFS_PATH", str(tmp_path))
        tree.set_root(root.pid)
        tree.group = other.pid
        tree.limit_grace_period(time.monotonic())
        tree.terminate()
    assert root.wait(60) == other.wait(60) == -signal.SIGKILL


def test_only_an_exception_ends_the_command_even_if_the_watchdog_is_dead(start):
    tree, command = ProcessTree(), start()
    tree.set_root(command.pid)
    with Watchdog(tree) as watchdog:
        watchdog.set_root(command.pid)
    assert command.poll() is None
    with pytest.raises(BrokenPipeError), Watchdog(tree):
        os.kill(tree.watchdog, signal.SIGKILL)
        raise BrokenPipeError
    assert command.poll() == -signal.SIGTERM


def test_the_watchdog_outlives_signals_for_its_group_and_acts_at_the_deadline(start):
    tree = ProcessTree()
    with Watchdog(tree) as watchdog:
        for number in (signal.SIGHUP, signal.SIGTERM, signal.SIGTSTP, signal.SIGUSR1):
            os.killpg(tree.group, number)
        root, other = start("trap '' TERM"), start("trap '' TERM", process_group=tree.group)
        watchdog.set_root(root.pid)
        assert not watchdog.has_expired
        now = time.monotonic()
        watchdog.set_deadlines(now, now)
        assert root.wait(60) == other.wait(60) == -signal.SIGKILL
        watchdog.set_deadlines(now + 600, now + 600)
        assert watchdog.has_expired, "a late renewal does not bring the command back"
