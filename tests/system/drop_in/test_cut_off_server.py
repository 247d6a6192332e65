"""Other datacenters avoid a server that gossips, but takes no part in Raft."""

from tests.support.process import free_ports

PERFORMANCE = {"raft_multiplier": 1, "rpc_hold_timeout": "500ms"}


def test_calls_move_away_from_a_server_without_a_leader(lab):
    leader = lab.start_server(performance=PERFORMANCE)
    # It expects a cluster of its own, which is in the WAN pool under the same name.
    lonely = lab.launch(server=True, bootstrap_expect=3, ports={"serf_wan": free_ports(1)[0]}, performance=PERFORMANCE)
    lonely.until(lambda: lonely.get("agent/self"))
    wan = [server.address("serf_wan") for server in (leader, lonely)]
    far = lab.start_server(datacenter="dc2", retry_join_wan=wan, performance=PERFORMANCE)
    far.until(lambda: len(far.get("agent/members?wan=1")) == 3)
    statuses = [far.send("PUT", "kv/a?dc=dc1", b"1").status for _ in range(20)]
    assert statuses.count(200) >= 19
