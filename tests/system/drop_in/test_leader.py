"""What a leader does when it starts, what servers tell dataplanes, and the metrics and limits of their calls."""

import json
import os
import urllib.request

import grpc
import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.system.conformance.dataplane.messages import METHODS, decode, encode
from tests.system.drop_in.lab import Lab

WATCH = "hashicorp.consul.serverdiscovery.ServerDiscoveryService/WatchServers"
SETTINGS = {
    "config_entries": {"bootstrap": [{"kind": "service-defaults", "name": "seeded", "protocol": "http"}]},
    "autopilot": {"server_stabilization_time": "1s"},
    "telemetry": {
        "prometheus_retention_time": "10m",
        "disable_hostname": True,
        "prefix_filter": ["+consul.rpc.server.call", "+consul.health.service", "+consul.catalog.service.query"],
    },
}
ENTRY = "config/service-defaults/seeded"


@pytest.fixture(scope="module")
def server(shared_lab):
    return shared_lab.start_server(**SETTINGS)


def register(server, node, **fields):
    return server.send("PUT", "catalog/register", {"Node": node, "Address": "127.0.0.9", **fields})


def read_metric(agent, name, **labels):
    """Return the sum of the series with these labels."""
    lines = agent.send("GET", "agent/metrics?format=prometheus").text.splitlines(True)
    families = text_string_to_metric_families("".join(line for line in lines if line.startswith(name)))
    samples = [sample for family in families for sample in family.samples]
    return sum(sample.value for sample in samples if sample.name == name and labels.items() <= sample.labels.items())


def delete_seeded_entry(server):
    server.until(lambda: server.send("GET", ENTRY).status == 200)
    server.call("DELETE", ENTRY)


def test_bootstrap_entries_are_written_after_a_restore(server):
    delete_seeded_entry(server)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{server.address('http')}/v1/snapshot", timeout=60) as response:
        server.put("snapshot", response.read())
    server.until(lambda: server.send("GET", ENTRY).status == 200)


def test_each_election_is_announced_and_writes_the_bootstrap_entries(lab, tmp_path):
    first = lab.start_server(**SETTINGS)
    lab.launch(server=True, retry_join=[first.address("serf_lan")], autopilot=SETTINGS["autopilot"])
    with Lab(os.environ.get("CONSUL") or lab.program, tmp_path / "client") as clients:  # Consul's transfers by gRPC.
        client = clients.launch_client(first, node_name="client", telemetry=SETTINGS["telemetry"])
        client.ready()
        first.until(lambda: sum(row["Voter"] for row in first.get("operator/raft/configuration")["Servers"]) == 2)
        delete_seeded_entry(first)
        for leads in (False, True):
            before = read_metric(client, "consul_serf_events")
            first.until(lambda: client.send("POST", "operator/raft/transfer-leader").status == 200)
            first.until(lambda leads=leads: (first.get("status/leader") == first.address("server")) == leads)
            first.until(lambda before=before: read_metric(client, "consul_serf_events") > before)
        first.until(lambda: first.send("GET", ENTRY).status == 200)
        assert client.get("event/list") == []


def test_dataplanes_get_the_servers_whatever_their_checks_say(server):
    def list_servers():
        asked, answered = METHODS[WATCH]
        with grpc.insecure_channel(server.address("grpc")) as channel:
            message = next(channel.unary_stream(f"/{WATCH}")(encode(asked, {}), timeout=60))
            return [row["address"] for row in decode(answered, message).get("servers", ())]

    server.until(list_servers)
    register(server, "external", Service={"Service": "consul"})
    server.put("agent/maintenance?enable=true")
    server.until(lambda: server.get("health/state/critical"))
    assert list_servers() == ["127.0.0.1"]
    server.put("agent/maintenance?enable=false")


@pytest.mark.parametrize("check", [{"ServiceID": "missing"}, {"Node": "elsewhere"}])
def test_a_refused_rename_keeps_the_node(server, check):
    old_id, new_id = (f"00000000-0000-4000-8000-00000000000{digit}" for digit in "12")
    register(server, "old", ID=old_id, Service={"Service": "kept"})
    register(server, "new", ID=new_id)
    assert register(server, "new", ID=old_id, Check={"Name": "alive", **check}).status == 500
    assert list(server.get("catalog/node/old")["Services"]) == ["kept"]
    assert server.get("catalog/node/new")["Node"]["ID"] == new_id


def test_calls_and_queries_are_counted_even_if_they_repeat(server):
    register(server, "counted", Service={"Service": "web", "Tags": ["a", "b"]})
    for _ in range(5):
        for path in ("health/service/web", "catalog/service/web?tag=b&tag=a", "catalog/service/web?tag=c"):
            server.get(path)
    assert read_metric(server, "consul_health_service_query", service="web") == 5
    assert read_metric(server, "consul_catalog_service_query", service="web") == 10
    assert read_metric(server, "consul_catalog_service_query_tags", service="web", tag="b") == 5
    assert read_metric(server, "consul_catalog_service_not_found", service="web") == 5
    assert read_metric(server, "consul_health_service_not_found", service="web") == 0
    labels = {"request_type": "read", "errored": "false", "leader": "true", "blocking": "false", "locality": "local"}
    assert read_metric(server, "consul_rpc_server_call_count", method="Catalog.ServiceNodes", **labels) == 10
    server.send("PUT", "session/create", {"Node": "missing"})
    labels = {"method": "Session.Apply", "errored": "true", "request_type": "write", "target_datacenter": "dc1"}
    assert read_metric(server, "consul_rpc_server_call_count", **labels) == 1


def test_an_event_counts_as_a_write(server):
    server.reload(limits={"request_limits": {"mode": "permissive", "write_rate": 0}})
    labels = {"limit_type": "global/write", "mode": "permissive", "op": "Internal.EventFire"}

    def fire():
        assert json.loads(server.send("PUT", "event/fire/deploy").text)["Name"] == "deploy"
        return read_metric(server, "consul_rpc_rate_limit_exceeded", **labels)

    server.until(fire)
    server.reload(limits={})


def test_a_reload_of_the_leader_waits_for_its_bootstrap_entries(lab):
    server = lab.start_server()
    server.reload(config_entries=SETTINGS["config_entries"])
    assert server.send("GET", ENTRY).status == 200
    router = {"kind": "service-router", "name": "plain", "routes": [{"match": {"http": {"path_prefix": "/"}}}]}
    server.configure(config_entries={"bootstrap": [router]})
    response = server.send("PUT", "agent/reload")
    assert response.status == 500
    assert response.text.startswith("Failed to apply configuration entry")
    assert 'discovery chain "plain" uses a protocol "tcp"' in response.text
    server.reload(config_entries={"bootstrap": []})
