"""The agent's process and its host: signals during the start, the log's reader, and what scripts inherit."""

import contextlib
import fcntl
import json
import os
import resource
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from eventloop import launcher
from tests.support.process import Agent, free_ports


@pytest.mark.usefixtures("imports_at_start")
def test_sighup_during_the_start_reloads_afterwards(tmp_path: Path) -> None:
    agent = Agent(tmp_path, ["-dev"], {})
    agent.start()
    try:
        agent.until(lambda: "Starting Consul agent" in agent.log.read_text())
        agent.config.write_text(json.dumps({**json.loads(agent.config.read_text()), "services": [{"name": "late"}]}))
        assert agent.process is not None
        agent.process.send_signal(signal.SIGHUP)
        agent.until(lambda: "late" in agent.json("GET", "/v1/agent/services"))
    finally:
        assert agent.stop() == 0


def test_scripts_get_pipes_and_the_initial_limit_and_environment(tmp_path: Path) -> None:
    script = 'ulimit -n > /dev/stderr; echo "${LC_CTYPE-unset}"; ls /proc/self/fd'
    check = {"name": "c", "args": ["sh", "-ec", script], "interval": "1s"}
    agent = Agent(tmp_path, ["-dev"], {"enable_local_script_checks": True, "checks": [check]})
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    agent.start(
        env={name: value for name, value in os.environ.items() if not name.startswith(("LC_", "LANG"))},
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (500, hard)),
    )
    try:
        output = agent.until(lambda: agent.json("GET", "/v1/agent/checks")["c"]["Output"])
        assert output.split() == ["500", "unset", "0", "1", "2", "3"]  # `ls` opens the last one.
    finally:
        agent.stop()


@pytest.mark.parametrize("port", ["grpc", "dns"])
def test_connections_leave_the_agent_its_reserve_of_open_files(tmp_path: Path, port: str) -> None:
    agent = Agent(tmp_path, ["-dev"], {"ports": {port: free_ports(1)[0]}})
    agent.start(preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (120, 120)))
    try:
        agent.ready()
        with contextlib.ExitStack() as connections:
            for number in range(150):
                address, source = ("127.0.0.1", agent.ports[port]), (f"127.0.0.{1 + number % 10}", 0)
                with contextlib.suppress(ConnectionError):
                    last = connections.enter_context(socket.create_connection(address, 10, source))
            with contextlib.suppress(ConnectionError):
                while last.recv(1000):
                    pass
            assert agent.process is not None and len(os.listdir(f"/proc/{agent.process.pid}/fd")) <= 100
        agent.until(lambda: agent.json("GET", "/v1/status/leader"))
    finally:
        agent.stop()


def test_an_agent_serves_and_stops_while_its_output_is_not_read(tmp_path: Path) -> None:
    agent = Agent(tmp_path, [], {})
    command = [*Agent.program, "agent", "-dev", f"-config-file={agent.config}"]
    agent.log.touch()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        agent.process = process
        try:
            assert process.stdout is not None
            capacity = fcntl.fcntl(process.stdout, fcntl.F_GETPIPE_SZ)
            agent.ready()
            for port in range(1, capacity // 2000):
                agent.json("PUT", "/v1/agent/service/register", {"Name": "web", "ID": "x" * 4000, "Port": port})
        finally:
            assert agent.stop() == 0


def test_the_last_lines_before_a_crash_are_written() -> None:
    program = """
import logging
from agent.telemetry.logs import configure_logging
configure_logging("info")
for number in range(900):
    logging.getLogger("lictor").info("line %d", number)
raise RuntimeError
"""
    result = subprocess.run(
        [sys.executable, "-c", program], cwd=launcher.ROOT, capture_output=True, text=True, timeout=60, check=False
    )
    assert [line.split()[-1] for line in result.stdout.splitlines()] == [str(number) for number in range(900)]
