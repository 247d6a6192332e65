"""One cluster that `cluster init` has made, on which "The second day" is typed from top to bottom."""

import contextlib
import json
import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.netns import Network
from tests.support.prometheus import Prometheus
from tests.support.terminal import code_blocks
from tests.support.tools import need_program
from tests.support.waiting import until
from tests.system.cluster.security.guides import APPLICATION, Calls, read_commands
from tests.system.cluster.security.machines import Machine, find_commands

PAGE = "docs/second-day.md"


class Operator:
    """Types the commands of the two pages."""

    def __init__(self, network, folder):
        self.network, self.folder = network, folder
        self.sections = read_commands("docs/cluster.md") | read_commands(PAGE)
        self.untyped = {title for title, commands in read_commands(PAGE).items() if commands}
        self.machines, self.generation, self.calls = {}, "", None

    def __getitem__(self, name):
        if name not in self.machines:
            self.machines[name] = Machine(self.network, name + self.generation, self.folder, hostname=name)
        return self.machines[name]

    def type(self, title, edit=lambda line, outputs: line):
        """Type a section, and return the output of each command. INVITATION is the latest one that fits."""
        outputs = []
        self.untyped.discard(title)
        for name, line in self.sections[title]:
            if "INVITATION" in line:
                joins = find_commands("".join(outputs))
                text = joins["-server" not in line].split()[-1] if "cluster join" in line else outputs[-1].split()[0]
                line = line.replace("INVITATION", text)
            if self.calls is not None:
                self.calls.step = f"{name}$ {line}"
            outputs.append(self[name].type(edit(line, outputs)))
        return outputs

    def connect_services(self):
        self["host4"].type(APPLICATION)
        self.type("Connect two services", lambda line, _: line.replace("intention create", "intention create -replace"))
        self["host3"].until("curl -sS -m 2 127.0.0.1:9191", "Directory listing")


def list_pairs(machine):
    return {(row["Source"], row["Destination"]): row for row in json.loads(machine.get("/v1/traffic/pairs"))}


@pytest.mark.timeout(900)
def test_the_guides_work_one_after_the_other_on_one_cluster(tmp_path):
    need_program("curl"), need_program("dig"), need_program(str(Path(sys.executable).with_name("envoy")))
    with Network() as network:
        hosts = Operator(network, tmp_path)
        hosts.type("Create the cluster")
        hosts.connect_services()
        hosts.calls = calls = Calls(hosts["host3"])
        network.undo.callback(calls.stop)
        see_traffic_and_deny_by_default(hosts)
        let_a_service_sleep(hosts)
        tokens = add_operators_and_teams(hosts)
        add_a_datacenter_and_a_peer(hosts)
        prometheus = network.undo.enter_context(monitor(hosts))
        maintain_and_upgrade(hosts)
        roots = json.loads(hosts["host1"].get("/v1/connect/ca/roots"))["Roots"]
        snapshot, key = back_up(hosts, tmp_path)
        prometheus.until(lambda: prometheus.query("consul_backup_age"))
        prometheus.until(lambda: dict(prometheus.list_alerts()).keys() <= {"LictorServiceFailing"})  # From the start.
        calls.stop()
        assert calls.successes > 100 and calls.failures == []

        for machine in hosts.machines.values():
            machine.power_off()
            shutil.rmtree(machine.home)
        prometheus.wait_for_alert("LictorNoLeader")
        hosts.machines, hosts.generation = {}, "b"
        (hosts["host1"].home / "backup.key").write_text(key)
        hosts.type("Restore after all hosts are lost", lambda line, _: line.replace("SNAPSHOT", str(snapshot)))
        host1, host4 = hosts["host1"], hosts["host4"]
        assert host1.type("lictor intention check web api").strip() == "Allowed"
        hosts.connect_services()
        assert json.loads(host1.get("/v1/connect/ca/roots"))["Roots"] == roots
        for token in tokens:
            assert host4.type(f"lictor kv get -token={token} -namespace=staging colour").strip() == "green"
        assert "west" in host1.type("lictor peering list")
        assert host4.type("dig +short @127.0.0.1 -p 8600 api.service.consul").strip() == host4.host.address
        host4.type("lictor services register -name=report")
        assert len(json.loads(host1.type("lictor cluster invitations -format=json"))) == 2
        assert len(list(snapshot.parent.glob("*.snap*"))) == 2
        host1.type("lictor cluster stop && lictor cluster start")
        host1.until("lictor check", "out of date: west")  # The peer was lost, too.
        host1.type("lictor peering delete -name=west")
        host1.until("lictor check", "No problems found")
        assert hosts.untyped == set()


