"""A restored copy beside its original, and in its place."""

import json
import re
import shutil
import time

import pytest

from tests.support.netns import Network
from tests.support.waiting import until
from tests.system.cluster.security.guides import connect_peers
from tests.system.cluster.security.machines import Machine, find_commands, invite

pytestmark = [pytest.mark.timeout(600)]
LOG = "cat .local/state/lictor/logs/agent.log"


def list_alive(machine, flags=""):
    return sorted(re.findall(r"^(\S+) .* alive ", machine.type(f"lictor members {flags}"), re.MULTILINE))


@pytest.mark.parametrize("hosts_release", ["", "5e77d02"])
def test_a_rehearsal_at_the_address_of_a_server_is_followed_by_nobody(tmp_path, hosts_release):
    with Network() as network:
        first, second, third, client, outside = (Machine(network, name, tmp_path) for name in "abcde")
        for machine in (first, second, third, client, outside):
            machine.install(hosts_release)
        for_servers, for_clients = find_commands(first.type("lictor cluster init"))
        second.type(for_servers), third.type(for_servers), client.type(for_clients)
        outside.type(f"lictor cluster join {invite(first, '-no-gossip')}")
        first.type(f"lictor kv put a before && lictor snapshot save {tmp_path}/a.snap && lictor kv put a after")

        third.reinstall()
        third.install("")
        output = third.type(f"lictor cluster init -restore={tmp_path}/a.snap")
        assert "This is a copy" in output and "lictor cluster promote" in third.type("lictor check")
        assert "still running at" in third.refused("lictor cluster promote")
        assert "still running at" in third.refused(f"lictor join -wan {first.host.address}")

        # Only the copy responds for a while, and hosts start meanwhile.
        for machine in (first, second, client, outside):
            machine.power_off()
        starts = [machine.start("lictor cluster start") for machine in (client, outside)]
        if hosts_release:
            third.until(LOG, "refused an agent")
            third.until(LOG, f"from={client.host.address}")
        else:
            for machine in (client, outside):
                machine.until(LOG, "which nobody follows")
        until(lambda: list_alive(third) == ["c"])  # The snapshot has the host without gossip as alive.
        for machine in (first, second):
            machine.type("lictor cluster start")
        assert [start.wait(120) for start in starts] == [0, 0]
        for machine in (client, outside):
            machine.until(f"lictor kv put -token={first.token} {machine.name} written", "Success")
            assert machine.type(f"lictor kv get -stale -token={first.token} a").strip() == "after"
        assert third.type("lictor kv get -recurse").strip() == "a:before" and list_alive(third) == ["c"]
        until(lambda: list_alive(first) == ["a", "b", "d", "e"])


def test_hosts_datacenters_and_peers_change_over_at_the_promotion_and_stay(tmp_path):
    names = ("old", "client", "zoned", "outside", "far", "east", "west", "new")
    with Network() as network:
        old, client, zoned, outside, far, east, west, new = (Machine(network, name, tmp_path) for name in names)
        old.write(".config/lictor/agent.d/zones.hcl", 'segments = [{ name = "alpha", port = 8303 }]\nalt_domain = "x"')
        client.type(find_commands(old.type("lictor cluster init -service=web"))[1])
        client.type("lictor services register -name=web")
        zoned.type(f"lictor cluster join {invite(old, '-segment=alpha')}")
        outside.type(f"lictor cluster join {invite(old, '-no-gossip')}")
        far.type(f"lictor cluster init -datacenter=dc2 {invite(old, '-server')}")
        east.type("lictor cluster init"), west.type("lictor cluster init")
        connect_peers(east, old, "east"), connect_peers(old, west, "west")
        old.type(f"lictor kv put who old && lictor snapshot save {tmp_path}/a.snap")

        output = new.type(f"lictor cluster init -restore={tmp_path}/a.snap")
        assert "also had alt_domain." in output and "the datacenter dc2, the peer east, the peer west" in output
        new.type("lictor kv put who new")
        old.power_off()
        far.until("lictor members -wan", "failed")
        east.until("lictor peering read -name=east", "FAILING")
        until(lambda: list_alive(new) == ["new"] and list_alive(new, "-wan") == ["new.dc1"])

        assert "original's gossip key again" in new.type("lictor cluster promote")
        assert "Nothing was changed" in new.type("lictor cluster promote")
        until(lambda: list_alive(new) == ["client", "new", "zoned"], 90)
        assert "Changed retry_join" in outside.type(f"lictor cluster join {invite(new)}")
        new.until("lictor catalog services", "web")
        far.until("lictor kv get -datacenter=dc1 who", "new")
        east.until("lictor peering read -name=east", "ACTIVE")
        connect_peers(new, west, "west")
        assert "✗" not in new.type("lictor check") and "cluster promote" not in client.type("lictor check")

        # The old server has a quorum, so it runs on; but nobody follows it, not even after a restart.
        for machine in (client, zoned, outside, far):
            machine.power_off()
        old.type("lictor cluster start")
        for machine in (client, zoned, outside, far):
            machine.type("lictor cluster start")
        old.until(LOG, "has replaced")
        old.until(LOG, "has taken this one's place")
        for machine in (client, zoned, outside, far):
            machine.until(f"lictor kv get -datacenter=dc1 -token={new.token} who", "new")
            reads = f"for n in 1 2 3 4 5; do lictor kv get -stale -datacenter=dc1 -token={new.token} who; done"
            assert machine.type(reads).split() == ["new"] * 5
        assert old.type("lictor kv get who").strip() == "old"
        until(lambda: list_alive(old) == ["old"], 90)  # Its catalog has the host without gossip as alive.

        # The promotion was a mistake.
        new.reinstall()
        old.type("lictor cluster promote -renew")
        old.until(f"lictor join -wan {far.host.address}", "Successfully", 90)  # Once `new` has failed there.
        client.type(f"lictor cluster join {invite(old)}")
        for machine in (client, far):
            machine.until(f"lictor kv get -datacenter=dc1 -token={old.token} who", "old", 90)


