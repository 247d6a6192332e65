"""Clients are refused before they use up the last file descriptors, and the agent keeps running."""

import asyncio
import fcntl
import http.client
import resource
import socket
from pathlib import Path
from typing import Any

from eventloop.open_files import is_in_reserve
from tests.support.process import dev_agent

FILES = 400


class _Made(asyncio.Transport):
    """A transport over a socket with a chosen descriptor number."""

    def __init__(self, number: int) -> None:
        super().__init__()
        with socket.socket() as made:
            self.socket = socket.socket(fileno=fcntl.fcntl(made.fileno(), fcntl.F_DUPFD_CLOEXEC, number))

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self.socket if name == "socket" else default


def test_the_last_descriptors_are_reserved() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (2048, hard))
    try:
        for number, short, short_for_peers in ((1500, False, False), (1800, True, False), (1990, True, True)):
            made = _Made(number)
            assert (is_in_reserve(made), is_in_reserve(made, 0.5)) == (short, short_for_peers)
            made.socket.close()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_an_agent_with_too_many_clients_refuses_some_and_serves_the_others(tmp_path: Path) -> None:
    connections: list[http.client.HTTPConnection] = []
    with dev_agent(tmp_path, limits={"http_max_conns_per_client": 10_000}) as agent:
        assert agent.process is not None
        resource.prlimit(agent.process.pid, resource.RLIMIT_NOFILE, (FILES, FILES))
        first = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=60)
        first.connect()
        for _ in range(FILES + 50):
            connection = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=60)
            connection.connect()
            connections.append(connection)
        connections[-1].request("GET", "/v1/status/leader")
        refused = connections[-1].getresponse()
        assert refused.status == 503 and b"no room for more connections" in refused.read()
        first.request("GET", "/v1/snapshot")  # Which needs files.
        saved = first.getresponse()
        assert saved.status == 200 and saved.read()
        assert "refusing clients" in agent.log.read_text()
        for connection in connections:
            connection.close()
        assert agent.until(lambda: agent.request("GET", "/v1/status/leader")[0] == 200)
