"""docs/networks.md, typed on hosts behind real masquerading and a load balancer, and what that page promises."""

import json
import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.netns import Network
from tests.support.terminal import code_blocks
from tests.support.tools import need_program
from tests.support.waiting import until
from tests.system.cluster.networks.nat import balance, forget_connections, hide_behind
from tests.system.cluster.security.machines import Machine, find_commands

PAGE = "docs/networks.md"


def type_block(number, machines, balancer=""):
    """Type a block of the page; returns its output."""
    output = ""
    for name, line in re.findall(r"^(\w+)\$ (.*)$", code_blocks(PAGE, "console")[number], re.MULTILINE):
        invitation = "".join(re.findall(r"^LICTOR1/.*", output, re.MULTILINE))
        output += machines[name].type(
            line.replace("INVITATION", invitation).replace("servers.example.com:8300", balancer)
        )
    return output


def read_health(server, node):
    return next(row for row in json.loads(server.get(f"/v1/health/node/{node}")) if row["CheckID"] == "serfHealth")


def find_server(machine):
    """Return the server that a host is attached to, or ""."""
    stats = json.loads(machine.get("/v1/agent/self"))["Stats"]["attachment"]
    return stats["server"] if stats["attached"] == "true" else ""


def list_connections(machine):
    return machine.type("ss -Htn state established not dst 127.0.0.1 | awk '{print $3, $4}'").splitlines()


@pytest.mark.timeout(600)
def test_a_host_behind_nat_is_a_full_member(tmp_path):
    need_program("curl"), need_program("dig"), need_program(str(Path(sys.executable).with_name("envoy")))
    with Network() as network:
        machines = {name: Machine(network, name, tmp_path) for name in ("host1", "branch", "copy", "alpha1")}
        host1, branch, copy, alpha1 = machines.values()
        hide_behind(network.host("router"), [branch.host, copy.host])
        _, for_clients = find_commands(host1.type("lictor cluster init"))
        assert "lictor cluster join -no-gossip INVITATION" in branch.refused(for_clients)
        output = type_block(0, machines)
        assert "is attached to host1" in output and re.search(r"branch +\S+:0 +alive .* <no-gossip>", output)
        assert "attached without gossip: branch" in host1.type("lictor check")
        assert not branch.type("ss -Hltun not src 127.0.0.1")
        (key,) = json.loads(host1.get("/v1/operator/keyring"))[0]["Keys"]
        assert not [path for path in branch.home.rglob("*") if path.is_file() and key.encode() in path.read_bytes()]

        (host1.home / ".config/lictor/agent.d/segments.hcl").write_text(code_blocks(PAGE, "hcl")[1])
        assert re.search(r"alpha1 +\S+:8301 +alive .* alpha\n", type_block(2, machines))
        assert "not found" in host1.refused("lictor cluster invite -segment=gamma")
        assert "of the segment alpha" in alpha1.type("lictor check")
        branch.until("lictor members", "alpha1")

        host1.type("lictor cluster allow alpha1 api && lictor intention create web api")
        alpha1.type(f"{sys.executable} -m http.server -b 127.0.0.1 8000 >/dev/null 2>&1 &")
        branch.type(f"{sys.executable} -m http.server -b 127.0.0.1 8000 >/dev/null 2>&1 &")
        register = "lictor services register -port=8000 -protocol=http -check-tcp"
        alpha1.type("lictor cluster stop && lictor cluster start")
        alpha1.until(f"{register} -name=api -upstream=web:9191", "Registered")
        branch.type(f"{register} -name=web -upstream=api:9191")
        for machine, service in ((alpha1, "api"), (branch, "web")):
            machine.type(f"nohup lictor connect envoy -sidecar-for {service} >envoy.log 2>&1 &")
        branch.until("curl -sS -m 2 127.0.0.1:9191", "Directory listing")
        branch.until("dig +short @127.0.0.1 -p 8600 api.service.consul", alpha1.host.address)
        for machine in (host1, branch, alpha1):  # Each has to ask an agent outside its own pool.
            machine.until(f"lictor explain -token={host1.token} -format=json web api", '"Works": "yes"')
        host1.type("lictor intention create api web")
        assert "without gossip (branch)" in host1.until("lictor explain api web", "Servers relay no calls")
        host1.type("lictor event -name=deploy")
        branch.until(f"curl -s -H 'X-Consul-Token: {host1.token}' 127.0.0.1:8500/v1/event/list", "deploy")
        assert len(list_connections(branch)) - sum(alpha1.host.address in row for row in list_connections(branch)) == 1
        output = host1.refused("lictor migrate check -back")
        assert re.search("network segments: .* alpha1", output) and re.search("without gossip: .* branch", output)

        # A copy of the host is refused, by the command and by the leader, and changes nothing.
        before = host1.get("/v1/catalog/node/branch"), read_health(host1, "branch")
        for path in (".config", ".local"):
            shutil.copytree(branch.home / path, copy.home / path, ignore=shutil.ignore_patterns("services", "checks"))
        file = copy.home / ".config/lictor/agent.d/cluster.hcl"
        text = file.read_text().replace(str(branch.home), str(copy.home))
        file.write_text(text.replace(branch.host.address, copy.host.address))
        assert "is a copy of branch" in copy.refused("lictor cluster start")
        copy.type(f"nohup lictor agent -config-file={file} >agent.log 2>&1 &")
        copy.until("lictor check", "Another agent has the same name and ID")
        assert "is a copy of branch" in copy.refused("lictor cluster start")
        copy.type("lictor leave")
        assert (host1.get("/v1/catalog/node/branch"), read_health(host1, "branch")) == before

        branch.power_off()
        host1.until("lictor members -status=failed", "branch")
        host1.type("lictor cluster remove branch")
        assert "branch" not in host1.type("lictor members")
        assert "Traceback" not in "".join(path.read_text() for path in tmp_path.glob("*/.local/state/lictor/logs/*"))


