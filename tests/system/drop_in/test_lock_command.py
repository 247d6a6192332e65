"""`lock`: what its timeout covers, signals, terminals, and the keys of a semaphore."""

import os
import select
import signal
import subprocess
import sys

import psutil
import pytest

from kv.client import SEMAPHORE_FLAG
from tests.support.tools import need_program

JOB = "echo started; exec sleep 600"


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server()


def read_line(stream):
    assert select.select([stream], [], [], 60)[0]
    return stream.readline().strip()


def find_sessions(server, name):
    return [session["ID"] for session in server.get("session/list") if session["Name"] == name]


@pytest.mark.parametrize("slots", [1, 2])
@pytest.mark.parametrize("flag", ["-timeout=1ns", "-stale"])
def test_a_free_lock_is_acquired(server, flag, slots):
    result = server.cli("lock", flag, f"-n={slots}", "free", "echo ran")
    assert (result.returncode, result.stdout) == (0, "ran\n")


def test_two_spellings_of_a_prefix_are_one_lock(server):
    with server.running("lock", "/jobs//./backup/", JOB) as holder:
        assert read_line(holder.stdout) == "started"
        result = server.cli("lock", "-timeout=1ms", "jobs/backup", "echo ran")
        holder.terminate()
        assert (holder.wait(60), result.returncode, result.stdout) == (0, 1, "")


def test_each_step_and_a_fatal_signal_are_reported(server):
    result = server.cli("lock", "-verbose", "-child-exit-code", "steps", "kill -KILL $$")
    assert (result.returncode, result.stderr) == (2, "Error running handler: signal: killed\n")
    first, *_, last = result.stdout.splitlines()
    assert (first, last) == ("Setting up lock at path: steps/.lock", "Cleanup succeeded")


def test_an_interrupt_reaches_the_command(server):
    job = "from signal import *; pthread_sigmask(SIG_BLOCK, {SIGINT, SIGTERM}); print(); print(sigwait({SIGINT}).name)"
    with server.running("lock", "-shell=false", "interrupt", sys.executable, "-uc", job) as holder:
        read_line(holder.stdout)
        holder.send_signal(signal.SIGINT)
        assert (read_line(holder.stdout), holder.wait(60)) == ("SIGINT", 0)


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGQUIT], ids=lambda number: number.name)
def test_a_hangup_or_quit_releases_the_lock(lictor_only, server, request, number):
    previous = signal.signal(number, signal.SIG_DFL)  # A test run in the background ignores them.
    request.addfinalizer(lambda: signal.signal(number, previous))
    with server.running("lock", number.name, JOB) as holder:
        assert read_line(holder.stdout) == "started"
        holder.send_signal(number)
        assert holder.wait(60) == 128 + number
    assert server.send("GET", f"kv/{number.name}/.lock").status == 404


@pytest.mark.parametrize(("words", "code"), [(("lock", "prompt"), 0), (("watch", "-type=nodes"), 1)])
def test_a_command_can_prompt_at_the_terminal(server, words, code):
    command, environment = server.command(*words, f"read -r word </dev/tty; echo $word; exit {code}")
    keyboard, terminal = os.openpty()
    session = [need_program("setsid"), "--ctty", *command]
    with subprocess.Popen(session, env=environment, stdin=terminal, stdout=subprocess.PIPE) as holder:
        try:
            os.write(keyboard, b"secret\n")
            assert (read_line(holder.stdout), holder.wait(60)) == (b"secret", code)
        finally:
            os.close(keyboard)
            os.close(terminal)


def test_the_key_of_a_crashed_contender_ends_with_its_session(server):
    server.cli("lock", "-n=2", "-name=crashed", "crashed", "kill -KILL $PPID")
    (session,) = find_sessions(server, "crashed")
    server.put(f"session/destroy/{session}")
    assert server.get("kv/crashed/?keys") == ["crashed/.lock"]


def test_an_emptied_semaphore_is_free(server):
    server.put(f"kv/emptied/.lock?flags={SEMAPHORE_FLAG}", b"")
    assert server.cli("lock", "-n=2", "emptied", "echo ran").stdout == "ran\n"


def test_a_failed_release_is_an_error(lab):
    server = lab.start_server()
    result = server.cli("lock", "orphaned", f"kill -KILL {server.process.pid}")
    assert (result.returncode, "Lock release failed" in result.stderr) == (1, True)


def test_a_killed_watchdog_is_reported(lictor_only, server):
    with server.running("lock", "unguarded", JOB) as holder:
        assert read_line(holder.stdout) == "started"
        children = psutil.Process(holder.pid).children()
        (watchdog,) = [child for child in children if "agent.cli.watchdog" in child.cmdline()]
        watchdog.kill()
        try:
            assert "the watchdog has exited" in read_line(holder.stderr)
        finally:
            holder.terminate()
        assert holder.wait(60) == 0


def test_a_command_inherits_open_files(server):
    command, environment = server.command("lock", "inherited", "cat <&7")
    script = ["sh", "-c", 'echo passed | "$@" 7<&0', "sh", *command]
    assert subprocess.check_output(script, env=environment, timeout=60) == b"passed\n"


def test_user_signals_end_nothing(server):
    script = f"kill -USR1 $PPID; kill -USR2 $PPID {server.process.pid}; sleep 0.2; echo done"
    result = server.cli("lock", "signals", script)
    assert (result.returncode, result.stdout) == (0, "done\n")


def test_a_second_interrupt_reaches_the_command(server):
    job = "from signal import *; pthread_sigmask(SIG_BLOCK, {SIGINT, SIGTERM}); print()"
    job += "; print(sigwait({SIGINT}).name)" * 2
    with server.running("lock", "-shell=false", "impatient", sys.executable, "-uc", job) as holder:
        read_line(holder.stdout)
        for _ in range(2):
            holder.send_signal(signal.SIGINT)
            assert read_line(holder.stdout) == "SIGINT"
        assert holder.wait(60) == 0


def test_a_long_script_shares_a_semaphore_with_a_client_that_writes_lower_case(server):
    server.put(f"kv/foreign/.lock?flags={SEMAPHORE_FLAG}", {"limit": 2, "holders": {}})
    assert server.cli("lock", "-n=2", "foreign", "echo ran #" + "x" * 70_000).stdout == "ran\n"
