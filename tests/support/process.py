"""Real lictor processes for tests: a dev agent on free ports, ended when the test is over."""

from __future__ import annotations

import fcntl
import functools
import http.client
import json
import os
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.support.waiting import until

if TYPE_CHECKING:
    from tests.support.fork_client import Process

LICTOR = str(Path(sys.executable).with_name("lictor"))
"""The command under test. In system tests it is installed from the wheel."""
_PORTS = (*range(12_000, 19_000), *range(22_000, 27_000), *range(27_100, 30_000))
"""Below the ports of outgoing connections and Kubernetes' node ports, and apart from the defaults of proxies."""
_given: set[int] = set()


def free_ports(count: int) -> list[int]:
    """Return ports of 127.0.0.1 that are free for TCP and UDP, and that no other test gets, in this run or another.

    So a port is still free when the process that it is for starts, even after a restart.
    """
    found: list[int] = []
    while len(found) < count:
        port = secrets.choice(_PORTS)
        if port not in _given and _reserve(port) and _is_free(port):
            _given.add(port)
            found.append(port)
    return found


def _reserve(port: int) -> bool:
    """Lock the port's byte of a shared file until this process ends; returns False if another process has."""
    try:
        fcntl.lockf(_open_reservations(), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
    except (BlockingIOError, PermissionError):
        return False
    return True


@functools.cache
def _open_reservations() -> int:
    path = Path(tempfile.gettempdir(), f"lictor-ports-{os.environ.get('LOGNAME', '')}{os.getuid()}")
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)


def _is_free(port: int) -> bool:
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as one:
            try:
                one.bind(("127.0.0.1", port))
            except OSError:
                return False
    return True


class Agent:
    """A running agent."""

    program = (LICTOR,)
    """The command run as `lictor`; it can be replaced with another installation before the start."""
    preloaded = True
    """Whether the process is forked from one that has imported its modules, unless it has a program of its own."""

    def __init__(self, folder: Path, words: list[str], settings: dict[str, Any], host: str = "127.0.0.1") -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self.host = host
        ports = free_ports(4)
        names = ("http", "dns", "serf_lan", "server")
        self.ports = {**dict(zip(names, ports, strict=True)), **settings.pop("ports", {})}
        unused = {"grpc": -1, "grpc_tls": -1, "https": -1, "serf_wan": -1}
        config = {"ports": {**unused, **self.ports}, "bind_addr": host, "node_name": "node1", **settings}
        self.config = folder / "agent.json"
        self.config.write_text(json.dumps(config))
        self.log = folder / "agent.log"
        self._words = words
        self.process: subprocess.Popen[bytes] | Process | None = None

    def start(self, **more: Any) -> None:
        """Start the process; `more` goes to Popen."""
        words = ["agent", *self._words, f"-config-file={self.config}"]
        with self.log.open("ab") as output:
            if self.preloaded and self.program == Agent.program and not more:
                from tests.support import fork_client

                self.process = fork_client.start(words, [0, output.fileno(), output.fileno()])
                return
            self.process = subprocess.Popen(
                [*self.program, *words], stdout=output, stderr=subprocess.STDOUT, start_new_session=True, **more
            )

    def stop(self, number: int = signal.SIGTERM, seconds: float = 60) -> int:
        """Send a signal and wait for the end; returns the exit code."""
        assert self.process is not None
        if self.process.poll() is None:
            self.process.send_signal(number)
        try:
            return self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            self.process.kill()
            return self.process.wait()

    def request(self, method: str, path: str, body: Any = None, seconds: float = 60) -> tuple[int, bytes]:
        """One HTTP request: status and body."""
        raw = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        connection = http.client.HTTPConnection("127.0.0.1", self.ports["http"], timeout=seconds)
        try:
            connection.request(method, path, raw)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def json(self, method: str, path: str, body: Any = None) -> Any:
        """One HTTP request that must succeed, with its JSON answer."""
        status, data = self.request(method, path, body)
        assert status == 200, (method, path, status, data)
        return json.loads(data) if data.strip() else None

    def until(self, condition: Any, seconds: float = 60) -> Any:
        """Wait until a condition holds and return it; the log is part of the failure."""
        return until(
            condition,
            seconds,
            logs=lambda: f"the agent's log:\n{self.log.read_text()[-3000:]}",
            has_failed=lambda: self.process is not None and self.process.poll() is not None and "the agent has exited",
        )

    def ready(self) -> None:
        """Wait for a leader."""
        self.until(lambda: self.json("GET", "/v1/status/leader"))

    def cli(self, *words: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run a command against this agent."""
        command, env = self.command(*words, **environment)
        return subprocess.run(command, env=env, capture_output=True, text=True, timeout=120, check=False)

    @contextmanager
    def running(self, *words: str, **environment: str) -> Iterator[subprocess.Popen[str]]:
        """Run a command against this agent in the background; it ends with the block at the latest."""
        command, env = self.command(*words, **environment)
        process = subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        try:
            yield process
        finally:
            if process.poll() is None:
                process.kill()
            process.communicate()

    def command(self, *words: str, **environment: str) -> tuple[list[str], dict[str, str]]:
        """What to execute, and in what environment, to run a command against this agent."""
        env = {**os.environ, "CONSUL_HTTP_ADDR": f"127.0.0.1:{self.ports['http']}", **environment}
        return [*self.program, *words], env


@contextmanager
def dev_agent(folder: Path, *words: str, **settings: Any) -> Iterator[Agent]:
    """A dev agent that is ready; it ends with the block."""
    agent = Agent(folder, ["-dev", *words], settings)
    agent.start()
    try:
        agent.ready()
        agent.until(lambda: agent.json("GET", "/v1/catalog/nodes"))
        yield agent
    finally:
        agent.stop()


@contextmanager
def denying(folder: Path, acl: dict[str, Any], **settings: Any) -> Iterator[Agent]:
    """A dev agent that denies everything without a token."""
    agent = Agent(folder, ["-dev"], {"acl": {"enabled": True, "default_policy": "deny", **acl}, **settings})
    agent.start()
    try:
        agent.ready()
        yield agent
    finally:
        agent.stop()
