"""Agents of this release beside servers of 0.7."""

import contextlib
import signal

import pytest

from tests.support.process import Agent
from tests.system.upgrade.releases import checkout, program

pytestmark = pytest.mark.timeout(300)


@pytest.fixture
def start(tmp_path):
    def start(name, command=Agent.program, **settings):
        agent = Agent(tmp_path / name, [], {"node_name": name, "data_dir": str(tmp_path / name / "data"), **settings})
        agent.program = command
        agent.start()
        stack.callback(agent.stop, signal.SIGKILL)
        return agent

    with contextlib.ExitStack() as stack:
        yield start


def test_an_older_leader_never_meets_an_agent_without_gossip(start):
    old = start("old", program(checkout("64c2644")), server=True, bootstrap=True)
    old.ready()
    new = start("new", server=True, read_replica=True, retry_join=[f"127.0.0.1:{old.ports['serf_lan']}"])
    new.ready()
    far = start("far", gossip=False, retry_join=[f"127.0.0.1:{server.ports['server']}" for server in (old, new)])
    for text in (f"{old.ports['server']}: agents without gossip need lictor 0.8", "upgrade the leader first"):
        far.until(lambda: text in far.cli("check").stdout)  # noqa: B023
    assert old.json("GET", "/v1/catalog/node/far") is None
    old.stop()
    old.program = Agent.program
    old.start()
    far.until(lambda: far.json("GET", "/v1/catalog/node/far") and far.json("GET", "/v1/health/node/far"))


def test_connections_are_authorized_while_older_servers_are_down(start):
    old = start("old", program(checkout("64c2644")), server=True, bootstrap=True)
    client = start("client", retry_join=[f"127.0.0.1:{old.ports['serf_lan']}"], retry_interval="1s")
    domain = client.until(lambda: client.json("GET", "/v1/connect/ca/roots")["TrustDomain"])
    question = {"Target": "db", "ClientCertURI": f"spiffe://{domain}/ns/default/dc/dc1/svc/web"}
    assert client.json("POST", "/v1/agent/connect/authorize", question)["Authorized"]
    old.stop(signal.SIGKILL)
    assert client.json("POST", "/v1/agent/connect/authorize", question)["Authorized"]
