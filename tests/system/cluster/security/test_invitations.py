"""`lictor cluster`, typed on hosts of their own by users who are not root."""

import json
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.netns import Network
from tests.support.terminal import code_blocks
from tests.support.tools import need_program
from tests.system.cluster.security.machines import Machine, find_commands


def list_voters(machine):
    peers = json.loads(machine.get("/v1/operator/raft/configuration"))
    return sorted(server["Node"] for server in peers["Servers"] if server["Voter"])


@pytest.mark.timeout(600)
def test_from_nothing_to_a_call_between_envoys_and_a_year_on(tmp_path):
    need_program("curl"), need_program("dig"), need_program(str(Path(sys.executable).with_name("envoy")))
    later = tmp_path / "later_clock.so"
    source = Path(__file__).with_name("later_clock.c")
    subprocess.run([need_program("cc"), "-shared", "-fPIC", "-o", later, source], check=True)
    with Network() as network:
        machines = {name: Machine(network, name, tmp_path) for name in ("host1", "host2", "host3", "host4")}
        host1, host2, host3, host4 = machines.values()
        page = re.findall(r"^(host\d)\$ (.*)$", "".join(code_blocks("docs/cluster.md", "console")[:2]), re.MULTILINE)
        assert len(page) <= 9
        application = f"{sys.executable} -m http.server -b 127.0.0.1 8000 >/dev/null 2>&1 &"
        host4.type(application)
        output = host1.type(page[0][1])
        for_servers, for_clients = find_commands(output)
        for name, line in page[1:]:
            invitation = (for_servers if "-server" in line else for_clients).split()[-1]
            machines[name].type(line.replace("INVITATION", invitation))
        caller = machines[next(name for name, line in page if "-upstream" in line)]
        call = "curl -sS -m 2 127.0.0.1:9191 2>&1"
        caller.until(call, "Directory listing")
        host1.type("lictor intention create -replace -deny web api")
        caller.until(call, "access denied")
        host1.type("lictor intention create -replace web api")

        assert list_voters(host1) == ["host1", "host2", "host3"]
        for machine in (host1, host4):
            assert "!" not in machine.type("lictor check | grep -i -e TLS -e ACL -e token -e gossip")
            machine.type("lictor check")
            assert (machine.home / ".config/lictor/token").stat().st_mode & 0o777 == 0o600
        assert host3.type("dig +short @127.0.0.1 -p 8600 api.service.consul").strip() == host4.host.address
        assert host4.type("curl -s 127.0.0.1:8500/v1/catalog/nodes") == "[]"
        assert "403" in host4.refused("lictor cluster invite -server")
        assert "lictor cluster allow" in host4.refused("lictor services register -name=bank")
        assert not list(host4.home.rglob("*key.pem"))
        # Envoy's admin interface shows its token to all users of the host.
        for machine in (caller, host4):
            secret = (machine.home / ".config/lictor/token").read_text().strip()
            dump = machine.type("curl -s 127.0.0.1:19000/config_dump")
            assert "x-consul-token" in dump and secret not in dump

        files = [machine.list_files() for machine in (host1, host2, host4)]
        for machine, command in ((host1, page[0][1]), (host2, for_servers), (host4, for_clients)):
            assert "Nothing was changed" in machine.type(command)
        assert [machine.list_files() for machine in (host1, host2, host4)] == files

        # All hosts lose power, and return 400 days later: the servers' certificates have expired.
        for machine in machines.values():
            machine.power_off()
            machine.environment["LD_PRELOAD"] = str(later)
        for machine in machines.values():
            machine.type("lictor cluster start")
        host4.type(application)
        host4.until("lictor catalog services", "api")
        for name, line in page:
            if "connect envoy" in line:
                machines[name].type(line)
        caller.until(call, "Directory listing")
        assert int(host4.type("date +%s")) > time.time() + 399 * 86400
        host1.type("lictor check")

        # The first server is lost, and replaced under its name by a host with another address.
        host1.power_off()
        host2.until("lictor members -status=failed", "host1")
        host2.until("lictor kv put a b", "Success")
        successor = Machine(network, "host5", tmp_path)
        successor.environment |= {name: value for name, value in host2.environment.items() if name != "HOME"}
        successor.environment["LICTOR_INVITATION"] = host2.type("lictor cluster invite -server 2>/dev/null").strip()
        assert "lictor cluster remove host1" in successor.refused("lictor cluster join -server -node=host1")
        assert "lictor cluster revoke" in host2.type("lictor cluster remove host1 2>&1")
        assert "was removed" in host1.refused("lictor cluster start")
        successor.type("lictor cluster join -server -node=host1")
        assert list_voters(successor) == ["host1", "host2", "host3"]
        host4.until("cat .local/state/lictor/known-servers", successor.host.address)
        # The client finds its way back with only the address of the lost server in its file.
        host4.type("lictor cluster stop")
        file = host4.home / ".config/lictor/agent.d/cluster.hcl"
        file.write_text(re.sub(r"(retry_join +=).*", rf'\1 ["{host1.host.address}"]', file.read_text()))
        host4.type("lictor cluster start")
        host4.until("lictor catalog nodes", successor.host.address)