@pytest.mark.timeout(600)
def test_a_lock_survives_lost_servers_and_never_has_two_holders(tmp_path):
    need_program("curl")
    with Network() as network:
        machines = {name: Machine(network, name, tmp_path) for name in ("host1", "host2", "host3", "runner")}
        *servers, runner = machines.values()
        router, balancer = network.host("router"), network.host("balancer")
        hide_behind(router, [runner.host])
        balance(balancer, 443, [server.host for server in servers])
        for_servers, _ = find_commands(servers[0].type("lictor cluster init"))
        for process in [server.start(for_servers) for server in servers[1:]]:
            assert process.communicate() and not process.returncode
        for server in servers:
            server.host.cut([router])
        assert "as a client without gossip" in type_block(1, machines, f"{balancer.address}:443")
        assert "clock agrees" in runner.type("lictor check")  # By relayed calls.

        # A semaphore has no lock delay, and the inner shell outlives both SIGTERM and its parent.
        trace, lock = tmp_path / "holders", f"lictor lock -token={servers[0].token} -n=2 job"
        work = f"""'sh -c "trap \\"\\" TERM; while sleep 0.05; do echo runner >>{trace}; done"; true'"""
        holders = [runner.start(f"{lock} {work}") for _ in range(2)]
        until(lambda: servers[0].type("lictor kv get job/.lock").count("true") == 2)
        health = read_health(servers[0], "runner")

        def assert_undisturbed(server):
            until(lambda: server.type(f"curl -sf -H 'X-Consul-Token: {server.token}' {healthy}"), interval=0.5)
            assert read_health(server, "runner") == health and [holder.poll() for holder in holders] == [None, None]

        healthy, connections = "127.0.0.1:8500/v1/operator/autopilot/health", list_connections(runner)
        forget_connections(router)
        until(lambda: list_connections(runner) not in ([], connections), interval=0.5)
        for choose in (
            lambda: machines[until(lambda: find_server(runner))],
            lambda: next(item for item in servers if f"{item.host.address}:" in runner.get("/v1/status/leader")),
        ):
            lost = choose()
            lost.power_off()
            runner.until("lictor members -status=failed", lost.name)
            lost.type("lictor cluster start")
            assert_undisturbed(lost)
        assert len(list_connections(runner)) == 1

        successor = servers[0].start(f"{lock} 'echo successor >>{trace}; sleep 1'")
        runner.host.cut([balancer])
        assert successor.communicate(timeout=120) and not successor.returncode
        assert read_health(servers[0], "runner")["Output"] == "Agent not live or unreachable"
        runner.host.heal()
        assert all("Lock lost" in holder.communicate(timeout=120)[0] for holder in holders)
        assert trace.read_text().endswith("runner\nsuccessor\n")
        until(lambda: read_health(servers[0], "runner")["Status"] == "passing", interval=0.5)

        trace.unlink()
        servers[1].type(f"nohup {lock} sleep 600 >/dev/null 2>&1 &")
        holders = [runner.start(f"{lock} {work}")]
        until(lambda: servers[0].type("lictor kv get job/.lock").count("true") == 2 and trace.exists())
        successor = servers[0].start(f"{lock} 'echo successor >>{trace}'")
        runner.type("lictor leave")
        assert all(process.communicate(timeout=120) for process in (successor, *holders))
        assert trace.read_text().endswith("runner\nsuccessor\n")
        servers[1].until("lictor catalog nodes | grep -c runner", "0")
