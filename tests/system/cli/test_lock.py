"""`lock`: one at a time, or as many as there are slots; a lock that is lost ends its command."""

import contextlib
import os
import select
import shlex
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.support.process import Agent, dev_agent
from tests.support.tools import need_program


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("agent")) as running:
        yield running


def most_at_once(log: Path) -> int:
    """The most holders at any one time, from the order of `in` and `out` lines."""
    inside = most = 0
    for line in log.read_text().split():
        inside += 1 if line == "in" else -1
        most = max(most, inside)
    return most


@pytest.mark.parametrize(("slots", "number"), [(1, 3), (2, 4)])
def test_concurrent_holders_never_exceed_the_limit(agent: Agent, tmp_path: Path, slots: int, number: int) -> None:
    log = tmp_path / "log"
    work = f"echo in >> {log}; test $CONSUL_LOCK_HELD = true && sleep 0.3; echo out >> {log}"
    with contextlib.ExitStack() as stack:
        words = ("lock", f"-n={slots}", f"exclusive/{slots}", work)
        running = [stack.enter_context(agent.running(*words)) for _ in range(number)]
        for one in running:
            assert one.wait(60) == 0
    assert log.read_text().split().count("out") == number
    assert most_at_once(log) <= slots
    assert agent.request("GET", "/v1/kv/exclusive/?keys")[0] == 404
    assert agent.json("GET", "/v1/session/list") == []


def held(agent: Agent, key: str) -> str:
    """The session that holds a lock."""
    return str(agent.json("GET", f"/v1/kv/{key}/.lock")[0]["Session"])


def test_waiting_for_a_lock_times_out(agent: Agent) -> None:
    with agent.running("lock", "busy", "sleep 60") as holder:
        agent.until(lambda: held(agent, "busy"))
        refused = agent.cli("lock", "-try=300ms", "busy", "echo never")
        assert (refused.returncode, refused.stdout) == (1, "") and "timeout during lock acquisition" in refused.stderr
        holder.send_signal(signal.SIGTERM)
        assert holder.wait(60) == 0
    assert agent.request("GET", "/v1/kv/busy/.lock")[0] == 404


def test_a_lost_lock_ends_the_command(agent: Agent, tmp_path: Path) -> None:
    began, ended = tmp_path / "began", tmp_path / "ended"
    work = f"trap 'echo yes > {ended}; exit 0' TERM; touch {began}; while :; do sleep 0.1; done"
    with agent.running("lock", "lost", work) as one:
        agent.until(began.exists)
        agent.json("PUT", f"/v1/session/destroy/{held(agent, 'lost')}")
        assert one.wait(60) == 1
        assert one.stderr is not None and "Lock lost" in one.stderr.read()
    assert ended.read_text() == "yes\n"


@pytest.mark.parametrize(("words", "seen"), [(("-pass-stdin",), b"hello"), ((), b"")])
def test_stdin_is_passed_to_the_command_only_on_request(agent: Agent, words: tuple[str, ...], seen: bytes) -> None:
    command, env = agent.command("lock", *words, "input", "cat")
    done = subprocess.run(command, env=env, input=b"hello", capture_output=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (0, seen)


@pytest.mark.parametrize(
    ("words", "code", "reason"),
    [
        (("only-a-prefix",), 1, "must be specified"),
        (("-n=0", "a", "true"), 1, "Lock holder limit must be positive"),
        (("-try=-1s", "a", "true"), 1, "Timeout must be positive"),
        (("-try=0s", "a", "true"), 0, ""),
        (("-http-addr=127.0.0.1:1", "a", "true"), 1, "Error querying Consul agent: "),
        (("-try=soon", "a", "true"), 1, "invalid duration"),
        (("a", "exit 3"), 0, "exit status 3"),
        (("-child-exit-code", "a", "exit 3"), 2, "exit status 3"),
        (("-child-exit-code", "-shell=false", "a", "/nowhere/command"), 2, "no such file"),
    ],
)
def test_lock_has_the_expected_exit_codes(agent: Agent, words: tuple[str, ...], code: int, reason: str) -> None:
    done = agent.cli("lock", *words)
    assert done.returncode == code and reason in done.stderr


def test_a_key_that_is_not_a_lock_is_not_overwritten(agent: Agent) -> None:
    agent.json("PUT", "/v1/kv/data/.lock", b"mine")
    refused = agent.cli("lock", "data", "true")
    assert refused.returncode == 1 and "does not match lock use" in refused.stderr
    assert agent.request("GET", "/v1/kv/data/.lock?raw") == (200, b"mine")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGKILL], ids=lambda number: number.name)
@pytest.mark.parametrize("flag", ["-pass-stdin=false", "-pass-stdin"])
def test_killing_lock_ends_its_commands_children(agent, tmp_path, flag, number):
    job = f"env -i {need_program('timeout')} 600 sh -c 'echo $$; exec sleep 600'; true"  # In another process group.
    command, env = agent.command("lock", flag, tmp_path.name, job)
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, start_new_session=True) as holder:
        process_id = int(holder.stdout.readline())
        holder.send_signal(number)
    agent.until(lambda: not psutil.pid_exists(process_id))


