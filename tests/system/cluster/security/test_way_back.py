"""Hosts that find their way back: after new keys, replaced servers, and on a full disk."""

import json
import shutil
import subprocess

import pytest

from tests.support.netns import SUBNET, Network, SmallDisk
from tests.support.waiting import until
from tests.system.cluster.security.machines import Machine, find_commands, invite

pytestmark = [pytest.mark.timeout(600)]


def list_voters(machine):
    servers = json.loads(machine.get("/v1/operator/raft/configuration?stale"))["Servers"]
    return sorted(server["Address"].partition(":")[0] for server in servers if server["Voter"])


def start_servers(network, folder):
    servers = [Machine(network, name, folder) for name in "abc"]
    for_servers = find_commands(servers[0].type("lictor cluster init"))[0]
    for joining in [server.start(for_servers) for server in servers[1:]]:
        assert joining.wait(120) == 0
    return servers


def test_hosts_that_missed_a_new_gossip_key_come_back(tmp_path):
    with Network() as network:
        first, _, third = servers = start_servers(network, tmp_path)
        client = Machine(network, "client", tmp_path)
        client.type(f"lictor cluster join {invite(first)} && lictor cluster stop")
        third.power_off()
        first.until("lictor members -wan", "failed"), first.until("lictor members", "failed")
        (old,), new = json.loads(first.get("/v1/operator/keyring"))[0]["Keys"], first.type("lictor keygen").strip()
        for step in (f"-install={new}", f"-use={new}", f"-remove={old}"):
            first.until(f"lictor keyring {step} && echo done", "done")

        assert "another gossip key" in client.refused("lictor cluster start")
        assert "another gossip key" in client.refused(f"lictor cluster join {invite(first, '-no-gossip')}")
        assert new not in str(client.list_files())
        assert "Changed the gossip key" in client.type(f"lictor cluster join {invite(first)}")
        assert "Nothing was changed" in client.type("lictor cluster join")

        assert "Changed the gossip key" in third.type("lictor cluster start")
        first.until("lictor members -wan -status=alive", "c.dc1")
        first.power_off()  # Its file has the first key, and no other server.
        shutil.rmtree(first.home / ".local/state/lictor")
        first.type(f"lictor cluster join -server {invite(third, '-server')}")
        until(lambda: list_voters(third) == sorted(server.host.address for server in servers), 90)


def test_a_datacenter_that_missed_a_new_gossip_key_is_told_the_way_back(tmp_path):
    with Network() as network:
        near, far = (Machine(network, name, tmp_path) for name in ("near", "far"))
        near.type("lictor cluster init")
        far.type(f"lictor cluster init -datacenter=dc2 {invite(near, '-server')}")
        near.until("lictor check", "connected to dc2")
        (old,), new = json.loads(near.get("/v1/operator/keyring"))[0]["Keys"], near.type("lictor keygen").strip()
        steps = [f"lictor keyring {step}" for step in (f"-install={new}", f"-use={new}", f"-remove={old}")]
        far.power_off()
        near.until("lictor check", "not responding: dc2", 120)
        for step in steps:
            near.refused(step)  # It takes effect where it can.
        far.type("lictor cluster start")
        far.until("lictor check", "lictor keyring -install=KEY")
        assert new in near.type("lictor keyring -list -local-only")
        for step in steps:
            far.type(step)
        far.until("lictor check", "connected to dc1", 120)
        far.until("lictor catalog nodes -datacenter=dc1", "near")


def test_a_replaced_server_leaves_no_voter_and_forgotten_ones_rejoin(tmp_path):
    with Network() as network:
        first, second, third = servers = start_servers(network, tmp_path)
        third.power_off()
        shutil.rmtree(third.home / ".local/state/lictor")
        moved = f"{SUBNET}.103"
        assert third.run(f"ip address flush dev eth0 && ip address add {moved}/24 dev eth0", user=False)[0] == 0
        third.type("lictor cluster start")
        until(lambda: moved in list_voters(first), 120)
        assert list_voters(first) == sorted((first.host.address, second.host.address, moved))

        # As after days of partition, the pools have no trace of each other; `force-leave` would change Raft.
        for server in servers:
            server.power_off()
        third.type("cd .local/state/lictor && rm known-servers serf/*.snapshot")
        for server in (first, second):
            server.type("rm .local/state/lictor/serf/*.snapshot && sed -i '/103/d' .local/state/lictor/known-servers")
            server.write(".config/lictor/agent.d/quick.hcl", 'retry_interval = "2s"')
            server.type("lictor cluster start")
        assert "2 of 3 servers alive" in first.until("lictor check", f"remove-peer -address={moved}:8300")
        third.type("sed -i 's/^retry_join .*/retry_join = []/' .config/lictor/agent.d/cluster.hcl")
        third.type("lictor cluster start")
        first.until("lictor check", "3 of 3 servers alive", 20)


def test_a_host_starts_on_a_full_disk_and_stops_only_its_agent(tmp_path):
    with Network() as network:
        host = Machine(network, "a", tmp_path)
        (state := host.home / ".local/state").mkdir(parents=True)
        with SmallDisk(state, 64 << 20) as disk:
            state.chmod(0o777)
            host.type("lictor cluster init && lictor kv put kept yes")
            with subprocess.Popen(["sleep", "600"]) as other:
                try:
                    (state / "lictor/agent.pid").write_text(str(other.pid))
                    assert "has stopped" in host.type("lictor cluster stop")
                    assert other.poll() is None and not host.list_processes()
                finally:
                    other.kill()
            (state / "lictor/agent.pid").unlink()
            disk.fill()
            host.type("lictor cluster start")
            host.until("lictor kv get -stale kept", "yes")
            assert "has stopped" in host.type("lictor cluster stop")
