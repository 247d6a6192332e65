"""Hosts of `lictor cluster` that move, are copied, removed or lost, and snapshots that cross clusters."""

import json
import re
import shutil
import signal
import sys

import pytest

from tests.support.netns import SUBNET, Network
from tests.system.cluster.security.machines import Machine, find_commands, invite
from tests.system.upgrade.releases import checkout

pytestmark = [
    pytest.mark.timeout(600),
]


def move(machine, address):
    assert machine.run(f"ip address flush dev eth0 && ip address add {address} dev eth0", user=False)[0] == 0


def is_changed(machine, command):
    return json.loads(machine.type(f"{command} -format=json 2>/dev/null"))["Changed"]


def test_hosts_move_are_copied_and_return_after_their_removal(tmp_path):
    with Network() as network:
        server, client, copy = (Machine(network, name, tmp_path) for name in ("server", "client", "copy"))
        server.run("ip link add docker0 up type bridge && ip address add 172.17.0.1/16 dev docker0", user=False)
        created = json.loads(server.type("lictor cluster init -service=web -format=json 2>/dev/null"))
        assert (created["Changed"], created["Role"], created["Address"]) == (True, "server", server.host.address)
        (client.home / "invitation").write_text(created["Invitations"]["Client"] + "\r\n", "utf-16")
        join = "lictor cluster join -invitation-file=invitation"
        assert [is_changed(client, line) for line in (join, join, "lictor cluster join")] == [True, False, False]

        # The operator's own spelling of a server that responds stays.
        own = client.home / ".config/lictor/agent.d/cluster.hcl"
        own.write_text(own.read_text().replace(":8301", ""))
        client.type("rm -f .local/state/lictor/known-servers")
        assert not is_changed(client, join)

        client.type("lictor services register -name=web && lictor reload && lictor maint -enable")
        assert "_node_maintenance" in server.get("/v1/health/node/client")
        client.type("lictor maint -disable")
        assert "403" in server.refused(f"lictor reload -token={client.token}")
        assert "403" in client.refused(f"lictor acl set-agent-token default {client.token}")

        shutil.copytree(client.home, copy.home, dirs_exist_ok=True)
        file = copy.home / ".config/lictor/agent.d/cluster.hcl"
        file.write_text(file.read_text().replace(str(client.home), str(copy.home)))
        assert f"a copy of client, which is running at {client.host.address}" in copy.refused("lictor cluster start")
        assert "-node" in copy.refused(f"{join} -node=client")
        assert "joins as a new host" in copy.type(join)
        assert "web" in client.type("lictor catalog services -node=client")
        assert "web" not in copy.type("lictor catalog services -node=copy")
        copy.type("lictor leave")
        server.type("lictor cluster remove copy")
        assert "lictor cluster join INVITATION" in copy.refused("lictor cluster start")
        assert "is unknown" in copy.refused(f"lictor cluster join {invite(server)[:-32]}{'0' * 32}") and file.exists()
        assert "has joined" in copy.type(join)
        assert len(list(copy.home.glob(".local/state/lictor/previous/*/cluster.hcl"))) == 2
        copy.power_off()

        client.power_off()
        move(client, "203.0.114.7/24")
        assert "lictor cluster start -bind=ADDRESS" in client.refused("lictor cluster start")
        move(client, f"{SUBNET}.102/24")
        assert is_changed(client, "lictor cluster join")
        server.until("lictor members -status=alive", f"{SUBNET}.102")

        client.run(f"ip address add {SUBNET}.103/24 dev eth0", user=False)
        client.type(f"lictor cluster start -bind={SUBNET}.103")  # Its agent at the old address is no other host.
        server.until("lictor members -status=alive", f"{SUBNET}.103")

        assert "at least 1s" in server.refused("lictor cluster backup -interval=0m")
        assert "public key" in server.refused("lictor cluster backup -encrypt-to=backup.key")
        assert not (server.home / ".config/lictor/agent.d/cluster-backup").exists()
        server.type("lictor cluster backup -encrypt-to=$(lictor keygen -age 2>&1 | grep -o -m1 'age1.*')")
        assert "on server are encrypted" in server.refused("lictor cluster backup -interval=2h")
        assert "not encrypted" in server.type("lictor cluster backup -off && lictor cluster backup")
        assert "on a server" in client.refused("lictor cluster backup")

        client.type("lictor cluster stop")
        server.power_off()
        move(server, f"{SUBNET}.101/24")
        assert f"{SUBNET}.101" in server.type("lictor cluster init")
        assert "Changed retry_join" in client.type(f"lictor cluster join {invite(server)}")
        server.until("lictor catalog services", "web")
        server.type("lictor kv put a b")
        server.until("lictor operator raft list-peers", f"{SUBNET}.101:8300", seconds=30)


