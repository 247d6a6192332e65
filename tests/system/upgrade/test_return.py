"""The ways back: a release refuses data that it would damage, and the manual's steps with a snapshot work.

`tests/system/cluster/careless/` and `test_rolling_upgrade.py` return in place.
"""

import json
import shutil

import pytest

from agent.config.version import PACKAGES
from tests.support.netns import Network
from tests.support.process import Agent
from tests.support.tools import ROOT
from tests.system.cluster.security.guides import read_commands
from tests.system.cluster.security.machines import Machine, find_commands
from tests.system.upgrade.releases import RELEASES, checkout, program

pytestmark = pytest.mark.timeout(600)
PREVIOUS = list(RELEASES)[-1]
TEMPLATE = {"Name": "q", "Template": {"Type": "name_prefix_match"}, "Service": {"Service": '${1 == 1 ? "a" : "b"}'}}


def later_release(folder):
    """A copy of this tree with one more format, to which the templates with operators belong."""
    for package in PACKAGES:
        shutil.copytree(ROOT / package, folder / package)
    for path, old, new in (
        ("model/compat/log_formats.py", "\n\nCURRENT_FORMAT =", "    RELEASE_99_0 = 99\n\n\nCURRENT_FORMAT ="),
        ("server/endpoints/discovery/prepared_query.py", "RELEASE_0_9", "RELEASE_99_0"),
    ):
        text = (folder / path).read_text()
        assert old in text
        (folder / path).write_text(text.replace(old, new))
    return program(folder)


def test_data_of_a_later_release_are_refused_once_something_new_was_used(tmp_path):
    later, data = later_release(tmp_path / "later"), tmp_path / "data"
    agent = Agent(tmp_path / "a", [], {"server": True, "bootstrap": True, "data_dir": str(data)})

    def restart(command):
        agent.stop()
        agent.program = command
        agent.start()

    agent.program = later
    agent.start()
    try:
        agent.ready()
        agent.json("PUT", "/v1/kv/kept", b"1")
        restart(Agent.program)
        agent.until(lambda: agent.json("GET", "/v1/kv/kept"))
        restart(later)
        agent.until(lambda: agent.json("POST", "/v1/query", TEMPLATE))
        assert "templates with operators or literals: have been" in agent.cli("upgrade", "check", "-back").stdout
        assert agent.cli("snapshot", "save", str(tmp_path / "a.snap")).returncode == 0
        for attempt in (1, 2):  # A command that fails twice would count as failed everywhere.
            restart(Agent.program)
            assert agent.process.wait(60) == 1
            assert agent.log.read_text().count("the data need lictor 99.0 or later") >= attempt
        assert "Traceback" not in agent.log.read_text()
        restart(later)
        assert agent.until(lambda: agent.json("GET", "/v1/query"))[0]["Name"] == "q"

        agent.stop()
        shutil.rmtree(data)
        restart(Agent.program)
        agent.ready()
        assert "the data need lictor 99.0" in agent.cli("snapshot", "restore", str(tmp_path / "a.snap")).stderr
        (data / "required-format.json").write_text(json.dumps({"Format": 99, "Release": "99.1", "Reason": "news"}))
        restart(Agent.program)
        assert (
            agent.process.wait(60) == 1 and "lictor 99.1 or later, because they have had news" in agent.log.read_text()
        )
    finally:
        agent.stop()


def test_the_new_release_reads_a_running_older_cluster(tmp_path):
    agent = Agent(tmp_path, [], {"server": True, "bootstrap": True, "data_dir": str(tmp_path / "data")})
    agent.program = program(checkout("64c2644"))
    agent.start()
    try:
        agent.ready()
        agent.program = Agent.program
        assert (done := agent.cli("upgrade", "check")).returncode == 0, done.stderr
        assert "From lictor 0.7 to" in done.stdout and "No upgrade note concerns" in done.stdout
        for entry in (
            {"Kind": "workload-policy", "Name": "closed", "Egress": {"OutboundPolicy": "registry-only"}},
            {
                "Kind": "workload-policy",
                "Name": "narrow",
                "Selector": {"Services": ["web"]},
                "Egress": {"Hosts": ["./a"]},
            },
            {"Kind": "terminating-gateway", "Name": "exit", "Services": [{"Name": "db"}]},
        ):
            agent.json("PUT", "/v1/config", entry)
        sidecar = {"SidecarService": {"Proxy": {"Mode": "transparent"}}}
        agent.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80, "Connect": sidecar})
        agent.until(lambda: agent.json("GET", "/v1/catalog/connect/web"))
        done = agent.cli("upgrade", "check", "-format=json")
        concerns = {note["Release"]: " ".join(note["Concerns"]) for note in json.loads(done.stdout)["Notes"]}
        assert done.returncode == 2 and "narrow" in concerns["0.8"] and concerns["0.9"] == "terminating-gateway/exit"
    finally:
        agent.stop()


def test_the_way_back_by_a_snapshot_works_as_written(tmp_path):
    commands = read_commands("docs/upgrading.md")["On hosts"]
    with Network() as network:
        hosts = {name: Machine(network, name, tmp_path) for name, _ in commands}
        first, *others, client = hosts.values()
        for machine in hosts.values():
            machine.install(PREVIOUS)
        for_servers, for_clients = find_commands(first.type("lictor cluster init -service=web"))
        for joining in [server.start(for_servers) for server in others]:
            assert joining.wait(120) == 0
        client.type(f"{for_clients} && lictor services register -name=web")
        first.type("lictor kv put a before && lictor snapshot save before.snap")
        for machine in hosts.values():
            machine.type("lictor cluster stop")
            machine.install("")
            machine.type("lictor cluster start")
        first.until("lictor kv put a after", "Success")
        first.until(
            "lictor operator feature set strict-intentions enabled; lictor upgrade check -back",
            "strict",
        )

        for server in (first, *others):
            server.type("lictor cluster stop && mkdir away && mv .config/lictor/agent.d .local/state/lictor away")
        for machine in hosts.values():
            machine.install(PREVIOUS)
        joins = find_commands(first.type(commands[0][1]))
        for name, line in commands[1:]:
            hosts[name].type(line.replace("INVITATION", joins["-server" not in line].split()[-1]))
        assert first.type("lictor kv get a").strip() == "before"
        first.until("lictor catalog services", "web")
        first.until("lictor operator autopilot state", "Failure Tolerance:            1")
        for machine in hosts.values():
            assert "✗" not in machine.type("lictor check")