@pytest.mark.timeout(300)
def test_a_failed_step_says_what_to_do_and_leaves_nothing(tmp_path):
    need_program("curl")
    with Network() as network:
        first, second, third = (Machine(network, name, tmp_path) for name in ("first", "second", "third"))
        for number in (signal.SIGINT, signal.SIGKILL):
            process = first.start("exec env --default-signal=INT lictor cluster init")  # Background jobs ignore it.
            while not (first.home / ".local/state/lictor/lock").exists():
                assert process.poll() is None, process.communicate()[0]
                time.sleep(0.01)
            process.send_signal(number)
            output = process.communicate()[0]
            if number == signal.SIGINT:
                assert "nothing is left" in output and not first.list_files() and not first.list_processes()
        for_servers, for_clients = find_commands(first.type("lictor cluster init"))
        text = for_clients.split()[-1]
        _, _, _, fingerprint, secret = text.split("/")

        def invite(flags):
            return first.type(f"lictor cluster invite {flags} 2>/dev/null").strip()

        def refused(words, expected):
            assert expected in (output := second.refused(f"lictor cluster join {words}")), output
            assert secret.split(".")[1] not in output and not second.list_files() and not second.list_processes()

        refused(text[:-3], "incomplete")
        refused(text.replace(fingerprint, fingerprint[::-1]), "fingerprint")
        refused(text[:-32] + "0" * 32, "unknown")
        refused(invite("-ttl=1ms"), "expired")
        refused(text.replace(":8300", ":8399"), "port 8399 is open")
        refused(f"-server {text}", "is for a client")
        refused(f"-server {text.replace('/client/', '/server/')}", "is for a client")
        refused(f"-node=first {text}", "the name first is taken")
        refused(f"-bind=10.9.9.9 {text}", "Check -bind")
        revoked = invite("")
        first.type(f"lictor cluster revoke {revoked}")
        refused(revoked, "revoked")
        second.run("nft 'add table ip f; add chain ip f i { type filter hook input priority 0; }'", user=False)
        second.run("nft add rule ip f i tcp dport 8301 reject", user=False)
        refused(text, "Open port 8301")
        second.run("nft delete table ip f", user=False)
        (tmp_path / "old/raft").mkdir(parents=True)
        refused(f"-data-dir={tmp_path}/old {text}", "another cluster")
        (tmp_path / "old/open.hcl").write_text('acl { default_policy = "allow" }')
        refused(f"-config-dir={tmp_path}/old {text}", "would override acl")
        assert [row["Uses"] for row in json.loads(first.type("lictor cluster invitations -format=json"))] == [0, 0]

        (tmp_path / "invitation").write_text(invite("-uses=1") + "\n")
        second.type(f"lictor cluster join -invitation-file={tmp_path}/invitation")
        assert "used up" in third.refused(f"lictor cluster join -invitation-file={tmp_path}/invitation")
        assert "already set up as a client" in second.refused(for_servers)
        first.type("lictor cluster allow second web")
        second.until("lictor services register -name=web", "Registered")
        first.until("lictor catalog services", "web")
        assert "still runs web" in first.refused("lictor cluster allow -remove second web")
        assert "is alive" in first.refused("lictor cluster remove second")

        code = first.type("lictor ui 2>/dev/null").strip().removeprefix("http://127.0.0.1:8500/ui/#login=")
        redeem = f"curl -s -X POST -H 'X-Lictor-Login-Code: {code}' 127.0.0.1:8500/v1/internal/ui/login"
        assert json.loads(first.type(redeem))["SecretID"] == (first.home / ".config/lictor/token").read_text().strip()
        assert "has been used" in first.type(redeem)

        third.type("lictor cluster init")
        assert "belongs to another cluster" in third.refused(for_clients)
        third.type("lictor cluster stop && rm -r .local/state/lictor")
        assert "is gone" in third.refused("lictor cluster init")
