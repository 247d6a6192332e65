"""An agent without gossip says what it is waiting for, and attaches once the last server of 0.7 is upgraded."""

import contextlib
import signal

import pytest

from tests.support.process import Agent
from tests.system.upgrade.releases import checkout, program


@pytest.mark.timeout(300)
def test_an_older_leader_never_meets_an_agent_without_gossip(tmp_path):
    def start(name, command=Agent.program, **settings):
        agent = Agent(tmp_path / name, [], {"node_name": name, "data_dir": str(tmp_path / name / "data"), **settings})
        agent.program = command
        agent.start()
        stack.callback(agent.stop, signal.SIGKILL)
        return agent

    with contextlib.ExitStack() as stack:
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
