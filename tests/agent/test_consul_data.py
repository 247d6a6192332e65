"""An agent reports and resumes from a data directory left by Consul, and Consul can use it again afterwards."""

import base64
import subprocess
from pathlib import Path
from typing import Any

import pytest

from server.raft.hashicorp.log_entries import LogEntry
from tests.support.consul.data_directory import NODE, members, put, write_server
from tests.support.process import Agent
from tests.support.tools import need_consul


class Consul(Agent):
    """A real Consul agent, on the same files and ports."""

    def start(self) -> None:
        """Start the process."""
        command = [need_consul(), "agent", *self._words, f"-config-file={self.config}"]
        with self.log.open("ab") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT, start_new_session=True)


def value(agent: Agent, key: str) -> bytes:
    return base64.b64decode(agent.json("GET", f"/v1/kv/{key}")[0]["Value"])


def refused(agent: Agent) -> str:
    """The output of an agent that refuses to start."""
    agent.start()
    assert agent.process is not None
    assert agent.process.wait(60) == 1
    return agent.log.read_text()


def test_a_server_resumes_with_consuls_keys(tmp_path: Path) -> None:
    data = tmp_path / "data"
    agent = Agent(tmp_path, ["-server", "-bootstrap-expect=1", f"-data-dir={data}"], {})
    address = f"127.0.0.1:{agent.ports['server']}"
    write_server(data, [LogEntry(1, 1, 5, members({NODE: address})), LogEntry(2, 2, 1, b""), put(3, 2, "a", b"old")])
    assert "holds the state of a Consul server: Raft index 3 in term 2" in refused(agent)
    agent._words.append("-use-consul-data")
    for _ in range(2):
        agent.start()
        agent.ready()
        assert agent.until(lambda: value(agent, "a")) == b"old"
        agent.json("PUT", "/v1/kv/b", b"new")
        assert agent.json("GET", "/v1/agent/self")["Config"]["NodeID"] == NODE
        agent.stop()


@pytest.mark.parametrize(
    "settings",
    [{}, {"raft_logstore": {"backend": "wal"}}, {"raft_snapshot_threshold": 5, "raft_snapshot_interval": "1s"}],
)
def test_a_server_resumes_from_a_real_consuls_data(tmp_path: Path, settings: dict[str, Any]) -> None:
    need_consul()
    data = tmp_path / "data"
    flags = ["-server", "-bootstrap-expect=1", f"-data-dir={data}"]
    consul = Consul(tmp_path, flags, dict(settings))
    consul.start()
    consul.ready()
    large = b"x" * 500_000
    for key in range(20):
        consul.until(lambda key=key: consul.json("PUT", f"/v1/kv/k{key}", large if key == 7 else b"%d" % key))
    web = {"Name": "web", "Port": 80, "Check": {"TTL": "1h"}, "Connect": {"SidecarService": {}}}
    consul.json("PUT", "/v1/agent/service/register", web)
    consul.json("PUT", "/v1/agent/check/pass/service:web?note=fine")
    if "raft_snapshot_threshold" in settings:
        consul.until(lambda: list((data / "raft" / "snapshots").glob("*/meta.json")))
    services = consul.json("GET", "/v1/agent/services")
    consul.stop()

    agent = Agent(tmp_path, [*flags, "-use-consul-data"], {"ports": dict(consul.ports), **settings})
    agent.start()
    agent.ready()
    assert agent.until(lambda: value(agent, "k7")) == large
    assert len(agent.json("GET", "/v1/kv/?keys")) == 20
    assert agent.json("GET", "/v1/agent/services") == services
    checks = agent.json("GET", "/v1/agent/checks")
    assert set(checks) == {"service:web", "service:web-sidecar-proxy:1", "service:web-sidecar-proxy:2"}
    assert (checks["service:web"]["Status"], checks["service:web"]["Output"]) == ("passing", "fine")
    agent.stop()

    consul.start()
    consul.until(lambda: value(consul, "k19") == b"19")
    consul.stop()