def test_hosts_behind_nat_with_only_ipv6_and_in_the_foreground(tmp_path):
    with Network() as network:
        server, client, first, second = (Machine(network, name, tmp_path) for name in ("a", "b", "c", "d"))
        outer = f"{SUBNET}.200"
        assert f"-advertise={outer}" in server.refused(f"lictor cluster init -bind={outer}")
        # The client's own rule stands in for the router.
        rule = f"add rule ip nat out ip daddr {outer} dnat to {server.host.address}"
        table = "add table ip nat; add chain ip nat out { type nat hook output priority -100; }"
        assert client.run(f"nft '{table}; {rule}'", user=False)[0] == 0
        client.type(find_commands(server.type(f"lictor cluster init -advertise={outer}"))[1])
        assert outer in client.type("lictor catalog nodes")

        move(first, "fd00::1/64 nodad"), move(second, "fd00::2/64 nodad")
        process = first.start("exec lictor cluster init -foreground")
        first.until("lictor cluster invitations", "Expires")
        assert "at fd00::2" in second.type(f"lictor cluster join {invite(first)}")
        assert "already running" in first.refused("lictor cluster start -foreground")
        process.send_signal(signal.SIGTERM)
        output = process.communicate(timeout=60)[0]
        assert process.returncode == 0 and "agent running" in output and "LICTOR1" not in output
        assert not first.list_processes()


def test_clients_and_a_datacenter_outlive_the_servers(tmp_path):
    with Network() as network:
        old, client, far, far2, far3, new = (Machine(network, name, tmp_path) for name in "abcdef")
        client.type(find_commands(old.type("lictor cluster init -service=web"))[1])
        client.type("lictor services register -name=web")
        invitation = invite(old, "-server")
        assert "exists" in far.refused(f"lictor cluster init -datacenter=dc1 {invitation}")
        assert "-datacenter=NAME" in far.refused(f"lictor cluster init {invitation}")
        joins = find_commands(far.type(f"lictor cluster init -datacenter=dc2 -service=db {invitation}"))
        far2.type(joins[0]), far3.type(joins[1])
        far3.type("lictor services register -name=db")
        client.until("lictor catalog services -datacenter=dc2", "db")
        assert "belongs to the datacenter dc2" in old.refused("lictor cluster remove e")
        old.type(f"lictor kv put a kept && lictor snapshot save {tmp_path}/a.snap")
        rehearsal = find_commands(new.type(f"lictor cluster init -restore={tmp_path}/a.snap"))
        for machine, command in zip((old, client), rehearsal, strict=True):
            assert "still running at" in machine.refused(command)
        new.type("lictor cluster stop && rm -r .config .local")
        old.power_off()
        client.type("lictor cluster stop")

        assert "cannot be renamed" in new.refused(f"lictor cluster init -restore={tmp_path}/a.snap -datacenter=dc2")
        (tmp_path / "cut.snap").write_bytes((tmp_path / "a.snap").read_bytes()[:-50])
        assert "Nothing was changed" in new.refused(f"lictor cluster init -restore={tmp_path}/cut.snap")
        assert not new.list_files()
        output = new.type(f"lictor cluster init -restore={tmp_path}/a.snap")
        assert "other hosts were a, b." in output and "the datacenter dc2" in output
        assert invitation.rpartition("/")[2][:8] not in new.type("lictor cluster invitations")
        for_servers, for_clients = find_commands(output)
        token = client.token
        assert "already set up" in client.type(for_clients) and client.token == token
        new.until("lictor catalog services", "web")
        new.type(f"lictor join -wan {far.host.address}")
        far2.until("lictor kv get -datacenter=dc1 a", "kept")
        far.type("lictor cluster allow e cache")

        old.type("lictor cluster start")  # It leads alone, and finds the others through the client.
        old.until("cat .local/state/lictor/logs/agent.log", "has replaced")
        assert "a " not in new.type("lictor operator raft list-peers | cut -c1-2")
        assert "a has joined" in old.type(f"lictor cluster stop && {for_servers}")
        assert old.type("lictor kv get a").strip() == "kept"


def test_a_snapshot_of_0_7_and_one_of_another_cluster_lock_nobody_out(tmp_path):
    tree = checkout("64c2644")
    with Network() as network:
        old, old_client, new, client, spare = (Machine(network, name, tmp_path) for name in "abcde")
        earlier = f"PYTHONPATH={tree} {sys.executable} -P -m agent.cli.main"
        joins = find_commands(old.type(f"{earlier} cluster init -datacenter=east"))
        old_client.type(joins[1].replace("lictor", earlier, 1))
        old.type(f"lictor kv put a kept && lictor snapshot save {tmp_path}/old.snap")
        old_client.type("lictor cluster stop && lictor cluster start && lictor cluster join && lictor reload")
        old.power_off(), old_client.power_off()

        assert "so these are new" in spare.type(f"lictor cluster init -restore={tmp_path}/old.snap")
        assert spare.type("lictor kv get -datacenter=east a").strip() == "kept"
        spare.power_off()

        client.type(find_commands(new.type("lictor cluster init -datacenter=east -service=web"))[1])
        assert "Warning" not in new.type("lictor snapshot save own.snap && lictor snapshot restore own.snap")
        assert "of another cluster" in new.type(f"lictor snapshot restore {tmp_path}/old.snap </dev/null")
        for token in (new.token, old.token):
            assert new.type(f"lictor kv get -token={token} a").strip() == "kept"
        client.type("lictor services register -name=web")
        new.until("lictor catalog services", "web")
        for machine in (new, client):
            machine.type("lictor cluster stop && lictor cluster start")
            machine.until("lictor check && echo well", "well")
        assert len(re.findall("server|client", new.type("lictor cluster invitations"))) == 2
