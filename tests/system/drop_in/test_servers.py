"""How servers form a cluster, which datacenters they list, and which calls their rate limits spare."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

import dnslib
import pytest

from tests.support.process import free_ports
from tests.system.drop_in.lab import acl_settings

LEFT, FAILED = 3, 4


def launch_server(lab, *flags, **settings):
    ports = dict(zip(("serf_wan", "grpc", "grpc_tls"), free_ports(3), strict=True))
    return lab.launch(*flags, server=True, ports=ports, **settings)


@pytest.mark.parametrize("flag", ["-bootstrap", "-dev"])
def test_two_bootstrapped_servers_keep_their_own_clusters(lab, flag, request):
    if flag == "-dev":
        request.getfixturevalue("lictor_only")  # One of Consul's loses its state.
    servers = [launch_server(lab, flag), launch_server(lab, flag)]
    for server in servers:
        server.ready()
        server.put("kv/owner", server.settings["node_name"].encode())
    servers[0].put(f"agent/join/{servers[1].address('serf_lan')}")
    for server in servers:
        server.until(lambda server=server: len(server.get("catalog/nodes")) == 2)
        assert server.get("status/peers") == [server.address("server")]
        assert server.send("GET", "kv/owner?raw").text == server.settings["node_name"]


def test_a_server_without_bootstrap_expect_counts_for_the_others(lab):
    first = launch_server(lab, node_id="00000000-0000-4000-8000-000000000001")
    others = [launch_server(lab, bootstrap_expect=3, retry_join=[first.address("serf_lan")]) for _ in range(2)]
    for server in (first, *others):
        server.until(lambda server=server: server.get("status/leader") and len(server.get("status/peers")) == 3)
    state = first.until(lambda: (state := first.get("operator/autopilot/state"))["Voters"] and state)
    assert state["Voters"][0] == state["Leader"]


def test_the_leader_can_be_removed(lab):
    servers = [launch_server(lab, bootstrap_expect=3)]
    servers += [launch_server(lab, bootstrap_expect=3, retry_join=[servers[0].address("serf_lan")]) for _ in range(2)]
    for server in servers:
        server.ready()
    leader = servers[0].until(lambda: servers[0].get("status/leader"))
    follower = next(server for server in servers if server.address("server") != leader)
    follower.call("DELETE", f"operator/raft/peer?address={leader}")
    follower.until(lambda: follower.get("status/leader") not in ("", leader))


def test_a_renamed_server_is_healthy_and_outlasts_its_former_name(lictor_only, lab):
    timing = {"probe_interval": "300ms", "probe_timeout": "200ms", "suspicion_mult": 2}
    settings = {"gossip_lan": timing, "autopilot": {"server_stabilization_time": "1s"}}
    server = lab.start_server(**settings)
    other = launch_server(lab, retry_join=[server.address("serf_lan")], **settings)

    def list_healthy_voters():
        rows = server.get("operator/autopilot/state")["Servers"].values()
        return {row["Name"] for row in rows if row["Healthy"] and row["Status"] != "non-voter"}

    server.until(lambda: list_healthy_voters() == {"node1", "node2"})
    other.restart(node_name="better")
    server.until(lambda: FAILED in {member["Status"] for member in server.get("agent/members")})
    server.until(lambda: list_healthy_voters() == {"node1", "better"})
    if server.get("status/leader") != server.address("server"):  # The other may never have heard of its former name.
        server.call("POST", "operator/raft/transfer-leader")
        server.until(lambda: server.get("status/leader") == server.address("server"))
    server.put("catalog/register", {"Node": "node2", "Address": "127.0.0.1"})  # The leader removes it last.
    server.put("agent/force-leave/node2")
    server.until(lambda: not server.get("catalog/node/node2"))
    assert len(server.get("status/peers")) == 2


@pytest.mark.parametrize("is_forced", [False, True])
def test_a_datacenter_that_has_left_is_not_listed(lab, is_forced):
    timing = {"probe_interval": "300ms", "probe_timeout": "200ms", "suspicion_mult": 1, "gossip_interval": "100ms"}
    server = lab.start_server(gossip_wan=timing)
    other = lab.start_server(datacenter="dc2", retry_join_wan=[server.address("serf_wan")], gossip_wan=timing)
    server.until(lambda: server.get("catalog/datacenters") == ["dc1", "dc2"])

    def statuses():
        return {member["Status"] for member in server.get("agent/members?wan=1")}

    if is_forced:
        other.stop(signal.SIGKILL)
        server.until(lambda: len(statuses()) == 2)
        server.put("agent/force-leave/node2.dc2?wan=1")
    else:
        other.put("agent/leave")
    server.until(lambda: LEFT in statuses())
    assert server.get("catalog/datacenters") == ["dc1"]
    assert [row["Datacenter"] for row in server.get("coordinate/datacenters")] == ["dc1"]


def test_request_limits_spare_operators(lab):
    server = lab.start_server()
    server.reload(limits={"request_limits": {"mode": "enforcing", "read_rate": 0, "write_rate": 0}})
    server.until(lambda: server.send("GET", "kv/a").status == 429)
    assert server.send("PUT", "kv/a", b"1").status == 503
    for path in ("raft/configuration", "autopilot/configuration", "autopilot/health", "autopilot/state"):
        server.until(lambda path=path: server.get(f"operator/{path}"), 10)
    server.put("operator/autopilot/configuration", server.get("operator/autopilot/configuration"))
    assert "was not found" in server.send("DELETE", "operator/raft/peer?id=unknown").text


def test_a_client_waits_for_the_read_limit(lab):
    server = lab.start_server()
    client = lab.start_client(server)
    server.reload(limits={"request_limits": {"mode": "enforcing", "read_rate": 5, "write_rate": 5}})
    server.until(lambda: any(server.send("GET", "kv/a").status == 429 for _ in range(100)))
    assert [client.send("GET", "kv/a").status for _ in range(8)] == [404] * 8


def test_force_leave_knows_a_server_by_its_name_in_the_wan_pool(lab):
    timing = {"probe_interval": "300ms", "probe_timeout": "200ms", "suspicion_mult": 1}
    server = lab.start_server(gossip_wan=timing)
    other = launch_server(lab, retry_join=[server.address("serf_lan")], gossip_wan=timing)

    def status():
        return {member["Name"]: member["Status"] for member in server.get("agent/members?wan=1")}.get("node2.dc1")

    server.until(status)
    other.stop(signal.SIGKILL)
    server.until(lambda: status() in (LEFT, FAILED))
    server.put("agent/force-leave/node2.dc1")
    server.until(lambda: status() == LEFT)


def test_a_follower_waits_for_the_write_limit(lab):
    server = lab.start_server()
    follower = launch_server(lab, retry_join=[server.address("serf_lan")])
    follower.ready()
    server.reload(limits={"request_limits": {"mode": "enforcing", "read_rate": 500, "write_rate": 5}})
    server.until(lambda: any(server.send("PUT", "kv/a", b"1").status == 503 for _ in range(100)))
    assert [follower.send("PUT", "kv/a", b"1").status for _ in range(8)] == [200] * 8


def test_dns_reports_a_failed_datacenter_as_a_failure(lab):
    timing = {"probe_interval": "300ms", "probe_timeout": "200ms", "suspicion_mult": 1}
    server = lab.start_server(gossip_wan=timing)
    other = lab.start_server(datacenter="dc2", retry_join_wan=[server.address("serf_wan")], gossip_wan=timing)
    server.until(lambda: server.get("catalog/datacenters") == ["dc1", "dc2"])
    other.stop(signal.SIGKILL)
    server.until(lambda: FAILED in {member["Status"] for member in server.get("agent/members?wan=1")})
    for datacenter, code in (("dc2", dnslib.RCODE.SERVFAIL), ("dc9", dnslib.RCODE.NXDOMAIN)):
        query = dnslib.DNSRecord.question(f"consul.service.{datacenter}.consul")
        assert dnslib.DNSRecord.parse(query.send("127.0.0.1", server.ports["dns"], timeout=60)).header.rcode == code


def test_an_agent_with_the_id_of_another_on_its_host_cannot_join(lab):
    server = lab.start_server()
    node_id = lab.start_client(server).get("agent/self")["Config"]["NodeID"]
    twin = lab.launch(node_id=node_id)
    twin.until(lambda: twin.get("agent/self"))
    response = twin.send("PUT", f"agent/join/{server.address('serf_lan')}")
    assert response.status == 500 and "conflicting node ID" in response.text


def test_the_leader_keeps_the_tagged_addresses_of_a_node_that_it_corrects(lab):
    server = lab.start_server(acl=acl_settings())
    lab.launch_client(server, node_name="tokenless", acl={"enabled": True, "default_policy": "deny"})
    node = server.until(lambda: server.get("catalog/node/tokenless"))["Node"]
    moved = {"Node": "tokenless", "ID": node["ID"], "Address": "127.0.0.7", "TaggedAddresses": {"wan": "127.0.0.6"}}
    server.put("catalog/register", moved)
    server.restart()
    server.until(lambda: server.get("catalog/node/tokenless")["Node"]["Address"] == "127.0.0.1", seconds=90)
    assert server.get("catalog/node/tokenless")["Node"]["TaggedAddresses"] == {"wan": "127.0.0.6"}


def test_a_long_blocking_query_outlives_a_restart_of_its_server(lictor_only, lab):
    server = lab.start_server()
    client = lab.start_client(server, performance={"rpc_hold_timeout": "15s"})
    index = client.send("GET", "session/list").headers["X-Consul-Index"]
    with ThreadPoolExecutor() as pool:
        response = pool.submit(client.send, "GET", f"session/list?index={index}&wait=25s")
        time.sleep(16)
        server.restart()
        assert response.result().status == 200


def test_force_leave_is_answered_while_writes_are_refused(lab):
    server = lab.start_server()
    server.reload(limits={"request_limits": {"mode": "enforcing", "write_rate": 0}})
    server.until(lambda: server.send("PUT", "kv/key", b"").status == 503)
    response = server.send("PUT", "agent/force-leave/missing")
    assert (response.status, response.text) == (500, "agent: No node found with name 'missing'")
