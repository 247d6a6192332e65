"""Attachments that end, in any way, leave no reference cycles at either end."""

import contextlib
import signal

from tests.support.process import Agent
from tests.support.tools import ROOT, script_command
from tests.system.memory.garbage_agent import GARBAGE


def test_refused_lost_and_closed_attachments_leave_no_cycles(tmp_path):
    def start(folder, words, **settings):
        agent = Agent(tmp_path / folder, words or [f"-data-dir={tmp_path / folder}/data"], settings)
        agent.program = script_command(ROOT / "tests/system/memory/garbage_agent.py")
        agent.start()
        stack.callback(agent.stop, signal.SIGKILL)
        return agent

    def wait_for_line(agent, text, count=1):
        agent.until(lambda: agent.log.read_text().count(text) >= count)

    with contextlib.ExitStack() as stack:
        server = start("server", ["-dev"])
        server.ready()
        settings = {"node_name": "far", "gossip": False, "retry_join": [f"127.0.0.1:{server.ports['server']}"]}
        far = start("far", [], **settings)
        wait_for_line(far, "attached to a server")
        namesake = start("namesake", [], **settings)
        wait_for_line(server, "refused an agent", 3)
        assert namesake.json("DELETE", GARBAGE) == {}
        namesake.stop()
        server.process.send_signal(signal.SIGSTOP)
        wait_for_line(far, "cannot attach to a server")
        server.process.send_signal(signal.SIGCONT)
        wait_for_line(far, "attached to a server", 2)
        assert far.json("DELETE", GARBAGE) == {}
        far.stop()
        assert server.json("DELETE", GARBAGE) == {}