def test_an_invitation_moves_a_host_to_a_copy_and_back(tmp_path):
    with Network() as network:
        old, client, new, second, third = (Machine(network, name, tmp_path) for name in "abcde")
        old.write(".config/lictor/agent.d/zones.hcl", 'segments = [{ name = "alpha", port = 8303 }]')
        old.type("lictor cluster init")
        client.type(f"lictor cluster join {invite(old, '-segment=alpha')}")
        old.type(f"lictor snapshot save {tmp_path}/a.snap")
        for_servers, for_clients = find_commands(new.type(f"lictor cluster init -restore={tmp_path}/a.snap"))
        assert "still running at" in client.refused(for_clients)
        old.type("lictor cluster stop")
        assert "is unknown" in client.refused(for_clients[:-32] + "0" * 32)
        token = client.token
        assert "belongs to the copy" in client.type(for_clients) and client.token == token
        second.type(for_servers), third.type(for_servers)
        second.until("lictor members -segment=alpha", "b ")

        # A server of the copy loses its data.
        second.power_off()
        shutil.rmtree(second.home / ".local/state/lictor")
        second.type("lictor cluster start")
        second.until("lictor check", "this is the copy")

        new.power_off(), second.power_off(), third.power_off()
        old.type("lictor cluster start")
        assert "belongs to the original" in client.type(f"lictor cluster join {invite(old)}")
        assert list_alive(old) == ["a", "b"]


def test_a_server_without_its_data_is_rebuilt_in_place(tmp_path):
    with Network() as network:
        server, client = (Machine(network, name, tmp_path) for name in "ab")
        client.type(find_commands(server.type("lictor cluster init"))[1])
        server.type("lictor kv put kept yes && lictor snapshot save a.snap")
        restore = "lictor cluster init -restore=a.snap"
        assert "lictor snapshot restore a.snap" in server.refused(restore)
        assert "may be newer than the snapshot" in server.refused(f"lictor cluster stop && {restore}")
        server.type("mv .local/state/lictor away")
        assert "cluster init -restore" in server.refused("lictor cluster start")
        server.type(f"{restore} && lictor cluster promote")
        client.until(f"lictor kv get -token={server.token} kept", "yes")
        assert json.loads(server.get("/v1/operator/raft/configuration"))["Servers"][0]["Node"] == "a"


def test_a_client_that_never_saw_its_server_fail_follows_the_successor_at_that_address(tmp_path):
    with Network() as network:
        server, client = (Machine(network, name, tmp_path) for name in ("a", "b"))
        server.type("lictor cluster init")
        client.type(f"lictor cluster join {invite(server)}")
        server.type(f"lictor snapshot save {tmp_path}/a.snap")
        client.type("kill -STOP $(cat .local/state/lictor/agent.pid)")
        server.reinstall()
        server.type(f"lictor cluster init -restore={tmp_path}/a.snap && lictor cluster promote")
        client.type("kill -CONT $(cat .local/state/lictor/agent.pid)")
        server.until("lictor members -status=alive", client.host.address, 150)
        client.until("lictor check", "the cluster that was rebuilt")


def test_a_copy_by_0_8_stops_no_server_and_gets_no_calls(tmp_path):
    with Network() as network:
        server, client, spare = (Machine(network, name, tmp_path) for name in "abc")
        for_clients = find_commands(server.type("lictor cluster init"))[1]
        client.type(for_clients)
        server.type(f"lictor kv put a before && lictor snapshot save {tmp_path}/a.snap && lictor kv put a after")
        spare.install("5e77d02")
        spare.type(f"lictor cluster init -restore={tmp_path}/a.snap && lictor join {server.host.address}")
        server.until(LOG, "member-join: c")
        time.sleep(3 * 2)  # It would ask every two seconds whether it was removed.
        for _ in range(4):
            client.type("lictor cluster stop && lictor cluster start")
            assert "after" in client.until(f"lictor kv get -token={server.token} a", "e")
        assert server.type("lictor kv get a").strip() == "after"