def test_the_lock_is_held_while_a_command_outlives_its_shell(agent):
    job = "trap 'echo stopping; read -r _; echo ended; exit' TERM; echo started; while :; do sleep 0.1; done"
    command, env = agent.command("lock", "-pass-stdin", "slow", f"sh -c {shlex.quote(job)}; true")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=env, start_new_session=True, **pipes) as holder:
        assert holder.stdout.readline() == b"started\n"
        holder.terminate()
        assert holder.stdout.readline() == b"stopping\n"
        assert holder.wait(60) == 0
        assert holder.communicate()[0] == b"", "the job was killed before the lock was released"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=lambda number: number.name)
def test_a_command_reads_the_terminal_and_its_orphans_end_with_lock(agent, number):
    job = "read -r word; (trap '' TERM; sleep 600 & echo $word $! $PPID); sleep 600"
    command, env = agent.command("lock", "-pass-stdin", f"terminal/{number.name}", job)
    # A shell keeps the session, as a user's does; else the terminal would hang up when `lock` ends.
    session = [need_program("setsid"), "--ctty", "sh", "-c", '"$@"; read -r _', "sh", *command]
    keyboard, terminal = os.openpty()
    with subprocess.Popen(session, env=env, stdin=terminal, stdout=subprocess.PIPE) as shell:
        try:
            os.write(keyboard, b"hello\n")
            word, child, holder = shell.stdout.readline().split()
            assert word == b"hello"
            os.kill(int(holder), number)
            agent.until(lambda: not psutil.pid_exists(int(child)))
        finally:
            os.close(keyboard)
            os.close(terminal)


def test_a_command_is_suspended_and_continued_with_lock(agent):
    command, env = agent.command("lock", "suspended", "echo $$; exec sleep 600")
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, process_group=0) as holder:
        try:
            both = [psutil.Process(holder.pid), psutil.Process(int(holder.stdout.readline()))]
            for _ in range(2):
                holder.send_signal(signal.SIGTSTP)
                agent.until(lambda: {process.status() for process in both} == {psutil.STATUS_STOPPED})
                holder.send_signal(signal.SIGCONT)
                agent.until(lambda: {process.status() for process in both} == {psutil.STATUS_SLEEPING})
        finally:
            holder.kill()


def test_the_command_of_a_suspended_lock_ends_while_the_lock_is_still_held(agent):
    """All cases run at once, as each waits for the watchdog."""
    cases = {
        "running": (signal.SIGCONT, ":"),
        "ctrl-z": (signal.SIGTSTP, ":"),
        "ignores-signals": (signal.SIGTSTP, "trap '' TSTP TERM"),
        "sigstop": (signal.SIGSTOP, ":"),
    }
    holders, jobs = {}, {}
    with contextlib.ExitStack() as stack:
        for name, (number, script) in cases.items():
            command, env = agent.command("lock", f"expiring/{name}", f"{script}; echo $$; exec sleep 600")
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
            holders[name] = holder = stack.enter_context(subprocess.Popen(command, env=env, process_group=0, **pipes))
            stack.callback(holder.kill)
            jobs[name] = psutil.Process(int(holder.stdout.readline()))
            holder.send_signal(number)
        for name in ("ctrl-z", "sigstop", "ignores-signals"):
            agent.until(lambda job=jobs[name]: job.status() == psutil.STATUS_ZOMBIE)
            assert held(agent, f"expiring/{name}")
            holders[name].send_signal(signal.SIGCONT)
            assert holders[name].wait(60) == 1
            assert holders[name].stderr.read() == b"Lock lost, killing child\n"
        assert jobs["running"].status() == psutil.STATUS_SLEEPING, "each heartbeat moves the deadline"


def test_a_lost_lock_ends_the_command_while_the_output_is_blocked(agent):
    command, env = agent.command("lock", "blocked", "trap 'echo ended; exit' TERM; echo started; sleep 600 & wait")
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, b"x" * 512)
    os.set_blocking(writer, True)
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=writer) as holder:
        try:
            assert holder.stdout.readline() == b"started\n"
            (watchdog,) = [c for c in psutil.Process(holder.pid).children() if "agent.cli.watchdog" in c.cmdline()]
            watchdog.kill()  # It would end the command, too, but later.
            agent.json("PUT", f"/v1/session/destroy/{held(agent, 'blocked')}")
            assert select.select([holder.stdout], [], [], 60)[0]
            assert holder.stdout.readline() == b"ended\n"
        finally:
            os.close(reader)
            os.close(writer)


def test_stopping_a_watch_ends_its_handlers_children(agent: Agent, tmp_path: Path) -> None:
    process_id = tmp_path / "id"
    handler = f"{need_program('timeout')} 600 sleep 600 & echo $! > {process_id}; wait"
    with agent.running("watch", "-type=services", handler) as one:
        agent.until(lambda: process_id.exists() and process_id.read_text())
        one.send_signal(signal.SIGTERM)
        one.wait(60)
    agent.until(lambda: not Path("/proc", process_id.read_text().strip()).exists())
