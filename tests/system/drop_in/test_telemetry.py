"""The metrics of a leader, a follower and a secondary datacenter."""

import signal
import socket
import urllib.request

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.support.process import free_ports
from tests.system.drop_in.lab import MANAGEMENT_TOKEN, acl_settings

SETTINGS = {
    "telemetry": {"prometheus_retention_time": "5m", "disable_hostname": True},
    "acl": acl_settings({"replication": MANAGEMENT_TOKEN}),
    "primary_datacenter": "dc1",
    "performance": {"raft_multiplier": 3},
}


@pytest.fixture(scope="module")
def leader(shared_lab):
    return shared_lab.start_server(**SETTINGS)


def read(agent, name, **labels):
    """Return the sum of the series with these labels, scraped without `?format`; None if there are none."""
    headers = {"Accept": "application/openmetrics-text; version=1.0.0,*/*;q=0.1", "X-Consul-Token": MANAGEMENT_TOKEN}
    request = urllib.request.Request(f"http://{agent.address('http')}/v1/agent/metrics", headers=headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
        text = "".join(line for line in response.read().decode().splitlines(True) if line.startswith(name))
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    values = [sample.value for sample in samples if sample.name == name and labels.items() <= sample.labels.items()]
    return sum(values) if values else None


def test_series_for_alerts_exist_from_the_start(leader):
    assert 0 < read(leader, "process_open_fds") < read(leader, "process_max_fds")
    assert read(leader, "consul_client_rpc_exceeded") == 0
    assert read(leader, "consul_raft_state_candidate") is not None


def test_requests_are_timed(leader):
    leader.put("kv/a", 1)
    leader.create_token("")
    leader.put("txn", [{"KV": {"Verb": "get", "Key": "a"}}])
    leader.call("POST", "query", {"Name": "q", "Service": {"Service": "web"}})
    leader.get("query/q/execute")
    leader.until(lambda: leader.call("POST", "peering/token", {"PeerName": "other"}))
    assert read(leader, "consul_api_http_count", path="v1_kv_") == 1
    for name in ("acl_token_upsert", "fsm_acl_policy", "fsm_peering", "txn_read", "prepared_query_execute"):
        assert read(leader, f"consul_{name}_count"), name


def test_a_blocked_registration_is_counted(leader, shared_lab):
    settings = SETTINGS | {"acl": acl_settings({"agent": ""})}
    client = shared_lab.launch_client(leader, **settings, service={"name": "blocked"})
    client.until(lambda: read(client, "consul_acl_blocked_service_registration"))
    assert read(client, "consul_acl_token_cache_miss") and read(client, "consul_acl_token_cache_hit")


def test_writing_and_loading_a_snapshot_are_timed(lab):
    server = lab.start_server(**SETTINGS, raft_snapshot_threshold=1, raft_snapshot_interval="1s")
    server.until(lambda: server.put("kv/a", 1) and read(server, "consul_raft_snapshot_persist_count") > 1)
    server.restart()
    assert read(server, "consul_raft_fsm_lastRestoreDuration") >= 0  # Consul rounds it down to milliseconds.


def test_the_signing_certificate_has_a_lifetime(lictor_only, leader):
    leader.until(lambda: read(leader, "consul_mesh_active_signing_ca_lifetime"))


def test_a_secondary_datacenter_reports_its_replication(leader, lab):
    secondary = lab.start_server(datacenter="dc2", retry_join_wan=[leader.address("serf_wan")], **SETTINGS)
    for name in ("acl_policies_status", "acl_policies_index", "config_entries_status"):
        secondary.until(lambda name=name: read(secondary, f"consul_leader_replication_{name}"))
    assert read(secondary, "consul_rpc_cross_dc", datacenter="dc1")
    secondary.put("agent/token/replication", {"Token": "00000000-0000-4000-8000-0000000000bb"})
    secondary.until(
        lambda: leader.create_token("") and read(secondary, "consul_leader_replication_acl_policies_status") == 0
    )


def test_a_follower_reports_the_cluster(lab):
    settings = {"telemetry": SETTINGS["telemetry"], "performance": SETTINGS["performance"]}
    leader = lab.start_server(**settings)
    ports = dict(zip(("serf_wan", "grpc_tls"), free_ports(2), strict=True))
    follower = lab.launch(server=True, ports=ports, retry_join=[leader.address("serf_lan")], **settings)
    leader.write_entry("service-defaults", "web")
    leader.put("agent/service/register", {"Name": "web", "Port": 1, "Connect": {"SidecarService": {}}})
    leader.put("agent/service/register", {"Name": "db", "Port": 2, "Connect": {"Native": True}})
    follower.until(lambda: read(follower, "consul_state_service_instances") == 5)
    assert read(follower, "consul_state_billable_service_instances") == 2
    assert read(follower, "consul_state_connect_instances", kind="connect-proxy") == 1
    assert read(follower, "consul_state_connect_instances", kind="connect-native") == 1
    assert read(follower, "consul_state_config_entries", kind="service-defaults") == 1
    assert read(follower, "consul_members_servers") == read(follower, "consul_consul_members_servers") == 2
    follower.until(lambda: read(follower, "consul_autopilot_healthy") == 1)
    leader.stop(signal.SIGKILL)
    follower.until(lambda: read(follower, "consul_autopilot_healthy") == 0)
    assert follower.send("GET", "operator/autopilot/health?stale").status == 429
    assert len(follower.get("operator/autopilot/state?stale&index=1")["Servers"]) == 2
    assert all(row["LastIndex"] for row in follower.get("operator/raft/configuration?stale")["Servers"])


def receive_line(receiver, part):
    receiver.settimeout(60)
    lines = (line for _ in range(5000) for line in receiver.recv(65536).decode().split())
    return next(line for line in lines if part in line)


def test_dogstatsd_gets_names_without_the_host(lab):
    with socket.socket(type=socket.SOCK_DGRAM) as statsd, socket.socket(type=socket.SOCK_DGRAM) as dogstatsd:
        telemetry = {"dogstatsd_tags": ["a:1,b:2"]}
        for key, receiver in (("statsd_address", statsd), ("dogstatsd_addr", dogstatsd)):
            receiver.bind(("127.0.0.1", 0))
            telemetry[key] = f"127.0.0.1:{receiver.getsockname()[1]}"
        lab.start_server(telemetry=telemetry)
        assert receive_line(dogstatsd, ".runtime.sys_bytes:").startswith("consul.runtime.")
        assert {"a:1", "b:2", "pre_release"} < set(receive_line(dogstatsd, ".version:").partition("#")[2].split(","))
        assert receive_line(statsd, ".version.1.").startswith(f"consul.{socket.gethostname()}.")