def see_traffic_and_deny_by_default(hosts):
    host1 = hosts["host1"]
    until(lambda: list_pairs(host1).get(("web", "api"), {}).get("Requests"), 60)
    assert re.search(r"REQUESTS.*\nweb +api ", hosts.type("See the traffic")[0])
    hosts.type("Deny by default")
    assert host1.run("lictor intention check other api")[1].strip() == "Denied"


def let_a_service_sleep(hosts):
    host4 = hosts["host4"]
    definition = code_blocks(PAGE, "hcl")[0].replace("TOKEN", host4.token).replace('"5m"', '"2s"')
    (host4.home / ".config/lictor/agent.d/report.hcl").write_text(definition)
    hosts.type("Let a service sleep")
    hosts["host3"].until("curl -sS -m 20 127.0.0.1:9192", "Directory listing")
    host4.until("lictor services list", "sleeping")
    host4.type("lictor reload")


def add_operators_and_teams(hosts):
    def paste(line, outputs):
        return f"mkdir other; echo {outputs[0].split()[0]} | HOME=$PWD/other {line}" if "-store" in line else line

    outputs = hosts.type("Add operators and teams", paste)
    team = re.search(r"SecretID: +(\S+)", outputs[-1])[1]
    hosts["host4"].type("HOME=$PWD/other lictor kv put -namespace=staging colour red")
    hosts["host4"].type(f"lictor kv put -token={team} colour green")
    return outputs[0].split()[0], team


def add_a_datacenter_and_a_peer(hosts):
    hosts.type("Add a datacenter or a peer")
    dig = "dig +short @127.0.0.1 -p 8600"
    hosts["host5"].until(f"{dig} api.service.dc1.consul", hosts["host4"].host.address)
    hosts["host5"].until("lictor intention list -stale", "report")
    hosts["host5"].type("lictor services register -name=web -upstream=api:9191:dc1")
    hosts["host5"].type("nohup lictor connect envoy -sidecar-for web >web.log 2>&1 &")
    hosts["host5"].until("curl -sS -m 2 127.0.0.1:9191", "Directory listing")
    hosts["host6"].until(f"{dig} api.service.east.peer.consul", hosts["host4"].host.address)


@contextlib.contextmanager
def monitor(hosts):
    hosts.type("Monitor")
    files = [(hosts["host1"].home / name).read_text() for name in ("prometheus.yml", "lictor-alerts.yml")]
    with Prometheus(hosts.folder / "prometheus", *files, inside=hosts.network.host("watcher").inside) as prometheus:
        prometheus.until(lambda: prometheus.query('up{job="lictor"}') == {f"host{n}": 1 for n in (1, 2, 3, 4)})
        prometheus.until(lambda: "api" in prometheus.query("lictor_traffic_requests_total > 0", "destination"))
        yield prometheus


def maintain_and_upgrade(hosts):
    hosts.type("Maintain and upgrade a host")
    for name in ("host1", "host3", "host4"):
        hosts.calls.step = f"upgrade of {name}"
        hosts[name].type("lictor cluster stop && lictor cluster start")
        hosts["host2"].until("lictor operator autopilot state", "Failure Tolerance:            1")
    hosts["host1"].until("lictor catalog services", "api")


def back_up(hosts, folder):
    def fill_in(line, outputs):
        key = re.search(r"age1\w+", "".join(outputs))
        return line.replace("PUBLIC_KEY", key[0] if key else "").replace("/mnt/backups", str(folder / "backups"))

    hosts.type("Back up", fill_in)
    hosts["host1"].until("lictor check", "consul-snapshot saves them on host1")
    [snapshot] = (folder / "backups").glob("*.snap*")
    assert snapshot.read_bytes().startswith(b"age-encryption.org/v1")
    return snapshot, (hosts["host1"].home / "backup.key").read_text()
